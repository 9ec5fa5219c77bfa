//! Client authentication: SASL, TLS client certificates, or anonymous.
//!
//! On a SASL listener, a client must send SaslHandshake and complete the mechanism's exchange before any request other
//! than ApiVersions. If its session lifetime is limited, it may re-authenticate to extend it (KIP-368). The request
//! handlers are in [`crate::api::sasl`].

mod exchange;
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
use ottla_links::Clock;
use ottla_metadata::{ClusterImage, TokenKey};
use ottla_net::ConnectionContext;
use ottla_protocol::ApiKey;
use ottla_types::{MonoTime, WallTime};
use tokio::sync::Notify;
use tokio::task::JoinSet;

pub(crate) use exchange::{Exchange, Known, Mechanism, Proved, Step};
pub(crate) use issuer::Issuer;
use kerberos::Kerberos;
pub(crate) use metrics::Outcome;

/// A client's principal and host.
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) principal: Principal,
    /// Whether the client authenticated with a delegation token.
    pub(crate) by_token: bool,
    /// The client's address, in the form used in ACLs.
    pub(crate) host: String,
}

/// The authentication state of a connection.
#[derive(Debug)]
pub(crate) enum Access {
    /// The client may send any request, subject to authorization.
    Granted {
        identity: Arc<Identity>,
        /// The deadline for re-authentication.
        until: Option<MonoTime>,
        /// The SASL mechanism, if the client authenticated with SASL.
        mechanism: Option<Mechanism>,
    },
    /// The client must start with SaslHandshake.
    Expected,
    /// All requests are rejected for this reason: authentication failed, or no rule maps the certificate's name to a
    /// principal.
    Refused(String),
    /// A SASL exchange is in progress.
    Exchanging {
        exchange: Exchange,
        mechanism: Mechanism,
        /// Whether the messages are wrapped in SaslAuthenticate requests, as they are after a version 1 SaslHandshake.
        framed: bool,
        /// The previous identity and mechanism, during re-authentication.
        before: Option<(Arc<Identity>, Mechanism)>,
    },
}

/// Minimum interval between re-authentications on a connection, since each costs the broker a signature check or
/// hashing.
const RENEWAL_PAUSE: Duration = Duration::from_secs(1);

impl Access {
    /// Whether the client may start authenticating. As in Kafka, a session that never expires cannot re-authenticate,
    /// and other sessions can once per second. `last_reauth` is when this one last did.
    pub(crate) fn takes_login(&self, renewed: Option<MonoTime>, now: MonoTime) -> bool {
        match self {
            Self::Expected => true,
            Self::Granted { until, .. } => {
                until.is_some() && renewed.is_none_or(|last| RENEWAL_PAUSE <= now.since(last))
            }
            Self::Exchanging { .. } | Self::Refused(_) => false,
        }
    }

    /// Returns the client's identity if it may send this API now.
    pub(crate) fn admit(
        &self,
        api: ApiKey,
        now: MonoTime,
    ) -> Result<Arc<Identity>, Cow<'static, str>> {
        match self {
            Self::Granted { identity, .. }
            | Self::Exchanging { before: Some((identity, _)), .. }
                if is_of_access(api) =>
            {
                Ok(identity.clone())
            }
            Self::Expected | Self::Exchanging { .. } if is_of_access(api) => {
                Ok(Identity::unknown())
            }
            _ => self.authenticated(api.name(), now),
        }
    }

    /// Returns the client's identity if its session is valid now. `request_name` is used in the error message.
    pub(crate) fn authenticated(
        &self,
        sent: &str,
        now: MonoTime,
    ) -> Result<Arc<Identity>, Cow<'static, str>> {
        match self {
            Self::Refused(reason) => Err(reason.clone().into()),
            Self::Granted { until: Some(until), .. } if *until < now => {
                Err("the SASL session expired before the client re-authenticated".into())
            }
            Self::Granted { identity, .. } => Ok(identity.clone()),
            // An incomplete re-authentication must not keep the previous identity.
            Self::Expected | Self::Exchanging { .. } => {
                Err(format!("received {sent} before authentication completed").into())
            }
        }
    }
}

