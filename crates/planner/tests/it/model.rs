//! Builds clusters, and changes them as a controller and its brokers would.

use ottla_planner::{
    Actions, Broker, Cluster, Disk, Liveness, Partition, Plan, ReplicaLog, Scheduler,
};
use ottla_testkit::{Random, ReplayHint, case_count, seed};
use ottla_types::{MonoTime, NodeId, PartitionIndex, TopicName, TopicPartition};

pub(crate) const GIB: u64 = 1 << 30;
const HUGE_DISK: u64 = 1 << 50;

pub(crate) fn for_each_seed(mut check: impl FnMut(&mut Random)) {
    for seed in (0..case_count(300)).map(|case| seed(1) + case) {
        let _hint =
            ReplayHint::new(format!("OTTLA_SEED={seed} OTTLA_CASES=1 cargo test -p ottla-planner"));
        check(&mut Random::new(seed));
    }
}

pub(crate) fn ids<T: FromIterator<NodeId>>(raw: &[u32]) -> T {
    raw.iter().copied().map(NodeId).collect()
}

pub(crate) fn name(topic: usize, index: usize) -> TopicPartition {
    TopicPartition::new(
        TopicName::parse(&format!("t{topic}")).unwrap(),
        PartitionIndex(index.try_into().unwrap()),
    )
}

pub(crate) fn at(seconds: u64) -> MonoTime {
    MonoTime::from_millis(seconds * 1000)
}

pub(crate) fn broker(cluster: &mut Cluster, id: u32) -> &mut Broker {
    cluster.brokers.get_mut(&NodeId(id)).unwrap()
}

/// Empty brokers with ids from 1, assigned to the racks in turn.
pub(crate) fn brokers(count: usize, racks: usize, disks: usize) -> Cluster {
    let mut cluster = Cluster::default();
    for (id, index) in (1..).zip(0..count) {
        let mut broker = Broker::default();
        broker.rack = (1 < racks).then(|| (index % racks).to_string());
        broker.disks =
            (0..disks).map(|disk| Disk::new(disk.to_string(), HUGE_DISK, HUGE_DISK)).collect();
        cluster.brokers.insert(NodeId(id), broker);
    }
    cluster
}

/// Adds a partition on the first disk of each of its brokers.
pub(crate) fn add(cluster: &mut Cluster, name: TopicPartition, replicas: Vec<NodeId>, bytes: u64) {
    let mut partition = Partition::new(replicas);
    partition.logs = partition.replicas.iter().map(|id| ReplicaLog::new(*id, 0, bytes)).collect();
    cluster.partitions.insert(name, partition);
}

/// One topic with partitions of 1 GiB.
pub(crate) fn example(count: usize, partitions: &[&[u32]]) -> Cluster {
    let mut cluster = brokers(count, 1, 1);
    for (index, replicas) in partitions.iter().enumerate() {
        add(&mut cluster, name(0, index), ids(replicas), GIB);
    }
    cluster
}

/// A healthy cluster in which some brokers may be empty. `size` draws the size of a partition.
pub(crate) fn random_cluster(
    random: &mut Random,
    racks: usize,
    disks: usize,
    size: fn(&mut Random) -> u64,
) -> Cluster {
    let mut cluster = brokers(3 + random.index(8), racks, disks);
    let mut used = Vec::from_iter(cluster.brokers.keys().copied());
    used.truncate(3 + random.index(8));
    for topic in 0..=random.index(8) {
        let factor = 1 + random.index(3);
        for index in 0..*random.choose(&[1, 3, 12, 50]) {
            random.shuffle(&mut used);
            add(&mut cluster, name(topic, index), used[..factor].to_vec(), size(random));
        }
    }
    cluster
}

pub(crate) fn skewed_size(random: &mut Random) -> u64 {
    random.below(GIB) << random.below(7)
}

