//! Denies writes to topics on the source.

use ottla_auth::{Acl, AclFilter, Operation, PatternFilter, Permission, Principal, ResourceType};
use ottla_client::Admin;

use crate::{Exit, Failure};

/// The DENY ACLs that the source lacks.
pub(super) struct Fence<'a> {
    source: &'a Admin,
    acls: Vec<Acl>,
}

impl<'a> Fence<'a> {
    pub(super) async fn plan(source: &'a Admin, topics: &[String]) -> Result<Self, Failure> {
        let existing = source
            .describe_acls(&AclFilter {
                resource_type: Some(ResourceType::Topic),
                ..AclFilter::default()
            })
            .await?;
        let mut acls = Vec::new();

        for topic in topics {
            let applies = |acl: &Acl| {
                PatternFilter::Match.matches(Some(topic), acl.pattern_type, &acl.resource_name)
            };
            if !existing.iter().any(applies) {
                let hint = "With allow.everyone.if.no.acl.found, a first ACL would also deny reads. Otherwise only super users \
                            can write, and no ACL stops them. Promote without --fence.";
                return Err(Failure::new(
                    Exit::Conflict,
                    format!("topic {topic} has no ACL on the source"),
                )
                .with_hint(hint));
            }

            let write =
                Acl::allow(Principal::everyone(), Operation::Write, ResourceType::Topic, topic);
            acls.extend(
                Some(Acl { permission: Permission::Deny, ..write })
                    .filter(|acl| !existing.contains(acl)),
            );
        }
        Ok(Self { source, acls })
    }

    pub(super) async fn raise(&self) -> Result<(), Failure> {
        for chunk in self.acls.chunks(1000) {
            self.source.create_acls(chunk).await?.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    pub(super) async fn lower(&self) -> Result<(), Failure> {
        for chunk in self.acls.chunks(1000) {
            let filters = Vec::from_iter(chunk.iter().map(AclFilter::exactly));
            self.source
                .delete_acls(&filters)
                .await?
                .into_iter()
                .try_for_each(|result| result.map(drop))?;
        }
        Ok(())
    }
}
