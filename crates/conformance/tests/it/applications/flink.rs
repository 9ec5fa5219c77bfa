//! Apache Flink's Kafka source and exactly-once Kafka sink, in an embedded cluster.

use anyhow::Result;

use super::pipeline::{Guarantee, Input, Pipeline};
use super::{check_documented, jar_version, java_command};

#[test]
fn copies_exactly_once_through_a_restore_and_a_node_kill() -> Result<()> {
    ensure_peer!("flink");
    let mut pipeline = Pipeline::start(Input::Topic)?;
    let mut job = java_command("flink", pipeline.dir(), &[])?;
    pipeline.start_application(job.arg(pipeline.bootstrap()).arg(pipeline.dir()))?;
    // The job fails once in the second round of input.
    pipeline.check_recovery(Guarantee::ExactlyOnce)?;
    pipeline.check_failure_happened()?;
    pipeline.pause_when(Pipeline::has_open_transaction)?;
    pipeline.kill_node()?;
    pipeline.check_recovery(Guarantee::ExactlyOnce)?;
    let (flink, connector) =
        (jar_version("flink", "flink-core")?, jar_version("flink", "flink-connector-kafka")?);
    check_documented(
        "Flink",
        format!("{flink} with Kafka connector {connector}"),
        "the job fails and restores a checkpoint; the node is killed during a transaction",
        "topic to topic, exactly once",
    )
}
