//! `kafka-verifiable-consumer`: consumes a topic as a group member, and prints each event as a JSON line in the format
//! of Kafka's system tests. It exits with 1 after an error, whereas Kafka's tool exits with 0.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_cli_support::{EnforcedSignals, Outage};
use ottla_client::{Admin, Client, ConsumedRecord, GroupConsumer, RebalanceEvent};
use ottla_types::{ErrorCode, Offset, PartitionIndex};
use serde_json::json;
use tokio::time::timeout;

use super::console_consumer::{POLL_TIMEOUT, is_transient};
use crate::argparse4j::{
    CommandSpec, Grammar, ParsedArgs, flag, integer_argument, required, string_argument,
};
use crate::connect::{Properties, client_and_settings};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::group_config::{ASSIGNOR, group_options};
use crate::java::format_list;
use crate::json_events::{load_config_file, print_event, print_record_data};
use crate::output::print_error;

const GRAMMAR: Grammar = Grammar {
    tool: CommandSpec {
        name: "verifiable-consumer",
        about: "Consumes a topic as a group member, and prints consumer events as JSON.",
        arguments: &[
            required(string_argument(&["--bootstrap-server"], "brokers to connect to")),
            required(string_argument(&["--topic"], "topic to consume from")),
            required(string_argument(&["--group-id"], "consumer group to join")),
            string_argument(&["--group-protocol"], "classic (the default) or consumer"),
            string_argument(
                &["--group-remote-assignor"],
                "server-side assignor, with the consumer protocol",
            ),
            string_argument(&["--group-instance-id"], "join as a static member with this id"),
            integer_argument(
                &["--max-messages"],
                "exit after this many records; by default -1, for no limit",
            ),
            integer_argument(
                &["--session-timeout"],
                "session timeout in milliseconds, with the classic protocol",
            ),
            flag(&["--verbose"], "print every record"),
            flag(&["--enable-autocommit"], "commit periodically instead of after each poll"),
            integer_argument(
                &["--close-timeout"],
                "milliseconds to wait for leaving the group; 30000 by default",
            ),
            string_argument(&["--reset-policy"], "earliest (the default), latest or none"),
            string_argument(
                &["--assignment-strategy"],
                "assignor class, with the classic protocol (default: RangeAssignor)",
            ),
            string_argument(&["--command-config"], "properties file with consumer configs"),
            string_argument(&["--consumer.config"], "(deprecated) use --command-config"),
        ],
        exclusive: &[],
        one_required: false,
    },
    commands: &[],
};

struct VerifiableConsumer<'a> {
    args: &'a ParsedArgs,
    client: Client,
    member: GroupConsumer,
    may_create_topic: bool,
    remaining: usize,
    /// The next offset of each partition whose records were printed but not committed yet.
    uncommitted: BTreeMap<PartitionIndex, Offset>,
}

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let args = GRAMMAR.parse_or_help(arguments)?;
    let mut consumer = VerifiableConsumer::new(&args)?;
    let mut signals = EnforcedSignals::new()?;
    print_event("startup_complete", &[]);

    let (mut result, is_signalled) = tokio::select! {
        result = consumer.consume() => (result, false),
        code = signals.next() => (Err(EarlyExit::from_signal(code)), true),
    };
    if is_signalled {
        print_event("shutdown_requested", &[]);
    }

    let limit = Duration::from_millis(
        args.number("close-timeout").unwrap_or(30_000).max(0).unsigned_abs().into(),
    );
    tokio::select! {
        closed = timeout(limit, consumer.close()) => match closed {
            Ok(closed) => result = result.and(closed),
            Err(_) => print_error("WARN offsets may not have been committed: timed out waiting for the group coordinator"),
        },
        code = signals.next() => result = Err(EarlyExit::from_signal(code)),
    }

    print_event("shutdown_complete", &[]);
    if !is_signalled {
        // Kafka's tool prints this event from its shutdown hook, which also runs at a normal exit.
        print_event("shutdown_requested", &[]);
    }
    result.map_err(|exit| exit.catch(|_, full| EarlyExit::fail_with_stderr(full)))
}

