//! `ottla storage format` and `info`: every option, and startup on the formatted directories.

use ottla_testkit::{CLUSTER_ID, Node, NodeKind, NodeOptions};
use serde_json::Value;

use crate::support::{binary, check_failure, properties_path, run_json, run_ok, run_ottla};

fn prepared_node(options: NodeOptions) -> (Node, String) {
    binary();
    let node = Node::prepare(options).unwrap();
    let file = properties_path(&node);
    (node, file)
}

fn format_command<'a>(file: &'a str, extra_args: &[&'a str]) -> Vec<&'a str> {
    [&["storage", "format", "-c", file, "-t", CLUSTER_ID], extra_args].concat()
}

/// A node whose properties list no voters.
fn dynamic_quorum_node() -> (Node, String) {
    prepared_node(NodeOptions::default().with_property("controller.quorum.voters", ""))
}

fn feature_level(features: &Value, name: &str) -> i64 {
    let features = features.as_array().unwrap();
    let feature = features.iter().find(|feature| feature["feature"] == name);
    let feature = feature.unwrap_or_else(|| panic!("no {name} in {features:?}"));
    // A feature at level 0 is not listed.
    feature["level"].as_i64().unwrap_or(0)
}

#[test]
fn additional_log_directory_is_reported_as_a_data_directory() {
    let (mut node, file) = prepared_node(NodeOptions::default());
    run_ok(&format_command(&file, &[]), "").unwrap();

    let first = node.data_dir().display().to_string();
    node.set_property("log.dirs", &format!("{first},{first}-2")).unwrap();
    let output = run_ok(&format_command(&file, &["--ignore-formatted"]), "").unwrap();

    assert!(output.starts_with(&format!("Formatting data directory {first}-2 ")), "{output}");
}

#[test]
fn static_voter_is_formatted_once_and_reformatting_is_rejected() {
    let (mut node, file) = prepared_node(NodeOptions::default());
    let before = run_ottla(&["storage", "info", "-c", &file]).unwrap();
    assert_eq!(before.code, Some(1), "{}", before.stdout);
    let output = run_ok(&format_command(&file, &[]), "").unwrap();
    let data = node.data_dir().display().to_string();
    let expected = format!("Formatting metadata directory {data} with metadata.version 4.3-IV0.\n");
    assert_eq!(output, expected);
    let again = run_ottla(&format_command(&file, &[])).unwrap();
    check_failure("again", &again, 7, &[&data, "--ignore-formatted"]).unwrap();
    run_ok(&format_command(&file, &["--ignore-formatted"]), "").unwrap();
    // With a different cluster id, the error names both ids and nothing is modified.
    let other = "R3Zs5wECQ3CF9YX2dAfAtQ";
    for extra_args in [vec![], vec!["--ignore-formatted"]] {
        let arguments = [vec!["storage", "format", "-c", &file, "-t", other], extra_args].concat();
        let rejected = run_ottla(&arguments).unwrap();
        let message = format!("{data} belongs to cluster {CLUSTER_ID}, not {other}");
        check_failure(
            "another cluster",
            &rejected,
            7,
            &[&message, "Use the directory's cluster id"],
        )
        .unwrap();
    }
    let info = run_json(&["storage", "info", "-c", &file]).unwrap();
    assert_eq!(info["directories"][0]["cluster_id"], CLUSTER_ID, "{info}");
    assert_eq!(info["directories"][0]["node_id"], 1);
    node.start_as(NodeKind::Ottla).unwrap();
    let id = node.ottla("cluster id", "").unwrap();
    assert_eq!(id.trim(), CLUSTER_ID);
    node.stop().unwrap();
}

#[test]
fn standalone_and_initial_controllers_create_a_dynamic_quorum() {
    let uuid = "R3Zs5wECQ3CF9YX2dAfAtQ";
    for standalone in [true, false] {
        let (mut node, file) = dynamic_quorum_node();
        let rejected = run_ottla(&format_command(&file, &[])).unwrap();
        check_failure("no voters", &rejected, 2, &["--standalone"]).unwrap();
        let voters = format!("1@{}:{uuid}", node.controller_address());
        let extra_args =
            if standalone { vec!["--standalone"] } else { vec!["--initial-controllers", &voters] };
        run_ok(&format_command(&file, &extra_args), "").unwrap();
        node.start_as(NodeKind::Ottla).unwrap();
        let features = run_json(&["-b", node.bootstrap(), "cluster", "features"]).unwrap();
        assert_eq!(feature_level(&features, "kraft.version"), 1);
        let quorum = run_json(&["-b", node.bootstrap(), "quorum", "describe"]).unwrap();
        let endpoint = &quorum["endpoints"][0]["address"];
        assert_eq!(
            (&quorum["leader"], endpoint),
            (&1.into(), &node.controller_address().into()),
            "{quorum}"
        );
        if !standalone {
            let info = run_json(&["storage", "info", "-c", &file, "--override", "node.id=1"]);
            assert!(info.is_err(), "a running node's directory is locked");
        }
        node.stop().unwrap();
    }
}

#[test]
fn format_applies_release_version_and_feature_levels() {
    let (mut node, file) = prepared_node(NodeOptions::default());
    let extra_args = ["--release-version", "4.2", "--feature", "group.version=0"];
    let result = run_ottla(&format_command(&file, &extra_args)).unwrap();
    assert_eq!(result.code, Some(0), "{}", result.stderr);
    assert!(result.stdout.contains("metadata.version 4.2-IV"), "{}", result.stdout);
    node.start_as(NodeKind::Ottla).unwrap();
    let features = run_json(&["-b", node.bootstrap(), "cluster", "features"]).unwrap();
    assert!((25..30).contains(&feature_level(&features, "metadata.version")), "{features}");
    assert_eq!(feature_level(&features, "group.version"), 0);
    node.ottla("topic create works", "").unwrap();
    node.stop().unwrap();
}

#[test]
fn invalid_arguments_are_rejected_and_format_nothing() {
    let (node, file) = prepared_node(NodeOptions::default());
    let with_cluster_id = |id: &'static str| ["storage", "format", "-c", file.as_str(), "-t", id];
    check_failure(
        "two words",
        &run_ottla(&with_cluster_id("shop events")).unwrap(),
        2,
        &["random-uuid"],
    )
    .unwrap();
    for (extra_args, message) in [
        (["--standalone", "-g"].as_slice(), "controller.quorum.voters is set"),
        (&["--release-version", "9.9"], "unknown release version"),
        (&["--feature", "unicorn.version=1"], "unicorn.version"),
        (&["--feature", "metadata.version"], "metadata.version"),
        (&["--feature", "group.version=99"], "group.version"),
    ] {
        check_failure(
            message,
            &run_ottla(&format_command(&file, extra_args)).unwrap(),
            2,
            &[message],
        )
        .unwrap();
    }
    assert!(!node.data_dir().join("meta.properties").exists());
}

#[test]
fn prints_random_uuids_version_mappings_and_feature_dependencies() {
    let one = run_ok(&["storage", "random-uuid"], "").unwrap();
    let two = run_ok(&["storage", "random-uuid"], "").unwrap();
    assert!(one.trim().len() == 22 && one != two, "{one}{two}");
    let mapping = run_ok(&["storage", "version-mapping", "-r", "4.3"], "").unwrap();
    assert!(mapping.contains("metadata.version") && mapping.contains("30"), "{mapping}");
    let dependencies = ["storage", "feature-dependencies", "-f", "transaction.version=2"];
    assert!(run_ok(&dependencies, "").unwrap().contains("transaction.version"));
}
