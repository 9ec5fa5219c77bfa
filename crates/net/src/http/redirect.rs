//! Follows the redirects of a GET request.

#[cfg(feature = "tls")]
use std::sync::Arc;

use bytes::Bytes;
use hyper::Request;

use super::{Endpoint, FetchError, Location};

/// The same limit as in Java's `HttpURLConnection`.
const REQUESTS_MAX: usize = 20;

impl Endpoint {
    /// Like [`Self::get`], but follows redirects, for at most 20 requests. The timeouts apply to each request.
    ///
    /// As in Java, a redirect cannot change the scheme. Only the endpoint's own host and port get its client
    /// certificate.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub async fn get_following_redirects(&self) -> Result<Bytes, FetchError> {
        if self.is_file() {
            return self.get().await;
        }

        let mut current = self.clone();
        for _ in 0..REQUESTS_MAX {
            let request = Request::get(current.path());
            let (response, target) = current.exchange(request, Bytes::new()).await?;
            if !matches!(response.status, 300..=303 | 307 | 308) {
                return response.into_document();
            }

            let location = target
                .ok_or("the response has no valid Location header")
                .and_then(|target| current.location.resolve(&target))
                .map_err(|reason| FetchError::Redirect(format!("{current}: {reason}")))?;
            current = self.redirected_to(location).await?;
        }

        Err(FetchError::Redirect(format!("still redirected after {REQUESTS_MAX} requests")))
    }

    #[cfg_attr(not(feature = "tls"), expect(clippy::unused_async, reason = "only TLS reads files"))]
    async fn redirected_to(&self, location: Location) -> Result<Self, FetchError> {
        let target = Self { location, ..self.clone() };
        if self.location.has_same_server(&target.location) {
            return Ok(target);
        }

        if target.is_remote_plaintext() && !self.is_remote_plaintext() {
            tracing::warn!(from = %self, to = %target, "following a redirect to another host without TLS");
        }

        #[cfg(feature = "tls")]
        if let Some(tls) = self.tls.clone() {
            let anonymous = tokio::task::spawn_blocking(move || tls.without_key_store()).await;
            let anonymous = anonymous
                .map_err(|error| FetchError::Redirect(error.to_string()))?
                .map_err(|error| FetchError::Redirect(ottla_types::format_with_causes(&error)))?;
            return Ok(Self { tls: Some(Arc::new(anonymous)), ..target });
        }

        Ok(target)
    }
}

impl Location {
    /// Resolves the value of a `Location` header (RFC 3986, section 5.2). Errors omit it, as its query may be secret.
    fn resolve(&self, reference: &str) -> Result<Self, &'static str> {
        let Self::Http { is_encrypted, authority, path, .. } = self else {
            return Err("a file cannot redirect");
        };
        let scheme = if *is_encrypted { "https" } else { "http" };
        let reference = reference.split('#').next().unwrap_or_default();
        let first_segment = reference.split(['/', '?']).next().unwrap_or_default();

        if let Some((target_scheme, _)) = first_segment.split_once(':') {
            if !target_scheme.eq_ignore_ascii_case(scheme) {
                return Err("the target has another scheme; configure the final URL instead");
            }
            return Self::http(reference);
        }
        if reference.starts_with("//") {
            return Self::http(&format!("{scheme}:{reference}"));
        }

        Self::http(&format!("{scheme}://{authority}{}", resolve_path(path, reference)))
    }

    fn has_same_server(&self, other: &Self) -> bool {
        matches!(
            (self, other),
            (Self::Http { host, port, .. }, Self::Http { host: other_host, port: other_port, .. })
                if host.eq_ignore_ascii_case(other_host) && port == other_port
        )
    }
}

