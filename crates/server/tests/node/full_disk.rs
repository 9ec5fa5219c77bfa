//! A full disk, on several file systems: the node reports it, frees space, and resumes without losing a record.

use std::path::Path;

use anyhow::{Result, ensure};
use ottla_client::{Acknowledgement, Client, ClientOptions, HostPort, ShareConsumer, ShareOptions};
use ottla_testkit::{
    DiskFiller, Node, NodeOptions, PowerCutDisk, PowerCutFileSystem, ProgramOutput, SmallDisk,
    TempDir, copy_tree, free_address, free_bytes, is_ci, wait_until,
};

use crate::support::{http_get, run_ottla_with_input, running_node};

#[test]
fn a_node_survives_a_full_tmpfs() -> Result<()> {
    let dir = TempDir::new("disk")?;
    let Some(disk) = SmallDisk::mount(dir.path(), 32) else {
        eprintln!("SKIPPED full disk: a tmpfs cannot be mounted here (CI: {})", is_ci());
        return Ok(());
    };
    check_full_disk_recovery(disk.path())
}

#[test]
fn a_node_survives_a_full_ext4() -> Result<()> {
    check_full_disk_recovery_on(PowerCutFileSystem::Ext4)
}

#[test]
fn a_node_survives_a_full_xfs() -> Result<()> {
    check_full_disk_recovery_on(PowerCutFileSystem::Xfs)
}

fn check_full_disk_recovery_on(file_system: PowerCutFileSystem) -> Result<()> {
    match PowerCutDisk::create(file_system) {
        Ok(disk) => check_full_disk_recovery(&disk.path()),
        Err(error) => {
            eprintln!("SKIPPED full {file_system:?}: {error:#} (CI: {})", is_ci());
            Ok(())
        }
    }
}

/// Fills the disk, which also holds the metadata log, three times. Each round frees space with a different remedy from
/// the runbook; the second round first kills and restarts the node.
fn check_full_disk_recovery(disk: &Path) -> Result<()> {
    let http = free_address()?;
    let options = NodeOptions::default()
        .with_property("log.dirs", &disk.join("data").display().to_string())
        .with_property("offsets.topic.num.partitions", "1")
        .with_property("ottla.http.listener", &http);
    let mut fixture = FullDiskNode { node: running_node(options)?, http };
    let ballast = DiskFiller::create(disk)?;
    // Leave a tenth of the disk for records, about three times the broker's disk reserve (1/32 of the disk).
    ballast.fill_until_free((free_bytes(disk)? / 10).max(8 << 20))?;
    fixture.node.ottla("produce small", "0\n")?;
    let remedies = [
        ("topic alter large0 --config retention.ms=1000", false),
        ("topic trim large1 --before end --yes", true),
        ("topic delete large2 --yes", false),
    ];
    for (round, (remedy, kills_node)) in remedies.into_iter().enumerate() {
        let acknowledged = fixture.create_and_fill(&format!("large{round}"))?;
        if kills_node {
            fixture.node.kill9()?;
            fixture.node.restart()?;
            fixture.produce_until_full(&format!("large{round}"))?;
        }
        fixture.check_full_disk_is_reported()?;
        let read = fixture.node.ottla(
            &format!("consume large{round} --from-beginning --exit-at-end --format %o\\n"),
            "",
        )?;
        ensure!(
            acknowledged <= read.lines().count(),
            "{acknowledged} records were acknowledged, but only these offsets were read: {read}"
        );
        let consumed =
            fixture.node.ottla("consume small --group g --from-beginning --exit-at-end", "")?;
        ensure!(
            consumed == format!("{round}\n"),
            "the group must resume at its committed offset: {consumed}"
        );
        fixture.node.ottla(remedy, "")?;
        wait_until("a healthy node", TIMEOUT, || {
            http_get(&fixture.http, "/healthz").is_ok_and(|it| it.0 == 200)
        })?;
        fixture.node.ottla("produce small", &format!("{}\n", round + 1))?;
    }
    ensure!(
        fixture.node.ottla("consume small --from-beginning --exit-at-end", "")? == "0\n1\n2\n3\n"
    );
    ensure!(fixture.node.process()?.output().contains("the disk has space again"));
    fixture.node.stop().map(drop)
}

struct FullDiskNode {
    node: Node,
    http: String,
}

impl FullDiskNode {
    fn run(&self, arguments: &[&str], input: &str) -> Result<ProgramOutput> {
        run_ottla_with_input(
            &[&["-b", self.node.bootstrap(), "--timeout", "3"], arguments].concat(),
            input,
        )
    }

    fn create_and_fill(&self, topic: &str) -> Result<usize> {
        self.node.ottla(&format!("topic create {topic} --config segment.bytes=1048576"), "")?;
        self.produce_until_full(topic)
    }

    /// Produces until the disk is full; returns the number of acknowledged records.
    fn produce_until_full(&self, topic: &str) -> Result<usize> {
        const RECORDS_PER_CALL: usize = 8;
        let records = format!("{}\n", "x".repeat(300_000)).repeat(RECORDS_PER_CALL);
        for round in 0..100 {
            let result = self.run(&["produce", topic], &records)?;
            if result.code != Some(0) && http_get(&self.http, "/healthz")?.0 != 200 {
                return Ok(round * RECORDS_PER_CALL);
            }
            ensure!(result.code == Some(0), "{}", result.stderr);
        }
        anyhow::bail!("the disk did not fill up")
    }

