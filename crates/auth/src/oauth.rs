//! OAUTHBEARER (RFC 7628): the client shows a token that another server made.
//!
//! Tokens are JWTs, signed ones or, for tests, [unsecured](UnsecuredTokens) ones. Nothing is fetched here: the time and
//! the keys come in as arguments.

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
pub use grant::{ClientCredentials, grant_refusal, granted_token};
pub use keys::{InvalidKeys, JsonWebKeys};
pub use message::OAuthMessage;
pub use refresh::{KeyRefresh, RefreshTimes};
pub use renewal::{LoginRetry, TokenLife, TokenRenewal};
pub use signed::SignedTokens;
pub use unsecured::{UnsecuredTokens, unsecured_token};

/// Why a client is refused. No error has the token in it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OAuthError {
    /// The client's message is malformed.
    #[error("the message of OAUTHBEARER is malformed: {0}")]
    Message(&'static str),
    /// The client wants to be another than the one that the token is for.
    #[error("the client asks to act as another user than the one that its token is for")]
    OtherUser,
    /// The token cannot be accepted.
    #[error("the token is refused: {0}")]
    Token(String),
    /// No key fits the token. The keys may have changed since they were fetched.
    #[error("the token is signed with key `{0}`, which is not among the known ones")]
    UnknownKey(String),
    /// The token does not allow enough.
    #[error("the token does not have all of the scope {0:?}")]
    Scope(Vec<String>),
    /// An identity provider has answered with something else than a token.
    #[error("the answer cannot be used: {0}")]
    Answer(String),
}

impl OAuthError {
    fn token(why: impl Into<String>) -> Self {
        Self::Token(why.into())
    }

    /// What to answer before the client is refused; its next message is a single byte 1. `None`: refuse it at once.
    pub fn answer(&self) -> Option<Vec<u8>> {
        let answer = match self {
            Self::Message(_) | Self::OtherUser | Self::Answer(_) => return None,
            Self::Token(_) | Self::UnknownKey(_) => r#"{"status":"invalid_token"}"#.to_owned(),
            Self::Scope(scope) => {
                format!(r#"{{"status":"insufficient_scope", "scope":"[{}]"}}"#, scope.join(", "))
            }
        };
        Some(answer.into_bytes())
    }
}

/// A text of another side for a message: on one line and not too long.
fn shown(text: &str) -> String {
    text.chars().take(100).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// What a valid token says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OAuthToken {
    /// The name of the principal.
    pub user: String,
    /// What the token is meant for.
    pub scope: BTreeSet<String>,
    /// Until when it is valid; the client has to authenticate again by then.
    pub expires: WallTime,
    /// When it was made.
    pub issued: Option<WallTime>,
}
