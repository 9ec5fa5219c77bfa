//! Client authentication: SASL, TLS client certificates, or anonymous.
//!
//! On a SASL listener, a client must send SaslHandshake and complete the mechanism's exchange before any request other
//! than ApiVersions. If its session lifetime is limited, it may re-authenticate to extend it (KIP-368). The request
//! handlers are in [`crate::api::sasl`].

mod exchange;
mod http;
mod issuer;
mod kerberos;
mod metrics;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_auth::{JaasModule, Principal, ScramDecoy, TlsNameRules, host_name};
use ottla_config::{BrokerConfig, ListenerSecurity, RevocationConfig, SecurityProtocol};
use ottla_metadata::{ClusterImage, TokenKey};
use ottla_net::{ConnectionContext, TlsPeer};
use ottla_node_context::Clock;
use ottla_protocol::ApiKey;
use ottla_types::{MonoTime, WallTime};
use tokio::sync::Notify;
use tokio::task::JoinSet;

pub(crate) use exchange::{
    AuthenticatedUser, ExchangeContext, ExchangeStep, Mechanism, SaslExchange,
};
pub(crate) use http::HttpAuthenticator;
pub(crate) use issuer::Issuer;
use kerberos::KerberosAcceptor;
pub(crate) use metrics::AuthOutcome;

/// A client's principal and host.
#[derive(Debug)]
pub(crate) struct ClientIdentity {
    pub(crate) principal: Principal,
    /// Whether the client authenticated with a delegation token.
    pub(crate) by_token: bool,
    /// The client's address, in the form used in ACLs.
    pub(crate) host: String,
}

/// The authentication state of a connection.
#[derive(Debug)]
pub(crate) enum AuthState {
    /// The client may send any request, subject to authorization.
    Authenticated {
        identity: Arc<ClientIdentity>,
        /// The deadline for re-authentication.
        expires_at: Option<MonoTime>,
        /// The SASL mechanism, if the client authenticated with SASL.
        mechanism: Option<Mechanism>,
    },
    /// The client must start with SaslHandshake.
    AwaitingHandshake,
    /// Authentication failed, or the client certificate could not be mapped to a principal. Every request is rejected
    /// with this reason.
    Failed(String),
    /// A SASL exchange is in progress.
    Exchanging {
        exchange: SaslExchange,
        mechanism: Mechanism,
        /// Whether the messages are wrapped in SaslAuthenticate requests, as they are after a version 1 SaslHandshake.
        framed: bool,
        /// The previous identity and mechanism, during re-authentication.
        previous: Option<(Arc<ClientIdentity>, Mechanism)>,
    },
}

/// Minimum interval between re-authentications on a connection, which limits the CPU time that a client can consume.
const MIN_REAUTH_INTERVAL: Duration = Duration::from_secs(1);

impl AuthState {
    /// Whether the client may send SaslHandshake. As in Kafka, only a session with a limited lifetime may
    /// re-authenticate, at most once per second. `last_reauth` is when the previous re-authentication started.
    pub(crate) fn accepts_handshake(&self, last_reauth: Option<MonoTime>, now: MonoTime) -> bool {
        match self {
            Self::AwaitingHandshake => true,
            Self::Authenticated { expires_at, .. } => {
                expires_at.is_some()
                    && last_reauth.is_none_or(|last| now.since(last) >= MIN_REAUTH_INTERVAL)
            }
            Self::Exchanging { .. } | Self::Failed(_) => false,
        }
    }

    /// Returns the client's identity if it may send this API now.
    pub(crate) fn identity_for_api(
        &self,
        api: ApiKey,
        now: MonoTime,
    ) -> Result<Arc<ClientIdentity>, Cow<'static, str>> {
        match self {
            Self::Authenticated { identity, .. }
            | Self::Exchanging { previous: Some((identity, _)), .. }
                if is_allowed_before_auth(api) =>
            {
                Ok(identity.clone())
            }
            Self::AwaitingHandshake | Self::Exchanging { .. } if is_allowed_before_auth(api) => {
                Ok(ClientIdentity::unauthenticated())
            }
            _ => self.valid_identity(api.name(), now),
        }
    }

    /// Returns the client's identity if its session is valid now. `request_name` is used in the error message.
    pub(crate) fn valid_identity(
        &self,
        request_name: &str,
        now: MonoTime,
    ) -> Result<Arc<ClientIdentity>, Cow<'static, str>> {
        match self {
            Self::Failed(reason) => Err(reason.clone().into()),
            Self::Authenticated { expires_at: Some(expires_at), .. } if *expires_at < now => {
                Err("the SASL session expired before the client re-authenticated".into())
            }
            Self::Authenticated { identity, .. } => Ok(identity.clone()),
            // An incomplete re-authentication must not keep the previous identity.
            Self::AwaitingHandshake | Self::Exchanging { .. } => {
                Err(format!("received {request_name} before authentication completed").into())
            }
        }
    }
}

