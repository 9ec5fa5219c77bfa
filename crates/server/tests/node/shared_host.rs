//! A node that shares a machine with other brokers, and pre-existing directories.

use std::net::TcpListener;

use ottla_testkit::{NodeOptions, TempDir};

use crate::support::{check_failure, formatted_node, properties_path, run_ottla, running_node};

/// Kafka's properties files set no metrics port, so two nodes would use the same default port.
#[test]
fn default_metrics_port_in_use_does_not_stop_the_node() {
    // If this fails, another process holds the port, which works just as well for the test.
    let _holder = TcpListener::bind("127.0.0.1:9404");
    let mut node =
        running_node(NodeOptions::default().with_property("ottla.http.listener", "")).unwrap();
    let output = node.process().unwrap().output();
    assert!(
        output.contains("metrics and health checks are unavailable")
            && output.contains("127.0.0.1:9404"),
        "{output}"
    );
}

/// Ottla must refuse to start on an unmigrated ZooKeeper directory. Kafka 4 does start, and renames the partition
/// directories to `-stray` because the controller does not know them.
#[test]
fn zookeeper_directory_is_not_modified_until_migrated() {
    let mut node = formatted_node(NodeOptions::default()).unwrap();
    let meta = node.data_dir().join("meta.properties");
    let old = "#\nversion=0\nbroker.id=1\ncluster.id=b3R0bGEtdGVzdC1jbHVzdA\n";
    std::fs::write(&meta, old).unwrap();
    std::fs::create_dir(node.data_dir().join("orders-0")).unwrap();
    let file = properties_path(&node);
    let format = ["storage", "format", "-t", "b3R0bGEtdGVzdC1jbHVzdA", "-c", &file];
    for arguments in
        [&["server", &file][..], &format, &[&format[..], &["--ignore-formatted"]].concat()]
    {
        let result = run_ottla(arguments).unwrap();
        let expected = ["ran with ZooKeeper", "Apache Kafka 3.9"];
        check_failure(&arguments.join(" "), &result, 7, &expected).unwrap();
        assert_eq!(std::fs::read_to_string(&meta).unwrap(), old);
        assert!(node.data_dir().join("orders-0").exists());
    }
    // Simulate a migration by Kafka: the directory gets a metadata log, but keeps its version 0 `meta.properties`.
    std::fs::remove_dir(node.data_dir().join("orders-0")).unwrap();
    std::fs::write(&meta, "version=1\ncluster.id=b3R0bGEtdGVzdC1jbHVzdA\nnode.id=1\n").unwrap();
    node.start_as(ottla_testkit::NodeKind::Ottla).unwrap();
    node.stop().unwrap();
    std::fs::write(&meta, old).unwrap();
    node.start_as(ottla_testkit::NodeKind::Ottla).unwrap();
    let completed = std::fs::read_to_string(&meta).unwrap();
    assert!(completed.contains("node.id=1") && completed.contains("directory.id="), "{completed}");
}

#[test]
fn directory_listed_twice_is_reported_as_a_duplicate() {
    let dir = TempDir::new("twice").unwrap();
    let (data, link) = (dir.path().join("data"), dir.path().join("link"));
    std::fs::create_dir(&data).unwrap();
    std::os::unix::fs::symlink(&data, &link).unwrap();
    let dirs = format!("log.dirs={},{}", data.display(), link.display());
    let result = run_ottla(&["server", "--override", &dirs]).unwrap();
    check_failure(&dirs, &result, 7, &["are the same", "List the directory only once"]).unwrap();
}
