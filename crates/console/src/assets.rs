//! The built front end, compiled into the binary.

use std::io::Write as _;
use std::sync::OnceLock;

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use flate2::write::GzEncoder;
use sha2::{Digest, Sha256};

pub(crate) struct Asset {
    content_type: &'static str,
    bytes: &'static [u8],
    /// The entity tag and the gzip form, computed on first use.
    prepared: OnceLock<(String, Option<Bytes>)>,
}

static PAGE: Asset = Asset::new("text/html; charset=utf-8", include_bytes!("../assets/index.html"));
static SCRIPT: Asset =
    Asset::new("text/javascript; charset=utf-8", include_bytes!("../assets/console.js"));
static STYLES: Asset =
    Asset::new("text/css; charset=utf-8", include_bytes!("../assets/console.css"));
static ICON: Asset = Asset::new("image/svg+xml", include_bytes!("../assets/icon.svg"));

/// The asset at a path below `/console/`. Every view is the same page, whose script reads the URL.
pub(crate) fn find(path: &str) -> Option<&'static Asset> {
    match path {
        "console.js" => Some(&SCRIPT),
        "console.css" => Some(&STYLES),
        "icon.svg" => Some(&ICON),
        _ => (!path.contains(['/', '.'])).then_some(&PAGE),
    }
}

impl Asset {
    const fn new(content_type: &'static str, bytes: &'static [u8]) -> Self {
        Self { content_type, bytes, prepared: OnceLock::new() }
    }

    fn prepared(&self) -> &(String, Option<Bytes>) {
        self.prepared.get_or_init(|| {
            let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
            let compressed = encoder.write_all(self.bytes).and_then(|()| encoder.finish());
            let tag = format!("W/\"{}\"", URL_SAFE_NO_PAD.encode(Sha256::digest(self.bytes)));
            (tag, compressed.ok().map(Bytes::from))
        })
    }

    /// Browsers revalidate on every load, so an upgrade takes effect at once.
    pub(crate) fn response(&self, request: &HeaderMap) -> Response {
        let (tag, compressed) = self.prepared();
        let text = |name| request.get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
        let headers = [
            (header::CONTENT_TYPE, self.content_type),
            (header::CACHE_CONTROL, "no-cache"),
            (header::VARY, "Accept-Encoding"),
            (header::ETAG, tag.as_str()),
        ];

        if text(header::IF_NONE_MATCH) == tag {
            return (StatusCode::NOT_MODIFIED, headers).into_response();
        }

        let accepts_gzip = text(header::ACCEPT_ENCODING).split(',').any(|it| it.trim() == "gzip");
        match compressed.clone() {
            Some(body) if accepts_gzip => {
                (headers, [(header::CONTENT_ENCODING, "gzip")], body).into_response()
            }
            _ => (headers, self.bytes).into_response(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_assets_are_at_most_150_kb_as_served() {
        let served =
            [&PAGE, &SCRIPT, &STYLES, &ICON].map(|it| it.prepared().1.as_ref().unwrap().len());
        assert!(served.iter().sum::<usize>() <= 150_000, "{served:?}");
    }
}
