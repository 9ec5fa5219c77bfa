//! Denies writes to topics on the source during a promotion, and allows them again for the way back.

use std::collections::BTreeSet;

use ottla_auth::{Acl, AclFilter, PatternFilter, ResourceType};
use ottla_client::{Admin, ClientError};
use ottla_mirror::fence_acls;
use ottla_types::ErrorCode;

use crate::{Exit, Failure};

const TOPICS_PER_REQUEST: usize = 500;

/// The DENY ACLs of some topics, as [`fence_acls`] returns them.
pub(super) struct Fence<'a> {
    cluster: &'a Admin,
    acls: Vec<[Acl; 2]>,
}

impl<'a> Fence<'a> {
    /// Omits the topics to which an administrator has already denied all writes.
    pub(super) async fn plan(source: &'a Admin, topics: &[String]) -> Result<Self, Failure> {
        let existing = topic_acls(source).await?;
        let mut acls = Vec::new();

        for topic in topics {
            let applies = |acl: &Acl| {
                PatternFilter::Match.matches(Some(topic), acl.pattern_type, &acl.resource_name)
            };
            if !existing.iter().any(applies) {
                let message = format!("topic {topic} has no ACL on the source");
                let hint = "With allow.everyone.if.no.acl.found, a first ACL would also deny reads. Otherwise only super users \
                            can write, and no ACL stops them. Promote without --fence.";
                return Err(Failure::new(Exit::Conflict, message).with_hint(hint));
            }

            let [marker, deny] = fence_acls(topic);
            if existing.contains(&marker) || !existing.contains(&deny) {
                acls.push([marker, deny]);
            }
        }
        Ok(Self { cluster: source, acls })
    }

    /// The fences that an earlier promotion has left on these topics.
    pub(super) async fn find(cluster: &'a Admin, topics: &[String]) -> Result<Self, Failure> {
        let existing = match topic_acls(cluster).await {
            Err(error) if error.code() == Some(ErrorCode::SecurityDisabled) => BTreeSet::new(),
            other => other?,
        };

        let all = topics.iter().map(|topic| fence_acls(topic));
        Ok(Self { cluster, acls: all.filter(|[marker, _]| existing.contains(marker)).collect() })
    }

    pub(super) async fn raise(&self) -> Result<(), Failure> {
        for chunk in self.acls.chunks(TOPICS_PER_REQUEST) {
            let (markers, denies) = split(chunk);
            for acls in [markers, denies] {
                self.cluster.create_acls(&acls).await?.into_iter().collect::<Result<(), _>>()?;
            }
        }
        Ok(())
    }

    pub(super) async fn lower(&self) -> Result<(), Failure> {
        for chunk in self.acls.chunks(TOPICS_PER_REQUEST) {
            let (markers, denies) = split(chunk);
            for acls in [denies, markers] {
                let filters = Vec::from_iter(acls.iter().map(AclFilter::exactly));
                let results = self.cluster.delete_acls(&filters).await?;
                results.into_iter().try_for_each(|result| result.map(drop))?;
            }
        }
        Ok(())
    }
}

/// The markers, and the ACLs that they mark. No reader may see one of the latter without its marker.
fn split(fences: &[[Acl; 2]]) -> (Vec<Acl>, Vec<Acl>) {
    fences.iter().cloned().map(|[marker, deny]| (marker, deny)).unzip()
}

async fn topic_acls(cluster: &Admin) -> Result<BTreeSet<Acl>, ClientError> {
    let filter = AclFilter { resource_type: Some(ResourceType::Topic), ..AclFilter::default() };
    Ok(cluster.describe_acls(&filter).await?.into_iter().collect())
}
