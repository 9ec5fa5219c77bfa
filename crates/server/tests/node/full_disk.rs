//! A full disk, on several file systems: the node reports it, frees space, and resumes without losing a record.

use std::path::Path;

use anyhow::{Result, ensure};
use ottla_client::{Acknowledgement, Client, ClientOptions, HostPort, ShareConsumer, ShareOptions};
use ottla_testkit::{
    Ballast, CutDisk, CutFileSystem, Folder, Node, NodeOptions, Ran, SmallDisk, free_bytes,
    free_port, is_ci, ottla_at, wait_until,
};

use crate::support::{http_get, ottla_with, running};

#[test]
fn a_node_survives_a_full_tmpfs() -> Result<()> {
    let folder = Folder::new("disk")?;
    let Some(disk) = SmallDisk::mount(folder.path(), 32) else {
        eprintln!("SKIPPED full disk: a tmpfs cannot be mounted here (CI: {})", is_ci());
        return Ok(());
    };
    survives(disk.path())
}

#[test]
fn a_node_survives_a_full_ext4() -> Result<()> {
    survives_on(CutFileSystem::Ext4)
}

#[test]
fn a_node_survives_a_full_xfs() -> Result<()> {
    survives_on(CutFileSystem::Xfs)
}

fn survives_on(file_system: CutFileSystem) -> Result<()> {
    match CutDisk::create(file_system) {
        Ok(disk) => survives(&disk.path()),
        Err(error) => {
            eprintln!("SKIPPED full {file_system:?}: {error:#} (CI: {})", is_ci());
            Ok(())
        }
    }
}

/// Fills the disk, which also holds the metadata log, three times. Each time a different runbook remedy frees space,
/// once after a kill.
fn survives(disk: &Path) -> Result<()> {
    let http = format!("127.0.0.1:{}", free_port()?);
    let options = NodeOptions::default()
        .with("log.dirs", &disk.join("data").display().to_string())
        .with("offsets.topic.num.partitions", "1")
        .with("ottla.http.listener", &http);
    let mut full = Full { node: running(options)?, http };
    let ballast = Ballast::create(disk)?;
    // Space for records: three times the reserve, which is 1/32 of the disk.
    ballast.fill((free_bytes(disk)? / 10).max(8 << 20))?;
    full.ottla("produce small", "0\n")?;
    let remedies = [
        ("topic alter large0 --config retention.ms=1000", false),
        ("topic trim large1 --before end --yes", true),
        ("topic delete large2 --yes", false),
    ];
    for (round, (remedy, kills)) in remedies.into_iter().enumerate() {
        let acknowledged = full.fill(&format!("large{round}"))?;
        if kills {
            full.node.kill9()?;
            full.node.restart()?;
            full.fill_up(&format!("large{round}"))?;
        }
        full.check_reports()?;
        let read = full.ottla(
            &format!("consume large{round} --from-beginning --exit-at-end --format %o\\n"),
            "",
        )?;
        ensure!(
            acknowledged <= read.lines().count(),
            "{acknowledged} records were acknowledged, but read only: {read}"
        );
        let consumed = full.ottla("consume small --group g --from-beginning --exit-at-end", "")?;
        ensure!(
            consumed == format!("{round}\n"),
            "the group must resume at its committed offset: {consumed}"
        );
        full.ottla(remedy, "")?;
        wait_until("a healthy node", LIMIT, || {
            http_get(&full.http, "/healthz").is_ok_and(|it| it.0 == 200)
        })?;
        full.ottla("produce small", &format!("{}\n", round + 1))?;
    }
    ensure!(full.ottla("consume small --from-beginning --exit-at-end", "")? == "0\n1\n2\n3\n");
    ensure!(full.node.process()?.output().contains("the disk has space again"));
    full.node.stop().map(drop)
}

struct Full {
    node: Node,
    http: String,
}

impl Full {
    fn ottla(&self, line: &str, input: &str) -> Result<String> {
        ottla_at(self.node.bootstrap(), &Vec::from_iter(line.split(' ')), input)
    }

    fn run(&self, arguments: &[&str], input: &str) -> Result<Ran> {
        ottla_with(&[&["-b", self.node.bootstrap(), "--timeout", "3"], arguments].concat(), input)
    }

    fn fill(&self, topic: &str) -> Result<usize> {
        self.ottla(&format!("topic create {topic} --config segment.bytes=1048576"), "")?;
        self.fill_up(topic)
    }

