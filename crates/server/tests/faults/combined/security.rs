//! TLS and SASL on all listeners. With SASL, the workload's user depends on ACLs, and the brokers on SCRAM credentials.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Result;
use ottla_client::Security;

use super::feature::Feature;
use super::operator;
use super::plan::Plan;

/// The argument of `ottla storage format --add-scram`.
pub(super) const BROKER_CREDENTIAL: &str = "SCRAM-SHA-256=[name=node,password=secret]";

/// The HTTP header value for `workload:secret`.
pub(super) const WORKLOAD_AUTHORIZATION: &str = "Basic d29ya2xvYWQ6c2VjcmV0";

/// The commands that authorize the workload.
pub(super) const GRANTS: [&str; 4] = [
    "acl grant workload all --cluster",
    "acl grant workload all --group *",
    "acl grant workload all --topic *",
    "acl grant workload all --transactional-id *",
];

const PLAIN_MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule";
const SCRAM_MODULE: &str = "org.apache.kafka.common.security.scram.ScramLoginModule";

#[derive(Debug)]
pub(super) struct ClusterSecurity {
    /// The directory with the certificates, if there is TLS. All nodes share one.
    certificates: Option<PathBuf>,
    has_sasl: bool,
}

impl ClusterSecurity {
    pub(super) fn create(plan: &Plan, parent: &Path) -> Result<Self> {
        let mut security = Self { certificates: None, has_sasl: plan.has(Feature::Sasl) };

        if plan.has(Feature::Tls) {
            let directory = parent.join("security");
            operator::run_offline(&format!(
                "security init {} --hosts 127.0.0.1",
                directory.display()
            ))?;
            security.certificates = Some(directory.join("node-1"));
        }
        Ok(security)
    }

    fn protocol(&self) -> &'static str {
        match (self.has_sasl, self.certificates.is_some()) {
            (false, false) => "PLAINTEXT",
            (false, true) => "SSL",
            (true, false) => "SASL_PLAINTEXT",
            (true, true) => "SASL_SSL",
        }
    }

    fn trust_store_properties(&self) -> String {
        let Some(directory) = &self.certificates else { return String::new() };
        format!("ssl.truststore.type=PEM\nssl.truststore.location={}/ca.pem\n", directory.display())
    }

    /// The lines for a node's `server.properties`.
    pub(super) fn node_properties(&self) -> String {
        let mut text = self.trust_store_properties();
        text += &format!(
            "listener.security.protocol.map=PLAINTEXT:{0},INTERNAL:{0},CONTROLLER:{0}\n",
            self.protocol()
        );

        if let Some(directory) = &self.certificates {
            text += &format!(
                "ssl.keystore.type=PEM\nssl.keystore.location={}/node.pem\n",
                directory.display()
            );
        }

        if self.has_sasl {
            let login = r#"required username="node" password="secret""#;
            let users = r#"user_node="secret" user_workload="secret""#;
            text += &format!(
                "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:node
connections.max.reauth.ms=20000
sasl.enabled.mechanisms=PLAIN
sasl.mechanism.controller.protocol=PLAIN
sasl.mechanism.inter.broker.protocol=SCRAM-SHA-256
listener.name.internal.sasl.enabled.mechanisms=SCRAM-SHA-256
listener.name.internal.scram-sha-256.sasl.jaas.config={SCRAM_MODULE} {login};
listener.name.controller.plain.sasl.jaas.config={PLAIN_MODULE} {login} {users};
listener.name.plaintext.plain.sasl.jaas.config={PLAIN_MODULE} {login} {users};
"
            );
        }
        text
    }

    pub(super) fn client_properties(&self, user: &str) -> String {
        let mut text = self.trust_store_properties();
        text += &format!("security.protocol={}\n", self.protocol());

        if self.has_sasl {
            text += "sasl.mechanism=PLAIN\n";
            text += &format!(
                "sasl.jaas.config={PLAIN_MODULE} required username=\"{user}\" password=\"secret\";\n"
            );
        }
        text
    }

    pub(super) fn of_workload(&self) -> Result<Security> {
        let text = self.client_properties("workload");
        let pairs = text.lines().filter_map(|line| line.split_once('='));

        Ok(Security::from_properties(&BTreeMap::from_iter(
            pairs.map(|(key, value)| (key.into(), value.into())),
        ))?)
    }
}
