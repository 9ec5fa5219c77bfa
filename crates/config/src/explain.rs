//! User documentation for config keys: the explanation of one key, and the reference page for all.

use std::fmt::Write;

use crate::{
    env,
    key::{Check, Importance, Key, KeyDefault, Scope, Status},
    removed_keys,
    security_checks::AUTHORIZER_KEYS,
    settings::{Setting, Settings},
    suggest, table,
};

/// Explains a broker, topic, group or client metrics key. If `settings` is provided, includes the key's value and
/// origin.
///
/// # Errors
/// Fails if the name is unknown. The message suggests the closest known key.
pub fn explain(name: &str, settings: Option<&Settings>) -> Result<String, String> {
    let found: Vec<(&str, &Key)> = [
        ("broker", table::broker_key(name)),
        ("topic", table::topic_key(name)),
        ("group", table::group_key(name)),
        ("client metrics", table::client_metrics_key(name)),
    ]
    .into_iter()
    .filter_map(|(resource, key)| Some((resource, key?)))
    .collect();

    if found.is_empty() {
        if let Some(text) = explain_unlisted_key(name, settings) {
            return Ok(text);
        }
        let names = table::broker_keys().chain(table::TOPIC).chain(table::GROUP);
        let nearest = suggest::nearest(name, names.map(|key| key.name));
        let hint = nearest.map(|key| format!("; did you mean {key}?")).unwrap_or_default();
        return Err(format!("unknown key {name}{hint}"));
    }

    let mut out = String::new();
    for (at, (resource, key)) in found.iter().enumerate() {
        if at > 0 {
            out.push('\n');
        }
        let settings = if *resource == "broker" { settings } else { None };
        out.push_str(&explain_key(resource, key, settings));
    }
    Ok(out)
}

/// Explains a listener-prefixed key, an authorizer key, or a key removed from Kafka.
fn explain_unlisted_key(name: &str, settings: Option<&Settings>) -> Option<String> {
    if let Some(key) = table::listener_base(name).and_then(table::broker_key) {
        let text = explain_key("broker", key, None);
        return Some(format!(
            "{name}: per-listener override\n{}{text}",
            value_line(name, settings)
        ));
    }
    let reason = match removed_keys::removal_reason(name) {
        Some(reason) => format!("no effect: {reason}"),
        None if AUTHORIZER_KEYS.contains(&name) => {
            let effect = match name {
                "super.users" => {
                    "these principals bypass all ACLs, for example User:admin;User:broker"
                }
                _ => "if true, everyone may access a resource that has no ACLs",
            };
            format!("when authorizer.class.name is set, {effect}")
        }
        None if name.starts_with("rsm.config.") || name.starts_with("rlmm.config.") => {
            // The value may be a secret.
            let status = "a key of tiered storage; docs/operate/tiered-storage.md lists them, and `ottla config check` validates them";
            return Some(format!("{name}\n  status      {status}\n"));
        }
        None => return None,
    };
    Some(format!("{name}\n{}  status      {reason}\n", value_line(name, settings)))
}

/// Formats the line with a key's value and origin; empty if the key is not set.
fn value_line(name: &str, settings: Option<&Settings>) -> String {
    let setting = settings.and_then(|settings| settings.get(name));
    let line = |setting: &Setting| {
        format!("  set to      {} ({})\n", setting.display_value(), setting.origin)
    };
    setting.map(line).unwrap_or_default()
}

fn explain_key(resource: &str, key: &Key, settings: Option<&Settings>) -> String {
    let mut lines = vec![
        format!("{} ({resource} config, {})", key.name, key.kind.name().to_lowercase()),
        format!("  {}", key.doc),
    ];

    // The value may come from a synonym in another unit.
    let names = table::broker_synonyms(key.name);
    let lookup_setting = |name: &String| Some((name.clone(), settings?.get(name)?));
    if let Some((name, setting)) = names.iter().find_map(lookup_setting) {
        let via_synonym = if name == key.name { String::new() } else { format!("{name}, ") };
        lines.push(format!(
            "  set to      {} ({via_synonym}{})",
            setting.display_value(),
            setting.origin
        ));
        if let Err(error) = key.parse(&setting.text)
            && name == key.name
            && !setting.sensitive
        {
            lines.push(format!("  invalid     {error}"));
        }
    }

    lines.push(format!("  default     {}", default_text(key)));
    if let Some(allowed) = valid_values(key.check) {
        lines.push(format!("  allowed     {allowed}"));
    }

    if resource == "broker" {
        lines.push(format!("  update mode {}", update_mode(key.scope)));
        let variable = env::variable_for_key(key.name);
        // Show the variable only if it maps back to this key.
        if env::key_of(&variable).as_deref() == Some(key.name) {
            lines.push(format!("  environment {variable}"));
        }
    }

    let synonyms: Vec<&str> = key.synonyms.iter().map(|synonym| synonym.name).collect();
    if !synonyms.is_empty() {
        lines.push(format!("  inherits    {}", synonyms.join(", then ")));
    }

    lines.push(format!("  status      {}", status_text(key)));
    lines.push(String::new());
    lines.join("\n")
}

