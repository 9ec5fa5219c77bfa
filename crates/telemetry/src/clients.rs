//! Tracks open connections: client software, address, traffic, and the API versions each has used.
//!
//! The data is only reported, and never affects request handling. Recording a request costs one atomic load, unless the
//! connection has not used that API version before.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use ottla_codec::Str;
use ottla_net::ConnectionContext;
use ottla_protocol::ApiKey;
use ottla_types::MonoTime;
use parking_lot::Mutex;
use serde_json::{Value, json};

/// All connections to this node.
#[derive(Debug, Default)]
pub struct ClientConnections {
    /// Keyed by peer address and local address.
    open: Mutex<HashMap<(SocketAddr, SocketAddr), Arc<ClientConnection>>>,
}

/// One connection.
#[derive(Debug)]
pub struct ClientConnection {
    connection: Arc<ConnectionContext>,
    connected_at: MonoTime,
    /// Client id of the first request.
    id: OnceLock<Str>,
    /// Client software name and version, if reported (KIP-511).
    software: OnceLock<(Str, Str)>,
    /// The principal that the client first authenticated as.
    principal: OnceLock<Box<str>>,
    /// For each API key, a bitmask of the versions that this connection has used.
    used_versions: [AtomicU32; API_KEYS],
}

/// Number of API keys tracked; all client API keys are below this.
const API_KEYS: usize = 96;

impl ClientConnections {
    /// Registers a new connection.
    pub fn add(&self, connection: &Arc<ConnectionContext>, now: MonoTime) -> Arc<ClientConnection> {
        let client = Arc::new(ClientConnection {
            connection: connection.clone(),
            connected_at: now,
            id: OnceLock::new(),
            software: OnceLock::new(),
            principal: OnceLock::new(),
            used_versions: std::array::from_fn(|_| AtomicU32::new(0)),
        });
        self.open.lock().insert(client.key(), client.clone());
        client
    }

    /// Removes a closed connection.
    pub fn remove(&self, client: &ClientConnection) {
        self.open.lock().remove(&client.key());
    }

    pub(crate) fn all(&self) -> Vec<Arc<ClientConnection>> {
        self.open.lock().values().cloned().collect()
    }

    /// All open connections as JSON, oldest first.
    pub(crate) fn to_json(&self, now: MonoTime) -> Value {
        let mut all = self.all();
        all.sort_by_key(|client| client.connected_at);
        all.iter().map(|client| client.to_json(now)).collect()
    }

    /// The number of connections, and at most `limit` of them as JSON: throttled ones first, then by traffic.
    pub(crate) fn busiest_to_json(&self, now: MonoTime, limit: usize) -> (usize, Vec<Value>) {
        let mut all = self.all();
        // The keys are cached because the counters change during the sort.
        all.sort_by_cached_key(|client| {
            let ConnectionContext { throttled_ms, received_bytes, sent_bytes, .. } =
                &*client.connection;
            let traffic = received_bytes.load(Relaxed) + sent_bytes.load(Relaxed);
            (throttled_ms.load(Relaxed) == 0, std::cmp::Reverse(traffic))
        });
        (all.len(), all.iter().take(limit).map(|client| client.to_json(now)).collect())
    }
}

impl ClientConnection {
    fn key(&self) -> (SocketAddr, SocketAddr) {
        (self.connection.peer, self.connection.local)
    }

    /// Records the API and version of a request.
    pub fn record_request(&self, api: ApiKey, version: i16, id: Option<&Str>) {
        let bit = u32::try_from(version).ok().and_then(|version| 1_u32.checked_shl(version));
        let used = usize::try_from(api.key()).ok().and_then(|key| self.used_versions.get(key));
        if let (Some(used), Some(bit)) = (used, bit)
            && used.load(Relaxed) & bit == 0
        {
            used.fetch_or(bit, Relaxed);
            if let Some(id) = id {
                self.id.get_or_init(|| id.detached());
            }
        }
    }

    /// Records the client's software; only the first call has an effect.
    pub fn set_software(&self, software: (Str, Str)) {
        let _ = self.software.set(software);
    }

    /// Records the client's principal; only the first call has an effect.
    pub fn set_principal(&self, principal: &str) {
        self.principal.get_or_init(|| principal.into());
    }

    /// The client software name and version.
    pub fn software(&self) -> Option<&(Str, Str)> {
        self.software.get()
    }

    pub(crate) fn listener(&self) -> &Arc<str> {
        &self.connection.listener
    }

    fn to_json(&self, now: MonoTime) -> Value {
        let (name, version) = self.software.get().cloned().unwrap_or_default();
        let used = self.used_versions.iter().zip(0_i16..).filter_map(|(used, key)| {
            let used = used.load(Relaxed);
            if used == 0 {
                return None;
            }

            let api = ApiKey::from_key(key)?;
            let versions: Vec<u32> = (0..u32::BITS).filter(|bit| used >> bit & 1 == 1).collect();
            Some(json!({"key": key, "name": api.name(), "versions": versions}))
        });

        json!({
            "clientId": self.id.get().map(Str::as_str).unwrap_or_default(),
            "softwareName": name.as_str(),
            "softwareVersion": version.as_str(),
            "address": self.connection.peer.to_string(),
            "listener": &*self.connection.listener,
            "connectedSeconds": now.since(self.connected_at).as_secs(),
            "receivedBytes": self.connection.received_bytes.load(Relaxed),
            "sentBytes": self.connection.sent_bytes.load(Relaxed),
            "principal": self.principal.get(),
            "throttledMs": self.connection.throttled_ms.load(Relaxed),
            "apis": used.collect::<Vec<_>>(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_is_listed_while_open() {
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let connection = ConnectionContext::detached(1, "PLAINTEXT", address(9092), address(5000));
        let (clients, now) = (ClientConnections::default(), MonoTime::ZERO);
        let client = clients.add(&Arc::new(connection), now);
        client.set_software((Str::from_static("java"), Str::from_static("4.3.1")));
        for version in [12, 13, 12] {
            client.record_request(ApiKey::Produce, version, Some(&Str::from_static("orders")));
        }
        let listing = clients.to_json(now);
        assert_eq!(listing[0]["clientId"], "orders");
        assert_eq!(listing[0]["softwareName"], "java");
        let produce = json!([{"key": 0, "name": "Produce", "versions": [12, 13]}]);
        assert_eq!(listing[0]["apis"], produce);
        clients.remove(&client);
        assert_eq!(clients.to_json(now), json!([]));
    }
}
