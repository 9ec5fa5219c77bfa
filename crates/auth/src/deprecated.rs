//! Deprecated names from earlier releases, kept so that existing programs still compile.

use std::time::Duration;

use ottla_types::{MonoTime, Uuid, WallTime};

use crate::{
    Acl, Action, Authorizer, Client, DenialReasons, KeyRefresh, LoginRetry, Operation, PatternType,
    Permission, ResourceType, TokenLifetime, TokenRenewal, UnknownName, parse_token_error,
};

/// Deprecated re-exports: import these from `ottla-quota`.
pub use ottla_quota::{
    ClientRate, Quota, QuotaKind, QuotaRules, QuotaTable, ReplicationQuota, TokenBucket, Window,
};

/// Deprecated alias of [`DenialReasons`].
#[deprecated(since = "0.1.2", note = "renamed to `DenialReasons`")]
#[doc(hidden)]
pub type Obstacles<'a> = DenialReasons<'a>;

/// Deprecated alias of [`TokenLifetime`].
#[deprecated(since = "0.1.2", note = "renamed to `TokenLifetime`")]
#[doc(hidden)]
pub type TokenLife = TokenLifetime;

/// Deprecated alias of [`parse_token_error`].
#[deprecated(since = "0.1.2", note = "renamed to `parse_token_error`")]
pub fn grant_refusal(response: &[u8]) -> Option<String> {
    parse_token_error(response)
}

impl Operation {
    /// Deprecated alias of [`Self::from_filter_code`].
    #[deprecated(since = "0.1.2", note = "renamed to `from_filter_code`")]
    pub fn wanted(code: i8) -> Result<Option<Self>, UnknownName> {
        Self::from_filter_code(code)
    }
}

impl PatternType {
    /// Deprecated alias of [`Self::from_filter_code`].
    #[deprecated(since = "0.1.2", note = "renamed to `from_filter_code`")]
    pub fn wanted(code: i8) -> Result<Option<Self>, UnknownName> {
        Self::from_filter_code(code)
    }
}

impl Permission {
    /// Deprecated alias of [`Self::from_filter_code`].
    #[deprecated(since = "0.1.2", note = "renamed to `from_filter_code`")]
    pub fn wanted(code: i8) -> Result<Option<Self>, UnknownName> {
        Self::from_filter_code(code)
    }
}

impl ResourceType {
    /// Deprecated alias of [`Self::from_filter_code`].
    #[deprecated(since = "0.1.2", note = "renamed to `from_filter_code`")]
    pub fn wanted(code: i8) -> Result<Option<Self>, UnknownName> {
        Self::from_filter_code(code)
    }
}

impl Authorizer {
    /// Deprecated alias of [`Self::apply_changes`].
    #[deprecated(since = "0.1.2", note = "renamed to `apply_changes`")]
    pub fn change(
        &mut self,
        removed: impl IntoIterator<Item = Uuid>,
        added: impl IntoIterator<Item = (Uuid, Acl)>,
    ) {
        self.apply_changes(removed, added)
    }

    /// Deprecated alias of [`Self::denial_reasons`].
    #[deprecated(since = "0.1.2", note = "renamed to `denial_reasons`")]
    pub fn obstacles(&self, client: Client<'_>, action: Action<'_>) -> DenialReasons<'_> {
        self.denial_reasons(client, action)
    }
}

impl KeyRefresh {
    /// Deprecated alias of [`Self::expedite`].
    #[deprecated(since = "0.1.2", note = "renamed to `expedite`")]
    pub fn hurry(&mut self, now: MonoTime) -> MonoTime {
        self.expedite(now)
    }

    /// Deprecated alias of [`Self::record_success`].
    #[deprecated(since = "0.1.2", note = "renamed to `record_success`")]
    pub fn fetched(&mut self, keys_changed: bool, now: MonoTime) {
        self.record_success(keys_changed, now)
    }

    /// Deprecated alias of [`Self::record_failure`].
    #[deprecated(since = "0.1.2", note = "renamed to `record_failure`")]
    pub fn failed(&mut self, now: MonoTime) -> u32 {
        self.record_failure(now)
    }
}

impl TokenRenewal {
    /// Deprecated alias of [`Self::refresh_delay`].
    #[deprecated(since = "0.1.2", note = "renamed to `refresh_delay`")]
    pub fn wait(&self, life: TokenLifetime, now: WallTime, random: f64) -> Duration {
        self.refresh_delay(life, now, random)
    }
}

impl LoginRetry {
    /// Deprecated alias of [`Self::next_backoff`].
    #[deprecated(since = "0.1.2", note = "renamed to `next_backoff`")]
    pub fn pause(&self, failures: u32, since_first: Duration) -> Option<Duration> {
        self.next_backoff(failures, since_first)
    }
}
