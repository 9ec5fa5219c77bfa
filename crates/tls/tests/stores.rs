//! Tests for stores written by keytool and openssl (`tests/stores`), and for the errors about invalid ones.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests fail by panicking")]

mod shared;

use ottla_testkit::{is_short_run, scaled};
use ottla_tls::rustls::pki_types::CertificateDer;
use ottla_tls::rustls::pki_types::pem::PemObject;
use ottla_tls::{ServerTls, StoreType, TlsSettings, parse_certificate_info};
use proptest::prelude::*;
use shared::{NOW, pem_key_store, store_path};

fn read(name: &str) -> String {
    std::fs::read_to_string(store_path(name)).unwrap()
}

/// Settings with this key store, whose password is `secret`.
fn key_store(name: &str) -> TlsSettings {
    if name.ends_with(".pem") {
        return pem_key_store(name);
    }
    let mut settings = TlsSettings::default();
    settings.key_store = Some(store_path(name));
    settings.key_store_password = Some(if name.contains("empty") { "" } else { "secret" }.into());
    settings
}

fn config_error(settings: &TlsSettings) -> String {
    let text = settings.server_config().unwrap_err().to_string();
    text.replace(&format!("{}/", store_path("").display()).replace("//", "/"), "")
}

#[test]
fn every_format_has_the_same_key_and_chain() {
    for name in [
        "server.p12",
        "server-openssl.p12",
        "server-legacy.p12",
        "server-ber.p12",
        "server-empty.p12",
        "server-empty-legacy.p12",
        "server-key-password.p12",
        "server.jks",
        "server.pem",
        "server-aes.pem",
        "server-3des.pem",
    ] {
        let mut settings = key_store(name);
        settings.key_password = match name {
            "server.jks" | "server-key-password.p12" => Some("key-secret".into()),
            "server-aes.pem" | "server-3des.pem" => Some("secret".into()),
            _ => None,
        };
        let tls = ServerTls::server(settings).unwrap_or_else(|error| panic!("{name}: {error}"));
        let facts = tls.certificate().unwrap();
        assert_eq!(facts.name, "CN=broker.example,OU=Streams,O=Ottla,C=DE", "{name}");
        assert_eq!(facts.issuer, "CN=Test CA,O=Ottla");
        assert!(NOW < facts.expires && facts.begins < NOW);
    }
}

#[test]
fn stores_may_be_inline() {
    let mut settings = TlsSettings::default();
    settings.key_store_type = StoreType::Pem;
    // A properties file joins lines with spaces.
    settings.key = Some(read("server-aes.pem").replace('\n', " ").into());
    settings.certificate_chain = settings.key.clone();
    settings.key_password = Some("secret".into());
    settings.trust_store_type = StoreType::Pem;
    settings.trust_certificates = Some(read("ca.pem").into());
    settings.check_own_certificate(NOW).unwrap();
    assert!(!format!("{settings:?}").contains("BEGIN"));
}

#[test]
fn trust_stores_of_any_format_trust_the_broker() {
    for name in ["trust.p12", "trust.jks", "ca.pem"] {
        let mut settings = key_store("server.p12");
        settings.trust_store = Some(store_path(name));
        if name == "ca.pem" {
            settings.trust_store_type = StoreType::Pem;
        } else {
            settings.trust_store_password = Some("secret".into());
        }
        settings.check_own_certificate(NOW).unwrap_or_else(|error| panic!("{name}: {error}"));
    }
}

#[test]
fn empty_trust_store_loads_and_trusts_nothing() {
    for name in ["trust-empty.p12", "trust-empty.jks"] {
        let mut settings = key_store("server.p12");
        settings.trust_store = Some(store_path(name));
        settings.trust_store_password = Some("secret".into());
        settings.client_config().unwrap();
        let error = settings.check_own_certificate(NOW).unwrap_err().to_string();
        assert!(error.ends_with("UnknownIssuer"), "{name}: {error}");
    }
}

