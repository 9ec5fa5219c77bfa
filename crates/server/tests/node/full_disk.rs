//! A full disk: no acknowledged record is lost, and the node reports the cause.

use ottla_client::{Acknowledgement, Client, ClientOptions, HostPort, ShareConsumer, ShareOptions};
use ottla_testkit::{Folder, NodeOptions, SmallDisk, is_ci, ottla_at};

use crate::support::{json, ottla_with, running, succeeds};

#[test]
fn a_full_disk_refuses_records_and_loses_none() {
    let folder = Folder::new("disk").unwrap();
    let Some(disk) = SmallDisk::mount(folder.path(), 24) else {
        // Some containers do not allow mounts, so there is no small disk.
        eprintln!("SKIPPED full disk: a tmpfs cannot be mounted here (CI: {})", is_ci());
        return;
    };
    let data = disk.path().join("data").display().to_string();
    let mut node = running(NodeOptions::default().with("log.dirs", &data)).unwrap();
    let bootstrap = node.bootstrap().to_owned();
    succeeds(&["-b", &bootstrap, "topic", "create", "full"], "").unwrap();
    // Large records, so that there is still room for the metadata when the next record does not fit.
    let line = "x".repeat(300_000);
    let mut acknowledged = 0;
    let mut refused = None;
    for number in 0..60 {
        let records: String = (0..8).map(|record| format!("{number}-{record}-{line}\n")).collect();
        let ran = ottla_with(&["-b", &bootstrap, "--timeout", "5", "produce", "full"], &records);
        let ran = ran.unwrap();
        if ran.code != Some(0) {
            refused = Some(ran.stderr);
            break;
        }
        acknowledged += 8;
    }
    let refused = refused.expect("24 MiB hold no 48 MiB");
    assert!(refused.lines().any(|line| line.starts_with("error: ")), "{refused}");
    let ran = ottla_with(&["-b", &bootstrap, "doctor"], "").unwrap();
    assert_eq!(ran.code, Some(10), "{}", ran.stdout);
    assert!(ran.stdout.contains("A full disk refuses records"), "{}", ran.stdout);
    let described = json(&["-b", &bootstrap, "topic", "describe", "full"]).unwrap();
    assert_eq!(described[0]["name"], "full", "a full disk does not end the node");
    let output = node.process().unwrap().output();
    assert!(output.contains("ERROR") || output.contains("WARN"), "{output}");
    node.kill9().unwrap();

    // With more room all acknowledged records can be read.
    disk.resize(64).unwrap();
    node.restart().unwrap();
    let consume = ["-b", &bootstrap, "consume", "full", "--from-beginning", "--exit-at-end"];
    let found = succeeds(&consume, "").unwrap();
    assert!(acknowledged <= found.lines().count(), "{} of {acknowledged}", found.lines().count());
    succeeds(&["-b", &bootstrap, "produce", "full"], "again\n").unwrap();
    node.stop().unwrap();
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
    // The rest of a file's last page takes some more acknowledgements.
    while runtime.block_on(async {
        let records = first.poll(LIMIT).await.unwrap();
        first.acknowledge(&records[0], Acknowledgement::Accept);
        first.commit().await.is_ok()
    }) {
        confirmed += 1;
        assert!(confirmed < RECORDS, "the disk is never full");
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
