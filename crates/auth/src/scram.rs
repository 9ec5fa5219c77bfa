//! SASL/SCRAM (RFC 5802 and 7677): both sides prove knowledge of a password without sending it.
//!
//! Each side is a typestate machine: a step consumes a message and returns the response and the next state. Random
//! bytes are passed in as arguments. As in Kafka, names and passwords are not normalized with SASLprep.

mod client;
mod message;
mod server;

use std::fmt;

use hmac::{Hmac, Mac};
use pbkdf2::pbkdf2_hmac;
use sha2::{Digest, Sha256, Sha512};
use subtle::ConstantTimeEq;

pub use client::{ScramClient, ScramVerifier};
pub use server::{ScramChallenge, ScramDecoy, ScramServer};

/// The minimum iteration count that clients and servers accept.
pub const MIN_SCRAM_ITERATIONS: u32 = 4_096;

/// The maximum iteration count that a client accepts; without a limit, a server could keep it busy for hours.
const MAX_ITERATIONS: u32 = 1_000_000;

/// The random bytes for a nonce.
pub type NonceBytes = [u8; 24];

/// A SCRAM mechanism, which determines the hash function.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ScramMechanism {
    /// `SCRAM-SHA-256`.
    Sha256,
    /// `SCRAM-SHA-512`.
    Sha512,
}

/// A SCRAM authentication failure.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScramError {
    /// Unknown user or wrong password; the error does not reveal which.
    #[error("invalid username or password")]
    Credentials,
    /// The authorization id differs from the username.
    #[error("the requested authorization id differs from the username")]
    OtherUser,
    /// A message violates the RFC.
    #[error("the {message} SCRAM message is malformed: {what}")]
    Malformed {
        /// The name of the malformed message.
        message: &'static str,
        /// The reason it is malformed.
        what: &'static str,
    },
    /// The iteration count is too low to protect the password, or too high to compute.
    #[error("iteration count {0} is outside the range {MIN_SCRAM_ITERATIONS} to {MAX_ITERATIONS}")]
    Iterations(u32),
    /// The server returned an error.
    #[error("the server rejected authentication: {0}")]
    Refused(String),
    /// The server's signature is invalid: the peer does not have the user's credential.
    #[error(
        "invalid server signature: the peer does not have the user's credential and may be an impostor"
    )]
    Server,
}

impl ScramMechanism {
    /// All mechanisms.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// The code used in requests and metadata records.
    pub const fn code(self) -> i8 {
        match self {
            Self::Sha256 => 1,
            Self::Sha512 => 2,
        }
    }

    /// Converts from the protocol code.
    pub fn from_code(code: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.code() == code)
    }

    /// The mechanism name used in the SASL handshake.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// Converts from the SASL mechanism name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.name() == name)
    }

    /// The length of keys, signatures and proofs, in bytes.
    pub const fn key_len(self) -> usize {
        match self {
            Self::Sha256 => 32,
            Self::Sha512 => 64,
        }
    }

    /// The RFC's `Hi` function (PBKDF2) of the password and salt. Blocks for milliseconds of CPU time.
    pub fn salted_password(self, password: &[u8], salt: &[u8], iterations: u32) -> Vec<u8> {
        let mut salted = vec![0; self.key_len()];
        match self {
            Self::Sha256 => pbkdf2_hmac::<Sha256>(password, salt, iterations, &mut salted),
            Self::Sha512 => pbkdf2_hmac::<Sha512>(password, salt, iterations, &mut salted),
        }
        salted
    }

    fn hash(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha256 => Sha256::digest(bytes).to_vec(),
            Self::Sha512 => Sha512::digest(bytes).to_vec(),
        }
    }

    fn hmac(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        // HMAC accepts keys of any length, so this cannot fail.
        match self {
            Self::Sha256 => Hmac::<Sha256>::new_from_slice(key)
                .map(|mac| mac.chain_update(message).finalize().into_bytes().to_vec()),
            Self::Sha512 => Hmac::<Sha512>::new_from_slice(key)
                .map(|mac| mac.chain_update(message).finalize().into_bytes().to_vec()),
        }
        .unwrap_or_default()
    }
}

impl fmt::Display for ScramMechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// A stored SCRAM credential: sufficient to verify a password, but not to authenticate with it.
#[derive(Clone, PartialEq, Eq)]
pub struct ScramCredential {
    /// The random salt, which is not secret.
    pub salt: Vec<u8>,
    /// Verifies client proofs.
    pub stored_key: Vec<u8>,
    /// Computes the server signature, which authenticates the server to clients.
    pub server_key: Vec<u8>,
    /// The iteration count.
    pub iterations: u32,
}

impl ScramCredential {
    /// Derives a credential from a password and a salt.
    pub fn new(mechanism: ScramMechanism, password: &[u8], salt: &[u8], iterations: u32) -> Self {
        let salted = mechanism.salted_password(password, salt, iterations);
        Self::from_salted(mechanism, &salted, salt, iterations)
    }

    /// Derives a credential from a salted password, as sent in an AlterUserScramCredentials request.
    pub fn from_salted(
        mechanism: ScramMechanism,
        salted_password: &[u8],
        salt: &[u8],
        iterations: u32,
    ) -> Self {
        Self {
            salt: salt.to_vec(),
            stored_key: mechanism.hash(&mechanism.hmac(salted_password, b"Client Key")),
            server_key: mechanism.hmac(salted_password, b"Server Key"),
            iterations,
        }
    }

    /// Whether this credential was derived from `password`. Takes milliseconds of CPU time for the usual iteration
    /// counts, and the same time for any wrong password.
    pub fn verifies(&self, mechanism: ScramMechanism, password: &[u8]) -> bool {
        let derived = Self::new(mechanism, password, &self.salt, self.iterations);
        derived.stored_key.ct_eq(&self.stored_key).into()
    }
}

/// Omits the keys, which would allow impersonating the server.
impl fmt::Debug for ScramCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let iterations = &self.iterations;
        f.debug_struct("ScramCredential").field("iterations", iterations).finish_non_exhaustive()
    }
}

fn xor(a: &[u8], b: &[u8]) -> Vec<u8> {
    a.iter().zip(b).map(|(a, b)| a ^ b).collect()
}
