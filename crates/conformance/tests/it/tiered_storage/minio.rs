//! A cluster on a real S3 server, which stops responding while the leader is killed.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ottla_conformance::{Driver, ensure_java};
use ottla_testkit::{
    Node, NodeKind, NodeOptions, Process, Signal, TempDir, free_address, http_get, peer_path,
    report_skip, wait_for, wait_until,
};
use serde_json::json;

use super::{TIMEOUT, TieredTopic, files_below, ottla, ottla_json, prompt_options, start_cluster};

const SECRET: &str = "minio-test-secret";

struct Minio {
    process: Process,
    address: String,
    dir: TempDir,
}

impl Minio {
    /// Starts a server with the bucket `tier`; `None` if the test must be skipped.
    fn start(test: &str) -> Result<Option<Self>> {
        let program = peer_path("minio/conda/bin/minio");
        if !program.exists() {
            report_skip(test, "minio", "the server is not installed");
            return Ok(None);
        }
        let (dir, address) = (TempDir::new("minio")?, free_address()?);
        std::fs::create_dir_all(dir.path().join("data/tier"))?;
        let mut command = Command::new(program);
        command
            .args(["server", "--quiet", "--address", &address, "--certs-dir", "certs", "data"])
            .current_dir(dir.path());
        command.envs([("MINIO_ROOT_USER", "testkey"), ("MINIO_ROOT_PASSWORD", SECRET)]);
        command.envs(
            ["MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"].map(|name| (name, "off")),
        );
        let process = Process::start(&mut command, &dir.path().join("minio.log"))?;
        wait_until("MinIO", TIMEOUT, || {
            http_get(&address, "/minio/health/cluster").is_ok_and(|(status, _)| status == 200)
        })?;
        Ok(Some(Self { process, address, dir }))
    }

    fn options(&self, secret: &str) -> NodeOptions {
        prompt_options()
            .with_property("ottla.tier.url", "s3://tier/some prefix")
            .with_property(
                "rsm.config.storage.s3.endpoint.url",
                &format!("http://{}", self.address),
            )
            .with_property("rsm.config.storage.aws.access.key.id", "testkey")
            .with_property("rsm.config.storage.aws.secret.access.key", secret)
    }

    /// The number of objects of each segment. MinIO stores an object as a directory with a file `xl.meta`.
    fn objects_by_segment(&self) -> BTreeMap<PathBuf, usize> {
        let mut segments = BTreeMap::new();
        for file in files_below(&self.dir.path().join("data/tier/some prefix"))
            .iter()
            .filter(|it| it.ends_with("xl.meta"))
        {
            *segments.entry(file.parent().unwrap_or(file).with_extension("")).or_default() += 1;
        }
        segments
    }
}

