//! `kafka-transactions`.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use ottla_client::{Admin, ClientError, PartitionProducer, TopicPartition};
use ottla_types::{ErrorCode, NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId};

use crate::VERSION;
use crate::argparse4j::{
    Argument, CommandSpec, Grammar, ParseError, ParsedArgs, flag, integer_argument, required,
    string_argument,
};
use crate::connect::{Properties, admin};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::java::{HASH_MAP_CAPACITY, partition_hash, sort_in_hash_map_order_by};
use crate::java_time::now;
use crate::output::print_tabbed;

const TOPIC: Argument = string_argument(&["--topic"], "The topic.");
const PARTITION: Argument = integer_argument(&["--partition"], "The partition.");
const BROKER: Argument =
    integer_argument(&["--broker-id"], "Query this broker instead of the partition leader.");

const fn subcommand_spec(
    name: &'static str,
    about: &'static str,
    arguments: &'static [Argument],
) -> CommandSpec {
    CommandSpec { name, about, arguments, exclusive: &[], one_required: false }
}

const GRAMMAR: Grammar = Grammar {
    tool: subcommand_spec(
        "kafka-transactions.sh",
        "Inspects transactions and aborts hanging ones.",
        &[
            flag(&["--version", "-v"], "Print the version."),
            string_argument(&["--command-config"], "A properties file with admin client configs."),
            required(string_argument(&["--bootstrap-server"], "The brokers to connect to.")),
        ],
    ),
    commands: &[
        subcommand_spec(
            "list",
            "List transactions.",
            &[
                string_argument(
                    &["--duration-filter"],
                    "Only transactions that have been running for longer than this many milliseconds.",
                ),
                string_argument(
                    &["--transactional-id-pattern"],
                    "Only transactional ids that match this regular expression.",
                ),
            ],
        ),
        subcommand_spec(
            "describe",
            "Describe the state of a transactional id.",
            &[required(string_argument(&["--transactional-id"], "The transactional id."))],
        ),
        subcommand_spec(
            "describe-producers",
            "Describe the active producers of a partition.",
            &[BROKER, required(TOPIC), required(PARTITION)],
        ),
        subcommand_spec(
            "abort",
            "Abort a hanging transaction.",
            &[
                required(TOPIC),
                required(PARTITION),
                string_argument(&["--start-offset"], "The start offset of the transaction."),
                string_argument(
                    &["--producer-id"],
                    "Instead of --start-offset: the producer id. Requires both epoch options.",
                ),
                integer_argument(&["--producer-epoch"], "The producer epoch."),
                integer_argument(&["--coordinator-epoch"], "The coordinator epoch."),
            ],
        ),
        subcommand_spec(
            "find-hanging",
            "Find hanging transactions: open on a partition, but unknown to the coordinator.",
            &[
                BROKER,
                integer_argument(
                    &["--max-transaction-timeout"],
                    "Only transactions with no write for this many minutes; 15 by default.",
                ),
                TOPIC,
                PARTITION,
            ],
        ),
        subcommand_spec(
            "forceTerminateTransaction",
            "Abort a transaction and fence its producer.",
            &[required(string_argument(&["--transactionalId"], "The transactional id."))],
        ),
    ],
};

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    if arguments.iter().any(|arg| arg == "--version" || arg == "-v") {
        return Err(EarlyExit::success(VERSION));
    }

    let args = GRAMMAR.parse(arguments).map_err(|error| match error {
        ParseError::Help(text) => EarlyExit::fail_with_stdout(text.trim_end()),
        invalid => GRAMMAR.early_exit_for(invalid),
    })?;

    let properties = Properties::load_optional(args.value("command-config"));
    let properties = properties.map_err(with_failure_context("load admin client properties"))?;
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
                .map_err(with_failure_context(&format!("force terminate transactionalId `{id}`")))
        }
    }
}

fn with_failure_context<E: Into<EarlyExit>>(action: &str) -> impl Fn(E) -> EarlyExit {
    move |error| {
        EarlyExit::fail_with_stderr(format!(
            "Failed to {action}: {}.",
            error.into().into_message().trim_end_matches('.')
        ))
    }
}

fn parse_number<T: FromStr>(args: &ParsedArgs, name: &str) -> ToolResult<Option<T>> {
    let invalid_number = |text| {
        GRAMMAR.early_exit_for(
            GRAMMAR.usage_error(format!("argument --{name}: '{text}' is not a valid number")),
        )
    };
    args.value(name).map(|text| text.parse().map_err(|_| invalid_number(text))).transpose()
}

fn parse_topic_partition(args: &ParsedArgs) -> ToolResult<TopicPartition> {
    let index = PartitionIndex(parse_number(args, "partition")?.unwrap_or_default());
    Ok(TopicPartition::new(args.value("topic").unwrap_or_default(), index))
}

fn format_optional(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "None".to_owned(), |value| value.to_string())
}

async fn list(admin: &Admin, args: &ParsedArgs) -> ToolResult<()> {
    let age =
        parse_number::<i64>(args, "duration-filter")?.and_then(|millis| u64::try_from(millis).ok());
    let listed = admin
        .find_transactions(age.map(Duration::from_millis), args.value("transactional-id-pattern"));
    let mut listed = listed.await.map_err(with_failure_context("list transactions"))?;
    listed.sort_by_key(|listing| listing.coordinator);
    let rows = listed.into_iter().map(|listing| {
        [listing.id, listing.coordinator.to_string(), listing.producer.to_string(), listing.state]
    });
    print_tabbed(["TransactionalId", "Coordinator", "ProducerId", "TransactionState"], rows);
    Ok(())
}

