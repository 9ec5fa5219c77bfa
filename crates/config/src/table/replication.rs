//! Replication between brokers.
//!
//! Data only: names, types, defaults and bounds match Apache Kafka 4.4; descriptions and support status are Ottla's.

use crate::key::{Key, boolean, int, long, string};

#[rustfmt::skip] // keep one entry per key
pub(super) const KEYS: &[Key] = &[
    int("num.replica.fetchers").default_to("1").at_least(1).high_importance().cluster_wide()
        .doc("Fetchers per source broker. A dynamic update may at most halve or double it, and affects a partition at \
             its next leader epoch."),
    long("replica.lag.time.max.ms").default_to("30000").high_importance()
        .doc("The time a follower may go without catching up to the leader before it is removed from the ISR."),
    int("replica.fetch.max.bytes").default_to("1048576").at_least(0)
        .doc("The maximum number of bytes that a follower requests per partition."),
    int("replica.fetch.response.max.bytes").default_to("10485760").at_least(0)
        .doc("The maximum number of bytes that a follower requests for an entire Fetch response."),
    int("replica.fetch.wait.max.ms").default_to("500").high_importance()
        .doc("How long a follower's Fetch waits for new records. It must not exceed replica.lag.time.max.ms or \
             replica.socket.timeout.ms."),
    int("replica.fetch.min.bytes").default_to("1").high_importance()
        .doc("The number of bytes that a leader waits for, at most for replica.fetch.wait.max.ms, before responding \
             to a follower's Fetch."),
    int("replica.fetch.backoff.ms").default_to("1000").at_least(0)
        .doc("The maximum time a follower backs off after a failed Fetch request."),
    int("replica.socket.timeout.ms").default_to("30000").high_importance()
        .doc("The timeout for a follower's requests to a leader."),
    int("replica.socket.receive.buffer.bytes").default_to("65536").high_importance()
        .not_implemented("sizing the socket buffers of followers")
        .doc("The SO_RCVBUF size of a follower's connection to a leader."),
    long("replica.high.watermark.checkpoint.interval.ms").default_to("5000").high_importance()
        .doc("The interval at which each log directory's high watermarks are checkpointed."),
    string("replica.selector.class").default_null()
        .doc("Set to org.apache.kafka.common.replica.RackAwareReplicaSelector to let consumers fetch in their rack. \
             Other values are ignored."),
    boolean("follower.fetch.last.tiered.offset.enable").default_to("false").cluster_wide()
        .doc("Whether an empty follower starts at the last tiered offset instead of the leader's first local offset."),
];
