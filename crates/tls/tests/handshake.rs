//! In-memory handshakes: which certificates are trusted, and what a reload changes.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests fail by panicking")]

mod connection;
mod shared;

use std::sync::Arc;

use connection::{connect, handshake, with_trust_store};
use ottla_tls::rustls::{ClientConfig, ClientConnection, Connection, ServerConnection};
use ottla_tls::{
    ClientAuth, ServerTls, TlsSettings, cipher_suite_name, distinguished_name, protocol_name,
};
use shared::{NOW, pem_key_store, store_path};

fn client_settings(trust: &str) -> TlsSettings {
    with_trust_store(TlsSettings::default(), trust)
}

fn alice_settings() -> TlsSettings {
    let mut settings = client_settings("ca.pem");
    settings.key_store = Some(store_path("client.p12"));
    settings.key_store_password = Some("secret".into());
    settings
}

#[test]
fn key_exchange_uses_the_cheapest_curve() {
    let tls = ServerTls::server(pem_key_store("server.pem")).unwrap();
    let negotiated_curve = |client: Arc<ClientConfig>| {
        let mut hello = Vec::new();
        ClientConnection::new(client, "localhost".try_into().unwrap())
            .unwrap()
            .write_tls(&mut hello)
            .unwrap();
        let mut server = ServerConnection::new(tls.config_for(&hello)).unwrap();
        server.read_tls(&mut &hello[..]).unwrap();
        server.process_new_packets().unwrap();
        server.negotiated_key_exchange_group().unwrap().name().as_str()
    };
    let default_client = client_settings("ca.pem").client_config().unwrap();
    let mut p384_only = Arc::clone(default_client.crypto_provider());
    assert_eq!(negotiated_curve(default_client), Some("X25519"));
    Arc::make_mut(&mut p384_only).kx_groups = vec![rustls::crypto::ring::kx_group::SECP384R1];
    let p384_only = ClientConfig::builder_with_provider(p384_only)
        .with_safe_default_protocol_versions()
        .unwrap();
    let p384_only =
        p384_only.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth();
    assert_eq!(negotiated_curve(Arc::new(p384_only)), Some("secp384r1"));
}

#[test]
fn server_certificates_are_verified_like_java() {
    let unknown = "invalid peer certificate: UnknownIssuer";
    for (keys, trust, host, expected_error) in [
        ("server.pem", "ca.pem", "localhost", ""),
        ("server.pem", "ca.pem", "b1.brokers.example", ""),
        ("server.pem", "ca.pem", "127.0.0.1", ""),
        // The common name is ignored if there are subject alternative names.
        (
            "server.pem",
            "ca.pem",
            "broker.example",
            "invalid peer certificate: certificate not valid",
        ),
        ("version-1.pem", "ca.pem", "localhost", ""),
        ("version-1.pem", "ca.pem", "127.0.0.1", "invalid peer certificate: certificate not valid"),
        ("version-1.pem", "self-signed.pem", "localhost", unknown),
        ("self-signed.pem", "self-signed.pem", "localhost", ""),
        (
            "self-signed.pem",
            "self-signed.pem",
            "other",
            "invalid peer certificate: certificate not valid",
        ),
        ("self-signed-keytool.pem", "self-signed-keytool.pem", "localhost", ""),
        ("self-signed-keytool.pem", "ca.pem", "localhost", unknown),
        // A directly trusted certificate does not expire.
        ("expired.pem", "expired.pem", "localhost", ""),
    ] {
        let case = format!("{keys} {trust} {host}");
        for protocol in ["TLSv1.2", "TLSv1.3"] {
            let mut server = pem_key_store(keys);
            server.protocols = vec![protocol.to_owned()];
            match handshake(&server, &client_settings(trust), host) {
                Ok(connection) => {
                    assert_eq!(expected_error, "", "{case}");
                    assert_eq!(protocol_name(connection.protocol_version().unwrap()), protocol);
                }
                Err(error) => {
                    assert!(
                        !expected_error.is_empty() && error.starts_with(expected_error),
                        "{case}: {error}"
                    );
                }
            }
        }
        let mut unverified_host = client_settings(trust);
        unverified_host.verify_host = false;
        assert_eq!(
            handshake(&pem_key_store(keys), &unverified_host, host).is_ok(),
            expected_error != unknown,
            "{case}"
        );
    }
}

