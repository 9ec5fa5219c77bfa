//! `kafka-configs`: parses the entity and validates the options. The actions are in `alter` and `describe`.
//!
//! After an error, Kafka's tool prints the command line; this one does too, but redacts passwords.

mod alter;
mod describe;

use std::net::ToSocketAddrs;

use ottla_client::{QuotaMatch, QuotaType, ResourceType};

use crate::connect::{Properties, admin_for_brokers_or_controllers};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::handle_help_or_version;
use crate::joptsimple::{OptionSpec, Options, flag, option_with_argument};
use crate::missing_topics::hint_missing_topics;

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument("bootstrap-server", "server to connect to", "The brokers to connect to."),
    option_with_argument(
        "bootstrap-controller",
        "controller to connect to",
        "The controllers to connect to.",
    ),
    option_with_argument(
        "command-config",
        "command config property file",
        "A properties file with admin client configs.",
    ),
    flag("alter", "Alter the configs of an entity."),
    flag("describe", "Show the configs of an entity, or of all entities of a type."),
    flag("all", "Show all configs, not only dynamic ones."),
    option_with_argument(
        "entity-type",
        "String",
        "topics, clients, users, brokers, broker-loggers, ips, client-metrics or groups.",
    ),
    option_with_argument(
        "entity-name",
        "String",
        "The entity's name or id; give one per entity type.",
    ),
    flag(
        "entity-default",
        "Select the default entity instead of a name; for clients, users, brokers or ips.",
    ),
    option_with_argument(
        "add-config",
        "String",
        "Configs to set, as k1=v1,k2=[v1,v2],k3=v3; `ottla config keys` lists the available keys.",
    ),
    option_with_argument("add-config-file", "String", "A properties file with configs to set."),
    option_with_argument("delete-config", "String", "Comma-separated config keys to delete."),
    option_with_argument("topic", "String", "The topic name."),
    option_with_argument("client", "String", "The client id."),
    flag("client-defaults", "The defaults for all clients."),
    option_with_argument("user", "String", "The user's principal name."),
    flag("user-defaults", "The defaults for all users."),
    option_with_argument("broker", "String", "The broker id."),
    flag("broker-defaults", "The defaults for all brokers."),
    option_with_argument(
        "broker-logger",
        "String",
        "The id of the broker whose loggers to describe or alter.",
    ),
    flag("ip-defaults", "The defaults for all IP addresses."),
    option_with_argument("ip", "String", "The IP address."),
    option_with_argument("group", "String", "The group id."),
    option_with_argument(
        "client-metrics",
        "String",
        "The name of the client metrics subscription.",
    ),
];

const ABOUT: &str = "This tool helps to manipulate and describe entity config for a topic, client, user, broker, ip, \
                     client-metrics or group";

const ENTITY_TYPES: [&str; 8] =
    ["topics", "clients", "users", "brokers", "ips", "client-metrics", "groups", "broker-loggers"];
/// Options that name an entity, in the order in which Kafka's tool checks them.
const ENTITY_FLAGS: [(&str, &str); 8] = [
    ("topic", "topics"),
    ("client", "clients"),
    ("user", "users"),
    ("broker", "brokers"),
    ("broker-logger", "broker-loggers"),
    ("ip", "ips"),
    ("client-metrics", "client-metrics"),
    ("group", "groups"),
];
/// Options that name the default entity of a type.
const DEFAULT_FLAGS: [(&str, &str); 4] = [
    ("client-defaults", "clients"),
    ("user-defaults", "users"),
    ("broker-defaults", "brokers"),
    ("ip-defaults", "ips"),
];
/// Entity types that have a default entity.
const TYPES_WITH_DEFAULT: [&str; 4] = ["users", "clients", "brokers", "ips"];
const INVALID_TOPIC: &str = "org.apache.kafka.common.errors.InvalidTopicException";
const INVALID_CONFIG: &str = "org.apache.kafka.common.errors.InvalidConfigurationException";
const UNSUPPORTED: &str = "org.apache.kafka.common.errors.UnsupportedVersionException";

