//! Admin calls for SCRAM credentials (KIP-554): describe, set, delete.
//!
//! The password is never sent: the client salts and hashes it.

use std::fmt;

use bytes::Bytes;
use ottla_auth::Operation;
use ottla_codec::Str;
use ottla_protocol::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    DescribeUserScramCredentialsRequest,
    alter_user_scram_credentials_request::{ScramCredentialDeletion, ScramCredentialUpsertion},
    describe_user_scram_credentials_request,
};
use ottla_types::ErrorCode;

use super::{Admin, pick_error};
use crate::error::{BrokerError, ClientError, via_controller};
use crate::permission::{Requires as _, Resource};

/// A SCRAM mechanism in an admin call. A newer broker may report one that this client does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScramMechanism {
    /// SCRAM-SHA-256.
    Sha256,
    /// SCRAM-SHA-512.
    Sha512,
    /// Unknown to this client.
    Unknown,
}

impl ScramMechanism {
    /// Every mechanism except [`Self::Unknown`].
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    const fn to_auth_mechanism(self) -> Option<ottla_auth::ScramMechanism> {
        match self {
            Self::Unknown => None,
            Self::Sha256 => Some(ottla_auth::ScramMechanism::Sha256),
            Self::Sha512 => Some(ottla_auth::ScramMechanism::Sha512),
        }
    }

    fn code(self) -> i8 {
        self.to_auth_mechanism().map_or(0, ottla_auth::ScramMechanism::code)
    }

    /// The mechanism name, as Kafka's tools print it.
    pub const fn name(self) -> &'static str {
        match self.to_auth_mechanism() {
            Some(mechanism) => mechanism.name(),
            None => "UNKNOWN",
        }
    }

    fn salted_password(
        self,
        password: &[u8],
        salt: &[u8],
        iterations: u32,
    ) -> Result<Bytes, ClientError> {
        let unknown = || ClientError::Invalid("unknown SCRAM mechanism".to_owned());
        let mechanism = self.to_auth_mechanism().ok_or_else(unknown)?;
        Ok(mechanism.salted_password(password, salt, iterations).into())
    }
}

/// A SCRAM credential, without its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScramCredential {
    /// Hash function.
    pub mechanism: ScramMechanism,
    /// Number of iterations.
    pub iterations: i32,
}

/// A change to a user's credentials.
#[derive(Clone, Copy)]
pub enum ScramAlteration<'a> {
    /// Removes the credential of this mechanism.
    Delete(ScramMechanism),
    /// Creates a credential, or replaces the existing one.
    Set {
        /// Hash function.
        mechanism: ScramMechanism,
        /// Number of iterations.
        iterations: u32,
        /// The salt, which must come from a cryptographically secure random source.
        salt: &'a [u8],
        /// The password.
        password: &'a [u8],
    },
}

/// Omits the password.
impl fmt::Debug for ScramAlteration<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Delete(mechanism) => f.debug_tuple("Delete").field(mechanism).finish(),
            Self::Set { mechanism, iterations, .. } => f
                .debug_struct("Set")
                .field("mechanism", mechanism)
                .field("iterations", iterations)
                .finish_non_exhaustive(),
        }
    }
}

impl Admin {
    /// Describes the credentials of the given users, or of all; users without credentials are omitted.
    ///
    /// # Errors
    /// Fails if no broker responds or the request is rejected.
    pub async fn describe_scram_credentials(
        &self,
        users: &[&str],
    ) -> Result<Vec<(String, Result<Vec<ScramCredential>, BrokerError>)>, ClientError> {
        let name = |user: &&str| describe_user_scram_credentials_request::UserName {
            name: Str::from(*user),
        };
        let requested = (!users.is_empty()).then(|| users.iter().map(name).collect());
        let request = DescribeUserScramCredentialsRequest { users: requested };

        let (response, _) = self
            .send_to_any_broker("describing SCRAM credentials", &request, |response| {
                response.error_code
            })
            .await?;
        let what = || "SCRAM credentials".to_owned();
        BrokerError::check(response.error_code, response.error_message.as_deref(), what)
            .requires(Operation::Describe, Resource::Cluster)?;

        let has_credentials = |code: i16| code != ErrorCode::ResourceNotFound.code();
        let found =
            response.results.into_iter().filter(|result| has_credentials(result.error_code));
        let described = found.map(|result| {
            let checked =
                BrokerError::check(result.error_code, result.error_message.as_deref(), what)
                    .requires(Operation::Describe, Resource::Cluster);
            let credentials = result.credential_infos.iter().map(|info| {
                let mechanism =
                    ScramMechanism::ALL.into_iter().find(|it| it.code() == info.mechanism);
                ScramCredential {
                    mechanism: mechanism.unwrap_or(ScramMechanism::Unknown),
                    iterations: info.iterations,
                }
            });
            (result.user.as_str().to_owned(), checked.map(|()| credentials.collect()))
        });
        Ok(described.collect())
    }