#[test]
fn client_auth_mode_decides_which_clients_are_accepted() {
    let server = |auth| {
        let mut settings = with_trust_store(pem_key_store("server.pem"), "ca.pem");
        settings.client_auth = auth;
        settings
    };
    let name = |connection: Connection| {
        connection.peer_certificates().and_then(|chain| distinguished_name(&chain[0]))
    };
    let alice_name = Some("CN=alice,OU=Clients".to_owned());
    let untrusted = with_trust_store(pem_key_store("self-signed.pem"), "ca.pem");
    for (auth, expected_name, accepts_anonymous, accepts_untrusted) in [
        (ClientAuth::None, None, true, true),
        (ClientAuth::Requested, alice_name.clone(), true, false),
        (ClientAuth::Required, alice_name, false, false),
    ] {
        let server = server(auth);
        assert_eq!(
            name(handshake(&server, &alice_settings(), "localhost").unwrap()),
            expected_name
        );
        assert_eq!(
            handshake(&server, &client_settings("ca.pem"), "localhost").is_ok(),
            accepts_anonymous,
            "{auth:?}"
        );
        assert_eq!(
            handshake(&server, &untrusted, "localhost").is_ok(),
            accepts_untrusted,
            "{auth:?}"
        );
    }
}

#[test]
fn cipher_suites_use_java_names() {
    let mut server = pem_key_store("server.pem");
    server.cipher_suites =
        ["TLS_RSA_WITH_AES_128_CBC_SHA", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"]
            .map(String::from)
            .to_vec();
    assert_eq!(server.ignored_cipher_suites(), ["TLS_RSA_WITH_AES_128_CBC_SHA"]);
    let connection = handshake(&server, &client_settings("ca.pem"), "localhost").unwrap();
    let suite = connection.negotiated_cipher_suite().unwrap().suite();
    assert_eq!(cipher_suite_name(suite), "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256");
    server.cipher_suites.pop();
    let text = server.server_config().unwrap_err().to_string();
    assert!(
        text.starts_with(
            "ssl.cipher.suites lists no supported cipher suite; use one of TLS_AES_256_GCM_SHA384"
        ),
        "{text}"
    );
}

#[test]
fn reload_applies_only_valid_compatible_stores() {
    let dir = std::env::temp_dir().join(format!("ottla-tls-reload-{}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    let path = dir.join("keys.pem");
    let install = |name: &str| std::fs::copy(store_path(name), &path).unwrap();
    install("self-signed.pem");
    let mut settings = pem_key_store("");
    settings.key_store = Some(path.clone());
    let tls = ServerTls::server(settings.clone()).unwrap();
    assert!(!tls.reload(NOW).unwrap());
    let trusts = |name: &str| {
        connect(tls.config(), client_settings(name).client_config().unwrap(), "localhost").is_ok()
    };
    assert!(trusts("self-signed.pem"));

    let assert_rejected = |name: &str, reason: &str| {
        install(name);
        let text = tls.reload(NOW).unwrap_err().to_string();
        assert!(text.contains(reason), "{name}: {text}");
        assert!(trusts("self-signed.pem"), "{name}");
    };
    assert_rejected("ca.pem", "has no private key");
    assert_rejected("expired.pem", "the certificate of CN=localhost expired");
    assert_rejected(
        "version-1.pem",
        "its distinguished name is CN=localhost,O=Ottla instead of CN=localhost",
    );

    install("self-signed-keytool.pem");
    assert!(tls.reload(NOW).unwrap());
    assert!(!trusts("self-signed.pem") && trusts("self-signed-keytool.pem"));

    install("server.pem");
    settings.allow_dn_changes = true;
    assert!(tls.replace(settings.clone(), NOW).unwrap());
    // The broker's certificate has subject alternative names, which its replacement lacks.
    install("self-signed.pem");
    assert!(
        tls.reload(NOW).unwrap_err().to_string().contains("it lacks subject alternative names")
    );
    settings.allow_san_changes = true;
    assert!(tls.replace(settings, NOW).unwrap());
    std::fs::remove_dir_all(&dir).unwrap();
}
