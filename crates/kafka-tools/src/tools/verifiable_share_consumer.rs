//! `kafka-verifiable-share-consumer`: consumes and accepts records through a share group, and prints each event as a
//! JSON line in the format of Kafka's system tests. It commits after every poll, regardless of the acknowledgement
//! mode.

use std::collections::BTreeMap;

use ottla_cli_support::EnforcedSignals;
use ottla_client::{
    Acknowledgement, Admin, AlterOp, ConfigAlteration, ConfigResource, ResourceType, ShareConsumer,
    SharedRecord,
};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::console_consumer::{POLL_TIMEOUT, SHORT_CLOSE_TIMEOUT};
use super::console_share_consumer::new_share_consumer;
use crate::argparse4j::{
    CommandSpec, Grammar, ParsedArgs, flag, integer_argument, required, string_argument,
};
use crate::connect::Properties;
use crate::early_exit::{EarlyExit, ToolResult};
use crate::json_events::{print_event, print_record_data};

const GRAMMAR: Grammar = Grammar {
    tool: CommandSpec {
        name: "verifiable-share-consumer",
        about: "Consumes a topic through a share group and prints consumer events as JSON.",
        arguments: &[
            required(string_argument(&["--bootstrap-server"], "brokers")),
            required(string_argument(&["--topic"], "topic to consume from")),
            required(string_argument(&["--group-id"], "share group to join")),
            integer_argument(&["--max-messages"], "exit after this many records are acknowledged"),
            flag(&["--verbose"], "print every record"),
            string_argument(&["--acknowledgement-mode"], "auto, sync or async"),
            string_argument(
                &["--offset-reset-strategy"],
                "set the group's share.auto.offset.reset before consuming",
            ),
            string_argument(&["--command-config"], "properties file with consumer configs"),
        ],
        exclusive: &[],
        one_required: false,
    },
    commands: &[],
};

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let args = GRAMMAR.parse_or_help(arguments)?;
    if let Some(mode) = args.value("acknowledgement-mode")
        && !matches!(mode.to_lowercase().as_str(), "auto" | "sync" | "async")
    {
        return Err(GRAMMAR.reject("--acknowledgement-mode must be auto, sync or async"));
    }

    let [bootstrap, group, topic] =
        ["bootstrap-server", "group-id", "topic"].map(|name| args.value(name).unwrap_or_default());
    let mut properties = Properties::load_optional(args.value("command-config"))?;
    properties.set("bootstrap.servers", bootstrap);
    let (client, mut member) = new_share_consumer(&properties, GRAMMAR.tool.name, group, topic)?;
    print_event("startup_complete", &[]);

    // Set the reset strategy before polling, because the first fetch initializes the share-partition start offset.
    if let Some(strategy) =
        args.value("offset-reset-strategy").filter(|it| !it.is_empty()).map(str::to_lowercase)
    {
        let change = ConfigAlteration {
            name: "share.auto.offset.reset".to_owned(),
            op: AlterOp::Set,
            value: Some(strategy.clone()),
        };
        Admin::new(client)
            .alter_configs(&ConfigResource::new(ResourceType::Group, group), &[change], false)
            .await?;
        print_event("offset_reset_strategy_set", &[&json!({"offsetResetStrategy": strategy})]);
    }

    let mut signals = EnforcedSignals::new()?;
    let result = tokio::select! {
        result = consume(&mut member, &args) => result,
        code = signals.next() => Err(EarlyExit::from_signal(code)),
    };

    let _ = timeout(SHORT_CLOSE_TIMEOUT, member.close()).await;
    print_event("shutdown_complete", &[]);
    result
}

async fn consume(member: &mut ShareConsumer, args: &ParsedArgs) -> ToolResult<()> {
    let mut remaining =
        args.number("max-messages").and_then(|it| usize::try_from(it).ok()).unwrap_or(usize::MAX);
    while remaining > 0 {
        // With a backlog the poll never waits, and a signal would not be seen.
        tokio::task::yield_now().await;
        let records = member.poll(POLL_TIMEOUT).await?;
        if records.is_empty() {
            continue;
        }

        if args.has("verbose") {
            records.iter().for_each(|shared| print_record_data(&shared.record));
        }
        let summary = summarize_records(&records);
        print_event("records_consumed", &[&summary]);

        records.iter().for_each(|shared| member.acknowledge(shared, Acknowledgement::Accept));
        let outcome = match member.commit().await {
            Err(error) => json!({"success": false, "error": error.to_string()}),
            Ok(()) => {
                remaining = remaining.saturating_sub(records.len());
                json!({"success": true})
            }
        };
        print_event("offsets_acknowledged", &[&summary, &outcome]);
    }
    Ok(())
}

fn summarize_records(records: &[SharedRecord]) -> Value {
    let mut offsets_by_partition: BTreeMap<_, Vec<u64>> = BTreeMap::new();
    for SharedRecord { record, .. } in records {
        offsets_by_partition
            .entry((&*record.topic, record.partition.0))
            .or_default()
            .push(record.offset.0);
    }
    let to_json = |((topic, partition), offsets): (_, Vec<u64>)| json!({"topic": topic, "partition": partition, "count": offsets.len(), "offsets": offsets});
    json!({"count": records.len(), "partitions": Vec::<Value>::from_iter(offsets_by_partition.into_iter().map(to_json))})
}
