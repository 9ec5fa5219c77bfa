//! Sets and deletes users' SCRAM credentials (KIP-554).
//!
//! Source: Kafka's `ScramControlManager`. The client salts and hashes the password; only keys derived from the result
//! are stored.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;

use bytes::Bytes;
use ottla_types::ErrorCode;

use super::op::ControllerOperation;
use super::request::{ApiError, Response};
use crate::generated::RemoveUserScramCredentialRecord;
use crate::image::{ScramCredential, ScramMechanism};
use crate::record::Record;

/// SCRAM credential changes; a request can change one credential per user.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AlterScram {
    /// Credentials to delete: user, and mechanism as on the wire.
    pub deletions: Vec<(String, i8)>,
    /// Credentials to create or replace.
    pub upsertions: Vec<ScramUpsertion>,
}

/// A credential to create or replace. Debug output hides the password.
#[derive(Clone, PartialEq)]
pub struct ScramUpsertion {
    /// The user.
    pub user: String,
    /// Mechanism, as on the wire.
    pub mechanism: i8,
    /// The number of hash iterations that the client used.
    pub iterations: i32,
    /// The client's random salt.
    pub salt: Bytes,
    /// The password, salted and hashed.
    pub salted_password: Bytes,
}

impl fmt::Debug for ScramUpsertion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramUpsertion")
            .field("user", &self.user)
            .field("mechanism", &self.mechanism)
            .field("iterations", &self.iterations)
            .finish_non_exhaustive()
    }
}

/// The record that changes a user's credential, or the error.
type CredentialChange = Result<Record, ApiError>;

impl ControllerOperation<'_> {
    /// AlterUserScramCredentials: applies each valid change.
    pub(super) fn alter_scram(&mut self, request: &AlterScram) -> Response {
        let mut changes: BTreeMap<&str, CredentialChange> = BTreeMap::new();
        for (user, mechanism) in &request.deletions {
            add_change(&mut changes, user, || self.delete_scram(user, *mechanism));
        }
        for upsertion in &request.upsertions {
            add_change(&mut changes, &upsertion.user, || self.upsert_scram(upsertion));
        }
        let results = changes
            .into_iter()
            .map(|(user, change)| (user.to_owned(), change.map(|record| self.push(record))));
        Response::ScramAltered(results.collect())
    }

    fn check_user(&self, user: &str, mechanism: i8) -> Result<ScramMechanism, ApiError> {
        if !self.version.supports_scram() {
            let text = "The current metadata.version does not support SCRAM";
            return Err(ApiError::new(ErrorCode::UnsupportedVersion, text));
        }
        if user.is_empty() {
            return Err(unacceptable_credential("Username must not be empty"));
        }
        let unknown =
            || ApiError::new(ErrorCode::UnsupportedSaslMechanism, "Unknown SCRAM mechanism");
        ScramMechanism::from_code(mechanism).ok_or_else(unknown)
    }

    fn delete_scram(&self, user: &str, mechanism: i8) -> CredentialChange {
        let key = (self.check_user(user, mechanism)?, user.to_owned());
        if !self.image.scram_credentials().contains_key(&key) {
            let text = "Attempt to delete a user credential that does not exist";
            return Err(ApiError::new(ErrorCode::ResourceNotFound, text));
        }
        Ok(Record::new(RemoveUserScramCredentialRecord { name: user.into(), mechanism }))
    }

    fn upsert_scram(&self, upsertion: &ScramUpsertion) -> CredentialChange {
        let ScramUpsertion { user, iterations, salt, salted_password, .. } = upsertion;
        let mechanism = self.check_user(user, upsertion.mechanism)?;
        if *iterations < ScramMechanism::MIN_ITERATIONS {
            return Err(unacceptable_credential("Too few iterations"));
        }
        if *iterations > ScramMechanism::MAX_ITERATIONS {
            return Err(unacceptable_credential("Too many iterations"));
        }
        if salted_password.is_empty() {
            // Java's HMAC rejects an empty key, so Kafka returns this error.
            return Err(ErrorCode::UnknownServerError.into());
        }
        let credential =
            ScramCredential::new(mechanism, salt.clone(), salted_password, *iterations);
        Ok(Record::new(credential.to_record(mechanism, user)))
    }
}

/// Adds a user's change; a second change for the same user makes both fail.
fn add_change<'a>(
    changes: &mut BTreeMap<&'a str, CredentialChange>,
    user: &'a str,
    build_change: impl FnOnce() -> CredentialChange,
) {
    match changes.entry(user) {
        Entry::Vacant(entry) => {
            entry.insert(build_change());
        }
        Entry::Occupied(mut entry) => {
            if entry.get().is_ok() {
                let text = "A user credential cannot be altered twice in the same request";
                *entry.get_mut() = Err(ApiError::new(ErrorCode::DuplicateResource, text));
            }
        }
    }
}

fn unacceptable_credential(text: &str) -> ApiError {
    ApiError::new(ErrorCode::UnacceptableCredential, text)
}
