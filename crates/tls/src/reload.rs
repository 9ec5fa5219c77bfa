//! A TLS configuration that can be replaced while it is in use, so that certificates can be renewed.
//!
//! This module watches no files: the caller decides when to reload.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use ottla_types::WallTime;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ServerConfig};

use crate::certificate::{CertificateInfo, alternative_names, parse_certificate_info, subject};
use crate::config::{self, Curves};
use crate::crl::Crl;
use crate::error::TlsError;
use crate::settings::TlsSettings;
use crate::store::{self, Identity, Stores};
use crate::{inter_broker, trust};

/// The current configuration of a listener.
pub type ServerTls = Reloadable<ServerConfig>;

/// The current configuration of outbound connections.
pub type ClientTls = Reloadable<ClientConfig>;

/// A configuration that each new connection reads and that is swapped atomically. Existing connections keep the one
/// they started with.
pub struct Reloadable<C> {
    configs: ArcSwap<Configs<C>>,
    loaded: Mutex<Loaded>,
    build: BuildConfigsFn<C>,
    is_inter_broker: AtomicBool,
}

/// What the configurations in use were built from.
struct Loaded {
    settings: TlsSettings,
    stores: Stores,
}

struct Configs<C> {
    /// The configuration that works with every peer; for listeners, it offers all curves.
    fallback: Arc<C>,
    /// For listeners: the configuration for clients that support [`Curves::Fast`].
    fast: Option<Arc<C>>,
}

type BuildConfigsFn<C> = fn(&TlsSettings, &Stores) -> Result<Configs<C>, TlsError>;

impl Reloadable<ServerConfig> {
    /// Reads the stores of a listener.
    ///
    /// # Errors
    /// See [`TlsSettings::server_config`].
    pub fn server(settings: TlsSettings) -> Result<Self, TlsError> {
        Self::new(settings, |settings, stores| {
            let with = |curves| config::build_server_config(settings, stores, curves);
            Ok(Configs { fallback: with(Curves::All)?, fast: Some(with(Curves::Fast)?) })
        })
    }

    /// The configuration with the cheapest handshake for a client that has sent these first bytes. Falls back to
    /// [`Self::config`] if they are not a complete ClientHello.
    pub fn config_for(&self, hello: &[u8]) -> Arc<ServerConfig> {
        let configs = self.configs.load();
        match &configs.fast {
            Some(fast) if Curves::for_client_hello(hello) == Curves::Fast => Arc::clone(fast),
            _ => Arc::clone(&configs.fallback),
        }
    }
}

impl Reloadable<ClientConfig> {
    /// Reads the stores for outbound connections.
    ///
    /// # Errors
    /// See [`TlsSettings::client_config`].
    pub fn client(settings: TlsSettings) -> Result<Self, TlsError> {
        Self::new(settings, |settings, stores| {
            Ok(Configs { fallback: config::build_client_config(settings, stores)?, fast: None })
        })
    }

    /// A copy that trusts the same servers, but presents no client certificate.
    ///
    /// # Errors
    /// See [`Self::client`].
    pub fn without_key_store(&self) -> Result<Self, TlsError> {
        let settings = self.loaded.lock().settings.clone();
        Self::client(TlsSettings {
            key_store: None,
            key_store_password: None,
            key: None,
            certificate_chain: None,
            ..settings
        })
    }
}

impl<C> Reloadable<C> {
    fn new(settings: TlsSettings, build: BuildConfigsFn<C>) -> Result<Self, TlsError> {
        let stores = Stores::load(&settings)?;
        let configs = ArcSwap::from_pointee(build(&settings, &stores)?);
        Ok(Self {
            configs,
            loaded: Mutex::new(Loaded { settings, stores }),
            build,
            is_inter_broker: false.into(),
        })
    }

    /// Marks this configuration as used between brokers. From now on, new stores must pass
    /// [`TlsSettings::check_own_certificate`], unless the stores in use already fail it.
    pub fn set_inter_broker(&self) {
        self.is_inter_broker.store(true, Ordering::Release);
    }

    /// The configuration for a new connection.
    pub fn config(&self) -> Arc<C> {
        Arc::clone(&self.configs.load().fallback)
    }

    /// The details of the key store's certificate, or `None` if there is none. If there are several, returns the one
    /// that expires first.
    pub fn certificate(&self) -> Option<CertificateInfo> {
        let loaded = self.loaded.lock();
        let keys = &loaded.stores.identity.as_ref()?.keys;
        let all = keys.iter().filter_map(|key| parse_certificate_info(key.cert.first()?));
        all.min_by_key(|facts| facts.expires)
    }

