//! Detects settings that require an unsupported security feature.
//!
//! The node refuses to start with such settings, so that it never runs without a protection that was configured.
//! Security keys that only affect TLS, SASL or an authorizer are accepted on a node that does not use that feature.

use crate::{
    address::SecurityProtocol,
    broker::SecurityConfig,
    key::{Key, Status},
    revocation::RevocationConfig,
    settings::RawConfigs,
    suggest, table,
    value::Value,
};

/// Whether a config can affect connection security.
pub fn is_security_config(name: &str) -> bool {
    let key = table::broker_key(table::listener_base(name).unwrap_or(name));
    key.is_some_and(Key::is_tls_or_sasl_only)
}

/// For an unknown `listener.name.X.KEY`, the security key that `KEY` is probably a misspelling of.
pub(crate) fn intended_listener_key(name: &str) -> Option<&'static str> {
    let base = table::listener_base(name).filter(|base| table::broker_key(base).is_none())?;
    let keys = || table::broker_keys().filter(|key| key.is_tls_or_sasl_only()).map(|key| key.name);
    let without_mechanism = || base.split_once('.').filter(|(_, rest)| rest.starts_with("sasl."));
    // If no key is similar, retry without the mechanism prefix. Discard an exact match from that retry: it means that
    // the prefix is wrong, not that the key is misspelled.
    let nearest = suggest::nearest(base, keys());
    nearest.or_else(|| {
        suggest::nearest(without_mechanism()?.1, keys()).filter(|it| !base.ends_with(it))
    })
}

/// The `MECHANISM` of `listener.name.LISTENER.MECHANISM.KEY`, or an empty string if the key has no such prefix.
fn mechanism_prefix(name: &str) -> &str {
    let prefix = table::listener_base(name).and_then(|base| name.strip_suffix(base));
    prefix.and_then(|it| it.splitn(4, '.').nth(3)).unwrap_or_default().trim_end_matches('.')
}

/// The reason a key has no effect, if its mechanism prefix is not a supported mechanism in lower case.
pub(crate) fn unknown_mechanism_prefix(name: &str) -> Option<String> {
    let prefix = mechanism_prefix(name);
    let is_known = prefix.is_empty() || MECHANISMS.iter().any(|it| it.to_lowercase() == prefix);
    (!is_known)
        .then(|| format!("{prefix} is not the lower-case name of a supported SASL mechanism"))
}

/// Finds a listener- or mechanism-specific key that overrides `name`.
pub(crate) fn overriding_key<'a>(name: &str, texts: &'a RawConfigs) -> Option<&'a str> {
    let base = table::listener_base(name).unwrap_or(name);
    let prefix = name.strip_suffix(base)?;
    let is_more_specific = |it: &&String| {
        *it != name && it.starts_with(prefix) && table::listener_base(it) == Some(base)
    };
    texts.keys().find(is_more_specific).map(String::as_str)
}

/// The unsupported feature that this setting requires, if any. `secured` says whether any listener uses TLS or SASL.
pub(crate) fn unsupported_feature(name: &str, text: &str, secured: bool) -> Option<&'static str> {
    let key = table::broker_key(table::listener_base(name).unwrap_or(name))?;
    let Status::Refused(feature) = key.status else { return None };
    let applies = secured || !key.is_tls_or_sasl_only();
    (applies && is_customized(name, key, text)).then_some(feature)
}

/// Whether this setting has no effect, because there is no authorizer or no listener that uses TLS or SASL.
pub(crate) fn is_unused(name: &str, text: &str, config: &SecurityConfig) -> bool {
    if AUTHORIZER_KEYS.contains(&name) {
        return config.authorizer.is_none();
    }
    if !config.listeners.is_empty() {
        return false;
    }
    let key = table::broker_key(table::listener_base(name).unwrap_or(name));
    key.is_some_and(|key| key.is_tls_or_sasl_only() && is_customized(name, key, text))
}

/// The reason a security setting has no effect on a node that has TLS or SASL listeners.
pub(crate) fn ineffective_reason(
    name: &str,
    texts: &RawConfigs,
    config: &SecurityConfig,
) -> Option<String> {
    let key = table::broker_key(table::listener_base(name).unwrap_or(name))?;
    if config.listeners.is_empty()
        || !key.is_tls_or_sasl_only()
        || key.parse(texts.get(name)?).ok()? == key.default_value()
    {
        return None;
    }

    if let Status::Meaningless(reason) = key.status {
        return Some(reason.to_owned());
    }
    if key.name != name && NODE_WIDE_KEYS.contains(&key.name) {
        return Some(format!(
            "{} applies to the whole node and cannot have a listener prefix",
            key.name
        ));
    }

    listener_mismatch_reason(name, key.name, texts, config)
}

