//! Deprecated names from earlier releases, kept so that existing programs still compile.
#![allow(deprecated, reason = "this module defines the deprecated items")]

use std::sync::{Arc, OnceLock};

use imbl::OrdMap;
use ottla_types::{MonoTime, NodeId, Offset, Uuid};

use crate::controller::{Allowance, ByteCount, Controller, Request, SnapshotTrigger, Token};
use crate::features::MetadataVersion;
use crate::generated::MetadataRecord;
use crate::{ClusterImage, ImageDelta, ImageStats, PartitionState};

/// Deprecated alias of [`ImageStats`].
#[deprecated(since = "0.1.2", note = "renamed to `ImageStats`")]
#[doc(hidden)]
pub type Figures = ImageStats;

impl Controller {
    /// Deprecated alias of [`Self::handle_with_quota`].
    #[deprecated(since = "0.1.2", note = "renamed to `handle_with_quota`")]
    pub fn handle_within(
        &mut self,
        now: MonoTime,
        request: Request,
        allowance: &mut Allowance,
    ) -> Token {
        self.handle_with_quota(now, request, allowance)
    }

    /// Deprecated alias of [`Self::mark_committed`].
    #[deprecated(since = "0.1.2", note = "renamed to `mark_committed`")]
    pub fn committed(&mut self, end: Offset) {
        self.mark_committed(end)
    }
}

impl SnapshotTrigger {
    /// Deprecated alias of [`Self::record_applied_bytes`].
    #[deprecated(since = "0.1.2", note = "renamed to `record_applied_bytes`")]
    pub fn applied(&mut self, bytes: ByteCount) {
        self.record_applied_bytes(bytes)
    }

    /// Deprecated alias of [`Self::record_snapshot`].
    #[deprecated(since = "0.1.2", note = "renamed to `record_snapshot`")]
    pub fn written(&mut self, now: MonoTime) {
        self.record_snapshot(now)
    }
}

impl MetadataVersion {
    /// Deprecated alias of [`Self::supports_scram`].
    #[deprecated(since = "0.1.2", note = "renamed to `supports_scram`")]
    pub fn scram(self) -> bool {
        self.supports_scram()
    }

    /// Deprecated alias of [`Self::supports_transactions`].
    #[deprecated(since = "0.1.2", note = "renamed to `supports_transactions`")]
    pub fn transactions(self) -> bool {
        self.supports_transactions()
    }

    /// Deprecated alias of [`Self::supports_delegation_tokens`].
    #[deprecated(since = "0.1.2", note = "renamed to `supports_delegation_tokens`")]
    pub fn delegation_tokens(self) -> bool {
        self.supports_delegation_tokens()
    }

    /// Deprecated alias of [`Self::supports_controller_registration`].
    #[deprecated(since = "0.1.2", note = "renamed to `supports_controller_registration`")]
    pub fn controller_registration(self) -> bool {
        self.supports_controller_registration()
    }

    /// Deprecated alias of [`Self::supports_directory_assignment`].
    #[deprecated(since = "0.1.2", note = "renamed to `supports_directory_assignment`")]
    pub fn directories(self) -> bool {
        self.supports_directory_assignment()
    }

    /// Deprecated alias of [`Self::supports_elr`].
    #[deprecated(since = "0.1.2", note = "renamed to `supports_elr`")]
    pub fn eligible_leader_replicas(self) -> bool {
        self.supports_elr()
    }

    /// Deprecated alias of [`Self::supports_cordoned_directories`].
    #[deprecated(since = "0.1.2", note = "renamed to `supports_cordoned_directories`")]
    pub fn cordoned_directories(self) -> bool {
        self.supports_cordoned_directories()
    }

    /// Deprecated alias of [`Self::register_broker_record_version`].
    #[deprecated(since = "0.1.2", note = "renamed to `register_broker_record_version`")]
    pub fn register_broker_record(self) -> i16 {
        self.register_broker_record_version()
    }

    /// Deprecated alias of [`Self::partition_record_version`].
    #[deprecated(since = "0.1.2", note = "renamed to `partition_record_version`")]
    pub fn partition_record(self) -> i16 {
        self.partition_record_version()
    }
}

impl ClusterImage {
    /// Deprecated alias of [`Self::stats`].
    #[deprecated(since = "0.1.2", note = "renamed to `stats`")]
    pub fn figures(&self) -> ImageStats {
        self.stats()
    }
}

impl PartitionState {
    /// Deprecated alias of [`Self::is_leader_or_in_isr_or_elr`].
    #[deprecated(since = "0.1.2", note = "renamed to `is_leader_or_in_isr_or_elr`")]
    pub fn counts_on(&self, node: NodeId) -> bool {
        self.is_leader_or_in_isr_or_elr(node)
    }
}

/// Key of a record in [`ClusterImage::kept`].
#[deprecated(
    since = "0.1.1",
    note = "use the image's `acls`, `scram_credentials` and `delegation_tokens`"
)]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeptKey {
    /// An ACL, by its id.
    Acl(Uuid),
    /// A SCRAM credential, by mechanism code and user name.
    Scram(i8, String),
    /// A delegation token, by its id.
    Token(String),
}

/// A cache of the raw records, filled on first use. Ignored in comparisons, and hidden from `Debug` because the records
/// hold secrets.
#[derive(Clone, Default)]
pub(crate) struct RecordCache(OnceLock<OrdMap<KeptKey, Arc<MetadataRecord>>>);

impl PartialEq for RecordCache {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl std::fmt::Debug for RecordCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("..")
    }
}

impl ClusterImage {
    /// The records of ACLs, SCRAM credentials and delegation tokens.
    #[deprecated(since = "0.1.1", note = "use `acls`, `scram_credentials` and `delegation_tokens`")]
    pub fn kept(&self) -> &OrdMap<KeptKey, Arc<MetadataRecord>> {
        self.record_cache().0.get_or_init(|| {
            let acls = self
                .acls()
                .iter()
                .map(|(id, acl)| (KeptKey::Acl(*id), MetadataRecord::from(acl.to_record(*id))));
            let users = self.scram_credentials().iter().map(|((mechanism, user), credential)| {
                (
                    KeptKey::Scram(mechanism.code(), user.clone()),
                    credential.to_record(*mechanism, user).into(),
                )
            });
            let tokens = self
                .delegation_tokens()
                .iter()
                .map(|(id, token)| (KeptKey::Token(id.clone()), token.to_record(id).into()));
            acls.chain(users).chain(tokens).collect()
        })
    }
}

impl ImageDelta {
    pub(crate) fn with_security_keys(mut self) -> Self {
        let acls = self.acls.iter().map(|(id, _)| KeptKey::Acl(*id));
        let users = self
            .scram
            .iter()
            .map(|((mechanism, user), _)| KeptKey::Scram(mechanism.code(), user.clone()));
        let tokens = self.tokens.iter().map(|(id, _)| KeptKey::Token(id.clone()));
        self.kept = acls.chain(users).chain(tokens).collect();
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generated::AccessControlEntryRecord;

    #[test]
    fn kept_records_track_image_changes() {
        let old = ClusterImage::default();
        assert!(old.kept().is_empty());
        let mut new = old.clone();
        let key = KeptKey::Acl(Uuid::ZERO);
        let record = MetadataRecord::from(AccessControlEntryRecord::default());
        new.apply(&record, Offset::ZERO).unwrap();
        assert_eq!(*new.kept()[&key], record);
        assert_eq!(ImageDelta::between(&old, &new).kept, [key]);
    }
}