/// Whether an API is allowed before authentication.
pub(crate) fn is_of_access(api: ApiKey) -> bool {
    matches!(api, ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate)
}

impl Identity {
    /// The identity of a client that has not authenticated yet.
    fn unknown() -> Arc<Self> {
        static UNKNOWN: LazyLock<Arc<Identity>> = LazyLock::new(|| {
            let (principal, host) = (Principal::anonymous(), String::new());
            Arc::new(Identity { principal, by_token: false, host })
        });
        UNKNOWN.clone()
    }
}

/// The authentication setup of one listener.
#[derive(Debug)]
pub(crate) struct Login {
    /// The settings that this was built from.
    settings: ListenerSecurity,
    mechanisms: Vec<Mechanism>,
    /// Login modules by mechanism name.
    modules: BTreeMap<String, Vec<JaasModule>>,
    /// This broker's Kerberos credentials, if GSSAPI is enabled.
    kerberos: Option<Kerberos>,
    /// The identity provider for OAUTHBEARER. Without one, unsecured tokens are accepted.
    issuer: Option<Arc<Issuer>>,
    max_reauth: BTreeMap<String, Duration>,
    receive_max: usize,
    names: TlsNameRules,
}

impl Login {
    fn new(
        listener: &str,
        security: &ListenerSecurity,
        old: Option<&Self>,
    ) -> Result<Self, String> {
        let sasl = &security.sasl;
        let wrong = |key: &str, error: &dyn std::fmt::Display| {
            format!("invalid {key} for listener {listener}: {error}")
        };
        let with_sasl = security.protocol.has_sasl();
        let offered = sasl.mechanisms.iter().filter(|_| with_sasl);
        let mechanisms = offered.map(|name| {
            let known = "PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER and GSSAPI";
            Mechanism::from_name(name).ok_or_else(|| {
                let error =
                    format!("{name} is not supported; the supported mechanisms are {known}");
                wrong("sasl.enabled.mechanisms", &error)
            })
        });
        let modules = sasl.jaas.iter().filter(|_| with_sasl).map(|(mechanism, text)| {
            let modules = JaasModule::parse_all(text.expose());
            let modules = modules.map_err(|error| wrong("sasl.jaas.config", &error))?;
            Ok::<_, String>((mechanism.clone(), modules))
        });
        let names = TlsNameRules::parse(&security.tls.principal_rules);
        let mechanisms: Vec<Mechanism> = mechanisms.collect::<Result<_, _>>()?;
        let modules: BTreeMap<String, Vec<JaasModule>> = modules.collect::<Result<_, _>>()?;
        let module = |mechanism: Mechanism| modules.get(mechanism.name())?.first();
        // Keep the cached JWKS, which must survive an outage of the identity provider.
        let is_same = |old: &&Self| {
            old.settings.sasl.issuer == sasl.issuer
                && old.modules(Mechanism::OAuth).first() == module(Mechanism::OAuth)
        };
        let kept = old.filter(is_same).and_then(|old| old.issuer.clone());
        let issuer = sasl.issuer.as_ref().filter(|_| with_sasl).map(|issuer| {
            let fetches_crls = sasl.own_tokens.contains_key(RevocationConfig::FETCH_KEY);
            kept.map_or_else(
                || {
                    Issuer::new(listener, issuer, module(Mechanism::OAuth), fetches_crls)
                        .map(Arc::new)
                },
                Ok,
            )
        });
        let kerberos = mechanisms.contains(&Mechanism::Kerberos).then(|| {
            let missing = "GSSAPI requires a login module with this node's principal and keytab";
            Kerberos::new(module(Mechanism::Kerberos).ok_or(missing)?, &sasl.kerberos_rules)
        });
        let kerberos = kerberos.transpose();
        let login = Self {
            settings: security.clone(),
            issuer: issuer.transpose()?,
            kerberos: kerberos.map_err(|error: String| wrong("sasl.jaas.config", &error))?,
            mechanisms,
            modules,
            max_reauth: sasl.max_reauth.clone(),
            receive_max: sasl.receive_max,
            names: names.map_err(|error| wrong("ssl.principal.mapping.rules", &error))?,
        };
        if login.mechanisms.contains(&Mechanism::OAuth) && login.issuer.is_none() {
            tracing::warn!(%listener, "OAUTHBEARER accepts unsigned tokens, which any client can forge: use this only for testing, or \
                 set sasl.oauthbearer.jwks.endpoint.url");
        }
        // Without users, PLAIN rejects everyone, which is almost certainly a mistake.
        if login.mechanisms.contains(&Mechanism::Plain) && !login.modules.contains_key("PLAIN") {
            let name = listener.to_lowercase();
            return Err(format!(
                "listener {listener} enables PLAIN but has no users: set \
                 listener.name.{name}.plain.sasl.jaas.config"
            ));
        }
        Ok(login)
    }

