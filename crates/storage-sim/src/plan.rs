//! The run parameters that a seed determines up front: the cluster, its settings, and the operations and faults.
//!
//! Each run uses a random subset of the operations and faults. Each of them then occurs more often, so their
//! interactions are more likely to be exercised than if all were enabled.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_testkit::Random;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Operation {
    MoveReplica,
    Reassign,
    DeleteRecords,
    RecreateTopic,
    AddPartition,
    AlterConfig,
    ElectPreferred,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FaultKind {
    Kill,
    KillAll,
    PowerCut,
    PowerCutAll,
    CleanRestart,
    /// A broker cannot reach the controller or other brokers, but clients can still reach it.
    Isolate,
    FullDisk,
    /// File descriptors run out, either for a while or for a single call.
    NoDescriptors,
    /// One call fails with EIO.
    IoError,
    /// A partition's directory is removed from a stopped broker.
    RemoveDirectory,
    /// Another program removes a partition's oldest segments from a stopped broker, as Kafka's tiered storage does.
    OffloadSegments,
    ControllerFailover,
    /// The scrubber reports segments of a running broker as corrupt. Their bytes stay intact, so only the repair can
    /// lose records.
    ScrubFinding,
}

#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) brokers: u32,
    /// Number of log directories per broker, each on its own disk.
    pub(crate) directories: usize,
    pub(crate) disk_bytes: usize,
    pub(crate) block_bytes: usize,
    pub(crate) journal_bytes: usize,
    pub(crate) open_partitions_max: usize,
    pub(crate) sync_micros: u64,
    pub(crate) topics: usize,
    /// Duration of the stage with operations and faults.
    pub(crate) duration: Duration,
    /// Maximum pauses in milliseconds: between produce requests, between operations, and between faults.
    pub(crate) produce_millis: u64,
    pub(crate) operation_millis: u64,
    pub(crate) fault_millis: u64,
    /// One bit per two-second period; if it is set, every produce request in that period has a single partition.
    single_partition_periods: u64,
    pub(crate) operations: Vec<Operation>,
    pub(crate) faults: Vec<FaultKind>,
    /// Configs for every broker.
    pub(crate) settings: BTreeMap<String, String>,
}

impl Plan {
    pub(crate) fn generate(random: &mut Random) -> Self {
        use FaultKind::*;
        use Operation::*;
        let operations = [
            MoveReplica,
            Reassign,
            DeleteRecords,
            RecreateTopic,
            AddPartition,
            AlterConfig,
            ElectPreferred,
        ];
        let faults = [
            Kill,
            KillAll,
            PowerCut,
            PowerCutAll,
            CleanRestart,
            Isolate,
            FullDisk,
            NoDescriptors,
            IoError,
            RemoveDirectory,
            OffloadSegments,
            ControllerFailover,
            ScrubFinding,
        ];
        Self {
            brokers: *random.choose(&[1, 1, 2, 3, 3]),
            directories: *random.choose(&[1, 2, 2, 3]),
            disk_bytes: *random.choose(&[400 << 10, 1 << 20, 1 << 20]),
            block_bytes: *random.choose(&[64, 512, 1024]),
            journal_bytes: *random.choose(&[64 << 10, 256 << 10]),
            open_partitions_max: *random.choose(&[4, 100]),
            sync_micros: *random.choose(&[200, 3_000, 10_000]),
            topics: 1 + random.index(3),
            duration: Duration::from_secs(*random.choose(&[4, 10, 10, 20])),
            produce_millis: *random.choose(&[100, 300, 1_000]),
            operation_millis: *random.choose(&[300, 1_000, 4_000]),
            fault_millis: *random.choose(&[2_000, 5_000, 10_000]),
            single_partition_periods: if random.once_in(2) { random.next_u64() } else { 0 },
            operations: operations.into_iter().filter(|_| random.once_in(2)).collect(),
            faults: faults.into_iter().filter(|_| random.once_in(3)).collect(),
            settings: random_settings(random),
        }
    }

    /// Whether produce requests at `time` contain only one partition. Such requests rarely use the journal, so its old
    /// frames stay in place.
    pub(crate) fn is_single_partition_at(&self, time: Duration) -> bool {
        self.single_partition_periods >> (time.as_secs() / 2 % 64) & 1 == 1
    }

    /// Whether recovery may wrongly report a log as incomplete in this run: a power cut may leave a gap in unsynced
    /// records, and a crash may leave the checkpoint entries of a deleted log with the same name.
    pub(crate) fn may_report_false_data_loss(&self) -> bool {
        let deletes =
            |operation: &_| matches!(operation, Operation::RecreateTopic | Operation::Reassign);
        self.cuts_power() || self.operations.iter().any(deletes)
    }

    /// Whether machines may go down with unsynced data, so that all topics need `ottla.durability=fsync`.
    pub(crate) fn cuts_power(&self) -> bool {
        use FaultKind::{IoError, PowerCut, PowerCutAll};
        self.faults.iter().any(|fault| matches!(fault, PowerCut | PowerCutAll | IoError))
    }
}

fn random_settings(random: &mut Random) -> BTreeMap<String, String> {
    let choices: [(&str, &[&str]); 19] = [
        ("process.roles", &["broker"]),
        ("controller.listener.names", &["CONTROLLER"]),
        ("controller.quorum.voters", &["0@127.0.0.1:9093"]),
        ("listeners", &["PLAINTEXT://127.0.0.1:9092"]),
        ("metadata.log.dir", &["/metadata"]),
        ("log.initial.task.delay.ms", &["0"]),
        ("log.retention.check.interval.ms", &["1000", "1000", "300000"]),
        ("log.flush.offset.checkpoint.interval.ms", &["1000", "60000"]),
        ("replica.high.watermark.checkpoint.interval.ms", &["1000", "5000"]),
        ("log.segment.delete.delay.ms", &["0", "2000", "60000"]),
        ("log.cleaner.backoff.ms", &["1000"]),
        ("log.cleaner.threads", &["1", "2"]),
        ("log.cleaner.dedupe.buffer.size", &["4194304"]),
        ("log.cleaner.io.buffer.size", &["4096", "65536"]),
        ("log.cleaner.io.max.bytes.per.second", &["20000", "100000000"]),
        ("replica.alter.log.dirs.io.max.bytes.per.second", &["20000", "100000000"]),
        ("replica.lag.time.max.ms", &["2000"]),
        ("replica.fetch.wait.max.ms", &["250"]),
        ("ottla.scrub.interval.ms", &["5000", "86400000"]),
    ];
    choices.map(|(key, values)| (key.to_owned(), (*random.choose(values)).to_owned())).into()
}

/// Topic configs that are chosen at random when a topic is created, and altered later.
pub(crate) const TOPIC_CONFIGS: [(&str, &[&str]); 9] = [
    ("cleanup.policy", &["delete", "delete", "compact", "compact", "compact,delete"]),
    ("internal.segment.bytes", &["2000", "8000", "1000000"]),
    ("segment.ms", &["1500", "604800000"]),
    ("retention.ms", &["-1", "-1", "-1", "1000", "6000"]),
    ("retention.bytes", &["-1", "-1", "-1", "-1", "-1", "8000"]),
    ("min.cleanable.dirty.ratio", &["0.01", "0.5"]),
    ("index.interval.bytes", &["300", "4096"]),
    ("flush.messages", &["9223372036854775807", "9223372036854775807", "5"]),
    ("ottla.durability", &["fsync", "fsync", "os"]),
];
