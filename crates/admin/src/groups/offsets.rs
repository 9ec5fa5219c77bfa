//! Reads and changes a group's offsets, using the share group APIs where needed.

use std::collections::BTreeMap;

use ottla_client::{Admin, ClientError, GroupDescription};
use ottla_types::{Offset, PartitionIndex};

pub(super) type PartitionKey = (String, PartitionIndex);

/// A group's position in each partition.
pub struct GroupOffsets {
    /// The group's description, if it is a share group.
    pub share: Option<GroupDescription>,
    /// Committed offsets, or a share group's start offsets.
    pub offsets: BTreeMap<PartitionKey, Offset>,
    /// Lag per share-partition, as reported by the broker; empty for other group types. It cannot be computed from the
    /// start offset, because some later records may already be processed.
    pub lags: BTreeMap<PartitionKey, u64>,
}

impl GroupOffsets {
    /// Fetches the offsets of the group `id`.
    pub async fn read(admin: &Admin, id: &str) -> Result<Self, ClientError> {
        let share = admin.describe_share_group(id).await?;
        let mut offsets = BTreeMap::new();
        let mut lags = BTreeMap::new();
        if share.is_some() {
            for (key, offset) in admin.share_group_offsets(id).await? {
                lags.extend(offset.lag.map(|lag| (key.clone(), lag)));
                offsets.insert(key, offset.start);
            }
        } else {
            offsets.extend(
                admin.group_offsets(id).await?.into_iter().map(|(key, it)| (key, it.offset)),
            );
        }
        Ok(Self { share, offsets, lags })
    }

    /// Sets the offsets of the group, which must be empty.
    pub async fn alter(
        &self,
        admin: &Admin,
        id: &str,
        targets: &BTreeMap<PartitionKey, Offset>,
    ) -> Result<(), ClientError> {
        match self.share {
            Some(_) => admin.alter_share_group_offsets(id, targets).await,
            None => admin.alter_group_offsets(id, targets).await,
        }
    }

    /// Deletes the group's offsets for `topic`. `indexes` must list all partitions of the topic that have an offset.
    pub async fn delete(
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
