//! Topic configs, each with the broker keys that provide its default.
//!
//! Data only: names, types, defaults and bounds match Apache Kafka 4.4; descriptions and support status are Ottla's.

use crate::key::{Check, Key, boolean, double, hours, int, list, long, minutes, same_unit, string};
use crate::schema_validation::STRATEGY_NAMES;

#[rustfmt::skip] // keep one entry per key
pub(super) const KEYS: &[Key] = &[
    list("cleanup.policy").default_to("delete").list_of(&["compact", "delete"], true)
        .inherits_from(&[same_unit("log.cleanup.policy")])
        .doc("The cleanup policy for old segments: delete, compact or both. An empty list disables retention and \
             compaction."),
    int("compression.gzip.level").default_to("-1").check(Check::GzipLevel)
        .inherits_from(&[same_unit("compression.gzip.level")])
        .doc("The level at which compression.type=gzip compresses produced batches that are not already gzip; -1 uses \
             the library default."),
    int("compression.lz4.level").default_to("9").between(1, 17).inherits_from(&[same_unit("compression.lz4.level")])
        .no_effect("lz4 always uses its fast compression level")
        .doc("The lz4 level used when the broker compresses batches."),
    string("compression.type").default_to("producer").one_of(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"])
        .inherits_from(&[same_unit("compression.type")])
        .doc("The compression codec for stored batches. The value `producer` retains the codec that the producer used."),
    int("compression.zstd.level").default_to("3").between(-131_072, 22)
        .inherits_from(&[same_unit("compression.zstd.level")])
        .doc("The level at which compression.type=zstd compresses produced batches that are not already zstd."),
    boolean("confluent.key.schema.validation").default_to("false").internal()
        .doc("Whether produced keys must have the id of a schema that is registered under the topic's subject."),
    string("confluent.key.subject.name.strategy").default_to("TopicNameStrategy").one_of(STRATEGY_NAMES).internal()
        .doc("How the subject of a validated key follows from the topic and the schema."),
    boolean("confluent.value.schema.validation").default_to("false").internal()
        .doc("Whether produced values must have the id of a schema that is registered under the topic's subject."),
    string("confluent.value.subject.name.strategy").default_to("TopicNameStrategy").one_of(STRATEGY_NAMES).internal()
        .doc("How the subject of a validated value follows from the topic and the schema."),
    long("delete.retention.ms").default_to("86400000").at_least(0)
        .inherits_from(&[same_unit("log.cleaner.delete.retention.ms")])
        .doc("How long after its first compaction a tombstone expires. The next compaction of the log then removes \
             it."),
    boolean("errors.deadletterqueue.group.enable").default_to("false")
        .doc("Whether share groups may use this topic as their dead letter topic."),
    long("file.delete.delay.ms").default_to("60000").at_least(0)
        .inherits_from(&[same_unit("log.segment.delete.delay.ms")])
        .doc("The time a deleted segment remains on disk, with the .deleted suffix. A full disk ends the delay early."),
    long("flush.messages").default_to("9223372036854775807").at_least(1)
        .inherits_from(&[same_unit("log.flush.interval.messages")])
        .doc("With ottla.durability=os, the number of records appended to a partition before it is fsynced."),
    long("flush.ms").default_to("9223372036854775807").at_least(0)
        .inherits_from(&[same_unit("log.flush.interval.ms"), same_unit("log.flush.scheduler.interval.ms")])
        .doc("With ottla.durability=os, how long records may stay unflushed. The limit is checked every second."),
    list("follower.replication.throttled.replicas").default_to("").check(Check::ThrottledReplicas)
        .doc("The replicas that follower.replication.throttled.rate limits while they are out of sync."),
    int("index.interval.bytes").default_to("4096").at_least(0).inherits_from(&[same_unit("log.index.interval.bytes")])
        .doc("The minimum number of bytes of records between index entries."),
    int("internal.segment.bytes").default_null().internal()
        .doc("For testing only. If set, it is used instead of segment.bytes and may be smaller than 1 MiB."),
    list("leader.replication.throttled.replicas").default_to("").check(Check::ThrottledReplicas)
        .doc("The leader replicas that leader.replication.throttled.rate limits when they serve out-of-sync \
             followers."),
    long("local.retention.bytes").default_to("-2").at_least(-2)
        .inherits_from(&[same_unit("log.local.retention.bytes")])
        .doc("The maximum local size of a tiered partition before local segments are deleted; -2 uses retention.bytes."),
    long("local.retention.ms").default_to("-2").at_least(-2).inherits_from(&[same_unit("log.local.retention.ms")])
        .doc("How long the local copy of a tiered segment is retained; -2 uses retention.ms."),
    long("max.compaction.lag.ms").default_to("9223372036854775807").at_least(1)
        .inherits_from(&[same_unit("log.cleaner.max.compaction.lag.ms")])
        .doc("The age of a closed, uncompacted segment's first batch at which compaction is due. In a compacted \
             topic, it caps segment.ms."),
    int("max.decompressed.message.bytes").default_to("2147483639").between(1, 2_147_483_639)
        .inherits_from(&[same_unit("max.decompressed.message.bytes")])
        .not_implemented("a size limit per decompressed record")
        .doc("The maximum size of one record after decompression."),
    int("max.message.bytes").default_to("1048588").at_least(0).inherits_from(&[same_unit("message.max.bytes")])
        .doc("The maximum size of a record batch, both as the producer sends it and after the broker recompresses it."),
    long("message.timestamp.after.max.ms").default_to("3600000").at_least(0)
        .inherits_from(&[same_unit("log.message.timestamp.after.max.ms")])
        .doc("The maximum amount by which a CreateTime timestamp may be later than the broker's clock."),
    long("message.timestamp.before.max.ms").default_to("9223372036854775807").at_least(0)
        .inherits_from(&[same_unit("log.message.timestamp.before.max.ms")])
        .doc("The maximum amount by which a CreateTime timestamp may be earlier than the broker's clock."),
    string("message.timestamp.type").default_to("CreateTime").one_of(&["CreateTime", "LogAppendTime"])
        .inherits_from(&[same_unit("log.message.timestamp.type")])
        .doc("Whether a record's timestamp is the producer's create time or the broker's log append time."),
    double("min.cleanable.dirty.ratio").default_to("0.5").between_floats(0.0, 1.0)
        .inherits_from(&[same_unit("log.cleaner.min.cleanable.ratio")])
        .doc("The ratio of uncompacted bytes to total bytes, in the segments that can be compacted, above which \
             compaction is due."),
    long("min.compaction.lag.ms").default_to("0").at_least(0)
        .inherits_from(&[same_unit("log.cleaner.min.compaction.lag.ms")])
        .doc("The minimum age of a record before compaction may remove it. Must not exceed max.compaction.lag.ms."),
    int("min.insync.replicas").default_to("1").at_least(1).inherits_from(&[same_unit("min.insync.replicas")])
        .doc("The minimum ISR size for acks=all writes to succeed and the high watermark to advance. It is capped at \
             the replication factor."),
    string("ottla.durability").default_to("fsync").one_of(&["fsync", "os"])
        .inherits_from(&[same_unit("ottla.durability")])
        .doc("When an acks=all write is acknowledged: once it is on disk (fsync), or once it is in the page cache, as \
             in Kafka (os)."),
    string("ottla.mirror.copied.configs").default_null().internal()
        .doc("Set by a mirror: the values that it has last copied from the source. Any other value is the operator's."),
    string("ottla.mirror.cut").default_null().internal()
        .doc("Set by `ottla mirror resync` and `reverse`: the offsets from which replicas discard their older records."),
    int("ottla.mirror.gap").default_to("0").between(0, 1_000_000_000).internal()
        .doc("Set by `ottla mirror failover --gap`: the number of offsets that each partition skips."),
    boolean("ottla.mirror.hold").default_to("false").internal()
        .doc("Set by `ottla mirror promote --hold`: whether producers get a retriable error until the promotion."),
    int("ottla.mirror.own.epoch").default_null().internal()
        .doc("Set by the controller when a mirror is promoted: the first leader epoch with this cluster's own records."),
    boolean("ottla.mirror.paused").default_to("false").internal()
        .doc("Set by `ottla mirror pause --topic`: whether the topic's records are not copied for now."),
    string("ottla.mirror.promoted").default_null().internal()
        .doc("Set by the controller when a mirror is promoted: the mirror, the topic's id on the source, and the time."),
    string("ottla.mirror.source").default_null().internal()
        .doc("Set by a mirror: its name and the topic's id on the source. Until it is removed, the topic is read-only."),
    boolean("ottla.schema.registry.managed").default_to("false").internal()
        .doc("Set on _schemas by the schema registry or `ottla schema take-over`: only this cluster's registry writes it."),
    boolean("ottla.schema.registry.restoring").default_to("false").internal()
        .doc("Set on _schemas until `ottla tier restore` has written all its records. It prevents a takeover."),
    string("ottla.schema.validation.action").default_to("reject").one_of(&["reject", "count"]).internal()
        .doc("Whether a batch with a record that fails schema validation is rejected, or the record is only counted."),
    string("ottla.schema.validation.level").default_to("id").one_of(&["id", "payload"]).internal()
        .doc("Whether schema validation checks only the schema id, or also that the payload matches that schema."),
    string("ottla.tier.source").default_null().internal()
        .doc("Set by `ottla tier restore`: the directories in the bucket from which this read-only topic imports segments."),
    boolean("preallocate").default_to("false").inherits_from(&[same_unit("log.preallocate")])
        .doc("Whether to zero-fill segments ahead of appends, 1 MiB at a time. This makes fsync cheaper but can \
             double the bytes written."),
    boolean("redpanda.key.schema.id.validation").default_to("false").internal()
        .doc("A synonym of confluent.key.schema.validation."),
    string("redpanda.key.subject.name.strategy").default_to("TopicNameStrategy").one_of(STRATEGY_NAMES).internal()
        .doc("A synonym of confluent.key.subject.name.strategy."),
    boolean("redpanda.value.schema.id.validation").default_to("false").internal()
        .doc("A synonym of confluent.value.schema.validation."),
    string("redpanda.value.subject.name.strategy").default_to("TopicNameStrategy").one_of(STRATEGY_NAMES).internal()
        .doc("A synonym of confluent.value.subject.name.strategy."),
    long("remote.copy.lag.bytes").default_to("-1").at_least(-1).inherits_from(&[same_unit("log.remote.copy.lag.bytes")])
        .doc("The newer bytes at which a segment is copied, even before remote.copy.lag.ms; -1 uses local.retention.bytes."),
    long("remote.copy.lag.ms").default_to("0").at_least(-1).inherits_from(&[same_unit("log.remote.copy.lag.ms")])
        .doc("The time after its last write at which a closed segment is copied; -1 uses local.retention.ms."),
    boolean("remote.log.copy.disable").default_to("false")
        .doc("Whether to stop copying segments to remote storage."),
    boolean("remote.log.delete.on.disable").default_to("false")
        .doc("Must be true to disable remote.storage.enable, which deletes the remote segments of the topic."),
    boolean("remote.storage.enable").default_to("false")
        .doc("Whether closed segments are copied to remote storage, so that they can leave the local disk."),
    long("retention.bytes").default_to("-1").inherits_from(&[same_unit("log.retention.bytes")])
        .doc("The partition size to retain: the delete policy removes old segments while at least this much remains; \
             -1 means no limit."),
    long("retention.ms").default_to("604800000").at_least(-1)
        .inherits_from(&[same_unit("log.retention.ms"), minutes("log.retention.minutes"), hours("log.retention.hours")])
        .doc("If cleanup.policy includes delete, how long a segment is kept after its newest record; -1 is no limit."),
    int("segment.bytes").default_to("1073741824").at_least(1_048_576).inherits_from(&[same_unit("log.segment.bytes")])
        .doc("The maximum size of a log segment file. A larger record batch is rejected."),
    int("segment.index.bytes").default_to("10485760").at_least(4)
        .inherits_from(&[same_unit("log.index.size.max.bytes")])
        .doc("The size of a segment's offset index or time index at which a new segment is rolled."),
    long("segment.jitter.ms").default_to("0").at_least(0)
        .inherits_from(&[same_unit("log.roll.jitter.ms"), hours("log.roll.jitter.hours")])
        .doc("The maximum random jitter subtracted from segment.ms to stagger segment rolls across partitions."),
    long("segment.ms").default_to("604800000").at_least(1)
        .inherits_from(&[same_unit("log.roll.ms"), hours("log.roll.hours")])
        .doc("The span of record timestamps in a segment above which a new one is rolled."),
    boolean("unclean.leader.election.enable").default_to("false")
        .inherits_from(&[same_unit("unclean.leader.election.enable")])
        .doc("Whether to elect an out-of-sync replica, risking data loss, instead of waiting for offline replicas \
             that may have more records."),
];
