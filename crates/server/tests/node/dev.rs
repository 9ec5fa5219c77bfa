//! `ottla dev`: the disposable development node.

use std::path::PathBuf;
use std::time::Duration;

use ottla_testkit::{DevNode, TempDir, free_port};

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
    assert_eq!(crate::support::http_get(&http, "/readyz").unwrap().0, 200);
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