/// Generates the manual's configuration page in Markdown.
pub fn page() -> String {
    let mut out = String::from(PREFACE);
    for area in table::BROKER {
        write_section(&mut out, area.title, area.keys, true);
    }
    write_section(&mut out, "Dynamic-only broker configs", table::BROKER_DYNAMIC_ONLY, true);
    write_section(&mut out, "Topic configs", table::TOPIC, false);
    write_section(&mut out, "Group configs", table::GROUP, false);
    write_section(&mut out, "Client metrics subscriptions", table::CLIENT_METRICS, false);
    out
}

fn write_section(out: &mut String, title: &str, keys: &[Key], is_broker: bool) {
    let fifth_column = if is_broker { "Update mode" } else { "Inherits" };
    // Writing to a String cannot fail.
    let _ = write!(
        out,
        "\n## {title}\n\n| Key | Type | Default | Valid values | {fifth_column} | Description \
         |\n|---|---|---|---|---|---|\n"
    );
    for key in keys {
        let fifth_column =
            if is_broker { key.scope.name().to_owned() } else { inherited_keys(key) };
        let mut doc = key.doc.to_owned();
        if key.status != Status::Used {
            let _ = write!(doc, " *{}.*", capitalized(&status_text(key)));
        }
        if key.importance == Importance::High {
            doc.push_str(" (important)");
        }
        let cells = [
            format!("`{}`", key.name),
            key.kind.name().to_lowercase(),
            default_text(key),
            valid_values(key.check).unwrap_or_default(),
            fifth_column,
            doc,
        ];
        let cells: Vec<String> = cells.iter().map(|cell| cell.replace('|', "\\|")).collect();
        let _ = writeln!(out, "| {} |", cells.join(" | "));
    }
}

fn inherited_keys(key: &Key) -> String {
    let names: Vec<String> =
        key.synonyms.iter().map(|synonym| format!("`{}`", synonym.name)).collect();
    names.join(", ")
}

fn default_text(key: &Key) -> String {
    match key.default {
        KeyDefault::Required => "required".to_owned(),
        KeyDefault::Null => "none".to_owned(),
        KeyDefault::Text("") => "empty".to_owned(),
        KeyDefault::Text("9223372036854775807" | "2147483647" | "1.7976931348623157E308") => {
            "no limit".to_owned()
        }
        KeyDefault::Text(text) => text.to_owned(),
    }
}

fn valid_values(check: Check) -> Option<String> {
    match check {
        Check::Any => None,
        Check::AtLeast(min) => Some(format!("at least {min}")),
        Check::Between(min, max) => Some(format!("{min} to {max}")),
        Check::BetweenF(min, max) => Some(format!("{min} to {max}")),
        Check::OneOf(values) => Some(values.join(", ")),
        Check::OneOfAnyCase(values) => Some(format!("{} (case-insensitive)", values.join(", "))),
        Check::NonEmpty => Some("non-empty".to_owned()),
        Check::List { of: [], empty: true } => Some("any list; duplicates are ignored".to_owned()),
        Check::List { of: [], empty: false } => {
            Some("non-empty list; duplicates are ignored".to_owned())
        }
        Check::List { of: entries, empty: true } => {
            Some(format!("zero or more of {}", entries.join(", ")))
        }
        Check::List { of: entries, empty: false } => {
            Some(format!("one or more of {}", entries.join(", ")))
        }
        Check::GzipLevel => Some("1 to 9, or -1".to_owned()),
        Check::ThrottledReplicas => Some("*, or partition:broker entries".to_owned()),
        Check::Voters => Some("id@host:port entries".to_owned()),
        Check::HostPorts => Some("host:port entries".to_owned()),
        Check::ShareOffsetReset => Some("earliest, latest, by_duration:PnDTnHnMn.nS".to_owned()),
        Check::HttpListener => Some("host:port, or none".to_owned()),
        Check::OtlpEndpoint => Some("http://host:port, or empty".to_owned()),
    }
}

fn update_mode(scope: Scope) -> &'static str {
    match scope {
        Scope::ReadOnly => "read-only (requires a restart)",
        Scope::PerBroker => "per-broker (dynamic)",
        Scope::ClusterWide => "cluster-wide or per-broker (dynamic)",
    }
}

fn status_text(key: &Key) -> String {
    match key.status {
        Status::Refused(feature) if key.is_tls_or_sasl_only() => {
            format!(
                "a node with a TLS or SASL listener refuses to start if the value requires {feature}; other nodes \
                 ignore it"
            )
        }
        Status::Used => "supported".to_owned(),
        Status::Meaningless(reason) => format!("no effect: {reason}"),
        Status::NotYet(feature) => format!("no effect: {feature} is not supported yet"),
        Status::Refused(feature) => {
            format!("the node refuses to start with a non-default value, which requires {feature}")
        }
    }
}

