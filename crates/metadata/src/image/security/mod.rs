//! Authorization and authentication metadata: ACLs, SCRAM credentials and delegation tokens.
//!
//! The image only stores them. The authorizer evaluates the ACLs and brokers verify the credentials, both outside this
//! crate.

mod acl;
pub(crate) mod codes;
mod scram;
mod token;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use ottla_types::Uuid;

pub use acl::{Acl, AclFilter};
pub use scram::{ScramCredential, ScramMechanism};
pub use token::{DelegationToken, TokenHmac, TokenKey};

use super::ClusterImage;
use super::error::ApplyError;
use crate::deprecated::RecordCache;
use crate::features::MetadataVersion;
use crate::generated::MetadataRecord;
use crate::record::Record;

/// Identifies a SCRAM credential: mechanism and user.
pub type ScramKey = (ScramMechanism, String);

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct SecurityImage {
    pub(super) acls: OrdMap<Uuid, Arc<Acl>>,
    /// The ACLs indexed by content, to check whether an ACL exists.
    by_content: OrdSet<(Arc<Acl>, Uuid)>,
    pub(super) scram: OrdMap<ScramKey, Arc<ScramCredential>>,
    pub(super) tokens: OrdMap<String, Arc<DelegationToken>>,
    record_cache: RecordCache,
}

impl SecurityImage {
    /// Applies a record; records unrelated to security are ignored.
    pub(super) fn apply(&mut self, record: &MetadataRecord) -> Result<(), ApplyError> {
        use MetadataRecord as M;
        self.record_cache = RecordCache::default();

        match record {
            M::AccessControlEntry(record) => {
                self.remove_acl(record.id);
                let acl = Arc::new(Acl::from_record(record));
                self.by_content.insert((Arc::clone(&acl), record.id));
                self.acls.insert(record.id, acl);
            }
            M::RemoveAccessControlEntry(record) => self.remove_acl(record.id),
            M::UserScramCredential(record) => {
                let bad =
                    ApplyError::BadField { record: "UserScramCredential", field: "Mechanism" };
                let mechanism = ScramMechanism::from_code(record.mechanism).ok_or(bad)?;
                let credential = Arc::new(ScramCredential::from_record(record));
                self.scram.insert((mechanism, record.name.to_string()), credential);
            }
            M::RemoveUserScramCredential(record) => {
                let bad = ApplyError::BadField {
                    record: "RemoveUserScramCredential",
                    field: "Mechanism",
                };
                let mechanism = ScramMechanism::from_code(record.mechanism).ok_or(bad)?;
                self.scram.remove(&(mechanism, record.name.to_string()));
            }
            M::DelegationToken(record) => {
                let token = Arc::new(DelegationToken::from_record(record));
                self.tokens.insert(record.token_id.to_string(), token);
            }
            M::RemoveDelegationToken(record) => {
                self.tokens.remove(record.token_id.as_str());
            }
            _ => {}
        }

        Ok(())
    }

    fn remove_acl(&mut self, id: Uuid) {
        if let Some(acl) = self.acls.remove(&id) {
            self.by_content.remove(&(acl, id));
        }
    }

    /// Passes the snapshot records that `version` supports to `write`.
    pub(super) fn write_snapshot_records(
        &self,
        version: MetadataVersion,
        write: &mut impl FnMut(Record),
    ) {
        for (id, acl) in &self.acls {
            write(Record::new(acl.to_record(*id)));
        }
        if version.supports_scram() {
            for ((mechanism, user), credential) in &self.scram {
                write(Record::new(credential.to_record(*mechanism, user)));
            }
        }
        if version.supports_delegation_tokens() {
            for (id, token) in &self.tokens {
                write(Record::new(token.to_record(id)));
            }
        }
    }
}

impl ClusterImage {
    /// ACLs by id.
    pub fn acls(&self) -> &OrdMap<Uuid, Arc<Acl>> {
        &self.security.acls
    }

    /// Whether there is an ACL with exactly this content.
    pub fn has_acl(&self, acl: &Arc<Acl>) -> bool {
        let mut from = self.security.by_content.range((Arc::clone(acl), Uuid::ZERO)..);
        from.next().is_some_and(|(found, _)| found == acl)
    }

