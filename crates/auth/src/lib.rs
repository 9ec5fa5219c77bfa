//! Authentication and authorization.
//!
//! This crate opens no connections and reads no clock; salts, nonces and timestamps are passed in as arguments.

#![doc = include_str!("../README.md")]

mod acl;
mod authorizer;
mod deprecated;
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
pub use deprecated::*;
pub use jaas::{JaasError, JaasModule};
pub use mapping::{InvalidRule, KerberosRules, NoRule, TlsNameRules};
pub use oauth::{
    AssertionClaims, AssertionRole, ClientCredentials, ExternalVerifier, InvalidKeys,
    InvalidTemplate, JsonWebKeys, KeyRefresh, LoginRetry, OAuthError, OAuthMessage, OAuthToken,
    RefreshTimes, SignedTokens, TokenLifetime, TokenRenewal, UnsecuredTokens, UnsignedAssertion,
    granted_token, parse_token_error, unsecured_token,
};
pub use plain::{PlainError, PlainMessage};
pub use principal::{InvalidPrincipal, Principal};
pub use scram::{
    MIN_SCRAM_ITERATIONS, NonceBytes, ScramChallenge, ScramClient, ScramCredential, ScramDecoy,
    ScramError, ScramMechanism, ScramServer, ScramVerifier,
};