/// Whether an API is allowed before authentication.
pub(crate) fn is_allowed_before_auth(api: ApiKey) -> bool {
    matches!(api, ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate)
}

impl ClientIdentity {
    /// The identity of a client that has not authenticated yet.
    fn unauthenticated() -> Arc<Self> {
        static UNAUTHENTICATED: LazyLock<Arc<ClientIdentity>> = LazyLock::new(|| {
            let principal = Principal::anonymous();
            let host = String::new();
            Arc::new(ClientIdentity { principal, by_token: false, host })
        });
        UNAUTHENTICATED.clone()
    }
}

/// Login modules by mechanism name.
type LoginModules = BTreeMap<String, Vec<JaasModule>>;

/// The authentication setup of one listener.
#[derive(Debug)]
pub(crate) struct ListenerAuth {
    /// The settings that this was built from.
    settings: ListenerSecurity,
    mechanisms: Vec<Mechanism>,
    modules: LoginModules,
    /// This broker's Kerberos credentials, if GSSAPI is enabled.
    kerberos: Option<KerberosAcceptor>,
    /// The identity provider for OAUTHBEARER. Without one, unsecured tokens are accepted.
    issuer: Option<Arc<Issuer>>,
    max_reauth: BTreeMap<String, Duration>,
    receive_max: usize,
    principal_rules: TlsNameRules,
}

impl ListenerAuth {
    fn new(
        listener: &str,
        security: &ListenerSecurity,
        old: Option<&Self>,
    ) -> Result<Self, String> {
        let sasl = &security.sasl;
        let mut mechanisms = Vec::new();
        let mut modules = BTreeMap::new();
        let mut issuer = Ok(None);
        if security.protocol.has_sasl() {
            mechanisms = parse_mechanisms(listener, security)?;
            modules = parse_login_modules(listener, security, &mechanisms)?;
            issuer = Self::build_issuer(listener, security, &modules, old);
        }

        let kerberos = if mechanisms.contains(&Mechanism::Kerberos) {
            Self::build_kerberos(listener, security, &modules).map(Some)
        } else {
            Ok(None)
        };
        let principal_rules = TlsNameRules::parse(&security.tls.principal_rules)
            .map_err(|error| invalid_setting(listener, "ssl.principal.mapping.rules", &error));

        let auth = Self {
            settings: security.clone(),
            issuer: issuer?,
            kerberos: kerberos?,
            mechanisms,
            modules,
            max_reauth: sasl.max_reauth.clone(),
            receive_max: sasl.receive_max,
            principal_rules: principal_rules?,
        };

        if auth.mechanisms.contains(&Mechanism::OAuth) && auth.issuer.is_none() {
            tracing::warn!(%listener, "OAUTHBEARER accepts unsigned tokens, which any client can forge: use this only for testing, or \
                 set sasl.oauthbearer.jwks.endpoint.url");
        }
        // Without users, PLAIN rejects everyone, which is almost certainly a mistake.
        if auth.mechanisms.contains(&Mechanism::Plain) && !auth.modules.contains_key("PLAIN") {
            let name = listener.to_lowercase();
            return Err(format!(
                "listener {listener} enables PLAIN but has no users: set \
                 listener.name.{name}.plain.sasl.jaas.config"
            ));
        }

        Ok(auth)
    }

