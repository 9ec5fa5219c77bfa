//! TLS, authentication and authorization settings, for listeners and for this node's outbound connections.
//!
//! As in Kafka, `listener.name.X.KEY` overrides `KEY` for listener X, whose name is written in lower case.
//! Per-mechanism SASL settings use `listener.name.X.MECHANISM.KEY`.

use std::{collections::BTreeMap, time::Duration};

use ottla_types::Secret;

use super::{Listeners, Roles};
use crate::{
    address::SecurityProtocol,
    reader::Reader,
    revocation::RevocationConfig,
    security_checks::{SIGNED_TOKEN_HANDLER, UNSECURED_TOKEN_HANDLER, kafka_class_name},
    table,
    value::Value,
};

/// The security settings of a node.
#[derive(Clone, Debug, PartialEq)]
pub struct SecurityConfig {
    /// The settings of each non-PLAINTEXT listener, by name. Includes this node's own listeners, and the listeners on
    /// other nodes that it connects to.
    pub listeners: BTreeMap<String, ListenerSecurity>,
    /// The SASL mechanism this node uses to authenticate to other brokers.
    pub inter_broker_mechanism: String,
    /// The SASL mechanism this node uses to authenticate to controllers.
    pub controller_mechanism: String,
    /// Authorizer settings; `None` allows all operations.
    pub authorizer: Option<AuthorizerConfig>,
    /// Delegation token settings; `None` if no secret key is configured, which disables tokens.
    pub tokens: Option<TokenConfig>,
    /// The delay before reporting a failed authentication to the client, to slow down password guessing.
    pub failed_login_delay: Duration,
}

/// The security settings of one listener and of connections to it.
#[derive(Clone, Debug, PartialEq)]
pub struct ListenerSecurity {
    /// The security protocol.
    pub protocol: SecurityProtocol,
    /// TLS settings.
    pub tls: TlsConfig,
    /// SASL settings.
    pub sasl: SaslConfig,
}

/// TLS settings: Kafka's `ssl.*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsConfig {
    /// The key store with this node's certificate and private key.
    pub key_store: StoreConfig,
    /// The private key's password, if it differs from the key store's.
    pub key_password: Option<Secret>,
    /// The private key in PEM format.
    pub key: Option<Secret>,
    /// Trusted certificates.
    pub trust_store: StoreConfig,
    /// The enabled protocol versions: `TLSv1.2`, `TLSv1.3`.
    pub protocols: Vec<String>,
    /// The enabled cipher suites by Java name; empty enables all.
    pub cipher_suites: Vec<String>,
    /// Whether clients present a certificate.
    pub client_auth: ClientAuth,
    /// Whether outbound connections verify the server's hostname against its certificate.
    pub checks_host: bool,
    /// The rules that map a client certificate's distinguished name to a principal.
    pub principal_rules: String,
    /// Whether a reloaded certificate may have a different distinguished name.
    pub allows_dn_changes: bool,
    /// Whether a reloaded certificate may have different subject alternative names.
    pub allows_san_changes: bool,
}

/// A key store or trust store: a file, or inline PEM.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreConfig {
    /// Path of the file.
    pub location: Option<String>,
    /// `JKS`, `PKCS12` or `PEM`.
    pub kind: String,
    /// Password of the file.
    pub password: Option<Secret>,
    /// Inline certificates in PEM format.
    pub certificates: Option<Secret>,
}

/// Whether clients present a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    /// No client certificate is requested.
    None,
    /// A client certificate is optional.
    Requested,
    /// A client certificate is required.
    Required,
}

/// The SASL settings of a listener: Kafka's `sasl.*`.
#[derive(Clone, Debug, PartialEq)]
pub struct SaslConfig {
    /// The enabled mechanisms, in upper case.
    pub mechanisms: Vec<String>,
    /// JAAS configurations by upper-case mechanism name.
    pub jaas: BTreeMap<String, Secret>,
    /// The time after which a client must re-authenticate, by mechanism. Mechanisms without a limit are absent.
    pub max_reauth: BTreeMap<String, Duration>,
    /// The maximum size of a message during authentication.
    pub receive_max: usize,
    /// `sasl.kerberos.service.name`: the brokers' Kerberos service name.
    pub kerberos_service: Option<String>,
    /// `sasl.kerberos.principal.to.local.rules`: maps Kerberos principals to short names.
    pub kerberos_rules: Vec<String>,
    /// The identity provider whose tokens OAUTHBEARER accepts; `None` accepts unsecured tokens.
    pub issuer: Option<IssuerConfig>,
    /// The configs that this node uses to obtain its own tokens from an identity provider: all `sasl.oauthbearer.*` and
    /// `sasl.login.*` keys that are set, plus `ottla.ssl.crl.fetch.enable` if it is true.
    pub own_tokens: BTreeMap<String, Secret>,
}

