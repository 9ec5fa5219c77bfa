//! Derives a service's principal from its host name, by Java's rules.
//!
//! By default, MIT's library replaces the host with whatever name DNS gives for it. Java keeps the name that the client
//! connected to, so that is the name in the keytabs of a Kafka cluster.

use std::ffi::CStr;
use std::net::IpAddr;

use crate::host_name::{confirmed_host_name, resolve};

/// The principal `service/host@realm`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ServicePrincipal {
    pub(super) service: String,
    pub(super) host: String,
    pub(super) realm: String,
}

impl ServicePrincipal {
    /// `config` looks up a key in a section of `krb5.conf`, and `canonical_name` is [`canonical_name`] outside tests.
    pub(super) fn new(
        service: &str,
        host: &str,
        client_realm: &str,
        config: impl Fn(&CStr, &str) -> Option<String>,
        canonical_name: impl Fn(&str) -> Option<String>,
    ) -> Self {
        let may_qualify = !config(c"libdefaults", "dns_canonicalize_hostname")
            .is_some_and(|value| is_false(&value));
        let host = principal_host(host, may_qualify, canonical_name);

        let mapped = domains(&host).find_map(|domain| config(c"domain_realm", domain));
        let realm = mapped
            .or_else(|| config(c"libdefaults", "default_realm"))
            .unwrap_or_else(|| client_realm.to_owned());

        Self { service: service.to_owned(), host, realm }
    }
}

/// The reverse name of a host's first address. As in Java, IPv4 addresses come first. May block on DNS.
pub(super) fn canonical_name(host: &str) -> Option<String> {
    confirmed_host_name(resolve(host).ok()?.into_iter().min_by_key(IpAddr::is_ipv6)?)
}

fn principal_host(
    host: &str,
    may_qualify: bool,
    canonical_name: impl Fn(&str) -> Option<String>,
) -> String {
    let host = host.trim_start_matches('[').trim_end_matches(']').to_ascii_lowercase();

    let name = if let Ok(address) = host.parse::<IpAddr>() {
        // Kafka looks up an address before Kerberos sees it, so krb5.conf has no say.
        canonical_name(&host).unwrap_or_else(|| java_address_text(address))
    } else if may_qualify {
        // DNS may only append a domain; it cannot substitute another host.
        let prefix = format!("{host}.");
        let longer = canonical_name(&host);
        longer.filter(|name| name.to_ascii_lowercase().starts_with(&prefix)).unwrap_or(host)
    } else {
        host
    };

    name.strip_suffix('.').unwrap_or(&name).to_ascii_lowercase()
}

/// Java does not abbreviate the zeros of an IPv6 address.
fn java_address_text(address: IpAddr) -> String {
    match address.to_canonical() {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => address.segments().map(|segment| format!("{segment:x}")).join(":"),
    }
}

/// The keys of `[domain_realm]` that apply to a host, most specific first: `a.b.c`, `.b.c`, `b.c`, `.c`, `c`.
fn domains(host: &str) -> impl Iterator<Item = &str> {
    let starts = host.match_indices('.').flat_map(|(dot, _)| [dot, dot.saturating_add(1)]);
    std::iter::once(0).chain(starts).filter_map(|start| host.get(start..))
}

/// MIT's spellings, which include Java's.
fn is_false(value: &str) -> bool {
    ["false", "no", "n", "nil", "off", "0"].iter().any(|word| value.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DNS: [(&str, &str); 5] = [
        ("kafka-1.example.com", "ip-10-0-0-2.internal"),
        ("kafka-2", "Kafka-2.Example.com"),
        ("kafka", "kafka-2.example.com"),
        ("10.0.0.2", "IP-10-0-0-2.internal"),
        ("fd00::2", "six.example.com"),
    ];

    /// `settings` has the keys of krb5.conf as `section/key`.
    fn principal(host: &str, settings: &[(&str, &str)]) -> ServicePrincipal {
        let find = |table: &[(&str, &str)], key: &str| {
            table.iter().find(|entry| entry.0 == key).map(|entry| entry.1.to_owned())
        };
        let config = |section: &CStr, key: &str| {
            find(settings, &format!("{}/{key}", section.to_str().unwrap()))
        };

        ServicePrincipal::new("kafka", host, "CLIENT", config, |host| find(&DNS, host))
    }

    #[test]
    fn dns_only_qualifies_a_name_or_names_an_address() {
        for (host, expected) in [
            ("kafka-1.example.com", "kafka-1.example.com"),
            ("KAFKA-1.Example.com.", "kafka-1.example.com"),
            ("KAFKA-2", "kafka-2.example.com"),
            ("kafka", "kafka"),
            ("unknown", "unknown"),
            ("10.0.0.2", "ip-10-0-0-2.internal"),
            ("10.0.0.3", "10.0.0.3"),
            ("[fd00::2]", "six.example.com"),
            ("fd00::a", "fd00:0:0:0:0:0:0:a"),
        ] {
            assert_eq!(principal(host, &[]).host, expected, "{host}");
        }
    }

    #[test]
    fn disabled_canonicalization_keeps_short_names_but_not_addresses() {
        let settings = [("libdefaults/dns_canonicalize_hostname", "False")];

        assert_eq!(principal("kafka-2", &settings).host, "kafka-2");
        assert_eq!(principal("10.0.0.2", &settings).host, "ip-10-0-0-2.internal");
    }

    #[test]
    fn most_specific_domain_selects_the_realm() {
        let settings = [
            ("libdefaults/default_realm", "DEFAULT"),
            ("domain_realm/example.com", "DOMAIN"),
            ("domain_realm/.eu.example.com", "EU"),
            ("domain_realm/a.eu.example.com", "HOST"),
        ];

        for (host, expected) in [
            ("A.eu.example.com.", "HOST"),
            ("b.eu.example.com", "EU"),
            ("eu.example.com", "DOMAIN"),
            ("kafka-2", "DOMAIN"),
            ("kafka.notexample.com", "DEFAULT"),
        ] {
            assert_eq!(principal(host, &settings).realm, expected, "{host}");
        }
        assert_eq!(principal("kafka", &[]).realm, "CLIENT");
    }
}
