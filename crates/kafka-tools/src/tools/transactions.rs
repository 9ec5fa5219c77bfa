//! `kafka-transactions`.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use ottla_client::{Admin, ClientError, PartitionProducer, TopicPartition};
use ottla_types::{ErrorCode, NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId};

use crate::VERSION;
use crate::argparse4j::{
    Argument, CommandSpec, Grammar, ParseError, ParsedArgs, flag, number, required, text,
};
use crate::connect::{Properties, admin};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::java::{hash_order_by, partition_hash};
use crate::java_time::now;
use crate::output::print_tabbed;

const TOPIC: Argument = text(&["--topic"], "The topic.");
const PARTITION: Argument = number(&["--partition"], "The partition.");
const BROKER: Argument =
    number(&["--broker-id"], "Query this broker instead of the partition leader.");

const fn command(
    name: &'static str,
    about: &'static str,
    arguments: &'static [Argument],
) -> CommandSpec {
    CommandSpec { name, about, arguments, exclusive: &[], one_required: false }
}

const GRAMMAR: Grammar = Grammar {
    tool: command(
        "kafka-transactions.sh",
        "Inspects transactions and aborts hanging ones.",
        &[
            flag(&["--version", "-v"], "Print the version."),
            text(&["--command-config"], "A properties file with admin client configs."),
            required(text(&["--bootstrap-server"], "The brokers to connect to.")),
        ],
    ),
    commands: &[
        command(
            "list",
            "List transactions.",
            &[
                text(
                    &["--duration-filter"],
                    "Only transactions that have been running for longer than this many milliseconds.",
                ),
                text(
                    &["--transactional-id-pattern"],
                    "Only transactional ids that match this regular expression.",
                ),
            ],
        ),
        command(
            "describe",
            "Describe the state of a transactional id.",
            &[required(text(&["--transactional-id"], "The transactional id."))],
        ),
        command(
            "describe-producers",
            "Describe the active producers of a partition.",
            &[BROKER, required(TOPIC), required(PARTITION)],
        ),
        command(
            "abort",
            "Abort a hanging transaction.",
            &[
                required(TOPIC),
                required(PARTITION),
                text(&["--start-offset"], "The start offset of the transaction."),
                text(
                    &["--producer-id"],
                    "Instead of --start-offset: the producer id. Requires both epoch options.",
                ),
                number(&["--producer-epoch"], "The producer epoch."),
                number(&["--coordinator-epoch"], "The coordinator epoch."),
            ],
        ),
        command(
            "find-hanging",
            "Find hanging transactions: open on a partition, but unknown to the coordinator.",
            &[
                BROKER,
                number(
                    &["--max-transaction-timeout"],
                    "Only transactions with no write for this many minutes; 15 by default.",
                ),
                TOPIC,
                PARTITION,
            ],
        ),
        command(
            "forceTerminateTransaction",
            "Abort a transaction and fence its producer.",
            &[required(text(&["--transactionalId"], "The transactional id."))],
        ),
    ],
};

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    if arguments.iter().any(|arg| arg == "--version" || arg == "-v") {
        return Err(EarlyExit::success(VERSION));
    }
    let args = GRAMMAR.parse(arguments).map_err(|error| match error {
        ParseError::Help(text) => EarlyExit::fail_with_stdout(text.trim_end()),
        invalid => GRAMMAR.exit(invalid),
    })?;
    let properties = Properties::load_optional(args.value("command-config"));
    let properties = properties.map_err(failed_to("load admin client properties"))?;
    let admin =
        admin(args.value("bootstrap-server").unwrap_or_default(), &properties, "adminclient-1")?;
    match args.command {
        "list" => list(&admin, &args).await,
        "describe" => describe(&admin, args.value("transactional-id").unwrap_or_default()).await,
        "describe-producers" => describe_producers(&admin, &args).await,
        "abort" => abort(&admin, &args).await,
        "find-hanging" => find_hanging(&admin, &args).await,
        _ => {
            let id = args.value("transactionalId").unwrap_or_default();
            admin
                .fence_producer(id)
                .await
                .map_err(failed_to(&format!("force terminate transactionalId `{id}`")))
        }
    }
}

fn failed_to<E: Into<EarlyExit>>(action: &str) -> impl Fn(E) -> EarlyExit {
    move |error| {
        EarlyExit::fail_with_stderr(format!(
            "Failed to {action}: {}.",
            error.into().into_message().trim_end_matches('.')
        ))
    }
}

