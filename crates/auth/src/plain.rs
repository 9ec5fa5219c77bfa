//! SASL/PLAIN (RFC 4616). The client sends its password in clear text, so use it only over TLS.

use std::fmt;

use ottla_types::Secret;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::JaasModule;

/// Passwords are padded to this length before hashing, so that checking one takes the same time for any password up to
/// this length, and for an unknown user.
const PADDED_LEN: usize = 256;

/// A PLAIN authentication failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlainError {
    /// The message is not three NUL-separated strings.
    #[error(
        "malformed PLAIN message: expected an optional authorization id, a username and a password, separated \
         by NUL bytes"
    )]
    Malformed,
    /// The username is empty.
    #[error("username not specified")]
    NoUser,
    /// The password is empty.
    #[error("password not specified")]
    NoPassword,
    /// Unknown user or wrong password; the error does not reveal which.
    #[error("invalid username or password")]
    Credentials,
    /// The authorization id differs from the username.
    #[error("the requested authorization id differs from the username")]
    OtherUser,
}

type Digest256 = [u8; 32];

/// The client's only message. The server's response is empty.
#[derive(Clone, PartialEq, Eq)]
pub struct PlainMessage {
    /// The authorization id; usually empty.
    pub acts_as: String,
    /// The username.
    pub user: String,
    /// The password.
    pub password: Secret,
}

impl fmt::Debug for PlainMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PlainMessage").field("user", &self.user).finish_non_exhaustive()
    }
}

impl PlainMessage {
    /// Creates a client message.
    pub fn new(user: &str, password: Secret) -> Self {
        Self { acts_as: String::new(), user: user.to_owned(), password }
    }

    /// Serializes the message.
    pub fn to_bytes(&self) -> Vec<u8> {
        [&self.acts_as, &self.user, self.password.expose()].join("\0").into_bytes()
    }

    /// Parses a client message.
    ///
    /// # Errors
    ///
    /// Fails if the message is malformed, or the username or password is empty.
    pub fn parse(bytes: &[u8]) -> Result<Self, PlainError> {
        let text = std::str::from_utf8(bytes).map_err(|_| PlainError::Malformed)?;
        let mut parts = text.split('\0');
        let (Some(acts_as), Some(user), Some(password), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(PlainError::Malformed);
        };
        if user.is_empty() {
            return Err(PlainError::NoUser);
        }
        if password.is_empty() {
            return Err(PlainError::NoPassword);
        }
        Ok(Self { acts_as: acts_as.to_owned(), ..Self::new(user, password.into()) })
    }

    /// Checks the password against `stored`, which is `None` for an unknown user.
    ///
    /// # Errors
    ///
    /// Fails if the credentials are invalid or the authorization id differs from the username.
    pub fn check(&self, stored: Option<&Secret>) -> Result<(), PlainError> {
        self.check_with_digest(stored, digest)
    }

    /// Implements `check`. The hash function is a parameter so that a test can count the bytes that are hashed.
    fn check_with_digest(
        &self,
        stored: Option<&Secret>,
        mut digest: impl FnMut([&[u8]; 3]) -> Digest256,
    ) -> Result<(), PlainError> {
        // The padded inputs and the digests have fixed lengths, so timing reveals neither the password nor whether the
        // user exists.
        let mut digest = |text: &str| {
            let zeros = [0; PADDED_LEN];
            let zeros = zeros.get(text.len()..).unwrap_or_default();
            digest([&text.len().to_be_bytes(), text.as_bytes(), zeros])
        };
        let is_same =
            digest(stored.map_or("", Secret::expose)).ct_eq(&digest(self.password.expose()));
        if !bool::from(is_same) || stored.is_none() {
            return Err(PlainError::Credentials);
        }
        if self.acts_as.is_empty() || self.acts_as == self.user {
            Ok(())
        } else {
            Err(PlainError::OtherUser)
        }
    }

    /// Checks the password against the options of the broker's login module, such as `user_alice="secret"`.
    ///
    /// # Errors
    ///
    /// Fails if the credentials are invalid or the authorization id differs from the username.
    pub fn check_against(&self, module: &JaasModule) -> Result<(), PlainError> {
        self.check(module.option(&format!("user_{}", self.user)))
    }
}

fn digest(pieces: [&[u8]; 3]) -> Digest256 {
    pieces.into_iter().fold(Sha256::new(), Digest::chain_update).finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_user_costs_the_same_as_wrong_password() {
        let message = PlainMessage::new("alice", "wrong".into());
        // The number of bytes hashed by each call.
        let hashed_lens = |stored: Option<Secret>| {
            let mut hashed_lens = Vec::new();
            let result = message.check_with_digest(stored.as_ref(), |pieces| {
                hashed_lens.push(pieces.concat().len());
                digest(pieces)
            });
            assert_eq!(result, Err(PlainError::Credentials));
            hashed_lens
        };
        assert_eq!(hashed_lens(None), [PADDED_LEN + 8; 2]);
        for len in 0..=PADDED_LEN {
            assert_eq!(hashed_lens(Some("x".repeat(len).into())), hashed_lens(None), "{len}");
        }
    }

    #[test]
    fn message_round_trips() {
        let message = PlainMessage::new("alice", "päss word".into());
        assert_eq!(message.to_bytes(), "\0alice\0päss word".as_bytes());
        assert_eq!(PlainMessage::parse(&message.to_bytes()), Ok(message.clone()));
        assert_eq!(format!("{message:?}"), r#"PlainMessage { user: "alice", .. }"#);
        for (bytes, error) in [
            (&b"alice\0secret"[..], PlainError::Malformed),
            (b"\0alice\0secret\0", PlainError::Malformed),
            (b"\0alice\0\xff", PlainError::Malformed),
            (b"\0\0secret", PlainError::NoUser),
            (b"\0alice\0", PlainError::NoPassword),
        ] {
            assert_eq!(PlainMessage::parse(bytes), Err(error));
        }
    }

    #[test]
    fn users_are_read_from_login_module_options() {
        let text = "org.apache.kafka.common.security.plain.PlainLoginModule required user_alice=\"secret\";";
        let module = JaasModule::parse_all(text).unwrap().remove(0);
        let check =
            |bytes: &str| PlainMessage::parse(bytes.as_bytes()).unwrap().check_against(&module);
        assert_eq!(check("\0alice\0secret"), Ok(()));
        assert_eq!(check("alice\0alice\0secret"), Ok(()));
        assert_eq!(check("bob\0alice\0secret"), Err(PlainError::OtherUser));
        assert_eq!(check("\0alice\0secrets"), Err(PlainError::Credentials));
        assert_eq!(check("\0bob\0secret"), Err(PlainError::Credentials));
    }
}
