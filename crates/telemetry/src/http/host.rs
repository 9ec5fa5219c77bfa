//! Protects a listener on loopback without authentication from DNS rebinding, by which a web page in a browser on this
//! machine could read it under the page's own host name.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

/// Middleware that rejects requests under other host names than `localhost`, an IP address and those in `allowed`.
pub(super) async fn check_host(
    State(allowed): State<Arc<[String]>>,
    request: Request,
    next: Next,
) -> Response {
    if is_accepted(&allowed, &request) {
        return next.run(request).await;
    }

    let text = "this route is not served under that host name; add it to ottla.console.allowed.hosts, or set \
        ottla.http.token.file\n";
    (StatusCode::FORBIDDEN, text).into_response()
}

fn is_accepted(allowed: &[String], request: &Request) -> bool {
    let text = |name| request.headers().get(name).and_then(|value| value.to_str().ok());

    // Monitoring systems scrape through proxies that pass on any name. Browsers always send a name and this prefix.
    let is_scrape =
        ["/metrics", "/jolokia"].iter().any(|route| request.uri().path().starts_with(route));
    let is_browser = text(header::USER_AGENT).is_some_and(|agent| agent.starts_with("Mozilla/"));
    if (is_scrape && !is_browser) || !request.headers().contains_key(header::HOST) {
        return true;
    }

    let Some(authority) = text(header::HOST).and_then(|host| host.parse::<Authority>().ok()) else {
        return false;
    };
    let host = authority.host().trim_matches(['[', ']']);

    host.parse::<IpAddr>().is_ok()
        || host.eq_ignore_ascii_case("localhost")
        || allowed.iter().any(|name| name.eq_ignore_ascii_case(host))
}
