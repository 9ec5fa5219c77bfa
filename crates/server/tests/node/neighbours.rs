//! A node that shares a machine with other brokers, and pre-existing directories.

use std::net::TcpListener;

use ottla_testkit::{Folder, NodeOptions};

use crate::support::{check_failure, formatted, ottla, properties, running};

/// Kafka's properties files set no metrics port, so two nodes would use the same default port.
#[test]
fn a_default_port_for_metrics_that_is_taken_stops_no_node() {
    // If this fails, another process holds the port, which works just as well for the test.
    let _holder = TcpListener::bind("127.0.0.1:9404");
    let mut node = running(NodeOptions::default().with("ottla.http.listener", "")).unwrap();
    let output = node.process().unwrap().output();
    assert!(output.contains("no metrics") && output.contains("127.0.0.1:9404"), "{output}");
}

/// Kafka 4 starts on such a directory and renames its partition directories to `-stray`, because the controller does
/// not know them.
#[test]
fn a_folder_from_zookeeper_is_left_alone_until_it_was_migrated() {
    let mut node = formatted(NodeOptions::default()).unwrap();
    let meta = node.data().join("meta.properties");
    let old = "#\nversion=0\nbroker.id=1\ncluster.id=b3R0bGEtdGVzdC1jbHVzdA\n";
    std::fs::write(&meta, old).unwrap();
    std::fs::create_dir(node.data().join("orders-0")).unwrap();
    let file = properties(&node);
    let format = ["storage", "format", "-t", "b3R0bGEtdGVzdC1jbHVzdA", "-c", &file];
    for arguments in
        [&["server", &file][..], &format, &[&format[..], &["--ignore-formatted"]].concat()]
    {
        let ran = ottla(arguments).unwrap();
        let says = ["ran with ZooKeeper", "Apache Kafka 3.9"];
        check_failure(&arguments.join(" "), &ran, 7, &says).unwrap();
        assert_eq!(std::fs::read_to_string(&meta).unwrap(), old);
        assert!(node.data().join("orders-0").exists());
    }
    // The state after a migration by Kafka: the broker has replicated the controllers' metadata log.
    std::fs::remove_dir(node.data().join("orders-0")).unwrap();
    std::fs::write(&meta, "version=1\ncluster.id=b3R0bGEtdGVzdC1jbHVzdA\nnode.id=1\n").unwrap();
    node.start_as(ottla_testkit::Kind::Ottla).unwrap();
    node.stop().unwrap();
    std::fs::write(&meta, old).unwrap();
    node.start_as(ottla_testkit::Kind::Ottla).unwrap();
    let completed = std::fs::read_to_string(&meta).unwrap();
    assert!(completed.contains("node.id=1") && completed.contains("directory.id="), "{completed}");
}

#[test]
fn a_directory_that_is_named_twice_is_told_from_another_nodes() {
    let folder = Folder::new("twice").unwrap();
    let (data, link) = (folder.path().join("data"), folder.path().join("link"));
    std::fs::create_dir(&data).unwrap();
    std::os::unix::fs::symlink(&data, &link).unwrap();
    let dirs = format!("log.dirs={},{}", data.display(), link.display());
    let ran = ottla(&["server", "--override", &dirs]).unwrap();
    check_failure(&dirs, &ran, 7, &["are the same", "List the directory only once"]).unwrap();
}
