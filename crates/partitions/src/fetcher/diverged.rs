//! Repairs a follower's log that is not contained in the leader's. After a leader change it may have records that were
//! never committed, which are truncated. After a long absence the leader may have deleted the next records, in which
//! case the log is fully truncated and restarts at the leader's log start offset.

use std::sync::Arc;

use ottla_client::{ClientError, Refusal};
use ottla_log::Storage;
use ottla_protocol::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_replica::{EpochEnd, Position};
use ottla_types::{ErrorCode, Offset};

use super::{Taken, Task, name_of};
use crate::directories::{Cut, Cuts};
use crate::partition::{FromLeader, Partition};

/// Special ListOffsets timestamps.
const LATEST: i64 = -1;
const EARLIEST_LOCAL: i64 = -4;

impl<S: Storage> Task<S> {
    /// Truncates logs to the point where they diverge from the leader's (KIP-101, KIP-279).
    pub(super) async fn go_back(
        &mut self,
        parted: Vec<(Arc<Partition<S>>, Position, Option<EpochEnd>)>,
    ) {
        let cuts = parted.into_iter().filter_map(|(partition, sent, leaders)| {
            let to = match leaders {
                Some(leaders) => partition.truncation_point(leaders)?,
                None => sent.log_start,
            };
            Some((partition, sent, Cut::To(to)))
        });
        let cuts = cuts.collect();
        self.cut(cuts).await;
    }

    /// Fully truncates logs, restarts them at the first fetched offset and appends the fetched records; see
    /// [`Taken::Begins`].
    pub(super) async fn begin_again(
        &mut self,
        begun: Vec<(Arc<Partition<S>>, Position, Offset, FromLeader)>,
    ) -> Vec<Arc<Partition<S>>> {
        let cuts = begun
            .iter()
            .map(|(partition, sent, first, _)| (partition.clone(), *sent, Cut::StartOver(*first)));
        self.cut(cuts.collect()).await;
        let mut grown = Vec::new();
        for (partition, sent, first, fetched) in begun {
            let at = Position { offset: first, ..sent };
            if let Taken::Grown = self.append(&partition, &at, fetched) {
                grown.push(partition);
            }
        }
        grown
    }

    /// Requests the leader's log start and end offsets, and truncates the local logs to match.
    pub(super) async fn find_range(&mut self, outside: Vec<(Arc<Partition<S>>, Position)>) {
        let mut cuts = Vec::new();
        for (partition, sent) in outside {
            // Back off first, so that two logs that never converge do not keep both brokers busy.
            let key = (partition.topic_id(), partition.topic_partition().partition);
            let longest = self.node.config.load().replication.fetch_backoff;
            self.core.failed(key, self.node.clock.now(), longest);
            match self.new_place(&partition, &sent).await {
                Ok(cut) => cuts.push((partition, sent, cut)),
                Err(error) => {
                    let partition = partition.topic_partition();
                    tracing::warn!(%partition, leader = %self.leader, %error, "failed to list the leader's offsets");
                }
            }
        }
        self.cut(cuts).await;
    }

    async fn new_place(
        &mut self,
        partition: &Partition<S>,
        sent: &Position,
    ) -> Result<Cut, ClientError> {
        let end = self.leaders_offset(partition, sent, LATEST).await?;
        if end < sent.offset {
            return Ok(Cut::To(end));
        }
        let start = self.leaders_offset(partition, sent, EARLIEST_LOCAL).await?;
        Ok(if sent.offset < start { Cut::StartOver(start) } else { Cut::RecountEpochs })
    }

    async fn leaders_offset(
        &mut self,
        partition: &Partition<S>,
        sent: &Position,
        timestamp: i64,
    ) -> Result<Offset, ClientError> {
        let index = partition.topic_partition().partition.to_wire();
        let asked = ListOffsetsPartition {
            partition_index: index,
            current_leader_epoch: sent.leader_epoch.to_wire(),
            timestamp,
        };
        let topic = ListOffsetsTopic { name: name_of(partition), partitions: vec![asked] };
        let request = ListOffsetsRequest {
            replica_id: self.node.id().to_wire(),
            topics: vec![topic],
            ..Default::default()
        };
        let connection = self.connect().await?;
        let response = connection.send(&request).await?;
        let found = response.topics.first().and_then(|topic| topic.partitions.first());
        let code = found.and_then(|found| ErrorCode::from_code(found.error_code));
        let offset = found.and_then(|found| Offset::from_wire(found.offset));
        match (code, offset) {
            (Some(ErrorCode::None), Some(offset)) => Ok(offset),
            (code, _) => {
                let code = code.unwrap_or(ErrorCode::UnknownServerError);
                let what = partition.topic_partition().to_string();
                Err(Refusal { what, code, message: None }.into())
            }
        }
    }

    async fn cut(&mut self, cuts: Cuts<S>) {
        if cuts.is_empty() {
            return;
        }
        let keys: Vec<_> = cuts.iter().map(|(partition, ..)| partition.id()).collect();
        let directories = self.directories.clone();
        let failed = tokio::task::spawn_blocking(move || directories.cut(cuts)).await;
        // Partitions whose logs have failed have no position, and are omitted from the next Fetch.
        keys.into_iter().for_each(|key| self.core.moved(key));
        let longest = self.node.config.load().replication.fetch_backoff;
        match failed {
            Ok(failed) => {
                failed
                    .iter()
                    .for_each(|it| self.core.failed(it.id(), self.node.clock.now(), longest));
            }
            Err(error) => tracing::error!(%error, "failed to truncate logs"),
        }
    }
}
