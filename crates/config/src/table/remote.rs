//! Tiered storage. The keys under `rsm.config.` and `rlmm.config.` are in `tiering`.
//!
//! Data only: names, types, defaults and bounds of Kafka's keys match Apache Kafka 4.4; descriptions and support status
//! are Ottla's.

use crate::key::{Check, Key, boolean, double, int, long, string};

const NO_JAVA: &str = "the store and the metadata manager are built in";
const ONE_CACHE: &str = "indexes are cached in memory; see ottla.tier.cache.bytes";
const NO_THREADS: &str = "remote reads and followers use no threads of their own";

#[rustfmt::skip] // keep one entry per key
pub(super) const KEYS: &[Key] = &[
    boolean("remote.log.storage.system.enable").default_to("false")
        .doc("Whether topics may use tiered storage. Setting ottla.tier.url changes the default to true."),
    string("remote.log.storage.manager.class.name").default_null().check(Check::NonEmpty)
        .doc("If set, it must be io.aiven.kafka.tieredstorage.RemoteStorageManager, whose equivalent is built in."),
    string("remote.log.storage.manager.class.path").default_null().no_effect(NO_JAVA)
        .doc("The class path of the RemoteStorageManager implementation."),
    string("remote.log.storage.manager.impl.prefix").default_to("rsm.config.").check(Check::NonEmpty)
        .doc("The prefix of the configs of the store."),
    string("remote.log.metadata.manager.class.name").default_to("org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager").check(Check::NonEmpty)
        .doc("Where the metadata of remote segments is kept. Only the default, __remote_log_metadata, is supported."),
    string("remote.log.metadata.manager.class.path").default_null().no_effect(NO_JAVA)
        .doc("The class path of the RemoteLogMetadataManager implementation."),
    string("remote.log.metadata.manager.impl.prefix").default_to("rlmm.config.").check(Check::NonEmpty)
        .doc("The prefix of the configs of __remote_log_metadata."),
    string("remote.log.metadata.manager.listener.name").default_null().check(Check::NonEmpty)
        .no_effect("brokers access __remote_log_metadata through the inter-broker listener")
        .doc("The listener that the RemoteLogMetadataManager implementation connects to."),
    int("remote.log.metadata.custom.metadata.max.bytes").default_to("128").at_least(0).low_importance()
        .no_effect("the custom metadata is at most as long as an object key")
        .doc("The maximum size of a remote segment's custom metadata."),
    long("remote.log.index.file.cache.total.size.bytes").default_to("1073741824").at_least(1).low_importance().cluster_wide()
        .no_effect(ONE_CACHE)
        .doc("The local disk space for caching the indexes of remote segments."),
    long("remote.log.index.file.cache.ttl.ms").default_to("900000").at_least(-1).low_importance().internal()
        .no_effect(ONE_CACHE)
        .doc("The time an unused remote segment index stays in the cache."),
    int("remote.log.manager.thread.pool.size").default_to("2").at_least(1).no_effect(NO_THREADS)
        .doc("The legacy name of remote.log.manager.follower.thread.pool.size."),
    int("remote.log.manager.copier.thread.pool.size").default_to("10").at_least(1).cluster_wide()
        .doc("The maximum number of segments that are copied to remote storage at once."),
    int("remote.log.manager.expiration.thread.pool.size").default_to("10").at_least(1).cluster_wide()
        .doc("The maximum number of partitions whose remote segments are deleted at once."),
    int("remote.log.manager.follower.thread.pool.size").default_to("2").at_least(1).cluster_wide()
        .no_effect(NO_THREADS)
        .doc("The number of threads that track the remote logs of follower partitions."),
    long("remote.log.manager.task.interval.ms").default_to("30000").at_least(1).low_importance()
        .doc("How often retention and the copy lag are checked for remote segments. Other copies start immediately."),
    long("remote.log.manager.task.retry.backoff.ms").default_to("500").at_least(1).low_importance().internal()
        .doc("The initial backoff before retrying a failed copy or deletion."),
    long("remote.log.manager.task.retry.backoff.max.ms").default_to("30000").at_least(1).low_importance().internal()
        .doc("The maximum backoff before retrying a failed copy or deletion."),
    double("remote.log.manager.task.retry.jitter").default_to("0.2").between_floats(0.0, 0.5).low_importance().internal()
        .no_effect("the backoff is always shortened by a random fraction of up to one half")
        .doc("The random jitter, as a fraction, applied to the retry backoff of tiered storage tasks."),
    long("remote.log.manager.copy.max.bytes.per.second").default_to("9223372036854775807").at_least(1).cluster_wide()
        .doc("The maximum number of bytes per second that this broker copies to remote storage."),
    int("remote.log.manager.copy.quota.window.num").default_to("11").at_least(1)
        .doc("The number of samples retained for the remote copy quota."),
    int("remote.log.manager.copy.quota.window.size.seconds").default_to("1").at_least(1)
        .doc("The duration of each sample for the remote copy quota."),
    long("remote.log.manager.fetch.max.bytes.per.second").default_to("9223372036854775807").at_least(1).cluster_wide()
        .doc("The maximum number of bytes per second that this broker serves from remote storage."),
    int("remote.log.manager.fetch.quota.window.num").default_to("11").at_least(1)
        .doc("The number of samples retained for the remote fetch quota."),
    int("remote.log.manager.fetch.quota.window.size.seconds").default_to("1").at_least(1)
        .doc("The duration of each sample for the remote fetch quota."),
    int("remote.log.reader.threads").default_to("10").at_least(1).cluster_wide().no_effect(NO_THREADS)
        .doc("The number of threads that read from remote storage."),
    int("remote.log.reader.max.pending.tasks").default_to("100").at_least(1).no_effect(NO_THREADS)
        .doc("The maximum number of remote reads that may be queued for the reader thread pool."),
    int("remote.fetch.max.wait.ms").default_to("500").at_least(1).cluster_wide()
        .no_effect("a fetch waits as long as the consumer asks, and its download continues afterwards")
        .doc("The maximum time a Fetch request waits for remote storage."),
    long("remote.list.offsets.request.timeout.ms").default_to("30000").at_least(1).cluster_wide()
        .doc("The maximum time a ListOffsets request without a timeout of its own waits for remote storage."),
];
