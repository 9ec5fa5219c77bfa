//! A configuration that changes while it is in use, because certificates are renewed.
//!
//! Nothing here watches files: the caller says when to look again.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use ottla_types::WallTime;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ServerConfig};

use crate::certificate::{CertificateFacts, alternative_names, certificate_facts, subject};
use crate::config::{self, Curves};
use crate::crl::Crl;
use crate::error::TlsError;
use crate::settings::TlsSettings;
use crate::store::{self, Identity, Stores};
use crate::trust;

/// The current configuration of a listener.
pub type ServerTls = Reloadable<ServerConfig>;

/// The current configuration of outbound connections.
pub type ClientTls = Reloadable<ClientConfig>;

/// A configuration that is read by each new connection, and swapped whole. Connections that exist keep theirs.
pub struct Reloadable<C> {
    configs: ArcSwap<Configs<C>>,
    loaded: Mutex<(TlsSettings, Stores)>,
    build: Build<C>,
}

struct Configs<C> {
    /// Works with every peer.
    any: Arc<C>,
    /// A listener's for clients that have [`Curves::Fast`].
    fast: Option<Arc<C>>,
}

type Build<C> = fn(&TlsSettings, &Stores) -> Result<Configs<C>, TlsError>;

impl Reloadable<ServerConfig> {
    /// Reads the stores of a listener.
    ///
    /// # Errors
    /// As [`TlsSettings::server_config`].
    pub fn server(settings: TlsSettings) -> Result<Self, TlsError> {
        Self::new(settings, |settings, stores| {
            let with = |curves| config::server(settings, stores, curves);
            Ok(Configs { any: with(Curves::All)?, fast: Some(with(Curves::Fast)?) })
        })
    }

    /// The configuration with the cheapest handshake for a client that has sent these first bytes. If they are no whole
    /// ClientHello it is [`Self::config`].
    pub fn config_for(&self, hello: &[u8]) -> Arc<ServerConfig> {
        let configs = self.configs.load();
        let fast = configs.fast.as_ref().filter(|_| Curves::for_hello(hello) == Curves::Fast);
        Arc::clone(fast.unwrap_or_else(|| &configs.any))
    }
}

impl Reloadable<ClientConfig> {
    /// Reads the stores for outbound connections.
    ///
    /// # Errors
    /// As [`TlsSettings::client_config`].
    pub fn client(settings: TlsSettings) -> Result<Self, TlsError> {
        Self::new(settings, |settings, stores| {
            Ok(Configs { any: config::client(settings, stores)?, fast: None })
        })
    }
}

impl<C> Reloadable<C> {
    fn new(settings: TlsSettings, build: Build<C>) -> Result<Self, TlsError> {
        let stores = Stores::load(&settings)?;
        let configs = ArcSwap::from_pointee(build(&settings, &stores)?);
        Ok(Self { configs, loaded: Mutex::new((settings, stores)), build })
    }

    /// The configuration for a new connection.
    pub fn config(&self) -> Arc<C> {
        Arc::clone(&self.configs.load().any)
    }

    /// What the own certificate says; `None` without one. Of several, it is the one that expires first.
    pub fn certificate(&self) -> Option<CertificateFacts> {
        let loaded = self.loaded.lock();
        let keys = &loaded.1.identity.as_ref()?.keys;
        let all = keys.iter().filter_map(|key| certificate_facts(key.cert.first()?));
        all.min_by_key(|facts| facts.expires)
    }

    /// Whether clients that check names accept the own certificate from this host. Of several, each must be for it.
    pub fn is_for_host(&self, host: &str) -> bool {
        let loaded = self.loaded.lock();
        let Some(identity) = &loaded.1.identity else { return false };
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let Ok(host) = ServerName::try_from(host) else { return false };
        let mut owned = identity.keys.iter().filter_map(|key| key.cert.first());
        owned.all(|own| trust::parse(own).and_then(|own| trust::check_host(&own, &host)).is_ok())
    }

    /// Checks that no own certificate has expired.
    ///
    /// # Errors
    /// One has.
    pub fn check_expiry(&self, now: WallTime) -> Result<(), TlsError> {
        self.loaded.lock().1.identity.as_ref().map_or(Ok(()), |identity| identity.check_expiry(now))
    }

    /// The CRLs of [`TlsSettings::crl_file`] that are in use.
    pub fn crls(&self) -> Arc<[Crl]> {
        self.loaded.lock().1.crls.clone().unwrap_or_default()
    }

    /// Reads the same files again. Returns whether anything has changed.
    ///
    /// # Errors
    /// As [`Self::replace`]. A new CRL file is applied even if a store cannot be.
    pub fn reload(&self, now: WallTime) -> Result<bool, TlsError> {
        let settings = self.loaded.lock().0.clone();
        self.replace(settings, now).or_else(|error| self.reload_crls(now).and(Err(error)))
    }