/// Lowercase substrings that mark a config key as secret.
const SECRET_KEY_PARTS: [&str; 5] =
    ["password", "secret", "jaas.config", "keystore.key", "scram-sha-"];

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    execute(arguments).await.map_err(|exit| match exit {
        EarlyExit::Exception { class, message } => {
            // For these exception classes, Kafka's tool prints only the message. `INVALID_TOPIC` is listed because it
            // is a subclass of `INVALID_CONFIG`.
            let illegal = "java.lang.IllegalArgumentException";
            let message_only = [illegal, INVALID_TOPIC, INVALID_CONFIG, UNSUPPORTED];
            if message_only.contains(&class.as_str()) || class.starts_with("joptsimple.") {
                return EarlyExit::fail_with_stderr(message);
            }
            let args = redact_secrets(arguments);
            let head = format!("Error while executing config command with args '{args}'");
            EarlyExit::fail_with_stderr(format!("{head}\n{class}: {message}"))
        }
        other => other,
    })
}

/// Joins the command line with secrets redacted. After a secret config key, the whole rest of that argument is hidden,
/// because a malformed argument does not show where the password ends.
fn redact_secrets(arguments: &[String]) -> String {
    let redacted = arguments.iter().map(|argument| {
        let lower = argument.to_ascii_lowercase();
        let value_start = |key: &&str| {
            let at = lower.find(*key)?;
            lower.get(at..)?.find('=').map(|equals| at + equals + 1)
        };
        match SECRET_KEY_PARTS
            .iter()
            .filter_map(value_start)
            .min()
            .and_then(|at| argument.get(..at))
        {
            Some(before) => format!("{before}[hidden]"),
            None => argument.clone(),
        }
    });
    redacted.collect::<Vec<_>>().join(" ")
}

async fn execute(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments)?;
    handle_help_or_version(&options, ABOUT)?;
    let entities = parse_entities(&options)?;

    let properties = Properties::load_optional(options.value("command-config")?)?;
    let server = options.value("bootstrap-server")?;
    let controllers = server.is_none();
    let server = server.or(options.value("bootstrap-controller")?).unwrap_or_default();
    let admin =
        admin_for_brokers_or_controllers(server, controllers, &properties, "adminclient-1")?;

    if options.has("alter") {
        if entities.types.len() != entities.names.len() {
            return Err(EarlyExit::illegal_argument(
                "An entity name must be specified for every entity type",
            ));
        }
        let result = alter::run(&admin, &options, &entities).await;
        if result.is_err() && entities.has("topics") {
            hint_missing_topics(admin.client(), entities.names.iter().map(String::as_str)).await;
        }
        return result;
    }
    describe::run(&admin, &entities, options.has("all")).await
}

/// The entities that the command targets. There is one type, or two when `users` and `clients` are combined.
#[derive(Debug)]
struct Entities {
    types: Vec<String>,
    /// An empty name means the default entity.
    names: Vec<String>,
}

impl Entities {
    fn types(options: &Options) -> Vec<String> {
        let flags = ENTITY_FLAGS.iter().chain(&DEFAULT_FLAGS).filter(|(flag, _)| options.has(flag));
        let types = options.values("entity-type").into_iter().chain(flags.map(|(_, kind)| *kind));
        types.map(str::to_owned).collect()
    }

    fn names(options: &Options) -> ToolResult<Vec<String>> {
        let mut entity_names = options.values("entity-name").into_iter();
        let mut names: Vec<String> = Vec::new();
        for name in options.present_in_order(&["entity-name", "entity-default"]) {
            let name = if name == "entity-name" { entity_names.next() } else { None };
            names.push(name.unwrap_or_default().to_owned());
        }
        for (flag, _) in ENTITY_FLAGS {
            names.extend(options.value(flag)?.map(str::to_owned));
        }
        names.extend(
            DEFAULT_FLAGS.iter().filter(|(flag, _)| options.has(flag)).map(|_| String::new()),
        );
        Ok(names)
    }

    /// The first entity type.
    fn kind(&self) -> &str {
        self.types.first().map_or("", String::as_str)
    }

    fn has(&self, kind: &str) -> bool {
        self.types.iter().any(|known| known == kind)
    }

    fn quota_types(&self) -> ToolResult<Vec<QuotaType>> {
        let kind = |kind: &String| match kind.as_str() {
            "users" => Ok(QuotaType::User),
            "clients" => Ok(QuotaType::ClientId),
            "ips" => Ok(QuotaType::Ip),
            other => Err(EarlyExit::illegal_argument(format!("Unexpected entity type {other}"))),
        };
        self.types.iter().map(kind).collect()
    }