    fn build_kerberos(
        listener: &str,
        security: &ListenerSecurity,
        modules: &LoginModules,
    ) -> Result<KerberosAcceptor, String> {
        let invalid = |error: String| invalid_setting(listener, "sasl.jaas.config", &error);
        let Some(module) = first_module(modules, Mechanism::Kerberos) else {
            let text = "GSSAPI requires a login module with this node's principal and keytab";
            return Err(invalid(text.to_owned()));
        };
        KerberosAcceptor::new(module, &security.sasl.kerberos_rules).map_err(invalid)
    }

    /// The listener's identity provider, if it has one.
    fn build_issuer(
        listener: &str,
        security: &ListenerSecurity,
        modules: &LoginModules,
        old: Option<&Self>,
    ) -> Result<Option<Arc<Issuer>>, String> {
        let sasl = &security.sasl;
        let Some(config) = &sasl.issuer else { return Ok(None) };
        let module = first_module(modules, Mechanism::OAuth);

        // Reuse an unchanged issuer to keep its cached JWKS, because the identity provider may be unreachable now.
        if let Some(old) = old
            && old.issuer.is_some()
            && old.settings.sasl.issuer == sasl.issuer
            && old.modules(Mechanism::OAuth).first() == module
        {
            return Ok(old.issuer.clone());
        }

        let fetches_crls = sasl.own_tokens.contains_key(RevocationConfig::FETCH_KEY);
        Ok(Some(Arc::new(Issuer::new(listener, config, module, fetches_crls)?)))
    }

    /// The mechanism names, as returned in the SaslHandshake response.
    pub(crate) fn mechanisms(&self) -> impl Iterator<Item = &'static str> {
        self.mechanisms.iter().map(|mechanism| mechanism.name())
    }

    /// The mechanism with this name, if it is enabled on the listener.
    pub(crate) fn mechanism(&self, name: &str) -> Option<Mechanism> {
        Mechanism::from_name(name).filter(|mechanism| self.mechanisms.contains(mechanism))
    }

    fn modules(&self, mechanism: Mechanism) -> &[JaasModule] {
        self.modules.get(mechanism.name()).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn kerberos(&self) -> Option<&KerberosAcceptor> {
        self.kerberos.as_ref()
    }

    /// The identity provider whose tokens are accepted.
    pub(crate) fn issuer(&self) -> Option<&Issuer> {
        self.issuer.as_deref()
    }

    /// The session lifetime of an authenticated client; `None` if unlimited.
    pub(crate) fn session_lifetime(
        &self,
        mechanism: Mechanism,
        expires: Option<WallTime>,
        now: WallTime,
    ) -> Option<Duration> {
        let configured = self.max_reauth.get(mechanism.name()).copied();
        let remaining = expires.map(|expires| {
            let millis = expires.as_millis().saturating_sub(now.as_millis());
            Duration::from_millis(u64::try_from(millis).unwrap_or(0))
        });
        // As in Kafka, token expiry applies even without `connections.max.reauth.ms`.
        configured.into_iter().chain(remaining).min()
    }
}

/// The class names of the login modules that Kafka ships, without their packages.
const LOGIN_MODULES: [&str; 4] =
    ["PlainLoginModule", "ScramLoginModule", "OAuthBearerLoginModule", "Krb5LoginModule"];

fn is_built_in(module: &JaasModule) -> bool {
    let packages = ["org.apache.kafka.", "com.sun.security.auth.", "com.ibm.security.auth."];
    packages.iter().any(|package| module.class.starts_with(package))
        && module.class.rsplit('.').next().is_some_and(|class| LOGIN_MODULES.contains(&class))
}

/// The authentication setup of each of this node's listeners, by name; `None` for PLAINTEXT.
type ListenerAuthMap = BTreeMap<String, Option<Arc<ListenerAuth>>>;

/// The authentication setup of all listeners.
#[derive(Debug)]
pub(crate) struct Authentication {
    listeners: ArcSwap<ListenerAuthMap>,
    /// Notified when `listeners` is replaced.
    replaced: Notify,
    decoy: ScramDecoy,
    tokens: Option<TokenKey>,
    /// Delay before a failed authentication is reported to the client.
    pub(crate) failure_delay: Duration,
}

/// The iteration count of decoy SCRAM credentials. It is the default in Kafka's tools, so most real credentials use it.
const DEFAULT_SCRAM_ITERATIONS: u32 = 4_096;

