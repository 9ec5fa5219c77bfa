//! Checks that brokers with the same stores accept each other's certificates, as Kafka does for the inter-broker
//! listener.

use std::time::Duration;

use ottla_types::WallTime;
use rustls::pki_types::UnixTime;
use rustls::sign::CertifiedKey;

use crate::config::trusted_certificates;
use crate::error::{TlsError, handshake_error_text};
use crate::revocation::RevocationChecker;
use crate::settings::{ClientAuth, TlsSettings};
use crate::store::Stores;
use crate::trust::{Role, TrustManager};

/// Checks that two brokers with these stores can connect to each other.
pub(crate) fn check_brokers_connect(
    settings: &TlsSettings,
    stores: &Stores,
    now: WallTime,
) -> Result<(), TlsError> {
    let Some(identity) = &stores.identity else { return Ok(()) };
    // Never fetch CRLs here: an unreachable CRL server must not prevent a node from starting. If fetching is enabled,
    // skip the CRL file too, since it need not cover every certificate.
    let file = if settings.crl_fetcher.is_none() { stores.crls.clone() } else { None };
    let revocation = RevocationChecker { file, fetcher: None };
    let Some(error) = find_rejection_reason(settings, stores, stores, revocation, now)? else {
        return Ok(());
    };

    identity.check_expiry(now)?;
    let crls = settings.crl_file.as_ref().map(|it| format!(" with CRL file {}", it.display()));
    let crls = crls.unwrap_or_default();
    let reason = format!("the trust store{crls} does not accept its certificate: {error}");
    Err(TlsError::Malformed { place: identity.place.clone(), reason })
}

/// Checks that a broker with the new stores and one with the old stores can connect to each other.
pub(crate) fn check_old_and_new_connect(
    settings: &TlsSettings,
    old: &Stores,
    new: &Stores,
    now: WallTime,
) -> Result<(), TlsError> {
    let rejection = |keys, trust| {
        find_rejection_reason(settings, keys, trust, RevocationChecker::default(), now)
    };
    // Skip the check if the old stores already fail it, so that an expired certificate can be replaced.
    if rejection(old, old)?.is_some() {
        return Ok(());
    }
    for (keys, trust, problem) in [
        (new, old, "the trust store in use does not accept the new certificate"),
        (old, new, "the new trust store does not accept the certificate in use"),
    ] {
        if let Some(error) = rejection(keys, trust)? {
            return Err(TlsError::Setting(format!(
                "{problem}, so brokers could not connect during the change ({error}). To replace a CA, first add it \
                 to all trust stores, then replace the key stores, then remove the old CA"
            )));
        }
    }
    Ok(())
}

/// Returns the reason why the trust store in `trust` rejects the certificates in `keys`; `None` if it accepts them.
fn find_rejection_reason(
    settings: &TlsSettings,
    keys: &Stores,
    trust: &Stores,
    revocation: RevocationChecker,
    now: WallTime,
) -> Result<Option<String>, TlsError> {
    let Some(identity) = &keys.identity else { return Ok(None) };
    let trust = TrustManager::new(trusted_certificates(trust)?, revocation);
    let millis = u64::try_from(now.as_millis()).unwrap_or_default();
    let at = UnixTime::since_unix_epoch(Duration::from_millis(millis));

    let verify = |key: &CertifiedKey, role| {
        let (leaf, intermediates) = key.cert.split_first()?;
        let error = trust.verify(leaf, intermediates, role, at).err()?;
        Some(handshake_error_text(&error.into()))
    };

    let as_server = identity.keys.iter().find_map(|key| verify(key, Role::Server));
    // In the client role, one accepted certificate is enough.
    let as_client = || {
        let errors = identity.keys.iter().map(|key| verify(key, Role::Client));
        let error = errors.collect::<Option<Vec<_>>>()?.pop()?;
        Some(format!("brokers also use it as a client certificate: {error}"))
    };
    Ok(as_server.or_else(|| (settings.client_auth == ClientAuth::Required).then(as_client)?))
}
