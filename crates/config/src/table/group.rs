//! Group coordinator configs: groups, committed offsets and their internal topics.
//!
//! Data only: names, types, defaults and bounds match Apache Kafka 4.4; descriptions and support status are Ottla's.

use crate::key::{Key, boolean, class, int, list, long, short, string};

#[rustfmt::skip] // keep one entry per key
pub(super) const KEYS: &[Key] = &[
    list("group.coordinator.rebalance.protocols").default_to("classic,consumer,streams").list_of(&["consumer", "classic", "share", "streams"], false)
        .no_effect("all implemented group protocols are available, and feature flags enable them")
        .doc("The rebalance protocols that are enabled. The list must include classic."),
    int("group.coordinator.threads").default_to("4").at_least(1).high_importance()
        .no_effect("each request is handled on its connection's task")
        .doc("The number of group coordinator threads."),
    int("group.coordinator.background.threads").default_to("2").at_least(1).high_importance()
        .no_effect("background work runs on the async runtime")
        .doc("The number of threads for the group coordinator's background work."),
    int("group.coordinator.append.linger.ms").default_to("-1").at_least(-1)
        .no_effect("records are appended without a linger timer")
        .doc("How long the group coordinator waits to batch records before a write; -1 means an adaptive delay."),
    int("group.coordinator.cached.buffer.max.bytes").default_to("1048588").at_least(524_288).cluster_wide()
        .no_effect("write buffers are not cached")
        .doc("The maximum size of a write buffer that the group coordinator caches for reuse."),
    int("group.initial.rebalance.delay.ms").default_to("3000")
        .doc("The time an empty classic group waits for more members before its first rebalance. The wait is extended \
             if members join."),
    int("group.min.session.timeout.ms").default_to("6000")
        .doc("The minimum session timeout that a member using the classic protocol may request."),
    int("group.max.session.timeout.ms").default_to("1800000")
        .doc("The maximum session timeout that a member using the classic protocol may request."),
    int("group.max.size").default_to("2147483647").at_least(1)
        .doc("The maximum number of members in a classic group."),
    int("offset.metadata.max.bytes").default_to("4096").high_importance()
        .doc("The maximum length of the metadata string in an offset commit, in UTF-16 code units."),
    int("offsets.commit.timeout.ms").default_to("5000").at_least(1).high_importance()
        .doc("The maximum time an offset commit or any other group state write waits for the in-sync replicas to \
             acknowledge it."),
    list("ottla.coordinator.skip.undecodable.partitions").default_to("").list_of(&[], true).low_importance()
        .doc("Coordinator partitions, such as __consumer_offsets-7, that load even with undecodable records, whose \
             state is lost."),
    int("offsets.load.buffer.size").default_to("5242880").at_least(1).high_importance()
        .doc("The read buffer size, in bytes, for loading group state from the offsets topic."),
    int("offsets.retention.minutes").default_to("10080").at_least(1).high_importance()
        .doc("The default time an offset is kept after its commit (or after its classic group empties) if no consumer \
             subscribes to its topic."),
    long("offsets.retention.check.interval.ms").default_to("600000").at_least(1).high_importance()
        .doc("The interval between checks for expired offsets."),
    int("offsets.topic.num.partitions").default_to("50").at_least(1).high_importance()
        .doc("The number of partitions that the offsets topic is created with."),
    short("offsets.topic.replication.factor").default_to("3").at_least(1).high_importance()
        .doc("The replication factor that the offsets topic is created with."),
    int("offsets.topic.segment.bytes").default_to("104857600").at_least(1).high_importance()
        .doc("The segment size that the offsets topic is created with."),
    int("offsets.topic.compression.codec").default_to("0").high_importance()
        .doc("The compression codec of the offsets topic: 0 (none), 1 (gzip), 2 (snappy), 3 (lz4) or 4 (zstd)."),
    int("group.consumer.session.timeout.ms").default_to("45000").at_least(1)
        .doc("The default session timeout of members using the consumer protocol: one that sends no heartbeat for \
             this long is removed."),
    int("group.consumer.min.session.timeout.ms").default_to("45000").at_least(1)
        .doc("The minimum allowed value of group.consumer.session.timeout.ms and of its per-group override."),
    int("group.consumer.max.session.timeout.ms").default_to("60000").at_least(1)
        .doc("The maximum allowed value of group.consumer.session.timeout.ms and of its per-group override."),
    int("group.consumer.heartbeat.interval.ms").default_to("5000").at_least(1)
        .doc("The default heartbeat interval of a consumer group. It must be below the default session timeout."),
    int("group.consumer.min.heartbeat.interval.ms").default_to("5000").at_least(1)
        .doc("The minimum allowed value of group.consumer.heartbeat.interval.ms and of its per-group override."),
    int("group.consumer.max.heartbeat.interval.ms").default_to("15000").at_least(1)
        .doc("The maximum allowed value of group.consumer.heartbeat.interval.ms and of its per-group override."),
    int("group.consumer.assignment.interval.ms").default_to("1000").at_least(0).cluster_wide()
        .doc("The default minimum time between target assignment computations for a consumer group."),
    int("group.consumer.min.assignment.interval.ms").default_to("0").at_least(0)
        .doc("The minimum allowed value of group.consumer.assignment.interval.ms and of its per-group override."),
    int("group.consumer.max.assignment.interval.ms").default_to("15000").at_least(0)
        .doc("The maximum allowed value of group.consumer.assignment.interval.ms and of its per-group override."),
    int("group.consumer.max.size").default_to("2147483647").at_least(1)
        .doc("The maximum number of members in a consumer group."),
    list("group.consumer.assignors").default_to("uniform,range").list_of(&[], false)
        .doc("The server-side assignors for consumer groups: uniform, range or both. The first one is the default."),
    string("group.consumer.migration.policy").default_to("bidirectional").one_of_any_case(&["DISABLED", "DOWNGRADE", "UPGRADE", "BIDIRECTIONAL"])
        .doc("The directions in which a group may migrate online between the classic and the consumer protocol."),
    int("group.consumer.regex.refresh.interval.ms").default_to("600000").at_least(10_000).internal()
        .doc("The interval at which regular expression subscriptions are re-resolved."),
    int("group.share.session.timeout.ms").default_to("45000").at_least(1)
        .doc("The default session timeout of a share group: a member that sends no heartbeat for this long is removed."),
    int("group.share.min.session.timeout.ms").default_to("45000").at_least(1)
        .doc("The minimum allowed value of group.share.session.timeout.ms and of its per-group override."),
    int("group.share.max.session.timeout.ms").default_to("60000").at_least(1)
        .doc("The maximum allowed value of group.share.session.timeout.ms and of its per-group override."),
    int("group.share.heartbeat.interval.ms").default_to("5000").at_least(1)
        .doc("The default heartbeat interval of a share group, shortened during a rebalance. It must be below the \
             default session timeout."),
    int("group.share.min.heartbeat.interval.ms").default_to("5000").at_least(1)
        .doc("The minimum allowed value of group.share.heartbeat.interval.ms and of its per-group override."),
    int("group.share.max.heartbeat.interval.ms").default_to("15000").at_least(1)
        .doc("The maximum allowed value of group.share.heartbeat.interval.ms and of its per-group override."),
    int("group.share.assignment.interval.ms").default_to("1000").at_least(0).cluster_wide()
        .doc("The default minimum time between target assignment computations for a share group."),
    int("group.share.min.assignment.interval.ms").default_to("0").at_least(0)
        .doc("The minimum allowed value of group.share.assignment.interval.ms and of its per-group override."),
    int("group.share.max.assignment.interval.ms").default_to("15000").at_least(0)
        .doc("The maximum allowed value of group.share.assignment.interval.ms and of its per-group override."),
    int("group.share.max.size").default_to("200").between(1, 1000)
        .doc("The maximum number of members in a share group."),
    int("group.share.max.share.sessions").default_to("2000").at_least(1)
        .doc("The number of share sessions at which a broker rejects new sessions from share consumers."),
    list("group.share.assignors").default_to("simple").list_of(&[], false).no_effect("simple is the only assignor")
        .doc("The assignor for share groups. The list must have exactly one entry."),
    int("group.share.delivery.count.limit").default_to("5").between(2, 10)
        .doc("The default maximum number of delivery attempts for a record before it is archived."),
    int("group.share.min.delivery.count.limit").default_to("2").between(2, 5)
        .doc("The minimum allowed value of group.share.delivery.count.limit and of its per-group override."),
    int("group.share.max.delivery.count.limit").default_to("10").between(5, 25)
        .doc("The maximum allowed value of group.share.delivery.count.limit and of its per-group override."),
    int("group.share.record.lock.duration.ms").default_to("30000").between(1000, 3_600_000)
        .doc("The default duration of the acquisition lock on a record delivered to a share consumer."),
    int("group.share.min.record.lock.duration.ms").default_to("15000").between(1000, 30_000)
        .doc("The minimum allowed value of group.share.record.lock.duration.ms and of its per-group override."),
    int("group.share.max.record.lock.duration.ms").default_to("60000").between(30_000, 3_600_000)
        .doc("The maximum allowed value of group.share.record.lock.duration.ms and of its per-group override."),
    int("group.share.partition.max.record.locks").default_to("2000").between(100, 10_000)
        .doc("The default size of a share-partition's in-flight window, in offsets from its start offset. A whole \
             batch may extend past it."),
    int("group.share.min.partition.max.record.locks").default_to("100").between(100, 2000)
        .doc("The minimum allowed value of group.share.partition.max.record.locks and of its per-group override."),
    int("group.share.max.partition.max.record.locks").default_to("4000").between(2000, 10_000)
        .doc("The maximum allowed value of group.share.partition.max.record.locks and of its per-group override."),
    int("group.share.initialize.retry.interval.ms").default_to("30000").at_least(1).low_importance().internal()
        .doc("How long an initialization of share group state may be pending before it is started again."),
    string("group.share.persister.class.name").default_to("org.apache.kafka.server.share.persister.DefaultStatePersister").internal()
        .no_effect("share state is always stored in the share state topic")
        .doc("The Java class that persists share group state."),
    int("share.coordinator.threads").default_to("1").at_least(1).no_effect("each request is handled on its connection's task")
        .doc("The number of share coordinator threads."),
    int("share.coordinator.append.linger.ms").default_to("-1").at_least(-1)
        .no_effect("records are appended without a linger timer")
        .doc("How long the share coordinator waits to batch records before a write; -1 means an adaptive delay."),
    int("share.coordinator.cached.buffer.max.bytes").default_to("1048588").at_least(524_288).cluster_wide()
        .no_effect("write buffers are not cached")
        .doc("The maximum size of a write buffer that the share coordinator caches for reuse."),
    int("share.coordinator.load.buffer.size").default_to("5242880").at_least(1).high_importance()
        .doc("The read buffer size, in bytes, for loading state from the share state topic."),
    int("share.coordinator.write.timeout.ms").default_to("5000").at_least(1).high_importance()
        .doc("The maximum time a share state write waits for the in-sync replicas. A consumer's acknowledgement waits \
             up to 3 times as long."),
    int("share.coordinator.snapshot.update.records.per.snapshot").default_to("500").between(0, 500)
        .doc("The maximum number of update records written between snapshots of a share-partition."),
    int("share.coordinator.cold.partition.snapshot.interval.ms").default_to("300000").at_least(1).low_importance().internal()
        .doc("The age after which a share-partition's snapshot may be rewritten so that the share state topic can be \
             pruned."),
    int("share.coordinator.state.topic.num.partitions").default_to("50").at_least(1).high_importance()
        .doc("The number of partitions that the share state topic is created with."),
    short("share.coordinator.state.topic.replication.factor").default_to("3").at_least(1).high_importance()
        .doc("The replication factor that the share state topic is created with."),
    short("share.coordinator.state.topic.min.isr").default_to("2").at_least(1).high_importance()
        .doc("The min.insync.replicas that the share state topic is created with."),
    int("share.coordinator.state.topic.segment.bytes").default_to("104857600").at_least(1).high_importance()
        .doc("The segment size that the share state topic is created with."),
    int("share.coordinator.state.topic.compression.codec").default_to("0").high_importance()
        .doc("The compression codec of the share state topic: 0 (none), 1 (gzip), 2 (snappy), 3 (lz4) or 4 (zstd)."),
    int("share.coordinator.state.topic.prune.interval.ms").default_to("300000").at_least(1).low_importance().internal()
        .doc("The interval at which obsolete records are deleted from the share state topic."),
    boolean("errors.deadletterqueue.auto.create.topics.enable").default_to("false").cluster_wide()
        .doc("Whether a share group's dead letter topic is created automatically if it does not exist."),
    string("errors.deadletterqueue.topic.name.prefix").default_to("dlq.").cluster_wide()
        .doc("The required prefix of dead letter topic names. If a group's topic lacks it, records are archived \
             without dead letters."),
    int("group.streams.session.timeout.ms").default_to("45000").at_least(1)
        .doc("The default session timeout of a streams group: a member that sends no heartbeat for this long is removed."),
    int("group.streams.min.session.timeout.ms").default_to("45000").at_least(1)
        .doc("The minimum allowed value of group.streams.session.timeout.ms and of its per-group override."),
    int("group.streams.max.session.timeout.ms").default_to("60000").at_least(1)
        .doc("The maximum allowed value of group.streams.session.timeout.ms and of its per-group override."),
    int("group.streams.heartbeat.interval.ms").default_to("5000").at_least(1)
        .doc("The default heartbeat interval of a streams group, shortened during a rebalance. It must be below the \
             default session timeout."),
    int("group.streams.min.heartbeat.interval.ms").default_to("5000").at_least(1)
        .doc("The minimum allowed value of group.streams.heartbeat.interval.ms and of its per-group override."),
    int("group.streams.max.heartbeat.interval.ms").default_to("15000").at_least(1)
        .doc("The maximum allowed value of group.streams.heartbeat.interval.ms and of its per-group override."),
    int("group.streams.assignment.interval.ms").default_to("1000").at_least(0).cluster_wide()
        .doc("The default minimum time between target assignment computations for a streams group."),
    int("group.streams.min.assignment.interval.ms").default_to("0").at_least(0)
        .doc("The minimum allowed value of group.streams.assignment.interval.ms and of its per-group override."),
    int("group.streams.max.assignment.interval.ms").default_to("15000").at_least(0)
        .doc("The maximum allowed value of group.streams.assignment.interval.ms and of its per-group override."),
    int("group.streams.max.size").default_to("2147483647").at_least(1)
        .doc("The maximum number of members in a streams group."),
    int("group.streams.num.standby.replicas").default_to("0").at_least(0)
        .doc("The default number of standby replicas for each stateful task, if the group has enough processes."),
    int("group.streams.max.standby.replicas").default_to("2").at_least(0)
        .doc("The maximum allowed value of group.streams.num.standby.replicas and of its per-group override."),
    boolean("group.consumer.assignor.offload.enable").default_to("true").internal()
        .no_effect("assignors run on the request's task").cluster_wide()
        .doc("Whether consumer group assignments are computed on a background thread."),
    boolean("group.share.assignor.offload.enable").default_to("true").internal()
        .no_effect("assignors run on the request's task").cluster_wide()
        .doc("Whether share group assignments are computed on a background thread."),
    boolean("group.streams.assignor.offload.enable").default_to("true").internal()
        .no_effect("assignors run on the request's task").cluster_wide()
        .doc("Whether streams group assignments are computed on a background thread."),
    string("group.share.dlq.manager.class.name").default_to("org.apache.kafka.server.share.dlq.DefaultShareGroupDLQManager").internal()
        .no_effect("the partition leader always writes dead letters")
        .doc("The Java class that writes dead letters."),
    list("group.streams.assignors").default_to("sticky").list_of(&[], false).no_effect("sticky is the only assignor")
        .doc("The task assignors that streams groups can use; the first is the default."),
    list("group.streams.rack.aware.assignment.tags").default_to("").list_of(&[], true).low_importance()
        .not_implemented("rack-aware task assignment")
        .doc("The default client tags across whose values standby tasks are spread."),
    class("group.streams.topology.description.plugin.class").default_null()
        .no_effect("the group coordinator keeps topology descriptions in memory")
        .doc("The Java class that stores the topology descriptions of streams groups."),
    int("group.streams.num.warmup.replicas").default_to("2").at_least(0)
        .doc("The default maximum number of warm-up tasks per group. With 0, tasks are reassigned without first \
             restoring their state."),
    int("group.streams.max.warmup.replicas").default_to("20").at_least(0)
        .doc("The maximum that a group may set for streams.num.warmup.replicas. It also caps \
             group.streams.num.warmup.replicas."),
    long("group.streams.acceptable.recovery.lag").default_to("10000").at_least(0)
        .doc("The default maximum lag, in records, at which a warm-up task is considered caught up and can become \
             active."),
    int("group.streams.task.offset.interval.ms").default_to("60000").at_least(1)
        .doc("The default interval at which members of a streams group report their task offsets."),
    int("group.streams.min.task.offset.interval.ms").default_to("15000").at_least(1)
        .doc("The minimum task offset reporting interval that a streams group may configure."),
    int("group.streams.initial.rebalance.delay.ms").default_to("3000").at_least(0)
        .doc("The default time an empty streams group waits for more members to join before its first assignment."),
];
