//! The contents of the files that `ottla security init` writes: node configs, and client configs for several languages.
//!
//! This module does no I/O and generates no secrets.

use std::collections::BTreeMap;

use ottla_tls::IssuedCertificate;
use ottla_types::Secret;
use serde_json::json;

/// The user name for authentication between nodes.
pub(super) const NODE_USER: &str = "node";
/// Name of the per-node file with the cluster's initial SCRAM credentials.
pub(super) const INITIAL_USERS_FILE: &str = "first-users";

const PLAIN_LOGIN_MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
const SCRAM_LOGIN_MODULE: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";
const BASE_PORT: u16 = 9092;
const BASE_REGISTRY_PORT: u16 = 8081;

/// The nodes, users and secrets from which the files are generated.
pub(super) struct SecurityPlan {
    /// Absolute path of the output directory.
    pub(super) directory: String,
    pub(super) cluster_id: String,
    pub(super) authority: IssuedCertificate,
    /// The password for inter-node authentication.
    pub(super) node_password: Secret,
    pub(super) has_schema_registry: bool,
    pub(super) nodes: Vec<Node>,
    pub(super) users: Vec<User>,
}

pub(super) struct Node {
    pub(super) id: u16,
    pub(super) host: String,
    /// The client port; the controller listens on the next port.
    pub(super) port: u16,
    pub(super) log_dir: String,
    pub(super) identity: IssuedCertificate,
}

impl Node {
    /// Consecutive for the nodes of one host, whose client ports are two apart.
    fn registry_port(&self) -> u16 {
        BASE_REGISTRY_PORT + (self.port - BASE_PORT) / 2
    }
}

pub(super) struct User {
    pub(super) name: String,
    pub(super) password: Secret,
    /// A PKCS12 trust store that contains the CA certificate.
    pub(super) trust_store_bytes: Vec<u8>,
    pub(super) store_password: Secret,
}

pub(super) struct OutputFile {
    /// Path relative to the output directory.
    pub(super) name: String,
    pub(super) content: Vec<u8>,
    pub(super) secret: bool,
}

fn secret_file(name: String, content: String) -> OutputFile {
    OutputFile { name, content: content.into_bytes(), secret: true }
}

fn public_file(name: String, content: &[u8]) -> OutputFile {
    OutputFile { name, content: content.to_vec(), secret: false }
}

/// Assigns a client port to each node. Ports on the same host are two apart, because the controller uses the next port.
pub(super) fn assign_ports(hosts: &[String]) -> Vec<(String, u16)> {
    let mut next = BTreeMap::new();
    let port = |host: &String| {
        let port = next.entry(host.clone()).or_insert(BASE_PORT);
        let assigned = *port;
        *port = port.saturating_add(2);
        (host.clone(), assigned)
    };
    hosts.iter().map(port).collect()
}

/// The host names for a node's certificate, including loopback for commands run on the node's machine.
pub(super) fn certificate_hosts(host: &str) -> Vec<String> {
    let mut all = vec![host.trim_start_matches('[').trim_end_matches(']').to_owned()];
    for local in ["localhost", "127.0.0.1", "::1"] {
        if !all.iter().any(|name| name == local) {
            all.push(local.to_owned());
        }
    }
    all
}

impl SecurityPlan {
    pub(super) fn files(&self) -> Vec<OutputFile> {
        let ca = self.authority.certificate.as_bytes();
        let mut files = vec![
            public_file("ca.pem".to_owned(), ca),
            secret_file("ca-key.pem".to_owned(), self.authority.key.expose().to_owned()),
        ];

        for node in &self.nodes {
            let name = |file: &str| format!("node-{}/{file}", node.id);
            let pem = format!("{}{}", node.identity.key.expose(), node.identity.certificate);
            files.extend([
                secret_file(name("server.properties"), self.server_properties(node)),
                secret_file(
                    name("controller-client.properties"),
                    self.controller_client_properties(),
                ),
                secret_file(name("node.pem"), pem),
                secret_file(name(INITIAL_USERS_FILE), self.initial_credentials()),
                public_file(name("ca.pem"), ca),
            ]);
        }

        for user in &self.users {
            let name = |file: &str| format!("user-{}/{file}", user.name);
            files.extend([
                secret_file(
                    name("client.properties"),
                    self.java_properties(user, &self.inline_trust_properties()),
                ),
                secret_file(
                    name("client-before-2.7.properties"),
                    self.java_properties(user, &self.pkcs12_trust_properties(user)),
                ),
                secret_file(name("librdkafka.properties"), self.librdkafka_config(user)),
                secret_file(name("confluent-kafka.json"), self.confluent_kafka_config(user)),
                secret_file(name("kafka-python.json"), self.kafka_python_config(user)),
                public_file(name("ca.pem"), ca),
                public_file(name("ca.p12"), &user.trust_store_bytes),
            ]);
        }

        files
    }

