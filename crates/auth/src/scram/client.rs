//! The SCRAM client: proves knowledge of the password and verifies the server's signature.

use std::fmt;

use ottla_types::Secret;
use subtle::ConstantTimeEq;

use super::message::{Attributes, base64, escape};
use super::{MAX_ITERATIONS, MIN_SCRAM_ITERATIONS, NonceBytes, ScramError, ScramMechanism, xor};

/// The client state after sending the client-first message.
#[derive(Clone, Debug)]
pub struct ScramClient {
    mechanism: ScramMechanism,
    password: Secret,
    nonce: String,
    /// The client-first message without its header. Both sides sign it.
    client_first_bare: String,
}

impl ScramClient {
    /// Returns the client-first message and the next state.
    ///
    /// For a delegation token (`is_token`), the user is the token id and the password is its Base64-encoded HMAC.
    pub fn start(
        mechanism: ScramMechanism,
        user: &str,
        password: Secret,
        is_token: bool,
        random: &NonceBytes,
    ) -> (Vec<u8>, Self) {
        Self::start_with_nonce(mechanism, user, password, is_token, &base64(random))
    }

    pub(super) fn start_with_nonce(
        mechanism: ScramMechanism,
        user: &str,
        password: Secret,
        is_token: bool,
        nonce: &str,
    ) -> (Vec<u8>, Self) {
        let extension = if is_token { ",tokenauth=true" } else { "" };
        let client_first_bare = format!("n={},r={nonce}{extension}", escape(user));
        let message = format!("n,,{client_first_bare}").into_bytes();
        (message, Self { mechanism, password, nonce: nonce.to_owned(), client_first_bare })
    }

    /// Handles the server's challenge. Returns the client-final message with the proof, and the next state. Hashing the
    /// password blocks for milliseconds of CPU time.
    ///
    /// # Errors
    ///
    /// Fails if the challenge is malformed, does not extend the client's nonce, or has an iteration count out of range.
    pub fn answer(self, challenge: &[u8]) -> Result<(Vec<u8>, ScramVerifier), ScramError> {
        let mut attributes = Attributes::new("server-first", challenge)?;
        let server_first = attributes.rest();
        let nonce = attributes.take("r", "the nonce is missing")?;
        if !nonce.starts_with(&self.nonce) || nonce == self.nonce {
            return Err(attributes.error("the server nonce does not extend the client nonce"));
        }

        let salt = attributes.take_base64("s", "the salt is missing or not valid Base64")?;
        let iterations = attributes.take("i", "the iteration count is missing")?;
        let iterations = iterations
            .parse()
            .map_err(|_| attributes.error("the iteration count is not a number"))?;
        if !(MIN_SCRAM_ITERATIONS..=MAX_ITERATIONS).contains(&iterations) {
            return Err(ScramError::Iterations(iterations));
        }

        let mechanism = self.mechanism;
        let salted =
            mechanism.salted_password(self.password.expose().as_bytes(), &salt, iterations);

        // `biws` is the header `n,,` in Base64.
        let without_proof = format!("c=biws,r={nonce}");
        let auth_message = format!("{},{server_first},{without_proof}", self.client_first_bare);
        let client_key = mechanism.hmac(&salted, b"Client Key");
        let signature = mechanism.hmac(&mechanism.hash(&client_key), auth_message.as_bytes());
        let message = format!("{without_proof},p={}", base64(&xor(&client_key, &signature)));

        let server_key = mechanism.hmac(&salted, b"Server Key");
        let expected_signature = mechanism.hmac(&server_key, auth_message.as_bytes());
        Ok((message.into_bytes(), ScramVerifier { expected_signature }))
    }
}

/// The client state while awaiting the server's signature.
#[derive(Clone)]
pub struct ScramVerifier {
    expected_signature: Vec<u8>,
}

impl fmt::Debug for ScramVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramVerifier").finish_non_exhaustive()
    }
}

impl ScramVerifier {
    /// Verifies the server-final message.
    ///
    /// # Errors
    ///
    /// Fails if the server rejected the client or its signature is invalid.
    pub fn verify(self, message: &[u8]) -> Result<(), ScramError> {
        let mut attributes = Attributes::new("server-final", message)?;
        if let Some(reason) = attributes.rest().strip_prefix("e=") {
            return Err(ScramError::Refused(reason.chars().take(200).collect()));
        }
        let signature =
            attributes.take_base64("v", "it contains neither a signature nor an error")?;
        if bool::from(signature.ct_eq(&self.expected_signature)) {
            Ok(())
        } else {
            Err(ScramError::Server)
        }
    }
}
