//! The client's initial response: a token and SASL extensions.

use std::collections::BTreeMap;
use std::fmt;

use ottla_types::Secret;

use super::{OAuthError, OAuthToken};

/// Separates the parts of a message and terminates it.
const SEPARATOR: char = '\u{1}';

/// The client's initial response. The server's reply is empty unless it [rejects](OAuthError::answer) the token.
#[derive(Clone, PartialEq, Eq)]
pub struct OAuthMessage {
    /// The authorization id; usually empty.
    pub acts_as: String,
    /// The bearer token.
    pub token: Secret,
    /// SASL extensions. Names consist of ASCII letters and values are printable.
    pub extensions: BTreeMap<String, String>,
}

/// Prints only the extension names, because a client may put its token in an extension value.
impl fmt::Debug for OAuthMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acts_as, token, extensions } = self;
        f.debug_struct("OAuthMessage")
            .field("acts_as", acts_as)
            .field("token", token)
            .field("extensions", &extensions.keys())
            .finish()
    }
}

fn is_valid_extension(name: &str, value: &str) -> bool {
    let is_printable = |byte: u8| matches!(byte, b' '..=b'~' | b'\t' | b'\r' | b'\n');
    !name.is_empty()
        && name.bytes().all(|byte| byte.is_ascii_alphabetic())
        && !value.is_empty()
        && value.bytes().all(is_printable)
}

fn is_valid_token(text: &str) -> bool {
    let text = text.trim_end_matches('=');
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_~+/.".contains(&byte);
    !text.is_empty() && text.bytes().all(is_allowed)
}

impl OAuthMessage {
    /// Creates a client message.
    ///
    /// # Errors
    ///
    /// Fails if the token or an extension contains invalid characters.
    pub fn new(token: Secret, extensions: BTreeMap<String, String>) -> Result<Self, OAuthError> {
        if !is_valid_token(token.expose()) {
            return Err(OAuthError::Message("the token is empty or contains invalid characters"));
        }
        let is_valid =
            |(name, value): (&String, &String)| name != "auth" && is_valid_extension(name, value);
        if !extensions.iter().all(is_valid) {
            return Err(OAuthError::Message(
                "an extension must have an alphabetic name other than `auth` and a printable value",
            ));
        }
        Ok(Self { acts_as: String::new(), token, extensions })
    }

    /// Serializes the message.
    pub fn to_bytes(&self) -> Vec<u8> {
        let acts_as = if self.acts_as.is_empty() { "" } else { "a=" };
        let mut message = format!("n,{acts_as}{},{SEPARATOR}", self.acts_as);
        message.push_str(&format!("auth=Bearer {}{SEPARATOR}", self.token.expose()));
        for (name, value) in &self.extensions {
            message.push_str(&format!("{name}={value}{SEPARATOR}"));
        }
        message.push(SEPARATOR);
        message.into_bytes()
    }

    /// Parses a client message.
    ///
    /// # Errors
    ///
    /// Fails if the message is malformed.
    pub fn parse(bytes: &[u8]) -> Result<Self, OAuthError> {
        let text =
            std::str::from_utf8(bytes).map_err(|_| OAuthError::Message("not valid UTF-8"))?;
        let (header, pairs) = text
            .split_once(SEPARATOR)
            .ok_or(OAuthError::Message("no separator after the header"))?;
        let acts_as = parse_authorization_id(header)
            .ok_or(OAuthError::Message("it must start with `n,,`"))?;

        // One separator ends the last pair and another ends the message.
        let pairs = pairs.strip_suffix(SEPARATOR).and_then(|rest| rest.strip_suffix(SEPARATOR));
        let pairs = pairs.ok_or(OAuthError::Message("the terminating separators are missing"))?;

        let mut extensions = BTreeMap::new();
        for pair in pairs.split(SEPARATOR) {
            let (name, value) = pair
                .split_once('=')
                .filter(|(name, value)| is_valid_extension(name, value))
                .ok_or(OAuthError::Message(
                    "expected `name=value` with an alphabetic name and a printable value",
                ))?;
            extensions.insert(name.to_owned(), value.to_owned());
        }

        let authentication = extensions.remove("auth").map(Secret::from);
        let authentication = authentication.ok_or(OAuthError::Message("the token is missing"))?;
        let token = parse_bearer_token(authentication.expose())
            .ok_or(OAuthError::Message("`auth` must be `Bearer` followed by a token"))?;

        Ok(Self { acts_as: acts_as.to_owned(), token: token.into(), extensions })
    }

    /// Checks that the authorization id, if any, matches the token's principal.
    ///
    /// # Errors
    ///
    /// Fails if they differ.
    pub fn check_user(&self, token: &OAuthToken) -> Result<(), OAuthError> {
        let is_same = self.acts_as.is_empty() || self.acts_as == token.user;
        if is_same { Ok(()) } else { Err(OAuthError::OtherUser) }
    }
}

/// Parses the header `n,,` or `n,a=name,`. The authorization id is empty if the header has none.
fn parse_authorization_id(header: &str) -> Option<&str> {
    let field = header.strip_prefix("n,")?.strip_suffix(',')?;
    if field.is_empty() { Some("") } else { field.strip_prefix("a=") }
}

fn parse_bearer_token(authentication: &str) -> Option<&str> {
    let (scheme, token) = authentication.split_once(' ')?;
    let token = token.trim_start_matches(' ');
    (scheme.eq_ignore_ascii_case("bearer") && is_valid_token(token)).then_some(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_round_trips() {
        let extensions = BTreeMap::from([("traceId".to_owned(), "a b=c".to_owned())]);
        let message = OAuthMessage::new("a.b-c.d==".into(), extensions).unwrap();
        let bytes = message.to_bytes();
        assert_eq!(bytes, b"n,,\x01auth=Bearer a.b-c.d==\x01traceId=a b=c\x01\x01");
        assert_eq!(OAuthMessage::parse(&bytes), Ok(message.clone()));
        assert_eq!(
            format!("{message:?}"),
            r#"OAuthMessage { acts_as: "", token: [hidden], extensions: ["traceId"] }"#
        );
        let other = OAuthMessage::parse(b"n,a=bob,\x01auth=bearer  x\x01\x01").unwrap();
        assert_eq!((other.acts_as.as_str(), other.token.expose()), ("bob", "x"));
    }

    #[test]
    fn malformed_messages_are_rejected() {
        for bytes in [
            &b""[..],
            b"n,,",
            b"n,,\x01\x01",
            b"n,,\x01auth=Bearer x\x01",
            b"n,,\x01auth=Basic x\x01\x01",
            b"n,,\x01auth=Bearer x y\x01\x01",
            b"n,,\x01auth=Bearer x\x01a1=b\x01\x01",
            b"y,,\x01auth=Bearer x\x01\x01",
            b"n,bob,\x01auth=Bearer x\x01\x01",
            b"n,,\x01auth=Bearer x\x01\x01\x01",
        ] {
            let text = String::from_utf8_lossy(bytes);
            assert!(matches!(OAuthMessage::parse(bytes), Err(OAuthError::Message(_))), "{text:?}");
        }
        assert!(OAuthMessage::new("a b".into(), BTreeMap::new()).is_err());
        let extensions = BTreeMap::from([("auth".to_owned(), "x".to_owned())]);
        assert!(OAuthMessage::new("a".into(), extensions).is_err());
    }
}