/// An identity provider and the claims required of its tokens: Kafka's `sasl.oauthbearer.*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuerConfig {
    /// The JWKS endpoint URL.
    pub keys_url: String,
    /// The JWKS refresh interval.
    pub refresh: Duration,
    /// The backoff after the first failed fetch.
    pub retry_first: Duration,
    /// The maximum retry backoff.
    pub retry_max: Duration,
    /// The expected audiences; a token must name one of them.
    pub audiences: Vec<String>,
    /// The expected issuer.
    pub name: Option<String>,
    /// The tolerated clock skew.
    pub clock_skew: Duration,
    /// The claim that contains the scope.
    pub scope_claim: String,
    /// The claim that contains the principal name.
    pub user_claim: String,
}

/// Settings of Kafka's StandardAuthorizer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthorizerConfig {
    /// Super users, as `User:name`.
    pub super_users: Vec<String>,
    /// Whether everyone may access a resource that has no ACLs.
    pub allows_without_acl: bool,
}

/// Delegation token settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenConfig {
    /// The secret key used to generate and verify tokens.
    pub secret: Secret,
    /// The maximum lifetime of a token.
    pub lifetime_max: Duration,
    /// Time after which a token must be renewed.
    pub expiry: Duration,
    /// How often expired tokens are removed.
    pub check_interval: Duration,
}

impl SecurityConfig {
    pub(super) fn read(r: &Reader<'_>, listeners: &Listeners, roles: Roles) -> Self {
        let own = listeners.all.iter().map(|listener| &listener.name);
        // A controller never connects to a broker.
        let inter_broker = roles.broker.then_some(&listeners.inter_broker);
        let others = listeners.controller_names.iter().chain(inter_broker);
        let secured = own.chain(others).filter_map(|name| {
            let protocol = *listeners.protocols.get(name)?;
            let keys = ListenerKeys { r, listener: name.to_lowercase() };
            (protocol != SecurityProtocol::Plaintext)
                .then(|| (name.clone(), ListenerSecurity::read(&keys, protocol)))
        });

        Self {
            listeners: secured.collect(),
            inter_broker_mechanism: r
                .text("sasl.mechanism.inter.broker.protocol")
                .unwrap_or_default(),
            controller_mechanism: r.text("sasl.mechanism.controller.protocol").unwrap_or_default(),
            authorizer: AuthorizerConfig::read(r),
            tokens: TokenConfig::read(r),
            failed_login_delay: r.millis("connection.failed.authentication.delay.ms"),
        }
    }

    /// The protocol of a listener.
    pub fn protocol(&self, listener: &str) -> SecurityProtocol {
        self.listeners.get(listener).map_or(SecurityProtocol::Plaintext, |found| found.protocol)
    }
}

/// Reads configs with one listener's overrides applied.
struct ListenerKeys<'a> {
    r: &'a Reader<'a>,
    /// The listener name in lower case.
    listener: String,
}