impl Authentication {
    /// Reads the settings of this node's listeners. `random` must be secret random bytes.
    ///
    /// # Errors
    /// Fails if a setting is invalid; the message names the setting.
    pub(crate) fn new(config: &BrokerConfig, random: [u8; 32]) -> Result<Self, String> {
        let tokens = config.security.tokens.as_ref();
        // Prefer the delegation token secret: all brokers share it, so they derive the same decoy SCRAM credentials.
        let secret = tokens.map_or(&random[..], |tokens| tokens.secret.expose().as_bytes());
        let authentication = Self {
            listeners: ArcSwap::default(),
            replaced: Notify::new(),
            decoy: ScramDecoy::new(secret, DEFAULT_SCRAM_ITERATIONS),
            tokens: tokens.map(|tokens| TokenKey::new(&tokens.secret)),
            failure_delay: config.security.failed_login_delay,
        };
        authentication.listeners.store(Arc::new(authentication.build_listeners(config)?));
        Ok(authentication)
    }

    /// Builds the listeners' setup from `config`, to pass to [`Self::replace`]. Unchanged listeners keep their state.
    ///
    /// # Errors
    /// Same as [`Self::new`].
    pub(crate) fn build_listeners(&self, config: &BrokerConfig) -> Result<ListenerAuthMap, String> {
        let current = self.listeners.load();
        let all = &config.security.listeners;
        let build = |(name, security): (&String, &ListenerSecurity)| {
            let is_same = |it: &&Arc<ListenerAuth>| {
                it.settings.sasl == security.sasl
                    && it.settings.tls.principal_rules == security.tls.principal_rules
            };
            let old = current.get(name).and_then(Option::as_ref);
            let new = || ListenerAuth::new(name, security, old.map(|old| &**old)).map(Arc::new);
            old.filter(is_same).cloned().map_or_else(new, Ok)
        };
        let local = config.listeners.all.iter().map(|local| &local.name);
        local
            .map(|name| Ok((name.clone(), all.get_key_value(name).map(build).transpose()?)))
            .collect()
    }

    fn listener_auth(&self, listener: &str) -> Option<Arc<ListenerAuth>> {
        self.listeners.load().get(listener)?.clone()
    }

    /// Uses these settings for future authentications. Authenticated clients stay connected.
    pub(crate) fn replace(&self, listeners: ListenerAuthMap) {
        self.listeners.store(Arc::new(listeners));
        self.replaced.notify_one();
    }

    /// The listener's authentication setup, if it uses SASL.
    pub(crate) fn sasl_listener_auth(&self, listener: &str) -> Option<Arc<ListenerAuth>> {
        self.listener_auth(listener).filter(|it| it.settings.protocol.has_sasl())
    }

    /// The authentication state of a new connection.
    pub(crate) fn initial_state(&self, connection: &ConnectionContext) -> AuthState {
        match self.identify_connection(&connection.listener, connection.tls.as_ref()) {
            Ok(Some(principal)) => {
                let host = host_name(connection.peer.ip());
                let identity = Arc::new(ClientIdentity { principal, by_token: false, host });
                AuthState::Authenticated { identity, expires_at: None, mechanism: None }
            }
            Ok(None) => AuthState::AwaitingHandshake,
            Err(reason) => AuthState::Failed(reason),
        }
    }

    /// The principal that a connection has by itself; `None` if the client must present credentials.
    fn identify_connection(
        &self,
        listener: &str,
        tls: Option<&TlsPeer>,
    ) -> Result<Option<Principal>, String> {
        // The listener may have been removed since it accepted this connection. Its name then has no settings, or has
        // settings for another protocol.
        const REMOVED: &str =
            "the listener was removed, or its security settings have not been applied";
        let auth = self.listeners.load().get(listener).cloned().ok_or(REMOVED)?;

        // A PLAINTEXT listener has an entry, but no authentication setup.
        let protocol =
            auth.as_ref().map_or(SecurityProtocol::Plaintext, |auth| auth.settings.protocol);
        if protocol.has_tls() != tls.is_some() {
            return Err(REMOVED.to_owned());
        }

        // Check the protocol, not the enabled mechanisms: a SASL listener without mechanisms rejects all clients.
        if protocol.has_sasl() {
            return Ok(None);
        }

        // A certificate with an unreadable name must not be treated like a missing certificate.
        if tls.is_some_and(|tls| tls.name.is_none() && !tls.certificates.is_empty()) {
            return Err("failed to read the subject name of the client certificate".to_owned());
        }

        match auth.zip(tls.and_then(|tls| tls.name.as_deref())) {
            Some((auth, name)) if protocol == SecurityProtocol::Ssl => {
                let name = auth.principal_rules.apply(name).map_err(|error| error.to_string())?;
                Ok(Some(Principal::user(&name)))
            }
            _ => Ok(Some(Principal::anonymous())),
        }
    }