fn parse_number<T: FromStr>(args: &ParsedArgs, name: &str) -> ToolResult<Option<T>> {
    let invalid_number = |text| {
        GRAMMAR
            .exit(GRAMMAR.usage_error(format!("argument --{name}: '{text}' is not a valid number")))
    };
    args.value(name).map(|text| text.parse().map_err(|_| invalid_number(text))).transpose()
}

fn partition(args: &ParsedArgs) -> ToolResult<TopicPartition> {
    let index = PartitionIndex(parse_number(args, "partition")?.unwrap_or_default());
    Ok(TopicPartition::new(args.value("topic").unwrap_or_default(), index))
}

fn or_none(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "None".to_owned(), |value| value.to_string())
}

async fn list(admin: &Admin, args: &ParsedArgs) -> ToolResult<()> {
    let age =
        parse_number::<i64>(args, "duration-filter")?.and_then(|millis| u64::try_from(millis).ok());
    let listed = admin
        .find_transactions(age.map(Duration::from_millis), args.value("transactional-id-pattern"));
    let mut listed = listed.await.map_err(failed_to("list transactions"))?;
    listed.sort_by_key(|listing| listing.coordinator);
    let rows = listed.into_iter().map(|listing| {
        [listing.id, listing.coordinator.to_string(), listing.producer.to_string(), listing.state]
    });
    print_tabbed(["TransactionalId", "Coordinator", "ProducerId", "TransactionState"], rows);
    Ok(())
}

async fn describe(admin: &Admin, id: &str) -> ToolResult<()> {
    let action = format!("describe transaction state of transactional-id `{id}`");
    let mut transaction = admin.describe_transaction(id).await.map_err(failed_to(&action))?;
    hash_order_by(&mut transaction.partitions, 16, |it| partition_hash(&it.topic, it.partition));
    let columns = [
        ("CoordinatorId", transaction.coordinator.to_string()),
        ("TransactionalId", transaction.id),
        ("ProducerId", transaction.producer.to_string()),
        ("ProducerEpoch", transaction.epoch.to_string()),
        ("TransactionState", transaction.state),
        ("TransactionTimeoutMs", transaction.timeout.as_millis().to_string()),
        ("CurrentTransactionStartTimeMs", or_none(transaction.started.map(|time| time.0))),
        ("TransactionDurationMs", or_none(transaction.started.map(|time| now() - time.0))),
        (
            "TopicPartitions",
            transaction.partitions.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
        ),
    ];
    print_tabbed(columns.each_ref().map(|column| column.0), [columns.map(|column| column.1)]);
    Ok(())
}

async fn describe_producers(admin: &Admin, args: &ParsedArgs) -> ToolResult<()> {
    let (partition, broker) = (partition(args)?, parse_number(args, "broker-id")?.map(NodeId));
    let target = broker.map_or_else(|| "leader".to_owned(), |id| format!("broker {id}"));
    let action = format!("describe producers for partition {partition} on {target}");
    let producers =
        admin.replica_producers(&partition, broker).await.map_err(failed_to(&action))?;
    print_tabbed(
        [
            "ProducerId",
            "ProducerEpoch",
            "LatestCoordinatorEpoch",
            "LastSequence",
            "LastTimestamp",
            "CurrentTransactionStartOffset",
        ],
        producers.into_iter().map(|state| {
            [
                state.producer.to_string(),
                state.epoch.to_string(),
                state.coordinator_epoch.to_string(),
                state.last_sequence.to_string(),
                state.last.0.to_string(),
                or_none(state.transaction_start),
            ]
        }),
    );
    Ok(())
}

async fn abort(admin: &Admin, args: &ParsedArgs) -> ToolResult<()> {
    let partition = partition(args)?;
    let missing = |name| EarlyExit::fail_with_stderr(format!("Missing required argument --{name}"));
    let producer = match (
        parse_number(args, "start-offset")?.map(Offset),
        parse_number(args, "producer-id")?,
    ) {
        (Some(start), _) => {
            let action = format!("validate producer state for partition {partition}");
            let all = admin.partition_producers(&partition).await.map_err(failed_to(&action))?;
            let not_found = format!(
                "Could not find any open transactions starting at offset {start} on partition {partition}"
            );
            all.into_iter()
                .find(|state| state.transaction_start == Some(start))
                .ok_or_else(|| EarlyExit::fail_with_stderr(not_found))?
        }
        (None, Some(id)) => PartitionProducer::new(
            ProducerId(id),
            ProducerEpoch(
                parse_number(args, "producer-epoch")?.ok_or_else(|| missing("producer-epoch"))?,
            ),
            args.number("coordinator-epoch").ok_or_else(|| missing("coordinator-epoch"))?,
        ),
        (None, None) => {
            return Err(EarlyExit::fail_with_stderr(
                "The transaction to abort must be identified either with --start-offset (for brokers on 3.0 or \
                 above) or with --producer-id, --producer-epoch, and --coordinator-epoch (for older brokers)",
            ));
        }
    };
    let action =
        format!("abort the transaction of producer {} on partition {partition}", producer.producer);
    admin.abort_in_partition(&partition, &producer).await.map_err(failed_to(&action))
}

