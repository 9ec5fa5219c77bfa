//! The SCRAM server: responds to the username with a challenge, and to the client's proof with a signature.
//!
//! An unknown user also gets a challenge, based on a decoy credential that no password matches. Kafka rejects unknown
//! users immediately, which allows user enumeration.

use std::fmt;

use subtle::{Choice, ConstantTimeEq};

use super::message::{Attributes, base64};
use super::{MIN_SCRAM_ITERATIONS, NonceBytes, ScramCredential, ScramError, ScramMechanism, xor};

/// Generates decoy credentials for unknown users.
#[derive(Clone)]
pub struct ScramDecoy {
    secret: Vec<u8>,
    iterations: u32,
}

impl ScramDecoy {
    /// Creates a generator. `secret` must be random, stable and shared by all brokers, so that a username always gets
    /// the same salt, as a real user does. `iterations` should be the count that most real users have.
    pub fn new(secret: &[u8], iterations: u32) -> Self {
        Self { secret: secret.to_vec(), iterations: iterations.max(MIN_SCRAM_ITERATIONS) }
    }

    /// A credential for `user` that no password matches.
    pub fn credential(&self, mechanism: ScramMechanism, user: &str) -> ScramCredential {
        const ALPHABET: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
        let derive =
            |label: &str| mechanism.hmac(&self.secret, format!("{label}{user}").as_bytes());
        // Imitate the salts that Kafka's tools generate: 26 base-36 characters.
        let salt_chars = derive("salt").into_iter().chain(derive("more salt"));
        let salt_chars =
            salt_chars.map(|byte| ALPHABET.get(usize::from(byte) % ALPHABET.len()).copied());
        ScramCredential {
            salt: salt_chars.take(26).flatten().collect(),
            stored_key: derive("stored key"),
            server_key: derive("server key"),
            iterations: self.iterations,
        }
    }
}

impl fmt::Debug for ScramDecoy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramDecoy").finish_non_exhaustive()
    }
}

/// The server state after receiving the client-first message. The caller then looks up the credential for
/// [`user`](Self::user).
#[derive(Clone, Debug)]
pub struct ScramServer {
    mechanism: ScramMechanism,
    user: String,
    is_token_auth: bool,
    nonce: String,
    /// The client-first message without its header. Both sides sign it.
    client_first_bare: String,
}

impl ScramServer {
    /// Parses the client-first message.
    ///
    /// # Errors
    ///
    /// Fails if the message is malformed or the authorization id differs from the username.
    pub fn start(mechanism: ScramMechanism, message: &[u8]) -> Result<Self, ScramError> {
        let mut attributes = Attributes::new("client-first", message)?;
        if attributes.next_part() != Some("n") {
            return Err(attributes
                .error("channel binding is not supported: the message must start with `n,`"));
        }

        let mut authorization_id = None;
        if attributes.rest().starts_with("a=") {
            authorization_id = Some(attributes.take_name("a", "the authorization id is empty")?);
        } else if attributes.next_part() != Some("") {
            return Err(attributes.error("the authorization id must have the form `a=name`"));
        }

        let client_first_bare = attributes.rest().to_owned();
        if client_first_bare.starts_with("m=") {
            return Err(attributes.error("it requires an unsupported extension"));
        }
        let user = attributes.take_name("n", "the username is missing")?;
        let nonce = attributes.take("r", "the nonce is missing")?.to_owned();
        if !nonce.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(attributes.error("the nonce contains non-printable characters"));
        }

        let mut is_token_auth = false;
        while let Some(extension) = attributes.next_part() {
            let (name, value) = extension
                .split_once('=')
                .ok_or_else(|| attributes.error("an extension has no value"))?;
            is_token_auth |= name == "tokenauth" && value.eq_ignore_ascii_case("true");
        }

        if authorization_id.is_some_and(|other| other != user) {
            return Err(ScramError::OtherUser);
        }

        Ok(Self { mechanism, user, is_token_auth, nonce, client_first_bare })
    }

    /// The username or delegation token id whose credential is needed.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Whether the client authenticates with a delegation token, and therefore as the token's owner.
    pub const fn is_by_token(&self) -> bool {
        self.is_token_auth
    }

    /// Returns the server-first message and the next state. If `credential` is `None`, authentication fails after the
    /// client's next message.
    ///
    /// # Errors
    ///
    /// Fails if the credential's iteration count is too low.
    pub fn challenge(
        self,
        credential: Option<ScramCredential>,
        decoy: &ScramDecoy,
        random: &NonceBytes,
    ) -> Result<(Vec<u8>, ScramChallenge), ScramError> {
        self.challenge_with_nonce(credential, decoy, &base64(random))
    }

    fn challenge_with_nonce(
        self,
        credential: Option<ScramCredential>,
        decoy: &ScramDecoy,
        nonce: &str,
    ) -> Result<(Vec<u8>, ScramChallenge), ScramError> {
        let decoy_credential = decoy.credential(self.mechanism, &self.user);
        let user_exists = credential.is_some();
        let credential = credential.unwrap_or(decoy_credential);
        if credential.iterations < MIN_SCRAM_ITERATIONS {
            return Err(ScramError::Iterations(credential.iterations));
        }

        let nonce = format!("{}{nonce}", self.nonce);
        let server_first =
            format!("r={nonce},s={},i={}", base64(&credential.salt), credential.iterations);
        let auth_message_prefix = format!("{},{server_first},", self.client_first_bare);

        let next = ScramChallenge {
            mechanism: self.mechanism,
            credential,
            user_exists,
            nonce,
            auth_message_prefix,
        };
        Ok((server_first.into_bytes(), next))
    }
}