/// Any racks and disks, with brokers in every state and reassignments in progress.
pub(crate) fn troubled_cluster(random: &mut Random) -> Cluster {
    let (racks, disks) = (1 + random.index(4), 1 + random.index(3));
    let mut cluster = random_cluster(random, racks, disks, skewed_size);
    cluster.keeps_cordoned_replicas = random.once_in(2);
    let mut all = Vec::from_iter(cluster.brokers.keys().copied());
    for partition in cluster.partitions.values_mut() {
        partition.logs.iter_mut().for_each(|log| log.disk = random.index(disks));
        if random.once_in(15) {
            random.shuffle(&mut all);
            reassign(partition, &all[..partition.replicas.len()]);
        }
    }
    for NodeId(id) in all {
        match random.below(20) {
            0 => set_up(&mut cluster, id, false),
            1 => broker(&mut cluster, id).is_cordoned = true,
            2 => broker(&mut cluster, id).is_draining = true,
            3 => broker(&mut cluster, id).in_maintenance = true,
            4 => broker(&mut cluster, id).disks[0].is_cordoned = 1 < disks,
            5 => broker(&mut cluster, id).liveness = Liveness::Unresponsive,
            6 => {
                set_up(&mut cluster, id, false);
                cluster.brokers.remove(&NodeId(id));
            }
            _ => {}
        }
    }
    cluster
}

/// Gives each disk the size that `total` returns for its broker and usage.
pub(crate) fn size_disks(cluster: &mut Cluster, mut total: impl FnMut(u32, u64) -> u64) {
    for (id, broker) in &mut cluster.brokers {
        for (index, disk) in broker.disks.iter_mut().enumerate() {
            let logs = cluster.partitions.values().flat_map(|it| &it.logs);
            let used = logs
                .filter(|log| log.broker == *id && log.disk == index)
                .map(|log| log.bytes)
                .sum();
            disk.total_bytes = total(id.0, used);
            disk.free_bytes = disk.total_bytes - used;
        }
    }
}

pub(crate) fn set_up(cluster: &mut Cluster, id: u32, is_up: bool) {
    broker(cluster, id).liveness = if is_up { Liveness::Live } else { Liveness::Down };
    for it in cluster.partitions.values_mut() {
        it.isr.retain(|member| member.0 != id);
        let returned = it.original().find(|replica| is_up && replica.0 == id);
        it.isr.extend(returned);
        it.leader =
            it.leader.filter(|leader| it.isr.contains(leader)).or_else(|| it.isr.first().copied());
    }
}

pub(crate) fn reassign(partition: &mut Partition, to: &[NodeId]) {
    partition.adding =
        to.iter().copied().filter(|id| partition.original().all(|old| old != *id)).collect();
    partition.removing = partition.replicas.iter().copied().filter(|id| !to.contains(id)).collect();
    partition.replicas = [to, &partition.removing].concat();
}

/// Completes a partition's moves. A new replica starts on the first disk, whatever was planned.
pub(crate) fn complete(it: &mut Partition) {
    let (bytes, logs) = (it.bytes(), it.logs.clone());
    it.replicas = it.target().collect();
    it.isr.append(&mut it.adding);
    it.isr.retain(|id| it.replicas.contains(id));
    it.removing.clear();
    it.leader = it.leader.filter(|id| it.isr.contains(id)).or_else(|| it.isr.first().copied());
    let disk = |id| logs.iter().rfind(|log| log.broker == id).map_or(0, |log| log.disk);
    it.logs = it.replicas.iter().map(|id| ReplicaLog::new(*id, disk(*id), bytes)).collect();
}

pub(crate) fn perform(cluster: &mut Cluster, actions: &Actions) {
    for (name, placement) in &actions.place {
        let partition = cluster.partitions.get_mut(name).unwrap();
        if partition.replicas.contains(&placement.broker) {
            let mut log = ReplicaLog::new(placement.broker, placement.path.parse().unwrap(), 0);
            log.is_future = true;
            partition.logs.push(log);
        }
    }
    for (name, to) in &actions.reassign {
        reassign(cluster.partitions.get_mut(name).unwrap(), to);
    }
    for name in &actions.elect {
        let partition = cluster.partitions.get_mut(name).unwrap();
        partition.leader = partition.replicas.first().copied();
    }
}

pub(crate) fn execute(cluster: &mut Cluster, plan: &Plan) {
    let mut scheduler = Scheduler::new(plan.moves.clone(), None);
    for second in 0..6 {
        let actions = scheduler.step(at(second), cluster);
        perform(cluster, &actions);
        cluster.partitions.values_mut().for_each(complete);
    }
    assert_eq!(scheduler.progress().done, plan.moves.len());
}
