//! Transactional producers that commit, abort, and abandon transactions across partitions and topics.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use ottla_client::{Producer, ProducerOptions};
use ottla_testkit::Random;

use super::load_interval;
use super::producer::{new_producer, send_random_records, send_records};
use crate::combined::checker::TransactionId;
use crate::combined::context::Context;

/// Two producers, so that transactions interleave in a partition.
pub(super) const PRODUCERS: usize = 2;

/// Above the numbers of these producers and of the group members.
const UNUSED_NUMBER: usize = 100;

pub(super) const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TransactionEnding {
    Commit,
    Abort,
    /// The transaction is left open; the next producer with the same transactional id aborts it.
    Abandon,
}

pub(super) async fn run(context: Arc<Context>, number: usize, mut random: Random) {
    let mut producer = transactional_producer(&context, number);
    let mut pace = load_interval(&context, 100);
    loop {
        pace.tick().await;
        if !context.current_load().is_concurrent() {
            continue;
        }
        let ending = match random.below(10) {
            0 => TransactionEnding::Abandon,
            1..=3 => TransactionEnding::Abort,
            _ => TransactionEnding::Commit,
        };
        let result = run_transaction(&context, &mut producer, ending, &mut random).await;
        if result.is_err() || ending == TransactionEnding::Abandon {
            producer = transactional_producer(&context, number);
        }
    }
}

/// Commits one transaction with each transactional id, which also aborts any transaction that was left open. A third of
/// the seeds use other ids, so that only its timeout ends such a transaction.
pub(crate) async fn commit_with_each_id(context: &Arc<Context>, random: &mut Random) -> Result<()> {
    let first = if context.plan.seed.is_multiple_of(3) { UNUSED_NUMBER } else { 0 };

    for number in first..first + PRODUCERS {
        let mut producer = transactional_producer(context, number);
        run_transaction(context, &mut producer, TransactionEnding::Commit, random).await?;
    }
    Ok(())
}

/// Commits two transactions on the first topic, with a new id. The second needs the markers of the first.
pub(crate) async fn ensure_committable(context: &Arc<Context>, random: &mut Random) -> Result<()> {
    let mut producer = transactional_producer(context, UNUSED_NUMBER + random.index(1_000_000));

    for _ in 0..2 {
        let transaction = context.checker().begin_transaction();
        send_records(context, &mut producer, &context.plan.topics[0], Some(transaction), random)
            .await?;
        commit(context, &mut producer, transaction).await?;
    }
    Ok(())
}

async fn commit(
    context: &Context,
    producer: &mut Producer,
    transaction: TransactionId,
) -> Result<()> {
    context.checker().request_commit(transaction);
    producer.commit().await?;

    context.checker().confirm_commit(transaction);
    context.add_to_counter("transactions_committed", 1);
    Ok(())
}

pub(super) fn transactional_producer(context: &Arc<Context>, number: usize) -> Producer {
    let mut options = ProducerOptions::default();
    options.transactional_id = Some(format!("producer-{number}"));
    options.transaction_timeout = TRANSACTION_TIMEOUT;
    new_producer(context, options)
}

async fn run_transaction(
    context: &Context,
    producer: &mut Producer,
    ending: TransactionEnding,
    random: &mut Random,
) -> Result<()> {
    let transaction = context.checker().begin_transaction();
    for _ in 0..=random.below(3) {
        send_random_records(context, producer, Some(transaction), random).await?;
        producer.flush().await;
    }
    match ending {
        TransactionEnding::Commit => commit(context, producer, transaction).await?,
        TransactionEnding::Abort => {
            producer.abort().await?;
            context.add_to_counter("transactions_aborted", 1);
        }
        TransactionEnding::Abandon => {}
    }
    Ok(())
}
