//! `ottla txn`: list, describe, open, abort, fence.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use clap::Subcommand;
use ottla_cli_support::leader_requests::have_open_transactions;
use ottla_cli_support::pluralize;
use ottla_client::{
    Admin, PartitionProducer, TopicPartition, TransactionDescription, TransactionListing,
};
use ottla_protocol::DescribeTransactionsRequest;
use ottla_types::{ErrorCode, Offset, PartitionIndex, ProducerId, Timestamp};
use serde::Serialize;

use super::report_failures;
use super::topic::require_topic;
use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::exit::{Exit, Failure};
use crate::output::{Render, TableRow, Text, format_or_dash};
use crate::suggest::with_suggestion;
use crate::table::Table;
use crate::terminal::Terminal;

/// Commands of `ottla txn`.
#[derive(Debug, Subcommand)]
pub(crate) enum TxnCommand {
    /// List transactional IDs
    List,
    /// Show transactional IDs and the partitions in their transactions
    Describe {
        /// Transactional IDs
        #[arg(required = true)]
        ids: Vec<String>,
    },
    /// Show open transactions, which block read_committed consumers, and how to end them
    ///
    /// A transaction is hanging if it is open in a partition but its coordinator does not track that partition, so it
    /// never times out. Exits with code 10 if there is a hanging transaction.
    Open {
        /// Only check these topics
        topics: Vec<String>,
    },
    /// Abort a hanging transaction in a partition; this command does not verify that the transaction is hanging
    Abort {
        /// Topic name
        topic: String,
        /// Partition number
        partition: u32,
        /// First offset of the transaction, as shown by `ottla txn open`
        offset: u64,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Fence the producer of a transactional ID and abort its open transaction
    Fence {
        /// Transactional IDs
        #[arg(required = true)]
        ids: Vec<String>,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

pub(crate) async fn run(
    command: TxnCommand,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let admin = create_admin(connection)?;
    match command {
        TxnCommand::List => {
            let listed = admin.list_transactions().await?;
            let rows: Vec<_> = listed.into_iter().map(TransactionRow::from).collect();
            terminal.print_rows(rows, "No transactions.")?;
            Ok(Exit::Ok)
        }
        TxnCommand::Describe { ids } => describe(&admin, &ids, terminal).await,
        TxnCommand::Open { topics } => list_open(&admin, &topics, terminal).await,
        TxnCommand::Abort { topic, partition, offset, yes } => {
            let partition = TopicPartition::new(topic, PartitionIndex(partition));
            let hanging = find_open_transaction(&admin, &partition, Offset(offset)).await?;
            let question =
                format!("Abort the transaction that starts at offset {offset} in {partition}?");
            terminal.confirm(yes, &question)?;

            admin.abort_in_partition(&partition, &hanging).await?;
            terminal.info(format!(
                "aborted the transaction that starts at offset {offset} in {partition}"
            ));
            Ok(Exit::Ok)
        }
        TxnCommand::Fence { ids, yes } => {
            terminal.confirm(yes, &format!("Fence the producers of {}?", ids.join(", ")))?;

            let mut failures = Vec::new();
            for id in &ids {
                match admin.fence_producer(id).await {
                    Ok(()) => terminal.info(format!("fenced the producer of {id}")),
                    Err(error) => failures.push(Failure::from(error)),
                }
            }
            Ok(report_failures(terminal, ids.len(), failures))
        }
    }
}

#[derive(Serialize)]
struct TransactionRow {
    id: String,
    state: String,
    producer_id: u64,
    coordinator: u32,
}

impl From<TransactionListing> for TransactionRow {
    fn from(listed: TransactionListing) -> Self {
        Self {
            id: listed.id,
            state: listed.state,
            producer_id: listed.producer.0,
            coordinator: listed.coordinator.0,
        }
    }
}

impl TableRow for TransactionRow {
    const HEADER: &'static [&'static str] = &["id", "state", "producer", "coordinator"];

    fn cells(&self) -> Vec<String> {
        let producer = self.producer_id.to_string();
        let coordinator = self.coordinator.to_string();
        vec![self.id.clone(), self.state.clone(), producer, coordinator]
    }
}

#[derive(Serialize)]
struct TransactionReport {
    id: String,
    state: String,
    producer_id: u64,
    producer_epoch: u16,
    coordinator: u32,
    timeout_ms: u128,
    started_ms: Option<i64>,
    open_for_seconds: Option<u64>,
    partitions: Vec<String>,
}

impl Render for Vec<TransactionReport> {
    fn text(&self, text: &mut Text) {
        for txn in self {
            text.blank_line();
            text.field("id", &txn.id);
            text.field("state", &txn.state);
            text.field("producer", format!("{}, epoch {}", txn.producer_id, txn.producer_epoch));
            text.field("coordinator", txn.coordinator.to_string());
            text.field("timeout", format!("{} ms", txn.timeout_ms));
            if let Some(seconds) = txn.open_for_seconds {
                text.field("open for", format!("{seconds} s"));
            }
            text.field("partitions", crate::output::format_list(&txn.partitions));
        }
    }
}

async fn describe(admin: &Admin, ids: &[String], terminal: Terminal) -> Result<Exit, Failure> {
    let mut found = Vec::new();
    let mut failures = Vec::new();
    for id in ids {
        match admin.describe_transaction(id).await {
            Ok(described) => found.push(to_report(described)),
            Err(error) => {
                let all = admin.list_transactions().await.unwrap_or_default();
                let names = all.iter().map(|txn| txn.id.as_str());
                failures.push(with_suggestion(id, names, error.into()));
            }
        }
    }
    if !found.is_empty() {
        terminal.print(&found)?;
    }
    Ok(report_failures(terminal, ids.len(), failures))
}

fn to_report(txn: TransactionDescription) -> TransactionReport {
    let is_open = !txn.partitions.is_empty();
    TransactionReport {
        id: txn.id,
        state: txn.state,
        producer_id: txn.producer.0,
        producer_epoch: txn.epoch.0,
        coordinator: txn.coordinator.0,
        timeout_ms: txn.timeout.as_millis(),
        started_ms: txn.started.map(|at| at.0),
        open_for_seconds: if is_open { txn.started.map(seconds_since) } else { None },
        partitions: txn.partitions.iter().map(ToString::to_string).collect(),
    }
}

fn seconds_since(then: Timestamp) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let elapsed_ms = i128::try_from(now).unwrap_or(i128::MAX) - i128::from(then.0);
    u64::try_from(elapsed_ms / 1000).unwrap_or_default()
}

/// An open transaction in one partition.
#[derive(Serialize)]
struct OpenTransaction {
    topic: String,
    partition: u32,
    from_offset: u64,
    producer_id: u64,
    transactional_id: Option<String>,
    /// Seconds since the producer's last write to the partition.
    silent_for_seconds: u64,
    /// Seconds since the transaction started, if its coordinator tracks it.
    open_for_seconds: Option<u64>,
    /// Whether no coordinator tracks the transaction for this partition, so that only an operator can end it.
    hangs: bool,
    /// Whether that cannot be told, because the transactional id may be one that the user may not describe.
    not_permitted: bool,
}

impl Render for Vec<OpenTransaction> {
    fn text(&self, text: &mut Text) {
        if self.is_empty() {
            return text.line("No open transactions.");
        }
        let columns = ["topic", "partition", "from offset", "id", "idle for", "hangs"];
        let mut table = Table::new(&columns);
        for txn in self {
            table.row([
                txn.topic.clone(),
                txn.partition.to_string(),
                txn.from_offset.to_string(),
                format_or_dash(txn.transactional_id.clone()),
                format!("{} s", txn.silent_for_seconds),
                match (txn.hangs, txn.not_permitted) {
                    (true, _) => "yes",
                    (false, true) => "unknown",
                    (false, false) => "no",
                }
                .to_owned(),
            ]);
        }
        text.table(&table);
        if self.iter().any(|txn| txn.not_permitted) {
            text.blank_line();
            text.line(
                "To tell whether a transaction hangs, you need Describe on all transactional ids.",
            );
        }

        let hanging: Vec<&OpenTransaction> = self.iter().filter(|txn| txn.hangs).collect();
        if hanging.is_empty() {
            text.blank_line();
            text.line(
                "The coordinator aborts a transaction that is still open when its timeout expires.",
            );
            text.line("To abort one now and fence its producer, run `ottla txn fence ID`.");
            return;
        }
        text.blank_line();
        text.line("Hanging transactions stay open and block read_committed consumers until they are aborted. To abort them:");
        for txn in hanging {
            text.line(format!(
                "  ottla txn abort {} {} {}",
                txn.topic, txn.partition, txn.from_offset
            ));
        }
    }
}

/// The partitions that may have an open transaction, and a failure if some partitions cannot be checked.
async fn find_candidates(
    admin: &Admin,
    names: &[String],
) -> Result<(Vec<TopicPartition>, Option<Failure>), Failure> {
    let mut topics = Vec::new();
    if names.is_empty() {
        topics = admin.client().metadata(None, false).await?.topics;
    }
    for name in BTreeSet::from_iter(names) {
        topics.push(require_topic(admin, name).await?);
    }

    let mut candidates = Vec::new();
    let mut unchecked = Vec::new();
    let mut is_outage = false;
    for (topic, results) in have_open_transactions(admin.client(), &topics).await {
        for (index, result) in results {
            let partition = TopicPartition::new(topic.as_str(), index);
            match result {
                Ok(is_open) => candidates.extend(is_open.then_some(partition)),
                // The leader may have just changed. Wait for it, but only once per command.
                Err(error) if error.is_retriable() && !is_outage => {
                    match admin.partition_producers(&partition).await {
                        Ok(_) => candidates.push(partition),
                        Err(error) => {
                            is_outage = true;
                            unchecked.push((partition, Arc::new(error)));
                        }
                    }
                }
                Err(error) => unchecked.push((partition, error)),
            }
        }
    }

    let failure = unchecked.first().map(|(first, error)| {
        let failure = Failure::from(&**error);
        let count = pluralize(unchecked.len(), "partition");
        let message = format!("{count} could not be checked, such as {first}: {}", failure.message);
        Failure { message, ..failure }
    });
    Ok((candidates, failure))
}

async fn list_open(admin: &Admin, topics: &[String], terminal: Terminal) -> Result<Exit, Failure> {
    let (partitions, unchecked) = find_candidates(admin, topics).await?;
    let mut open_txns = Vec::new();
    for partition in &partitions {
        for producer in admin.partition_producers(partition).await? {
            let Some(start) = producer.transaction_start else { continue };
            open_txns.push(OpenTransaction {
                topic: partition.topic.clone(),
                partition: partition.partition.0,
                from_offset: start.0,
                producer_id: producer.producer.0,
                transactional_id: None,
                silent_for_seconds: seconds_since(producer.last),
                open_for_seconds: None,
                hangs: true,
                not_permitted: false,
            });
        }
    }

    // Describe the producers before listing the transactions; otherwise, a transaction that starts between the two
    // requests would be reported as hanging.
    let listed = if open_txns.is_empty() { Vec::new() } else { admin.list_transactions().await? };
    let by_producer: BTreeMap<ProducerId, TransactionListing> =
        listed.into_iter().map(|it| (it.producer, it)).collect();

    for txn in &mut open_txns {
        if let Some(id) = by_producer.get(&ProducerId(txn.producer_id)) {
            txn.transactional_id = Some(id.id.clone());

            let described = admin.describe_transaction(&id.id).await?;
            let index = PartitionIndex(txn.partition);
            let topic_partition = TopicPartition::new(txn.topic.as_str(), index);
            let is_tracked = described.partitions.contains(&topic_partition);
            txn.open_for_seconds =
                if is_tracked { described.started.map(seconds_since) } else { None };
            txn.hangs = !is_tracked
                && !has_completed(admin, &topic_partition, Offset(txn.from_offset)).await?;
        }
    }

    let is_unlisted = |it: &OpenTransaction| it.transactional_id.is_none();
    if open_txns.iter().any(is_unlisted) && !may_describe_all_ids(admin).await? {
        for it in open_txns.iter_mut().filter(|it| is_unlisted(it)) {
            it.hangs = false;
            it.not_permitted = true;
        }
    }

    let any_hanging = open_txns.iter().any(|it| it.hangs);
    // "No open transactions" would be wrong if some partitions are unchecked.
    if unchecked.is_none() || !open_txns.is_empty() {
        terminal.print(&open_txns)?;
    }
    unchecked.iter().for_each(|failure| terminal.report_failure(failure));
    Ok(if any_hanging { Exit::Unhealthy } else { unchecked.map_or(Exit::Ok, |it| it.exit) })
}

/// ListTransactions silently omits the ids that the user may not describe, so this asks for one that no ACL names.
async fn may_describe_all_ids(admin: &Admin) -> Result<bool, Failure> {
    let request =
        DescribeTransactionsRequest { transactional_ids: vec!["~ottla-permission-check".into()] };
    let response = admin.client().connect_to_any_broker().await?.send(&request).await?;

    let denied = ErrorCode::TransactionalIdAuthorizationFailed.code();
    Ok(response.transaction_states.iter().all(|it| it.error_code != denied))
}

/// Whether the transaction whose first offset is `from` is no longer open in the partition.
async fn has_completed(
    admin: &Admin,
    partition: &TopicPartition,
    from: Offset,
) -> Result<bool, Failure> {
    let producers = admin.partition_producers(partition).await?;
    Ok(producers.iter().all(|producer| producer.transaction_start != Some(from)))
}

async fn find_open_transaction(
    admin: &Admin,
    partition: &TopicPartition,
    from: Offset,
) -> Result<PartitionProducer, Failure> {
    let producers = admin.partition_producers(partition).await?;
    let found = producers.into_iter().find(|producer| producer.transaction_start == Some(from));
    found.ok_or_else(|| {
        let message = format!("no open transaction starts at offset {} in {partition}", from.0);
        Failure::new(Exit::NotFound, message).with_hint(format!(
            "Run `ottla txn open {}` to list the open transactions.",
            partition.topic
        ))
    })
}
