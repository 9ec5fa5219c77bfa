//! Log directories, topic management and the defaults for topic configs.
//!
//! Data only: names, types, defaults and bounds match Apache Kafka 4.4; descriptions and support status are Ottla's.

use crate::key::{Check, Key, boolean, class, double, int, list, long, string};

#[rustfmt::skip] // keep one entry per key
pub(super) const KEYS: &[Key] = &[
    list("log.dir").default_to("/tmp/kafka-logs").list_of(&[], false).high_importance()
        .doc("The directories in which log data is stored, used if log.dirs is not set."),
    list("log.dirs").default_null().list_of(&[], false).high_importance()
        .doc("A comma-separated list of the directories in which log data is stored."),
    list("cordoned.log.dirs").default_to("").list_of(&[], true).per_broker()
        .doc("The log directories in which no new partitions are placed: entries of log.dirs, or * for all of them."),
    long("log.dir.failure.timeout.ms").default_to("30000").at_least(1).low_importance()
        .doc("The time a broker keeps trying to report a failed log directory to the controller before it shuts down."),
    int("num.recovery.threads.per.data.dir").default_to("2").at_least(1).high_importance().cluster_wide()
        .doc("The number of threads per log directory for recovery at startup and for shutdown. An update may at most \
             halve or double it."),
    int("num.replica.alter.log.dirs.threads").default_null().high_importance()
        .no_effect("a single thread moves all replicas, throttled by replica.alter.log.dirs.io.max.bytes.per.second")
        .doc("The number of threads that move replicas between log directories. If not set, one per directory."),
    boolean("auto.create.topics.enable").default_to("true").high_importance()
        .doc("Whether a missing topic is created when a Metadata request names it and allows auto-creation."),
    boolean("delete.topic.enable").default_to("true").high_importance()
        .doc("Whether topics can be deleted."),
    int("num.partitions").default_to("1").at_least(1)
        .doc("The default number of partitions for a new topic. Set it on the controllers; a broker's value applies only to auto-creation."),
    int("default.replication.factor").default_to("1")
        .doc("The default replication factor for a new topic. Set it on the controllers; a broker's value applies only to auto-creation."),
    class("create.topic.policy.class.name").default_null().low_importance().unsupported("policy plug-ins")
        .doc("The Java class that validates topic creation requests."),
    class("alter.config.policy.class.name").default_null().low_importance().unsupported("policy plug-ins")
        .doc("The Java class that validates config changes."),
    int("message.max.bytes").default_to("1048588").at_least(0).high_importance().cluster_wide()
        .doc("The maximum size of a record batch, both as the producer sends it and after the broker recompresses it."),
    string("compression.type").default_to("producer").one_of(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]).high_importance().cluster_wide()
        .doc("The compression codec for stored batches. The value `producer` retains the codec that the producer used."),
    int("compression.gzip.level").default_to("-1").check(Check::GzipLevel).cluster_wide()
        .doc("The level at which compression.type=gzip compresses produced batches that are not already gzip; -1 uses \
             the library default."),
    int("compression.lz4.level").default_to("9").between(1, 17).cluster_wide()
        .no_effect("lz4 always uses its fast compression level")
        .doc("The lz4 level used when the broker compresses batches."),
    int("compression.zstd.level").default_to("3").between(-131_072, 22).cluster_wide()
        .doc("The level at which compression.type=zstd compresses produced batches that are not already zstd."),
    int("log.segment.bytes").default_to("1073741824").at_least(1_048_576).high_importance().cluster_wide()
        .doc("The maximum size of a log segment file. A larger record batch is rejected."),
    long("log.roll.ms").default_null().high_importance().cluster_wide()
        .doc("The span of record timestamps in a segment above which a new one is rolled (minimum 1). If not set, \
             log.roll.hours is used."),
    int("log.roll.hours").default_to("168").at_least(1).high_importance()
        .doc("The segment roll time in hours, used if log.roll.ms is not set."),
    long("log.roll.jitter.ms").default_null().high_importance().cluster_wide()
        .doc("The maximum random jitter subtracted from the segment roll time (minimum 0). If not set, \
             log.roll.jitter.hours is used."),
    int("log.roll.jitter.hours").default_to("0").at_least(0).high_importance()
        .doc("The maximum segment roll jitter in hours, used if log.roll.jitter.ms is not set."),
    long("log.retention.ms").default_null().high_importance().cluster_wide()
        .doc("How long the delete policy keeps a segment after its newest record; -1 means no limit, and 0 is \
             invalid."),
    int("log.retention.minutes").default_null().high_importance()
        .doc("The log retention time in minutes, used if log.retention.ms is not set."),
    int("log.retention.hours").default_to("168").high_importance()
        .doc("The log retention time in hours, used if neither log.retention.ms nor log.retention.minutes is set."),
    long("log.retention.bytes").default_to("-1").high_importance().cluster_wide()
        .doc("The partition size to retain: the delete policy removes old segments while at least this much remains; \
             -1 means no limit."),
    long("log.retention.check.interval.ms").default_to("300000").at_least(1)
        .doc("The interval between checks for segments that are eligible for deletion and for expired producer ids."),
    list("log.cleanup.policy").default_to("delete").list_of(&["compact", "delete"], true).cluster_wide()
        .doc("The cleanup policy for old segments: delete, compact or both. An empty list disables retention and \
             compaction."),
    int("log.index.size.max.bytes").default_to("10485760").at_least(4).cluster_wide()
        .doc("The size of a segment's offset index or time index at which a new segment is rolled."),
    int("log.index.interval.bytes").default_to("4096").at_least(0).cluster_wide()
        .doc("The minimum number of bytes of records between index entries."),
    long("log.flush.interval.messages").default_to("9223372036854775807").at_least(1).high_importance().cluster_wide()
        .doc("With ottla.durability=os, the number of records appended to a partition before it is fsynced."),
    long("log.flush.interval.ms").default_null().high_importance().cluster_wide()
        .doc("With ottla.durability=os, how long records may stay unflushed. The limit is checked every second."),
    long("log.flush.scheduler.interval.ms").default_to("9223372036854775807").high_importance()
        .doc("The fallback for log.flush.interval.ms. The broker always checks for logs to flush once per second."),
    int("log.flush.offset.checkpoint.interval.ms").default_to("60000").at_least(0).high_importance()
        .doc("The interval at which each log directory's recovery points and log start offsets are checkpointed."),
    int("log.flush.start.offset.checkpoint.interval.ms").default_to("60000").at_least(0).high_importance()
        .no_effect("log start offsets are checkpointed with the recovery points; see log.flush.offset.checkpoint.interval.ms")
        .doc("The interval at which each log directory's log start offsets are checkpointed."),
    long("log.segment.delete.delay.ms").default_to("60000").at_least(0).high_importance().cluster_wide()
        .doc("The time a deleted segment or partition directory remains on disk. A full disk ends the delay early."),
    boolean("log.preallocate").default_to("false").cluster_wide()
        .doc("Whether to zero-fill segments ahead of appends, 1 MiB at a time. This makes fsync cheaper but \
             can double the bytes written."),
    long("log.initial.task.delay.ms").default_to("30000").at_least(0).low_importance().internal()
        .doc("The delay after startup before the retention check and the recovery point checkpoint first run."),
    string("log.message.timestamp.type").default_to("CreateTime").one_of(&["CreateTime", "LogAppendTime"]).cluster_wide()
        .doc("Whether a record's timestamp is the producer's create time or the broker's log append time."),
    long("log.message.timestamp.before.max.ms").default_to("9223372036854775807").at_least(0).cluster_wide()
        .doc("The maximum amount by which a CreateTime timestamp may be earlier than the broker's clock."),
    long("log.message.timestamp.after.max.ms").default_to("3600000").at_least(0).cluster_wide()
        .doc("The maximum amount by which a CreateTime timestamp may be later than the broker's clock."),
    int("min.insync.replicas").default_to("1").at_least(1).high_importance().cluster_wide()
        .doc("The minimum ISR size for acks=all writes to succeed and the high watermark to advance. It is capped at \
             the replication factor."),
    boolean("unclean.leader.election.enable").default_to("false").high_importance().cluster_wide()
        .doc("Whether to elect an out-of-sync replica, risking data loss, instead of waiting for offline replicas \
             that may have more records."),
    boolean("log.cleaner.enable").default_to("true")
        .doc("Whether the log cleaner runs. If false, topics with cleanup.policy=compact grow without bound."),
    int("log.cleaner.threads").default_to("1").at_least(0).cluster_wide()
        .doc("The maximum number of log cleaner threads. A dynamic update may at most halve or double the number."),
    long("log.cleaner.dedupe.buffer.size").default_to("134217728").cluster_wide()
        .doc("The maximum memory for key deduplication across all log cleaner threads. It must exceed 1 MiB per \
             thread."),
    int("log.cleaner.io.buffer.size").default_to("524288").at_least(0).cluster_wide()
        .doc("The total memory for I/O buffers across all log cleaner threads."),
    double("log.cleaner.io.buffer.load.factor").default_to("0.9").cluster_wide()
        .doc("The maximum load factor of the log cleaner's deduplication buffer."),
    double("log.cleaner.io.max.bytes.per.second").default_to("1.7976931348623157E308").cluster_wide()
        .doc("The maximum number of bytes per second that the log cleaner reads and writes."),
    long("log.cleaner.backoff.ms").default_to("15000").at_least(0).cluster_wide()
        .doc("The interval at which an idle log cleaner checks for logs to compact."),
    long("log.cleaner.delete.retention.ms").default_to("86400000").at_least(0).cluster_wide()
        .doc("How long after its first compaction a tombstone expires. The next compaction of the log then removes \
             it."),
    double("log.cleaner.min.cleanable.ratio").default_to("0.5").between_floats(0.0, 1.0).cluster_wide()
        .doc("The ratio of uncompacted bytes to total bytes, in the segments that can be compacted, above which \
             compaction is due."),
    long("log.cleaner.min.compaction.lag.ms").default_to("0").at_least(0).cluster_wide()
        .doc("The minimum age of a record before compaction may remove it. The value must not exceed \
             log.cleaner.max.compaction.lag.ms."),
    long("log.cleaner.max.compaction.lag.ms").default_to("9223372036854775807").at_least(1).cluster_wide()
        .doc("The age of a closed, uncompacted segment's first batch at which compaction is due. In a compacted \
             topic, it caps segment.ms."),
    int("max.decompressed.message.bytes").default_to("2147483639").between(1, 2_147_483_639).cluster_wide()
        .not_implemented("a size limit per decompressed record")
        .doc("The maximum size of one record after decompression."),
    long("log.remote.copy.lag.bytes").default_to("-1").at_least(-1).cluster_wide()
        .doc("How much newer data a closed segment waits for before it is uploaded."),
    long("log.remote.copy.lag.ms").default_to("0").at_least(-1).cluster_wide()
        .doc("How long a closed segment waits before it is uploaded."),
    long("log.local.retention.ms").default_to("-2").at_least(-2).cluster_wide()
        .doc("How long the local copy of a tiered segment is retained; -2 uses the topic's retention time."),
    long("log.local.retention.bytes").default_to("-2").at_least(-2).cluster_wide()
        .doc("The local size of a tiered partition above which local segments are deleted; -2 uses retention.bytes."),
    int("producer.id.expiration.ms").default_to("86400000").at_least(1).low_importance().cluster_wide()
        .doc("How long after a producer's last record timestamp a partition forgets its id, unless it has an open \
             transaction."),
    int("producer.id.expiration.check.interval.ms").default_to("600000").at_least(1).low_importance().internal()
        .no_effect("producer ids are expired during the retention check; see log.retention.check.interval.ms")
        .doc("The interval between checks for expired producer ids."),
];