    /// Maximum request size before authentication.
    pub(crate) fn max_receive_size(&self, listener: &str) -> usize {
        self.listener_auth(listener).map_or(usize::MAX, |auth| auth.receive_max)
    }

    /// The context for one step of a SASL exchange with this mechanism.
    pub(crate) fn exchange_context<'a>(
        &'a self,
        auth: &'a ListenerAuth,
        mechanism: Mechanism,
        image: &'a ClusterImage,
        nonce: ottla_auth::NonceBytes,
        now: WallTime,
    ) -> ExchangeContext<'a> {
        ExchangeContext {
            modules: auth.modules(mechanism),
            issuer: auth.issuer(),
            kerberos: auth.kerberos(),
            image,
            decoy: &self.decoy,
            nonce,
            now,
            tokens: self.tokens.as_ref(),
        }
    }

    /// Runs a JWKS refresh task for each identity provider, and restarts the tasks whenever the settings are replaced.
    pub(crate) async fn refresh_keys(&self, clock: Clock) {
        loop {
            let listeners = self.listeners.load_full();
            let issuers = listeners.values().flatten().filter_map(|auth| auth.issuer.clone());
            let _fetching: JoinSet<()> = issuers
                .map(|issuer| {
                    ottla_sys::essential::task("JWKS refresh", issuer.refresh_keys(clock))
                })
                .collect();
            self.replaced.notified().await;
        }
    }
}

fn parse_mechanisms(listener: &str, security: &ListenerSecurity) -> Result<Vec<Mechanism>, String> {
    let supported = "PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER and GSSAPI";
    let mechanisms = security.sasl.mechanisms.iter().map(|name| {
        Mechanism::from_name(name).ok_or_else(|| {
            let error =
                format!("{name} is not supported; the supported mechanisms are {supported}");
            invalid_setting(listener, "sasl.enabled.mechanisms", &error)
        })
    });
    mechanisms.collect()
}

/// Parses the JAAS configs. Fails if one of the enabled `mechanisms` has a custom login module.
fn parse_login_modules(
    listener: &str,
    security: &ListenerSecurity,
    mechanisms: &[Mechanism],
) -> Result<LoginModules, String> {
    let mut modules = LoginModules::new();
    for (mechanism, text) in &security.sasl.jaas {
        let parsed = JaasModule::parse_all(text.expose())
            .map_err(|error| invalid_setting(listener, "sasl.jaas.config", &error))?;
        modules.insert(mechanism.clone(), parsed);
    }

    for name in mechanisms.iter().map(|mechanism| mechanism.name()) {
        // Omit the class name from the error: with a misplaced quote, part of a password is parsed as the class.
        if modules.get(name).is_some_and(|modules| !modules.iter().all(is_built_in)) {
            let known = LOGIN_MODULES.join(", ");
            let problem = format!(
                "{name} has a custom login module; Ottla supports only Kafka's and Java's {known}"
            );
            return Err(invalid_setting(listener, "sasl.jaas.config", &problem));
        }
    }
    Ok(modules)
}

fn first_module(modules: &LoginModules, mechanism: Mechanism) -> Option<&JaasModule> {
    modules.get(mechanism.name())?.first()
}

