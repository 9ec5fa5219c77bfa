//! Delegation tokens (KIP-48), with which a user's clients can authenticate for a limited time.
//!
//! The log contains no token secrets: a token's password is an HMAC of its id, which every node computes from the
//! cluster's `delegation.token.secret.key`.

use std::fmt;

use hmac::{Hmac, Mac};
use ottla_types::{Secret, WallTime};
use sha2::Sha512;

use crate::generated::DelegationTokenRecord;

/// A delegation token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelegationToken {
    /// The principal that the token authenticates as, such as `User:alice`.
    pub owner: String,
    /// The principal that requested the token.
    pub requester: String,
    /// Principals that may renew the token, besides the owner.
    pub renewers: Vec<String>,
    /// When the token was issued.
    pub issued: WallTime,
    /// The end of the token's maximum lifetime; renewals cannot extend it past this time.
    pub max: WallTime,
    /// When the token expires unless it is renewed.
    pub expires: WallTime,
}

impl DelegationToken {
    /// Whether the token has expired.
    pub fn is_expired(&self, now: WallTime) -> bool {
        self.max < now || self.expires < now
    }

    /// Whether the principal may renew and expire the token.
    pub fn may_renew(&self, principal: &str) -> bool {
        self.owner == principal || self.renewers.iter().any(|renewer| renewer == principal)
    }

    pub(super) fn from_record(record: &DelegationTokenRecord) -> Self {
        Self {
            owner: record.owner.to_string(),
            requester: record.requester.to_string(),
            renewers: record.renewers.iter().map(ToString::to_string).collect(),
            issued: WallTime::from_millis(record.issue_timestamp),
            max: WallTime::from_millis(record.max_timestamp),
            expires: WallTime::from_millis(record.expiration_timestamp),
        }
    }

    pub(crate) fn to_record(&self, id: &str) -> DelegationTokenRecord {
        DelegationTokenRecord {
            owner: self.owner.as_str().into(),
            requester: self.requester.as_str().into(),
            renewers: self.renewers.iter().map(|renewer| renewer.as_str().into()).collect(),
            issue_timestamp: self.issued.as_millis(),
            max_timestamp: self.max.as_millis(),
            expiration_timestamp: self.expires.as_millis(),
            token_id: id.into(),
        }
    }
}

/// The cluster's secret key, from which token passwords are derived.
#[derive(Clone)]
pub struct TokenKey(Hmac<Sha512>);

impl TokenKey {
    /// Creates the key from the value of `delegation.token.secret.key`.
    pub fn new(secret: &Secret) -> Self {
        let key = Hmac::new_from_slice(secret.expose().as_bytes());
        Self(key.expect("HMAC accepts keys of any length"))
    }

    /// The HMAC of a token. Clients authenticate with its base64 encoding as the password.
    pub fn hmac(&self, token_id: &str) -> TokenHmac {
        TokenHmac(self.0.clone().chain_update(token_id).finalize().into_bytes().into())
    }

    /// Whether `hmac` is the token's HMAC. The comparison is constant-time.
    pub fn verify(&self, token_id: &str, hmac: &[u8]) -> bool {
        self.0.clone().chain_update(token_id).verify_slice(hmac).is_ok()
    }
}

impl fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

/// HMAC of a token. Debug output hides it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct TokenHmac(pub [u8; 64]);

impl fmt::Debug for TokenHmac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected value comes from `openssl dgst -sha512 -hmac`.
    #[test]
    fn token_password_is_hmac_of_token_id() {
        let key = TokenKey::new(&Secret::from("a-secret"));
        let hmac = key.hmac("vS7rAoBZTRKPYDRMpqPF2A");
        let hex: String = hmac.0.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(
            hex,
            "e21d08b12898f546e37c5a9e82e1f3c8411543a96aa49a4c98d0e80e8d58d19b\
             560ff25cb1dcdf1ec1315e7155e9cb8e895762d2b369f01b49908c6f72e2b621"
        );
        assert!(key.verify("vS7rAoBZTRKPYDRMpqPF2A", &hmac.0));
        assert!(!key.verify("vS7rAoBZTRKPYDRMpqPF2B", &hmac.0));
        assert!(!key.verify("vS7rAoBZTRKPYDRMpqPF2A", &hmac.0[..63]));
        assert_eq!(format!("{key:?} {hmac:?}"), "[hidden] [hidden]");
    }
}
