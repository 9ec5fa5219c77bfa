//! Completes promotions, and exchanges each partition's progress with the state store.

use std::sync::Arc;
use std::time::Duration;

use ottla_config::MirrorConfig;
use ottla_metadata::{ClusterImage, ConfigResource};
use ottla_mirror::{AbortedRange, StateData, StateRecord};
use ottla_partitions::MIRROR_STATE_TOPIC;
use ottla_types::{Offset, PartitionIndex, TopicId};
use tokio::sync::Notify;

use crate::context::{Context, Error, error_text};
use crate::led_partition::{LedPartition, PromotionResult};
use crate::store::State;

const INTERVAL: Duration = Duration::from_millis(500);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(600);
/// This broker's metadata may not have the topic or mirror of a newer record yet.
const CLEANUP_AGE_MIN: Duration = Duration::from_secs(3600);

fn led_partitions(context: &Context) -> Vec<Arc<LedPartition>> {
    context.all_mirrors().iter().flat_map(|mirror| mirror.led_partitions()).collect()
}

/// Aborts the open transactions of promoted partitions at once. It needs no other topic.
pub(crate) async fn finish_promotions(context: Arc<Context>, partitions_changed: Arc<Notify>) {
    loop {
        let mut pending = led_partitions(&context);
        pending.retain(|it| it.topic.is_promoted() && it.promotion.lock().is_none());
        if pending.is_empty() {
            partitions_changed.notified().await;
            continue;
        }

        let clock = context.node.clock;
        let finish = move |partition: &LedPartition| {
            // The partition has logged a disk error.
            let Ok(promotion) = partition.replica.finish_promotion(clock.wall()) else {
                return false;
            };
            let (offset, aborted) = promotion.unzip();
            let aborted = aborted
                .iter()
                .flatten()
                .map(|it| AbortedRange::new(it.producer_id.0, it.first_offset.0));

            *partition.promotion.lock() =
                Some(PromotionResult { offset, aborted: aborted.collect(), is_stored: false });
            true
        };

        let failures = context.change_logs(move || {
            pending.iter().filter(|it| !it.replica.is_hung() && finish(it)).count() < pending.len()
        });
        if failures.await.unwrap_or(true) {
            drop(tokio::time::timeout(INTERVAL, partitions_changed.notified()).await);
        }
    }
}

