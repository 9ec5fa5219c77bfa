//! ACLs, credentials and tokens as raw records, for compatibility with release 0.1.0.
#![allow(deprecated, reason = "this module defines the deprecated items")]

use std::sync::{Arc, OnceLock};

use imbl::OrdMap;
use ottla_types::Uuid;

use crate::generated::MetadataRecord;
use crate::{ClusterImage, ImageDelta};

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
pub(super) struct RecordCache(OnceLock<OrdMap<KeptKey, Arc<MetadataRecord>>>);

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
        self.security.record_cache.0.get_or_init(|| {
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
        let (mut new, key) = (old.clone(), KeptKey::Acl(Uuid::ZERO));
        let record = MetadataRecord::from(AccessControlEntryRecord::default());
        new.security.apply(&record).unwrap();
        assert_eq!(*new.kept()[&key], record);
        assert_eq!(ImageDelta::between(&old, &new).kept, [key]);
    }
}