    /// Whether the key store's certificate passes host name verification for this host. If there are several, all must
    /// pass.
    pub fn is_for_host(&self, host: &str) -> bool {
        let loaded = self.loaded.lock();
        let Some(identity) = &loaded.stores.identity else { return false };
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let Ok(host) = ServerName::try_from(host) else { return false };
        let mut leaves = identity.keys.iter().filter_map(|key| key.cert.first());
        leaves
            .all(|leaf| trust::parse(leaf).and_then(|leaf| trust::check_host(&leaf, &host)).is_ok())
    }

    /// Checks that none of the key store's certificates has expired.
    ///
    /// # Errors
    /// Fails if one has expired.
    pub fn check_expiry(&self, now: WallTime) -> Result<(), TlsError> {
        self.loaded
            .lock()
            .stores
            .identity
            .as_ref()
            .map_or(Ok(()), |identity| identity.check_expiry(now))
    }

    /// The CRLs of [`TlsSettings::crl_file`] that are in use.
    pub fn crls(&self) -> Arc<[Crl]> {
        self.loaded.lock().stores.crls.clone().unwrap_or_default()
    }

    /// Rereads the stores and the CRL file with the current settings. Returns whether anything has changed.
    ///
    /// # Errors
    /// See [`Self::replace`]. A new CRL file is applied even if a store is rejected.
    pub fn reload(&self, now: WallTime) -> Result<bool, TlsError> {
        let settings = self.loaded.lock().settings.clone();
        self.replace(settings, now).or_else(|error| self.reload_crls(now).and(Err(error)))
    }

    fn reload_crls(&self, now: WallTime) -> Result<(), TlsError> {
        let mut loaded = self.loaded.lock();
        let stores = Stores { crls: store::load_crls(&loaded.settings)?, ..loaded.stores.clone() };
        check_new_crls(&loaded.settings, &loaded.stores, &stores, now)?;
        if stores.crls != loaded.stores.crls {
            self.configs.store(Arc::new((self.build)(&loaded.settings, &stores)?));
            loaded.stores = stores;
        }
        Ok(())
    }

    /// Applies new settings. Returns whether anything has changed.
    ///
    /// # Errors
    /// Fails if a store is unusable, its certificate has expired, or it differs in a way that Kafka does not allow. The
    /// old configuration then remains in use.
    pub fn replace(&self, settings: TlsSettings, now: WallTime) -> Result<bool, TlsError> {
        let stores = Stores::load(&settings)?;
        let mut loaded = self.loaded.lock();
        let Some(configs) = self.build_if_changed(&loaded, &settings, &stores, now)? else {
            return Ok(false);
        };
        self.configs.store(Arc::new(configs));
        *loaded = Loaded { settings, stores };
        Ok(true)
    }

    /// Whether these are the settings in use.
    pub fn has_settings(&self, settings: &TlsSettings) -> bool {
        self.loaded.lock().settings == *settings
    }

    /// Applies new settings as at startup, without comparing them with the stores in use as [`Self::replace`] does. Use
    /// this for settings that were already validated against other stores, for example before the node restarted.
    ///
    /// # Errors
    /// Fails if a store is unusable. The old configuration then remains in use.
    pub fn reset(&self, settings: TlsSettings) -> Result<(), TlsError> {
        let stores = Stores::load(&settings)?;
        let mut loaded = self.loaded.lock();
        self.configs.store(Arc::new((self.build)(&settings, &stores)?));
        *loaded = Loaded { settings, stores };
        Ok(())
    }

    /// A dry run of [`Self::replace`]: returns the same result without changing anything.
    ///
    /// # Errors
    /// See [`Self::replace`].
    pub fn check_replacement(
        &self,
        settings: &TlsSettings,
        now: WallTime,
    ) -> Result<bool, TlsError> {
        let stores = Stores::load(settings)?;
        Ok(self.build_if_changed(&self.loaded.lock(), settings, &stores, now)?.is_some())
    }

    /// Checks that a broker with these settings could connect to one that still has the stores in use, and vice versa.
    ///
    /// # Errors
    /// Fails if a store is unusable, or if either trust store rejects the other broker's certificate.
    pub fn check_rolling_change(
        &self,
        settings: &TlsSettings,
        now: WallTime,
    ) -> Result<(), TlsError> {
        let stores = Stores::load(settings)?;
        inter_broker::check_old_and_new_connect(settings, &self.loaded.lock().stores, &stores, now)
    }

