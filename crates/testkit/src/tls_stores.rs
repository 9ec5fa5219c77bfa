//! Locates the key stores, trust stores and certificates that tests share.

/// The path of a file in `crates/tls/tests/stores`, whose README says how it was generated. The usual password
/// is `secret`.
pub fn tls_store_path(name: &str) -> String {
    format!("{}/../tls/tests/stores/{name}", env!("CARGO_MANIFEST_DIR"))
}
