//! Configurations and directories that a node rejects: the error message and the exit code.

use ottla_testkit::{Node, NodeKind, NodeOptions};

use crate::support::{binary, check_failure, formatted_node, properties_path, run_ottla};

/// Invalid properties, and the expected error; the exit code is always 2.
const INVALID_CONFIGS: &[(&str, &str)] = &[
    ("num.network.threads=abc", "Invalid value abc for configuration num.network.threads"),
    ("log.segment.bytes=1", "log.segment.bytes"),
    ("ottla.durability=maybe", "must be one of: fsync, os"),
    ("process.roles=broker,captain", "process.roles"),
    ("node.id=2", "must be included in the set of voters"),
    ("node.id=-3", "node.id"),
    ("authorizer.class.name=org.example.Authorizer", "Java class"),
    ("principal.builder.class=org.example.Builder", "requires loading Java classes"),
    ("remote.log.storage.system.enable=true", "no store is configured; set ottla.tier.url"),
    ("ottla.tier.url=ftp://bucket", "must have the form s3://BUCKET"),
    ("create.topic.policy.class.name=org.example.Policy", "create.topic.policy.class.name"),
    ("listener.security.protocol.map=PLAINTEXT:SSL,CONTROLLER:PLAINTEXT", "ssl.keystore.location"),
    ("listener.security.protocol.map=PLAINTEXT:SASL_SSL,CONTROLLER:PLAINTEXT", "enables GSSAPI"),
    ("listener.security.protocol.map=CONTROLLER:PLAINTEXT", "No security protocol defined"),
    ("nonsense", "expected KEY=VALUE"),
];

#[test]
fn invalid_or_unsupported_config_fails_startup() {
    let node = formatted_node(NodeOptions::default()).unwrap();
    for (property, expected) in INVALID_CONFIGS {
        let result =
            run_ottla(&["server", &properties_path(&node), "--override", property]).unwrap();
        check_failure(property, &result, 2, &[expected]).unwrap();
    }
    // The failed startups wrote no files.
    assert!(!node.data_dir().join("ottla-quorum.wal").exists());
}

#[test]
fn an_error_names_the_file_and_the_line() {
    let options = NodeOptions::default().with_property("num.io.threads", "many");
    let node = Node::prepare(options).unwrap();
    let file = properties_path(&node);
    let text = std::fs::read_to_string(&file).unwrap();
    let line = 1 + text.lines().position(|line| line.starts_with("num.io.threads")).unwrap();
    for arguments in [vec!["server", &file], vec!["config", "check", &file]] {
        let result = run_ottla(&arguments).unwrap();
        assert!(matches!(result.code, Some(1 | 2)), "{arguments:?}: {result:?}");
        let output = format!("{}{}", result.stdout, result.stderr);
        assert!(output.contains(&format!("{file}:{line}: Invalid value many")), "{output}");
    }
}

#[test]
fn an_unknown_key_is_a_warning_and_with_strict_an_error() {
    let node =
        formatted_node(NodeOptions::default().with_property("log.retention.hour", "3")).unwrap();
    let file = properties_path(&node);
    let result = run_ottla(&["server", &file, "--strict"]).unwrap();
    let expected = ["unknown key log.retention.hour; did you mean log.retention.hours?"];
    check_failure("--strict", &result, 2, &expected).unwrap();
    let mut node = node;
    node.start_as(NodeKind::Ottla).unwrap();
    let output = node.process().unwrap().output();
    let line = output.lines().find(|line| line.contains(expected[0]));
    assert!(line.is_some_and(|line| line.contains("WARN")), "{output}");
    node.stop().unwrap();
}

#[test]
fn ignored_key_is_logged_once() {
    let options = NodeOptions::default().with_property("zookeeper.connect", "here:2181");
    let mut node = formatted_node(options).unwrap();
    node.start_as(NodeKind::Ottla).unwrap();
    let output = node.process().unwrap().output();
    let lines = output.lines().filter(|line| line.contains("zookeeper.connect has no effect"));
    assert_eq!(lines.count(), 1, "{output}");
}

#[test]
fn missing_config_file_fails_startup() {
    let result = run_ottla(&["server", "/nowhere/server.properties"]).unwrap();
    check_failure("no file", &result, 6, &["failed to read /nowhere/server.properties"]).unwrap();
}

#[test]
fn unformatted_or_mismatched_directories_fail_startup() {
    binary();
    let node = Node::prepare(NodeOptions::default()).unwrap();
    let (file, data) = (properties_path(&node), node.data_dir());
    std::fs::create_dir_all(&data).unwrap();
    std::fs::write(data.join("somebody"), "else's").unwrap();
    let result = run_ottla(&["server", &file]).unwrap();
    let expected = ["is not formatted", "`ottla storage format "];
    check_failure("not formatted", &result, 1, &expected).unwrap();

    node.format(NodeKind::Ottla).unwrap();
    let meta = data.join("meta.properties");
    let good = std::fs::read_to_string(&meta).unwrap();
    std::fs::write(&meta, good.replace("node.id=1", "node.id=4")).unwrap();
    let result = run_ottla(&["server", &file]).unwrap();
    check_failure("another node's directory", &result, 7, &["belongs to node 4, not 1", "node.id"])
        .unwrap();

    std::fs::write(&meta, "no properties at all").unwrap();
    let result = run_ottla(&["server", &file]).unwrap();
    check_failure("nonsense", &result, 1, &["meta.properties"]).unwrap();
    std::fs::write(&meta, &good).unwrap();

    let other = node.dir().join("other");
    std::fs::create_dir(&other).unwrap();
    let cluster = good.lines().find(|line| line.starts_with("cluster.id=")).unwrap();
    let other_cluster = good.replace(cluster, "cluster.id=AAAAAAAAQACAAAAAAAAAAw");
    std::fs::write(other.join("meta.properties"), other_cluster).unwrap();
    let both = format!("log.dirs={},{}", data.display(), other.display());
    let result = run_ottla(&["server", &file, "--override", &both]).unwrap();
    let expected = ["belongs to cluster AAAAAAAAQACAAAAAAAAAAw, not", "log.dirs"];
    check_failure("another cluster's directory", &result, 7, &expected).unwrap();
    assert_eq!(std::fs::read_to_string(data.join("somebody")).unwrap(), "else's");
}

#[test]
fn broker_without_a_reachable_controller_exits() {
    let node = formatted_node(NodeOptions::default()).unwrap();
    let override_arg = |setting: &str| ["--override".to_owned(), setting.to_owned()];
    let listeners = format!("listeners=PLAINTEXT://{}", node.bootstrap());
    let overrides = [
        override_arg("process.roles=broker"),
        override_arg(&listeners),
        override_arg("controller.quorum.voters=2@127.0.0.1:9"),
        override_arg("initial.broker.registration.timeout.ms=500"),
    ];
    let file = properties_path(&node);
    let mut arguments = vec!["server", &file];
    arguments.extend(overrides.iter().flatten().map(String::as_str));
    let result = run_ottla(&arguments).unwrap();
    let expected = ["unable to register with the controller quorum within 500 ms", "voters"];
    check_failure("broker without a controller", &result, 1, &expected).unwrap();
}