/// The reason that the setting `name` misses the listeners that it is meant for. `base_name` is the name without a
/// listener prefix.
fn listener_mismatch_reason(
    name: &str,
    base_name: &str,
    texts: &RawConfigs,
    config: &SecurityConfig,
) -> Option<String> {
    let (layer, uses_layer): (_, fn(SecurityProtocol) -> bool) =
        match base_name.split('.').next()? {
            "ssl" | "ottla" => ("TLS", SecurityProtocol::has_tls),
            "sasl" | "connections" => ("SASL", SecurityProtocol::has_sasl),
            _ => return None,
        };
    let listeners: Vec<_> = config
        .listeners
        .iter()
        .filter(|(_, security)| uses_layer(security.protocol))
        .map(|(listener, security)| (listener.to_lowercase(), security))
        .collect();

    if let Some(rest) = name.strip_prefix("listener.name.")
        && let Some((prefix, _)) = rest.split_once('.')
    {
        if listeners.iter().any(|(listener, _)| listener == prefix) {
            return None;
        }
        return Some(format!(
            "no {layer} listener on this node matches the prefix {prefix}, which must be the listener name in lower \
             case"
        ));
    }

    if listeners.is_empty() {
        return Some(format!("no listener of this node uses {layer}"));
    }
    if name != "ssl.client.auth" {
        return None;
    }

    for (listener, security) in &listeners {
        let listener_key = format!("listener.name.{listener}.{name}");
        if security.protocol.has_sasl() && !texts.contains_key(&listener_key) {
            return Some(format!(
                "as in Kafka (KIP-684), it does not apply to SASL_SSL listeners; to require client certificates \
                 there, set {listener_key}"
            ));
        }
    }
    None
}

/// Whether the value is non-empty, differs from the default, and does not name a built-in class.
fn is_customized(name: &str, key: &Key, text: &str) -> bool {
    let Ok(value) = key.parse(text) else { return false };
    let is_empty = value == Value::Null || text.trim().is_empty();
    !is_empty && value != key.default_value() && !is_built_in(name, key, text)
}

/// Whether `text` names a Kafka class whose behavior Ottla has built in, under its current or a former name.
fn is_built_in(name: &str, key: &Key, text: &str) -> bool {
    let built_in_classes: &[&str] = match key.name {
        "principal.builder.class" => &["DefaultKafkaPrincipalBuilder", "DefaultPrincipalBuilder"],
        "ssl.engine.factory.class" => &["DefaultSslEngineFactory"],
        "sasl.login.class" => &["DefaultLogin", "KerberosLogin", "OAuthBearerRefreshingLogin"],
        // A handler is built in only for its own mechanism.
        "sasl.server.callback.handler.class" => match mechanism_prefix(name) {
            "plain" => &[PLAIN_HANDLER],
            "gssapi" => &["SaslServerCallbackHandler"],
            "oauthbearer" => &[SIGNED_TOKEN_HANDLER, UNSECURED_TOKEN_HANDLER],
            "" => &[PLAIN_HANDLER, SIGNED_TOKEN_HANDLER, UNSECURED_TOKEN_HANDLER],
            _ => &[],
        },
        "sasl.client.callback.handler.class" => &[
            "SaslClientCallbackHandler",
            "KerberosClientCallbackHandler",
            "OAuthBearerSaslClientCallbackHandler",
        ],
        "sasl.login.callback.handler.class" => &[
            "DefaultLoginCallbackHandler",
            "OAuthBearerLoginCallbackHandler",
            "OAuthBearerUnsecuredLoginCallbackHandler",
        ],
        "sasl.oauthbearer.jwt.retriever.class" => &[
            "DefaultJwtRetriever",
            "ClientCredentialsJwtRetriever",
            "FileJwtRetriever",
            "JwtBearerJwtRetriever",
        ],
        "sasl.oauthbearer.jwt.validator.class" => &["DefaultJwtValidator", "BrokerJwtValidator"],
        _ => &[],
    };
    kafka_class_name(text).is_some_and(|class| built_in_classes.contains(&class))
}

const PLAIN_HANDLER: &str = "PlainServerCallbackHandler";
/// Kafka's callback handler that validates signed tokens.
pub(crate) const SIGNED_TOKEN_HANDLER: &str = "OAuthBearerValidatorCallbackHandler";
/// Kafka's callback handler that accepts unsecured tokens.
pub(crate) const UNSECURED_TOKEN_HANDLER: &str = "OAuthBearerUnsecuredValidatorCallbackHandler";

/// The simple name of a class in one of Kafka's packages, or `None` for other classes. The package is dropped because
/// it has changed between releases.
pub(crate) fn kafka_class_name(class: &str) -> Option<&str> {
    let class = class.trim();
    let packages = ["org.apache.kafka.", "kafka.security.", "kafka.server."];
    let inner = packages.iter().find_map(|package| class.strip_prefix(package))?;
    inner.rsplit(['.', '$']).next()
}

/// The supported SASL mechanisms, for both listeners and outbound connections.
pub(crate) const MECHANISMS: &[&str] =
    &["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER", "GSSAPI"];

const NODE_WIDE_KEYS: &[&str] = &[
    "delegation.token.secret.key",
    RevocationConfig::FETCH_KEY,
    "sasl.mechanism.controller.protocol",
    "sasl.mechanism.inter.broker.protocol",
];

/// Keys that Kafka's built-in authorizer defines. They are valid in the broker's file but not in the config table.
pub(crate) const AUTHORIZER_KEYS: &[&str] = &["super.users", "allow.everyone.if.no.acl.found"];
