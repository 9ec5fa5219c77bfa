//! Client libraries against listeners with TLS and authentication. A client with the right password or certificate is
//! authenticated. With a wrong password or an untrusted server, it gets an error in bounded time.
//!
//! The results are the rows of a table in docs/reference/compatibility.md. `UPDATE_EXPECT=1` rewrites them.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ottla_conformance::{ClientError, Driver};
use ottla_testkit::{Node, NodeKind, NodeOptions, tls_store_path};
use serde_json::{Value, json};

use crate::client_matrix::columns::CapabilityResult;
use crate::client_matrix::table::Table;
use crate::client_matrix::{
    DriverLanguage, GO, NODE, PYTHON, PYTHON_OLD, is_downloaded, java, start_driver,
};

const MECHANISMS: [&str; 3] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"];
/// Mechanisms that a library cannot use, even with Apache Kafka 4.3.1: library name, mechanism prefix and reason.
const UNSUPPORTED: [(&str, &str, &str); 1] = [(
    "librdkafka",
    "SCRAM",
    "before 2.6.1 it sends its nonce twice, which Kafka 4.3 also rejects",
)];
/// How long a client may take to report that it cannot connect.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(40);

#[test]
fn confluent_kafka() -> Result<()> {
    check_library_authentication(&PYTHON, "confluent-kafka")
}

#[test]
fn librdkafka() -> Result<()> {
    check_library_authentication(&PYTHON_OLD, "librdkafka")
}

#[test]
fn kafka_python() -> Result<()> {
    check_library_authentication(&PYTHON, "kafka-python")
}

#[test]
fn aiokafka() -> Result<()> {
    check_library_authentication(&PYTHON, "aiokafka")
}

#[test]
fn kafkajs() -> Result<()> {
    check_library_authentication(&NODE, "kafkajs")
}

#[test]
fn platformatic_kafka() -> Result<()> {
    check_library_authentication(&NODE, "@platformatic/kafka")
}

#[test]
fn franz_go() -> Result<()> {
    check_library_authentication(&GO, "franz-go")
}

#[test]
fn sarama() -> Result<()> {
    check_library_authentication(&GO, "sarama")
}

#[test]
fn kafka_clients_2() -> Result<()> {
    check_library_authentication(&java("kafka-clients/libs/2.1.1/*"), "kafka-clients 2")
}

#[test]
fn kafka_clients_4() -> Result<()> {
    check_library_authentication(&java("kafka-clients/libs/4.3.1/*"), "kafka-clients 4")
}

/// Tests every authentication method and every failure case with one library.
fn check_library_authentication(language: &DriverLanguage, library: &str) -> Result<()> {
    if !is_downloaded(language, library) {
        return Ok(());
    }
    let secured = SecuredNode::start(NodeKind::under_test())?;
    let driver = start_driver(language, library, secured.node.bootstrap())?;
    let cells = LibraryClient { driver, topics: 0 }.test_all_methods(library, &secured);
    let cells = cells.with_context(|| secured.node.output_tail())?;
    let table = Table {
        first_column: "client over TLS",
        columns: &[&MECHANISMS[..], &["certificate", "error reporting"]].concat(),
    };
    table.check(library, &cells)
}

/// A node with three TLS listeners: one with SASL, one with client certificates, and one with an expired certificate.
struct SecuredNode {
    node: Node,
    sasl: String,
    /// The address of the listener that requires a client certificate.
    mtls: String,
    /// The address of the listener whose server certificate has expired.
    expired: String,
}

impl SecuredNode {
    fn start(kind: NodeKind) -> Result<Self> {
        let package = "org.apache.kafka.common.security";
        let map =
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,USERS:SASL_SSL,CERTIFICATES:SSL,EXPIRED:SSL";
        let mut options = NodeOptions::default()
            .with_property("listener.security.protocol.map", map)
            .with_property("sasl.enabled.mechanisms", &MECHANISMS.join(","))
            .with_property(
                "listener.name.users.plain.sasl.jaas.config",
                &format!("{package}.plain.PlainLoginModule required user_ada=\"hush\";"),
            )
            .with_property("ssl.keystore.location", &tls_store_path("server.p12"))
            .with_property("ssl.keystore.type", "PKCS12")
            .with_property("ssl.keystore.password", "secret")
            .with_property("ssl.key.password", "secret")
            .with_property("ssl.truststore.location", &tls_store_path("trust.p12"))
            .with_property("ssl.truststore.type", "PKCS12")
            .with_property("ssl.truststore.password", "secret")
            .with_property("listener.name.certificates.ssl.client.auth", "required")
            .with_property(
                "listener.name.expired.ssl.keystore.location",
                &tls_store_path("expired.p12"),
            )
            .with_property(
                "listener.name.expired.ssl.truststore.location",
                &tls_store_path("other-trust.p12"),
            );
        for mechanism in &MECHANISMS[1..] {
            let scram = format!("{mechanism}=[name=ada,password=hush]");
            options = options.with_property(
                &format!("listener.name.users.{}.sasl.jaas.config", mechanism.to_lowercase()),
                &format!("{package}.scram.ScramLoginModule required;"),
            );
            options.format_arguments.extend(["--add-scram".to_owned(), scram]);
        }
        options.listeners = vec!["USERS", "CERTIFICATES", "EXPIRED"];
        let node = Node::start(kind, options)?;
        let address = |name| node.listener(name).map(str::to_owned);
        let (sasl, mtls) = (address("USERS")?, address("CERTIFICATES")?);
        let expired = address("EXPIRED")?;
        Ok(Self { node, sasl, mtls, expired })
    }
}

