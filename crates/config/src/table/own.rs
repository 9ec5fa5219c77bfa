//! Keys that only this server has, and broker keys that Kafka knows in dynamic configs only.
//!
//! Data only. A row ends with its description.

use crate::key::{Check, Key, boolean, long, password, string};

/// Keys of this server.
#[rustfmt::skip] // one key reads as one entry
pub(super) const KEYS: &[Key] = &[
    string("ottla.durability").or("fsync").one_of(&["fsync", "os"]).high().cluster_wide()
        .doc("When a write counts as kept: fsync, once it is on disk; os, once the operating system has it, as Kafka does."),
    string("ottla.http.listener").or("127.0.0.1:9404").check(Check::HttpListener)
        .doc("Address of /metrics, /jolokia/ and the health checks, or none; a node starts without it if the default port is taken."),
    string("ottla.http.user").or("ottla")
        .doc("User of that address, who logs in with ottla.http.password."),
    password("ottla.http.password").null()
        .doc("Password (HTTP basic) without which that address shows only /livez, /readyz, /healthz and /startupz."),
    string("ottla.http.password.file").null()
        .doc("File with that password alone."),
    password("ottla.http.token").null()
        .doc("Token (HTTP bearer) that does the same as the password; with both, either is enough."),
    string("ottla.http.token.file").null()
        .doc("File with that token alone, which Prometheus can read too."),
    string("ottla.http.ssl.keystore.location").null()
        .doc("File with the private key and the certificates of that address; it speaks HTTPS then."),
    string("ottla.http.ssl.keystore.type").or("JKS")
        .doc("Format of that file: JKS, PKCS12 or PEM."),
    password("ottla.http.ssl.keystore.password").null()
        .doc("Password of that file."),
    password("ottla.http.ssl.key.password").null()
        .doc("Password of the private key in it."),
    string("ottla.ssl.crl.location").null().per_broker()
        .doc("File with certificate revocation lists, in PEM or DER. A certificate that no current CRL covers is rejected."),
    boolean("ottla.ssl.crl.fetch.enable").or("false")
        .doc("Check certificates against the CRLs at their distribution points; Java's `checkRevocation` in `KAFKA_OPTS` sets it."),
    string("ottla.metrics.rules").or("")
        .doc("File with rules of the Prometheus JMX exporter for the names of metrics at /metrics; if empty, Strimzi's names are used."),
    string("ottla.otlp.endpoint").or("").check(Check::OtlpEndpoint)
        .doc("OpenTelemetry collector to which all metrics are sent, such as http://127.0.0.1:4318; empty for none."),
    long("ottla.otlp.interval.ms").or("60000").at_least(100)
        .doc("Interval at which metrics are sent to the OpenTelemetry collector."),
    long("ottla.otlp.trace.every").or("0").at_least(0).cluster_wide()
        .doc("One in this many requests is sent to the OpenTelemetry collector as a trace; 0 for none."),
    string("ottla.produce.validation").or("header").one_of(&["header", "records"])
        .doc("How batches are checked on produce: their headers and checksums, or every record as Kafka does."),
    long("ottla.scrub.bytes.per.second").or("4194304").at_least(0).cluster_wide()
        .doc("Bytes a second of closed segments that are verified in the background; 0 turns it off."),
    long("ottla.scrub.interval.ms").or("604800000").at_least(1).cluster_wide()
        .doc("Time between the starts of two verifications of all logs."),
];

/// Keys that exist in dynamic broker configs only (KIP-73, KIP-113).
#[rustfmt::skip] // one key reads as one entry
pub(super) const DYNAMIC_ONLY: &[Key] = &[
    long("leader.replication.throttled.rate").or("9223372036854775807").at_least(0).cluster_wide()
        .doc("Bytes a second that throttled replicas may read from this leader."),
    long("follower.replication.throttled.rate").or("9223372036854775807").at_least(0).cluster_wide()
        .doc("Bytes a second that throttled replicas of this follower may fetch."),
    long("replica.alter.log.dirs.io.max.bytes.per.second").or("9223372036854775807").at_least(0).cluster_wide()
        .doc("Bytes a second that may be moved between data directories."),
];