fn consumer_properties(args: &ParsedArgs) -> ToolResult<Properties> {
    let mut properties = load_config_file(&GRAMMAR, args, "consumer.config")?;
    let protocol = args.value("group-protocol").unwrap_or("classic");
    properties.set("group.protocol", protocol);
    properties.set("enable.auto.commit", &args.has("enable-autocommit").to_string());
    properties.set("auto.offset.reset", args.value("reset-policy").unwrap_or("earliest"));

    let assignor = if protocol.eq_ignore_ascii_case("consumer") {
        ("group-remote-assignor", "group.remote.assignor")
    } else {
        properties.set(ASSIGNOR, "RangeAssignor");
        ("assignment-strategy", ASSIGNOR)
    };

    for (option, key) in [
        ("bootstrap-server", "bootstrap.servers"),
        ("group-instance-id", "group.instance.id"),
        ("session-timeout", "session.timeout.ms"),
        assignor,
    ] {
        args.value(option).iter().for_each(|value| properties.set(key, value));
    }
    Ok(properties)
}

fn print_rebalance(event: RebalanceEvent) {
    let (name, partitions) = match event {
        RebalanceEvent::Assigned(partitions) => ("partitions_assigned", partitions),
        RebalanceEvent::Revoked(partitions) | RebalanceEvent::Lost(partitions) => {
            ("partitions_revoked", partitions)
        }
        _ => return,
    };
    let partitions =
        partitions.iter().map(|(topic, index)| json!({"topic": topic, "partition": index.0}));
    print_event(name, &[&json!({"partitions": Vec::from_iter(partitions)})]);
}

impl<'a> VerifiableConsumer<'a> {
    fn new(args: &'a ParsedArgs) -> ToolResult<Self> {
        let [group, topic] = ["group-id", "topic"].map(|name| args.value(name).unwrap_or_default());
        let properties = consumer_properties(args)?;
        let options = group_options(&properties)?;

        let client_id =
            format!("consumer-{group}-{}", options.instance_id.as_deref().unwrap_or("1"));
        let (client, settings) = client_and_settings(&properties, &client_id)?;
        let mut member = GroupConsumer::new(
            client.clone(),
            group,
            vec![topic.to_owned()],
            settings.consumer,
            options,
        );
        member.set_rebalance_listener(print_rebalance);

        let remaining =
            args.number("max-messages").and_then(|it| it.try_into().ok()).unwrap_or(usize::MAX);
        let may_create_topic = properties.allows_topic_creation();
        Ok(Self { args, client, member, may_create_topic, remaining, uncommitted: BTreeMap::new() })
    }

