//! `kafka-transactions`.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use ottla_client::{Admin, ClientError, PartitionProducer, TopicPartition};
use ottla_types::{ErrorCode, NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId};

use crate::VERSION;
use crate::argparse4j::{Argument, Grammar, Level, Refused, Words, flag, number, required, text};
use crate::connect::{Properties, admin};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::java::{hash_order_by, partition_hash};
use crate::java_time::now;
use crate::output::print_tabbed;

const TOPIC: Argument = text(&["--topic"], "The topic.");
const PARTITION: Argument = number(&["--partition"], "The partition.");
const BROKER: Argument =
    number(&["--broker-id"], "Query this broker instead of the partition leader.");

const fn level(name: &'static str, about: &'static str, arguments: &'static [Argument]) -> Level {
    Level { name, about, arguments, exclusive: &[], one_required: false }
}

const GRAMMAR: Grammar = Grammar {
    tool: level(
        "kafka-transactions.sh",
        "Inspects transactions and aborts hanging ones.",
        &[
            flag(&["--version", "-v"], "Print the version."),
            text(&["--command-config"], "A properties file with admin client configs."),
            required(text(&["--bootstrap-server"], "The brokers to connect to.")),
        ],
    ),
    commands: &[
        level(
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
        level(
            "describe",
            "Describe the state of a transactional id.",
            &[required(text(&["--transactional-id"], "The transactional id."))],
        ),
        level(
            "describe-producers",
            "Describe the active producers of a partition.",
            &[BROKER, required(TOPIC), required(PARTITION)],
        ),
        level(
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
        level(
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
        level(
            "forceTerminateTransaction",
            "Abort a transaction and fence its producer.",
            &[required(text(&["--transactionalId"], "The transactional id."))],
        ),
    ],
};

/// Runs the tool.
pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    if arguments.iter().any(|word| word == "--version" || word == "-v") {
        return Err(EarlyExit::success(VERSION));
    }
    let words = GRAMMAR.parse(arguments).map_err(|refused| match refused {
        Refused::Help(text) => EarlyExit::stdout(text.trim_end()),
        wrong => GRAMMAR.exit(wrong),
    })?;
    let properties = Properties::of_file(words.one("command-config"));
    let properties = properties.map_err(failed("load admin client properties"))?;
    let admin =
        admin(words.one("bootstrap-server").unwrap_or_default(), &properties, "adminclient-1")?;
    match words.command {
        "list" => list(&admin, &words).await,
        "describe" => describe(&admin, words.one("transactional-id").unwrap_or_default()).await,
        "describe-producers" => describe_producers(&admin, &words).await,
        "abort" => abort(&admin, &words).await,
        "find-hanging" => find_hanging(&admin, &words).await,
        _ => {
            let id = words.one("transactionalId").unwrap_or_default();
            admin
                .fence_producer(id)
                .await
                .map_err(failed(&format!("force terminate transactionalId `{id}`")))
        }
    }
}

fn failed<E: Into<EarlyExit>>(what: &str) -> impl Fn(E) -> EarlyExit {
    move |error| {
        EarlyExit::stderr(format!(
            "Failed to {what}: {}.",
            error.into().text().trim_end_matches('.')
        ))
    }
}

fn parsed<T: FromStr>(words: &Words, name: &str) -> ToolResult<Option<T>> {
    let wrong = |text| {
        GRAMMAR.exit(GRAMMAR.refuse(format!("argument --{name}: '{text}' is no valid number")))
    };
    words.one(name).map(|text| text.parse().map_err(|_| wrong(text))).transpose()
}

fn partition(words: &Words) -> ToolResult<TopicPartition> {
    let index = PartitionIndex(parsed(words, "partition")?.unwrap_or_default());
    Ok(TopicPartition::new(words.one("topic").unwrap_or_default(), index))
}

fn or_none(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "None".to_owned(), |value| value.to_string())
}

async fn list(admin: &Admin, words: &Words) -> ToolResult<()> {
    let age =
        parsed::<i64>(words, "duration-filter")?.and_then(|millis| u64::try_from(millis).ok());
    let listed = admin
        .find_transactions(age.map(Duration::from_millis), words.one("transactional-id-pattern"));
    let mut listed = listed.await.map_err(failed("list transactions"))?;
    listed.sort_by_key(|one| one.coordinator);
    let rows = listed
        .into_iter()
        .map(|one| [one.id, one.coordinator.to_string(), one.producer.to_string(), one.state]);
    print_tabbed(["TransactionalId", "Coordinator", "ProducerId", "TransactionState"], rows);
    Ok(())
}

async fn describe(admin: &Admin, id: &str) -> ToolResult<()> {
    let what = format!("describe transaction state of transactional-id `{id}`");
    let mut one = admin.describe_transaction(id).await.map_err(failed(&what))?;
    hash_order_by(&mut one.partitions, 16, |it| partition_hash(&it.topic, it.partition));
    let columns = [
        ("CoordinatorId", one.coordinator.to_string()),
        ("TransactionalId", one.id),
        ("ProducerId", one.producer.to_string()),
        ("ProducerEpoch", one.epoch.to_string()),
        ("TransactionState", one.state),
        ("TransactionTimeoutMs", one.timeout.as_millis().to_string()),
        ("CurrentTransactionStartTimeMs", or_none(one.started.map(|time| time.0))),
        ("TransactionDurationMs", or_none(one.started.map(|time| now() - time.0))),
        (
            "TopicPartitions",
            one.partitions.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
        ),
    ];
    print_tabbed(columns.each_ref().map(|column| column.0), [columns.map(|column| column.1)]);
    Ok(())
}

async fn describe_producers(admin: &Admin, words: &Words) -> ToolResult<()> {
    let (partition, broker) = (partition(words)?, parsed(words, "broker-id")?.map(NodeId));
    let asked = broker.map_or_else(|| "leader".to_owned(), |id| format!("broker {id}"));
    let what = format!("describe producers for partition {partition} on {asked}");
    let producers = admin.replica_producers(&partition, broker).await.map_err(failed(&what))?;
    print_tabbed(
        [
            "ProducerId",
            "ProducerEpoch",
            "LatestCoordinatorEpoch",
            "LastSequence",
            "LastTimestamp",
            "CurrentTransactionStartOffset",
        ],
        producers.into_iter().map(|one| {
            [
                one.producer.to_string(),
                one.epoch.to_string(),
                one.coordinator_epoch.to_string(),
                one.last_sequence.to_string(),
                one.last.0.to_string(),
                or_none(one.transaction_start),
            ]
        }),
    );
    Ok(())
}

async fn abort(admin: &Admin, words: &Words) -> ToolResult<()> {
    let partition = partition(words)?;
    let missing = |name| EarlyExit::stderr(format!("Missing required argument --{name}"));
    let producer = match (parsed(words, "start-offset")?.map(Offset), parsed(words, "producer-id")?)
    {
        (Some(start), _) => {
            let what = format!("validate producer state for partition {partition}");
            let all = admin.partition_producers(&partition).await.map_err(failed(&what))?;
            let none = format!(
                "Could not find any open transactions starting at offset {start} on partition {partition}"
            );
            all.into_iter()
                .find(|one| one.transaction_start == Some(start))
                .ok_or_else(|| EarlyExit::stderr(none))?
        }
        (None, Some(id)) => PartitionProducer::new(
            ProducerId(id),
            ProducerEpoch(
                parsed(words, "producer-epoch")?.ok_or_else(|| missing("producer-epoch"))?,
            ),
            words.number("coordinator-epoch").ok_or_else(|| missing("coordinator-epoch"))?,
        ),
        (None, None) => {
            return Err(EarlyExit::stderr(
                "The transaction to abort must be identified either with --start-offset (for brokers on 3.0 or \
                 above) or with --producer-id, --producer-epoch, and --coordinator-epoch (for older brokers)",
            ));
        }
    };
    let what = format!("abort the transaction of producer {} in {partition}", producer.producer);
    admin.abort_in_partition(&partition, &producer).await.map_err(failed(&what))
}

async fn find_hanging(admin: &Admin, words: &Words) -> ToolResult<()> {
    let (topic, broker) = (words.one("topic"), parsed(words, "broker-id")?.map(NodeId));
    if topic.is_none() && broker.is_none() {
        let text = "The `find-hanging` command requires either --topic or --broker-id to limit the scope of the search";
        return Err(EarlyExit::stderr(text));
    }
    let partitions = match (topic, words.has("partition")) {
        (None, true) => {
            return Err(EarlyExit::stderr(
                "The --partition argument requires --topic to be provided",
            ));
        }
        (Some(_), true) => vec![partition(words)?],
        (_, false) => replicas(admin, topic, broker).await.map_err(failed("describe topics"))?,
    };
    let before = now() - i64::from(words.number("max-transaction-timeout").unwrap_or(15)) * 60_000;
    let found = hanging(admin, &partitions, broker, before)
        .await
        .map_err(failed("find hanging transactions"))?;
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
        found.into_iter().map(|(partition, one)| {
            [
                partition.topic.clone(),
                partition.partition.to_string(),
                one.producer.to_string(),
                one.epoch.to_string(),
                one.coordinator_epoch.to_string(),
                or_none(one.transaction_start),
                one.last.0.to_string(),
                (now().saturating_sub(one.last.0) / 60_000).to_string(),
            ]
        }),
    );
    Ok(())
}

