//! Spring for Apache Kafka: a `@KafkaListener` and a `KafkaTemplate` that share the container's transaction.

use anyhow::Result;

use super::pipeline::{Guarantee, Input, Pipeline};
use super::{check_documented, jar_version, java_command};

#[test]
fn copies_exactly_once_through_a_rollback_and_an_application_kill() -> Result<()> {
    ensure_peer!("spring");
    let mut pipeline = Pipeline::start(Input::Topic)?;
    let mut application = java_command("spring", pipeline.dir(), &[])?;
    pipeline.start_application(application.arg(pipeline.bootstrap()))?;
    // The listener fails once in the first round of input.
    pipeline.check_output(Guarantee::ExactlyOnce)?;
    pipeline.check_failure_happened()?;
    pipeline.pause_when(Pipeline::has_open_transaction)?;
    pipeline.start_application(&mut application)?;
    pipeline.check_recovery(Guarantee::ExactlyOnce)?;
    check_documented(
        "Spring for Apache Kafka",
        jar_version("spring", "spring-kafka")?,
        "a listener fails and rolls back; the application is killed during a transaction",
        "topic to topic, exactly once",
    )
}
