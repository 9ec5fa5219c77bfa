//! Resolves URI references as RFC 3986 does. A URI here is only a name: nothing is fetched.

use super::parser::read_hex;

/// The parts of a URI without a fragment, each with its delimiter.
struct Parts<'u> {
    scheme: &'u str,
    authority: &'u str,
    path: &'u str,
    query: &'u str,
}

/// Splits at `#`. The fragment may be empty.
pub(super) fn split_fragment(uri: &str) -> (&str, &str) {
    uri.split_once('#').unwrap_or((uri, ""))
}

/// Resolves `reference` against the absolute URI `base`. Neither has a fragment.
pub(super) fn resolve(base: &str, reference: &str) -> String {
    let base = split(base);
    let mut target = split(reference);
    let mut directory = "";

    if target.scheme.is_empty() {
        target.scheme = base.scheme;

        if target.authority.is_empty() {
            target.authority = base.authority;

            if target.path.is_empty() {
                target.path = base.path;
                target.query = if target.query.is_empty() { base.query } else { target.query };
            } else if !target.path.starts_with('/') {
                directory = base.directory();
            }
        }
    }

    let path = remove_dot_segments(&[directory, target.path].concat());
    [target.scheme, target.authority, &path, target.query].concat()
}

fn split(uri: &str) -> Parts<'_> {
    let (rest, query) = uri.split_at(uri.find('?').unwrap_or(uri.len()));

    let first_segment = rest.split('/').next().unwrap_or_default();
    let (scheme, rest) = rest.split_at(first_segment.find(':').map_or(0, |colon| colon + 1));

    let authority_bytes = match rest.strip_prefix("//") {
        Some(host) => 2 + host.find('/').unwrap_or(host.len()),
        None => 0,
    };
    let (authority, path) = rest.split_at(authority_bytes);

    Parts { scheme, authority, path, query }
}

impl<'u> Parts<'u> {
    fn directory(&self) -> &'u str {
        if self.path.is_empty() && !self.authority.is_empty() {
            return "/";
        }
        self.path.trim_end_matches(|it| it != '/')
    }
}

fn remove_dot_segments(path: &str) -> String {
    let root_segments = usize::from(path.starts_with('/'));
    let mut kept = Vec::new();

    for segment in path.split('/') {
        match segment {
            "." => {}
            ".." => kept.truncate(kept.len().saturating_sub(1).max(root_segments)),
            _ => kept.push(segment),
        }
    }

    if path.ends_with("/.") || path.ends_with("/..") {
        kept.push("");
    }
    kept.join("/")
}

/// Decodes percent escapes. A `%` that starts none stands for itself.
pub(super) fn decode(mut encoded: &str) -> String {
    let mut bytes = Vec::with_capacity(encoded.len());

    while let Some((plain, rest)) = encoded.split_once('%') {
        bytes.extend_from_slice(plain.as_bytes());
        encoded = rest;

        let escaped = read_hex(&mut encoded, 2).and_then(|it| u8::try_from(it).ok());
        bytes.push(escaped.unwrap_or(b'%'));
    }

    bytes.extend_from_slice(encoded.as_bytes());
    String::from_utf8_lossy(&bytes).into_owned()
}
