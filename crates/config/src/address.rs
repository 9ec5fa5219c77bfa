//! Parses the address formats used in config values: `host:port`, `id@host:port` and `NAME://host:port`.
//!
//! Host names are not resolved here.

use std::fmt;

use ottla_types::{HostPort, NodeId};

use crate::error::ConfigError;

/// A voter in a static quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    /// The node id.
    pub id: NodeId,
    /// The address of its controller listener.
    pub address: HostPort,
}

/// Security protocol of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SecurityProtocol {
    /// Neither encryption nor authentication.
    Plaintext,
    /// TLS.
    Ssl,
    /// SASL without encryption.
    SaslPlaintext,
    /// SASL over TLS.
    SaslSsl,
}

impl SecurityProtocol {
    /// All protocols, ordered by wire id.
    pub const ALL: [Self; 4] = [Self::Plaintext, Self::Ssl, Self::SaslPlaintext, Self::SaslSsl];

    /// The name used in Kafka's configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Plaintext => "PLAINTEXT",
            Self::Ssl => "SSL",
            Self::SaslPlaintext => "SASL_PLAINTEXT",
            Self::SaslSsl => "SASL_SSL",
        }
    }

    /// The id used in broker registrations.
    pub fn id(self) -> i16 {
        match self {
            Self::Plaintext => 0,
            Self::Ssl => 1,
            Self::SaslPlaintext => 2,
            Self::SaslSsl => 3,
        }
    }

    /// Whether connections are encrypted.
    pub fn has_tls(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }

    /// Whether clients authenticate with SASL.
    pub fn has_sasl(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }

    /// Parses a protocol name, ignoring case.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|protocol| protocol.name().eq_ignore_ascii_case(name))
    }
}

/// A listener or an advertised listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// The listener name, in upper case.
    pub name: String,
    /// The security protocol.
    pub protocol: SecurityProtocol,
    /// The host to bind to or advertise; `None` means all interfaces.
    pub host: Option<String>,
    /// The port; 0 lets the operating system choose one.
    pub port: u16,
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = self.host.as_deref().unwrap_or("");
        if host.contains(':') {
            write!(f, "{}://[{host}]:{}", self.name, self.port)
        } else {
            write!(f, "{}://{host}:{}", self.name, self.port)
        }
    }
}

/// Parses `host:port` or `[v6]:port`. Returns `None` if the input is neither.
pub fn host_port(text: &str) -> Option<HostPort> {
    let (host, port) = text.trim().rsplit_once(':')?;
    let host = match host.strip_prefix('[') {
        Some(inner) => inner.strip_suffix(']')?,
        None => host,
    };
    if host.is_empty() || !host.chars().all(is_host_char) {
        return None;
    }
    Some(HostPort { host: host.to_owned(), port: port.parse().ok()? })
}

/// Like [`host_port`], but an empty host (`:port`) means localhost, as in Kafka's quorum addresses.
fn parse_peer_address(text: &str) -> Option<HostPort> {
    match text.trim().rsplit_once(':') {
        Some(("", port)) => host_port(&format!("localhost:{port}")),
        _ => host_port(text),
    }
}

/// Parses `http://host:port`, with an optional trailing slash.
pub(crate) fn parse_otlp_endpoint(text: &str) -> Option<HostPort> {
    host_port(text.strip_prefix("http://")?.trim_end_matches('/'))
}

/// Splits `NAME://host:port` into name, optional host and port.
pub(crate) fn parse_listener_endpoint(text: &str) -> Option<(&str, Option<String>, u16)> {
    let (name, address) = text.split_once("://")?;
    let (host, port) = address.rsplit_once(':')?;
    let host = host.strip_prefix('[').unwrap_or(host);
    let host = host.strip_suffix(']').unwrap_or(host);
    if name.is_empty() || !host.chars().all(is_host_char) {
        return None;
    }
    let host = (!host.is_empty()).then(|| host.to_owned());
    Some((name, host, port.parse().ok()?))
}

/// Parses `controller.quorum.voters`.
pub(crate) fn parse_voters(entries: &[String]) -> Result<Vec<Voter>, ConfigError> {
    let name = "controller.quorum.voters";
    let format_hint = "Each entry should be in the form `{id}@{host}:{port}`.";
    let mut voters: Vec<Voter> = Vec::with_capacity(entries.len());
    for entry in entries {
        let voter = entry.split_once('@').and_then(|(id, address)| {
            let id = NodeId::from_wire(id.parse().ok()?)?;
            Some(Voter { id, address: parse_peer_address(address)? })
        });
        match voter {
            Some(voter) if voters.iter().any(|other| other.id == voter.id) => {
                let reason = format!("node id {} appears twice", voter.id);
                return Err(ConfigError::invalid_value(name, entry, reason));
            }
            Some(voter) => voters.push(voter),
            None => return Err(ConfigError::invalid_value(name, entry, format_hint)),
        }
    }
    Ok(voters)
}

pub(crate) fn parse_bootstrap_servers(
    name: &str,
    entries: &[String],
) -> Result<Vec<HostPort>, ConfigError> {
    let format_hint = "Each entry should be in the form \"{host}:{port}\"";
    let parse_entry = |entry: &String| {
        parse_peer_address(entry)
            .ok_or_else(|| ConfigError::invalid_value(name, entry, format_hint))
    };
    entries.iter().map(parse_entry).collect()
}

fn is_host_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || matches!(char, '-' | '%' | '.' | '_' | ':')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_parsed_as_in_kafka() {
        let parsed: Vec<String> =
            ["localhost:9092", "[::1]:9092", "::1:9092", "a:b", ":1", "h:70000", "ho st:1", "h"]
                .iter()
                .map(|text| {
                    host_port(text).map_or_else(|| "-".to_owned(), |address| address.to_string())
                })
                .collect();
        assert_eq!(parsed, ["localhost:9092", "[::1]:9092", "[::1]:9092", "-", "-", "-", "-", "-"]);
    }

    #[test]
    fn endpoint_host_is_optional() {
        assert_eq!(parse_listener_endpoint("A://:1"), Some(("A", None, 1)));
        assert_eq!(parse_listener_endpoint("A://[::]:1"), Some(("A", Some("::".to_owned()), 1)));
        assert_eq!(parse_listener_endpoint("://h:1"), None);
        assert_eq!(parse_listener_endpoint("A:h:1"), None);
    }

    #[test]
    fn voters_require_a_unique_id_and_an_address() {
        let entries = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(parse_voters(&entries("1@a:1,2@b:2")).unwrap().len(), 2);
        let local = parse_voters(&entries("1@:9093")).unwrap();
        assert_eq!(local[0].address.to_string(), "localhost:9093");
        for invalid in ["1@a:1,1@b:1", "x@a:1", "1@a", "-1@a:1"] {
            assert!(parse_voters(&entries(invalid)).is_err(), "{invalid}");
        }
    }
}
