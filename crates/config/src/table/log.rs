//! Log directories, topic management and the defaults for topic configs.
//!
//! Data only: names, types, defaults and bounds match Apache Kafka 4.3; descriptions and support status are Ottla's.

use crate::key::{Check, Key, boolean, class, double, int, list, long, string};

#[rustfmt::skip] // keep one entry per key
pub(super) const KEYS: &[Key] = &[
    list("log.dir").or("/tmp/kafka-logs").list(&[], false).high()
        .doc("The directories in which log data is stored, used if log.dirs is not set."),
    list("log.dirs").null().list(&[], false).high()
        .doc("A comma-separated list of the directories in which log data is stored."),
    list("cordoned.log.dirs").or("").list(&[], true).per_broker()
        .doc("The log directories in which no new partitions are placed: entries of log.dirs, or * for all of them."),
    long("log.dir.failure.timeout.ms").or("30000").at_least(1).low()
        .doc("The time a broker keeps trying to report a failed log directory to the controller before it shuts down."),
    int("num.recovery.threads.per.data.dir").or("2").at_least(1).high().cluster_wide()
        .doc("The number of threads per log directory that recover logs at startup. A dynamic update may at most halve \
             or double the number."),
    int("num.replica.alter.log.dirs.threads").null().high()
        .no_effect("a single thread moves replicas one at a time, throttled by replica.alter.log.dirs.io.max.bytes.per.second")
        .doc("The number of threads that move replicas between log directories. If not set, one per directory."),
    boolean("auto.create.topics.enable").or("true").high()
        .doc("Whether a topic is created automatically when a client requests one that does not exist."),
    boolean("delete.topic.enable").or("true").high()
        .doc("Whether topics can be deleted."),
    int("num.partitions").or("1").at_least(1)
        .doc("The default number of partitions for a new topic."),
    int("default.replication.factor").or("1")
        .doc("The default replication factor for a new topic."),
    class("create.topic.policy.class.name").null().low().unsupported("policy plug-ins")
        .doc("The Java class that validates topic creation requests."),
    class("alter.config.policy.class.name").null().low().unsupported("policy plug-ins")
        .doc("The Java class that validates config changes."),
    int("message.max.bytes").or("1048588").at_least(0).high().cluster_wide()
        .doc("The maximum size of a record batch, after compression, that the broker accepts."),
    string("compression.type").or("producer").one_of(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]).high().cluster_wide()
        .doc("The compression codec for stored batches; producer retains the codec that the producer used."),
    int("compression.gzip.level").or("-1").check(Check::GzipLevel).cluster_wide()
        .doc("The gzip level used when the broker compresses batches; -1 uses the library default."),
    int("compression.lz4.level").or("9").between(1, 17).cluster_wide()
        .no_effect("lz4 always uses its fast compression level")
        .doc("The lz4 level used when the broker compresses batches."),
    int("compression.zstd.level").or("3").between(-131_072, 22).cluster_wide()
        .doc("The zstd level used when the broker compresses batches."),
    int("log.segment.bytes").or("1073741824").at_least(1_048_576).high().cluster_wide()
        .doc("The maximum size of a log segment file. A larger record batch is rejected."),
    long("log.roll.ms").null().high().cluster_wide()
        .doc("The age of the active segment after which the next append rolls a new one (minimum 1). If not set, \
             log.roll.hours is used."),
    int("log.roll.hours").or("168").at_least(1).high()
        .doc("The age of the active segment, in hours, after which a new one is rolled, if log.roll.ms is not set."),
    long("log.roll.jitter.ms").null().high().cluster_wide()
        .doc("The maximum random jitter subtracted from log.roll.ms. It must not be negative. If not set, \
             log.roll.jitter.hours is used."),
    int("log.roll.jitter.hours").or("0").at_least(0).high()
        .doc("The maximum random jitter, in hours, subtracted from the segment roll time."),
    long("log.retention.ms").null().high().cluster_wide()
        .doc("How long the delete policy keeps a segment; -1 means no limit, and 0 is invalid. If not set, \
             log.retention.minutes is used."),
    int("log.retention.minutes").null().high()
        .doc("The log retention time in minutes, used if log.retention.ms is not set."),
    int("log.retention.hours").or("168").high()
        .doc("The log retention time in hours, used if neither log.retention.ms nor log.retention.minutes is set."),
    long("log.retention.bytes").or("-1").high().cluster_wide()
        .doc("The size a partition may reach before the delete policy removes whole old segments; -1 means no limit."),
    long("log.retention.check.interval.ms").or("300000").at_least(1)
        .doc("The interval between checks for segments that are eligible for deletion."),
    list("log.cleanup.policy").or("delete").list(&["compact", "delete"], true).cluster_wide()
        .doc("The cleanup policy for old segments: delete, compact or both. An empty list disables cleanup."),
    int("log.index.size.max.bytes").or("10485760").at_least(4).cluster_wide()
        .doc("The maximum size of a segment's offset index and of its time index. A full index rolls the segment."),
    int("log.index.interval.bytes").or("4096").at_least(0).cluster_wide()
        .doc("The number of bytes of records appended between index entries."),
    long("log.flush.interval.messages").or("9223372036854775807").at_least(1).high().cluster_wide()
        .doc("With ottla.durability=os, the number of records appended to a partition before it is fsynced."),
    long("log.flush.interval.ms").null().high().cluster_wide()
        .doc("With ottla.durability=os, how long records may stay unflushed. The limit is checked every second."),
    long("log.flush.scheduler.interval.ms").or("9223372036854775807").high()
        .doc("The fallback for log.flush.interval.ms. The broker always checks for logs to flush once per second."),
    int("log.flush.offset.checkpoint.interval.ms").or("60000").at_least(0).high()
        .doc("The interval at which each log directory's recovery points are checkpointed."),
    int("log.flush.start.offset.checkpoint.interval.ms").or("60000").at_least(0).high()
        .no_effect("log start offsets are checkpointed with the recovery points; see log.flush.offset.checkpoint.interval.ms")
        .doc("The interval at which each log directory's log start offsets are checkpointed."),
    long("log.segment.delete.delay.ms").or("60000").at_least(0).high().cluster_wide()
        .doc("The time a deleted segment remains on disk, with the .deleted suffix, before its files are removed."),
    boolean("log.preallocate").or("false").cluster_wide()
        .doc("Whether to zero-fill segments ahead of appends, 1 MiB at a time. This makes fsync cheaper but \
             doubles the bytes written."),
    long("log.initial.task.delay.ms").or("30000").at_least(0).low().internal()
        .doc("The delay after startup before the retention check and the recovery point checkpoint first run."),
    string("log.message.timestamp.type").or("CreateTime").one_of(&["CreateTime", "LogAppendTime"]).cluster_wide()
        .doc("Whether a record's timestamp is the producer's create time or the broker's log append time."),
    long("log.message.timestamp.before.max.ms").or("9223372036854775807").at_least(0).cluster_wide()
        .doc("The maximum amount by which a CreateTime timestamp may be earlier than the broker's clock."),
    long("log.message.timestamp.after.max.ms").or("3600000").at_least(0).cluster_wide()
        .doc("The maximum amount by which a CreateTime timestamp may be later than the broker's clock."),
    int("min.insync.replicas").or("1").at_least(1).high().cluster_wide()
        .doc("The minimum ISR size for a write with acks=all to succeed. It is capped at the replication factor."),
    boolean("unclean.leader.election.enable").or("false").high().cluster_wide()
        .doc("Whether an out-of-sync replica may become leader when no in-sync replica is left, risking data loss."),
    boolean("log.cleaner.enable").or("true")
        .doc("Whether the log cleaner runs. If false, topics with cleanup.policy=compact grow without bound."),
    int("log.cleaner.threads").or("1").at_least(0).cluster_wide()
        .doc("The maximum number of log cleaner threads. A dynamic update may at most halve or double the number."),
    long("log.cleaner.dedupe.buffer.size").or("134217728").cluster_wide()
        .doc("The total memory for key deduplication across all log cleaner threads. It must exceed 1 MiB per thread."),
    int("log.cleaner.io.buffer.size").or("524288").at_least(0).cluster_wide()
        .doc("The total memory for I/O buffers across all log cleaner threads."),
    double("log.cleaner.io.buffer.load.factor").or("0.9").cluster_wide()
        .doc("The maximum load factor of the log cleaner's deduplication buffer."),
    double("log.cleaner.io.max.bytes.per.second").or("1.7976931348623157E308").cluster_wide()
        .doc("The maximum number of bytes per second that the log cleaner reads and writes."),
    long("log.cleaner.backoff.ms").or("15000").at_least(0).cluster_wide()
        .doc("The interval between checks for logs to compact."),
    long("log.cleaner.delete.retention.ms").or("86400000").at_least(0).cluster_wide()
        .doc("How long tombstones are retained after they are first compacted."),
    double("log.cleaner.min.cleanable.ratio").or("0.5").between_f(0.0, 1.0).cluster_wide()
        .doc("The ratio of uncompacted bytes to total bytes above which a log becomes eligible for compaction."),
    long("log.cleaner.min.compaction.lag.ms").or("0").at_least(0).cluster_wide()
        .doc("The minimum age of a record before compaction may remove it. The value must not exceed \
             log.cleaner.max.compaction.lag.ms."),
    long("log.cleaner.max.compaction.lag.ms").or("9223372036854775807").at_least(1).cluster_wide()
        .doc("The age of an uncompacted record at which its log becomes eligible for compaction, regardless of the \
             cleanable ratio."),
    long("log.local.retention.ms").or("-2").at_least(-2).cluster_wide().not_implemented("tiered storage")
        .doc("How long the local copy of a tiered segment is retained; -2 uses the topic's retention time."),
    long("log.local.retention.bytes").or("-2").at_least(-2).cluster_wide().not_implemented("tiered storage")
        .doc("The local size of a tiered partition above which local segments are deleted; -2 uses retention.bytes."),
    int("producer.id.expiration.ms").or("86400000").at_least(1).low().cluster_wide()
        .doc("The idle time after which a partition forgets a producer id, unless it has an open transaction."),
    int("producer.id.expiration.check.interval.ms").or("600000").at_least(1).low().internal()
        .no_effect("producer ids are expired during the retention check; see log.retention.check.interval.ms")
        .doc("The interval between checks for expired producer ids."),
];
