//! Canonical hostnames, from reverse lookups.

#![allow(
    unsafe_code,
    reason = "neither std nor rustix has a reverse lookup; the call has a SAFETY comment"
)]

use std::io;
use std::net::{IpAddr, ToSocketAddrs as _};

/// The name that a reverse lookup gives for the address of this machine's hostname, as in Java's
/// `InetAddress.getCanonicalHostName`. If there is none that resolves to that address, returns the address itself.
/// Without an IPv4 address, and on systems other than Linux, returns the hostname. May block on DNS.
///
/// # Errors
/// The hostname does not resolve.
pub fn canonical_host_name() -> io::Result<String> {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    Ok(match resolve(&host)?.into_iter().find(IpAddr::is_ipv4) {
        Some(address) if cfg!(target_os = "linux") => {
            confirmed_host_name(address).unwrap_or_else(|| address.to_string())
        }
        _ => host,
    })
}

/// The name that a reverse lookup gives for `address`, if that name also resolves to it. May block on DNS.
pub(crate) fn confirmed_host_name(address: IpAddr) -> Option<String> {
    reverse_lookup(address).filter(|name| resolve(name).is_ok_and(|all| all.contains(&address)))
}

pub(crate) fn resolve(host: &str) -> io::Result<Vec<IpAddr>> {
    Ok((host, 0).to_socket_addrs()?.map(|address| address.ip()).collect())
}

#[cfg(not(target_os = "linux"))]
fn reverse_lookup(_: IpAddr) -> Option<String> {
    None
}

#[cfg(target_os = "linux")]
fn reverse_lookup(address: IpAddr) -> Option<String> {
    match address {
        IpAddr::V4(address) => socket_host_name(&libc::sockaddr_in {
            sin_family: libc::AF_INET.try_into().ok()?,
            sin_port: 0,
            sin_addr: libc::in_addr { s_addr: address.to_bits().to_be() },
            sin_zero: [0; 8],
        }),
        IpAddr::V6(address) => socket_host_name(&libc::sockaddr_in6 {
            sin6_family: libc::AF_INET6.try_into().ok()?,
            sin6_port: 0,
            sin6_flowinfo: 0,
            sin6_addr: libc::in6_addr { s6_addr: address.octets() },
            sin6_scope_id: 0,
        }),
    }
}

/// `socket` is a `sockaddr_in` or a `sockaddr_in6`.
#[cfg(target_os = "linux")]
fn socket_host_name<T>(socket: &T) -> Option<String> {
    /// `NI_MAXHOST`.
    const NAME_BYTES: usize = 1025;
    let mut name = [0_u8; NAME_BYTES];
    let socket_len = size_of_val(socket).try_into().ok()?;
    let name_len = name.len().try_into().ok()?;

    // SAFETY: both pointers refer to live values of the given lengths, and the service buffer may be null.
    let result = unsafe {
        libc::getnameinfo(
            std::ptr::from_ref(socket).cast(),
            socket_len,
            name.as_mut_ptr().cast(),
            name_len,
            std::ptr::null_mut(),
            0,
            libc::NI_NAMEREQD,
        )
    };

    if result != 0 {
        return None;
    }

    let name = std::ffi::CStr::from_bytes_until_nul(&name).ok()?;
    name.to_str().ok().map(str::to_owned)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::Ipv4Addr;

    #[test]
    fn reverse_lookup_of_loopback_gives_a_name_that_resolves_to_it() {
        let name = super::reverse_lookup(Ipv4Addr::LOCALHOST.into()).unwrap();
        assert!(name.parse::<Ipv4Addr>().is_err(), "{name}");
        assert!(super::resolve(&name).unwrap().contains(&Ipv4Addr::LOCALHOST.into()));
    }
}
