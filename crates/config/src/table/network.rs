//! Listeners, sockets and connection limits.
//!
//! Data only: names, types, defaults and bounds match Apache Kafka 4.4; descriptions and support status are Ottla's.

use crate::key::{Key, int, list, long, string};

#[rustfmt::skip] // keep one entry per key
pub(super) const KEYS: &[Key] = &[
    list("listeners").default_to("PLAINTEXT://:9092").list_of(&[], false).high_importance().per_broker()
        .doc("The NAME://host:port addresses to bind; no host means all interfaces. Loopback if this and \
             KAFKA_ADVERTISED_LISTENERS are unset."),
    list("advertised.listeners").default_null().list_of(&[], false).high_importance()
        .doc("The addresses advertised to clients and other nodes (not 0.0.0.0). If not set, listeners is used."),
    string("listener.security.protocol.map").default_to("SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT").low_importance().per_broker()
        .doc("Maps each listener name to its security protocol."),
    string("inter.broker.listener.name").default_null()
        .doc("The name of the listener used for inter-broker communication. It must be an advertised listener."),
    string("security.inter.broker.protocol").default_to("PLAINTEXT").one_of(&["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"])
        .doc("Selects the inter-broker listener named after this protocol. Set either this or \
             inter.broker.listener.name, not both."),
    list("early.start.listeners").default_null().list_of(&[], true).high_importance()
        .doc("The controller listeners that accept super users before ACLs are loaded (default: all). Broker listeners \
             always wait for ACLs."),
    int("num.network.threads").default_to("3").at_least(1).high_importance().cluster_wide()
        .no_effect("each connection is a task on the worker threads; see ottla.worker.threads")
        .doc("The number of threads per listener that read requests and write responses."),
    int("queued.max.requests").default_to("500").at_least(1).high_importance()
        .no_effect("queued requests are limited by their total size, and to 64 per connection")
        .doc("The number of requests that may be queued before the broker stops reading from sockets."),
    long("queued.max.request.bytes").default_to("-1")
        .doc("Memory for queued requests: at least socket.request.max.bytes, capped at 4 GiB. -1 is \
             512 MiB or a quarter of memory, if less."),
    int("socket.send.buffer.bytes").default_to("102400").high_importance()
        .doc("The SO_SNDBUF size of server sockets. If not set explicitly, or -1, the OS tunes it for each connection."),
    int("socket.receive.buffer.bytes").default_to("102400").high_importance()
        .doc("The SO_RCVBUF size of server sockets. If not set explicitly, or -1, the OS tunes it for each connection."),
    int("socket.request.max.bytes").default_to("104857600").at_least(1).high_importance()
        .doc("The maximum size of a request. The broker closes a connection that sends a larger one."),
    int("socket.listen.backlog.size").default_to("50").at_least(1)
        .doc("The maximum number of pending connections on a listener socket. If not set explicitly, 1,024 is used."),
    long("socket.connection.setup.timeout.ms").default_to("10000")
        .doc("The timeout for connecting to another node. Raft messages and metadata log fetches use their own \
             timeouts."),
    long("socket.connection.setup.timeout.max.ms").default_to("30000")
        .no_effect("the timeout is the same for every attempt")
        .doc("The upper limit for the connection setup timeout, which grows after each failed attempt."),
    int("max.connections").default_to("2147483647").at_least(0).cluster_wide()
        .doc("The limit on open connections, broker-wide (a separate inter-broker listener is exempt) or per \
             listener.name prefix."),
    int("max.connections.per.ip").default_to("2147483647").at_least(0).cluster_wide()
        .doc("The maximum number of connections from one IP address. It may be 0 only if \
             max.connections.per.ip.overrides is set."),
    string("max.connections.per.ip.overrides").default_to("").cluster_wide()
        .doc("Per-host overrides of max.connections.per.ip, as host:count pairs."),
    int("max.connection.creation.rate").default_to("2147483647").at_least(0).cluster_wide()
        .doc("The limit on new connections per second, broker-wide (a separate inter-broker listener is exempt) or \
             per listener.name prefix."),
    long("connections.max.idle.ms").default_to("600000")
        .doc("The time after which an idle connection is closed; -1 means never."),
    int("connection.failed.authentication.delay.ms").default_to("100").at_least(0).low_importance()
        .doc("The delay before rejecting invalid SASL credentials. It must be below connections.max.idle.ms, unless \
             that is -1."),
    long("connections.max.reauth.ms").default_to("0")
        .doc("The maximum lifetime of a SASL session before the client must re-authenticate. With 0, only \
             credential expiry sets one."),
    int("fetch.max.bytes").default_to("57671680").at_least(1024)
        .doc("The maximum number of bytes of records in one Fetch response, unless its first batch is larger. It also \
             limits ShareFetch."),
    int("max.incremental.fetch.session.cache.slots").default_to("1000").at_least(0)
        .doc("The maximum number of cached incremental fetch sessions."),
    int("max.request.partition.size.limit").default_to("2000").at_least(1)
        .doc("The maximum number of partitions in one DescribeTopicPartitions response."),
    int("fetch.purgatory.purge.interval.requests").default_to("1000")
        .no_effect("completed requests are removed from the purgatory immediately")
        .doc("The number of completed Fetch requests after which the purgatory is purged."),
    int("producer.purgatory.purge.interval.requests").default_to("1000")
        .no_effect("completed requests are removed from the purgatory immediately")
        .doc("The number of completed Produce requests after which the purgatory is purged."),
    int("delete.records.purgatory.purge.interval.requests").default_to("1")
        .no_effect("completed requests are removed from the purgatory immediately")
        .doc("The number of completed DeleteRecords requests after which the purgatory is purged."),
    int("share.fetch.purgatory.purge.interval.requests").default_to("1000")
        .no_effect("completed requests are removed from the purgatory immediately")
        .doc("The number of completed ShareFetch requests after which the purgatory is purged."),
];