    /// Alters the credentials of one user.
    ///
    /// # Errors
    /// Fails if a password is empty, no broker responds, or the request is rejected.
    pub async fn alter_scram_credentials(
        &self,
        user: &str,
        changes: &[ScramAlteration<'_>],
    ) -> Result<(), ClientError> {
        let mut request = AlterUserScramCredentialsRequest::default();
        for change in changes {
            let name = Str::from(user);
            match *change {
                ScramAlteration::Delete(mechanism) => {
                    let mechanism = mechanism.code();
                    request.deletions.push(ScramCredentialDeletion { name, mechanism });
                }
                ScramAlteration::Set { password: [], .. } => {
                    return Err(empty_password_error(user).into());
                }
                ScramAlteration::Set { mechanism, iterations, salt, password } => {
                    let wire = i32::try_from(iterations);
                    request.upsertions.push(ScramCredentialUpsertion {
                        name,
                        mechanism: mechanism.code(),
                        iterations: wire.map_err(|_| {
                            ClientError::Invalid("iteration count too large".to_owned())
                        })?,
                        salt: Bytes::copy_from_slice(salt),
                        salted_password: mechanism.salted_password(password, salt, iterations)?,
                    });
                }
            }
        }

        let code = |response: &AlterUserScramCredentialsResponse| {
            pick_error(response.results.iter().map(|result| result.error_code))
        };
        let (response, _) = self
            .send_to_any_broker(&via_controller("altering SCRAM credentials"), &request, code)
            .await?;

        for result in &response.results {
            let what = || format!("SCRAM credentials of {}", result.user);
            BrokerError::check(result.error_code, result.error_message.as_deref(), what)
                .requires(Operation::Alter, Resource::Cluster)?;
        }

        Ok(())
    }
}

/// The client rejects an empty password itself, because the broker receives only the hash and cannot detect one.
fn empty_password_error(user: &str) -> BrokerError {
    BrokerError {
        what: format!("SCRAM credentials of {user}"),
        code: ErrorCode::UnacceptableCredential,
        message: Some("Password must not be empty".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn salted_passwords_match_pbkdf2_test_vectors() {
        // The salt and password are from the example in RFC 7677; the expected values are from Python's
        // `hashlib.pbkdf2_hmac`.
        let check = |mechanism: ScramMechanism, salt: &[u8], expected: &str| {
            let salted = mechanism.salted_password(b"pencil", salt, 4096).unwrap();
            let hex: String = salted.iter().map(|byte| format!("{byte:02x}")).collect();
            assert_eq!(hex, expected, "{}", mechanism.name());
        };
        let salt = [91, 109, 153, 104, 157, 18, 53, 142, 236, 160, 75, 20, 18, 54, 250, 129];
        check(
            ScramMechanism::Sha256,
            &salt,
            "c4a49510323ab4f952cac1fa99441939e78ea74d6be81ddf7096e87513dc615d",
        );
        check(
            ScramMechanism::Sha512,
            &salt,
            "f16efe1be67f1d09502ebd5ed9262fddffba5a377ab4f0b687e5ed5ba0f50686b8a4ae166476da8ab3b951d2fa9238b63998f45461bc33a464814949cec9631d",
        );
        assert!(ScramMechanism::Unknown.salted_password(b"", b"", 1).is_err());
    }

    #[test]
    fn debug_output_omits_the_password() {
        let change = ScramAlteration::Set {
            mechanism: ScramMechanism::Sha256,
            iterations: 4096,
            salt: b"salt",
            password: b"pencil",
        };
        assert_eq!(format!("{change:?}"), "Set { mechanism: Sha256, iterations: 4096, .. }");
    }
}
