//! SASL/OAUTHBEARER (RFC 7628): the client presents a token issued by an identity provider.
//!
//! Tokens are JWTs, either signed or, for testing, [unsecured](UnsecuredTokens). This module does no I/O: the current
//! time and the keys are passed in as arguments.

mod assertion;
mod grant;
mod jwt;
mod keys;
mod message;
mod refresh;
mod renewal;
mod signed;
mod unsecured;

use std::collections::BTreeSet;

use ottla_types::WallTime;

pub use assertion::{AssertionClaims, AssertionRole, InvalidTemplate, UnsignedAssertion};
pub use grant::{ClientCredentials, granted_token, parse_token_error};
pub use keys::{ExternalVerifier, InvalidKeys, JsonWebKeys};
pub use message::OAuthMessage;
pub use refresh::{KeyRefresh, RefreshTimes};
pub use renewal::{LoginRetry, TokenLifetime, TokenRenewal};
pub use signed::SignedTokens;
pub use unsecured::{UnsecuredTokens, unsecured_token};

/// An OAUTHBEARER authentication failure. Errors never contain the token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OAuthError {
    /// The client's message is malformed.
    #[error("malformed OAUTHBEARER message: {0}")]
    Message(&'static str),
    /// The authorization id differs from the token's principal.
    #[error("the requested authorization id differs from the token's principal")]
    OtherUser,
    /// The token is invalid.
    #[error("invalid token: {0}")]
    Token(String),
    /// No key matches the token. The keys may have been rotated since they were fetched.
    #[error("the token is signed with unknown key `{0}`")]
    UnknownKey(String),
    /// The token's scope is insufficient.
    #[error("the token does not have all of the required scopes {0:?}")]
    Scope(Vec<String>),
    /// The identity provider's response contains no token.
    #[error("invalid response from the identity provider: {0}")]
    Answer(String),
}

impl OAuthError {
    fn invalid_token(reason: impl Into<String>) -> Self {
        Self::Token(reason.into())
    }

    /// The error response to send before failing authentication; the client acknowledges it with a single 0x01 byte.
    /// `None` means fail immediately.
    pub fn answer(&self) -> Option<Vec<u8>> {
        let response = match self {
            Self::Message(_) | Self::OtherUser | Self::Answer(_) => return None,
            Self::Token(_) | Self::UnknownKey(_) => r#"{"status":"invalid_token"}"#.to_owned(),
            Self::Scope(scope) => {
                format!(r#"{{"status":"insufficient_scope", "scope":"[{}]"}}"#, scope.join(", "))
            }
        };
        Some(response.into_bytes())
    }
}

/// Sanitizes untrusted text for an error message: one line of at most 100 characters.
fn sanitize(text: &str) -> String {
    text.chars().take(100).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// The claims of a validated token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OAuthToken {
    /// The principal name.
    pub user: String,
    /// The token's scope.
    pub scope: BTreeSet<String>,
    /// The expiration time; the client must re-authenticate by then.
    pub expires: WallTime,
    /// The time the token was issued.
    pub issued: Option<WallTime>,
}