    /// The mechanism names, as returned in the SaslHandshake response.
    pub(crate) fn mechanisms(&self) -> impl Iterator<Item = &'static str> {
        self.mechanisms.iter().map(|mechanism| mechanism.name())
    }

    /// The mechanism with this name, if it is enabled on the listener.
    pub(crate) fn mechanism(&self, name: &str) -> Option<Mechanism> {
        Mechanism::from_name(name).filter(|mechanism| self.mechanisms.contains(mechanism))
    }

    /// Login modules of a mechanism.
    fn modules(&self, mechanism: Mechanism) -> &[JaasModule] {
        self.modules.get(mechanism.name()).map_or(&[], Vec::as_slice)
    }

    /// This broker's Kerberos credentials, if GSSAPI is enabled.
    pub(crate) fn kerberos(&self) -> Option<&Kerberos> {
        self.kerberos.as_ref()
    }

    /// The identity provider whose tokens are accepted.
    pub(crate) fn issuer(&self) -> Option<&Issuer> {
        self.issuer.as_deref()
    }

    /// The session lifetime of an authenticated client; `None` if unlimited.
    pub(crate) fn lifetime(
        &self,
        mechanism: Mechanism,
        expires: Option<WallTime>,
        now: WallTime,
    ) -> Option<Duration> {
        let set = self.max_reauth.get(mechanism.name()).copied();
        let left = expires.map(|expires| {
            let millis = expires.as_millis().saturating_sub(now.as_millis());
            Duration::from_millis(u64::try_from(millis).unwrap_or(0))
        });
        // As in Kafka, token expiry applies even without `connections.max.reauth.ms`.
        set.into_iter().chain(left).min()
    }
}

/// The authentication setup of each of this node's listeners, by name; `None` for PLAINTEXT.
type Logins = BTreeMap<String, Option<Arc<Login>>>;

/// The authentication setup of all listeners.
#[derive(Debug)]
pub(crate) struct Authentication {
    listeners: ArcSwap<Logins>,
    /// Notified when `listeners` is replaced.
    replaced: Notify,
    decoy: ScramDecoy,
    tokens: Option<TokenKey>,
    /// Delay before a failed authentication is reported to the client.
    pub(crate) refusal_delay: Duration,
}

/// The iteration count of most SCRAM credentials, because it is the default in Kafka's tools.
const USUAL_ITERATIONS: u32 = 4_096;

impl Authentication {
    /// Reads the settings of this node's listeners. `random` must be secret random bytes.
    ///
    /// # Errors
    /// Fails if a setting is invalid; the message names the setting.
    pub(crate) fn new(config: &BrokerConfig, random: [u8; 32]) -> Result<Self, String> {
        let tokens = config.security.tokens.as_ref();
        // All brokers share the token secret, if one is set, so they derive the same decoy credentials.
        let secret = tokens.map_or(&random[..], |tokens| tokens.secret.expose().as_bytes());
        let authentication = Self {
            listeners: ArcSwap::default(),
            replaced: Notify::new(),
            decoy: ScramDecoy::new(secret, USUAL_ITERATIONS),
            tokens: tokens.map(|tokens| TokenKey::new(&tokens.secret)),
            refusal_delay: config.security.failed_login_delay,
        };
        authentication.listeners.store(Arc::new(authentication.logins(config)?));
        Ok(authentication)
    }

