//! Which certificates and key stores a listener accepts. The files are the test fixtures of the `tls` crate.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use ottla_testkit::{Node, NodeKind, NodeOptions, tls_store_path};
use ottla_tls::rustls::{ClientConnection, StreamOwned};
use ottla_tls::{StoreType, TlsSettings};

use super::*;

/// Returns options for a node whose listener `TLS` requires client certificates.
pub(super) fn mtls_options(key_store: &Path, trust_store: &Path) -> NodeOptions {
    NodeOptions { listeners: vec!["TLS"], ..NodeOptions::default() }
        .with_property(
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,TLS:SSL",
        )
        .with_property("ssl.client.auth", "required")
        .with_property("ssl.keystore.type", "PEM")
        .with_property("ssl.truststore.type", "PEM")
        .with_property("ssl.keystore.location", &key_store.display().to_string())
        .with_property("ssl.truststore.location", &trust_store.display().to_string())
}

/// Returns whether a client with this key store gets a response over TLS.
pub(super) fn can_connect_over_tls(
    address: &str,
    key_store: Option<&Path>,
    trust_store: &Path,
) -> Result<bool> {
    let mut settings = TlsSettings::default();
    (settings.key_store_type, settings.trust_store_type) = (StoreType::Pem, StoreType::Pem);
    settings.key_store = key_store.map(Path::to_owned);
    settings.trust_store = Some(trust_store.to_owned());
    let session = ClientConnection::new(settings.client_config()?, "localhost".try_into()?)?;
    let socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    let mut stream = StreamOwned::new(session, socket);
    let api_versions = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 7, 0xff, 0xff];
    Ok(stream.write_all(&api_versions).and_then(|()| stream.read_exact(&mut [0; 10])).is_ok())
}

#[test]
fn client_certificate_validation_matches_kafka() -> Result<()> {
    let trust = PathBuf::from(tls_store_path("certificates/trust.pem"));
    let node = Node::start(
        NodeKind::under_test(),
        mtls_options(tls_store_path("certificates/accept-p521.pem").as_ref(), &trust),
    )?;
    let (mut count, mut mismatches) = (0, Vec::new());
    for file in std::fs::read_dir(tls_store_path("certificates"))? {
        let (path, name) = file.map(|it| (it.path(), it.file_name().display().to_string()))?;
        let is_expected = match name.split('-').next() {
            Some("accept") => true,
            Some("reject") => false,
            Some("strict") => node.kind() == NodeKind::Kafka,
            _ => continue,
        };
        count += 1;
        if can_connect_over_tls(node.listener("TLS")?, Some(&path), &trust)? != is_expected {
            mismatches.push(name);
        }
    }
    ensure!(
        40 < count && mismatches.is_empty(),
        "unexpected results among {count} certificates: {mismatches:?}"
    );
    Ok(())
}

#[test]
fn ber_encoded_passwordless_and_empty_stores_load() -> Result<()> {
    let stores = [
        ("BER", "server-ber.p12", "secret", ""),
        // Write the empty password as a space, which the config parser trims. The testkit would drop an empty value.
        ("EMPTY", "server-empty.p12", " ", ""),
        ("KEY", "server-key-password.p12", "secret", "key-secret"),
    ];
    let map = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,BER:SSL,EMPTY:SSL,KEY:SSL";
    let mut options =
        NodeOptions { listeners: stores.map(|it| it.0).into(), ..NodeOptions::default() }
            .with_property("listener.security.protocol.map", map)
            .with_property("ssl.truststore.location", &tls_store_path("trust-empty.p12"))
            .with_property("ssl.truststore.password", "secret");
    for (listener, file, password, key_password) in stores {
        let key = |name| format!("listener.name.{}.ssl.{name}", listener.to_lowercase());
        options = options
            .with_property(&key("keystore.location"), &tls_store_path(file))
            .with_property(&key("keystore.type"), "PKCS12")
            .with_property(&key("keystore.password"), password)
            .with_property(&key("key.password"), key_password);
    }
    let node = Node::start(NodeKind::under_test(), options)?;
    for (listener, ..) in stores {
        ensure!(
            can_connect_over_tls(
                node.listener(listener)?,
                None,
                tls_store_path("ca.pem").as_ref()
            )?,
            "{listener}"
        );
    }
    Ok(())
}