    /// The entity filter for a DescribeClientQuotas request.
    fn quota_filter(&self) -> ToolResult<Vec<(QuotaType, QuotaMatch)>> {
        if self.types.len() < self.names.len() {
            return Err(EarlyExit::illegal_argument(
                "More entity names specified than entity types",
            ));
        }
        let match_at = |at: usize| match self.names.get(at).map(String::as_str) {
            None => QuotaMatch::Any,
            Some("") => QuotaMatch::Default,
            Some(name) => QuotaMatch::Exact(name.to_owned()),
        };
        let types = self.quota_types()?.into_iter().enumerate();
        Ok(types.map(|(at, kind)| (kind, match_at(at))).collect())
    }
}

/// The singular of an entity type: `topic` for `topics`.
fn singular(kind: &str) -> &str {
    kind.split_at_checked(kind.len().saturating_sub(1)).map_or(kind, |(stem, _)| stem)
}

/// The resource type of an entity type that has configs.
fn resource_type(kind: &str) -> Option<ResourceType> {
    match kind {
        "topics" => Some(ResourceType::Topic),
        "brokers" => Some(ResourceType::Broker),
        "broker-loggers" => Some(ResourceType::BrokerLogger),
        "client-metrics" => Some(ResourceType::ClientMetrics),
        "groups" => Some(ResourceType::Group),
        _ => None,
    }
}

/// Whether `Integer.parseInt` accepts the string.
fn is_int(text: &str) -> bool {
    text.parse::<i32>().is_ok()
}

fn check_broker_id(kind: &str, name: &str) -> ToolResult<()> {
    if is_int(name) {
        return Ok(());
    }
    Err(EarlyExit::illegal_argument(format!(
        "The entity name for {kind} must be a valid integer broker id, found: {name}"
    )))
}

/// Validates the options and returns the entity that they select.
fn parse_entities(options: &Options) -> ToolResult<Entities> {
    if options.count(&["alter", "describe"]) != 1 {
        let text = "Command must include exactly one action: --describe, --alter";
        return Err(EarlyExit::Usage(text.to_owned()));
    }

    let incompatible = ["alter", "add-config", "delete-config"];
    options.check_mutually_exclusive("describe", &incompatible).map_err(EarlyExit::Usage)?;

    let mut entities = Entities { types: Entities::types(options), names: Vec::new() };
    check_types(options, &entities)?;
    check_flags(options)?;
    entities.names = Entities::names(options)?;
    check_names(options, &entities)?;

    if options.has("describe") {
        check_describe(options, &entities)?;
    } else {
        check_alter(options, &entities)?;
    }

    Ok(entities)
}

fn check_types(options: &Options, entities: &Entities) -> ToolResult<()> {
    let types = &entities.types;
    let duplicates: Vec<&str> = types
        .iter()
        .enumerate()
        .filter(|(at, kind)| types.iter().take(*at).any(|other| other == *kind))
        .map(|(_, kind)| kind.as_str())
        .collect();
    if !duplicates.is_empty() {
        let text = format!("Duplicate entity type(s) specified: {}", duplicates.join(","));
        return Err(EarlyExit::illegal_argument(text));
    }

    if options.count(&["bootstrap-server", "bootstrap-controller"]) == 0 {
        let text = "Either --bootstrap-server or --bootstrap-controller must be specified.";
        return Err(EarlyExit::illegal_argument(text));
    }

    if let Some(kind) = types.iter().find(|kind| !ENTITY_TYPES.contains(&kind.as_str())) {
        return Err(EarlyExit::illegal_argument(format!(
            "Invalid entity type {kind}, the entity type must be one of {} with a --bootstrap-server or \
             --bootstrap-controller argument",
            ENTITY_TYPES.join(", ")
        )));
    }
    if types.is_empty() {
        return Err(EarlyExit::illegal_argument("At least one entity type must be specified"));
    }
    if types.len() > 1 && !(types.len() == 2 && entities.has("users") && entities.has("clients")) {
        let text = "Only 'users' and 'clients' entity types may be specified together";
        return Err(EarlyExit::illegal_argument(text));
    }

    Ok(())
}

