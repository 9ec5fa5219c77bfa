//! Uses Linux's `/proc` to find the process that listens on a local TCP port or owns a connection.
//!
//! This module opens no connections, and sees only what the current user is permitted to see.

use std::fs;
use std::io;
use std::net::SocketAddrV4;

/// The owner of a listening socket.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PortHolder {
    /// The owner's user id.
    pub user: u32,
    /// The process id and name; `None` if the current user is not permitted to see them.
    pub process: Option<(u32, String)>,
}

/// Finds the owner of the socket that listens on a TCP port, on any local address.
///
/// # Errors
/// `/proc` is not available, as on systems other than Linux.
pub fn port_holder(port: u16) -> io::Result<Option<PortHolder>> {
    let ipv4 = fs::read_to_string("/proc/net/tcp")?;
    // This file is missing on a machine without IPv6.
    let ipv6 = fs::read_to_string("/proc/net/tcp6").unwrap_or_default();
    let found = ipv4.lines().chain(ipv6.lines()).find_map(|line| parse_listener(line, port));
    let holder = |(user, inode)| PortHolder { user, process: socket_owner(inode) };
    Ok(found.map(holder))
}

/// The owner of the local end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionOwner {
    /// The candidate process with this pid.
    Of(u32),
    /// A process that is not one of the candidates.
    Foreign,
    /// The kernel's socket table does not contain the connection: it was closed, or the table changed while it was
    /// read.
    Unlisted,
}

/// Finds which of the given processes owns the local (`near`) end of a TCP connection. The remote (`far`) address is
/// needed too, because connections to different addresses may share a local port.
///
/// # Errors
/// `/proc` is not available, as on systems other than Linux.
pub fn find_connection_owner(
    near: SocketAddrV4,
    far: SocketAddrV4,
    candidates: &[u32],
) -> io::Result<ConnectionOwner> {
    let connections = fs::read_to_string("/proc/net/tcp")?;
    // The kernel prints an address as a number in the machine's byte order.
    let format_address = |address: SocketAddrV4| {
        format!("{:08X}:{:04X}", u32::from(*address.ip()).to_be(), address.port())
    };
    let near = format_address(near);
    let far = format_address(far);

    let inode = connections.lines().find_map(|line| {
        let mut fields = line.split_ascii_whitespace().skip(1);
        let is_match = fields.next()? == near && fields.next()? == far;
        is_match.then(|| fields.nth(6)?.parse().ok()).flatten()
    });
    let Some(inode) = inode else { return Ok(ConnectionOwner::Unlisted) };

    let holder = candidates.iter().copied().find(|pid| has_socket(*pid, inode));
    Ok(holder.map_or(ConnectionOwner::Foreign, ConnectionOwner::Of))
}

/// Parses the user id and inode from a line of `/proc/net/tcp`, if it describes a socket that listens on this port.
fn parse_listener(line: &str, port: u16) -> Option<(u32, u64)> {
    let fields: Vec<&str> = line.split_ascii_whitespace().collect();
    let (_, local_port) = fields.get(1)?.rsplit_once(':')?;
    let is_match = *fields.get(3)? == LISTEN && u16::from_str_radix(local_port, 16) == Ok(port);
    is_match.then_some((fields.get(7)?.parse().ok()?, fields.get(9)?.parse().ok()?))
}

/// The state code of a listening socket in the kernel's socket table.
const LISTEN: &str = "0A";

/// Whether a process has this socket open, as far as the current user can see.
fn has_socket(pid: u32, inode: u64) -> bool {
    let socket_link = format!("socket:[{inode}]");
    let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    files
        .map(|file| fs::read_link(file.path()))
        .any(|link| link.is_ok_and(|link| link.as_os_str() == socket_link.as_str()))
}

fn socket_owner(inode: u64) -> Option<(u32, String)> {
    let processes = fs::read_dir("/proc").ok()?.flatten();
    let mut pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let pid = pids.find(|pid| has_socket(*pid, inode))?;
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    Some((pid, name.trim_end().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_process_listening_on_a_port() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            // On a machine without IPv6 this case is skipped.
            let Ok(listener) = std::net::TcpListener::bind(address) else { continue };
            let port = listener.local_addr().unwrap().port();
            let holder = port_holder(port).unwrap().unwrap();
            assert_eq!(holder.process.unwrap().0, std::process::id(), "{address}");
            drop(listener);
            assert_eq!(port_holder(port).unwrap(), None, "{address}");
        }
    }

    #[test]
    fn finds_the_process_owning_a_connection() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let near = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let v4 = |address| match address {
            std::net::SocketAddr::V4(address) => address,
            other => panic!("{other}"),
        };
        let (from, to) = (v4(near.local_addr().unwrap()), v4(near.peer_addr().unwrap()));
        let own_pid = std::process::id();
        assert_eq!(
            find_connection_owner(from, to, &[1, own_pid]).unwrap(),
            ConnectionOwner::Of(own_pid)
        );
        assert_eq!(find_connection_owner(from, to, &[]).unwrap(), ConnectionOwner::Foreign);
        // Another connection may have the same local port, to another address.
        let elsewhere = SocketAddrV4::new(*to.ip(), 1);
        assert_eq!(
            find_connection_owner(from, elsewhere, &[own_pid]).unwrap(),
            ConnectionOwner::Unlisted
        );
    }

    #[test]
    fn only_listening_sockets_match() {
        let line = |state| {
            format!(
                "  0: 0100007F:2384 00000000:0000 {state} 00000000:00000000 00:00000000 00000000  1000        0 4711 1 0 100 0 0 10 0"
            )
        };
        assert_eq!(parse_listener(&line("0A"), 0x2384), Some((1000, 4711)));
        assert_eq!(parse_listener(&line("01"), 0x2384), None);
        assert_eq!(parse_listener(&line("0A"), 0x2385), None);
        assert_eq!(parse_listener("  sl  local_address rem_address   st tx_queue", 0x2384), None);
    }
}