fn capitalized(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map(|first| first.to_uppercase().chain(chars).collect()).unwrap_or_default()
}

const PREFACE: &str = "\
# Configuration

<!-- Generated from the table in crate ottla-config: UPDATE_EXPECT=1 cargo test -p ottla-config -->

Ottla reads Kafka's `server.properties` unchanged. Values come from the following sources, in
increasing order of precedence: the defaults below, the file, environment variables,
`--override KEY=VALUE`, and dynamic configs. `KAFKA_NODE_ID=1` or `KAFKA_CFG_NODE_ID=1` sets `node.id`;
in a variable name, write `_` for a dot, `__` for an underscore and `___` for a dash.
`ottla config explain KEY` describes a key and, with `--config FILE`, shows where it is set. `ottla config check FILE`
reports a file's errors and warnings without starting a node. Dynamic key store and trust store configs need the
`listener.name.NAME.` prefix. As in Kafka, the update mode describes the key without that prefix: with it, a listener's
SASL keys are also per-broker and dynamic.

The file may be encoded as UTF-8, UTF-16 or ISO 8859-1. Its values may contain `${env:NAME}` and
`${file:/path:key}` references, and `${directory:/path:name}` if that config provider is declared.

Unknown keys and keys that have no effect in Ottla are accepted and, unless set to their default, logged at startup. A
node refuses to start if a key requires a Java plug-in or an unsupported security feature. An unknown
`ottla.ssl.*` or `ssl.crl.*` key is also fatal. So is a slight misspelling, in the file, of a critical key such as
`node.id`, `listeners`, `log.dirs` or `authorizer.class.name`, unless the correct key or its synonym is set too.

With no file and no `process.roles`, Ottla runs as a combined broker and controller on 127.0.0.1:9092, with its data in
`./data` and replication factor 1 for internal topics. If `listeners` is not set, a node listens on loopback only,
unless environment variables give its addresses (see below).

## Containers

The Apache image's `KAFKA_*` and the Bitnami image's `KAFKA_CFG_*` config variables work unchanged. If all its
directories are empty, a node formats them with the cluster id from `CLUSTER_ID`, `KAFKA_CLUSTER_ID` or
`KAFKA_KRAFT_CLUSTER_ID`; set the same id on all nodes. `STORAGE_FORMAT_ARGS` passes extra arguments to
`ottla storage format`. A controller that joins a dynamic quorum needs `--no-initial-controllers` there. If `listeners`
is not set, a broker listens on all interfaces at the ports in `KAFKA_ADVERTISED_LISTENERS`. With no file, a single
broker configured for ZooKeeper starts as a one-node KRaft cluster, unless its `broker.id` is 2 to 1000; a multi-broker
cluster needs a KRaft config, including `KAFKA_PROCESS_ROLES`, `KAFKA_CONTROLLER_QUORUM_VOTERS` and `CLUSTER_ID`.
";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        load::{Input, load},
        provider::NoLookup,
    };

    #[test]
    fn explanation_includes_value_and_origin() {
        let text = "process.roles=broker\nnode.id=1\nssl.client.auth=none\n\
                    controller.listener.names=C\ncontroller.quorum.bootstrap.servers=h:1\n\
                    compression.type=zstd\n";
        let file = Some(("s.properties".to_owned(), text.to_owned()));
        let loaded = load(&Input { file, ..Input::default() }, &NoLookup).unwrap();
        assert_eq!(
            explain("compression.type", Some(&loaded.settings)).unwrap(),
            "\
compression.type (broker config, string)
  The compression codec for stored batches. The value `producer` retains the codec that the producer used.
  set to      zstd (s.properties:6)
  default     producer
  allowed     uncompressed, zstd, lz4, snappy, gzip, producer
  update mode cluster-wide or per-broker (dynamic)
  environment KAFKA_COMPRESSION_TYPE
  status      supported

compression.type (topic config, string)
  The compression codec for stored batches. The value `producer` retains the codec that the producer used.
  default     producer
  allowed     uncompressed, zstd, lz4, snappy, gzip, producer
  inherits    compression.type
  status      supported
"
        );
        assert_eq!(
            explain("retention.m", None),
            Err("unknown key retention.m; did you mean retention.ms?".to_owned())
        );
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the page is checked into the repository")]
    fn configuration_page_is_up_to_date() {
        // Set UPDATE_EXPECT=1 to regenerate the page.
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/configuration.md");
        let current = page();
        if std::env::var_os("UPDATE_EXPECT").is_some() {
            std::fs::write(path, &current).unwrap();
        }
        let committed = std::fs::read_to_string(path).unwrap_or_default();
        assert!(
            committed == current,
            "docs/reference/configuration.md is stale; run with UPDATE_EXPECT=1"
        );
    }
}
