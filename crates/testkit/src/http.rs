//! A minimal HTTP client for tests: one request per connection.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, Result};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Sends a request with the body `form`; returns the response's status and body. HTTP/1.0 avoids chunked responses.
///
/// # Errors
/// Fails if the connection fails or the response times out.
pub fn http_exchange(address: &str, method: &str, path: &str, form: &str) -> Result<(u16, String)> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let length = form.len();
    write!(
        stream,
        "{method} {path} HTTP/1.0\r\nHost: {address}\r\nContent-Type: application/x-www-form-urlencoded\r\n\
         Content-Length: {length}\r\n\r\n{form}"
    )?;
    let response = std::io::read_to_string(stream)?;
    let (head, body) =
        response.split_once("\r\n\r\n").context("incomplete HTTP response header")?;
    let status = head.split(' ').nth(1).context("HTTP response has no status code")?.parse()?;
    Ok((status, body.to_owned()))
}

/// The status and body of a GET request.
///
/// # Errors
/// See [`http_exchange`].
pub fn http_get(address: &str, path: &str) -> Result<(u16, String)> {
    http_exchange(address, "GET", path, "")
}
