//! Defaults for a node without a configuration file, or without listeners.
//!
//! Containers are often configured only through environment variables, some of which date from ZooKeeper-mode brokers.
//! The addresses in those variables are used, and the required keys that they do not set get defaults.

use crate::{
    address::parse_listener_endpoint,
    error::ConfigError,
    load::{Input, Loader, Notice, Problem},
    settings::{Origin, Setting},
    value::split_list,
};

impl Loader {
    /// Applies the defaults for a combined node on loopback if there is no file and `process.roles` is not set.
    pub(crate) fn apply_built_in_defaults(&mut self, input: &Input) {
        if input.file.is_some() || self.settings.contains("process.roles") {
            self.derive_listeners_from_advertised();
            return;
        }

        self.reject_multi_broker_zookeeper_config();
        self.convert_legacy_addresses();
        self.derive_listeners_from_advertised();

        for (key, text) in BUILT_IN_DEFAULTS {
            let has_broker_id = *key == "node.id" && self.settings.contains("broker.id");
            let has_log_dir = *key == "log.dirs" && self.settings.contains("log.dir");
            if !self.settings.contains(key) && !has_broker_id && !has_log_dir {
                self.settings.set(key, text, Origin::BuiltIn);
            }
        }

        let origin = self.settings.get("listeners").map(|setting| setting.origin.clone());
        self.notices.push(match origin {
            Some(Origin::BuiltIn) => Notice::NoFile,
            _ => Notice::Doubtful("no configuration file: running as a combined broker and controller, with replication factor 1 \
                 for internal topics".to_owned()),
        });

        self.add_controller_listener();
        self.add_controller_protocol();

        let quorum = ["controller.quorum.voters", "controller.quorum.bootstrap.servers"];
        if quorum.iter().all(|key| !self.settings.contains(key)) {
            let server = self.local_controller_address();
            self.settings.set("controller.quorum.bootstrap.servers", &server, Origin::BuiltIn);
        }
    }

    /// Sets Kafka's switch if `ottla.tier.url` implies it, because tools read that switch.
    pub(crate) fn enable_tiering_for_url(&mut self) {
        let switch = "remote.log.storage.system.enable";
        if !self.settings.contains(switch) && !self.raw_value("ottla.tier.url").trim().is_empty() {
            self.settings.set(switch, "true", Origin::BuiltIn);
        }
    }

    fn raw_value(&self, key: &str) -> &str {
        self.settings.get(key).map_or("", |setting| setting.text.as_str())
    }

    /// Rejects a ZooKeeper-mode configuration that appears to belong to a multi-broker cluster. Each such broker would
    /// start as its own one-node KRaft cluster, and topics would be split across those clusters.
    fn reject_multi_broker_zookeeper_config(&mut self) {
        let Some(setting) = self.settings.get("zookeeper.connect") else { return };
        let number = |key| self.raw_value(key).trim().parse::<i64>().unwrap_or_default();
        // Ids 0 and 1 (a typical first broker) and ids above 1000 (auto-generated) do not imply other brokers.
        let is_additional_broker = (2..=1000).contains(&number("broker.id"));
        if !is_additional_broker && REPLICATION_KEYS.iter().all(|key| number(key) < 2) {
            return;
        }
        let text = "zookeeper.connect: ZooKeeper mode was removed in Kafka 4.0, and this broker appears to be part of \
             a multi-broker cluster. Configure KRaft instead: on each broker, set \
             process.roles=broker,controller, node.id, controller.listener.names, listeners, \
             controller.quorum.voters and the same CLUSTER_ID";
        let origin = Some(setting.origin.clone());
        self.problems.push(Problem { origin, error: ConfigError::rule_violation(text) });
    }

    /// Converts the legacy host and port keys, which Kafka 3.0 removed but Compose files still use.
    fn convert_legacy_addresses(&mut self) {
        // Without zookeeper.connect, a variable such as KAFKA_PORT may be meant for a client, not for this broker.
        if !self.settings.contains("zookeeper.connect") {
            return;
        }
        for (key, host, port) in [
            ("listeners", "host.name", "port"),
            ("advertised.listeners", "advertised.host.name", "advertised.port"),
        ] {
            let host = self.settings.take(host);
            let port = self.settings.take(port);
            let Some(origin) =
                host.as_ref().or(port.as_ref()).map(|setting| setting.origin.clone())
            else {
                continue;
            };
            let text = |setting: Option<Setting>, default: &str| {
                setting.map_or_else(|| default.to_owned(), |setting| setting.text.trim().to_owned())
            };
            // Without a host, the canonical hostname is advertised.
            let address = format!("PLAINTEXT://{}:{}", text(host, ""), text(port, "9092"));
            if !self.settings.contains(key) {
                self.settings.set(key, &address, origin);
            }
        }
    }

