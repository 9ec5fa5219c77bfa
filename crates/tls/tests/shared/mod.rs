//! Shared test helpers for the stores in `tests/stores`.

use std::path::PathBuf;

use ottla_tls::{StoreType, TlsSettings};
use ottla_types::WallTime;

/// 1 January 2027.
pub(crate) const NOW: WallTime = WallTime::from_millis(1_798_761_600_000);

pub(crate) fn store_path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/stores").join(name)
}

/// Settings with a PEM key store.
pub(crate) fn pem_key_store(name: &str) -> TlsSettings {
    let mut settings = TlsSettings::default();
    settings.key_store = Some(store_path(name));
    settings.key_store_type = StoreType::Pem;
    settings
}
