//! Members of a consumer group that reads the first topic. They commit after each poll, and are replaced often.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ottla_client::{
    ConsumerOptions, GroupConsumer, GroupOptions, GroupProtocol, OffsetSpec, Producer,
};
use ottla_testkit::Random;
use ottla_types::{Offset, PartitionIndex};
use tokio::task::JoinSet;

use super::pacing_interval;
use super::transactions::{PRODUCERS, transactional_producer};
use crate::combined::context::{Context, REQUEST_TIMEOUT};
use crate::combined::feature::Feature;
use crate::combined::plan::TOPICS;
use crate::combined::violation::ViolationKind;

const GROUP: &str = "readers";
const TOPIC: &str = TOPICS[0];
const MEMBERS: usize = 2;
pub(super) const POLL_TIMEOUT: Duration = Duration::from_millis(500);
const SESSION_TIMEOUT: Duration = Duration::from_secs(4);

/// Starts the members. Mixing the protocols converts the group between them. The cluster must be healthy.
pub(super) fn spawn(context: &Arc<Context>, tasks: &mut JoinSet<()>, random: &mut Random) {
    context.checker().group_offsets.settle();
    let classic = *random.choose(&[GroupProtocol::Eager, GroupProtocol::Cooperative]);

    for number in 0..MEMBERS {
        let protocol = *random.choose(&[classic, GroupProtocol::Consumer]);
        tasks.spawn(run(context.clone(), number, protocol, Random::new(random.next_u64())));
    }
}

fn new_member(context: &Context, group: &str, options: GroupOptions) -> GroupConsumer {
    let mut consumer = ConsumerOptions::default();
    consumer.reset = Some(OffsetSpec::Earliest);

    GroupConsumer::new(context.client(), group, vec![TOPIC.to_owned()], consumer, options)
}

pub(super) fn group_options(protocol: GroupProtocol) -> GroupOptions {
    let mut options = GroupOptions::default();
    options.protocol = protocol;
    options.commit_interval = None;
    options.heartbeat_interval = POLL_TIMEOUT;
    options.session_timeout = SESSION_TIMEOUT;
    options.rebalance_timeout = SESSION_TIMEOUT;

    options
}

fn draw_options(number: usize, protocol: GroupProtocol, random: &mut Random) -> GroupOptions {
    let mut options = group_options(protocol);
    options.instance_id = random.once_in(4).then(|| format!("instance-{number}"));
    options.pattern = random.once_in(4).then(|| format!("{TOPIC}|unused-{}", random.below(2)));

    if protocol == GroupProtocol::Consumer && random.once_in(4) {
        options.remote_assignor = Some("range".to_owned());
    }
    options
}

async fn run(context: Arc<Context>, number: usize, protocol: GroupProtocol, mut random: Random) {
    let mut pace = pacing_interval(400);

    loop {
        let lower_bounds = context.checker().group_offsets.lower_bounds();
        let mut member = new_member(&context, GROUP, draw_options(number, protocol, &mut random));

        let uses_transactions = context.plan.has(Feature::Transactions) && random.once_in(2);
        let mut producer =
            uses_transactions.then(|| transactional_producer(&context, PRODUCERS + number));

        for _ in 0..5 + random.below(15) {
            pace.tick().await;
            let Ok(records) = member.poll(POLL_TIMEOUT).await else { break };

            if let Some(record) =
                records.iter().find(|it| Some(&it.offset) < lower_bounds.get(&it.partition))
            {
                let detail = format!(
                    "a new member received offset {} of {TOPIC}-{} after the commit of offset {}",
                    record.offset, record.partition, lower_bounds[&record.partition]
                );
                context.ok_or_record_violation::<()>(Err(
                    ViolationKind::LostOffsetCommit.with_detail(detail)
                ));
            }
            check_fetched_offsets(&context, &member);

            let Some(producer) = &mut producer else {
                commit(&context, &mut member).await;
                continue;
            };
            if run_transaction(&context, &mut member, producer, &mut random).await.is_err() {
                break;
            }
        }

        if !random.once_in(4) {
            let _ = member.leave().await;
        }
    }
}

fn check_fetched_offsets(context: &Context, member: &GroupConsumer) {
    for (_, partition, _) in member.positions() {
        if let Some(offset) = member.committed_offset(TOPIC, partition)
            && !context.checker().group_offsets.was_requested(partition, offset)
        {
            let detail = format!(
                "the group has offset {offset} of {TOPIC}-{partition}, which no member committed"
            );
            context.ok_or_record_violation::<()>(Err(
                ViolationKind::UncommittedRead.with_detail(detail)
            ));
        }
    }
}

/// Registers the offsets that the member is about to commit, and returns them.
fn request_commit(context: &Context, member: &GroupConsumer) -> Vec<(PartitionIndex, Offset)> {
    let mut offsets =
        Vec::from_iter(member.positions().map(|(_, partition, offset)| (partition, offset)));
    offsets
        .retain(|(partition, offset)| member.committed_offset(TOPIC, *partition) != Some(*offset));

    for (partition, offset) in &offsets {
        context.checker().group_offsets.request(*partition, *offset);
    }
    offsets
}

async fn run_transaction(
    context: &Context,
    member: &mut GroupConsumer,
    producer: &mut Producer,
    random: &mut Random,
) -> Result<()> {
    producer.send_offsets(&member.position()).await?;

    if random.once_in(3) {
        member.rewind_to_committed();
        return Ok(producer.abort().await?);
    }

    let offsets = request_commit(context, member);
    producer.commit().await?;

    for (partition, offset) in offsets {
        context.checker().group_offsets.confirm(partition, offset);
        context.add_to_counter("offsets_committed_in_transactions", 1);
    }
    Ok(())
}

async fn commit(context: &Context, member: &mut GroupConsumer) {
    let offsets = request_commit(context, member);

    // After a request timeout, the client has retried while the first request may still arrive.
    let started = Instant::now();
    if member.commit().await.is_err() || REQUEST_TIMEOUT <= started.elapsed() {
        return;
    }

    for (partition, offset) in offsets {
        if member.committed_offset(TOPIC, partition) == Some(offset) {
            context.checker().group_offsets.confirm(partition, offset);
            context.add_to_counter("offsets_committed", 1);
        }
    }
}

/// Succeeds if the only member of a new group gets its partitions and their offsets.
pub(crate) async fn ensure_joinable(context: &Context, random: &mut Random) -> Result<()> {
    let protocol = *random.choose(&[GroupProtocol::Eager, GroupProtocol::Consumer]);
    let mut member =
        new_member(context, &format!("probe-{:x}", random.next_u64()), group_options(protocol));

    let started = Instant::now();
    while member.positions().next().is_none() {
        ensure!(started.elapsed() < 2 * REQUEST_TIMEOUT, "a new group's member gets no offsets");
        member.poll(POLL_TIMEOUT).await?;
    }

    member.commit().await?;
    Ok(member.leave().await?)
}