    fn topic(&self) -> &'a str {
        self.args.value("topic").unwrap_or_default()
    }

    async fn consume(&mut self) -> ToolResult<()> {
        // As in Kafka's consumer, subscribing creates the topic if the broker allows it.
        self.client.metadata(Some(&[self.topic()]), self.may_create_topic).await?;
        self.check_reset_policy().await?;
        let mut outage = Outage::default();
        while self.remaining > 0 {
            // With a backlog the poll never waits, and a signal would not be seen.
            tokio::task::yield_now().await;
            match self.member.poll(POLL_TIMEOUT).await {
                Err(error) if is_transient(&error) => {
                    outage.back_off(error, |text| print_error(&format!("WARN {text}"))).await?
                }
                polled => {
                    outage.reset();
                    self.print_records(polled?)?;
                    self.commit().await?;
                }
            }
        }
        Ok(())
    }

    /// With `--reset-policy none`, fails unless the group has committed an offset for every partition.
    async fn check_reset_policy(&self) -> ToolResult<()> {
        if !self.args.value("reset-policy").is_some_and(|it| it.eq_ignore_ascii_case("none")) {
            return Ok(());
        }

        let topic = self.topic();
        let group = self.args.value("group-id").unwrap_or_default();
        let committed = Admin::new(self.client.clone()).group_offsets(group).await?;
        let mut missing = self.client.topic(topic, self.may_create_topic).await?.partitions;
        missing.retain(|it| !committed.contains_key(&(topic.to_owned(), it.index)));
        if missing.is_empty() {
            return Ok(());
        }

        let missing = format_list(missing.iter().map(|it| format!("{topic}-{}", it.index)));
        Err(EarlyExit::Exception {
            class: "org.apache.kafka.clients.consumer.NoOffsetForPartitionException".to_owned(),
            message: format!("Undefined offset with no reset policy for partitions: {missing}"),
        })
    }

    /// Prints the records up to `--max-messages`, and rewinds over the others so that they are not committed.
    fn print_records(&mut self, mut records: Vec<ConsumedRecord>) -> ToolResult<()> {
        if records.is_empty() {
            return Ok(());
        }

        records.sort_by_key(|record| record.partition);
        let (consumed, excess) = records.split_at(self.remaining.min(records.len()));
        self.remaining -= consumed.len();

        let topic = self.topic();
        let mut summaries = Vec::new();
        for run in consumed.chunk_by(|one, other| one.partition == other.partition) {
            let Some((first, last)) = run.first().zip(run.last()) else { continue };
            if self.args.has("verbose") {
                run.iter().for_each(print_record_data);
            }
            self.uncommitted.insert(last.partition, last.offset.next());
            summaries.push(json!({
                "topic": topic, "partition": first.partition.0, "count": run.len(),
                "minOffset": first.offset.0, "maxOffset": last.offset.0,
            }));
        }

        let is_printed = print_event(
            "records_consumed",
            &[&json!({"count": records.len(), "partitions": summaries})],
        );

        // If stdout is closed, no record counts as printed. Each partition rewinds to its first unprinted record.
        let unprinted = if is_printed { excess } else { &records };
        for first in unprinted
            .chunk_by(|one, other| one.partition == other.partition)
            .filter_map(<[_]>::first)
        {
            self.member.rewind(topic, first.partition, first.offset);
        }

        if !is_printed {
            return Err(EarlyExit::fail_with_stderr(
                "Unable to write to standard out, closing consumer.",
            ));
        }
        Ok(())
    }

    /// Commits the printed records, unless auto-commit does. A failed commit is an event; only fencing is an error.
    async fn commit(&mut self) -> ToolResult<()> {
        if self.uncommitted.is_empty() || self.args.has("enable-autocommit") {
            return Ok(());
        }

        let result = self.member.commit().await;
        let topic = self.topic();
        let offsets = std::mem::take(&mut self.uncommitted);

        // `commit` also succeeds if a rebalance has made the commit impossible.
        let is_committed = offsets
            .iter()
            .all(|(index, next)| Some(*next) <= self.member.committed_offset(topic, *index));
        let outcome = match result {
            Err(error) if error.code() == Some(ErrorCode::FencedInstanceId) => {
                return Err(error.into());
            }
            Err(error) => json!({"error": error.to_string(), "success": false}),
            Ok(()) if is_committed => json!({"success": true}),
            Ok(()) => {
                json!({"error": "the group rebalanced before the offsets were committed", "success": false})
            }
        };

        let offsets = offsets
            .iter()
            .map(|(index, next)| json!({"topic": topic, "partition": index.0, "offset": next.0}));
        print_event("offsets_committed", &[&json!({"offsets": Vec::from_iter(offsets)}), &outcome]);
        Ok(())
    }

    /// Repeats a commit that a signal has interrupted, and leaves the group.
    async fn close(mut self) -> ToolResult<()> {
        self.commit().await?;
        Ok(self.member.leave().await?)
    }
}
