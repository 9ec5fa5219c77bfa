//! `ottla txn`: list, describe, open, abort, fence.

use clap::Subcommand;
use ottla_admin::transactions::{
    OpenTransaction, OpenTransactions, TransactionReport, describe_transaction,
    find_open_transactions, find_transaction_producer,
};
use ottla_admin::{Exit, Failure};
use ottla_client::{Admin, TopicPartition, TransactionListing};
use ottla_types::{Offset, PartitionIndex};
use serde::Serialize;

use super::report_failures;
use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::output::{Render, TableRow, Text, format_list, format_or_dash};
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
            let producer = find_transaction_producer(&admin, &partition, Offset(offset)).await?;
            let question =
                format!("Abort the transaction that starts at offset {offset} in {partition}?");
            terminal.confirm(yes, &question)?;

            admin.abort_in_partition(&partition, &producer).await?;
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
            text.field("partitions", format_list(&txn.partitions));
        }
    }
}

async fn describe(admin: &Admin, ids: &[String], terminal: Terminal) -> Result<Exit, Failure> {
    let mut found = Vec::new();
    let mut failures = Vec::new();
    for id in ids {
        match describe_transaction(admin, id).await {
            Ok(report) => found.push(report),
            Err(failure) => failures.push(failure),
        }
    }

    if !found.is_empty() {
        terminal.print(&found)?;
    }
    Ok(report_failures(terminal, ids.len(), failures))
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

async fn list_open(admin: &Admin, topics: &[String], terminal: Terminal) -> Result<Exit, Failure> {
    let OpenTransactions { transactions, unchecked } =
        find_open_transactions(admin, topics).await?;

    // "No open transactions" would be wrong if some partitions are unchecked.
    if unchecked.is_none() || !transactions.is_empty() {
        terminal.print(&transactions)?;
    }
    if let Some(failure) = &unchecked {
        terminal.report_failure(failure);
    }

    if transactions.iter().any(|txn| txn.hangs) {
        return Ok(Exit::Unhealthy);
    }
    Ok(unchecked.map_or(Exit::Ok, |failure| failure.exit))
}