#[test]
fn errors_name_the_file_and_the_cause() {
    let error_with = |name: &str, change: fn(&mut TlsSettings)| {
        let mut settings = key_store(name);
        change(&mut settings);
        config_error(&settings)
    };
    let wrong = |settings: &mut TlsSettings| settings.key_store_password = Some("wrong".into());
    let wrong_key = |settings: &mut TlsSettings| settings.key_password = Some("wrong".into());
    for name in ["server.p12", "server-openssl.p12", "server-legacy.p12", "server.jks"] {
        let expected = format!("key store {name}: the store password is wrong");
        assert_eq!(error_with(name, wrong), expected);
    }
    for name in ["server.p12", "server.jks", "server-aes.pem", "server-3des.pem"] {
        let expected = format!("key store {name}: the key password is wrong");
        assert_eq!(error_with(name, wrong_key), expected);
    }
    let error_for = |name: &str| error_with(name, |_| {});
    assert_eq!(error_for("missing.p12"), "failed to read key store missing.p12");
    assert_eq!(
        error_with("server.p12", |s| (s.key_store_type, s.key_store_password) =
            (StoreType::Pem, None)),
        "key store server.p12 cannot be used: it has binary or UTF-16 content; PEM must be ASCII or UTF-8 text"
    );
    assert_eq!(error_for("trust.p12"), "key store trust.p12 has no private key");
    assert_eq!(error_for("ca.pem"), "key store ca.pem has no private key");
    assert_eq!(
        error_for("server-aes.pem"),
        "key store server-aes.pem: the key is encrypted, but no password is configured"
    );
    assert_eq!(
        error_with("server.pem", |s| {
            s.key_store_type = StoreType::Jks;
            s.key_store_password = Some("secret".into());
        }),
        "key store server.pem cannot be used: it is PEM; set its type to PEM"
    );
    assert_eq!(
        error_with("server.p12", |s| s.key_store_password = None),
        "ssl.keystore.location needs ssl.keystore.password"
    );
    assert_eq!(
        error_with("server.p12", |s| s.protocols = vec!["TLSv1".to_owned()]),
        "ssl.enabled.protocols=TLSv1 lists no secure protocol; add TLSv1.2 or TLSv1.3"
    );
}

#[test]
fn reports_key_that_does_not_match_its_certificate() {
    let section = |text: &str, label: &str| {
        let (begin, end) = (format!("-----BEGIN {label}-----"), format!("-----END {label}-----"));
        let (from, to) = (text.find(&begin).unwrap(), text.find(&end).unwrap() + end.len());
        text[from..to].to_owned()
    };
    for chain in ["self-signed.pem", "version-1.pem"] {
        for key in ["server.pem", "expired.pem", "version-1.pem"] {
            if key == chain {
                continue;
            }
            let mut settings = TlsSettings::default();
            settings.key_store_type = StoreType::Pem;
            settings.key = Some(section(&read(key), "PRIVATE KEY").into());
            settings.certificate_chain = Some(section(&read(chain), "CERTIFICATE").into());
            let text = config_error(&settings);
            let expected = "ssl.keystore.key: the private key does not belong to the certificate of CN=localhost";
            assert!(text.starts_with(expected), "{key} {chain}: {text}");
        }
    }
}

#[test]
fn broker_must_trust_its_own_certificate() {
    let mut settings = key_store("expired.pem");
    settings.trust_store = Some(store_path("ca.pem"));
    settings.trust_store_type = StoreType::Pem;
    let text = settings.check_own_certificate(NOW).unwrap_err().to_string();
    assert!(text.contains("the certificate of CN=localhost expired"), "{text}");
    settings.key_store = Some(store_path("self-signed.pem"));
    let text = settings.check_own_certificate(NOW).unwrap_err().to_string();
    assert!(text.contains("the trust store does not accept its certificate"), "{text}");
}

/// The parser sees untrusted input: a client's certificate is parsed before it is verified.
#[test]
fn corrupt_certificates_never_panic() {
    for name in ["server.pem", "version-1.pem"] {
        let original = CertificateDer::from_pem_file(store_path(name)).unwrap();
        assert!(parse_certificate_info(&original).is_some());
        for at in 0..original.len() {
            assert_eq!(parse_certificate_info(&original[..at]), None);
            for bit in 0..scaled(8) {
                let mut corrupt = original.to_vec();
                corrupt[at] ^= 1 << bit;
                let _ = parse_certificate_info(&corrupt);
            }
        }
    }
}

proptest! {
    #[test]
    fn random_bytes_do_not_parse_as_a_certificate(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        assert_eq!(parse_certificate_info(&bytes), None);
    }
}

/// Flips one bit and truncates each store at many positions. The result may be an error, but never a panic.
#[test]
fn corrupt_stores_never_panic() {
    let dir = std::env::temp_dir().join(format!("ottla-tls-{}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    let path = dir.join("corrupt");
    for name in ["server.jks", "trust.jks", "trust.p12", "server-legacy.p12"] {
        let original = std::fs::read(store_path(name)).unwrap();
        let step = if is_short_run() {
            101
        } else if name.ends_with(".p12") {
            17
        } else {
            3
        };
        for at in (0..original.len()).step_by(step) {
            let mut corrupt = original.clone();
            corrupt[at] ^= 1 << (at % 8);
            for bytes in [&corrupt[..], &original[..at]] {
                std::fs::write(&path, bytes).unwrap();
                // Without a password the checksum is not verified, so the corruption reaches the parser.
                let mut settings = TlsSettings::default();
                settings.trust_store = Some(path.clone());
                let _ = settings.client_config();
            }
        }
    }
    std::fs::remove_dir_all(&dir).unwrap();
}
