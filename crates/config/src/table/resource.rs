//! Group configs and client metrics subscription configs.
//!
//! Data only: names, types, defaults and bounds match Apache Kafka 4.4; descriptions and support status are Ottla's.

use crate::key::{Check, Key, boolean, int, list, long, same_unit, string};

/// Configs of a group.
#[rustfmt::skip] // keep one entry per key
pub(super) const KEYS: &[Key] = &[
    int("consumer.assignment.interval.ms").default_to("1000").at_least(0)
        .inherits_from(&[same_unit("group.consumer.assignment.interval.ms")])
        .doc("The minimum time between target assignment computations. It must be between \
             group.consumer.min.assignment.interval.ms and group.consumer.max.assignment.interval.ms."),
    boolean("consumer.assignor.offload.enable").default_to("true").internal()
        .no_effect("assignors run on the request's task")
        .inherits_from(&[same_unit("group.consumer.assignor.offload.enable")])
        .doc("Whether assignments are computed on a background thread."),
    int("consumer.heartbeat.interval.ms").default_to("5000").at_least(1)
        .inherits_from(&[same_unit("group.consumer.heartbeat.interval.ms")])
        .doc("The members' heartbeat interval. It must be below the session timeout, and between \
             group.consumer.min.heartbeat.interval.ms and group.consumer.max.heartbeat.interval.ms."),
    int("consumer.session.timeout.ms").default_to("45000").at_least(1)
        .inherits_from(&[same_unit("group.consumer.session.timeout.ms")])
        .doc("The members' session timeout; members on the classic protocol set their own. It must be within \
             group.consumer.{min,max}.session.timeout.ms."),
    boolean("errors.deadletterqueue.copy.record.enable").default_to("false")
        .doc("Whether a record's key and value are copied into its dead letter record, if they fit in the dead letter \
             topic's max.message.bytes."),
    string("errors.deadletterqueue.topic.name").default_to("")
        .doc("The dead letter topic for records that are rejected or exceed the delivery count limit. It must start \
             with errors.deadletterqueue.topic.name.prefix, and not with __. Requires share.version=2."),
    int("share.assignment.interval.ms").default_to("1000").at_least(0)
        .inherits_from(&[same_unit("group.share.assignment.interval.ms")])
        .doc("The minimum time between target assignment computations. It must be between \
             group.share.min.assignment.interval.ms and group.share.max.assignment.interval.ms."),
    boolean("share.assignor.offload.enable").default_to("true").internal()
        .no_effect("assignors run on the request's task")
        .inherits_from(&[same_unit("group.share.assignor.offload.enable")])
        .doc("Whether assignments are computed on a background thread."),
    string("share.auto.offset.reset").default_to("latest").check(Check::ShareOffsetReset)
        .doc("Where a new share-partition starts: earliest, latest, or an ISO 8601 duration, as in by_duration:PT1H."),
    int("share.delivery.count.limit").default_to("5").at_least(2)
        .inherits_from(&[same_unit("group.share.delivery.count.limit")])
        .doc("The maximum number of delivery attempts for a record before it is archived. It must be between \
             group.share.min.delivery.count.limit and group.share.max.delivery.count.limit."),
    int("share.heartbeat.interval.ms").default_to("5000").at_least(1)
        .inherits_from(&[same_unit("group.share.heartbeat.interval.ms")])
        .doc("The members' heartbeat interval, shortened while an assignment is pending. It must be below the session \
             timeout, and between group.share.min.heartbeat.interval.ms and group.share.max.heartbeat.interval.ms."),
    string("share.isolation.level").default_to("read_uncommitted").one_of(&["read_committed", "read_uncommitted"])
        .doc("Whether records of open or aborted transactions are delivered (read_uncommitted) or not (read_committed)."),
    int("share.partition.max.record.locks").default_to("2000").at_least(100)
        .inherits_from(&[same_unit("group.share.partition.max.record.locks")])
        .doc("How many offsets past its start offset a share-partition may deliver; a fetch may exceed this to \
             complete a batch. It must be between group.share.min.partition.max.record.locks and \
             group.share.max.partition.max.record.locks."),
    int("share.record.lock.duration.ms").default_to("30000").at_least(1000)
        .inherits_from(&[same_unit("group.share.record.lock.duration.ms")])
        .doc("How long a delivered record stays locked to its consumer. It must be between \
             group.share.min.record.lock.duration.ms and group.share.max.record.lock.duration.ms."),
    boolean("share.renew.acknowledge.enable").default_to("true")
        .doc("Whether consumers may renew the acquisition lock on a record."),
    int("share.session.timeout.ms").default_to("45000").at_least(1)
        .inherits_from(&[same_unit("group.share.session.timeout.ms")])
        .doc("The members' session timeout. It must be within group.share.{min,max}.session.timeout.ms."),
    long("streams.acceptable.recovery.lag").default_to("10000").at_least(0)
        .inherits_from(&[same_unit("group.streams.acceptable.recovery.lag")])
        .doc("The maximum lag, in records, at which a warm-up task is considered caught up and can become active."),
    int("streams.assignment.interval.ms").default_to("1000").at_least(0)
        .inherits_from(&[same_unit("group.streams.assignment.interval.ms")])
        .doc("The minimum time between target assignment computations. It must be between \
             group.streams.min.assignment.interval.ms and group.streams.max.assignment.interval.ms."),
    string("streams.assignor.name").default_to("sticky").one_of(&["sticky"]).no_effect("sticky is the only assignor")
        .inherits_from(&[same_unit("group.streams.assignors")])
        .doc("The group's task assignor."),
    boolean("streams.assignor.offload.enable").default_to("true").internal()
        .no_effect("assignors run on the request's task")
        .inherits_from(&[same_unit("group.streams.assignor.offload.enable")])
        .doc("Whether assignments are computed on a background thread."),
    int("streams.heartbeat.interval.ms").default_to("5000").at_least(1)
        .inherits_from(&[same_unit("group.streams.heartbeat.interval.ms")])
        .doc("The members' heartbeat interval, shortened while a member waits for tasks. It must be below the session \
             timeout, and between group.streams.min.heartbeat.interval.ms and \
             group.streams.max.heartbeat.interval.ms."),
    int("streams.initial.rebalance.delay.ms").default_to("3000").at_least(0)
        .inherits_from(&[same_unit("group.streams.initial.rebalance.delay.ms")])
        .doc("The time an empty group waits for more members to join before its first assignment."),
    int("streams.num.standby.replicas").default_to("0").at_least(0)
        .inherits_from(&[same_unit("group.streams.num.standby.replicas")])
        .doc("The number of standby replicas for each stateful task, at most group.streams.max.standby.replicas."),
    int("streams.num.warmup.replicas").default_to("2").at_least(0)
        .inherits_from(&[same_unit("group.streams.num.warmup.replicas")])
        .doc("The maximum number of concurrent warm-up tasks. It must not exceed group.streams.max.warmup.replicas."),
    list("streams.rack.aware.assignment.tags").default_to("").list_of(&[], true).low_importance()
        .inherits_from(&[same_unit("group.streams.rack.aware.assignment.tags")])
        .not_implemented("rack-aware task assignment")
        .doc("The client tags across whose values standby tasks are spread."),
    int("streams.session.timeout.ms").default_to("45000").at_least(1)
        .inherits_from(&[same_unit("group.streams.session.timeout.ms")])
        .doc("The members' session timeout. It must be within group.streams.{min,max}.session.timeout.ms."),
    int("streams.task.offset.interval.ms").default_to("60000").at_least(1)
        .inherits_from(&[same_unit("group.streams.task.offset.interval.ms")])
        .doc("The interval at which members report task offsets, at least group.streams.min.task.offset.interval.ms."),
];

/// Configs of a client metrics subscription (KIP-714).
#[rustfmt::skip] // keep one entry per key
pub(super) const CLIENT_METRICS: &[Key] = &[
    int("interval.ms").default_to("300000")
        .doc("The interval at which clients push their metrics, from 100 ms to one hour. A client uses the shortest \
             interval of its subscriptions, and at most 5 minutes."),
    list("match").default_to("").list_of(&[], true)
        .doc("The name=regex entries, such as client_id=app-.+, that select clients. A client must match every entry; \
             an empty list selects all clients."),
    list("metrics").default_to("").list_of(&[], true)
        .doc("The name prefixes of the metrics to collect; * collects all metrics."),
];