    /// Reads new settings for [`Self::replace`]. Listeners whose SASL settings are unchanged keep their state.
    ///
    /// # Errors
    /// Same as [`Self::new`].
    pub(crate) fn logins(&self, config: &BrokerConfig) -> Result<Logins, String> {
        let (current, all) = (self.listeners.load(), &config.security.listeners);
        let login = |(name, security): (&String, &ListenerSecurity)| {
            let is_same = |it: &&Arc<Login>| {
                it.settings.sasl == security.sasl
                    && it.settings.tls.principal_rules == security.tls.principal_rules
            };
            let old = current.get(name).and_then(Option::as_ref);
            let new = || Login::new(name, security, old.map(|old| &**old)).map(Arc::new);
            old.filter(is_same).cloned().map_or_else(new, Ok)
        };
        let own = config.listeners.all.iter().map(|own| &own.name);
        own.map(|name| Ok((name.clone(), all.get_key_value(name).map(login).transpose()?)))
            .collect()
    }

    fn login(&self, listener: &str) -> Option<Arc<Login>> {
        self.listeners.load().get(listener)?.clone()
    }

    /// Uses these settings for future authentications. Authenticated clients stay connected.
    pub(crate) fn replace(&self, logins: Logins) {
        self.listeners.store(Arc::new(logins));
        self.replaced.notify_one();
    }

    /// The listener's authentication setup, if it uses SASL.
    pub(crate) fn sasl(&self, listener: &str) -> Option<Arc<Login>> {
        self.login(listener).filter(|it| it.settings.protocol.has_sasl())
    }

    /// The authentication state of a new connection.
    pub(crate) fn first(&self, connection: &ConnectionContext) -> Access {
        // A removed listener keeps accepting connections briefly, and another with the same name may have replaced it.
        let login = self.listeners.load().get(&*connection.listener).cloned();
        let protocol = |login: &Option<Arc<Login>>| {
            login.as_ref().map_or(SecurityProtocol::Plaintext, |it| it.settings.protocol)
        };
        let Some(login) = login.filter(|it| protocol(it).has_tls() == connection.tls.is_some())
        else {
            return Access::Refused(
                "the listener was removed, or its security settings have not been applied"
                    .to_owned(),
            );
        };
        // Check the protocol, not the enabled mechanisms: a SASL listener without mechanisms must admit nobody.
        if protocol(&login).has_sasl() {
            return Access::Expected;
        }
        // A certificate with an unreadable name must not be treated like a missing certificate.
        if connection
            .tls
            .as_ref()
            .is_some_and(|tls| tls.name.is_none() && !tls.certificates.is_empty())
        {
            return Access::Refused(
                "failed to read the subject name of the client certificate".to_owned(),
            );
        }
        let certificate = connection.tls.as_ref().and_then(|tls| tls.name.as_deref());
        let principal = match login.zip(certificate) {
            Some((login, name)) if login.settings.protocol == SecurityProtocol::Ssl => {
                match login.names.apply(name) {
                    Ok(name) => Principal::user(&name),
                    Err(error) => return Access::Refused(error.to_string()),
                }
            }
            _ => Principal::anonymous(),
        };
        let host = host_name(connection.peer.ip());
        let identity = Arc::new(Identity { principal, by_token: false, host });
        Access::Granted { identity, until: None, mechanism: None }
    }

    /// Maximum request size before authentication.
    pub(crate) fn receive_max(&self, listener: &str) -> usize {
        self.login(listener).map_or(usize::MAX, |login| login.receive_max)
    }