    /// The ACLs that match `filter`, ordered by id. A filter for one resource examines only that resource's ACLs.
    pub fn matching_acls(&self, filter: &AclFilter) -> Vec<(Uuid, &Arc<Acl>)> {
        let Some(name) = filter.exact_resource_name() else {
            let matching = self.acls().iter().filter(|(_, acl)| filter.matches(acl));
            return matching.map(|(id, acl)| (*id, acl)).collect();
        };

        // The index is sorted by resource, pattern type and principal, in that order.
        let principal =
            if filter.pattern_type == codes::ANY { None } else { filter.principal.as_ref() };
        let first = Acl {
            resource_type: filter.resource_type,
            resource_name: name.to_owned(),
            pattern_type: principal.map_or(i8::MIN, |_| filter.pattern_type),
            principal: principal.cloned().unwrap_or_default(),
            host: String::new(),
            operation: i8::MIN,
            permission_type: i8::MIN,
        };

        let from_first = self.security.by_content.range((Arc::new(first), Uuid::ZERO)..);
        let candidates = from_first.take_while(|(acl, _)| {
            (acl.resource_type, acl.resource_name.as_str()) == (filter.resource_type, name)
                && principal.is_none_or(|principal| *principal == acl.principal)
        });

        let matching = candidates.filter(|(acl, _)| filter.matches(acl));
        let mut matching: Vec<_> = matching.map(|(acl, id)| (*id, acl)).collect();
        matching.sort_unstable_by_key(|(id, _)| *id);
        matching
    }

    /// SCRAM credentials by mechanism and user.
    pub fn scram_credentials(&self) -> &OrdMap<ScramKey, Arc<ScramCredential>> {
        &self.security.scram
    }

    /// Delegation tokens by id, including expired tokens that have not been removed yet.
    pub fn delegation_tokens(&self) -> &OrdMap<String, Arc<DelegationToken>> {
        &self.security.tokens
    }

    pub(crate) fn record_cache(&self) -> &RecordCache {
        &self.security.record_cache
    }
}

#[cfg(test)]
mod tests {
    use ottla_types::{LeaderEpoch, Offset};

    use super::*;
    use crate::ImageDelta;
    use crate::generated::{
        AccessControlEntryRecord, DelegationTokenRecord, FeatureLevelRecord,
        RemoveAccessControlEntryRecord, RemoveDelegationTokenRecord,
        RemoveUserScramCredentialRecord, UserScramCredentialRecord,
    };

    fn acl(number: u64, operation: i8) -> MetadataRecord {
        let (resource_type, pattern_type, permission_type) = (2, 3, 3);
        AccessControlEntryRecord {
            id: Uuid::from_parts(1, number),
            resource_type,
            resource_name: "orders".into(),
            pattern_type,
            principal: "User:ada".into(),
            host: "*".into(),
            operation,
            permission_type,
        }
        .into()
    }

    #[test]
    fn indexed_search_finds_the_same_acls_as_a_scan() {
        let mut image = ClusterImage::new();
        let (names, principals) = (["*", "ord", "orders"], ["User:ada", "User:bob"]);
        for number in 0..48_u8 {
            let pick = |stride: u8, count: u8| usize::from(number / stride % count);
            let record = AccessControlEntryRecord {
                id: Uuid::from_parts(1, u64::from(number) * 29 % 48),
                resource_type: [2, 3][pick(1, 2)],
                pattern_type: [3, 4][pick(2, 2)],
                principal: principals[pick(4, 2)].into(),
                operation: [3, 4][pick(8, 2)],
                resource_name: names[pick(16, 3)].into(),
                host: "*".into(),
                permission_type: 3,
            };
            image.apply(&record.into(), Offset(1)).unwrap();
        }
        for number in 0..144_u8 {
            let pick = |stride: u8, count: u8| usize::from(number / stride % count);
            let filter = AclFilter {
                resource_type: [1, 2, 3][pick(1, 3)],
                pattern_type: [1, 2, 3, 4][pick(3, 4)],
                principal: principals.get(pick(12, 3)).map(|it| (*it).to_owned()),
                resource_name: names.get(pick(36, 4)).map(|it| (*it).to_owned()),
                ..AclFilter::ALL
            };
            let scanned = image.acls().iter().filter(|(_, acl)| filter.matches(acl));
            let scanned: Vec<_> = scanned.map(|(id, acl)| (*id, acl)).collect();
            assert!(!scanned.is_empty(), "{filter:?}");
            assert_eq!(image.matching_acls(&filter), scanned, "{filter:?}");
        }
    }

    fn scram(name: &str, mechanism: i8, iterations: i32) -> MetadataRecord {
        UserScramCredentialRecord {
            name: name.into(),
            mechanism,
            salt: b"salt".as_slice().into(),
            stored_key: b"hunter2".as_slice().into(),
            server_key: b"hunter3".as_slice().into(),
            iterations,
        }
        .into()
    }

    fn token(id: &str, expiration_timestamp: i64) -> MetadataRecord {
        DelegationTokenRecord {
            owner: "User:ada".into(),
            requester: "User:bob".into(),
            renewers: vec!["User:eve".into()],
            issue_timestamp: 1,
            max_timestamp: 9,
            expiration_timestamp,
            token_id: id.into(),
        }
        .into()
    }