#[test]
fn outage_with_a_killed_leader_loses_and_leaks_nothing() -> Result<()> {
    ensure_java!();
    let Some(minio) = Minio::start("outage_with_a_killed_leader_loses_and_leaks_nothing")? else {
        return Ok(());
    };
    let mut nodes = start_cluster(
        minio
            .options(SECRET)
            .with_property("rsm.config.storage.s3.api.call.attempt.timeout", "2000"),
    )?;
    let bootstrap = nodes[2].bootstrap().to_owned();
    let driver = &mut Driver::start(&bootstrap)?;
    let mut topic = TieredTopic::create(driver, "orders", &[1, 2])?;
    topic.write(driver)?;
    topic.wait_until_tiered(driver).with_context(|| nodes[0].output_tail())?;

    minio.process.signal(Signal::STOP)?;
    let seconds = std::env::var("OTTLA_OUTAGE_SECONDS").map_or(Ok(0), |text| text.parse())?;
    let until = Instant::now() + Duration::from_secs(seconds);
    for round in 1.. {
        topic.write(driver)?;
        let leader = wait_for("a full ISR", TIMEOUT, || {
            let partition =
                ottla_json(&bootstrap, "topic describe orders").ok()?.1[0]["partitions"][0].clone();
            usize::try_from(
                partition["leader"].as_u64().filter(|_| partition["isr"][1].is_number())?,
            )
            .ok()
        })?;
        nodes[leader - 1].kill9()?;
        topic.write(driver)?;
        nodes[leader - 1].restart()?;
        // This would fail if the consumer were reset.
        let config = json!({"auto.offset.reset": "none"});
        driver.call(&json!({"do": "consume", "topic": "orders", "from": 0, "count": 1, "config": config, "timeout_ms": 1000}))?;
        if until <= Instant::now() {
            eprintln!("killed {round} leaders during the outage");
            break;
        }
    }
    minio.process.signal(Signal::CONT)?;
    topic.wait_until_tiered(driver).with_context(|| nodes[1].output_tail())?;
    topic.check(driver)?;

    // A new replica fetches only what the leader has locally, and serves the rest from the store.
    ottla(&bootstrap, "partition move orders --to 3")?;
    let first_segment = nodes[2].data_dir().join("orders-0/00000000000000000000.log");
    ensure!(
        !first_segment.exists() && nodes[2].process()?.output().contains("after a remote segment")
    );
    topic.write(driver)?;
    topic.check(driver)?;

    wait_until("abandoned copies", TIMEOUT, || {
        minio.objects_by_segment().values().all(|count| *count == 3)
    })?;
    ottla(
        &bootstrap,
        &format!("tier check --checksums --write {}", nodes[2].properties_file().display()),
    )?;
    ottla(&bootstrap, "topic delete orders --yes")?;
    wait_until("the deleted topic's objects", TIMEOUT, || minio.objects_by_segment().is_empty())
}

#[test]
fn large_segment_is_uploaded_in_parts_once_the_secret_is_right() -> Result<()> {
    ensure_java!();
    let Some(minio) = Minio::start("large_segment_is_uploaded_in_parts_once_the_secret_is_right")?
    else {
        return Ok(());
    };
    let options = minio
        .options("a-wrong-secret")
        .with_property("rsm.config.storage.s3.multipart.upload.part.size", "5242880");
    let mut node = Node::start(NodeKind::Ottla, options)?;
    let driver = &mut Driver::start(node.bootstrap())?;
    // `object_store` takes a response with this name for a failure.
    let topic = TieredTopic { name: "InternalErrors", committed: Vec::new(), rounds: 0 };
    let configs = json!({"remote.storage.enable": "true", "local.retention.bytes": "1", "segment.bytes": "12000000"});
    driver.call(&json!({"do": "createTopics", "topic": topic.name, "partitions": 1, "factor": 1, "configs": configs}))?;
    driver.call(&json!({"do": "produce", "topic": topic.name, "generate": {"count": 1300, "size": 10_000, "partitions": 1}}))?;
    let consume = json!({"do": "consume", "topic": topic.name, "count": 1300, "brief": true});
    let local = driver.call(&consume)?;

    wait_until("the error", TIMEOUT, || node.output_tail().contains("SignatureDoesNotMatch"))
        .with_context(|| node.output_tail())?;
    ensure!(
        !node.process()?.output().contains("a-wrong-secret")
            && topic.offset(driver, "earliest_local")? == 0
    );
    let doctor = format!("doctor --config {}", node.properties_file().display());
    let (code, diagnosis) = ottla_json(node.bootstrap(), &doctor)?;
    ensure!(
        code == Some(10) && diagnosis.to_string().contains("SignatureDoesNotMatch"),
        "{diagnosis}"
    );
    node.stop()?;
    node.set_property("rsm.config.storage.aws.secret.access.key", SECRET)?;
    node.restart()?;
    wait_until("local retention", TIMEOUT, || {
        topic.offset(driver, "earliest_local").is_ok_and(|it| 0 < it)
    })
    .with_context(|| node.output_tail())?;
    ensure!(driver.call(&consume)? == local);
    Ok(())
}
