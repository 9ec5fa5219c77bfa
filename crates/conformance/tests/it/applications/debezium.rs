//! Debezium's PostgreSQL connector as an exactly-once source in distributed Kafka Connect.

use std::io::Write;
use std::net::TcpStream;
use std::process::Command;

use anyhow::{Result, ensure};
use ottla_testkit::{Java, free_address, http_get};
use serde_json::{Value, json};

use super::pipeline::{Guarantee, Input, Pipeline};
use super::postgresql::Database;
use super::{JVM_FLAGS, TIMEOUT, check_documented, jar_version, libs_dir};

#[test]
fn captures_each_row_exactly_once_through_a_node_kill() -> Result<()> {
    ensure_peer!("debezium");
    let database = Database::start()?;
    database
        .execute("CREATE TABLE input (name text, number int, PRIMARY KEY (name, number))", "")?;
    let (connector, postgresql) = (connector_config(database.port()), database.major_version()?);
    let mut pipeline = Pipeline::start(Input::Table(database))?;
    let rest = free_address()?;
    pipeline.start_application(&mut worker_command(&pipeline, &rest)?)?;
    let is_ready = || http_get(&rest, "/health").is_ok_and(|(status, _)| status == 200);
    pipeline.wait_until("the worker to start", |_| Ok(is_ready()))?;
    create_connector(&rest, &connector)?;
    // The first rows come from the snapshot, and all later rows from the write-ahead log.
    pipeline.check_recovery(Guarantee::ExactlyOnce)?;
    pipeline.pause_when(Pipeline::has_open_transaction)?;
    pipeline.kill_node()?;
    pipeline.check_recovery(Guarantee::ExactlyOnce)?;
    let (debezium, connect) = (
        jar_version("debezium", "debezium-connector-postgres")?,
        jar_version("java", "connect-runtime")?,
    );
    check_documented(
        "Debezium",
        format!("{debezium} in distributed Kafka Connect {connect}, with PostgreSQL {postgresql}"),
        "the node is killed during a transaction",
        "a table's snapshot and inserts to a topic, exactly once",
    )
}

fn worker_command(pipeline: &Pipeline, rest: &str) -> Result<Command> {
    // Connect expects one subdirectory for each plug-in.
    let plugins = pipeline.dir().join("plugins");
    std::fs::create_dir(&plugins)?;
    std::os::unix::fs::symlink(libs_dir("debezium"), plugins.join("debezium"))?;
    let config = format!(
        "bootstrap.servers={}
listeners=http://{rest}
group.id=connect
exactly.once.source.support=enabled
key.converter=org.apache.kafka.connect.storage.StringConverter
value.converter=org.apache.kafka.connect.storage.StringConverter
config.storage.topic=connect-configs
config.storage.replication.factor=-1
offset.storage.topic=connect-offsets
offset.storage.replication.factor=-1
status.storage.topic=connect-status
status.storage.replication.factor=-1
scheduled.rebalance.max.delay.ms=0
plugin.discovery=service_load
plugin.path={}\n",
        pipeline.bootstrap(),
        plugins.display(),
    );
    let file = pipeline.dir().join("worker.properties");
    std::fs::write(&file, config)?;
    let java = Java::find()?.with_flags(&[&JVM_FLAGS[..], &["-Dlog4j2.level=WARN"]].concat());
    let mut command = java.command(&[], "org.apache.kafka.connect.cli.ConnectDistributed");
    command.arg(file);
    Ok(command)
}

/// The transforms reduce each change event to the row's name as the key and its number as the value.
fn connector_config(database_port: u16) -> Value {
    json!({
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "database.hostname": "127.0.0.1",
        "database.port": database_port.to_string(),
        "database.user": "postgres",
        "database.dbname": "postgres",
        "plugin.name": "pgoutput",
        "topic.prefix": "database",
        "exactly.once.support": "required",
        // The default, one transaction per poll, is too short to be interrupted reliably.
        "transaction.boundary": "interval",
        "transaction.boundary.interval.ms": "2000",
        "message.key.columns": "public.input:name",
        "transforms": "key,value,topic",
        "transforms.key.type": "org.apache.kafka.connect.transforms.ExtractField$Key",
        "transforms.key.field": "name",
        "transforms.value.type": "org.apache.kafka.connect.transforms.ExtractField$Value",
        "transforms.value.field.syntax.version": "V2",
        "transforms.value.field": "after.number",
        "transforms.topic.type": "org.apache.kafka.connect.transforms.RegexRouter",
        "transforms.topic.regex": "database.public.input",
        "transforms.topic.replacement": "output",
    })
}

fn create_connector(rest: &str, config: &Value) -> Result<()> {
    let (mut stream, body) = (TcpStream::connect(rest)?, config.to_string());
    stream.set_read_timeout(Some(TIMEOUT))?;
    write!(
        stream,
        "PUT /connectors/debezium/config HTTP/1.0\r\nHost: {rest}\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    )?;
    let response = std::io::read_to_string(stream)?;
    ensure!(response.split(' ').nth(1) == Some("201"), "the connector was rejected: {response}");
    Ok(())
}
