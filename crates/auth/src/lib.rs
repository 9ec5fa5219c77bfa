//! Authentication and authorization.
//!
//! This crate opens no connections and reads no clock; salts, nonces and timestamps are passed in as arguments.

#![doc = include_str!("../README.md")]

mod acl;
mod authorizer;
mod jaas;
mod mapping;
mod oauth;
mod plain;
mod principal;
mod scram;

pub use acl::{
    Acl, AclFilter, CLUSTER_NAME, Operation, PatternFilter, PatternType, Permission, ResourceType,
    Subnet, UnknownName, WILDCARD, host_name,
};
pub use authorizer::{Action, Authorizer, Client, Decision, DenialReasons};
pub use jaas::{JaasError, JaasModule};
pub use mapping::{InvalidRule, KerberosRules, NoRule, TlsNameRules};
pub use oauth::{
    AssertionClaims, AssertionRole, ClientCredentials, ExternalVerifier, InvalidKeys,
    InvalidTemplate, JsonWebKeys, KeyRefresh, LoginRetry, OAuthError, OAuthMessage, OAuthToken,
    RefreshTimes, SignedTokens, TokenLifetime, TokenRenewal, UnsecuredTokens, UnsignedAssertion,
    granted_token, parse_token_error, unsecured_token,
};
/// Deprecated re-exports: import these from `ottla-quota`.
pub use ottla_quota::{
    ClientRate, Quota, QuotaKind, QuotaRules, QuotaTable, ReplicationQuota, TokenBucket, Window,
};
pub use plain::{PlainError, PlainMessage};
pub use principal::{InvalidPrincipal, Principal};
pub use scram::{
    MIN_SCRAM_ITERATIONS, NonceBytes, ScramChallenge, ScramClient, ScramCredential, ScramDecoy,
    ScramError, ScramMechanism, ScramServer, ScramVerifier,
};

// Old names from earlier releases. Re-exports, unlike type aliases, keep constructors and variant imports working.
#[deprecated(since = "0.1.2", note = "renamed to `DenialReasons`")]
#[doc(hidden)]
pub use DenialReasons as Obstacles;
#[deprecated(since = "0.1.2", note = "renamed to `TokenLifetime`")]
#[doc(hidden)]
pub use TokenLifetime as TokenLife;
#[expect(deprecated, reason = "a released name")]
pub use oauth::grant_refusal;
