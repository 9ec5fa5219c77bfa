//! Node addresses: `host:port` and comma-separated lists of them.

use std::fmt;
use std::net::{Ipv6Addr, SocketAddr};
use std::str::FromStr;

/// A host name or address with a port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct HostPort {
    /// The host name or IP address. IPv6 addresses are stored without brackets.
    pub host: String,
    /// Port.
    pub port: u16,
}

/// The string is not a valid `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid address; expected host:port, such as localhost:9092")]
pub struct InvalidAddress {
    /// The invalid input.
    pub text: String,
}

impl HostPort {
    /// Creates an address.
    pub fn new(host: impl Into<String>, port: u16) -> Self {
        Self { host: host.into(), port }
    }

    /// Parses a comma-separated list. As in Kafka's clients, surrounding whitespace and empty items are ignored.
    ///
    /// # Errors
    /// Fails if the list is empty, or with the first item that is not a valid address.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, InvalidAddress> {
        let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        let all = parts.map(str::parse).collect::<Result<Vec<Self>, _>>()?;
        if all.is_empty() {
            return Err(InvalidAddress { text: text.to_owned() });
        }
        Ok(all)
    }
}

impl FromStr for HostPort {
    type Err = InvalidAddress;

    /// Parses `host:port`, `[v6]:port`, `v6:port` (the port follows the last colon) or `:port`, which means localhost.
    /// A listener prefix, as in `PLAINTEXT://host:port`, is ignored.
    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        let invalid = || InvalidAddress { text: text.to_owned() };
        let bare = text.trim();
        let bare = bare.split_once("://").map_or(bare, |(_, rest)| rest);
        let (host, port) = bare.rsplit_once(':').ok_or_else(invalid)?;
        let port = port.parse().ok().filter(|port| *port != 0).ok_or_else(invalid)?;

        let inner = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let host = inner.unwrap_or(host);
        // An IPv6 address may have a zone such as %eth0.
        let without_zone = host.split_once('%').map_or(host, |(without_zone, _)| without_zone);
        let is_v6 = without_zone.parse::<Ipv6Addr>().is_ok();
        let is_name = !host.contains(|char: char| char.is_whitespace() || "/[]:,".contains(char));

        match host {
            "" if inner.is_none() => Ok(Self::new("localhost", port)),
            _ if is_v6 || (inner.is_none() && is_name) => Ok(Self::new(host, port)),
            _ => Err(invalid()),
        }
    }
}

impl From<SocketAddr> for HostPort {
    fn from(address: SocketAddr) -> Self {
        Self::new(address.ip().to_string(), address.port())
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_parsed_as_by_kafka_clients() {
        for (text, host, port, displayed) in [
            ("localhost:9092", "localhost", 9092, "localhost:9092"),
            (" kafka_1.example:9092 ", "kafka_1.example", 9092, "kafka_1.example:9092"),
            (":9092", "localhost", 9092, "localhost:9092"),
            ("PLAINTEXT://:9092", "localhost", 9092, "localhost:9092"),
            ("[::1]:9092", "::1", 9092, "[::1]:9092"),
            ("::1:9092", "::1", 9092, "[::1]:9092"),
            ("[fe80::1%eth0]:9092", "fe80::1%eth0", 9092, "[fe80::1%eth0]:9092"),
            ("PLAINTEXT://10.0.0.1:19092", "10.0.0.1", 19092, "10.0.0.1:19092"),
        ] {
            let parsed: HostPort = text.parse().unwrap();
            assert_eq!(parsed, HostPort::new(host, port), "{text}");
            assert_eq!(parsed.to_string(), displayed);
        }
    }

    #[test]
    fn error_quotes_the_invalid_address() {
        for text in [
            "",
            "localhost",
            "::1",
            "[::1]",
            "a b:1",
            "[]:1",
            "host:",
            "host:0",
            "host:70000",
            "host:9092/",
            "a:1;b:1",
        ] {
            let error = text.parse::<HostPort>().unwrap_err();
            assert_eq!(
                error.to_string(),
                format!(
                    "{text:?} is not a valid address; expected host:port, such as localhost:9092"
                )
            );
        }
    }

    #[test]
    fn list_ignores_blank_items_and_reports_the_invalid_item() {
        let parse = |text| {
            let all = HostPort::parse_list(text).map_err(|error| error.text)?;
            Ok::<_, String>(all.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(parse("a:1, b:2,,:3,"), Ok("a:1 b:2 localhost:3".to_owned()));
        assert_eq!(parse("a:1, b ,c:2"), Err("b".to_owned()));
        assert_eq!(parse(" , "), Err(" , ".to_owned()));
    }
}
