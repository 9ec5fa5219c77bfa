//! The contents of the files that `ottla security init` writes: node configs, and client configs for several languages.
//!
//! This module does no I/O and generates no secrets.

use std::collections::BTreeMap;

use ottla_tls::Issued;
use ottla_types::Secret;
use serde_json::json;

/// The user that nodes authenticate as with each other.
pub(super) const NODE_USER: &str = "node";
/// Name of the per-node file with the cluster's initial SCRAM credentials.
pub(super) const FIRST_USERS: &str = "first-users";

const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
const SCRAM: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";
const PORT: u16 = 9092;

/// Everything that determines the file contents.
pub(super) struct Plan {
    /// Absolute path.
    pub(super) directory: String,
    pub(super) cluster_id: String,
    pub(super) authority: Issued,
    /// The password for inter-node authentication.
    pub(super) node_password: Secret,
    pub(super) nodes: Vec<Node>,
    pub(super) users: Vec<User>,
}

/// A node.
pub(super) struct Node {
    pub(super) id: u16,
    pub(super) host: String,
    /// The client port; the controller listens on the next port.
    pub(super) port: u16,
    pub(super) own: Issued,
}

/// A user.
pub(super) struct User {
    pub(super) name: String,
    pub(super) password: Secret,
    /// A PKCS12 trust store that contains the CA certificate.
    pub(super) store: Vec<u8>,
    pub(super) store_password: Secret,
}

/// A file to be written.
pub(super) struct File {
    /// Path relative to the output directory.
    pub(super) name: String,
    pub(super) content: Vec<u8>,
    pub(super) secret: bool,
}

fn secret(name: String, content: String) -> File {
    File { name, content: content.into_bytes(), secret: true }
}

fn public(name: String, content: &[u8]) -> File {
    File { name, content: content.to_vec(), secret: false }
}

/// Assigns a client port to each node; nodes on the same host get successive port pairs.
pub(super) fn ports(hosts: &[String]) -> Vec<(String, u16)> {
    let mut next = BTreeMap::new();
    let port = |host: &String| {
        let port = next.entry(host.clone()).or_insert(PORT);
        let own = *port;
        *port = port.saturating_add(2);
        (host.clone(), own)
    };
    hosts.iter().map(port).collect()
}

/// The host names for a node's certificate, including loopback for commands run on the node's machine.
pub(super) fn names(host: &str) -> Vec<String> {
    let mut all = vec![host.trim_start_matches('[').trim_end_matches(']').to_owned()];
    for local in ["localhost", "127.0.0.1", "::1"] {
        if !all.iter().any(|name| name == local) {
            all.push(local.to_owned());
        }
    }
    all
}

impl Plan {
    /// All files to write.
    pub(super) fn files(&self) -> Vec<File> {
        let ca = self.authority.certificate.as_bytes();
        let mut files = vec![
            public("ca.pem".to_owned(), ca),
            secret("ca-key.pem".to_owned(), self.authority.key.expose().to_owned()),
        ];
        for node in &self.nodes {
            let name = |file: &str| format!("node-{}/{file}", node.id);
            let own = format!("{}{}", node.own.key.expose(), node.own.certificate);
            files.extend([
                secret(name("server.properties"), self.server_properties(node)),
                secret(name("controller-client.properties"), self.controller_client()),
                secret(name("node.pem"), own),
                secret(name(FIRST_USERS), self.first_users()),
                public(name("ca.pem"), ca),
            ]);
        }
        for user in &self.users {
            let name = |file: &str| format!("user-{}/{file}", user.name);
            files.extend([
                secret(name("client.properties"), self.java(user, &self.inline_trust())),
                secret(
                    name("client-before-2.7.properties"),
                    self.java(user, &self.stored_trust(user)),
                ),
                secret(name("librdkafka.properties"), self.librdkafka(user)),
                secret(name("confluent-kafka.json"), self.confluent_kafka(user)),
                secret(name("kafka-python.json"), self.kafka_python(user)),
                public(name("ca.pem"), ca),
                public(name("ca.p12"), &user.store),
            ]);
        }
        files
    }

    pub(super) fn node_file(&self, node: &Node, file: &str) -> String {
        format!("{}/node-{}/{file}", self.directory, node.id)
    }

    /// The path of a user's file, or of the user's directory if `file` is empty.
    pub(super) fn user_file(&self, user: &User, file: &str) -> String {
        let folder = format!("{}/user-{}", self.directory, user.name);
        if file.is_empty() { folder } else { format!("{folder}/{file}") }
    }

    /// The `bootstrap.servers` value.
    pub(super) fn bootstrap(&self) -> String {
        let all = self.nodes.iter().map(|node| format!("{}:{}", node.host, node.port));
        all.collect::<Vec<_>>().join(",")
    }

    /// The credentials that `ottla storage format --add-scram` adds to a new cluster.
    fn first_users(&self) -> String {
        let line = |user: &User| {
            format!("SCRAM-SHA-512=[name={},password={}]\n", user.name, user.password.expose())
        };
        self.users.iter().map(line).collect()
    }

    /// Client config for `--bootstrap-controller`; the controller listeners accept only the node user.
    fn controller_client(&self) -> String {
        format!(
            "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\n\
             sasl.jaas.config={PLAIN} username=\"{NODE_USER}\" password=\"{}\";\n{}",
            self.node_password.expose(),
            self.inline_trust()
        )
    }