    /// Builds the new configurations; returns `None` if nothing has changed.
    fn build_if_changed(
        &self,
        loaded: &Loaded,
        settings: &TlsSettings,
        stores: &Stores,
        now: WallTime,
    ) -> Result<Option<Configs<C>>, TlsError> {
        let has_same_stores = loaded.stores.trusted == stores.trusted
            && loaded.stores.default_trusted == stores.default_trusted
            && loaded.stores.identity.as_ref().map(|i| &i.entries)
                == stores.identity.as_ref().map(|i| &i.entries);
        if has_same_stores && loaded.settings == *settings && loaded.stores.crls == stores.crls {
            return Ok(None);
        }

        check_compatible(settings, &loaded.stores, stores)?;
        check_new_crls(settings, &loaded.stores, stores, now)?;
        if let Some(identity) = &stores.identity {
            identity.check_expiry(now)?;
        }

        // Check that brokers would accept each other with the new stores, unless the stores in use already fail that
        // check. In that case, rejecting the change would only block certificate renewals and CA removal.
        let in_use = Stores { crls: stores.crls.clone(), ..loaded.stores.clone() };
        if !has_same_stores
            && self.is_inter_broker.load(Ordering::Acquire)
            && inter_broker::check_brokers_connect(settings, &in_use, now).is_ok()
        {
            inter_broker::check_brokers_connect(settings, stores, now)?;
        }

        (self.build)(settings, stores).map(Some)
    }
}

impl<C> fmt::Debug for Reloadable<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloadable")
            .field("certificate", &self.certificate())
            .finish_non_exhaustive()
    }
}

/// Rejects a new CRL file whose lists have all expired, since it would lock out every peer.
fn check_new_crls(
    settings: &TlsSettings,
    old: &Stores,
    new: &Stores,
    now: WallTime,
) -> Result<(), TlsError> {
    let Some((path, crls)) = settings.crl_file.as_ref().zip(new.crls.as_ref()) else {
        return Ok(());
    };
    if new.crls == old.crls || crls.iter().any(|crl| crl.next_update().is_some_and(|it| now < it)) {
        return Ok(());
    }
    let place = format!("CRL file {}", path.display());
    Err(TlsError::NotAllowed { place, reason: "all its CRLs have expired".to_owned() })
}

/// Applies Kafka's rules for replacing the stores of a running listener.
fn check_compatible(settings: &TlsSettings, old: &Stores, new: &Stores) -> Result<(), TlsError> {
    let setting_error = |text: &str| Err(TlsError::Setting(text.to_owned()));
    if old.trusted.is_none() && new.trusted.is_some() {
        return setting_error("a trust store cannot be added to a running listener that has none");
    }
    // Kafka allows removing the trust store. Ottla rejects it, because adding one back would require a restart.
    if old.trusted.is_some() && new.trusted.is_none() {
        return setting_error(
            "the trust store cannot be removed from a running listener, which would then trust the default CAs",
        );
    }
    match (&old.identity, &new.identity) {
        (None, None) => Ok(()),
        (None, Some(_)) => {
            setting_error("a key store cannot be added to a running listener that has none")
        }
        (Some(_), None) => setting_error("the key store cannot be removed from a running listener"),
        (Some(old), Some(new)) => check_same_identity(settings, old, new),
    }
}

/// Checks that each leaf certificate of a reloaded key store keeps its distinguished name and all its subject
/// alternative names, unless the settings allow them to change.
fn check_same_identity(
    settings: &TlsSettings,
    old: &Identity,
    new: &Identity,
) -> Result<(), TlsError> {
    if settings.allow_dn_changes && settings.allow_san_changes {
        return Ok(());
    }

    let reject = |reason| Err(TlsError::NotAllowed { place: new.place.clone(), reason });
    let old_count = old.entries.len();
    let new_count = new.entries.len();
    if old_count != new_count {
        return reject(format!("it has {new_count} entries, but the store in use has {old_count}"));
    }

    let leaves = |identity: &'_ Identity| -> Vec<_> {
        identity.entries.iter().filter_map(|(_, chain)| chain.first().cloned()).collect()
    };
    for (before, after) in leaves(old).iter().zip(&leaves(new)) {
        let old_name = subject(before);
        let new_name = subject(after);
        if !settings.allow_dn_changes && !old_name.eq_ignore_ascii_case(&new_name) {
            return reject(format!(
                "its distinguished name is {new_name} instead of {old_name}, and ssl.allow.dn.changes is false"
            ));
        }

        let keeps_alternative_names = match (alternative_names(after), alternative_names(before)) {
            (Some(new_names), Some(old_names)) => new_names.is_superset(&old_names),
            _ => false,
        };
        if !settings.allow_san_changes && !keeps_alternative_names {
            let [old_hosts, new_hosts] = [before, after].map(|leaf| {
                let info = leaf.to_der().ok().and_then(|der| parse_certificate_info(&der));
                info.map(|info| info.hosts.join(", ")).unwrap_or_default()
            });
            return reject(format!(
                "it lacks subject alternative names that the certificate in use has (hosts [{new_hosts}] instead \
                 of [{old_hosts}]), and ssl.allow.san.changes is false"
            ));
        }
    }
    Ok(())
}