    /// The context for one step of a SASL exchange with this mechanism.
    pub(crate) fn known<'a>(
        &'a self,
        (login, mechanism): (&'a Login, Mechanism),
        image: &'a ClusterImage,
        nonce: ottla_auth::NonceBytes,
        now: WallTime,
    ) -> Known<'a> {
        let (modules, issuer, kerberos) =
            (login.modules(mechanism), login.issuer(), login.kerberos());
        let (decoy, tokens) = (&self.decoy, self.tokens.as_ref());
        Known { modules, issuer, kerberos, image, decoy, nonce, now, tokens }
    }

    /// Keeps refreshing the JWKS of the current identity providers.
    pub(crate) async fn keep_keys(&self, clock: Clock) {
        loop {
            let listeners = self.listeners.load_full();
            let issuers = listeners.values().flatten().filter_map(|login| login.issuer.clone());
            let _fetching: JoinSet<()> = issuers.map(|issuer| issuer.keep_keys(clock)).collect();
            self.replaced.notified().await;
        }
    }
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
    fn first(roles: &str, settings: &str) -> Result<Access, String> {
        let made = Authentication::new(&config(roles, settings)?, [0; 32])?;
        let at = SocketAddr::from(([127, 0, 0, 1], 1));
        Ok(made.first(&ConnectionContext::detached(1, "IN", at, at)))
    }

    #[test]
    fn a_listener_with_sasl_lets_no_client_in_without_a_login() {
        let map = "listener.security.protocol.map=IN:SASL_PLAINTEXT,C:PLAINTEXT\n";
        let access = first("broker", &format!("{map}sasl.enabled.mechanisms=SCRAM-SHA-256"));
        assert!(matches!(access, Ok(Access::Expected)), "{access:?}");
        // Without a mechanism the node refuses to start; even if it started, it would admit no client.
        let error = first("broker", &format!("{map}sasl.enabled.mechanisms=")).unwrap_err();
        assert!(error.contains("listener IN offers no SASL mechanism"), "{error}");
    }

    #[test]
    fn only_a_client_with_limited_time_logs_in_again() {
        let granted =
            |until| Access::Granted { identity: Identity::unknown(), until, mechanism: None };
        let (limited, at) = (granted(Some(MonoTime::ZERO)), MonoTime::from_millis);
        assert!(Access::Expected.takes_login(None, at(0)) && limited.takes_login(None, at(0)));
        assert!(!granted(None).takes_login(None, at(0)));
        assert!(
            !limited.takes_login(Some(at(1)), at(1_000))
                && limited.takes_login(Some(at(1)), at(1_001))
        );
    }

    #[test]
    fn the_keys_of_an_identity_provider_outlast_other_changes() {
        let with = |more: &str| {
            let map = "listener.security.protocol.map=IN:SASL_PLAINTEXT,C:PLAINTEXT";
            let url = "sasl.oauthbearer.jwks.endpoint.url=file:/keys";
            config("broker", &format!("{map}\nsasl.enabled.mechanisms=OAUTHBEARER\n{url}\n{more}"))
                .unwrap()
        };
        let authentication = Authentication::new(&with(""), [0; 32]).unwrap();
        let issuer = authentication.sasl("IN").unwrap().issuer.clone().unwrap();
        for (more, is_kept) in
            [("connections.max.reauth.ms=9", true), ("sasl.oauthbearer.expected.issuer=a", false)]
        {
            let logins = authentication.logins(&with(more)).unwrap();
            assert_eq!(
                Arc::ptr_eq(&issuer, logins["IN"].as_ref().unwrap().issuer.as_ref().unwrap()),
                is_kept,
                "{more}"
            );
        }
    }

    #[test]
    fn an_expired_session_can_only_authenticate_again() {
        let (identity, until) = (Identity::unknown(), Some(MonoTime::from_millis(5)));
        let access = Access::Granted { identity, until, mechanism: Some(Mechanism::Plain) };
        for (now, is_valid) in [(5, true), (6, false)] {
            let now = MonoTime::from_millis(now);
            assert_eq!(access.authenticated("a Raft message", now).is_ok(), is_valid);
            assert_eq!(access.admit(ApiKey::Fetch, now).is_ok(), is_valid);
            assert!(access.admit(ApiKey::SaslHandshake, now).is_ok());
        }
    }

    #[test]
    fn listeners_of_other_nodes_need_no_users_here() {
        let settings = "listener.security.protocol.map=IN:PLAINTEXT,C:SASL_PLAINTEXT\n\
                        sasl.enabled.mechanisms=PLAIN";
        let access = first("broker", settings);
        assert!(matches!(access, Ok(Access::Granted { .. })), "{access:?}");
    }
}
