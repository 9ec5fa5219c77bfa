//! ACL hosts in CIDR notation.

use std::net::{IpAddr, Ipv6Addr};

/// A range of IPv4 or IPv6 addresses, such as `10.0.0.0/8`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subnet {
    address: IpAddr,
    prefix_bits: u32,
}

impl Subnet {
    /// Parses CIDR notation. It accepts the same spellings as Kafka, so that an ACL applies to the same clients on
    /// every broker of a mixed cluster.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, prefix) = text.split_once('/')?;
        let (address, prefix_bits, bits) = if address.contains(':') {
            (parse_ipv6(address)?.into(), prefix.parse::<i32>().ok()?.try_into().ok()?, 128)
        } else {
            let octets: Option<Vec<u8>> =
                address.split('.').map(|it| parse_digits(it, 3)).collect();
            (<[u8; 4]>::try_from(octets?).ok()?.into(), parse_digits(prefix, 2)?.into(), 32)
        };
        (prefix_bits <= bits).then_some(Self { address, prefix_bits })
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

fn parse_digits(text: &str, digits_max: usize) -> Option<u8> {
    let is_valid = text.len() <= digits_max && text.bytes().all(|it| it.is_ascii_digit());
    if is_valid { text.parse().ok() } else { None }
}

/// Like Java, accepts brackets, a zone id and leading zeros. Rejects an IPv4-mapped address: clients are matched by
/// their IPv4 address, so such a subnet would never apply.
fn parse_ipv6(text: &str) -> Option<Ipv6Addr> {
    let text = text.strip_prefix('[').map_or(Some(text), |rest| rest.strip_suffix(']'))?;
    let text = match text.split_once('%') {
        Some((_, "")) => return None,
        Some((address, _zone)) => address,
        None => text,
    };
    let without_zeros = |mut part: &str| {
        while let Some(rest) = part.strip_prefix('0')
            && rest.starts_with(|it: char| it.is_ascii_hexdigit())
        {
            part = rest;
        }
        part.to_owned()
    };
    let text: String = text.split_inclusive([':', '.']).map(without_zeros).collect();
    text.parse::<Ipv6Addr>().ok().filter(|it| it.to_ipv4_mapped().is_none())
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
            ("::/-0", "::1", "127.0.0.1"),
            ("02001:db8::/+32", "2001:db8::1", "2001:db9::"),
            ("2001:db8::01.2.3.0/0120", "2001:db8::102:3ff", "2001:db8::102:400"),
            ("fe80::%1/64", "fe80::1", "fe81::"),
        ] {
            let contains = |it: &str| Subnet::parse(text).unwrap().contains(it.parse().unwrap());
            assert!(contains(inside) && !contains(outside), "{text}");
        }
    }

    /// Kafka 4.4.0 rejects all of these.
    #[test]
    fn invalid_notation_is_rejected() {
        let invalid = "10.0.0.1 10.0.0/8 10.0.0.256/8 10.0.0.0/33 +10.0.0.0/8 10.0.0.0/+8 0010.0.0.0/8 10.0.0.0/008 \
             a/1 ::/ ::/129 ::/-1 ::ffff:10.0.0.0/104 [[2001:db8::]]/32 [2001:db8::/32 fe80::%/64";
        for text in invalid.split(' ') {
            assert_eq!(Subnet::parse(text), None, "{text}");
        }
    }
}
