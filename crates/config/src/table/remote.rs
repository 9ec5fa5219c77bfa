//! Tiered storage.
//!
//! Data only: names, types, defaults and bounds match Apache Kafka 4.4; descriptions and support status are Ottla's.

use crate::key::{Check, Key, boolean, double, int, long, string};

#[rustfmt::skip] // keep one entry per key
pub(super) const KEYS: &[Key] = &[
    boolean("remote.log.storage.system.enable").default_to("false").unsupported("tiered storage")
        .doc("Whether tiered storage is enabled on this broker."),
    string("remote.log.storage.manager.class.name").default_null().check(Check::NonEmpty)
        .not_implemented("tiered storage")
        .doc("The Java class that implements RemoteStorageManager, which stores segments remotely."),
    string("remote.log.storage.manager.class.path").default_null().not_implemented("tiered storage")
        .doc("The class path of the RemoteStorageManager implementation."),
    string("remote.log.storage.manager.impl.prefix").default_to("rsm.config.").check(Check::NonEmpty)
        .not_implemented("tiered storage")
        .doc("The prefix of the configs that are passed to the RemoteStorageManager implementation."),
    string("remote.log.metadata.manager.class.name").default_to("org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager").check(Check::NonEmpty)
        .not_implemented("tiered storage")
        .doc("The Java class that implements RemoteLogMetadataManager, which stores the metadata of remote segments."),
    string("remote.log.metadata.manager.class.path").default_null().not_implemented("tiered storage")
        .doc("The class path of the RemoteLogMetadataManager implementation."),
    string("remote.log.metadata.manager.impl.prefix").default_to("rlmm.config.").check(Check::NonEmpty)
        .not_implemented("tiered storage")
        .doc("The prefix of the configs that are passed to the RemoteLogMetadataManager implementation."),
    string("remote.log.metadata.manager.listener.name").default_null().check(Check::NonEmpty)
        .not_implemented("tiered storage")
        .doc("The listener that the RemoteLogMetadataManager implementation connects to."),
    int("remote.log.metadata.custom.metadata.max.bytes").default_to("128").at_least(0).low_importance()
        .not_implemented("tiered storage")
        .doc("The maximum size of a remote segment's custom metadata."),
    long("remote.log.index.file.cache.total.size.bytes").default_to("1073741824").at_least(1).low_importance().cluster_wide()
        .not_implemented("tiered storage")
        .doc("The local disk space for caching the indexes of remote segments."),
    long("remote.log.index.file.cache.ttl.ms").default_to("900000").at_least(-1).low_importance().internal()
        .not_implemented("tiered storage")
        .doc("The time an unused remote segment index stays in the cache."),
    int("remote.log.manager.thread.pool.size").default_to("2").at_least(1).not_implemented("tiered storage")
        .doc("The legacy name of remote.log.manager.follower.thread.pool.size."),
    int("remote.log.manager.copier.thread.pool.size").default_to("10").at_least(1).cluster_wide()
        .not_implemented("tiered storage")
        .doc("The number of threads that copy segments to remote storage."),
    int("remote.log.manager.expiration.thread.pool.size").default_to("10").at_least(1).cluster_wide()
        .not_implemented("tiered storage")
        .doc("The number of threads that delete expired remote segments."),
    int("remote.log.manager.follower.thread.pool.size").default_to("2").at_least(1).cluster_wide()
        .not_implemented("tiered storage")
        .doc("The number of threads that track the remote logs of follower partitions."),
    long("remote.log.manager.task.interval.ms").default_to("30000").at_least(1).low_importance()
        .not_implemented("tiered storage")
        .doc("The interval at which each partition's tiered storage tasks run."),
    long("remote.log.manager.task.retry.backoff.ms").default_to("500").at_least(1).low_importance().internal()
        .not_implemented("tiered storage")
        .doc("The initial backoff before retrying a failed tiered storage task."),
    long("remote.log.manager.task.retry.backoff.max.ms").default_to("30000").at_least(1).low_importance().internal()
        .not_implemented("tiered storage")
        .doc("The maximum backoff before retrying a failed tiered storage task."),
    double("remote.log.manager.task.retry.jitter").default_to("0.2").between_floats(0.0, 0.5).low_importance().internal()
        .not_implemented("tiered storage")
        .doc("The random jitter, as a fraction, applied to the retry backoff of tiered storage tasks."),
    long("remote.log.manager.copy.max.bytes.per.second").default_to("9223372036854775807").at_least(1).cluster_wide()
        .not_implemented("tiered storage")
        .doc("The maximum number of bytes per second copied to remote storage."),
    int("remote.log.manager.copy.quota.window.num").default_to("11").at_least(1).not_implemented("tiered storage")
        .doc("The number of samples retained for the remote copy quota."),
    int("remote.log.manager.copy.quota.window.size.seconds").default_to("1").at_least(1)
        .not_implemented("tiered storage")
        .doc("The duration of each sample for the remote copy quota."),
    long("remote.log.manager.fetch.max.bytes.per.second").default_to("9223372036854775807").at_least(1).cluster_wide()
        .not_implemented("tiered storage")
        .doc("The maximum number of bytes per second fetched from remote storage."),
    int("remote.log.manager.fetch.quota.window.num").default_to("11").at_least(1).not_implemented("tiered storage")
        .doc("The number of samples retained for the remote fetch quota."),
    int("remote.log.manager.fetch.quota.window.size.seconds").default_to("1").at_least(1)
        .not_implemented("tiered storage")
        .doc("The duration of each sample for the remote fetch quota."),
    int("remote.log.reader.threads").default_to("10").at_least(1).cluster_wide().not_implemented("tiered storage")
        .doc("The number of threads that read from remote storage."),
    int("remote.log.reader.max.pending.tasks").default_to("100").at_least(1).not_implemented("tiered storage")
        .doc("The maximum number of remote reads that may be queued for the reader thread pool."),
    int("remote.fetch.max.wait.ms").default_to("500").at_least(1).cluster_wide().not_implemented("tiered storage")
        .doc("The maximum time a Fetch request waits for remote storage."),
    long("remote.list.offsets.request.timeout.ms").default_to("30000").at_least(1).cluster_wide()
        .not_implemented("tiered storage")
        .doc("The maximum time a ListOffsets request waits for remote storage."),
];
