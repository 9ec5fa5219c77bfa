//! The life of tiered topics on one broker, with a directory as the store.

use std::os::unix::fs::FileExt as _;

use anyhow::{Context, Result, ensure};
use ottla_conformance::{Driver, ensure_java};
use ottla_testkit::{Node, NodeKind, TempDir, free_address, http_get, wait_until};
use serde_json::{Value, json};

use super::{TIMEOUT, TieredTopic, files_below, ottla, ottla_json, prompt_options};

const METADATA_TOPIC: &str = "__remote_log_metadata";

struct Fixture {
    node: Node,
    driver: Driver,
    topic: TieredTopic,
    http: String,
    dir: TempDir,
}

impl Fixture {
    /// Starts a broker with a topic whose older records are only in the store.
    fn start() -> Result<Self> {
        let (dir, http) = (TempDir::new("tier")?, free_address()?);
        std::fs::create_dir(dir.path().join("bucket"))?;
        let root = dir.path().display();
        let options = prompt_options()
            .with_property("ottla.tier.url", &format!("file://{root}/bucket"))
            .with_property("log.dirs", &format!("{root}/a,{root}/b"))
            .with_property("share.coordinator.state.topic.num.partitions", "1")
            .with_property("ottla.http.listener", &http);
        let node = Node::start(NodeKind::Ottla, options)?;
        let mut driver = Driver::start(node.bootstrap())?;
        let mut topic = TieredTopic::create(&mut driver, "orders", &[1])?;
        topic.write(&mut driver)?;
        topic.wait_until_tiered(&mut driver).with_context(|| node.output_tail())?;
        Ok(Self { node, driver, topic, http, dir })
    }

    fn object_count(&self) -> usize {
        files_below(&self.dir.path().join("bucket")).len()
    }

    /// The value of the first series whose line starts with `name`.
    fn metric(&self, name: &str) -> f64 {
        let text = http_get(&self.http, "/metrics").map(|(_, text)| text).unwrap_or_default();
        let line = text.lines().find(|line| line.starts_with(name));
        line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap_or(f64::NAN)
    }
}

#[test]
fn remote_records_are_served_after_a_crash_and_a_directory_move() -> Result<()> {
    ensure_java!();
    let Fixture { node, driver, topic, dir, .. } = &mut Fixture::start()?;
    let records = topic.check(driver)?;
    for record in [&records[0], &records[7]] {
        let found = topic.offset(driver, record["timestamp"].clone())?;
        let first = records
            .iter()
            .find(|it| it["timestamp"] == record["timestamp"])
            .map(|it| &it["offset"]);
        ensure!(Some(&json!(found)) == first, "found offset {found} for {record}");
    }
    ensure!(topic.offset(driver, "earliest_local")? <= topic.offset(driver, "latest_tiered")? + 1);

    let configs = "-s share.auto.offset.reset=earliest -s share.isolation.level=read_committed";
    ottla(node.bootstrap(), &format!("config alter group workers {configs}"))?;
    let shared = ottla(
        node.bootstrap(),
        &format!("consume orders --share-group workers -n {}", records.len()),
    )?;
    ensure!(shared.lines().eq(&topic.committed), "the share group got {shared}");

    let target = dir.path().join(if dir.path().join("a/orders-0").exists() { "b" } else { "a" });
    driver.call(
        &json!({"do": "alterReplicaLogDirs", "topic": "orders", "partition": 0, "path": target}),
    )?;
    wait_until("the move", TIMEOUT, || target.join("orders-0").exists())?;
    topic.write(driver)?;
    node.kill9()?;
    node.restart()?;
    topic.wait_until_tiered(driver).with_context(|| node.output_tail())?;
    topic.check(driver)?;

    // A lost checkpoint is restored from the catalog.
    node.stop()?;
    std::fs::remove_file(target.join("orders-0/leader-epoch-checkpoint"))?;
    node.restart()?;
    topic.check(driver).map(drop)
}

#[test]
fn missing_objects_and_metadata_are_retriable_errors() -> Result<()> {
    ensure_java!();
    let mut fixture = Fixture::start()?;
    let (bucket, hidden) = (fixture.dir.path().join("bucket"), fixture.dir.path().join("hidden"));
    std::fs::rename(&bucket, &hidden)?;
    let config = json!({"auto.offset.reset": "none"});
    let consume = json!({"do": "consume", "topic": "orders", "from": 0, "count": 1, "config": config, "timeout_ms": 1500});
    wait_until("a failed read", TIMEOUT, || {
        assert_eq!(fixture.driver.call(&consume).ok(), Some(json!([])));
        0.0 < fixture.metric("kafka_server_brokertopicmetrics_remotefetcherrors")
    })?;
    std::fs::rename(&hidden, &bucket)?;
    fixture.topic.check(&mut fixture.driver)?;

    let objects = fixture.object_count();
    for change in [
        "delete TOPIC --yes",
        "trim TOPIC --before end --yes",
        "alter TOPIC -p 9",
        "alter TOPIC -c retention.ms=1",
    ] {
        let rejected = ottla(
            fixture.node.bootstrap(),
            &format!("topic {}", change.replace("TOPIC", METADATA_TOPIC)),
        )
        .err();
        ensure!(
            rejected.is_some_and(|it| format!("{it:#}").contains("is the only index")),
            "{change} was accepted"
        );
    }
    fixture.driver.call(&json!({"do": "deleteTopics", "topics": [METADATA_TOPIC]}))?;
    wait_until("the alert", TIMEOUT, || 0.0 < fixture.metric("ottla_tier_missing_offsets"))?;
    ensure!(fixture.driver.call(&consume)? == json!([]));
    ensure!(
        fixture.topic.offset(&mut fixture.driver, "earliest")? == 0
            && objects <= fixture.object_count()
    );
    Ok(())
}

