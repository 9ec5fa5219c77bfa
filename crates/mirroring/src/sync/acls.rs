//! Copies the ACLs of the mirrored topics, their groups and their transactional ids.
//!
//! An ACL is recorded as the mirror's before it is added, and forgotten after it is removed.

use std::collections::BTreeSet;

use ottla_auth::{Acl, AclFilter};
use ottla_client::{Admin, ClientError};
use ottla_mirror::{AclScope, OffsetSnapshot, StateData, StoredAcl, plan_acls};

use super::topics::Selection;
use super::{Clusters, LocalTopics, Syncer};
use crate::context::Error;

const ACLS_PER_REQUEST: usize = 1000;

impl Syncer {
    pub(super) async fn sync_acls(
        &mut self,
        clusters: &Clusters,
        local: &LocalTopics,
        selection: &Selection,
        snapshot: &OffsetSnapshot,
    ) -> Result<(), Error> {
        let all = AclFilter::default();
        let source = clusters
            .source
            .describe_acls(&all)
            .await
            .map_err(|error| format!("cannot read the source's ACLs: {error}"))?;
        let target = clusters
            .target
            .describe_acls(&all)
            .await
            .map_err(|error| format!("cannot read this cluster's ACLs: {error}"))?;

        let mut scope = AclScope::default();
        scope.topics.extend(selection.topics.keys().cloned());
        for (name, topic) in local {
            if topic.mirror.is_promoted() {
                scope.promoted_topics.insert(name.clone());
            } else {
                scope.local_topics.insert(name.clone());
            }
        }
        for (id, offsets) in snapshot.groups.iter().chain(&snapshot.share_groups) {
            let reads =
                |topics: &BTreeSet<String>| offsets.keys().any(|(it, _)| topics.contains(it));
            if reads(&scope.topics) {
                scope.groups.insert(id.clone());
            }
            if reads(&scope.promoted_topics) {
                scope.promoted_groups.insert(id.clone());
            }
        }
        scope.principals.clone_from(&clusters.config.principals);
        scope.transactional_ids = match clusters.source.list_transactions().await {
            Err(ClientError::Unsupported { .. }) => BTreeSet::new(),
            listed => listed?.into_iter().map(|it| it.id).collect(),
        };

        // A new mirror with the name of a deleted one owns none of its ACLs, unless it has the same source.
        let cluster = clusters.config.cluster_id.as_deref().unwrap_or_default();
        let prefix = format!("acl/{}/{cluster}/", self.mirror.name);
        let mut owned = BTreeSet::new();
        for (_, record) in self.context.store.read().await?.with_prefix(&prefix) {
            if let StateData::Acl(stored) = record?.data {
                owned.extend(stored.to_acl());
            }
        }

        let plan = plan_acls(&source, &target.into_iter().collect(), &owned, &scope);
        let key = |acl: &Acl| format!("{prefix}{}", StoredAcl::new(acl).key());
        let added = Vec::from_iter(plan.add_denies.iter().chain(&plan.add_allows));
        let dropped = Vec::from_iter(
            plan.remove_allows.iter().chain(&plan.remove_denies).chain(&plan.release),
        );

        let claims = Vec::from_iter(
            added.iter().map(|acl| (key(acl), Some(StateData::Acl(StoredAcl::new(acl))))),
        );
        self.context.store.write(&claims).await?;

        create(&clusters.target, &plan.add_denies).await?;
        delete(&clusters.target, &plan.remove_allows).await?;
        create(&clusters.target, &plan.add_allows).await?;
        delete(&clusters.target, &plan.remove_denies).await?;

        let tombstones = Vec::from_iter(dropped.iter().map(|acl| (key(acl), None)));
        self.context.store.write(&tombstones).await?;

        owned.extend(added.into_iter().cloned());
        self.report.status.acls = (owned.len() - dropped.len()) as u64;
        Ok(())
    }
}

async fn create(target: &Admin, acls: &[Acl]) -> Result<(), Error> {
    for chunk in acls.chunks(ACLS_PER_REQUEST) {
        target.create_acls(chunk).await?.into_iter().collect::<Result<(), _>>()?;
    }
    Ok(())
}

async fn delete(target: &Admin, acls: &[Acl]) -> Result<(), Error> {
    for chunk in acls.chunks(ACLS_PER_REQUEST) {
        let filters = Vec::from_iter(chunk.iter().map(AclFilter::exactly));
        target.delete_acls(&filters).await?.into_iter().try_for_each(|result| result.map(drop))?;
    }
    Ok(())
}
