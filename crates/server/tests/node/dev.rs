//! `ottla dev`: the disposable development node.

use std::path::PathBuf;
use std::time::Duration;

use ottla_testkit::{Cluster, DevNode, TempDir, free_port, http_get};

use crate::support::{binary, run_json, run_ok};

const STOP_TIMEOUT: Duration = Duration::from_secs(5);

#[test]
fn dev_node_prints_its_endpoints_and_deletes_its_data() {
    binary();
    let mut dev = DevNode::start(&["--override", "ottla.http.listener=127.0.0.1:0"]).unwrap();
    let text = |key: &str| dev.ready[key].as_str().unwrap_or_default().to_owned();
    let (bootstrap, http, data) = (text("bootstrap"), text("http"), PathBuf::from(text("data")));
    assert_eq!(dev.ready["pid"], dev.process.pid());
    let id = run_ok(&["-b", &bootstrap, "cluster", "id"], "").unwrap();
    assert_eq!(id.trim(), text("cluster_id"));
    assert_eq!(http_get(&http, "/readyz").unwrap().0, 200);
    assert!(dev.ready["schema_registry"].is_null(), "{}", dev.ready);
    assert!(data.join("meta.properties").exists());
    dev.process.terminate().unwrap();
    assert_eq!(dev.process.wait(STOP_TIMEOUT).unwrap().code(), Some(0));
    assert!(!data.exists(), "{} was not deleted", data.display());
}

#[test]
fn explicit_data_directory_is_kept_and_explicit_port_is_used() {
    binary();
    let dir = TempDir::new("data").unwrap();
    let data = dir.path().join("deep/data").display().to_string();
    let port = free_port().unwrap().to_string();
    let arguments = ["--data", &data, "--port", &port];
    let bootstrap = format!("127.0.0.1:{port}");
    let mut cluster = None;
    for round in 0..2 {
        let mut dev = DevNode::start(&arguments).unwrap();
        assert_eq!(dev.bootstrap(), bootstrap);
        let id = dev.ready["cluster_id"].clone();
        assert_eq!(*cluster.get_or_insert_with(|| id.clone()), id);
        run_ok(&["-b", &bootstrap, "topic", "create", &format!("t{round}")], "").unwrap();
        dev.process.terminate().unwrap();
        assert_eq!(dev.process.wait(STOP_TIMEOUT).unwrap().code(), Some(0));
    }
    let dev = DevNode::start(&arguments).unwrap();
    let topics = run_json(&["-b", dev.bootstrap(), "topic", "list"]).unwrap();
    let names: Vec<_> = topics.as_array().unwrap().iter().map(|topic| &topic["name"]).collect();
    assert_eq!(names, ["t0", "t1"]);
}

#[test]
fn every_broker_of_a_dev_cluster_serves_the_schema_registry() {
    binary();
    let port = free_port().unwrap();
    let listener = format!("ottla.schema.registry.listener=127.0.0.1:{port}");
    let arguments = ["--nodes", "2", "--controllers", "1", "--override", &listener];
    let dev = DevNode::start(&arguments).unwrap();

    let [first, second, controller] =
        [0, 1, 2].map(|at| &dev.ready["nodes"][at]["schema_registry"]);
    assert_eq!(*first, format!("http://127.0.0.1:{port}"));
    assert_eq!(dev.ready["schema_registry"], *first);
    assert!(first != second && controller.is_null(), "{}", dev.ready);
    for url in [first, second] {
        assert_eq!(list_subjects(url), (200, "[]".to_owned()));
    }
}

#[test]
fn schema_registry_of_a_dev_cluster_works_with_an_authorizer_and_keeps_its_port() {
    binary();
    let overrides = [
        "ottla.schema.registry.listener=127.0.0.1:0",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:ANONYMOUS",
    ];
    let cluster = Cluster::start_with_separate_roles(1, 1, &overrides).unwrap();

    cluster.stop_node(1).unwrap();
    cluster.start_node(1).unwrap();
    cluster.wait_ready().unwrap();

    assert_eq!(list_subjects(&cluster.node_info(1)["schema_registry"]), (200, "[]".to_owned()));
}

fn list_subjects(url: &serde_json::Value) -> (u16, String) {
    let address = url.as_str().unwrap().strip_prefix("http://").unwrap();
    http_get(address, "/subjects").unwrap()
}