async fn find_hanging(admin: &Admin, args: &ParsedArgs) -> ToolResult<()> {
    let (topic, broker) = (args.value("topic"), parse_number(args, "broker-id")?.map(NodeId));
    if topic.is_none() && broker.is_none() {
        let text = "The `find-hanging` command requires either --topic or --broker-id to limit the scope of the search";
        return Err(EarlyExit::fail_with_stderr(text));
    }
    let partitions = match (topic, args.has("partition")) {
        (None, true) => {
            return Err(EarlyExit::fail_with_stderr(
                "The --partition argument requires --topic to be provided",
            ));
        }
        (Some(_), true) => vec![partition(args)?],
        (_, false) => partitions_to_search(admin, topic, broker)
            .await
            .map_err(failed_to("describe topics"))?,
    };
    let cutoff_ms =
        now() - i64::from(args.number("max-transaction-timeout").unwrap_or(15)) * 60_000;
    let found = hanging_transactions(admin, &partitions, broker, cutoff_ms)
        .await
        .map_err(failed_to("find hanging transactions"))?;
    print_tabbed(
        [
            "Topic",
            "Partition",
            "ProducerId",
            "ProducerEpoch",
            "CoordinatorEpoch",
            "StartOffset",
            "LastTimestamp",
            "Duration(min)",
        ],
        found.into_iter().map(|(partition, state)| {
            [
                partition.topic.clone(),
                partition.partition.to_string(),
                state.producer.to_string(),
                state.epoch.to_string(),
                state.coordinator_epoch.to_string(),
                or_none(state.transaction_start),
                state.last.0.to_string(),
                (now().saturating_sub(state.last.0) / 60_000).to_string(),
            ]
        }),
    );
    Ok(())
}

/// The partitions of `topic`, or of all topics. If `broker` is given, only those with a replica on it.
async fn partitions_to_search(
    admin: &Admin,
    topic: Option<&str>,
    broker: Option<NodeId>,
) -> Result<Vec<TopicPartition>, ClientError> {
    let mut found = Vec::new();
    for topic in
        admin.client().metadata(topic.as_ref().map(std::slice::from_ref), false).await?.topics
    {
        topic.error.map_or(Ok(()), Err)?;
        let hosted = topic
            .partitions
            .iter()
            .filter(|partition| broker.is_none_or(|id| partition.replicas.contains(&id)));
        found.extend(hosted.map(|partition| TopicPartition::new(&topic.name, partition.index)));
    }
    Ok(found)
}

/// Finds hanging transactions. A transaction is hanging if its producer has not written to the partition since
/// `cutoff_ms` and its coordinator does not list that partition as part of the transaction.
async fn hanging_transactions<'a>(
    admin: &Admin,
    partitions: &'a [TopicPartition],
    broker: Option<NodeId>,
    cutoff_ms: i64,
) -> Result<Vec<(&'a TopicPartition, PartitionProducer)>, ClientError> {
    let mut open = Vec::new();
    for partition in partitions {
        let all = admin.replica_producers(partition, broker).await?.into_iter();
        open.extend(
            all.filter(|state| state.transaction_start.is_some() && state.last.0 < cutoff_ms)
                .map(|state| (partition, state)),
        );
    }
    let ids: BTreeMap<_, _> = admin
        .list_transactions()
        .await?
        .into_iter()
        .map(|state| (state.producer, state.id))
        .collect();
    let mut found = Vec::new();
    for (partition, state) in open {
        if let Some(id) = ids.get(&state.producer) {
            match admin.describe_transaction(id).await {
                Ok(transaction) if transaction.partitions.contains(partition) => continue,
                Err(error) if error.code() != Some(ErrorCode::TransactionalIdNotFound) => {
                    return Err(error);
                }
                Ok(_) | Err(_) => {}
            }
        }
        found.push((partition, state));
    }
    Ok(found)
}