    fn server_properties(&self, node: &Node) -> String {
        let Node { id, host, port, .. } = node;
        let controller = |node: &Node| format!("{}@{}:{}", node.id, node.host, node.port + 1);
        let voters = self.nodes.iter().map(controller).collect::<Vec<_>>().join(",");
        let secret = self.node_password.expose();
        let login = format!(
            "{PLAIN} username=\"{NODE_USER}\" password=\"{secret}\" user_{NODE_USER}=\"{secret}\";"
        );
        let file = |name: &str| self.node_file(node, name);
        let (own, ca, data) = (file("node.pem"), file("ca.pem"), file("data"));
        let admin =
            self.users.first().map(|user| format!(";User:{}", user.name)).unwrap_or_default();
        let copies = self.nodes.len().min(3);
        // Stay available with one node down.
        let safe = copies.saturating_sub(1).max(1);
        format!(
            "\
# Node {id} of cluster {cluster}. It has passwords: keep it readable for the node's user alone.
process.roles=broker,controller
node.id={id}
controller.quorum.voters={voters}
controller.listener.names=CONTROLLER
listeners=CLIENTS://:{port},CONTROLLER://:{controller}
advertised.listeners=CLIENTS://{host}:{port}
# Where the records are: give them a disk with room.
log.dirs={data}
# How many nodes have a copy of each record, and how many must have it before it is acknowledged.
default.replication.factor={copies}
min.insync.replicas={safe}
offsets.topic.replication.factor={copies}
transaction.state.log.replication.factor={copies}
transaction.state.log.min.isr={safe}
share.coordinator.state.topic.replication.factor={copies}
share.coordinator.state.topic.min.isr={safe}

# What protects it. A node that has a file already needs only this part, and the names of its listeners in it.
listener.security.protocol.map=CLIENTS:SASL_SSL,CONTROLLER:SASL_SSL
inter.broker.listener.name=CLIENTS
ssl.keystore.type=PEM
ssl.keystore.location={own}
ssl.truststore.type=PEM
ssl.truststore.location={ca}
listener.name.clients.sasl.enabled.mechanisms=SCRAM-SHA-512,PLAIN
listener.name.controller.sasl.enabled.mechanisms=PLAIN
sasl.mechanism.inter.broker.protocol=PLAIN
sasl.mechanism.controller.protocol=PLAIN
listener.name.clients.scram-sha-512.sasl.jaas.config={SCRAM};
listener.name.clients.plain.sasl.jaas.config={login}
listener.name.controller.plain.sasl.jaas.config={login}
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:{NODE_USER}{admin}
",
            cluster = self.cluster_id,
            controller = port + 1,
        )
    }

    /// Config for Java clients, Kafka's tools and `ottla`.
    fn java(&self, user: &User, trust: &str) -> String {
        format!(
            "\
bootstrap.servers={}
security.protocol=SASL_SSL
sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config={SCRAM} username=\"{}\" password=\"{}\";
{trust}",
            self.bootstrap(),
            user.name,
            user.password.expose(),
        )
    }

    /// Trust settings with the CA certificate inline, so that the file is self-contained.
    fn inline_trust(&self) -> String {
        let certificate = self.authority.certificate.trim_end().replace('\n', "\\n");
        format!("ssl.truststore.type=PEM\nssl.truststore.certificates={certificate}\n")
    }

    fn stored_trust(&self, user: &User) -> String {
        let (path, password) = (self.user_file(user, "ca.p12"), user.store_password.expose());
        format!(
            "ssl.truststore.type=PKCS12\nssl.truststore.location={path}\nssl.truststore.password={password}\n"
        )
    }

    /// librdkafka config in the line format that `kcat -F` reads.
    fn librdkafka(&self, user: &User) -> String {
        format!(
            "\
bootstrap.servers={}
security.protocol=SASL_SSL
sasl.mechanism=SCRAM-SHA-512
sasl.username={}
sasl.password={}
ssl.ca.location={}
",
            self.bootstrap(),
            user.name,
            user.password.expose(),
            self.user_file(user, "ca.pem"),
        )
    }

    /// JSON config for librdkafka-based clients that take a dictionary, with the CA certificate inline.
    fn confluent_kafka(&self, user: &User) -> String {
        let settings = json!({
            "bootstrap.servers": self.bootstrap(),
            "security.protocol": "SASL_SSL",
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.username": user.name,
            "sasl.password": user.password.expose(),
            "ssl.ca.pem": self.authority.certificate,
        });
        format!("{settings:#}\n")
    }

    fn kafka_python(&self, user: &User) -> String {
        let settings = json!({
            "bootstrap_servers": self.bootstrap(),
            "security_protocol": "SASL_SSL",
            "sasl_mechanism": "SCRAM-SHA-512",
            "sasl_plain_username": user.name,
            "sasl_plain_password": user.password.expose(),
            "ssl_cafile": self.user_file(user, "ca.pem"),
        });
        format!("{settings:#}\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_of_one_host_have_their_own_ports() {
        let hosts = ["a", "b", "a"].map(str::to_owned);
        let ports: Vec<u16> = ports(&hosts).into_iter().map(|(_, port)| port).collect();
        assert_eq!(ports, [9092, 9092, 9094]);
        assert_eq!(names("b1.example"), ["b1.example", "localhost", "127.0.0.1", "::1"]);
        assert_eq!(names("[::1]"), ["::1", "localhost", "127.0.0.1"]);
    }
}