/// Both arguments and the result may have a query.
fn resolve_path(base: &str, reference: &str) -> String {
    let base = base.split('?').next().unwrap_or_default();
    let (path, query) = reference.split_at(reference.find('?').unwrap_or(reference.len()));
    if path.is_empty() {
        return format!("{base}{query}");
    }

    let merged = if path.starts_with('/') {
        path.to_owned()
    } else {
        format!("{}/{path}", base.rsplit_once('/').map_or("", |(directory, _)| directory))
    };

    let mut segments = Vec::new();
    for segment in merged.split('/').skip(1) {
        if segment == ".." {
            segments.pop();
        } else if segment != "." {
            segments.push(segment);
        }
    }
    if merged.ends_with("/.") || merged.ends_with("/..") {
        segments.push("");
    }

    format!("/{}{query}", segments.join("/"))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn references_are_resolved_against_the_current_url() {
        let base = Location::http("https://login:81/a/b/keys?v=1/2").unwrap();

        for (reference, expected) in [
            ("HTTPS://user:hush@other/k?x#f", "https://other/k?x"),
            ("//other:82/k", "https://other:82/k"),
            ("/k?next=http://x/../y", "https://login:81/k?next=http://x/../y"),
            ("keys/", "https://login:81/a/b/keys/"),
            ("./../k:1", "https://login:81/a/k:1"),
            ("../../../k", "https://login:81/k"),
            ("..", "https://login:81/a/"),
            ("?v=2", "https://login:81/a/b/keys?v=2"),
        ] {
            assert_eq!(base.resolve(reference), Location::http(expected), "{reference}");
        }
        for reference in ["http://login:81/k", "file:///keys.json", "https:", "//", "/a b"] {
            assert!(base.resolve(reference).is_err(), "{reference}");
        }
    }

    /// Fetches `/0` from a server that sends `heads[n]` for `/n`. Returns the result and the number of requests.
    async fn fetch(heads: &[&str]) -> (Result<Bytes, String>, usize) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/0", listener.local_addr().unwrap());
        let endpoint = Endpoint::parse(&url).unwrap();

        let mut requests = 0;
        let serve = async {
            while requests <= REQUESTS_MAX {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let mut request = String::new();
                while !request.ends_with("\r\n\r\n") {
                    assert_ne!(stream.read_line(&mut request).await.unwrap(), 0);
                }
                requests += 1;

                let head =
                    heads[request.split([' ', '/']).nth(2).unwrap().parse::<usize>().unwrap()];
                let response = format!("HTTP/1.1 {head}\r\ncontent-length: 4\r\n\r\nkeys");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        };

        let result = tokio::select! {
            result = endpoint.get_following_redirects() => result.map_err(|error| error.to_string()),
            () = serve => panic!("too many requests"),
        };
        (result, requests)
    }

    #[tokio::test]
    async fn redirects_are_followed_to_the_document() {
        for status in [300, 301, 302, 303, 307, 308] {
            let first = format!("{status} Moved\r\nLocation: /1");
            let fetched = fetch(&[&first, "302 Found\r\nlocation: 2", "200 OK"]).await;

            assert_eq!(fetched, (Ok("keys".into()), 3), "{status}");
        }
    }

    #[tokio::test]
    async fn endless_or_invalid_redirect_is_an_error() {
        for (head, expected, expected_requests) in [
            ("302 Found\r\nlocation: /0", "still redirected", REQUESTS_MAX),
            ("302 Found", "no valid Location header", 1),
            ("302 Found\r\nlocation: file:///keys?hush", "another scheme", 1),
            ("305 Use Proxy\r\nlocation: /0", "status 305", 1),
        ] {
            let (result, requests) = fetch(&[head]).await;
            let error = result.unwrap_err();

            assert!(error.contains(expected) && !error.contains("hush"), "{error}");
            assert_eq!(requests, expected_requests, "{error}");
        }
    }

    #[cfg(feature = "tls")]
    #[tokio::test]
    async fn only_the_original_server_gets_the_client_certificate() {
        use ottla_tls::{ClientTls, TlsSettings};

        let stores = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../tls/tests/stores");
        let mut settings = TlsSettings::default();
        settings.key_store = Some(stores.join("client.p12"));
        settings.key_store_password = Some("secret".into());
        settings.trust_store = Some(stores.join("trust.jks"));
        settings.trust_store_password = Some("secret".into());

        let mut endpoint = Endpoint::parse("https://login/keys").unwrap();
        endpoint.tls = Some(Arc::new(ClientTls::client(settings).unwrap()));

        for (url, has_certificate) in [
            ("https://LOGIN:443/k", true),
            ("https://login:444/k", false),
            ("https://other/k", false),
        ] {
            let target = endpoint.redirected_to(Location::http(url).unwrap()).await.unwrap();

            assert_eq!(target.tls.unwrap().certificate().is_some(), has_certificate, "{url}");
        }
    }
}
