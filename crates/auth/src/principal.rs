//! Principals in Kafka's `User:alice` form.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::str::FromStr;
use std::sync::Arc;

/// A principal type and name, such as `User:alice`. Cheap to clone.
#[derive(Clone)]
pub struct Principal {
    /// The full `type:name` string, so that comparisons and lookups need no formatting.
    text: Arc<str>,
    /// The byte index of the colon.
    colon: usize,
    /// The cached hash of `text`, because the principal is looked up on every request.
    hash: u64,
}

/// The string has no colon between type and name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a valid principal: expected a type and a name, such as `User:alice`")]
pub struct InvalidPrincipal(String);

impl Principal {
    /// The principal type assigned by all of Kafka's built-in mechanisms.
    pub const USER_TYPE: &str = "User";

    fn new(text: Arc<str>, colon: usize) -> Self {
        // The hash is unseeded. Hash flooding is not a risk, because only administrators choose the principals that
        // ACLs are indexed by.
        let mut hasher = DefaultHasher::new();
        text.hash(&mut hasher);
        Self { text, colon, hash: hasher.finish() }
    }

    /// A principal of type `User`.
    pub fn user(name: &str) -> Self {
        Self::new(format!("{}:{name}", Self::USER_TYPE).into(), Self::USER_TYPE.len())
    }

    /// `User:ANONYMOUS`, the principal of an unauthenticated client.
    pub fn anonymous() -> Self {
        Self::user("ANONYMOUS")
    }

    /// `User:*`, which ACLs use for all principals.
    pub fn everyone() -> Self {
        Self::user("*")
    }

    /// The principal type, before the colon.
    pub fn kind(&self) -> &str {
        self.text.get(..self.colon).unwrap_or_default()
    }

    /// The name, after the colon.
    pub fn name(&self) -> &str {
        self.text.get(self.colon.saturating_add(1)..).unwrap_or_default()
    }

    /// The full `type:name` string.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether this is [`Principal::everyone`].
    pub fn is_everyone(&self) -> bool {
        self.as_str() == "User:*"
    }

    /// Parses `super.users`. Principals are separated by semicolons because distinguished names contain commas.
    ///
    /// # Errors
    ///
    /// Fails if a principal has no type.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, InvalidPrincipal> {
        text.split(';').map(str::trim).filter(|entry| !entry.is_empty()).map(str::parse).collect()
    }
}

impl FromStr for Principal {
    type Err = InvalidPrincipal;

    fn from_str(text: &str) -> Result<Self, InvalidPrincipal> {
        let colon = text.find(':').ok_or_else(|| InvalidPrincipal(text.to_owned()))?;
        Ok(Self::new(text.into(), colon))
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

impl fmt::Debug for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl PartialEq for Principal {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash && self.text == other.text
    }
}

impl Eq for Principal {}

impl PartialOrd for Principal {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Principal {
    fn cmp(&self, other: &Self) -> Ordering {
        self.text.cmp(&other.text)
    }
}

impl Hash for Principal {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.hash);
    }
}

/// A hasher only for principals: it passes through their cached hash.
#[derive(Default)]
pub(crate) struct PrehashedHasher(u64);

impl Hasher for PrehashedHasher {
    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(byte);
        }
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn principal_splits_at_first_colon_and_round_trips() {
        let name = "User:CN=broker:1,O=Ottla";
        let principal: Principal = name.parse().unwrap();
        assert_eq!((principal.kind(), principal.name()), ("User", "CN=broker:1,O=Ottla"));
        assert_eq!(principal.to_string(), name);
        assert_eq!(Principal::user("alice"), "User:alice".parse().unwrap());
        assert_eq!(Principal::anonymous().as_str(), "User:ANONYMOUS");
        assert!(Principal::everyone().is_everyone());
        let error = "alice".parse::<Principal>().unwrap_err().to_string();
        assert_eq!(
            error,
            "`alice` is not a valid principal: expected a type and a name, such as `User:alice`"
        );
    }

    #[test]
    fn super_users_are_separated_by_semicolons() {
        let users = Principal::parse_list(" User:CN=a,O=b ; User:admin;").unwrap();
        assert_eq!(users, [Principal::user("CN=a,O=b"), Principal::user("admin")]);
        assert!(Principal::parse_list("User:a;admin").is_err());
        assert_eq!(Principal::parse_list("").unwrap(), []);
    }
}