fn check_flags(options: &Options) -> ToolResult<()> {
    let by_flag = ENTITY_FLAGS.iter().chain(&DEFAULT_FLAGS).any(|(flag, _)| options.has(flag));
    if by_flag && options.first_present(&["entity-name", "entity-type", "entity-default"]).is_some()
    {
        return Err(EarlyExit::illegal_argument(
            "--entity-{type,name,default} should not be used in conjunction with specific entity flags",
        ));
    }
    Ok(())
}

fn check_names(options: &Options, entities: &Entities) -> ToolResult<()> {
    if options.count(&["bootstrap-server", "bootstrap-controller"]) > 1 {
        let text = "Only one of --bootstrap-server or --bootstrap-controller can be specified";
        return Err(EarlyExit::illegal_argument(text));
    }

    // An empty name stands for the default entity.
    if entities.names.iter().all(String::is_empty) {
        return Ok(());
    }

    let kind = entities.kind();
    if ["brokers", "broker-loggers"].contains(&kind) {
        for flag in ["entity-name", "broker", "broker-logger"] {
            if let Some(id) = options.value(flag)?.filter(|id| !is_int(id)) {
                return Err(EarlyExit::illegal_argument(format!(
                    "The entity name for {kind} must be a valid integer broker id, but it is: {id}"
                )));
            }
        }
    }

    if kind == "ips" {
        for flag in ["entity-name", "ip"] {
            if let Some(ip) = options.value(flag)?
                && !ip.is_empty()
                && !is_resolvable(ip)
            {
                return Err(EarlyExit::illegal_argument(format!(
                    "The entity name for {kind} must be a valid IP or resolvable host, but it is: {ip}"
                )));
            }
        }
    }

    Ok(())
}

fn is_resolvable(host: &str) -> bool {
    let any_port = 0;
    (host, any_port).to_socket_addrs().is_ok()
}

fn check_describe(options: &Options, entities: &Entities) -> ToolResult<()> {
    let has_default = TYPES_WITH_DEFAULT.iter().any(|kind| entities.has(kind));
    if !has_default && options.has("entity-default") {
        return Err(EarlyExit::illegal_argument(format!(
            "--entity-default must not be specified with --describe of {}",
            entities.types.join(",")
        )));
    }
    if entities.has("broker-loggers") && entities.names.iter().all(String::is_empty) {
        return Err(EarlyExit::illegal_argument(format!(
            "An entity name must be specified with --describe of {}",
            entities.types.join(",")
        )));
    }
    Ok(())
}

fn check_alter(options: &Options, entities: &Entities) -> ToolResult<()> {
    if TYPES_WITH_DEFAULT.iter().any(|kind| entities.has(kind)) {
        if entities.names.is_empty() {
            return Err(EarlyExit::illegal_argument(
                "An entity-name or default entity must be specified with --alter of users, clients, brokers or ips",
            ));
        }
    } else if entities.names.iter().all(String::is_empty) {
        return Err(EarlyExit::illegal_argument(format!(
            "An entity name must be specified with --alter of {}",
            entities.types.join(",")
        )));
    }

    if options.has("add-config") && options.has("add-config-file") {
        let text = "Only one of --add-config or --add-config-file must be specified";
        return Err(EarlyExit::illegal_argument(text));
    }
    if options.first_present(&["add-config", "add-config-file", "delete-config"]).is_none() {
        return Err(EarlyExit::illegal_argument(
            "At least one of --add-config, --add-config-file, or --delete-config must be specified with --alter",
        ));
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_redacted_from_command_line() {
        let check = |args: &[&str], expected: &str| {
            let args: Vec<String> = args.iter().copied().map(str::to_owned).collect();
            assert_eq!(redact_secrets(&args), expected);
        };
        check(&["--alter", "--topic", "t"], "--alter --topic t");
        check(
            &["--add-config", "x=1,SCRAM-SHA-256=[iterations=8192,password=a b,c]", "--user", "u"],
            "--add-config x=1,SCRAM-SHA-256=[hidden] --user u",
        );
        check(&["--add-config=ssl.key.password=x,y=z"], "--add-config=ssl.key.password=[hidden]");
        check(
            &["listener.name.x.plain.Sasl.Jaas.Config=y z"],
            "listener.name.x.plain.Sasl.Jaas.Config=[hidden]",
        );
    }
}
