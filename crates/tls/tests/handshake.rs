//! In-memory handshakes: which certificates are trusted, and what a reload changes.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests fail by panicking")]

mod connection;
mod shared;

use std::sync::Arc;

use connection::{connect, outcome, trusting};
use ottla_tls::rustls::{ClientConfig, ClientConnection, Connection, ServerConnection};
use ottla_tls::{
    ClientAuth, ServerTls, TlsSettings, cipher_suite_name, distinguished_name, protocol_name,
};
use shared::{NOW, pem_keys, stores};

fn client(trust: &str) -> TlsSettings {
    trusting(TlsSettings::default(), trust)
}

fn alice() -> TlsSettings {
    let mut settings = client("ca.pem");
    settings.key_store = Some(stores("client.p12"));
    settings.key_store_password = Some("secret".into());
    settings
}

#[test]
fn keys_are_exchanged_on_the_cheapest_curve() {
    let tls = ServerTls::server(pem_keys("server.pem")).unwrap();
    let chosen = |client: Arc<ClientConfig>| {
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
    let usual = client("ca.pem").client_config().unwrap();
    let mut strict = Arc::clone(usual.crypto_provider());
    assert_eq!(chosen(usual), Some("X25519"));
    Arc::make_mut(&mut strict).kx_groups = vec![rustls::crypto::ring::kx_group::SECP384R1];
    let strict =
        ClientConfig::builder_with_provider(strict).with_safe_default_protocol_versions().unwrap();
    let strict =
        strict.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth();
    assert_eq!(chosen(Arc::new(strict)), Some("secp384r1"));
}

#[test]
fn a_server_is_trusted_as_by_java() {
    let unknown = "invalid peer certificate: UnknownIssuer";
    for (keys, trust, host, refusal) in [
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
        let what = format!("{keys} {trust} {host}");
        for protocol in ["TLSv1.2", "TLSv1.3"] {
            let mut server = pem_keys(keys);
            server.protocols = vec![protocol.to_owned()];
            match outcome(&server, &client(trust), host) {
                Ok(connection) => {
                    assert_eq!(refusal, "", "{what}");
                    assert_eq!(protocol_name(connection.protocol_version().unwrap()), protocol);
                }
                Err(error) => {
                    assert!(!refusal.is_empty() && error.starts_with(refusal), "{what}: {error}");
                }
            }
        }
        let mut careless = client(trust);
        careless.verify_host = false;
        assert_eq!(outcome(&pem_keys(keys), &careless, host).is_ok(), refusal != unknown, "{what}");
    }
}

#[test]
fn clients_show_a_certificate_if_they_must() {
    let server = |auth| {
        let mut settings = trusting(pem_keys("server.pem"), "ca.pem");
        settings.client_auth = auth;
        settings
    };
    let name = |connection: Connection| {
        connection.peer_certificates().and_then(|chain| distinguished_name(&chain[0]))
    };
    let known = Some("CN=alice,OU=Clients".to_owned());
    let stranger = trusting(pem_keys("self-signed.pem"), "ca.pem");
    for (auth, with, without, strange) in [
        (ClientAuth::None, None, true, true),
        (ClientAuth::Requested, known.clone(), true, false),
        (ClientAuth::Required, known, false, false),
    ] {
        let server = server(auth);
        assert_eq!(name(outcome(&server, &alice(), "localhost").unwrap()), with);
        assert_eq!(outcome(&server, &client("ca.pem"), "localhost").is_ok(), without, "{auth:?}");
        assert_eq!(outcome(&server, &stranger, "localhost").is_ok(), strange, "{auth:?}");
    }
}

#[test]
fn cipher_suites_go_by_javas_names() {
    let mut server = pem_keys("server.pem");
    server.cipher_suites =
        ["TLS_RSA_WITH_AES_128_CBC_SHA", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"]
            .map(String::from)
            .to_vec();
    assert_eq!(server.ignored_cipher_suites(), ["TLS_RSA_WITH_AES_128_CBC_SHA"]);
    let connection = outcome(&server, &client("ca.pem"), "localhost").unwrap();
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
fn a_new_store_is_taken_if_it_is_good() {
    let folder = std::env::temp_dir().join(format!("ottla-tls-reload-{}", std::process::id()));
    std::fs::create_dir_all(&folder).unwrap();
    let path = folder.join("keys.pem");
    let put = |name: &str| std::fs::copy(stores(name), &path).unwrap();
    put("self-signed.pem");
    let mut settings = pem_keys("");
    settings.key_store = Some(path.clone());
    let tls = ServerTls::server(settings.clone()).unwrap();
    assert!(!tls.reload(NOW).unwrap());
    let trusts = |name: &str| {
        connect(tls.config(), client(name).client_config().unwrap(), "localhost").is_ok()
    };
    assert!(trusts("self-signed.pem"));

    let refused = |name: &str, reason: &str| {
        put(name);
        let text = tls.reload(NOW).unwrap_err().to_string();
        assert!(text.contains(reason), "{name}: {text}");
        assert!(trusts("self-signed.pem"), "{name}");
    };
    refused("ca.pem", "has no private key");
    refused("expired.pem", "the certificate of CN=localhost expired");
    refused(
        "version-1.pem",
        "its distinguished name is CN=localhost,O=Ottla instead of CN=localhost",
    );

    put("self-signed-keytool.pem");
    assert!(tls.reload(NOW).unwrap());
    assert!(!trusts("self-signed.pem") && trusts("self-signed-keytool.pem"));

    put("server.pem");
    settings.allow_dn_changes = true;
    assert!(tls.replace(settings.clone(), NOW).unwrap());
    // The broker's certificate has subject alternative names, which the next one lacks.
    put("self-signed.pem");
    assert!(
        tls.reload(NOW).unwrap_err().to_string().contains("it lacks subject alternative names")
    );
    settings.allow_san_changes = true;
    assert!(tls.replace(settings, NOW).unwrap());
    std::fs::remove_dir_all(&folder).unwrap();
}
