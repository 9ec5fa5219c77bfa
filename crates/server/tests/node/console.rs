//! The web console's API in a real node. The browser tests cover its page.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(90);

/// Sends a request, given as its method, path and any header lines. Returns the response's head and body.
fn send(
    http: &str,
    (method, path): (&str, &str),
    headers: &str,
    body: &str,
) -> Result<(String, String)> {
    let host = if headers.contains("Host:") { String::new() } else { format!("Host: {http}\r\n") };
    let length = body.len();

    let mut stream = TcpStream::connect(http)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let request = format!(
        "{method} {path} HTTP/1.1\r\n{host}{headers}X-Ottla-Console: 1\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes())?;

    let response = std::io::read_to_string(stream)?;
    let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
    Ok((head.to_owned(), body.to_owned()))
}

/// Calls the API as the page does. A status other than 200 is an error.
pub(crate) fn call(http: &str, name: &str, body: &Value) -> Result<Value> {
    call_with_headers(http, name, "", body)
}

/// Signs in with SASL/PLAIN, and returns the header line with the session's cookie.
pub(crate) fn sign_in(http: &str, user: &str, password: &str) -> Result<String> {
    let credentials = json!({"user": user, "password": password, "mechanism": "PLAIN"});
    let (head, body) = send(http, ("POST", "/console/api/sign-in"), "", &credentials.to_string())?;

    let cookie = head.lines().find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
    Ok(format!("Cookie: {}\r\n", cookie.context(body)?))
}

pub(crate) fn call_with_headers(
    http: &str,
    name: &str,
    headers: &str,
    body: &Value,
) -> Result<Value> {
    let (head, body) =
        send(http, ("POST", &format!("/console/api/{name}")), headers, &body.to_string())?;

    ensure!(
        head.starts_with("HTTP/1.1 200"),
        "{}: {body}",
        head.lines().next().unwrap_or_default()
    );
    Ok(serde_json::from_str(&body)?)
}