#[test]
fn commands_report_the_state_and_each_kind_of_problem() -> Result<()> {
    ensure_java!();
    let Fixture { node, driver, dir, .. } = &mut Fixture::start()?;
    let (_, status) = ottla_json(node.bootstrap(), "tier status")?;
    let number = |name: &str| status[0][name].as_u64().unwrap_or_default();
    ensure!(
        status[0]["topic"] == "orders"
            && status[0]["start_offset"] == 0
            && 2 < number("remote_segments"),
        "{status}"
    );
    ensure!(
        (1..=number("last_copied_offset") + 1).contains(&number("local_start_offset")),
        "{status}"
    );

    let problems = |option: &str| -> Result<(Option<i32>, Vec<Value>)> {
        let line = format!("tier check {option} {}", node.properties_file().display());
        let (code, report) = ottla_json(node.bootstrap(), &line)?;
        Ok((
            code,
            report["problems"]
                .as_array()
                .into_iter()
                .flatten()
                .map(|it| it["kind"].clone())
                .collect(),
        ))
    };
    ensure!(problems("--checksums")? == (Some(0), vec![]));
    let files = files_below(&dir.path().join("bucket"));
    let logs: Vec<_> = files.iter().filter(|it| it.extension() == Some("log".as_ref())).collect();
    std::fs::rename(logs[0], logs[0].with_file_name("stray.log"))?;
    std::fs::File::options().write(true).open(logs[1])?.write_all_at(b"?", 150)?;
    ensure!(problems("--write")? == (Some(10), vec![json!("missing"), json!("orphan")]));
    ensure!(problems("--checksums")?.1 == ["missing", "corrupt", "orphan"]);
    driver.call(&json!({"do": "deleteTopics", "topics": [METADATA_TOPIC]}))?;
    let (_, status) = ottla_json(node.bootstrap(), "tier status orders")?;
    ensure!(status[0]["missing_offsets"] == status[0]["local_start_offset"], "{status}");
    ensure!(problems("--write")?.1.first() == Some(&json!("gap")));
    Ok(())
}

#[test]
fn objects_are_deleted_with_their_records() -> Result<()> {
    ensure_java!();
    let mut fixture = Fixture::start()?;
    let bootstrap = fixture.node.bootstrap().to_owned();
    let before = fixture.object_count();
    wait_until("the size in percent", TIMEOUT, || {
        100.0
            <= fixture.metric(
                "kafka_log_remote_remotelogmanager_localretentionsizein_percent{topic=\"orders\"",
            )
    })?;
    fixture
        .driver
        .call(&json!({"do": "deleteRecords", "topic": "orders", "partition": 0, "before": 15}))?;
    wait_until("DeleteRecords", TIMEOUT, || fixture.object_count() < before)?;
    ensure!(fixture.topic.offset(&mut fixture.driver, "earliest")? == 15);
    ottla(&bootstrap, "topic alter orders -c retention.bytes=2500")?;
    wait_until("retention", TIMEOUT, || {
        fixture.topic.offset(&mut fixture.driver, "earliest").is_ok_and(|it| 15 < it)
    })?;

    for (change, error) in [
        ("remote.storage.enable=false", "without deleting remote data"),
        ("cleanup.policy=compact", "only supports topics with"),
    ] {
        let rejected = ottla(&bootstrap, &format!("topic alter orders -c {change}")).err();
        ensure!(
            rejected.is_some_and(|it| format!("{it:#}").contains(error)),
            "{change} was accepted"
        );
    }
    ensure!(0 < fixture.object_count());
    ottla(
        &bootstrap,
        "topic alter orders -c remote.storage.enable=false -c remote.log.delete.on.disable=true -c retention.bytes=-1",
    )?;
    wait_until("the disabled topic's objects", TIMEOUT, || fixture.object_count() == 0)?;
    let driver = &mut fixture.driver;
    ensure!(
        fixture.topic.offset(driver, "earliest")?
            == fixture.topic.offset(driver, "earliest_local")?
    );

    // The broker is killed before it can delete the objects of a deleted topic.
    ottla(&bootstrap, "topic alter orders -c remote.storage.enable=true")?;
    fixture.topic.write(driver)?;
    fixture.topic.wait_until_tiered(driver)?;
    ottla(&bootstrap, "topic delete orders --yes")?;
    fixture.node.kill9()?;
    fixture.node.restart()?;
    wait_until("the deleted topic's objects", TIMEOUT, || fixture.object_count() == 0)
        .with_context(|| fixture.node.output_tail())
}