/// Returns valid client security settings for a SASL mechanism.
fn sasl_settings(mechanism: &str) -> Value {
    json!({
        "mechanism": mechanism, "user": "ada", "password": "hush",
        "authority": tls_store_path("ca.pem"), "truststore": tls_store_path("trust.p12"),
    })
}

struct LibraryClient {
    driver: Driver,
    topics: u32,
}

impl LibraryClient {
    /// Tests each SASL mechanism, client certificates and untrusted servers. Returns the library's table row.
    fn test_all_methods(&mut self, library: &str, secured: &SecuredNode) -> Result<Vec<String>> {
        let mut cells = Vec::new();
        for mechanism in MECHANISMS {
            let mut unsupported = UNSUPPORTED.iter();
            let limitation =
                unsupported.find(|(name, kind, _)| *name == library && mechanism.starts_with(kind));
            if let Some((_, _, reason)) = limitation {
                self.check_rejected(&secured.sasl, &sasl_settings(mechanism)).context(*reason)?;
                cells.push(CapabilityResult::Unsupported((*reason).to_owned()).to_string());
                continue;
            }
            self.check_accepted(&secured.sasl, &sasl_settings(mechanism)).context(mechanism)?;
            let mut wrong = sasl_settings(mechanism);
            wrong["password"] = "hash".into();
            self.check_rejected(&secured.sasl, &wrong)
                .with_context(|| format!("{mechanism} with a wrong password"))?;
            cells.push(CapabilityResult::Supported.to_string());
        }
        let mut tls_settings = json!({
            "authority": tls_store_path("ca.pem"), "truststore": tls_store_path("trust.p12"),
            "identity": tls_store_path("client.pem"), "keystore": tls_store_path("client.p12"),
        });
        self.check_accepted(&secured.mtls, &tls_settings).context("client certificate")?;
        tls_settings["authority"] = tls_store_path("other-ca.pem").into();
        tls_settings["truststore"] = tls_store_path("other-trust.p12").into();
        self.check_rejected(&secured.mtls, &tls_settings)
            .context("server certificate from an untrusted CA")?;
        self.check_rejected(&secured.expired, &tls_settings)
            .context("expired server certificate")?;
        cells.extend(
            [CapabilityResult::Supported, CapabilityResult::Supported].map(|cell| cell.to_string()),
        );
        Ok(cells)
    }

    /// Checks that the client can connect, produce ten records and consume them.
    fn check_accepted(&mut self, address: &str, security: &Value) -> Result<()> {
        self.driver.call(&json!({"do": "connect", "bootstrap": address, "security": security}))?;
        self.topics += 1;
        let topic = format!("t{}", self.topics);
        self.driver
            .call(&json!({"do": "create", "topic": topic, "partitions": 1, "configs": {}}))?;
        let sent =
            json!({"do": "generate", "topic": topic, "count": 10, "size": 10, "codec": "none"});
        ensure!(self.driver.call(&sent)? == json!(10), "not every record was acknowledged");
        let read = json!({"do": "count", "topic": topic, "partitions": [0], "count": 10});
        let read = self.driver.call(&read)?;
        ensure!(read["count"] == json!(10), "{read}");
        Ok(())
    }

    /// Checks that the client reports an error within [`FAILURE_TIMEOUT`], whichever side rejects the other.
    fn check_rejected(&mut self, address: &str, security: &Value) -> Result<()> {
        let started = Instant::now();
        let connect = json!({"do": "connect", "bootstrap": address, "security": security});
        let rejected: ClientError = match self.driver.try_call(&connect)? {
            Err(rejected) => rejected,
            Ok(_) => self.driver.expect_error(&json!({"do": "topics"}))?,
        };
        let elapsed = started.elapsed();
        ensure!(elapsed < FAILURE_TIMEOUT, "the error took {elapsed:?}: {rejected:?}");
        Ok(())
    }
}
