//! Transactions and producer ids.
//!
//! Data only: names, types, defaults and bounds match Apache Kafka 4.4; descriptions and support status are Ottla's.

use crate::key::{Key, boolean, int, short};

#[rustfmt::skip] // keep one entry per key
pub(super) const KEYS: &[Key] = &[
    int("transaction.max.timeout.ms").default_to("900000").at_least(1).high_importance()
        .doc("The maximum transaction timeout that a producer may request."),
    int("transactional.id.expiration.ms").default_to("604800000").at_least(1).high_importance()
        .doc("The idle time after which a transactional id expires."),
    boolean("transaction.partition.verification.enable").default_to("true").low_importance().cluster_wide()
        .doc("Whether to verify that a write belongs to an open transaction. Transaction version 2 always verifies."),
    boolean("transaction.two.phase.commit.enable").default_to("false").low_importance()
        .doc("Whether to allow two-phase commit (KIP-939). It has no effect, because Ottla does not support \
             InitProducerId version 6."),
    int("transaction.abort.timed.out.transaction.cleanup.interval.ms").default_to("10000").at_least(1).low_importance()
        .doc("The interval between checks for timed-out transactions to abort."),
    int("transaction.remove.expired.transaction.cleanup.interval.ms").default_to("3600000").at_least(1).low_importance()
        .doc("The interval between checks for expired transactional ids."),
    int("transaction.state.log.num.partitions").default_to("50").at_least(1).high_importance()
        .doc("The number of partitions that the transaction state topic is created with."),
    short("transaction.state.log.replication.factor").default_to("3").at_least(1).high_importance()
        .doc("The replication factor that the transaction state topic is created with."),
    int("transaction.state.log.min.isr").default_to("2").at_least(1).high_importance()
        .doc("The min.insync.replicas that the transaction state topic is created with."),
    int("transaction.state.log.segment.bytes").default_to("104857600").at_least(1).high_importance()
        .doc("The segment size that the transaction state topic is created with."),
    int("transaction.state.log.load.buffer.size").default_to("5242880").at_least(1).high_importance()
        .doc("The read buffer size, in bytes, for loading state from the transaction state topic."),
    int("add.partitions.to.txn.retry.backoff.ms").default_to("20").at_least(1).high_importance()
        .doc("The backoff before retrying to add a partition to a transaction. Rarely used, because the coordinator \
             holds the request instead."),
    int("add.partitions.to.txn.retry.backoff.max.ms").default_to("100").at_least(0).high_importance()
        .doc("With transaction version 2, how long a write waits for the producer's previous transaction to complete."),
];
