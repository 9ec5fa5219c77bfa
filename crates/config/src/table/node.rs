//! Node identity and roles, the KRaft quorum, and the metadata log.
//!
//! Data only: names, types, defaults and bounds match Apache Kafka 4.4; descriptions and support status are Ottla's.

use crate::key::{Check, Key, boolean, int, list, long, string};

#[rustfmt::skip] // keep one entry per key
pub(super) const KEYS: &[Key] = &[
    list("process.roles").required().list_of(&["broker", "controller"], false).high_importance()
        .doc("The roles of this process: broker, controller, or both (combined mode)."),
    int("node.id").required().at_least(0).high_importance()
        .doc("The id of this node. It must be unique in the cluster and must not change after the first startup."),
    int("broker.id").default_to("-1").high_importance()
        .doc("The legacy name of node.id. If both are set, they must be equal."),
    string("broker.rack").default_null()
        .doc("The rack or zone of this broker. It is reported to clients and used for rack-aware replica placement."),
    boolean("controlled.shutdown.enable").default_to("true")
        .doc("Whether the broker transfers partition leadership to other brokers before it shuts down."),
    int("broker.heartbeat.interval.ms").default_to("2000")
        .doc("The interval between a broker's heartbeats to the active controller."),
    int("broker.session.timeout.ms").default_to("9000")
        .doc("The time without a heartbeat after which the active controller fences a broker."),
    int("initial.broker.registration.timeout.ms").default_to("60000")
        .doc("The time a starting broker keeps trying to register with the controller before it exits."),
    list("controller.listener.names").required().list_of(&[], false).high_importance()
        .doc("The names of the controller listeners. Brokers connect to the first one."),
    list("controller.quorum.bootstrap.servers").default_to("").check(Check::HostPorts).high_importance()
        .doc("The host:port addresses of the controllers that a node contacts to discover a dynamic KRaft quorum."),
    list("controller.quorum.voters").default_to("").check(Check::Voters).high_importance()
        .doc("The voters of a static KRaft quorum, as id@host:port entries. Leave it empty for a dynamic quorum."),
    boolean("controller.quorum.auto.join.enable").default_to("false").low_importance()
        .doc("Whether a controller that is an observer of a dynamic quorum automatically requests to become a voter."),
    int("controller.quorum.append.linger.ms").default_to("25").at_least(0)
        .no_effect("the controller proposes one batch for all pending requests, without a linger timer")
        .doc("The time the quorum leader waits to batch metadata records before writing them."),
    int("controller.quorum.election.backoff.max.ms").default_to("1000").at_least(0).high_importance()
        .no_effect("the random backoff that is added to the election timeout is always at most 1 second")
        .doc("The maximum backoff before a candidate starts a new election after losing one."),
    int("controller.quorum.election.timeout.ms").default_to("1000").at_least(0).high_importance()
        .doc("How long a candidate waits for votes, plus up to 1 s of jitter. The wait doubles with each leaderless \
             epoch, up to 8x."),
    int("controller.quorum.fetch.timeout.ms").default_to("2000").at_least(0).high_importance()
        .doc("The time without contact after which a follower starts an election or the leader resigns. Also the \
             metadata Fetch timeout."),
    int("controller.quorum.fetch.max.bytes").default_to("1048576").at_least(1).low_importance()
        .doc("The maximum size of the records in a metadata log Fetch response, unless its first batch is larger."),
    int("controller.quorum.fetch.snapshot.max.bytes").default_to("1048576").at_least(1).low_importance()
        .doc("The maximum number of bytes of a metadata snapshot in one FetchSnapshot response."),
    int("controller.quorum.request.timeout.ms").default_to("2000").at_least(0)
        .no_effect("controllers push updates to each other without waiting for responses, and resend whatever is lost")
        .doc("The time to wait for the response to a quorum request before resending it."),
    int("controller.quorum.retry.backoff.ms").default_to("20").at_least(0).low_importance()
        .no_effect("controllers push updates to each other without waiting for responses, and resend whatever is lost")
        .doc("The backoff before retrying a failed quorum request."),
    int("controller.socket.timeout.ms").default_to("30000")
        .doc("The timeout for this node's requests to the active controller, except metadata Fetch requests."),
    long("controller.performance.sample.period.ms").default_to("60000").at_least(100).internal()
        .no_effect("event processing times are exported as histograms at /metrics, so there is no periodic report")
        .doc("The interval at which the controller logs a report on slow events."),
    long("controller.performance.always.log.threshold.ms").default_to("2000").at_least(0).internal()
        .no_effect("event processing times are exported as histograms at /metrics, so there is no periodic report")
        .doc("The processing time above which a controller event is always logged."),
    string("metadata.log.dir").default_null().high_importance()
        .doc("The directory in which the metadata log is stored. If not set, the first directory in log.dirs is used."),
    int("metadata.log.segment.bytes").default_to("1073741824").at_least(8_388_608).high_importance()
        .doc("The maximum size of a metadata log segment file."),
    long("metadata.log.segment.ms").default_to("604800000").high_importance()
        .doc("The age of the active metadata log segment after which the next append rolls a new one."),
    long("metadata.log.max.record.bytes.between.snapshots").default_to("20971520").at_least(1).high_importance()
        .doc("The number of bytes of new metadata records after which a snapshot is written."),
    long("metadata.log.max.snapshot.interval.ms").default_to("3600000").at_least(0).high_importance()
        .doc("The time since the last metadata snapshot after which a new record triggers one; 0 disables this."),
    int("metadata.max.idle.interval.ms").default_to("500").at_least(0).low_importance()
        .doc("The interval at which an idle active controller appends a no-op metadata record; 0 disables no-ops."),
    long("metadata.max.retention.bytes").default_to("104857600").high_importance()
        .doc("The size limit of the metadata log and snapshots, enforced after each snapshot. The latest snapshot is \
             kept; -1 means no limit."),
    long("metadata.max.retention.ms").default_to("604800000").high_importance()
        .doc("The age at which a metadata snapshot and the log up to the next one are deleted, checked after each \
             snapshot; -1 means no limit."),
    long("internal.metadata.delete.delay.millis").default_to("60000").low_importance().internal()
        .no_effect("obsolete metadata segments and snapshots are unlinked immediately; open files remain readable")
        .doc("The delay before an obsolete metadata log file is removed."),
    int("internal.metadata.log.segment.bytes").default_null().low_importance().internal()
        .doc("For testing only. If set, it is used instead of metadata.log.segment.bytes and may be below 8 MiB."),
    int("internal.metadata.max.batch.size.in.bytes").default_to("8388608").low_importance().internal()
        .no_effect("a batch is always limited to 8 MiB and 10,000 records")
        .doc("The maximum size of a batch in the metadata log."),
    long("server.max.startup.time.ms").default_to("9223372036854775807").at_least(0).internal()
        .no_effect("startup takes as long as recovery requires")
        .doc("The maximum time that startup may take before the process exits."),
    long("leader.imbalance.check.interval.seconds").default_to("300").at_least(1).high_importance()
        .doc("The interval between checks for partitions that are not led by their preferred replica."),
    boolean("auto.leader.rebalance.enable").default_to("true").high_importance()
        .doc("Whether the controller periodically moves partition leadership back to the preferred replicas."),
    long("unclean.leader.election.interval.ms").default_to("300000").at_least(1).internal()
        .doc("The interval between checks for leaderless partitions that allow unclean leader election."),
    boolean("unstable.api.versions.enable").default_to("false").high_importance().internal()
        .no_effect("only stable API versions are advertised")
        .doc("Whether to enable API versions that are still in development."),
    boolean("unstable.feature.versions.enable").default_to("false").high_importance().internal()
        .no_effect("only stable feature levels are advertised")
        .doc("Whether to enable feature levels that are still in development."),
    int("request.timeout.ms").default_to("30000").high_importance()
        .doc("The timeout for requests to other brokers (except from replica fetchers) and for writing transaction \
             state and markers."),
    int("background.threads").default_to("10").at_least(1).high_importance().cluster_wide()
        .no_effect("background work runs on the async runtime and on dedicated threads")
        .doc("The number of threads for background tasks."),
    int("num.io.threads").default_to("8").at_least(1).high_importance().cluster_wide()
        .doc("Parallel fsyncs per log directory; twice as many uncached reads per disk. \
             A dynamic update may at most halve or double it."),
    list("config.providers").default_to("").list_of(&[], true).low_importance().cluster_wide()
        .doc("The providers for references like ${env:NAME} in static configs (env and file are implicit) and in \
             dynamic TLS and SASL configs."),
];