    pub(super) fn node_file_path(&self, node: &Node, file: &str) -> String {
        format!("{}/node-{}/{file}", self.directory, node.id)
    }

    /// The path of a user's file, or of the user's directory if `file` is empty.
    pub(super) fn user_file_path(&self, user: &User, file: &str) -> String {
        let dir = format!("{}/user-{}", self.directory, user.name);
        if file.is_empty() { dir } else { format!("{dir}/{file}") }
    }

    /// The `bootstrap.servers` value.
    pub(super) fn bootstrap_servers(&self) -> String {
        let all = self.nodes.iter().map(|node| format!("{}:{}", node.host, node.port));
        all.collect::<Vec<_>>().join(",")
    }

    /// The `schema.registry.url` value, if the nodes serve the registry.
    pub(super) fn schema_registry_url(&self) -> Option<String> {
        let url = |node: &Node| format!("https://{}:{}", node.host, node.registry_port());
        self.has_schema_registry.then(|| Vec::from_iter(self.nodes.iter().map(url)).join(","))
    }

    /// The credentials that `ottla storage format --add-scram` adds to a new cluster.
    fn initial_credentials(&self) -> String {
        let line = |user: &User| {
            format!("SCRAM-SHA-512=[name={},password={}]\n", user.name, user.password.expose())
        };
        self.users.iter().map(line).collect()
    }

    /// Client config for `--bootstrap-controller`; the controller listeners accept only the node user.
    fn controller_client_properties(&self) -> String {
        format!(
            "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\n\
             sasl.jaas.config={PLAIN_LOGIN_MODULE} username=\"{NODE_USER}\" password=\"{}\";\n{}",
            self.node_password.expose(),
            self.inline_trust_properties()
        )
    }

    fn server_properties(&self, node: &Node) -> String {
        let Node { id, host, port, log_dir, .. } = node;
        let controller = |node: &Node| format!("{}@{}:{}", node.id, node.host, node.port + 1);
        let voters = self.nodes.iter().map(controller).collect::<Vec<_>>().join(",");
        let secret = self.node_password.expose();
        let jaas_config = format!(
            "{PLAIN_LOGIN_MODULE} username=\"{NODE_USER}\" password=\"{secret}\" user_{NODE_USER}=\"{secret}\";"
        );
        let file = |name: &str| self.node_file_path(node, name);
        let key_store = file("node.pem");
        let ca = file("ca.pem");
        let admin =
            self.users.first().map(|user| format!(";User:{}", user.name)).unwrap_or_default();
        let replication_factor = self.nodes.len().min(3);
        // Allow acks=all writes with one replica down.
        let min_isr = replication_factor.saturating_sub(1).max(1);
        format!(
            "\
# Node {id} of cluster {cluster}. Contains passwords: keep it readable only by the node's user.
process.roles=broker,controller
node.id={id}
controller.quorum.voters={voters}
controller.listener.names=CONTROLLER
listeners=CLIENTS://:{port},CONTROLLER://:{controller}
advertised.listeners=CLIENTS://{host}:{port},CONTROLLER://{host}:{controller}
# The log directory. Use a disk with enough space.
log.dirs={log_dir}
# The replication factor, and the in-sync replicas that an acks=all write needs.
default.replication.factor={replication_factor}
min.insync.replicas={min_isr}
offsets.topic.replication.factor={replication_factor}
transaction.state.log.replication.factor={replication_factor}
transaction.state.log.min.isr={min_isr}
share.coordinator.state.topic.replication.factor={replication_factor}
share.coordinator.state.topic.min.isr={min_isr}

# Security. To secure an existing node, copy only this section and adapt the listener names.
listener.security.protocol.map=CLIENTS:SASL_SSL,CONTROLLER:SASL_SSL
inter.broker.listener.name=CLIENTS
ssl.keystore.type=PEM
ssl.keystore.location={key_store}
ssl.truststore.type=PEM
ssl.truststore.location={ca}
listener.name.clients.sasl.enabled.mechanisms=SCRAM-SHA-512,PLAIN
listener.name.controller.sasl.enabled.mechanisms=PLAIN
sasl.mechanism.inter.broker.protocol=PLAIN
sasl.mechanism.controller.protocol=PLAIN
listener.name.clients.scram-sha-512.sasl.jaas.config={SCRAM_LOGIN_MODULE};
listener.name.clients.plain.sasl.jaas.config={jaas_config}
listener.name.controller.plain.sasl.jaas.config={jaas_config}
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:{NODE_USER}{admin}
{registry}",
            registry = self.registry_server_properties(node),
            cluster = self.cluster_id,
            controller = port + 1,
        )
    }