    fn check_full_disk_is_reported(&mut self) -> Result<()> {
        let doctor = self.run(&["doctor"], "")?;
        ensure!(
            doctor.code == Some(10) && doctor.stdout.contains(": 0 B free"),
            "{}",
            doctor.stdout
        );
        for (path, expected) in [("/healthz", 503), ("/readyz", 200)] {
            let (status, text) = http_get(&self.http, path)?;
            ensure!(
                status == expected && text.contains("a log directory is full"),
                "{path}: {status} {text}"
            );
        }
        let (_, metrics) = http_get(&self.http, "/metrics")?;
        let value = |name: &str| {
            metrics.lines().find(|it| it.starts_with(name)).and_then(|it| it.rsplit(' ').next())
        };
        ensure!(value("ottla_log_directory_full{") == Some("1"));
        ensure!(value("ottla_log_directory_rejected_appends_total{").is_some_and(|it| it != "0"));
        let output = self.node.process()?.output();
        ensure!(output.contains("the disk or its quota is full"), "{output}");
        Ok(())
    }
}

#[test]
fn a_full_disk_behind_a_symbolic_link_affects_only_its_partition() -> Result<()> {
    let dir = TempDir::new("disk")?;
    let Some(disk) = SmallDisk::mount(dir.path(), 16) else {
        eprintln!(
            "SKIPPED full disk behind a symbolic link: a tmpfs cannot be mounted here (CI: {})",
            is_ci()
        );
        return Ok(());
    };
    let http = free_address()?;
    let node = running_node(NodeOptions::default().with_property("ottla.http.listener", &http))?;
    let mut fixture = FullDiskNode { node, http };
    fixture.node.ottla("topic create linked --config segment.bytes=1048576", "")?;
    fixture.node.ottla("produce linked", "first\n")?;
    fixture.node.stop()?;
    let link = fixture.node.data_dir().join("linked-0");
    copy_tree(&link, &disk.path().join("linked-0"))?;
    std::fs::remove_dir_all(&link)?;
    std::os::unix::fs::symlink(disk.path().join("linked-0"), &link)?;
    fixture.node.restart()?;
    fixture.produce_until_full("linked")?;
    // Even a record that would fit must be rejected, or a leader would keep accepting records while it tries to resign.
    ensure!(
        fixture.run(&["produce", "linked"], "small\n")?.code != Some(0),
        "a record was accepted"
    );
    fixture.node.ottla("produce other", "record\n")?;
    let (status, text) = http_get(&fixture.http, "/healthz")?;
    ensure!(status == 503 && text.contains("symbolic link"), "{status} {text}");
    fixture.node.ottla("topic alter linked --config retention.ms=1000", "")?;
    wait_until("a healthy node", TIMEOUT, || {
        http_get(&fixture.http, "/healthz").is_ok_and(|it| it.0 == 200)
    })?;
    fixture.node.ottla("produce linked", "last\n")?;
    let output = fixture.node.process()?.output();
    ensure!(!output.contains("or its quota is"), "{output}");
    fixture.node.stop().map(drop)
}

#[test]
fn share_partition_on_a_full_disk_confirms_only_persisted_acknowledgements() {
    let dir = TempDir::new("disk").unwrap();
    let Some(disk) = SmallDisk::mount(dir.path(), 24) else {
        eprintln!("SKIPPED full disk: a tmpfs cannot be mounted here (CI: {})", is_ci());
        return;
    };
    let options = NodeOptions::default()
        .with_property("log.dirs", &disk.path().join("data").display().to_string())
        .with_property("offsets.topic.num.partitions", "1")
        .with_property("share.coordinator.state.topic.num.partitions", "1")
        .with_property("share.coordinator.write.timeout.ms", "500");
    let mut node = running_node(options).unwrap();
    let ottla = |line: &str, input: &str| node.ottla(line, input).unwrap();
    ottla("produce jobs", &"job\n".repeat(RECORDS));
    ottla("config alter group workers --set share.auto.offset.reset=earliest", "");
    let (runtime, address) = (tokio::runtime::Runtime::new().unwrap(), node.bootstrap().to_owned());
    let _entered = runtime.enter();
    let member = |records| {
        let mut options = ShareOptions::default();
        (options.max_records, options.is_record_limit) = (records, true);
        let client = Client::new(ClientOptions::new(HostPort::parse_list(&address).unwrap()));
        ShareConsumer::new(client, "workers", vec!["jobs".to_owned()], options)
    };
    let (mut first, mut confirmed) = (member(1), 0);
    // Fill the disk after the first commit. A few more commits still fit in the file's last page, so continue until a
    // commit fails.
    while runtime.block_on(async {
        let records = first.poll(TIMEOUT).await.unwrap();
        first.acknowledge(&records[0], Acknowledgement::Accept);
        first.commit().await.is_ok()
    }) {
        confirmed += 1;
        assert!(confirmed < RECORDS, "the disk did not fill up");
        if confirmed == 1 {
            assert!(std::fs::write(disk.path().join("filler"), vec![1; 25 << 20]).is_err());
        }
    }
    node.kill9().unwrap();
    drop(first);
    disk.resize(64).unwrap();
    node.restart().unwrap();
    let rest = runtime.block_on(member(500).poll(TIMEOUT)).unwrap();
    assert_eq!(rest[0].record.offset.0, confirmed as u64);
}

const RECORDS: usize = 20_000;
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);
