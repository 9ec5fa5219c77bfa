//! Benchmarks of replica placement: 100 brokers with two disks each, three replicas, and skewed partition sizes.

#![allow(clippy::unwrap_used, reason = "a benchmark should panic if its setup fails")]
#![allow(missing_docs, reason = "criterion's macros generate public items")]

use criterion::{Criterion, SamplingMode, Throughput, criterion_group, criterion_main};
use ottla_planner::{Broker, Cluster, Disk, Goal, Partition, ReplicaLog, plan};
use ottla_testkit::Random;
use ottla_types::{NodeId, PartitionIndex, TopicName, TopicPartition};

const BROKERS: u32 = 100;
const RACKS: u32 = 3;

/// The replicas are on the first `used` brokers. Partitions on the first ten are `hot` times as large.
fn cluster(partitions: u32, topic_size: u32, used: u32, hot: u64) -> Cluster {
    let (mut cluster, mut random) = (Cluster::default(), Random::new(1));
    for id in 0..BROKERS {
        let mut broker = Broker::default();
        broker.rack = Some((id % RACKS).to_string());
        broker.disks = ["a", "b"].map(|path| Disk::new(path, 1 << 55, 1 << 54)).to_vec();
        cluster.brokers.insert(NodeId(id), broker);
    }
    let racks = Vec::from_iter(
        (0..RACKS).map(|rack| Vec::from_iter((0..used).filter(|id| id % RACKS == rack))),
    );
    for topic in 0..partitions / topic_size {
        let topic = TopicName::parse(&format!("topic-{topic:07}")).unwrap();
        for index in 0..topic_size {
            let mut replicas =
                Vec::from_iter(racks.iter().map(|rack| NodeId(*random.choose(rack))));
            random.shuffle(&mut replicas);
            let scale = if replicas.iter().any(|id| id.0 < 10) { hot } else { 1 };
            let bytes = scale * (random.below(1 << 26) << random.below(10));
            let mut partition = Partition::new(replicas);
            partition.logs = partition
                .replicas
                .iter()
                .map(|id| ReplicaLog::new(*id, random.index(2), bytes))
                .collect();
            cluster
                .partitions
                .insert(TopicPartition::new(topic.clone(), PartitionIndex(index)), partition);
        }
    }
    cluster
}

fn bench_plans(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("plan");
    group.sample_size(10).sampling_mode(SamplingMode::Flat);
    let scenarios = [
        ("add 10 brokers", 100, 90, 1, Goal::Balance),
        ("add 50 brokers", 100, 50, 1, Goal::Balance),
        ("add 50 brokers, one topic per partition", 1, 50, 1, Goal::Balance),
        ("10 hot brokers", 100, BROKERS, 10, Goal::Balance),
        ("drain 50 brokers", 100, BROKERS, 1, Goal::Drain((50..BROKERS).map(NodeId).collect())),
    ];
    for (name, topic_size, used, hot, goal) in scenarios {
        for partitions in [100_000, 1_000_000] {
            let cluster = std::cell::LazyCell::new(|| cluster(partitions, topic_size, used, hot));
            group.throughput(Throughput::Elements(partitions.into()));
            group.bench_function(format!("{name}/{partitions}"), |bencher| {
                let cluster: &Cluster = &cluster;
                bencher.iter(|| plan(cluster, &goal));
            });
        }
    }
    group.finish();
}

criterion_group!(benches, bench_plans);
criterion_main!(benches);
