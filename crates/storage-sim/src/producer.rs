//! Simulated producers. Each request has batches for several partitions on one broker, so that they share syncs.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_log::Admission;
use ottla_partitions::{Acks, AppendResult, ClientBatch, Partition, PartitionId};
use ottla_record::{BatchBuilder, Compression};
use ottla_types::{ErrorCode, NodeId, Offset, ProducerEpoch, ProducerId, Sequence};

use crate::disk::Disk;
use crate::history::Serial;
use crate::process::Broker;
use crate::scheduler::{now, random_millis_below, with_random};
use crate::world::{Stage, World};

pub(crate) const MAX_BATCH_RECORDS: u64 = 3;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Sends requests until the faults stop.
pub(crate) fn run_producer(world: &World, producer: u8) {
    while world.sleep_in_stage(Stage::Faults, random_millis_below(world.plan.produce_millis)) {
        let id = with_random(|random| *random.choose(&world.broker_ids()));
        let acks = with_random(|random| *random.choose(&[Acks::All, Acks::All, Acks::Leader]));
        for _ in 0..with_random(|random| *random.choose(&[1, 1, 1, 5])) {
            let single_partition = world.plan.is_single_partition_at(now()).then(|| {
                let partitions = world.partitions();
                partitions
                    .get(with_random(|it| it.index(partitions.len().max(1))))
                    .map(|(id, _)| *id)
            });
            produce(world, (producer, acks), id, |partition| match single_partition {
                Some(single_partition) => single_partition == Some(partition),
                None => !with_random(|random| random.once_in(3)),
            });
        }
    }
}

/// Sends broker `id` one request for the chosen partitions that it leads; returns those acknowledged with acks=all.
pub(crate) fn produce(
    world: &World,
    (producer, acks): (u8, Acks),
    id: NodeId,
    choose: impl Fn(PartitionId) -> bool,
) -> Vec<PartitionId> {
    let Some(broker) = world.broker(id) else { return Vec::new() };
    let image = broker.replicas.node.image.load_full();
    let leads = |(topic, index): PartitionId| {
        image
            .topic_by_id(topic)
            .and_then(|it| it.partitions.get(&index))
            .is_some_and(|it| it.leader == Some(id))
    };
    let chosen =
        broker.replicas.partitions.all().into_iter().filter(|it| leads(it.id()) && choose(it.id()));
    let appended: Vec<_> = chosen
        .filter_map(|it| append(world, &broker, &it, (producer, acks)).map(|sent| (it, sent)))
        .collect();
    world.with_state(|state| state.host(id).appended).notify();
    let (deadline, mut acknowledged) = (now() + REQUEST_TIMEOUT, Vec::new());
    for (partition, (appended, serials)) in appended.into_iter().filter(|_| acks == Acks::All) {
        let committed = partition.wait_until_committed(&appended);
        let committed = broker.process.wait_for(deadline.saturating_sub(now()), committed);
        if committed != Some(Ok(())) || !broker.process.is_alive() {
            continue;
        }
        world.count_event("records acknowledged", serials.len());
        acknowledged.push(partition.id());
        for (offset, serial) in (appended.base_offset.0..).map(Offset).zip(serials) {
            if let Err(problem) = world
                .with_state(|state| state.history.mark_committed(partition.id(), offset, serial))
            {
                world.report_violation(format_args!(
                    "{} on broker {id}: {problem}",
                    partition.topic_partition()
                ));
            }
        }
    }
    acknowledged
}

fn append(
    world: &World,
    broker: &Broker,
    partition: &Arc<Partition<Disk>>,
    (producer, acks): (u8, Acks),
) -> Option<(AppendResult, Vec<Serial>)> {
    // A shutdown finishes all requests before it closes the logs.
    let _request = broker.process.begin_request()?;
    let wall = broker.replicas.node.clock.wall();
    let mut batch = BatchBuilder::new(Compression::None);
    if with_random(|random| random.once_in(8)) {
        let id = ProducerId(with_random(|random| random.below(1 << 40)));
        batch = batch.producer(id, ProducerEpoch(0), Sequence(0));
    }
    let record = |_| {
        // Most keys are overwritten soon; some never are.
        let key = with_random(|it| if it.once_in(6) { it.next_u64() } else { it.below(4) });
        let key = Bytes::from(format!("{producer}-{key}"));
        let len = with_random(|random| *random.choose(&[8, 40, 40, 150, 600]));
        let (serial, value) = world
            .with_state(|it| it.history.register_sent(partition.id(), key.clone(), len, now()));
        batch.push_pair(wall.timestamp(), Some(&key), Some(&value));
        serial
    };
    let serials: Vec<_> =
        (0..=with_random(|random| random.below(MAX_BATCH_RECORDS))).map(record).collect();
    let records = batch.build().expect("the batch is small");
    let request = ClientBatch { records, version: 13, acks, admission: Admission::default() };
    let code = match partition.append_from_client(std::iter::once(request), wall).pop()? {
        Ok(appended) => return Some((appended, serials)),
        Err(rejection) => rejection.code,
    };
    if broker.process.is_alive() && !world.with_state(|state| state.host(broker.id()).has_io_error)
    {
        world.with_state(|state| {
            serials.iter().for_each(|serial| state.history.mark_rejected(*serial))
        });
        if code == ErrorCode::KafkaStorageError {
            world.count_event("batches rejected by a shortage", 1);
            world.with_state(|it| {
                it.history.partition_mut(partition.id()).last_rejection = Some((broker.id(), now()))
            });
        } else if !code.retriable() {
            world.report_violation(format_args!(
                "{} returned non-retriable error {code} to a producer",
                partition.topic_partition()
            ));
        }
    }
    None
}