    /// If `advertised.listeners` comes from the environment and `listeners` is not set, listens on all interfaces at
    /// the advertised ports, as Apache's image does. A container can rarely bind to the advertised hosts.
    fn derive_listeners_from_advertised(&mut self) {
        let Some(Setting { text, origin, .. }) = self.settings.get("advertised.listeners") else {
            return;
        };
        let is_controller = self.raw_value("process.roles").trim() == "controller";
        if self.settings.contains("listeners")
            || is_controller
            || !matches!(origin, Origin::Env { .. })
        {
            return;
        }

        let on_all_interfaces = |entry: &String| match parse_listener_endpoint(entry) {
            Some((name, _, port)) => format!("{name}://:{port}"),
            None => entry.clone(),
        };
        let listeners: Vec<String> = split_list(text).iter().map(on_all_interfaces).collect();
        let origin = origin.clone();
        self.settings.set("listeners", &listeners.join(","), origin);
    }

    /// Adds a controller listener if `listeners` contains only broker listeners.
    fn add_controller_listener(&mut self) {
        let names = split_list(self.raw_value("controller.listener.names"));
        let listeners = split_list(self.raw_value("listeners"));
        let is_controller = |entry: &String| {
            let name = entry.split_once("://").map_or("", |(name, _)| name);
            names.iter().any(|other| other.eq_ignore_ascii_case(name))
        };
        let Some(name) = names.first() else { return };
        if listeners.iter().any(is_controller) {
            return;
        }

        let is_taken = |port: &u16| {
            listeners.iter().any(|entry| {
                parse_listener_endpoint(entry).is_some_and(|(_, _, other)| other == *port)
            })
        };
        let port = (9093..).find(|port| !is_taken(port)).unwrap_or(9093);
        let extended = format!("{},{name}://127.0.0.1:{port}", listeners.join(","));
        self.settings.replace_text("listeners", extended);
    }

    /// Adds the controller listener to `listener.security.protocol.map`.
    fn add_controller_protocol(&mut self) {
        let key = "listener.security.protocol.map";
        let map = self.raw_value(key);
        let names = split_list(self.raw_value("controller.listener.names"));
        let Some(name) = names.first() else { return };
        if map.trim().is_empty() {
            return;
        }

        let is_mapped = |entry: &String| {
            entry.split(':').next().is_some_and(|other| other.trim().eq_ignore_ascii_case(name))
        };
        if !split_list(map).iter().any(is_mapped) {
            let map = format!("{map},{name}:PLAINTEXT");
            self.settings.replace_text(key, map);
        }
    }

    /// Address of this node's controller listener, for `controller.quorum.bootstrap.servers`.
    fn local_controller_address(&self) -> String {
        let names = split_list(self.raw_value("controller.listener.names"));
        for entry in split_list(self.raw_value("listeners")) {
            let Some((name, host, port)) = parse_listener_endpoint(&entry) else { continue };
            if names.iter().any(|other| other.eq_ignore_ascii_case(name)) {
                let host = host.filter(|host| host != "0.0.0.0" && host != "::");
                return format!("{}:{port}", host.as_deref().unwrap_or("127.0.0.1"));
            }
        }
        "127.0.0.1:9093".to_owned()
    }

    /// Defaults to loopback listeners if the file defines none; Kafka would listen on all interfaces.
    pub(crate) fn default_to_loopback_listeners(&mut self) {
        if self.settings.contains("listeners") {
            return;
        }

        let roles = split_list(self.raw_value("process.roles"));
        let has_role = |role: &str| roles.iter().any(|other| other == role);
        let mut listeners = Vec::new();
        if has_role("broker") {
            let name = self.raw_value("inter.broker.listener.name");
            let name = if name.is_empty() { "PLAINTEXT" } else { name };
            listeners.push(format!("{name}://127.0.0.1:9092"));
        }
        if has_role("controller") {
            let name = split_list(self.raw_value("controller.listener.names")).into_iter().next();
            listeners.push(format!("{}://127.0.0.1:9093", name.as_deref().unwrap_or("CONTROLLER")));
        }

        if listeners.is_empty() {
            return;
        }

        let listeners = listeners.join(",");
        self.settings.set("listeners", &listeners, Origin::BuiltIn);
        self.notices.push(Notice::Loopback { listeners });
    }
}

const BUILT_IN_DEFAULTS: &[(&str, &str)] = &[
    ("process.roles", "broker,controller"),
    ("node.id", "1"),
    ("listeners", "PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093"),
    ("controller.listener.names", "CONTROLLER"),
    ("log.dirs", "data"),
    ("offsets.topic.replication.factor", "1"),
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.min.isr", "1"),
    ("share.coordinator.state.topic.replication.factor", "1"),
    ("share.coordinator.state.topic.min.isr", "1"),
    ("ottla.schema.registry.listener", "127.0.0.1:8081"),
];

/// Replication configs. A value above 1 in any of them implies a multi-broker cluster.
const REPLICATION_KEYS: [&str; 4] = [
    "default.replication.factor",
    "min.insync.replicas",
    "offsets.topic.replication.factor",
    "transaction.state.log.replication.factor",
];