/// The partitions of `topic`, or of all topics. If `broker` is given, only those with a replica on it.
async fn replicas(
    admin: &Admin,
    topic: Option<&str>,
    broker: Option<NodeId>,
) -> Result<Vec<TopicPartition>, ClientError> {
    let mut found = Vec::new();
    for topic in
        admin.client().metadata(topic.as_ref().map(std::slice::from_ref), false).await?.topics
    {
        topic.error.map_or(Ok(()), Err)?;
        let held = topic
            .partitions
            .iter()
            .filter(|one| broker.is_none_or(|id| one.replicas.contains(&id)));
        found.extend(held.map(|one| TopicPartition::new(&topic.name, one.index)));
    }
    Ok(found)
}

/// Finds hanging transactions: open on a partition with no write since `before`, but not tracked for that partition by
/// their coordinator.
async fn hanging<'a>(
    admin: &Admin,
    partitions: &'a [TopicPartition],
    broker: Option<NodeId>,
    before: i64,
) -> Result<Vec<(&'a TopicPartition, PartitionProducer)>, ClientError> {
    let mut open = Vec::new();
    for partition in partitions {
        let all = admin.replica_producers(partition, broker).await?.into_iter();
        open.extend(
            all.filter(|one| one.transaction_start.is_some() && one.last.0 < before)
                .map(|one| (partition, one)),
        );
    }
    let ids: BTreeMap<_, _> =
        admin.list_transactions().await?.into_iter().map(|one| (one.producer, one.id)).collect();
    let mut found = Vec::new();
    for (partition, one) in open {
        if let Some(id) = ids.get(&one.producer) {
            match admin.describe_transaction(id).await {
                Ok(known) if known.partitions.contains(partition) => continue,
                Err(error) if error.code() != Some(ErrorCode::TransactionalIdNotFound) => {
                    return Err(error);
                }
                Ok(_) | Err(_) => {}
            }
        }
        found.push((partition, one));
    }
    Ok(found)
}
