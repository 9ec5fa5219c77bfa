//! Config precedence, lowest first: the file, the `KAFKA_` variables of Kafka's container image, and `--override`.

use std::time::Duration;

use ottla_testkit::{NodeOptions, Process};

use crate::support::{command, formatted_node, properties_path, run_json};

/// The number of partitions of a new topic on a node with these settings.
fn default_partition_count(variables: &[(&str, &str)], overrides: &[&str]) -> u64 {
    let node = formatted_node(NodeOptions::default().with_property("num.partitions", "2")).unwrap();
    let file = properties_path(&node);
    let mut command = command(&["server", &file]);
    for text in overrides {
        command.args(["--override", text]);
    }
    command.envs(variables.iter().copied());
    let process = Process::start(&mut command, &node.dir().join("own.log")).unwrap();
    process.wait_for_output(" ready", Duration::from_secs(30)).unwrap();
    node.ottla("topic create t", "").unwrap();
    let topic = run_json(&["-b", node.bootstrap(), "topic", "describe", "t"]).unwrap();
    topic[0]["partitions"].as_array().unwrap().len() as u64
}

#[test]
fn later_config_sources_take_precedence() {
    assert_eq!(default_partition_count(&[], &[]), 2);
    assert_eq!(default_partition_count(&[("KAFKA_NUM_PARTITIONS", "3")], &[]), 3);
    let overrides = ["num.partitions=7", "num.partitions=4"];
    assert_eq!(default_partition_count(&[("KAFKA_NUM_PARTITIONS", "3")], &overrides), 4);
}

#[test]
fn config_provider_reads_values_from_the_environment() {
    let overrides = [
        "config.providers=env",
        "config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider",
        "num.partitions=${env:HOW_MANY}",
    ];
    assert_eq!(default_partition_count(&[("HOW_MANY", "5")], &overrides), 5);
}
