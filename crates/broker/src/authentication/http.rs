//! Authenticates HTTP requests with the users of a Kafka listener: Basic with its PLAIN and SCRAM users, Bearer with its
//! OAUTHBEARER settings, and on an SSL listener the client certificate.

use std::collections::HashMap;

use ottla_auth::{PlainMessage, Principal, ScramCredential, ScramMechanism};
use ottla_node_context::NodeContext;
use ottla_registry_service::{ClientCredentials, Credentials};
use ottla_types::Secret;
use parking_lot::Mutex;

use super::exchange::{check_bearer_token, stored_credential};
use super::{Authentication, ListenerAuth, Mechanism};

/// The cache is emptied at this size.
const CACHED_USERS_MAX: usize = 10_000;

/// Why a request is not authenticated.
pub(crate) struct HttpAuthFailure {
    /// For the client.
    pub(crate) message: String,
    /// For the log. `None` if the client has sent no credentials, as some do until they are asked.
    pub(crate) cause: Option<String>,
}

#[derive(Default)]
pub(crate) struct HttpAuthenticator {
    /// The SCRAM passwords that have been verified, because every request has one and hashing it takes milliseconds.
    verified: Mutex<HashMap<String, VerifiedPassword>>,
    /// Held while a password is hashed, so that guessing takes at most one core.
    hashing: std::sync::Arc<tokio::sync::Mutex<()>>,
}

struct VerifiedPassword {
    mechanism: ScramMechanism,
    /// The entry is valid only while the user still has this credential.
    stored: ScramCredential,
    /// The same password with a random salt and one iteration.
    fast: ScramCredential,
}

impl HttpAuthenticator {
    pub(crate) async fn authenticate(
        &self,
        authentication: &Authentication,
        node: &NodeContext,
        listener: &str,
        client: &ClientCredentials<'_>,
    ) -> Result<Principal, HttpAuthFailure> {
        let auth = match authentication.identify_connection(listener, client.tls) {
            Ok(Some(principal)) => return Ok(principal),
            Ok(None) => authentication.sasl_listener_auth(listener),
            Err(reason) => {
                return Err(HttpAuthFailure { message: reason.clone(), cause: Some(reason) });
            }
        };

        match (auth, &client.credentials) {
            (Some(auth), Credentials::Password { user, password }) => {
                if is_plain_password(&auth, user, password)
                    || self.is_scram_password(authentication, node, &auth, user, password).await
                {
                    return Ok(Principal::user(user));
                }
                let cause = Some(format!("invalid password for user {user:.100}"));
                Err(HttpAuthFailure { message: "invalid user name or password".to_owned(), cause })
            }
            (Some(auth), Credentials::Token(token))
                if auth.mechanisms.contains(&Mechanism::OAuth) =>
            {
                verify_token(node, &auth, token).await
            }
            (auth, _) => {
                let mechanisms = Vec::from_iter(auth.iter().flat_map(|it| it.mechanisms()));
                let message = format!(
                    "authenticate as on listener {listener} ({}), with HTTP Basic for a password or Bearer for a token",
                    mechanisms.join(", ")
                );
                Err(HttpAuthFailure { message, cause: None })
            }
        }
    }

    async fn is_scram_password(
        &self,
        authentication: &Authentication,
        node: &NodeContext,
        auth: &ListenerAuth,
        user: &str,
        password: &Secret,
    ) -> bool {
        let mechanisms = Vec::from_iter(auth.mechanisms.iter().filter_map(|it| match it {
            Mechanism::Scram(mechanism) => Some(*mechanism),
            _ => None,
        }));
        if mechanisms.is_empty() {
            return false;
        }
        let is_cached = || self.is_cached(node, &mechanisms, user, password);
        if is_cached() {
            return true;
        }

        // Concurrent requests of a new user wait here for the first one's result.
        let hashing = self.hashing.clone().lock_owned().await;
        if is_cached() {
            return true;
        }

        // An unknown user takes as long as a known one.
        let image = node.image.load_full();
        let candidates = Vec::from_iter(mechanisms.iter().map(|mechanism| {
            let stored = stored_credential(*mechanism, user, &image);
            (
                *mechanism,
                stored.unwrap_or_else(|| authentication.decoy.credential(*mechanism, user)),
            )
        }));
        let password = password.clone();
        let task = tokio::task::spawn_blocking(move || (verify(candidates, &password), hashing));
        let Ok((Some(entry), _hashing)) = task.await else { return false };

        let mut verified = self.verified.lock();
        if verified.len() >= CACHED_USERS_MAX {
            verified.clear();
        }
        verified.insert(user.to_owned(), entry);
        true
    }

    fn is_cached(
        &self,
        node: &NodeContext,
        mechanisms: &[ScramMechanism],
        user: &str,
        password: &Secret,
    ) -> bool {
        let verified = self.verified.lock();
        let Some(VerifiedPassword { mechanism, stored, fast }) = verified.get(user) else {
            return false;
        };

        mechanisms.contains(mechanism)
            && stored_credential(*mechanism, user, &node.image.load()).as_ref() == Some(stored)
            && fast.verifies(*mechanism, password.expose().as_bytes())
    }
}

fn verify(
    candidates: Vec<(ScramMechanism, ScramCredential)>,
    password: &Secret,
) -> Option<VerifiedPassword> {
    let password = password.expose().as_bytes();
    let (mechanism, stored) =
        candidates.into_iter().find(|(mechanism, stored)| stored.verifies(*mechanism, password))?;

    let salt: [u8; 32] = ottla_sys::random_bytes();
    Some(VerifiedPassword {
        mechanism,
        stored,
        fast: ScramCredential::new(mechanism, password, &salt, 1),
    })
}

fn is_plain_password(auth: &ListenerAuth, user: &str, password: &Secret) -> bool {
    let option = format!("user_{user}");
    let stored = auth.modules(Mechanism::Plain).iter().find_map(|module| module.option(&option));

    auth.mechanisms.contains(&Mechanism::Plain)
        && !user.is_empty()
        && !password.expose().is_empty()
        && PlainMessage::new(user, password.clone()).check(stored).is_ok()
}

async fn verify_token(
    node: &NodeContext,
    auth: &ListenerAuth,
    token: &Secret,
) -> Result<Principal, HttpAuthFailure> {
    let issuer = auth.issuer();
    let refresh =
        issuer.and_then(|it| it.wait_for_new_keys(token.expose(), node.clock.mono_and_wall()));
    if let Some(refresh) = refresh {
        refresh.await;
    }

    match check_bearer_token(token, issuer, auth.modules(Mechanism::OAuth), node.clock.wall()) {
        Ok(token) => Ok(Principal::user(&token.user)),
        Err(error) => Err(HttpAuthFailure {
            message: "invalid token; the broker's log has the reason".to_owned(),
            cause: Some(error.to_string()),
        }),
    }
}
