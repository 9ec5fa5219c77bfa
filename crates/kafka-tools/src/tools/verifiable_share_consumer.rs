//! `kafka-verifiable-share-consumer`: consumes and accepts records through a share group, and prints each event as a
//! JSON line in the format of Kafka's system tests. It commits after every poll, regardless of the acknowledgement
//! mode.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_client::{
    Acknowledgement, Admin, AlterOp, ConfigAlteration, ConfigResource, ResourceType, ShareConsumer,
    SharedRecord,
};
use ottla_console::Signals;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::console_consumer::{CLOSE_MAX_LATE, PATIENCE};
use super::console_share_consumer::join;
use crate::argparse4j::{Grammar, Level, Words, flag, number, required, text};
use crate::connect::Properties;
use crate::early_exit::{EarlyExit, ToolResult};
use crate::java_time::now;
use crate::output::print_line;

const GRAMMAR: Grammar = Grammar {
    tool: Level {
        name: "verifiable-share-consumer",
        about: "Consumes a topic through a share group and prints consumer events as JSON.",
        arguments: &[
            required(text(&["--bootstrap-server"], "brokers")),
            required(text(&["--topic"], "topic to consume from")),
            required(text(&["--group-id"], "share group to join")),
            number(&["--max-messages"], "exit after this many records are acknowledged"),
            flag(&["--verbose"], "print every record"),
            text(&["--acknowledgement-mode"], "auto, sync or async"),
            text(
                &["--offset-reset-strategy"],
                "set the group's share.auto.offset.reset before consuming",
            ),
            text(&["--command-config"], "properties file with consumer configs"),
        ],
        exclusive: &[],
        one_required: false,
    },
    commands: &[],
};

/// Runs the tool.
pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let help = ["--help".to_owned()];
    let words = GRAMMAR
        .parse(if arguments.is_empty() { &help } else { arguments })
        .map_err(|it| GRAMMAR.exit(it))?;
    if words
        .one("acknowledgement-mode")
        .is_some_and(|mode| !["auto", "sync", "async"].contains(&&*mode.to_lowercase()))
    {
        return Err(GRAMMAR
            .exit(GRAMMAR.refuse("--acknowledgement-mode is auto, sync or async".to_owned())));
    }
    let [bootstrap, group, topic] =
        ["bootstrap-server", "group-id", "topic"].map(|name| words.one(name).unwrap_or_default());
    let mut properties = Properties::of_file(words.one("command-config"))?;
    properties.set("bootstrap.servers", bootstrap);
    let (client, mut member) = join(&properties, GRAMMAR.tool.name, group, topic)?;
    tell("startup_complete", &[]);
    // Set the reset strategy before polling, since the start offset is determined at the first fetch.
    if let Some(start) =
        words.one("offset-reset-strategy").filter(|it| !it.is_empty()).map(str::to_lowercase)
    {
        let change = ConfigAlteration {
            name: "share.auto.offset.reset".to_owned(),
            op: AlterOp::Set,
            value: Some(start.clone()),
        };
        Admin::new(client)
            .alter_configs(&ConfigResource::new(ResourceType::Group, group), &[change], false)
            .await?;
        tell("offset_reset_strategy_set", &[&json!({"offsetResetStrategy": start})]);
    }
    let mut signals = Signals::new()?;
    let done = tokio::select! {
        done = consume(&mut member, &words) => done,
        code = signals.next() => Err(EarlyExit::signal(code)),
    };
    let _ = timeout(CLOSE_MAX_LATE, member.close()).await;
    tell("shutdown_complete", &[]);
    done
}

async fn consume(member: &mut ShareConsumer, words: &Words) -> ToolResult<()> {
    let mut left =
        words.number("max-messages").and_then(|it| usize::try_from(it).ok()).unwrap_or(usize::MAX);
    while 0 < left {
        let records = member.poll(PATIENCE).await?;
        if records.is_empty() {
            continue;
        }
        for SharedRecord { record, .. } in records.iter().filter(|_| words.has("verbose")) {
            let [key, value] = [&record.key, &record.value]
                .map(|it: &Option<Bytes>| it.as_deref().map(String::from_utf8_lossy));
            let (topic, partition, offset) = (&*record.topic, record.partition.0, record.offset.0);
            tell(
                "record_data",
                &[
                    &json!({"key": key, "value": value, "topic": topic, "partition": partition, "offset": offset}),
                ],
            );
        }
        let summary = summary(&records);
        tell("records_consumed", &[&summary]);
        records.iter().for_each(|it| member.acknowledge(it, Acknowledgement::Accept));
        let outcome = match member.commit().await {
            Err(error) => json!({"success": false, "error": error.to_string()}),
            Ok(()) => {
                left = left.saturating_sub(records.len());
                json!({"success": true})
            }
        };
        tell("offsets_acknowledged", &[&summary, &outcome]);
    }
    Ok(())
}

fn summary(records: &[SharedRecord]) -> Value {
    let mut all: BTreeMap<_, Vec<u64>> = BTreeMap::new();
    for SharedRecord { record, .. } in records {
        all.entry((&*record.topic, record.partition.0)).or_default().push(record.offset.0);
    }
    let one = |((topic, partition), offsets): (_, Vec<u64>)| json!({"topic": topic, "partition": partition, "count": offsets.len(), "offsets": offsets});
    json!({"count": records.len(), "partitions": Vec::<Value>::from_iter(all.into_iter().map(one))})
}

/// Prints a JSON event that merges the fields of these objects.
fn tell(name: &str, parts: &[&Value]) {
    let head = json!({"timestamp": now(), "name": name});
    let fields =
        [&head].into_iter().chain(parts.iter().copied()).filter_map(Value::as_object).flatten();
    print_line(
        &Value::Object(fields.map(|(key, value)| (key.clone(), value.clone())).collect())
            .to_string(),
    );
}