/// The server state while awaiting the client's proof.
#[derive(Clone, Debug)]
pub struct ScramChallenge {
    mechanism: ScramMechanism,
    credential: ScramCredential,
    user_exists: bool,
    nonce: String,
    /// The start of the RFC's `AuthMessage`: everything before the client-final message.
    auth_message_prefix: String,
}

impl ScramChallenge {
    /// Verifies the client's proof and returns the server-final message.
    ///
    /// # Errors
    ///
    /// Fails if the password is wrong, the user is unknown, or the message is malformed.
    pub fn finish(self, message: &[u8]) -> Result<Vec<u8>, ScramError> {
        let mut attributes = Attributes::new("client-final", message)?;
        let client_final = attributes.rest();
        // `c` repeats the client-first header. As in Kafka, it is signed but not compared with the original header.
        attributes.take_base64("c", "the channel binding is missing or not valid Base64")?;
        let nonce = attributes.take("r", "the nonce is missing")?;
        if nonce != self.nonce {
            // Apache Kafka 4 also rejects a mismatched nonce.
            let reason = "the nonce differs from the one in the challenge (a known bug in librdkafka before 2.6.1)";
            return Err(attributes.error(reason));
        }

        let (without_proof, proof) = client_final
            .rsplit_once(",p=")
            .ok_or_else(|| attributes.error("the proof is missing"))?;
        let proof = attributes.decode(proof, "the proof is not valid Base64")?;
        if proof.len() != self.mechanism.key_len() {
            return Err(attributes.error("the proof has the wrong length"));
        }

        let auth_message = format!("{}{without_proof}", self.auth_message_prefix);
        let ScramCredential { stored_key, server_key, .. } = &self.credential;
        let signature = self.mechanism.hmac(stored_key, auth_message.as_bytes());
        let computed_key = self.mechanism.hash(&xor(&proof, &signature));
        let server_signature = self.mechanism.hmac(server_key, auth_message.as_bytes());
        // Compute everything before branching, so that known and unknown users take the same time.
        if bool::from(computed_key.ct_eq(stored_key) & Choice::from(u8::from(self.user_exists))) {
            Ok(format!("v={}", base64(&server_signature)).into_bytes())
        } else {
            Err(ScramError::Credentials)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::client::ScramClient;
    use super::*;

    const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
    const CLIENT_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
    const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";

    /// The messages of an exchange that uses the user, password, salt and nonces from RFC 7677.
    fn rfc_7677_messages(mechanism: ScramMechanism) -> Vec<String> {
        use base64::{Engine, engine::general_purpose::STANDARD};
        let salt = STANDARD.decode(SALT).unwrap();
        let credential = ScramCredential::new(mechanism, b"pencil", &salt, 4_096);
        let (first, client) =
            ScramClient::start_with_nonce(mechanism, "user", "pencil".into(), false, CLIENT_NONCE);
        let server = ScramServer::start(mechanism, &first).unwrap();
        assert_eq!((server.user(), server.is_by_token()), ("user", false));
        let decoy = ScramDecoy::new(b"secret", 4_096);
        let (challenge, server) =
            server.challenge_with_nonce(Some(credential), &decoy, SERVER_NONCE).unwrap();
        let (last, client) = client.answer(&challenge).unwrap();
        let response = server.finish(&last).unwrap();
        client.verify(&response).unwrap();
        [first, challenge, last, response].map(|bytes| String::from_utf8(bytes).unwrap()).into()
    }

    #[test]
    fn exchange_matches_rfc_7677_example() {
        let nonce = format!("{CLIENT_NONCE}{SERVER_NONCE}");
        let expected = [
            format!("n,,n=user,r={CLIENT_NONCE}"),
            format!("r={nonce},s={SALT},i=4096"),
            format!("c=biws,r={nonce},p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="),
            "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=".to_owned(),
        ];
        assert_eq!(rfc_7677_messages(ScramMechanism::Sha256), expected);
    }

    /// No RFC has a SHA-512 example. These values were computed by Kafka 4.3.1 for the same user and nonces.
    #[test]
    fn sha_512_signatures_match_kafka() {
        let messages = rfc_7677_messages(ScramMechanism::Sha512);
        let proof = "p=gMGXRcevScNtxZ6/8lQYpGtnsNAc3mGcmNomv+xnoOMw+3R2xNJdMNnzMlTN8PPC6wdp6dybEmDYXYTxwnYPJQ==";
        assert!(messages[2].ends_with(proof), "{}", messages[2]);
        let server_final = "v=ZQnYEgWQMFmmsM8aQMF0nDDCy/AgCzkwk8CmMZYcMg0vSVlKDanekLtifDSeVGT4+5ZxXnJq199RVG2rR7N7Zw==";
        assert_eq!(messages[3], server_final);
    }
}
