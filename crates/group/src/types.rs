//! Identifier types used by groups, and the time of an event.
//!
//! Kafka does not validate these strings, so neither do the types: they only prevent mix-ups, for example between a
//! group id and a member id.

use std::fmt;

use ottla_types::text_names;
pub use ottla_types::{AppendId, Now, Token};

text_names! {
    /// `group.id`.
    GroupId
    /// The id that the coordinator assigns to a member; empty if the client has none yet.
    MemberId
    /// `group.instance.id` of a static member (KIP-345).
    InstanceId
    /// The group's protocol type: `consumer`, `connect`, `sr` or any other string.
    ProtocolType
    /// Name of an assignor or other protocol that the members agree on, such as `range`.
    ProtocolName
    /// A topic's name as sent by a client or read from a record. Not validated.
    Topic
}

/// A group epoch, assignment epoch or member epoch (KIP-848). A negative member epoch marks a member that has left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(pub i32);

impl Epoch {
    /// Epoch of a member that has left.
    pub const LEFT: Self = Self(-1);
    /// Epoch of a static member that has left temporarily.
    pub const AWAY: Self = Self(-2);

    pub(crate) const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