fn invalid_setting(listener: &str, key: &str, error: &dyn std::fmt::Display) -> String {
    format!("invalid {key} for listener {listener}: {error}")
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use ottla_config::Layers;

    use super::*;

    fn config(roles: &str, settings: &str) -> Result<BrokerConfig, String> {
        let base = "node.id=1\ncontroller.listener.names=C\ncontroller.quorum.voters=2@c:1\n\
                    inter.broker.listener.name=IN\nlisteners=IN://h:1\nadvertised.listeners=IN://h:1\n";
        let text = format!("process.roles={roles}\n{base}{settings}");
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        let layers = Layers::new(pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).collect());
        layers.config().map_err(|errors| format!("{errors:?}"))
    }

    /// The authentication state of a new connection to listener `IN`.
    fn initial_state(roles: &str, settings: &str) -> Result<AuthState, String> {
        let authentication = Authentication::new(&config(roles, settings)?, [0; 32])?;
        let at = SocketAddr::from(([127, 0, 0, 1], 1));
        Ok(authentication.initial_state(&ConnectionContext::detached(1, "IN", at, at)))
    }

    #[test]
    fn sasl_listener_requires_authentication() {
        let map = "listener.security.protocol.map=IN:SASL_PLAINTEXT,C:PLAINTEXT\n";
        let state = initial_state("broker", &format!("{map}sasl.enabled.mechanisms=SCRAM-SHA-256"));
        assert!(matches!(state, Ok(AuthState::AwaitingHandshake)), "{state:?}");
        // Without a mechanism the node refuses to start; even if it started, it would admit no client.
        let error = initial_state("broker", &format!("{map}sasl.enabled.mechanisms=")).unwrap_err();
        assert!(error.contains("listener IN has no SASL mechanism enabled"), "{error}");
    }

    #[test]
    fn only_expiring_sessions_may_reauthenticate() {
        let session = |expires_at| AuthState::Authenticated {
            identity: ClientIdentity::unauthenticated(),
            expires_at,
            mechanism: None,
        };
        let (limited, at) = (session(Some(MonoTime::ZERO)), MonoTime::from_millis);
        assert!(
            AuthState::AwaitingHandshake.accepts_handshake(None, at(0))
                && limited.accepts_handshake(None, at(0))
        );
        assert!(!session(None).accepts_handshake(None, at(0)));
        assert!(
            !limited.accepts_handshake(Some(at(1)), at(1_000))
                && limited.accepts_handshake(Some(at(1)), at(1_001))
        );
    }

    #[test]
    fn cached_jwks_survives_unrelated_config_changes() {
        let with = |extra: &str| {
            let map = "listener.security.protocol.map=IN:SASL_PLAINTEXT,C:PLAINTEXT";
            let url = "sasl.oauthbearer.jwks.endpoint.url=file:/keys";
            config("broker", &format!("{map}\nsasl.enabled.mechanisms=OAUTHBEARER\n{url}\n{extra}"))
                .unwrap()
        };
        let authentication = Authentication::new(&with(""), [0; 32]).unwrap();
        let issuer = authentication.sasl_listener_auth("IN").unwrap().issuer.clone().unwrap();
        for (extra, is_kept) in
            [("connections.max.reauth.ms=9", true), ("sasl.oauthbearer.expected.issuer=a", false)]
        {
            let listeners = authentication.build_listeners(&with(extra)).unwrap();
            assert_eq!(
                Arc::ptr_eq(&issuer, listeners["IN"].as_ref().unwrap().issuer.as_ref().unwrap()),
                is_kept,
                "{extra}"
            );
        }
    }

    #[test]
    fn expired_session_can_only_reauthenticate() {
        let (identity, expires_at) =
            (ClientIdentity::unauthenticated(), Some(MonoTime::from_millis(5)));
        let state =
            AuthState::Authenticated { identity, expires_at, mechanism: Some(Mechanism::Plain) };
        for (now, is_valid) in [(5, true), (6, false)] {
            let now = MonoTime::from_millis(now);
            assert_eq!(state.valid_identity("a Raft message", now).is_ok(), is_valid);
            assert_eq!(state.identity_for_api(ApiKey::Fetch, now).is_ok(), is_valid);
            assert!(state.identity_for_api(ApiKey::SaslHandshake, now).is_ok());
        }
    }

    #[test]
    fn listeners_of_other_nodes_need_no_local_plain_users() {
        let settings = "listener.security.protocol.map=IN:PLAINTEXT,C:SASL_PLAINTEXT\n\
                        sasl.enabled.mechanisms=PLAIN";
        let state = initial_state("broker", settings);
        assert!(matches!(state, Ok(AuthState::Authenticated { .. })), "{state:?}");
    }
}
