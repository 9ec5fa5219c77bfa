//! Reads and writes the HTTP headers that the registry acts on.

use std::fmt::Write as _;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::http::uri::Authority;

use crate::Credentials;

pub(super) const CONTENT_TYPE: &str = "application/vnd.schemaregistry.v1+json";
const OTHER_CONTENT_TYPES: [&str; 3] =
    ["application/vnd.schemaregistry+json", "application/json", "application/octet-stream"];

/// Clients limit the size of all headers to as little as 8 KiB.
const WARNING_BYTES_MAX: usize = 4096;

pub(super) fn credentials(headers: &HeaderMap) -> Credentials {
    let value = text(headers, header::AUTHORIZATION).unwrap_or_default();
    let (scheme, content) = value.trim().split_once(' ').unwrap_or_default();

    if scheme.eq_ignore_ascii_case("bearer") {
        return Credentials::Token(content.trim().into());
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return Credentials::None;
    }

    let decoded = STANDARD.decode(content.trim()).ok().and_then(|it| String::from_utf8(it).ok());
    match decoded.as_deref().and_then(|it| it.split_once(':')) {
        Some((user, password)) => {
            Credentials::Password { user: user.to_owned(), password: password.into() }
        }
        None => Credentials::None,
    }
}

/// Whether a body with these headers is accepted. A web page on another site cannot send these content types, but it
/// can send none.
pub(super) fn has_accepted_content_type(headers: &HeaderMap) -> bool {
    let Some(value) = text(headers, header::CONTENT_TYPE) else {
        return !headers.contains_key(header::CONTENT_TYPE)
            && !headers.contains_key(header::ORIGIN);
    };

    let media_type = value.split(';').next().unwrap_or_default().trim();
    let mut accepted = OTHER_CONTENT_TYPES.iter().chain([&CONTENT_TYPE]);
    accepted.any(|it| it.eq_ignore_ascii_case(media_type))
}

/// Whether a request has no host name, or is for `localhost`, an IP address or one of `known`. By DNS rebinding, a web
/// page can reach a loopback address under its own name.
pub(super) fn has_known_host(headers: &HeaderMap, known: &[String]) -> bool {
    let Some(authority) = text(headers, header::HOST).and_then(|it| it.parse::<Authority>().ok())
    else {
        return !headers.contains_key(header::HOST);
    };
    let host = authority.host().trim_matches(['[', ']']);

    host.parse::<IpAddr>().is_ok()
        || host.eq_ignore_ascii_case("localhost")
        || known.iter().any(|name| name.eq_ignore_ascii_case(host))
}

/// Adds each warning as a JSON string in ASCII, as far as they fit. A field in the body would break Java clients.
pub(super) fn add_warnings(headers: &mut HeaderMap, warnings: &[String]) {
    let mut bytes = 0;

    for (index, warning) in warnings.iter().enumerate() {
        let mut encoded = encode_warning(warning);
        bytes += encoded.len();

        let is_last = bytes > WARNING_BYTES_MAX;
        if is_last {
            encoded = encode_warning(&format!("{} more warnings", warnings.len() - index));
        }
        if let Ok(value) = HeaderValue::try_from(encoded) {
            headers.append("ottla-warning", value);
        }
        if is_last {
            return;
        }
    }
}

fn encode_warning(warning: &str) -> String {
    let mut encoded = String::new();

    for unit in serde_json::Value::from(warning).to_string().encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ b' '..=b'~') => encoded.push(char::from(byte)),
            // Writing to a string cannot fail.
            _ => drop(write!(encoded, "\\u{unit:04x}")),
        }
    }
    encoded
}

fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(lines: &[&'static str]) -> HeaderMap {
        let pairs = lines.iter().filter_map(|line| line.split_once(": "));
        pairs.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn password_may_contain_colons() {
        let expected = Credentials::Password { user: "a".to_owned(), password: "b:c".into() };
        assert_eq!(credentials(&parse(&["authorization: basic  YTpiOmM="])), expected);

        for malformed in
            ["authorization: Basic YQ==", "authorization: Basic ?", "authorization: Bearer"]
        {
            assert_eq!(credentials(&parse(&[malformed])), Credentials::None);
        }
    }

    #[test]
    fn web_pages_cannot_write_or_rebind() {
        for (lines, is_accepted) in [
            (&["content-type: Application/JSON; charset=utf-8"][..], true),
            (&[], true),
            (&["origin: https://example.com"], false),
            (&["content-type: text/plain; application/json"], false),
        ] {
            assert_eq!(has_accepted_content_type(&parse(lines)), is_accepted, "{lines:?}");
        }

        for (line, is_known) in [
            ("host: example.com:8081", false),
            ("host: a b", false),
            ("host: [::1]:8081", true),
            ("host: LOCALHOST", true),
            ("host: own:8081", true),
            ("accept: */*", true),
        ] {
            assert_eq!(has_known_host(&parse(&[line]), &["own".to_owned()]), is_known, "{line}");
        }
    }

    #[test]
    fn warnings_are_ascii_and_bounded() {
        let warning = "größe \"x\"\r\n\u{7f}🙂".to_owned();
        let mut headers = HeaderMap::new();
        add_warnings(&mut headers, &[warning.clone(), "x".repeat(5000), "y".to_owned()]);

        let values = headers.get_all("ottla-warning").iter().map(|it| it.to_str().unwrap());
        let decoded = Vec::from_iter(values.map(|it| serde_json::from_str::<String>(it).unwrap()));
        assert_eq!(decoded, [warning, "2 more warnings".to_owned()]);
    }
}
