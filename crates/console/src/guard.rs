//! Checks where a request comes from, against DNS rebinding, cross-site requests and unintended proxies.

use std::net::{IpAddr, SocketAddr};

use axum::extract::ConnectInfo;
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{Version, header};
use ottla_config::ConsoleMode;

use crate::Settings;

/// Where the browser is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BrowserLocation {
    /// On this machine, or at the end of a tunnel to it.
    Local,
    /// Possibly on another machine.
    Remote,
}

/// Browsers send this header to another origin only after a CORS preflight, which the console never allows.
pub(crate) const API_HEADER: &str = "x-ottla-console";

const PROXY_HEADERS: [&str; 6] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];

/// Accepts a request only under a host name that an attacker's DNS cannot control.
pub(crate) fn check_host(settings: &Settings, request: &Parts) -> Result<BrowserLocation, String> {
    let authority = host_header(request).ok_or("the request has no valid Host header")?;
    let host = authority.host().trim_start_matches('[').trim_end_matches(']');
    let address = host.parse::<IpAddr>().ok();
    let is_localhost = host.eq_ignore_ascii_case("localhost");

    // By default nginx adds no header, but it uses HTTP/1.0, which no browser does.
    let is_proxied = request.version < Version::HTTP_11
        || PROXY_HEADERS.iter().any(|name| request.headers.contains_key(*name));
    let names_loopback = is_localhost || address.is_some_and(|it| it.is_loopback());
    if settings.is_loopback && names_loopback && !is_proxied {
        return Ok(BrowserLocation::Local);
    }

    if settings.mode == ConsoleMode::Local {
        return Err("by default, the console serves only browsers that open localhost directly; for a proxy or \
                    another host name, set ottla.console.mode to read-only or read-write"
            .to_owned());
    }

    let is_allowed = settings.allowed_hosts.iter().any(|it| it.eq_ignore_ascii_case(host));
    if is_localhost || address.is_some() || is_allowed {
        return Ok(BrowserLocation::Remote);
    }
    Err(format!(
        "the console is not served under the host name {host}; add it to ottla.console.allowed.hosts or, for \
         `ottla console`, --allowed-host"
    ))
}

/// Accepts an API request only from the console's own page, or from a program other than a browser.
pub(crate) fn check_origin(request: &Parts) -> Result<(), String> {
    let headers = &request.headers;
    let is_own = |origin: &str| {
        let authority = origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"));
        authority.zip(host_header(request)).is_some_and(|(origin, host)| host == origin)
    };
    if headers.get(header::ORIGIN).is_some_and(|origin| !origin.to_str().is_ok_and(is_own)) {
        return Err(
            "the request's Origin differs from its Host; a proxy must pass the Host header on"
                .to_owned(),
        );
    }
    if headers.get("sec-fetch-site").is_some_and(|site| site != "same-origin") {
        return Err("the request comes from another site".to_owned());
    }
    match headers.contains_key(API_HEADER) {
        true => Ok(()),
        false => Err(format!("the request has no {API_HEADER} header")),
    }
}

/// The address of the browser, or of a proxy in front of the console.
pub(crate) fn peer_address(request: &Parts) -> Option<SocketAddr> {
    request.extensions.get::<ConnectInfo<SocketAddr>>().map(|info| info.0)
}

pub(crate) fn host_header(request: &Parts) -> Option<Authority> {
    let mut values = request.headers.get_all(header::HOST).iter();
    let value = values.next()?;
    if values.next().is_some() {
        return None;
    }

    let text = value.to_str().ok()?;
    if text.contains('@') {
        return None;
    }
    text.parse().ok()
}

#[cfg(test)]
mod tests {
    use axum::http::Request;
    use ottla_client::ClientOptions;

    use super::BrowserLocation::{Local, Remote};
    use super::*;

    struct NoCluster;

    impl crate::ClusterAccess for NoCluster {
        fn listeners(&self) -> Result<Vec<(ClientOptions, Vec<String>)>, String> {
            Err("no cluster".to_owned())
        }

        fn requires_sign_in(&self) -> bool {
            false
        }

        fn has_host_acls(&self) -> bool {
            false
        }
    }

    fn settings(mode: ConsoleMode, is_loopback: bool) -> Settings {
        Settings {
            mode,
            allowed_hosts: vec!["Kafka.example".to_owned()],
            is_loopback,
            is_in_broker: false,
            is_encrypted: false,
            access_code: None,
            cluster_name: None,
            schema_registry: None,
            cluster: Box::new(NoCluster),
        }
    }

    fn request(headers: &str) -> Parts {
        let headers = headers.split('|').filter_map(|line| line.split_once(' '));
        let builder =
            headers.fold(Request::builder(), |all, (name, value)| all.header(name, value));
        builder.body(()).unwrap().into_parts().0
    }

    #[test]
    fn only_trusted_host_names_are_served() {
        // The result by default, with an explicit mode, and with an explicit mode on an exposed listener.
        for (headers, expected) in [
            ("host localhost:9404", [Some(Local), Some(Local), Some(Remote)]),
            ("host 127.0.0.1:9404", [Some(Local), Some(Local), Some(Remote)]),
            ("host [::1]:9404", [Some(Local), Some(Local), Some(Remote)]),
            ("host 192.0.2.7:9404", [None, Some(Remote), Some(Remote)]),
            ("host kafka.example", [None, Some(Remote), Some(Remote)]),
            ("host localhost|x-forwarded-for 192.0.2.7", [None, Some(Remote), Some(Remote)]),
            ("host rebound.example:9404", [None; 3]),
            ("host localhost.rebound.example", [None; 3]),
            ("host 127.0.0.1.rebound.example", [None; 3]),
            ("host rebound.example@localhost", [None; 3]),
            ("host localhost|host rebound.example", [None; 3]),
            ("", [None; 3]),
        ] {
            let all = [
                (ConsoleMode::Local, true),
                (ConsoleMode::ReadOnly, true),
                (ConsoleMode::ReadWrite, false),
            ];
            let found = all.map(|(mode, is_loopback)| {
                check_host(&settings(mode, is_loopback), &request(headers)).ok()
            });
            assert_eq!(found, expected, "{headers}");
        }
        let mut through_nginx = request("host 127.0.0.1:9404");
        through_nginx.version = Version::HTTP_10;
        assert!(check_host(&settings(ConsoleMode::Local, true), &through_nginx).is_err());
    }

    #[test]
    fn api_requests_from_other_origins_are_rejected() {
        for (headers, is_accepted) in [
            ("x-ottla-console 1", true),
            ("x-ottla-console 1|origin http://localhost:9404|sec-fetch-site same-origin", true),
            ("origin http://localhost:9404", false),
            ("x-ottla-console 1|origin http://localhost:3000", false),
            ("x-ottla-console 1|origin http://localhost:9404.other.example", false),
            ("x-ottla-console 1|origin null", false),
            ("x-ottla-console 1|sec-fetch-site same-site", false),
        ] {
            let request = request(&format!("host localhost:9404|{headers}"));
            assert_eq!(check_origin(&request).is_ok(), is_accepted, "{headers}");
        }
    }
}
