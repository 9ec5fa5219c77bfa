//! In-memory TLS handshakes.

use std::sync::Arc;

use ottla_tls::rustls::{
    ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection,
};
use ottla_tls::{StoreType, TlsSettings, handshake_error_text};

use crate::shared::store_path;

/// Adds a PEM trust store to the settings.
pub(crate) fn with_trust_store(mut settings: TlsSettings, name: &str) -> TlsSettings {
    settings.trust_store = Some(store_path(name));
    settings.trust_store_type = StoreType::Pem;
    settings
}

/// Runs a handshake; returns the server's connection or the first error.
pub(crate) fn connect(
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    host: &str,
) -> Result<Connection, String> {
    let name = host.to_owned().try_into().unwrap();
    let mut client = Connection::from(ClientConnection::new(client, name).unwrap());
    let mut server = Connection::from(ServerConnection::new(server).unwrap());
    while client.wants_write() || server.wants_write() {
        transfer(&mut client, &mut server)?;
        transfer(&mut server, &mut client)?;
    }
    assert!(!server.is_handshaking() && !client.is_handshaking());
    Ok(server)
}

fn transfer(from: &mut Connection, to: &mut Connection) -> Result<(), String> {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).unwrap();
    }
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        to.read_tls(&mut rest).unwrap();
        to.process_new_packets().map_err(|error| handshake_error_text(&error))?;
    }
    Ok(())
}

pub(crate) fn handshake(
    server: &TlsSettings,
    client: &TlsSettings,
    host: &str,
) -> Result<Connection, String> {
    connect(server.server_config().unwrap(), client.client_config().unwrap(), host)
}
