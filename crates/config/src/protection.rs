//! Finds settings that need a security feature that is not supported.
//!
//! The node refuses to start with them, so that it never runs without a configured protection. Security keys that only
//! affect TLS, SASL or an authorizer are accepted if none of these is used.

use crate::{
    address::SecurityProtocol,
    broker::SecurityConfig,
    key::{Key, Status},
    revocation::RevocationConfig,
    settings::Texts,
    table,
    value::Value,
};

/// Whether a config may change how connections are protected.
pub fn is_security_config(name: &str) -> bool {
    let key = table::broker_key(table::listener_base(name).unwrap_or(name));
    key.is_some_and(Key::is_of_secure_listeners)
}

/// A key that takes precedence over this one, for a listener or for one of its mechanisms.
pub(crate) fn overriding<'a>(name: &str, texts: &'a Texts) -> Option<&'a str> {
    let base = table::listener_base(name).unwrap_or(name);
    let prefix = name.strip_suffix(base)?;
    let is_narrower = |it: &&String| {
        *it != name && it.starts_with(prefix) && table::listener_base(it) == Some(base)
    };
    texts.keys().find(is_narrower).map(String::as_str)
}

/// The missing feature that this setting needs; `secured` says whether any listener uses TLS or SASL.
pub(crate) fn missing(name: &str, text: &str, secured: bool) -> Option<&'static str> {
    let key = table::broker_key(table::listener_base(name).unwrap_or(name))?;
    let Status::Refused(feature) = key.status else { return None };
    let counts = secured || !key.is_of_secure_listeners();
    (counts && says_something(key, text)).then_some(feature)
}

/// Whether this setting has no effect, because there is no authorizer or no listener that uses TLS or SASL.
pub(crate) fn is_idle(name: &str, text: &str, config: &SecurityConfig) -> bool {
    if AUTHORIZER_KEYS.contains(&name) {
        return config.authorizer.is_none();
    }
    if !config.listeners.is_empty() {
        return false;
    }
    let key = table::broker_key(table::listener_base(name).unwrap_or(name));
    key.is_some_and(|key| key.is_of_secure_listeners() && says_something(key, text))
}

/// Why a security setting has no effect, on a node that has listeners with TLS or SASL.
pub(crate) fn why_inert(name: &str, texts: &Texts, config: &SecurityConfig) -> Option<String> {
    let key = table::broker_key(table::listener_base(name).unwrap_or(name))?;
    if config.listeners.is_empty()
        || !key.is_of_secure_listeners()
        || key.parse(texts.get(name)?).ok()? == key.default_value()
    {
        return None;
    }
    if let Status::Meaningless(reason) = key.status {
        return Some(reason.to_owned());
    }
    if key.name != name && NODE_WIDE.contains(&key.name) {
        return Some(format!("{} applies to the whole node, and takes no prefix", key.name));
    }
    let (layer, uses): (_, fn(SecurityProtocol) -> bool) = match key.name.split('.').next()? {
        "ssl" | "ottla" => ("TLS", SecurityProtocol::has_tls),
        "sasl" | "connections" => ("SASL", SecurityProtocol::has_sasl),
        _ => return None,
    };
    let users = config.listeners.iter().filter(|(_, listener)| uses(listener.protocol));
    let users = Vec::from_iter(users.map(|(name, listener)| (name.to_lowercase(), listener)));
    if let Some((prefix, _)) = name.strip_prefix("listener.name.").and_then(|it| it.split_once('.'))
    {
        return users.iter().all(|(listener, _)| listener != prefix).then(|| {
            format!("no listener of this node with {layer} has the prefix {prefix}, which must be its name in lower case")
        });
    }
    let own_key = |listener: &str| format!("listener.name.{listener}.{name}");
    let exempt = users.iter().find(|(listener, security)| {
        name == "ssl.client.auth"
            && security.protocol.has_sasl()
            && !texts.contains_key(&own_key(listener))
    });
    match exempt {
        Some((listener, _)) => Some(format!(
            "on SASL_SSL listeners, as in Kafka (KIP-684); clients need a certificate there only with {}",
            own_key(listener)
        )),
        None => users.is_empty().then(|| format!("no listener of this node uses {layer}")),
    }
}

/// Whether the value is neither empty nor the default.
fn says_something(key: &Key, text: &str) -> bool {
    let Ok(value) = key.parse(text) else { return false };
    let is_empty = value == Value::Null || text.trim().is_empty();
    !is_empty && value != key.default_value() && !is_built_in(key, text)
}

/// The name of one of Kafka's own classes that is built in, also by former names.
fn is_built_in(key: &Key, text: &str) -> bool {
    let formers: &[&str] = match key.name {
        "principal.builder.class" => &["DefaultKafkaPrincipalBuilder", "DefaultPrincipalBuilder"],
        "sasl.server.callback.handler.class" => &[SIGNED_TOKENS, UNSECURED_TOKENS],
        "sasl.login.callback.handler.class" => {
            &["OAuthBearerLoginCallbackHandler", "OAuthBearerUnsecuredLoginCallbackHandler"]
        }
        "sasl.oauthbearer.jwt.retriever.class" => &[
            "DefaultJwtRetriever",
            "ClientCredentialsJwtRetriever",
            "FileJwtRetriever",
            "JwtBearerJwtRetriever",
        ],
        "sasl.oauthbearer.jwt.validator.class" => &["DefaultJwtValidator", "BrokerJwtValidator"],
        _ => &[],
    };
    kafkas_own(text).is_some_and(|class| formers.contains(&class))
}

/// Kafka's class that checks signed tokens.
pub(crate) const SIGNED_TOKENS: &str = "OAuthBearerValidatorCallbackHandler";
/// Its class that takes unsecured ones.
pub(crate) const UNSECURED_TOKENS: &str = "OAuthBearerUnsecuredValidatorCallbackHandler";

/// Class name without its package, for Kafka's own classes: packages have changed between releases.
pub(crate) fn kafkas_own(class: &str) -> Option<&str> {
    let class = class.trim();
    let inner = class.strip_prefix("org.apache.kafka.").or_else(|| class.strip_prefix("kafka."))?;
    inner.rsplit(['.', '$']).next()
}

/// SASL mechanisms that listeners may offer, and with which a node logs in elsewhere.
pub(crate) const MECHANISMS: &[&str] =
    &["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER", "GSSAPI"];

const NODE_WIDE: &[&str] = &[
    "delegation.token.secret.key",
    RevocationConfig::FETCH_KEY,
    "sasl.mechanism.controller.protocol",
    "sasl.mechanism.inter.broker.protocol",
];

/// Keys of Kafka's own authorizer, which reads them from the same file.
pub(crate) const AUTHORIZER_KEYS: &[&str] = &["super.users", "allow.everyone.if.no.acl.found"];