    fn metadata_version_record(feature_level: i16) -> MetadataRecord {
        FeatureLevelRecord { name: "metadata.version".into(), feature_level }.into()
    }

    fn image(records: &[MetadataRecord]) -> ClusterImage {
        let mut image = ClusterImage::new();
        for record in records {
            image.apply(record, Offset(1)).unwrap();
        }
        image
    }

    /// A snapshot sorts ACLs by id, credentials by mechanism and user, and tokens by id, regardless of their order in
    /// the log.
    #[test]
    fn snapshot_records_are_sorted() {
        let sorted = [
            metadata_version_record(30),
            acl(1, 3),
            acl(2, 4),
            scram("ada", 1, 4096),
            scram("bob", 1, 4096),
            scram("ada", 2, 8192),
            token("a", 5),
            token("b", 6),
        ];
        let mut mixed = sorted.clone();
        mixed.reverse();
        let image = image(&mixed);
        let snapshot = image.snapshot();
        let messages: Vec<_> = snapshot.iter().map(|record| record.message().clone()).collect();
        assert_eq!(messages, sorted);
        let read = ClusterImage::from_snapshot(&snapshot, Offset(2), LeaderEpoch(1)).unwrap();
        assert!(read == image && read.hash() == image.hash());
    }

    #[test]
    fn older_versions_have_no_tokens_and_no_credentials() {
        for (level, count) in [(10, 2), (13, 3), (14, 4)] {
            let all =
                [metadata_version_record(level), acl(1, 3), scram("ada", 1, 4096), token("a", 5)];
            assert_eq!(image(&all).snapshot().len(), count, "level {level}");
        }
    }

    #[test]
    fn delta_contains_security_changes() {
        let old = image(&[acl(1, 3), acl(2, 4), scram("ada", 1, 4096), token("a", 5)]);
        let mut new = old.clone();
        for record in [
            RemoveAccessControlEntryRecord { id: Uuid::from_parts(1, 1) }.into(),
            acl(3, 3),
            scram("ada", 1, 5000),
            token("a", 7),
            token("b", 8),
        ] {
            new.apply(&record, Offset(2)).unwrap();
        }
        let delta = ImageDelta::between(&old, &new);
        let acls: Vec<_> = delta
            .acls
            .iter()
            .map(|(id, change)| (id.0[15], change.old.is_some(), change.new.is_some()))
            .collect();
        assert_eq!(acls, [(1, true, false), (3, false, true)]);
        let [((ScramMechanism::Sha256, user), change)] = delta.scram.as_slice() else {
            panic!("{:?}", delta.scram);
        };
        assert_eq!(user, "ada");
        assert_eq!(change.new.as_ref().map(|credential| credential.iterations), Some(5000));
        let tokens: Vec<_> =
            delta.tokens.iter().map(|(id, change)| (id.as_str(), change.old.is_some())).collect();
        assert_eq!(tokens, [("a", true), ("b", false)]);
        assert!(ImageDelta::between(&new, &new).is_empty());
    }

    /// A log written by Kafka may contain the same ACL under two ids.
    #[test]
    fn an_acl_exists_until_its_last_id_is_removed() {
        let mut image = image(&[acl(1, 3), acl(2, 3)]);
        let duplicated = Arc::clone(image.acls().values().next().unwrap());
        for (number, exists) in [(2, true), (1, false), (7, false)] {
            let id = Uuid::from_parts(1, number);
            image.apply(&RemoveAccessControlEntryRecord { id }.into(), Offset(1)).unwrap();
            assert_eq!(image.has_acl(&duplicated), exists, "after {number}");
        }
    }

    #[test]
    fn remove_records_delete_credentials_and_tokens() {
        let mut image = image(&[scram("ada", 1, 4096), token("a", 5)]);
        let removals: [MetadataRecord; 2] = [
            RemoveUserScramCredentialRecord { name: "ada".into(), mechanism: 1 }.into(),
            RemoveDelegationTokenRecord { token_id: "a".into() }.into(),
        ];
        for record in &removals {
            image.apply(record, Offset(1)).unwrap();
        }
        assert!(image.is_empty());
        let unknown = image.apply(&scram("ada", 3, 4096), Offset(1));
        assert_eq!(
            unknown.unwrap_err().to_string(),
            "UserScramCredential: invalid value in field Mechanism"
        );
    }

    #[test]
    fn debug_output_hides_scram_keys() {
        let record = Record::new(scram("ada", 1, 4096));
        let image = image(&[record.message().clone()]);
        // Leaked key bytes would print either as text or as a list of numbers, so check for both.
        for text in [format!("{image:?}"), format!("{record:?}")] {
            assert!(text.contains("ada") && text.contains("4096"), "{text}");
            assert!(!text.contains("hunter") && !text.contains("104, 117"), "{text}");
        }
    }
}
