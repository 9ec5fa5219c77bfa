//! Members of a share group that consumes the first topic. They accept most records, release, reject or renew
//! some, and are replaced often.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use ottla_client::{Acknowledgement, ResourceType, ShareConsumer, ShareOptions};
use ottla_testkit::Random;
use tokio::task::JoinSet;

use super::admin::set_configs;
use super::pacing_interval;
use crate::combined::checker::{PartitionId, RecordContent, ShareEpoch};
use crate::combined::context::Context;
use crate::combined::plan::TOPICS;

pub(super) const GROUP: &str = "workers";
pub(crate) const TOPIC: &str = TOPICS[0];
const MEMBERS: usize = 2;
const POLL_TIMEOUT: Duration = Duration::from_millis(300);

/// Three of these outlast an acquisition lock.
const RENEWAL_INTERVAL_MS: u64 = 1100;

pub(crate) async fn configure_group(context: &Context) -> Result<()> {
    let configs =
        [("share.auto.offset.reset", "earliest"), ("share.isolation.level", "read_committed")];
    set_configs(context, ResourceType::Group, GROUP, &configs).await
}

/// Starts the members. The cluster must be healthy, so that no deposed leader is serving.
pub(crate) fn spawn(context: &Arc<Context>, tasks: &mut JoinSet<()>, random: &mut Random) {
    let epoch = context.checker().next_share_epoch();
    for _ in 0..MEMBERS {
        tasks.spawn(run(context.clone(), epoch, Random::new(random.next_u64())));
    }
}

async fn run(context: Arc<Context>, mut epoch: ShareEpoch, mut random: Random) {
    let mut pace = pacing_interval(200);
    loop {
        pace.tick().await;
        // With one broker there can be no deposed leader, so each new member may start a new share epoch.
        if context.plan.brokers == 1 {
            epoch = context.checker().next_share_epoch();
        }
        let topics = vec![TOPIC.to_owned()];
        let mut member =
            ShareConsumer::new(context.client(), GROUP, topics, ShareOptions::default());
        let end = Instant::now() + Duration::from_millis(2000 + random.below(6000));
        let mut result = Ok(());
        while result.is_ok() && Instant::now() < end {
            result = poll_and_acknowledge(&context, &mut member, epoch, &mut random).await;
        }
        let _ = member.close().await;
    }
}

async fn poll_and_acknowledge(
    context: &Context,
    member: &mut ShareConsumer,
    epoch: ShareEpoch,
    random: &mut Random,
) -> Result<()> {
    let topic_id = context.stable_topic_id(TOPIC);
    let mut accepted = Vec::new();
    let mut rejected = Vec::new();
    let deliveries = member.poll(POLL_TIMEOUT).await?;

    // A slow member renews some of its locks, and the others expire.
    if deliveries.first().is_some_and(|it| it.deliveries == 1) && random.once_in(10) {
        let mut pace = pacing_interval(RENEWAL_INTERVAL_MS);

        for _ in 0..=random.below(4) {
            pace.tick().await;
            member.acknowledge(&deliveries[0], Acknowledgement::Renew);
            member.commit().await?;
            context.add_to_counter("locks_renewed", 1);
        }
    }

    for delivery in deliveries {
        let record = delivery.record.clone();
        let partition = PartitionId { topic: TOPIC, topic_id, index: record.partition };
        let (timestamp, key, value) = (record.timestamp, record.key, record.value);
        let content = RecordContent { timestamp, key, value, headers: record.headers };
        let checked = context.checker().check_delivery(epoch, partition, record.offset, &content);
        let id = context.ok_or_record_violation(checked);
        if delivery.deliveries == 1 && random.once_in(20) {
            member.acknowledge(&delivery, Acknowledgement::Release);
        } else {
            // Both are final.
            let outcome =
                if random.once_in(10) { Acknowledgement::Reject } else { Acknowledgement::Accept };
            member.acknowledge(&delivery, outcome);
            accepted.extend(id);

            if outcome == Acknowledgement::Accept {
                context.checker().attempted_acceptances.insert((record.partition, record.offset));
            }

            // A record that the log start offset has passed gets no dead letter.
            if outcome == Acknowledgement::Reject && !context.plan.topics[0].is_trimmed {
                rejected.push((record.partition, record.offset));
            }
        }
    }
    if member.commit().await.is_ok() {
        let mut checker = context.checker();
        accepted.into_iter().for_each(|id| checker.confirm_acceptance(id));

        // As in Kafka, a late rejection succeeds without effect once the start offset has passed the record.
        rejected.retain(|record| !checker.attempted_acceptances.contains(record));
        checker.rejections.extend(rejected);
    }
    Ok(())
}
