//! The offsets of a group, for which share groups have requests of their own.

use std::collections::BTreeMap;

use ottla_client::{Admin, ClientError, GroupDescription};
use ottla_types::{Offset, PartitionIndex};

type Key = (String, PartitionIndex);

pub(super) struct GroupOffsets {
    /// The group, if it is a share group.
    pub(super) share: Option<GroupDescription>,
    /// Committed offsets, or a share group's start offsets.
    pub(super) at: BTreeMap<Key, Offset>,
    /// Of a share group, which may be done with records after its start offset.
    pub(super) lags: BTreeMap<Key, u64>,
}

impl GroupOffsets {
    pub(super) async fn read(admin: &Admin, id: &str) -> Result<Self, ClientError> {
        let share = admin.describe_share_group(id).await?;
        let (mut at, mut lags) = (BTreeMap::new(), BTreeMap::new());
        if share.is_some() {
            for (key, offset) in admin.share_group_offsets(id).await? {
                lags.extend(offset.lag.map(|lag| (key.clone(), lag)));
                at.insert(key, offset.start);
            }
        } else {
            at.extend(admin.group_offsets(id).await?.into_iter().map(|(key, it)| (key, it.offset)));
        }
        Ok(Self { share, at, lags })
    }

    pub(super) async fn alter(
        &self,
        admin: &Admin,
        id: &str,
        to: &BTreeMap<Key, Offset>,
    ) -> Result<(), ClientError> {
        match self.share {
            Some(_) => admin.alter_share_group_offsets(id, to).await,
            None => admin.alter_group_offsets(id, to).await,
        }
    }

    /// `indexes` are all that the group has in the topic.
    pub(super) async fn delete(
        &self,
        admin: &Admin,
        id: &str,
        topic: &str,
        indexes: &[PartitionIndex],
    ) -> Result<(), ClientError> {
        match self.share {
            Some(_) => admin.delete_share_group_offsets(id, topic).await,
            None => admin.delete_group_offsets(id, topic, indexes).await,
        }
    }
}