    /// Produces until the disk is full; returns the number of acknowledged records.
    fn fill_up(&self, topic: &str) -> Result<usize> {
        const AT_ONCE: usize = 8;
        let records = format!("{}\n", "x".repeat(300_000)).repeat(AT_ONCE);
        for round in 0..100 {
            let ran = self.run(&["produce", topic], &records)?;
            if ran.code != Some(0) && http_get(&self.http, "/healthz")?.0 != 200 {
                return Ok(round * AT_ONCE);
            }
            ensure!(ran.code == Some(0), "{}", ran.stderr);
        }
        anyhow::bail!("the disk did not fill up")
    }

    fn check_reports(&mut self) -> Result<()> {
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
    let folder = Folder::new("disk")?;
    let Some(disk) = SmallDisk::mount(folder.path(), 16) else {
        eprintln!(
            "SKIPPED full disk behind a symbolic link: a tmpfs cannot be mounted here (CI: {})",
            is_ci()
        );
        return Ok(());
    };
    let http = format!("127.0.0.1:{}", free_port()?);
    let node = running(NodeOptions::default().with("ottla.http.listener", &http))?;
    let mut full = Full { node, http };
    full.ottla("topic create linked --config segment.bytes=1048576", "")?;
    full.ottla("produce linked", "first\n")?;
    full.node.stop()?;
    let link = full.node.data().join("linked-0");
    ensure!(std::process::Command::new("mv").args([&link, disk.path()]).status()?.success());
    std::os::unix::fs::symlink(disk.path().join("linked-0"), &link)?;
    full.node.restart()?;
    full.fill_up("linked")?;
    // Otherwise a leader would keep acknowledging records while it transfers leadership.
    ensure!(full.run(&["produce", "linked"], "small\n")?.code != Some(0), "a record was accepted");
    full.ottla("produce other", "record\n")?;
    let (status, text) = http_get(&full.http, "/healthz")?;
    ensure!(status == 503 && text.contains("symbolic link"), "{status} {text}");
    full.ottla("topic alter linked --config retention.ms=1000", "")?;
    wait_until("a healthy node", LIMIT, || {
        http_get(&full.http, "/healthz").is_ok_and(|it| it.0 == 200)
    })?;
    full.ottla("produce linked", "last\n")?;
    let output = full.node.process()?.output();
    ensure!(!output.contains("the disk or its quota is full"), "{output}");
    full.node.stop().map(drop)
}

#[test]
fn a_queue_on_a_full_disk_confirms_only_what_it_has_stored() {
    let folder = Folder::new("disk").unwrap();
    let Some(disk) = SmallDisk::mount(folder.path(), 24) else {
        eprintln!("SKIPPED full disk: a tmpfs cannot be mounted here (CI: {})", is_ci());
        return;
    };
    let options = NodeOptions::default()
        .with("log.dirs", &disk.path().join("data").display().to_string())
        .with("offsets.topic.num.partitions", "1")
        .with("share.coordinator.state.topic.num.partitions", "1")
        .with("share.coordinator.write.timeout.ms", "500");
    let mut node = running(options).unwrap();
    let ottla = |line: &str, input: &str| {
        ottla_at(node.bootstrap(), &Vec::from_iter(line.split(' ')), input).unwrap()
    };
    ottla("produce jobs", &"job\n".repeat(RECORDS));
    ottla("config alter group workers --set share.auto.offset.reset=earliest", "");
    let (runtime, address) = (tokio::runtime::Runtime::new().unwrap(), node.bootstrap().to_owned());
    let _inside = runtime.enter();
    let member = |records| {
        let mut options = ShareOptions::default();
        (options.max_records, options.is_record_limit) = (records, true);
        let client = Client::new(ClientOptions::new(HostPort::parse_list(&address).unwrap()));
        ShareConsumer::new(client, "workers", vec!["jobs".to_owned()], options)
    };
    let (mut first, mut confirmed) = (member(1), 0);
    // A few more acknowledgements still fit in the file's last page.
    while runtime.block_on(async {
        let records = first.poll(LIMIT).await.unwrap();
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
    let rest = runtime.block_on(member(500).poll(LIMIT)).unwrap();
    assert_eq!(rest[0].record.offset.0, confirmed as u64);
}

const RECORDS: usize = 20_000;
const LIMIT: std::time::Duration = std::time::Duration::from_secs(60);