impl ListenerKeys<'_> {
    /// The value of `listener.name.X.KEY`, or of `KEY`.
    fn value(&self, name: &str) -> Value {
        let listener_key = format!("listener.name.{}.{name}", self.listener);
        let raw = self.r.raw_values().get(&listener_key);
        let parsed = raw.and_then(|text| table::broker_key(name)?.parse(text).ok());
        parsed.unwrap_or_else(|| self.r.value(name))
    }

    fn text(&self, name: &str) -> Option<String> {
        match self.value(name) {
            Value::Text(text) if !text.is_empty() => Some(text),
            _ => None,
        }
    }

    fn secret(&self, name: &str) -> Option<Secret> {
        non_empty_secret(self.value(name))
    }

    fn list(&self, name: &str) -> Vec<String> {
        match self.value(name) {
            Value::List(entries) => entries,
            _ => Vec::new(),
        }
    }

    fn flag(&self, name: &str) -> bool {
        self.value(name) == Value::Bool(true)
    }

    fn number(&self, name: &str) -> u64 {
        match self.value(name) {
            Value::Number(number) => u64::try_from(number).unwrap_or(0),
            _ => 0,
        }
    }

    /// Like [`Self::value`], but an override for the OAUTHBEARER mechanism takes precedence.
    fn oauth_value(&self, name: &str) -> Value {
        let key = table::broker_key(name);
        let raw = self.mechanism_value("OAUTHBEARER", name);
        raw.and_then(|text| key?.parse(text).ok()).unwrap_or_else(|| self.value(name))
    }

    /// The raw value of a per-mechanism key, falling back to the listener's value and then the unprefixed key.
    fn mechanism_value(&self, mechanism: &str, name: &str) -> Option<&str> {
        let listener = &self.listener;
        let mechanism = mechanism.to_lowercase();
        let mechanism_key = format!("listener.name.{listener}.{mechanism}.{name}");
        let names = [mechanism_key, format!("listener.name.{listener}.{name}"), name.to_owned()];
        names.iter().find_map(|name| self.r.raw_values().get(name)).map(String::as_str)
    }
}

impl ListenerSecurity {
    fn read(keys: &ListenerKeys<'_>, protocol: SecurityProtocol) -> Self {
        let mut tls = TlsConfig::read(keys);
        // KIP-684: a SASL listener ignores `ssl.client.auth` unless the key has that listener's prefix.
        let own = format!("listener.name.{}.ssl.client.auth", keys.listener);
        if protocol.has_sasl() && !keys.r.raw_values().contains_key(&own) {
            tls.client_auth = ClientAuth::None;
        }
        Self { protocol, tls, sasl: SaslConfig::read(keys) }
    }
}

impl TlsConfig {
    fn read(keys: &ListenerKeys<'_>) -> Self {
        let store = |part: &str, certificates: &str| {
            let location = keys.text(&format!("ssl.{part}.location"));
            let kind = keys.text(&format!("ssl.{part}.type")).unwrap_or_default().to_uppercase();
            let password = keys.value(&format!("ssl.{part}.password"));
            let password = match part {
                "keystore" => key_store_password(password, location.is_some(), &kind),
                _ => non_empty_secret(password),
            };
            StoreConfig { location, kind, password, certificates: keys.secret(certificates) }
        };
        Self {
            key_store: store("keystore", "ssl.keystore.certificate.chain"),
            key_password: keys.secret("ssl.key.password"),
            key: keys.secret("ssl.keystore.key"),
            trust_store: store("truststore", "ssl.truststore.certificates"),
            protocols: keys.list("ssl.enabled.protocols"),
            cipher_suites: keys.list("ssl.cipher.suites"),
            client_auth: match keys.text("ssl.client.auth").as_deref() {
                Some("required") => ClientAuth::Required,
                Some("requested") => ClientAuth::Requested,
                _ => ClientAuth::None,
            },
            checks_host: keys.text("ssl.endpoint.identification.algorithm").is_some(),
            principal_rules: keys.text("ssl.principal.mapping.rules").unwrap_or_default(),
            allows_dn_changes: keys.flag("ssl.allow.dn.changes"),
            allows_san_changes: keys.flag("ssl.allow.san.changes"),
        }
    }
}

impl SaslConfig {
    fn read(keys: &ListenerKeys<'_>) -> Self {
        let mechanisms = keys.list("sasl.enabled.mechanisms");
        let mechanisms: Vec<String> = mechanisms.iter().map(|name| name.to_uppercase()).collect();

        // Outbound connections may use mechanisms that this node does not enable on its own listeners.
        let own = ["sasl.mechanism.inter.broker.protocol", "sasl.mechanism.controller.protocol"];
        let used = own.iter().filter_map(|name| Some(keys.r.text(name)?.to_uppercase()));
        let all: Vec<String> = mechanisms.iter().cloned().chain(used).collect();

        let jaas = all.iter().filter_map(|mechanism| {
            let text = keys.mechanism_value(mechanism, "sasl.jaas.config")?;
            Some((mechanism.clone(), Secret::from(text)))
        });

        let max_reauth = mechanisms.iter().filter_map(|mechanism| {
            let text = keys.mechanism_value(mechanism, "connections.max.reauth.ms")?;
            let time = text.trim().parse().ok().filter(|time| *time > 0)?;
            Some((mechanism.clone(), Duration::from_millis(time)))
        });

        Self {
            jaas: jaas.collect(),
            max_reauth: max_reauth.collect(),
            receive_max: usize::try_from(keys.number("sasl.server.max.receive.size"))
                .unwrap_or(usize::MAX),
            kerberos_service: keys.text("sasl.kerberos.service.name"),
            kerberos_rules: keys.list("sasl.kerberos.principal.to.local.rules"),
            issuer: mechanisms
                .iter()
                .any(|name| name == "OAUTHBEARER")
                .then(|| IssuerConfig::read(keys))
                .flatten(),
            own_tokens: read_oauth_login_settings(keys),
            mechanisms,
        }
    }
}

