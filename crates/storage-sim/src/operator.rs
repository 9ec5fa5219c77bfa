//! Simulates the administrative operations that an operator performs on a running cluster.

use std::sync::Arc;

use ottla_metadata::controller::{
    AlterConfigs, AlterReassignments, ConfigOp, CreatePartitions, CreateTopics, ElectLeaders,
    MorePartitions, NewTopic, Request, Response, TopicSelector,
};
use ottla_metadata::{ConfigResource, PartitionState, TopicImage};
use ottla_partitions::PartitionId;
use ottla_types::{NodeId, Offset, TopicId};

use crate::plan::{Operation, TOPIC_CONFIGS};
use crate::scheduler::{random_millis_below, with_random};
use crate::world::{Stage, World};

const MAX_PARTITIONS: usize = 5;

pub(crate) fn run_operator(world: &World) {
    loop {
        for name in (0..world.plan.topics).map(|number| format!("topic{number}")) {
            if world.image().topic(&name).is_none() {
                create_topic(world, name);
            }
        }
        if !world.sleep_in_stage(Stage::Faults, random_millis_below(world.plan.operation_millis)) {
            return;
        }
        let (operations, partitions) = (&world.plan.operations, world.partitions());
        if !operations.is_empty() && !partitions.is_empty() {
            let (operation, (id, state)) =
                with_random(|it| (*it.choose(operations), it.choose(&partitions)));
            if perform_operation(world, operation, *id, state).is_some() {
                world.count_event(&format!("operation {operation:?}"), 1);
            }
        }
    }
}

/// Performs an operation. Returns `None` if it was not possible.
fn perform_operation(
    world: &World,
    operation: Operation,
    id: PartitionId,
    state: &PartitionState,
) -> Option<()> {
    let topic = world.image().topic_by_id(id.0)?.clone();
    let name = topic.name.to_string();
    tracing::info!("{operation:?} on {name}-{}", id.1);
    let request = match operation {
        Operation::MoveReplica => return move_replica(world, id, state),
        Operation::DeleteRecords => return delete_records(world, id, state),
        Operation::Reassign => {
            // Skip offloaded partitions: the model would mistake a new replica's log start offset for a deletion.
            world.with_state(|it| it.history.partition_mut(id).offloaded.is_none()).then_some(())?;
            let replicas =
                state.adding.is_empty().then(|| choose_replicas(world, replication_factor(state)));
            let topics = vec![(name, vec![(id.1.to_wire(), replicas)])];
            Request::AlterReassignments(AlterReassignments { topics, factor_may_change: false })
        }
        Operation::RecreateTopic => {
            world.send_to_controller(Request::DeleteTopics(vec![TopicSelector {
                name: Some(name),
                id: TopicId::default(),
            }]));
            world.sleep_in_stage(
                Stage::Faults,
                random_millis_below(with_random(|it| *it.choose(&[1, 1, 50, 2_000]))),
            );
            return Some(());
        }
        Operation::AddPartition => add_partition(world, &topic, state)?,
        Operation::AlterConfig => {
            let (key, values) = with_random(|random| *random.choose(&TOPIC_CONFIGS));
            let value = choose_config_value(world, key, values);
            tracing::info!("{key}={value}");
            world.with_state(|it| {
                it.history.policies.entry(id.0).or_default().apply_config(key, value)
            });
            let change = (key.to_owned(), ConfigOp::Set(Some(value.to_owned())));
            let resources = vec![(ConfigResource::topic(&name), vec![change])];
            Request::AlterConfigs(AlterConfigs { resources, validate_only: false, forwarded: true })
        }
        Operation::ElectPreferred => {
            Request::ElectLeaders(ElectLeaders { kind: 0, partitions: None })
        }
    };
    world.send_to_controller(request);
    Some(())
}

/// Triggers an unclean election, as the runbook advises, for each partition left leaderless by a shortened segment.
pub(crate) fn elect_for_corrupt_leaders(world: &World) {
    let image = world.image();
    for (id, _) in world.partitions().into_iter().filter(|(_, state)| state.leader.is_none()) {
        let topic = image
            .topic_by_id(id.0)
            .filter(|_| world.with_state(|it| it.history.partition_mut(id).is_shortened));
        if let Some(topic) = topic {
            let partitions = Some(vec![(topic.name.to_string(), vec![id.1.to_wire()])]);
            world.send_to_controller(Request::ElectLeaders(ElectLeaders { kind: 1, partitions }));
        }
    }
}

