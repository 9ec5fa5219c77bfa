//! Checks whether a broker responds, using the first request that every Kafka client sends.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// An ApiVersions v0 request with correlation id 7 and no client id: length, API key, version, correlation id, null
/// string.
const API_VERSIONS: [u8; 14] = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 7, 0xff, 0xff];

/// Whether a broker at this address responds to ApiVersions without an error within `timeout`.
pub fn responds_to_api_versions(address: &str, timeout: Duration) -> bool {
    send_api_versions(address, timeout).unwrap_or(false)
}

fn send_api_versions(address: &str, timeout: Duration) -> std::io::Result<bool> {
    let Ok(address) = address.parse::<SocketAddr>() else { return Ok(false) };
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    stream.write_all(&API_VERSIONS)?;
    // Length, correlation id, error code.
    let mut head = [0; 10];
    stream.read_exact(&mut head)?;
    Ok(head[4..8] == [0, 0, 0, 7] && head[8..10] == [0, 0])
}