fn read_oauth_login_settings(keys: &ListenerKeys<'_>) -> BTreeMap<String, Secret> {
    let is_oauth_key =
        |name: &str| name.starts_with("sasl.oauthbearer.") || name.starts_with("sasl.login.");
    let names = keys.r.raw_values().keys().map(|name| table::listener_base(name).unwrap_or(name));
    let found = names.filter(|name| is_oauth_key(name)).filter_map(|name| {
        let text = keys.mechanism_value("OAUTHBEARER", name)?.trim();
        (!text.is_empty()).then(|| (name.to_owned(), Secret::from(text)))
    });
    let fetches = RevocationConfig::of_listener(keys.r.raw_values(), &keys.listener).fetches;
    found.chain(fetches.then(|| (RevocationConfig::FETCH_KEY.to_owned(), "true".into()))).collect()
}

impl IssuerConfig {
    /// Returns `None` if signed tokens are disabled. Kafka's validator callback handler enables them, and its unsecured
    /// handler disables them, whatever else is set: the other keys may be meant for other listeners. With neither
    /// handler, setting a JWKS URL, an issuer, an audience or `BrokerJwtValidator` enables them.
    fn read(keys: &ListenerKeys<'_>) -> Option<Self> {
        let text = |name: &str| match keys.oauth_value(name) {
            Value::Text(text) => Some(text.trim().to_owned()).filter(|text| !text.is_empty()),
            _ => None,
        };
        let number = |name: &str| match keys.oauth_value(name) {
            Value::Number(number) => u64::try_from(number).unwrap_or(0),
            _ => 0,
        };
        let millis = |name: &str| Duration::from_millis(number(name));

        let keys_url = text("sasl.oauthbearer.jwks.endpoint.url");
        let class = text("sasl.server.callback.handler.class");
        let name = text("sasl.oauthbearer.expected.issuer");
        let audiences = match keys.oauth_value("sasl.oauthbearer.expected.audience") {
            Value::List(entries) => entries,
            _ => Vec::new(),
        };

        let validator = text("sasl.oauthbearer.jwt.validator.class").unwrap_or_default();
        let is_enabled = match class.as_deref().and_then(kafka_class_name) {
            Some(SIGNED_TOKEN_HANDLER) => true,
            Some(UNSECURED_TOKEN_HANDLER) => false,
            _ => {
                keys_url.is_some()
                    || name.is_some()
                    || !audiences.is_empty()
                    || kafka_class_name(&validator) == Some("BrokerJwtValidator")
            }
        };

        is_enabled.then(|| Self {
            keys_url: keys_url.unwrap_or_default(),
            refresh: millis("sasl.oauthbearer.jwks.endpoint.refresh.ms"),
            retry_first: millis("sasl.oauthbearer.jwks.endpoint.retry.backoff.ms"),
            retry_max: millis("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms"),
            audiences,
            name,
            clock_skew: Duration::from_secs(number("sasl.oauthbearer.clock.skew.seconds")),
            scope_claim: text("sasl.oauthbearer.scope.claim.name").unwrap_or_default(),
            user_claim: text("sasl.oauthbearer.sub.claim.name").unwrap_or_default(),
        })
    }
}

impl AuthorizerConfig {
    fn read(r: &Reader<'_>) -> Option<Self> {
        r.text("authorizer.class.name").filter(|class| !class.trim().is_empty())?;
        // These two keys are not in the config table, because in Kafka the authorizer defines them, not the broker.
        let text =
            |name: &str| r.raw_values().get(name).map(String::as_str).unwrap_or_default().trim();
        let users = text("super.users").split(';').map(str::trim).filter(|user| !user.is_empty());
        Some(Self {
            super_users: users.map(str::to_owned).collect(),
            allows_without_acl: text("allow.everyone.if.no.acl.found").eq_ignore_ascii_case("true"),
        })
    }
}

