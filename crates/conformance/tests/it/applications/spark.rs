//! Spark Structured Streaming's Kafka source and sink, in local mode. The sink does not use transactions.

use anyhow::Result;

use super::pipeline::{Guarantee, Input, Pipeline};
use super::{check_documented, jar_version, java_command};

/// The JDK internals that `spark-submit` would open, as far as this query needs them.
const FLAGS: [&str; 4] = [
    "--add-opens=java.base/java.lang.invoke=ALL-UNNAMED",
    "--add-opens=java.base/java.nio=ALL-UNNAMED",
    "--add-opens=java.base/sun.nio.ch=ALL-UNNAMED",
    "--add-opens=java.base/sun.util.calendar=ALL-UNNAMED",
];

#[test]
fn copies_every_record_through_a_node_kill() -> Result<()> {
    ensure_peer!("spark");
    let mut pipeline = Pipeline::start(Input::Topic)?;
    let mut query = java_command("spark", pipeline.dir(), &FLAGS)?;
    query.env("SPARK_LOCAL_IP", "127.0.0.1");
    pipeline.start_application(query.arg(pipeline.bootstrap()).arg(pipeline.dir()))?;
    // Only a fault may cause duplicates.
    pipeline.check_output(Guarantee::ExactlyOnce)?;
    pipeline.pause_when(has_unfinished_batch)?;
    pipeline.kill_node()?;
    pipeline.check_recovery(Guarantee::AtLeastOnce)?;
    check_documented(
        "Spark Structured Streaming",
        jar_version("spark", "spark-sql-kafka-0-10_2.13")?,
        "the node is killed during a micro-batch",
        "topic to topic, at least once, which is all that Spark's sink promises",
    )
}

/// Spark writes a file named after each micro-batch to `offsets` before the batch, and to `commits` after it.
fn has_unfinished_batch(pipeline: &Pipeline) -> Result<bool> {
    let last_batch = |log: &str| -> Result<Option<u32>> {
        let files = std::fs::read_dir(pipeline.dir().join("checkpoint").join(log))?;
        Ok(files.flatten().filter_map(|file| file.file_name().to_str()?.parse().ok()).max())
    };
    let (started, committed) = (last_batch("offsets")?, last_batch("commits")?);
    // The first batch does not count: its output is already complete.
    Ok(committed.is_some() && committed < started)
}
