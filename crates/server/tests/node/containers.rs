//! Real-world configurations: for containers, saved on other systems, or with an invalid line.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use ottla_testkit::{Node, NodeOptions, Process, Role, run_with_timeout};

use crate::support::{
    binary, check_failure, command, formatted_node, node_set, properties_path, run_json, run_ok,
    run_ottla,
};

/// Starts a node without a properties file, configured by environment variables with this prefix.
fn start_from_env(node: &Node, prefix: &str) -> Process {
    let mut command = command(&["server"]);
    for line in std::fs::read_to_string(node.properties_file()).unwrap().lines() {
        let (key, value) = line.split_once('=').unwrap();
        command.env(format!("{prefix}{}", key.replace('.', "_").to_uppercase()), value);
    }
    // A cluster id that is not a UUID, which Apache's image also accepts, and an unrelated variable in ISO 8859-1.
    command.env("CLUSTER_ID", "two-containers").env("CITY", OsStr::from_bytes(b"Z\xFCrich"));
    Process::start(&mut command, &node.dir().join("own.log")).unwrap()
}

#[test]
fn containers_with_the_same_cluster_id_form_a_cluster() {
    let nodes = node_set(2, Role::Combined, &NodeOptions::default()).prepare().unwrap();
    let processes = [start_from_env(&nodes[0], "KAFKA_"), start_from_env(&nodes[1], "KAFKA_CFG_")];
    for process in &processes {
        process.wait_for_output(" ready", Duration::from_secs(30)).unwrap();
    }
    let info = run_json(&["-b", nodes[0].bootstrap(), "cluster", "info"]).unwrap();
    assert_eq!(info["cluster_id"], "two-containers", "{info}");
    assert_eq!(info["brokers"].as_array().map(Vec::len), Some(2), "{info}");
}

#[test]
fn format_arguments_are_read_from_storage_format_args() {
    binary();
    // The bootstrap server is not this node, so the node does not default to `--standalone`.
    let servers = format!(
        "controller.quorum.bootstrap.servers=127.0.0.1:{}\n",
        ottla_testkit::free_port().unwrap()
    );
    let options = NodeOptions::default().with_property("controller.quorum.voters", "");
    let node = Node::prepare(options).unwrap();
    let file = properties_path(&node);
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text + &servers).unwrap();
    let start = |arguments: &str| {
        let mut command = command(&["server", &file]);
        command.env("CLUSTER_ID", "alone").env("STORAGE_FORMAT_ARGS", arguments);
        command
    };
    for (arguments, expected) in [
        (
            "--standalon",
            "environment variable STORAGE_FORMAT_ARGS: unexpected argument '--standalon'",
        ),
        ("--standalone --add-scram SCRAM-SHA-256=[password=hidden]", "You must supply 'name'"),
        (
            "--standalone --feature group.version",
            "STORAGE_FORMAT_ARGS: invalid feature \"group.version\": expected NAME=LEVEL",
        ),
        (
            "--release-version=0.8 --standalone",
            "STORAGE_FORMAT_ARGS: unknown release version \"0.8\"",
        ),
        ("--ignore-formatted", "no argument specifies the initial voters"),
    ] {
        let result = run_with_timeout(&mut start(arguments), "", Duration::from_secs(30)).unwrap();
        check_failure(arguments, &result, 2, &[expected]).unwrap();
        assert!(!result.stderr.contains("hidden"), "{}", result.stderr);
    }
    let mut command = start("\"--standalone --ignore-formatted --release-version 4.0\"");
    let process = Process::start(&mut command, &node.dir().join("own.log")).unwrap();
    process.wait_for_output(" ready", Duration::from_secs(30)).unwrap();
    let info = run_json(&["-b", node.bootstrap(), "cluster", "info"]).unwrap();
    assert_eq!(info["cluster_id"], "alone", "{info}");
}

#[test]
fn config_check_reports_the_same_problems_as_startup() {
    let node =
        formatted_node(NodeOptions::default().with_property("ottla.http.listener", "127.0.0.1:0"))
            .unwrap();
    let file = properties_path(&node);
    let good = std::fs::read(&file).unwrap();
    let write = |extra: &[u8]| std::fs::write(&file, [good.as_slice(), extra].concat()).unwrap();

    write(b"# Gr\xF6\xDFe\ncontrolled.shutdown.max.retries=3\nno.such.key=1\n");
    let output = run_ok(&["config", "check", &file], "").unwrap();
    assert!(output.contains("controlled.shutdown.max.retries has no effect"), "{output}");
    assert!(output.contains("unknown key no.such.key"), "{output}");

    write(b"ottla.metrics.rules=/no/such.yml\nnum.partitions=613\n");
    let checked = run_ottla(&["config", "check", &file]).unwrap();
    let started = run_ottla(&["server", &file]).unwrap();
    let expected = "Invalid value /no/such.yml for configuration ottla.metrics.rules: No such file";
    assert!(
        checked.stdout.contains(expected) && started.stderr.contains(expected),
        "{checked:?} {started:?}"
    );
    assert_eq!((checked.code, started.code), (Some(1), Some(2)));
    let explained = run_ok(&["config", "explain", "num.partitions", "-c", &file], "").unwrap();
    assert!(explained.contains("set to      613"), "{explained}");
}