impl TokenConfig {
    fn read(r: &Reader<'_>) -> Option<Self> {
        Some(Self {
            secret: non_empty_secret(r.value("delegation.token.secret.key"))?,
            lifetime_max: r.millis("delegation.token.max.lifetime.ms"),
            expiry: r.millis("delegation.token.expiry.time.ms"),
            check_interval: r.millis("delegation.token.expiry.check.interval.ms"),
        })
    }
}

/// The password of a key store. Unlike [`non_empty_secret`], keeps an empty password for a JKS or PKCS12 file, because
/// those formats require a password.
pub(super) fn key_store_password(value: Value, has_file: bool, kind: &str) -> Option<Secret> {
    let is_set = matches!(value, Value::Secret(_));
    non_empty_secret(value).or_else(|| (is_set && has_file && kind != "PEM").then(Secret::default))
}

/// The secret in `value`, if it is set and not empty.
pub(crate) fn non_empty_secret(value: Value) -> Option<Secret> {
    match value {
        Value::Secret(secret) => {
            Some(secret.reveal()).filter(|text| !text.is_empty()).map(Secret::from)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::RawConfigs;

    fn read(extra_props: &str) -> SecurityConfig {
        let base = "process.roles=broker\nnode.id=1\ncontroller.listener.names=CONTROLLER\n\
                    controller.quorum.voters=2@c:9093\nlisteners=SASL_SSL://:9092,IN://:9094\n\
                    inter.broker.listener.name=IN\n\
                    listener.security.protocol.map=SASL_SSL:SASL_SSL,IN:SSL,CONTROLLER:PLAINTEXT\n";
        let texts: RawConfigs = format!("{base}{extra_props}")
            .lines()
            .filter_map(|line| line.split_once('='))
            .map(|(name, text)| (name.to_owned(), text.to_owned()))
            .collect();
        let texts = crate::broker::with_node_id(&texts);
        let mut r = Reader::new(&texts);
        let roles = Roles { broker: true, controller: false };
        let listeners = Listeners::read(&mut r, roles, ottla_types::NodeId(1), &[]);
        assert!(r.problems.is_empty(), "{:?}", r.problems);
        SecurityConfig::read(&r, &listeners, roles)
    }

    #[test]
    fn listener_prefixed_keys_override_unprefixed_keys() {
        let config = read(
            "ssl.keystore.location=/all.p12\nssl.keystore.type=pkcs12\nssl.client.auth=required\n\
             listener.name.sasl_ssl.ssl.keystore.location=/clients.pem\n\
             listener.name.sasl_ssl.ssl.keystore.type=PEM\nssl.endpoint.identification.algorithm=",
        );
        assert_eq!(config.listeners.keys().collect::<Vec<_>>(), ["IN", "SASL_SSL"]);
        let (internal, external) = (&config.listeners["IN"].tls, &config.listeners["SASL_SSL"].tls);
        assert_eq!(internal.key_store.location.as_deref(), Some("/all.p12"));
        assert_eq!(
            (internal.key_store.kind.as_str(), internal.client_auth),
            ("PKCS12", ClientAuth::Required)
        );
        assert_eq!(external.key_store.location.as_deref(), Some("/clients.pem"));
        assert_eq!((external.key_store.kind.as_str(), external.checks_host), ("PEM", false));
        assert_eq!(external.client_auth, ClientAuth::None, "KIP-684");
        let overridden = read("listener.name.sasl_ssl.ssl.client.auth=required");
        assert_eq!(overridden.listeners["SASL_SSL"].tls.client_auth, ClientAuth::Required);
        assert_eq!(config.protocol("CONTROLLER"), SecurityProtocol::Plaintext);
    }

    #[test]
    fn jaas_config_is_read_per_mechanism() {
        let config = read(
            "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512\nsasl.jaas.config=common\n\
             sasl.mechanism.inter.broker.protocol=PLAIN\n\
             listener.name.sasl_ssl.plain.sasl.jaas.config=org.x.PlainLoginModule required;\n\
             listener.name.sasl_ssl.plain.connections.max.reauth.ms=60000",
        );
        let sasl = &config.listeners["SASL_SSL"].sasl;
        assert_eq!(sasl.mechanisms, ["PLAIN", "SCRAM-SHA-512"]);
        assert_eq!(sasl.jaas["PLAIN"].expose(), "org.x.PlainLoginModule required;");
        assert_eq!(sasl.jaas["SCRAM-SHA-512"].expose(), "common");
        assert_eq!(sasl.max_reauth, [("PLAIN".to_owned(), Duration::from_secs(60))].into());
        assert!(!format!("{config:?}").contains("LoginModule"), "JAAS configs contain passwords");
    }

    #[test]
    fn jwks_url_or_validator_class_enables_signed_tokens() {
        let handler = "listener.name.sasl_ssl.oauthbearer.sasl.server.callback.handler.class=\
                       org.apache.kafka.common.security.oauthbearer";
        let issuer = |extra_props: &str| {
            let config = read(&format!("sasl.enabled.mechanisms=OAUTHBEARER\n{extra_props}"));
            config.listeners["SASL_SSL"].sasl.issuer.clone()
        };
        assert_eq!(issuer(""), None);
        let url = "sasl.oauthbearer.jwks.endpoint.url=https://login/keys";
        let found = issuer(url).unwrap();
        assert_eq!(found.keys_url, "https://login/keys");
        assert_eq!((found.scope_claim.as_str(), found.user_claim.as_str()), ("scope", "sub"));
        assert_eq!(found.refresh, Duration::from_secs(3600));
        assert_eq!(found.clock_skew, Duration::from_secs(30));
        for class in
            ["OAuthBearerValidatorCallbackHandler", "secured.OAuthBearerValidatorCallbackHandler"]
        {
            assert_eq!(issuer(&format!("{handler}.{class}")).unwrap().keys_url, "");
        }
        let unsecured = "internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler";
        assert_eq!(issuer(&format!("{url}\n{handler}.{unsecured}")), None);
        let found = issuer(&format!(
            "{url}\nlistener.name.sasl_ssl.sasl.oauthbearer.expected.issuer=a\n\
             listener.name.sasl_ssl.oauthbearer.sasl.oauthbearer.expected.issuer=b\n\
             listener.name.sasl_ssl.sasl.oauthbearer.expected.audience=x, y"
        ));
        let found = found.unwrap();
        assert_eq!((found.name.as_deref(), found.audiences.len()), (Some("b"), 2));
    }

    #[test]
    fn oauth_login_settings_are_read_per_listener() {
        let config = read(
            "sasl.oauthbearer.client.credentials.client.secret=hush\n\
             sasl.login.retry.backoff.ms=5\nsasl.oauthbearer.scope=\n\
             listener.name.in.oauthbearer.sasl.oauthbearer.token.endpoint.url=https://login/token",
        );
        let settings = &config.listeners["IN"].sasl.own_tokens;
        let names: Vec<&str> = settings.keys().map(String::as_str).collect();
        let secret = "sasl.oauthbearer.client.credentials.client.secret";
        let url = "sasl.oauthbearer.token.endpoint.url";
        assert_eq!(names, ["sasl.login.retry.backoff.ms", secret, url]);
        assert!(!config.listeners["SASL_SSL"].sasl.own_tokens.contains_key(url));
        assert!(!format!("{config:?}").contains("hush"));
    }

    #[test]
    fn passwords_are_read_but_hidden_in_debug_output() {
        let config = read(
            "ssl.keystore.password=hush1\nssl.key.password=hush2\nssl.truststore.password=\n\
             delegation.token.secret.key=hush3",
        );
        let tls = &config.listeners["IN"].tls;
        let exposed =
            |secret: &Option<Secret>| secret.as_ref().map(|secret| secret.expose().to_owned());
        assert_eq!(exposed(&tls.key_store.password).as_deref(), Some("hush1"));
        assert_eq!(exposed(&tls.key_password).as_deref(), Some("hush2"));
        assert_eq!(exposed(&tls.trust_store.password), None);
        assert_eq!(config.tokens.as_ref().unwrap().secret.expose(), "hush3");
        assert!(!format!("{config:?}").contains("hush"));
        assert_eq!(read("").tokens, None);
    }

    #[test]
    fn authorizer_settings_require_an_authorizer_class() {
        assert_eq!(read("super.users=User:admin").authorizer, None);
        let config =
            read("authorizer.class.name=x.StandardAuthorizer\nsuper.users=User:a;User:b, c");
        let authorizer = config.authorizer.unwrap();
        assert_eq!(authorizer.super_users, ["User:a", "User:b, c"]);
        assert!(!authorizer.allows_without_acl);
    }
}
