//! ACL hosts in CIDR notation.

use std::net::IpAddr;

/// A range of IPv4 or IPv6 addresses, such as `10.0.0.0/8`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subnet {
    address: IpAddr,
    prefix_bits: u32,
}

impl Subnet {
    /// Parses CIDR notation. Kafka's controller also stores leading zeros, brackets and zone ids. They are accepted
    /// here, because a deny ACL that failed to parse would grant access.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, prefix) = text.split_once('/')?;
        let (address, bits) = if address.contains(':') {
            (IpAddr::V6(address.trim_matches(['[', ']']).split('%').next()?.parse().ok()?), 128)
        } else {
            let octets: Option<Vec<u8>> = address.split('.').map(|it| it.parse().ok()).collect();
            (<[u8; 4]>::try_from(octets?).ok()?.into(), 32)
        };
        let prefix_bits = prefix.parse().ok().filter(|prefix| *prefix <= bits)?;
        Some(Self { address, prefix_bits })
    }

    /// Whether the address is in the range. An IPv6 range contains no IPv4 address.
    pub fn contains(self, address: IpAddr) -> bool {
        let common_bits = match (self.address, address.to_canonical()) {
            (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            _ => return false,
        };
        self.prefix_bits <= common_bits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subnet_contains_exactly_the_addresses_with_its_prefix() {
        for (text, inside, outside) in [
            ("10.1.2.3/23", "10.1.3.255", "10.1.4.0"),
            ("010.0.0.0/08", "10.0.0.0", "8.0.0.1"),
            ("10.0.0.1/32", "::ffff:10.0.0.1", "10.0.0.0"),
            ("0.0.0.0/0", "255.255.255.255", "::1"),
            ("[2001:db8::]/33", "2001:db8:7fff::1", "2001:db8:8000::"),
            ("::/0", "::1", "127.0.0.1"),
        ] {
            let contains = |it: &str| Subnet::parse(text).unwrap().contains(it.parse().unwrap());
            assert!(contains(inside) && !contains(outside), "{text}");
        }
        for text in ["10.0.0.1", "10.0.0/8", "10.0.0.256/8", "10.0.0.0/33", "::/129", "a/1", "::/"]
        {
            assert_eq!(Subnet::parse(text), None, "{text}");
        }
    }
}
