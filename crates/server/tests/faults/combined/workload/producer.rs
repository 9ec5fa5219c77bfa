//! The idempotent producer of the client library, whose retries must neither duplicate nor reorder records.
//!
//! It addresses topics by name, so it writes only to topics that are never recreated.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;
use ottla_client::{Producer, ProducerOptions, Receipt};
use ottla_testkit::Random;
use ottla_types::{ErrorCode, PartitionIndex};

use super::load_interval;
use super::writer::{as_new_record, borrowed_headers, new_record};
use crate::combined::checker::{PartitionId, RecordId, TransactionId};
use crate::combined::context::{Context, RETRY_TIMEOUT};
use crate::combined::plan::TopicPlan;
use crate::combined::violation::ViolationKind;

/// No records are added while this many bytes are unacknowledged.
const MAX_BUFFERED_BYTES: usize = 64 << 10;

pub(super) async fn run(context: Arc<Context>, mut random: Random) {
    let mut producer = new_producer(&context, ProducerOptions::default());
    let mut pace = load_interval(&context, 50);
    loop {
        pace.tick().await;
        if context.current_load().is_concurrent()
            && producer.stats().buffered_bytes < MAX_BUFFERED_BYTES
        {
            let _ = send_random_records(&context, &mut producer, None, &mut random).await;
        }
    }
}

/// A producer that reports each acknowledged record to the checker.
pub(super) fn new_producer(context: &Arc<Context>, mut options: ProducerOptions) -> Producer {
    options.delivery_timeout = RETRY_TIMEOUT;
    options.create_topics = false;
    let is_transactional = options.transactional_id.is_some();
    let (client, context) = (context.client(), context.clone());
    let has_failed = AtomicBool::new(false);

    Producer::with_receipts(client, options, move |receipt: &Receipt| {
        // A transaction may time out under a fault, which fences its producer. A batch that times out reports its last
        // error, and leaves a gap in the sequence numbers of the next ones.
        if let Err(error) = &receipt.result
            && !has_failed.swap(true, Ordering::Relaxed)
            && !is_transactional
            && error
                .code()
                .is_some_and(|code| !code.retriable() && code != ErrorCode::BrokerNotAvailable)
            && !error.is_connection_failure()
        {
            context.ok_or_record_violation::<()>(Err(
                ViolationKind::FatalProduceError.with_detail(error.to_string())
            ));
        }
        let Ok(Some(base)) = receipt.result else { return };
        let mut checker = context.checker();
        for (delta, tag) in (0..).zip(&receipt.tags) {
            let (id, offset) = (RecordId(usize::try_from(*tag).unwrap()), base.plus(delta));
            context.ok_or_record_violation(if is_transactional {
                checker.commit_record(id, offset, "acknowledged in a transaction")
            } else {
                checker.commit_in_order(id, offset)
            });
        }
    })
}

/// Queues a few records for random partitions of one topic.
pub(super) async fn send_random_records(
    context: &Context,
    producer: &mut Producer,
    transaction: Option<TransactionId>,
    random: &mut Random,
) -> Result<()> {
    let topics =
        Vec::from_iter(context.plan.topics.iter().filter(|topic| topic.has_stable_offsets()));
    let topic = *random.choose(&topics);

    send_records(context, producer, topic, transaction, random).await
}

pub(super) async fn send_records(
    context: &Context,
    producer: &mut Producer,
    topic: &TopicPlan,
    transaction: Option<TransactionId>,
    random: &mut Random,
) -> Result<()> {
    let topic_id = context.stable_topic_id(topic.name);
    for _ in 0..=random.below(8) {
        let index = PartitionIndex(random.below(topic.partitions.into()).try_into()?);
        let partition = PartitionId { topic: topic.name, topic_id, index };
        let (id, content) = new_record(context, partition, transaction, random);
        let headers = borrowed_headers(&content);
        producer
            .push(topic.name, Some(index), &as_new_record(&content, &headers), id.0 as u64)
            .await?;
    }
    Ok(())
}
