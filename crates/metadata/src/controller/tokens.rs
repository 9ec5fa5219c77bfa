//! Delegation tokens (KIP-48): creating, renewing and expiring them, and removing expired tokens.
//!
//! Source: Kafka's `DelegationTokenControlManager`. The request handler checks that the client did not itself
//! authenticate with a token, and whether it may create tokens for another user.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use ottla_types::{ErrorCode, WallTime};

use super::op::ControllerOperation;
use super::request::{ApiError, Response};
use crate::generated::RemoveDelegationTokenRecord;
use crate::image::{DelegationToken, TokenHmac, TokenKey};

/// Maximum number of tokens removed in one operation.
const EXPIRED_TOKENS_MAX: usize = 1_000;
/// The principal type prefix that every renewer must have.
const USER_PREFIX: &str = "User:";

/// Settings for delegation tokens.
#[derive(Clone, Debug)]
pub struct TokenRules {
    /// `delegation.token.secret.key`.
    pub key: TokenKey,
    /// `delegation.token.max.lifetime.ms`.
    pub max_lifetime: Duration,
    /// `delegation.token.expiry.time.ms`: how long a token is valid unless it is renewed.
    pub renew_period: Duration,
    /// `delegation.token.expiry.check.interval.ms`.
    pub check_interval: Duration,
}

/// A token to create. Principals are strings such as `User:alice`.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateToken {
    /// The client's principal.
    pub requester: String,
    /// The token's owner, if different from the requester.
    pub owner: Option<String>,
    /// Principals that may renew the token, besides the owner.
    pub renewers: Vec<String>,
    /// Maximum lifetime in milliseconds, as on the wire: 0 or less selects the server's limit.
    pub max_lifetime_ms: i64,
}

/// A request to change a token's expiry time. Debug output hides the HMAC.
#[derive(Clone, PartialEq)]
pub struct ChangeToken {
    /// The client's principal.
    pub principal: String,
    /// HMAC of the token.
    pub hmac: Bytes,
    /// Milliseconds from now until expiry, as on the wire. When renewing, 0 or less selects the server's default. When
    /// expiring, a negative value expires the token immediately.
    pub period_ms: i64,
}

impl fmt::Debug for ChangeToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChangeToken")
            .field("principal", &self.principal)
            .field("period_ms", &self.period_ms)
            .finish_non_exhaustive()
    }
}

/// A token that was created.
#[derive(Clone, Debug, PartialEq)]
pub struct CreatedToken {
    /// The token id.
    pub id: String,
    /// The token's HMAC, which is the client's password.
    pub hmac: TokenHmac,
    /// The token's principals and timestamps.
    pub token: DelegationToken,
}

impl<'a> ControllerOperation<'a> {
    fn token_rules(&self) -> Result<&'a TokenRules, ApiError> {
        let rules = self.config.tokens.as_ref().ok_or(ErrorCode::DelegationTokenAuthDisabled)?;
        if !self.version.supports_delegation_tokens() {
            return Err(ErrorCode::UnsupportedVersion.into());
        }
        Ok(rules)
    }

    pub(super) fn create_token(&mut self, request: CreateToken) -> Result<Response, ApiError> {
        let rules = self.token_rules()?;
        let CreateToken { requester, owner, renewers, max_lifetime_ms } = request;
        let max = self.wall_time.plus(capped_duration(rules.max_lifetime, max_lifetime_ms));
        let expires = max.min(self.wall_time.plus(rules.renew_period));
        if renewers.iter().any(|renewer| !renewer.starts_with(USER_PREFIX)) {
            return Err(ErrorCode::InvalidPrincipalType.into());
        }
        let id = self.rng.uuid().to_string();
        let hmac = rules.key.hmac(&id);
        let owner = owner.unwrap_or_else(|| requester.clone());
        let issued = self.wall_time;
        let token = DelegationToken { owner, requester, renewers, issued, max, expires };
        self.push_v0(token.to_record(&id));
        Ok(Response::TokenCreated(CreatedToken { id, hmac, token }))
    }

    /// Finds a token by its HMAC. The request has no token id, so all tokens are tried.
    fn find_token(&self, hmac: &[u8]) -> Result<(String, DelegationToken), ApiError> {
        let key = &self.token_rules()?.key;
        let mut tokens = self.image.delegation_tokens().iter();
        let found = tokens.find(|(id, _)| key.verify(id, hmac));
        let (id, token) = found.ok_or(ErrorCode::DelegationTokenNotFound)?;
        Ok((id.clone(), DelegationToken::clone(token)))
    }

    pub(super) fn renew_token(&mut self, request: &ChangeToken) -> Result<Response, ApiError> {
        let (id, token) = self.find_token(&request.hmac)?;
        if token.is_expired(self.wall_time) {
            return Err(ErrorCode::DelegationTokenExpired.into());
        }
        if !token.may_renew(&request.principal) {
            return Err(ErrorCode::DelegationTokenOwnerMismatch.into());
        }
        let period = capped_duration(self.token_rules()?.renew_period, request.period_ms);
        Ok(self.set_token_expiry(&id, token, period))
    }

    pub(super) fn expire_token(&mut self, request: &ChangeToken) -> Result<Response, ApiError> {
        let (id, token) = self.find_token(&request.hmac)?;
        if !token.may_renew(&request.principal) {
            return Err(ErrorCode::DelegationTokenOwnerMismatch.into());
        }
        let Ok(period) = u64::try_from(request.period_ms) else {
            self.push_v0(RemoveDelegationTokenRecord { token_id: id.into() });
            return Ok(Response::TokenExpires(self.wall_time));
        };
        if token.is_expired(self.wall_time) {
            return Err(ErrorCode::DelegationTokenExpired.into());
        }
        Ok(self.set_token_expiry(&id, token, Duration::from_millis(period)))
    }

    /// Sets a token to expire after `period`, capped at its maximum lifetime.
    fn set_token_expiry(
        &mut self,
        id: &str,
        mut token: DelegationToken,
        period: Duration,
    ) -> Response {
        let expires: WallTime = token.max.min(self.wall_time.plus(period));
        token.expires = expires;
        self.push_v0(token.to_record(id));
        Response::TokenExpires(expires)
    }

    /// Removes expired tokens; returns whether there may be more.
    pub(super) fn remove_expired_tokens(&mut self) -> bool {
        let tokens = self.image.delegation_tokens().iter();
        let expired = tokens.filter(|(_, token)| token.is_expired(self.wall_time));
        let expired: Vec<String> =
            expired.map(|(id, _)| id.clone()).take(EXPIRED_TOKENS_MAX).collect();
        let more = expired.len() == EXPIRED_TOKENS_MAX;
        for id in expired {
            self.push_v0(RemoveDelegationTokenRecord { token_id: id.into() });
        }
        more
    }
}

/// The requested duration, capped at `limit`; 0 or less selects the limit.
fn capped_duration(limit: Duration, requested_ms: i64) -> Duration {
    let requested = u64::try_from(requested_ms).ok().filter(|requested| *requested > 0);
    requested.map_or(limit, |requested| limit.min(Duration::from_millis(requested)))
}