fn create_topic(world: &World, name: String) {
    let factor = 1 + with_random(|random| random.index(world.broker_ids().len()));
    let min_isr = if with_random(|random| random.once_in(3)) { "1" } else { "2" };
    let mut configs: Vec<_> =
        TOPIC_CONFIGS.map(|(key, values)| (key, choose_config_value(world, key, values))).into();
    configs.push(("min.insync.replicas", min_isr));
    let count = with_random(|random| *random.choose(&[1, 2, 3, 4]));
    let topic = NewTopic {
        name,
        partitions: -1,
        replication_factor: -1,
        assignments: (0..count).map(|index| (index, choose_replicas(world, factor))).collect(),
        configs: configs
            .iter()
            .map(|(key, value)| ((*key).to_owned(), Some((*value).to_owned())))
            .collect(),
    };
    tracing::info!(name = topic.name, replicas = ?topic.assignments, ?configs, "creating a topic");
    let request = Request::CreateTopics(CreateTopics { topics: vec![topic], validate_only: false });
    let Response::TopicsCreated(results) = world.send_to_controller(request) else { return };
    for created in results.into_iter().flat_map(|created| created.result) {
        world.with_state(|state| {
            let policy = state.history.policies.entry(created.id).or_default();
            configs.iter().for_each(|(key, value)| policy.apply_config(key, value));
        });
    }
}

fn choose_config_value(world: &World, key: &str, values: &[&'static str]) -> &'static str {
    match key {
        "ottla.durability" if world.plan.cuts_power() => "fsync",
        _ => with_random(|random| *random.choose(values)),
    }
}

fn replication_factor(state: &PartitionState) -> usize {
    state.replicas.len() - state.adding.len()
}

fn choose_replicas(world: &World, factor: usize) -> Vec<i32> {
    let mut ids = world.broker_ids();
    with_random(|random| random.shuffle(&mut ids));
    ids.into_iter().take(factor).map(NodeId::to_wire).collect()
}

fn add_partition(
    world: &World,
    topic: &Arc<TopicImage>,
    state: &PartitionState,
) -> Option<Request> {
    let count = i32::try_from(topic.partitions.len() + 1)
        .ok()
        .filter(|_| topic.partitions.len() < MAX_PARTITIONS)?;
    let assignments = Some(vec![choose_replicas(world, replication_factor(state))]);
    let topics = vec![MorePartitions { name: topic.name.to_string(), count, assignments }];
    Some(Request::CreatePartitions(CreatePartitions { topics, validate_only: false }))
}

/// Moves one or all replicas of a broker to random log directories.
fn move_replica(world: &World, id: PartitionId, state: &PartitionState) -> Option<()> {
    let broker = world.broker(with_random(|random| *random.choose(&state.replicas)))?;
    let _request = broker.process.begin_request()?;
    let (move_all, directories) =
        (with_random(|random| random.once_in(3)), &broker.replicas.directories);
    let mut moved = None;
    for partition in broker.replicas.partitions.all().iter().filter(|it| move_all || it.id() == id)
    {
        let path = format!("/data-{}", with_random(|random| random.index(world.plan.directories)));
        let target = directories.resolve_target_dir(&path, partition.topic_partition());
        let started = target.and_then(|target| directories.begin_move(partition, target)).ok();
        moved = moved.or(started);
    }
    moved
}

fn delete_records(world: &World, id: PartitionId, state: &PartitionState) -> Option<()> {
    let broker = world.broker(state.leader?)?;
    let _request = broker.process.begin_request()?;
    let partition = broker.replicas.partitions.by_id(id)?;
    let end = partition.high_watermark();
    let before = with_random(|it| if it.once_in(3) { end } else { Offset(it.below(end.0 + 1)) });
    world.with_state(|state| {
        let history = state.history.partition_mut(id);
        history.deleted_to = history.deleted_to.max(before);
    });
    partition.delete_records(before.to_wire()).ok()?;
    broker.replicas.directories.write_checkpoints_soon();
    Some(())
}