    fn reload_crls(&self, now: WallTime) -> Result<(), TlsError> {
        let mut loaded = self.loaded.lock();
        let stores = Stores { crls: store::crls(&loaded.0)?, ..loaded.1.clone() };
        check_new_crls(&loaded.0, &loaded.1, &stores, now)?;
        if stores.crls != loaded.1.crls {
            self.configs.store(Arc::new((self.build)(&loaded.0, &stores)?));
            loaded.1 = stores;
        }
        Ok(())
    }

    /// Takes other settings. Returns whether anything has changed.
    ///
    /// # Errors
    /// A store cannot be used, its certificate has expired, or it differs in a way that Kafka does not allow. The old
    /// configuration stays then.
    pub fn replace(&self, settings: TlsSettings, now: WallTime) -> Result<bool, TlsError> {
        let stores = Stores::load(&settings)?;
        let mut loaded = self.loaded.lock();
        let Some(configs) = self.prepare(&loaded, &settings, &stores, now)? else {
            return Ok(false);
        };
        self.configs.store(Arc::new(configs));
        *loaded = (settings, stores);
        Ok(true)
    }

    /// Whether these are the settings in use.
    pub fn has_settings(&self, settings: &TlsSettings) -> bool {
        self.loaded.lock().0 == *settings
    }

    /// Takes other settings as a start would, without the rules of [`Self::replace`]. This is for settings that were validated
    /// against stores other than those in use, such as before a restart.
    ///
    /// # Errors
    /// A store cannot be used. The old configuration stays then.
    pub fn reset(&self, settings: TlsSettings) -> Result<(), TlsError> {
        let stores = Stores::load(&settings)?;
        let mut loaded = self.loaded.lock();
        self.configs.store(Arc::new((self.build)(&settings, &stores)?));
        *loaded = (settings, stores);
        Ok(())
    }

    /// What [`Self::replace`] would return; nothing is changed.
    ///
    /// # Errors
    /// As [`Self::replace`].
    pub fn check_replacement(
        &self,
        settings: &TlsSettings,
        now: WallTime,
    ) -> Result<bool, TlsError> {
        let stores = Stores::load(settings)?;
        Ok(self.prepare(&self.loaded.lock(), settings, &stores, now)?.is_some())
    }

    /// The new configurations; `None` if nothing has changed.
    fn prepare(
        &self,
        loaded: &(TlsSettings, Stores),
        settings: &TlsSettings,
        stores: &Stores,
        now: WallTime,
    ) -> Result<Option<Configs<C>>, TlsError> {
        let same = loaded.0 == *settings
            && loaded.1.trusted == stores.trusted
            && loaded.1.default_trusted == stores.default_trusted
            && loaded.1.crls == stores.crls
            && loaded.1.identity.as_ref().map(|i| &i.entries)
                == stores.identity.as_ref().map(|i| &i.entries);
        if same {
            return Ok(None);
        }
        compatible(settings, &loaded.1, stores)?;
        check_new_crls(settings, &loaded.1, stores, now)?;
        if let Some(identity) = &stores.identity {
            identity.check_expiry(now)?;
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

/// Fails for a new file with which every peer would be rejected.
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

/// Kafka's rules for stores of a listener that runs.
fn compatible(settings: &TlsSettings, old: &Stores, new: &Stores) -> Result<(), TlsError> {
    let setting = |text: &str| Err(TlsError::Setting(text.to_owned()));
    if old.trusted.is_none() && new.trusted.is_some() {
        return setting("a trust store cannot be added to a listener that runs without one");
    }
    match (&old.identity, &new.identity) {
        (None, None) => Ok(()),
        (None, Some(_)) => {
            setting("a key store cannot be added to a listener that runs without one")
        }
        (Some(_), None) => setting("the key store cannot be taken from a listener that runs"),
        (Some(old), Some(new)) => same_owner(settings, old, new),
    }
}

fn same_owner(settings: &TlsSettings, old: &Identity, new: &Identity) -> Result<(), TlsError> {
    if settings.allow_dn_changes && settings.allow_san_changes {
        return Ok(());
    }
    let refuse = |reason| Err(TlsError::NotAllowed { place: new.place.clone(), reason });
    let (had, has) = (old.entries.len(), new.entries.len());
    if had != has {
        return refuse(format!("it has {has} entries, and the store in use has {had}"));
    }
    let firsts = |identity: &'_ Identity| -> Vec<_> {
        identity.entries.iter().filter_map(|(_, chain)| chain.first().cloned()).collect()
    };
    for (before, after) in firsts(old).iter().zip(&firsts(new)) {
        let (was, is) = (subject(before), subject(after));
        if !settings.allow_dn_changes && !was.eq_ignore_ascii_case(&is) {
            return refuse(format!(
                "it is for {is} instead of {was}, and ssl.allow.dn.changes is false"
            ));
        }
        let names = alternative_names(after).zip(alternative_names(before));
        if !settings.allow_san_changes && !names.is_some_and(|(new, old)| new.is_superset(&old)) {
            let reason = "it lacks alternative names of the certificate in use, and ssl.allow.san.changes is false";
            return refuse(reason.to_owned());
        }
    }
    Ok(())
}