async fn describe(admin: &Admin, id: &str) -> ToolResult<()> {
    let action = format!("describe transaction state of transactional-id `{id}`");
    let mut transaction =
        admin.describe_transaction(id).await.map_err(with_failure_context(&action))?;
    sort_in_hash_map_order_by(&mut transaction.partitions, HASH_MAP_CAPACITY, |it| {
        partition_hash(&it.topic, it.partition)
    });

    let columns = [
        ("CoordinatorId", transaction.coordinator.to_string()),
        ("TransactionalId", transaction.id),
        ("ProducerId", transaction.producer.to_string()),
        ("ProducerEpoch", transaction.epoch.to_string()),
        ("TransactionState", transaction.state),
        ("TransactionTimeoutMs", transaction.timeout.as_millis().to_string()),
        ("CurrentTransactionStartTimeMs", format_optional(transaction.started.map(|time| time.0))),
        ("TransactionDurationMs", format_optional(transaction.started.map(|time| now() - time.0))),
        (
            "TopicPartitions",
            transaction.partitions.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
        ),
    ];
    print_tabbed(columns.each_ref().map(|column| column.0), [columns.map(|column| column.1)]);
    Ok(())
}

async fn describe_producers(admin: &Admin, args: &ParsedArgs) -> ToolResult<()> {
    let partition = parse_topic_partition(args)?;
    let broker = parse_number(args, "broker-id")?.map(NodeId);
    let target = broker.map_or_else(|| "leader".to_owned(), |id| format!("broker {id}"));
    let action = format!("describe producers for partition {partition} on {target}");
    let producers =
        admin.replica_producers(&partition, broker).await.map_err(with_failure_context(&action))?;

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
                format_optional(state.transaction_start),
            ]
        }),
    );
    Ok(())
}

async fn abort(admin: &Admin, args: &ParsedArgs) -> ToolResult<()> {
    let partition = parse_topic_partition(args)?;
    let missing = |name| EarlyExit::fail_with_stderr(format!("Missing required argument --{name}"));

    let start_offset = parse_number(args, "start-offset")?.map(Offset);
    let producer_id = parse_number(args, "producer-id")?;
    let producer = match (start_offset, producer_id) {
        (Some(start), _) => {
            let action = format!("validate producer state for partition {partition}");
            let all = admin
                .partition_producers(&partition)
                .await
                .map_err(with_failure_context(&action))?;
            let not_found = format!(
                "Could not find any open transactions starting at offset {start} on partition {partition}"
            );
            all.into_iter()
                .find(|state| state.transaction_start == Some(start))
                .ok_or_else(|| EarlyExit::fail_with_stderr(not_found))?
        }
        (None, Some(id)) => {
            let epoch =
                parse_number(args, "producer-epoch")?.ok_or_else(|| missing("producer-epoch"))?;
            let coordinator_epoch =
                args.number("coordinator-epoch").ok_or_else(|| missing("coordinator-epoch"))?;
            PartitionProducer::new(ProducerId(id), ProducerEpoch(epoch), coordinator_epoch)
        }
        (None, None) => {
            return Err(EarlyExit::fail_with_stderr(
                "The transaction to abort must be identified either with --start-offset (for brokers on 3.0 or \
                 above) or with --producer-id, --producer-epoch, and --coordinator-epoch (for older brokers)",
            ));
        }
    };

    let action =
        format!("abort the transaction of producer {} on partition {partition}", producer.producer);
    admin.abort_in_partition(&partition, &producer).await.map_err(with_failure_context(&action))
}

async fn find_hanging(admin: &Admin, args: &ParsedArgs) -> ToolResult<()> {
    let topic = args.value("topic");
    let broker = parse_number(args, "broker-id")?.map(NodeId);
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
        (Some(_), true) => vec![parse_topic_partition(args)?],
        (_, false) => partitions_to_search(admin, topic, broker)
            .await
            .map_err(with_failure_context("describe topics"))?,
    };

    let timeout_minutes = args.number("max-transaction-timeout").unwrap_or(15);
    let cutoff_ms = now() - i64::from(timeout_minutes) * 60_000;
    let found = hanging_transactions(admin, &partitions, broker, cutoff_ms)
        .await
        .map_err(with_failure_context("find hanging transactions"))?;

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
                format_optional(state.transaction_start),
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

    let transactional_ids: BTreeMap<_, _> = admin
        .list_transactions()
        .await?
        .into_iter()
        .map(|state| (state.producer, state.id))
        .collect();

    let mut found = Vec::new();
    for (partition, state) in open {
        let is_tracked = match transactional_ids.get(&state.producer) {
            Some(id) => transaction_includes(admin, id, partition).await?,
            None => false,
        };
        if !is_tracked {
            found.push((partition, state));
        }
    }
    Ok(found)
}

/// Whether the coordinator lists `partition` in the transaction with this transactional ID.
async fn transaction_includes(
    admin: &Admin,
    id: &str,
    partition: &TopicPartition,
) -> Result<bool, ClientError> {
    match admin.describe_transaction(id).await {
        Ok(transaction) => Ok(transaction.partitions.contains(partition)),
        Err(error) if error.code() == Some(ErrorCode::TransactionalIdNotFound) => Ok(false),
        Err(error) => Err(error),
    }
}