pub(crate) async fn store_checkpoints(context: Arc<Context>) {
    let mut has_failed = false;
    let mut next_cleanup = context.node.clock.now().after(CLEANUP_INTERVAL);

    loop {
        let mut result = exchange(&context).await;
        if result.is_ok() && next_cleanup <= context.node.clock.now() {
            next_cleanup = context.node.clock.now().after(CLEANUP_INTERVAL);
            result = delete_unused(&context).await;
        }

        if let Err(error) = &result
            && !has_failed
        {
            tracing::warn!(
                error = error_text(error),
                "failed to read or write the checkpoints of mirrors; will retry"
            );
        }
        has_failed = result.is_err();
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn exchange(context: &Context) -> Result<(), Error> {
    let partitions = led_partitions(context);
    let needs_state = |partition: &&Arc<LedPartition>| {
        !partition.copier.lock().is_restored()
            || partition.promotion.lock().as_ref().is_some_and(|it| !it.is_stored)
    };

    let mut result = Ok(());
    let waiting = Vec::from_iter(partitions.iter().filter(needs_state));
    if !waiting.is_empty() {
        let state = context.store.read().await?;
        for partition in &waiting {
            if let Err(error) = restore(context, partition, &state) {
                result = Err(error);
            }
        }
        store_promotions(context, &waiting, &state).await?;
    }

    let now = context.node.clock.wall();
    let mut due = Vec::new();
    for partition in partitions.iter().filter(|it| !it.topic.is_promoted()) {
        let checkpoint =
            partition.copier.lock().due_checkpoint(partition.replica.high_watermark(), now);
        due.extend(checkpoint.map(|it| (partition, it)));
    }

    let entries = due.iter().map(|(partition, it)| {
        (checkpoint_key(partition), Some(StateData::Checkpoint(it.clone())))
    });
    context.store.write(&Vec::from_iter(entries)).await?;
    due.into_iter()
        .for_each(|(partition, checkpoint)| partition.copier.lock().on_stored(checkpoint, now));
    result
}

/// A cut makes a partition's earlier checkpoints void.
fn checkpoint_key(partition: &LedPartition) -> String {
    let index = partition.index();
    format!(
        "checkpoint/{}/{index}/{}",
        partition.replica.topic_id(),
        partition.topic.cut_epoch(index)
    )
}

fn restore(context: &Context, partition: &LedPartition, state: &State) -> Result<(), Error> {
    let Ok(log) = partition.replica.mirror_log_state(partition.epoch) else { return Ok(()) };

    // An older one is from an earlier time as a mirror, before the topic was promoted and reversed.
    let is_current = |it: &StateRecord| {
        partition.topic.is_promoted() || it.time_ms >= partition.topic.link.time.as_millis()
    };
    let checkpoint =
        match state.get(&checkpoint_key(partition))?.filter(is_current).map(|it| it.data) {
            Some(StateData::Checkpoint(checkpoint)) => Some(checkpoint),
            _ => None,
        };

    partition.update(|copier| copier.restore(checkpoint, log.end, context.node.clock.wall()));
    Ok(())
}

/// Retention removes the evidence for a promotion offset from the log, but late writes on the source are counted from it.
async fn store_promotions(
    context: &Context,
    partitions: &[&Arc<LedPartition>],
    state: &State,
) -> Result<(), Error> {
    let mut entries = Vec::new();
    let mut exchanged = Vec::new();

    for partition in partitions {
        let mut promotion = partition.promotion.lock();
        let (Some(promotion), Some(epoch)) = (promotion.as_mut(), partition.topic.own_epoch) else {
            continue;
        };
        let key =
            format!("promotion/{}/{}/{epoch}", partition.replica.topic_id(), partition.index());

        let stored = match state.get(&key)?.map(|it| it.data) {
            Some(StateData::PromotionOffset(offset)) => Some(Offset(offset)),
            _ => None,
        };
        promotion.offset = promotion.offset.or(stored);
        if promotion.offset != stored {
            entries.push((key, promotion.offset.map(|it| StateData::PromotionOffset(it.0))));
        }
        exchanged.push(partition);
    }

    context.store.write(&entries).await?;
    for partition in exchanged {
        partition.promotion.lock().iter_mut().for_each(|it| it.is_stored = true);
    }
    Ok(())
}

/// On the leader of the state topic, deletes the keys of deleted topics and mirrors.
async fn delete_unused(context: &Context) -> Result<(), Error> {
    let image = context.node.image.load_full();
    let leader = image
        .topic(MIRROR_STATE_TOPIC)
        .and_then(|it| it.partitions.get(&PartitionIndex::ZERO)?.leader);
    if leader != Some(context.node.id()) || context.node.may_be_fenced() {
        return Ok(());
    }

    let state = context.store.read().await?;
    let newest = context.node.clock.wall().minus(CLEANUP_AGE_MIN).as_millis();
    let unused = state.with_prefix("").filter(|(key, record)| {
        record.as_ref().is_ok_and(|it| it.time_ms < newest) && is_unused(&image, key)
    });

    let tombstones = Vec::from_iter(unused.map(|(key, _)| (key.to_owned(), None)));
    context.store.write(&tombstones).await
}

fn is_unused(image: &ClusterImage, key: &str) -> bool {
    let mut parts = key.split('/');

    match (parts.next(), parts.next()) {
        (Some("checkpoint" | "promotion"), Some(id)) => {
            id.parse().is_ok_and(|id| image.topic_by_id(TopicId(id)).is_none())
        }
        (Some("acl" | "share"), Some(mirror)) => {
            let configs = image.config(&ConfigResource::every_broker());
            !configs.is_some_and(|it| it.contains_key(&MirrorConfig::key(mirror, "source")))
        }
        _ => false,
    }
}