    fn registry_server_properties(&self, node: &Node) -> String {
        if !self.has_schema_registry {
            return String::new();
        }

        let all_interfaces = if node.host.starts_with('[') { "[::]" } else { "0.0.0.0" };
        format!(
            "\n# The schema registry, which has the certificate, users and ACLs of the CLIENTS listener.\n\
             ottla.schema.registry.listener={all_interfaces}:{}\n",
            node.registry_port()
        )
    }

    /// Config for Java clients, Kafka's tools and `ottla`.
    fn java_properties(&self, user: &User, trust: &str) -> String {
        format!(
            "\
bootstrap.servers={}
security.protocol=SASL_SSL
sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config={SCRAM_LOGIN_MODULE} username=\"{}\" password=\"{}\";
{trust}{registry}",
            self.bootstrap_servers(),
            user.name,
            user.password.expose(),
            registry = self.registry_client_properties(user, trust),
        )
    }

    /// Settings for Confluent's Java serializers. librdkafka's files cannot have them, because it rejects unknown keys.
    fn registry_client_properties(&self, user: &User, trust: &str) -> String {
        let Some(url) = self.schema_registry_url() else { return String::new() };
        let trust: String = trust.lines().map(|line| format!("schema.registry.{line}\n")).collect();

        format!(
            "schema.registry.url={url}\nbasic.auth.credentials.source=USER_INFO\n\
             basic.auth.user.info={}:{}\n{trust}",
            user.name,
            user.password.expose(),
        )
    }

    /// Trust settings with the CA certificate inline, so that the file is self-contained.
    fn inline_trust_properties(&self) -> String {
        let certificate = self.authority.certificate.trim_end().replace('\n', "\\n");
        format!("ssl.truststore.type=PEM\nssl.truststore.certificates={certificate}\n")
    }

    fn pkcs12_trust_properties(&self, user: &User) -> String {
        let path = self.user_file_path(user, "ca.p12");
        let password = user.store_password.expose();
        format!(
            "ssl.truststore.type=PKCS12\nssl.truststore.location={path}\nssl.truststore.password={password}\n"
        )
    }

    /// librdkafka config in the line format that `kcat -F` reads.
    fn librdkafka_config(&self, user: &User) -> String {
        format!(
            "\
bootstrap.servers={}
security.protocol=SASL_SSL
sasl.mechanism=SCRAM-SHA-512
sasl.username={}
sasl.password={}
ssl.ca.location={}
",
            self.bootstrap_servers(),
            user.name,
            user.password.expose(),
            self.user_file_path(user, "ca.pem"),
        )
    }

    /// JSON config for librdkafka-based clients that take a dictionary, with the CA certificate inline.
    fn confluent_kafka_config(&self, user: &User) -> String {
        let settings = json!({
            "bootstrap.servers": self.bootstrap_servers(),
            "security.protocol": "SASL_SSL",
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.username": user.name,
            "sasl.password": user.password.expose(),
            "ssl.ca.pem": self.authority.certificate,
        });
        format!("{settings:#}\n")
    }

    fn kafka_python_config(&self, user: &User) -> String {
        let settings = json!({
            "bootstrap_servers": self.bootstrap_servers(),
            "security_protocol": "SASL_SSL",
            "sasl_mechanism": "SCRAM-SHA-512",
            "sasl_plain_username": user.name,
            "sasl_plain_password": user.password.expose(),
            "ssl_cafile": self.user_file_path(user, "ca.pem"),
        });
        format!("{settings:#}\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_on_same_host_get_distinct_ports() {
        let hosts = ["a", "b", "a"].map(str::to_owned);
        let ports: Vec<u16> = assign_ports(&hosts).into_iter().map(|(_, port)| port).collect();
        assert_eq!(ports, [9092, 9092, 9094]);
        assert_eq!(
            certificate_hosts("b1.example"),
            ["b1.example", "localhost", "127.0.0.1", "::1"]
        );
        assert_eq!(certificate_hosts("[::1]"), ["::1", "localhost", "127.0.0.1"]);
    }
}
