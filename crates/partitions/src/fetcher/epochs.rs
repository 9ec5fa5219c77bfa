//! Looks up the leader's epochs for fetched batches that compaction has thinned out; see [`EpochSearch`].

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_client::ClientError;
use ottla_codec::Str;
use ottla_log::Storage;
use ottla_protocol::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use ottla_replica::{EpochEnd, EpochSearch, Position};
use ottla_types::{LeaderEpoch, Offset};

use super::{FetchOutcome, FetcherTask};
use crate::partition::{LeaderFetchResponse, Partition};

/// Batches that are appended once their epochs are known.
pub(super) struct PendingAppend<S: Storage> {
    pub(super) partition: Arc<Partition<S>>,
    pub(super) sent: Position,
    pub(super) fetched: LeaderFetchResponse,
    pub(super) search: EpochSearch,
}

impl<S: Storage> FetcherTask<S> {
    /// Returns the partitions that were appended to. The others repeat their fetch.
    pub(super) async fn append_with_epochs(
        &mut self,
        mut pending: Vec<PendingAppend<S>>,
    ) -> Vec<Arc<Partition<S>>> {
        let max_backoff = self.node.config.load().replication.fetch_backoff;
        let mut appended = Vec::new();

        loop {
            let complete =
                Vec::from_iter(pending.extract_if(.., |it| it.search.next_lookup().is_none()));
            for PendingAppend { partition, sent, fetched, search } in complete {
                match self.append(&partition, &sent, fetched, search.found()) {
                    FetchOutcome::Appended => appended.push(partition),
                    FetchOutcome::RestartAt(first, fetched) => {
                        let restart = vec![(partition, sent, first, fetched)];
                        appended.extend(self.restart_logs(restart, search.found()).await);
                    }
                    _ => {}
                }
            }
            if pending.is_empty() {
                return appended;
            }

            let mut results = self.look_up_epochs(&mut pending).await.unwrap_or_else(|error| {
                tracing::warn!(leader = %self.leader, %error, "failed to look up the leader's epochs; will retry");
                BTreeMap::new()
            });
            pending.retain_mut(|it| {
                let name = it.partition.topic_partition();
                let Some(result) =
                    results.remove(&(name.topic.to_string(), name.partition.to_wire()))
                else {
                    self.core.record_failure(it.partition.id(), self.node.clock.now(), max_backoff);
                    return false;
                };

                it.search.on_result(result);
                true
            });
        }
    }

    /// Makes the next lookup of all searches in one request. Returns the results by topic and partition. Those with an error
    /// are left out, because their next fetch gets the same error.
    async fn look_up_epochs(
        &mut self,
        pending: &mut [PendingAppend<S>],
    ) -> Result<BTreeMap<(String, i32), Option<EpochEnd>>, ClientError> {
        let mut topics: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for PendingAppend { partition, sent, search, .. } in pending {
            let name = partition.topic_partition();
            topics.entry(name.topic.clone()).or_default().push(OffsetForLeaderPartition {
                partition: name.partition.to_wire(),
                current_leader_epoch: sent.leader_epoch.to_wire(),
                leader_epoch: LeaderEpoch::option_to_wire(search.next_lookup()),
            });
        }

        let topics = topics.into_iter().map(|(name, partitions)| OffsetForLeaderTopic {
            topic: Str::from(name.as_str()),
            partitions,
        });
        let request = OffsetForLeaderEpochRequest {
            replica_id: self.node.id().to_wire(),
            topics: topics.collect(),
        };
        let response = self.send(&request).await?;

        let mut results = BTreeMap::new();
        for topic in &response.topics {
            for found in topic.partitions.iter().filter(|it| it.error_code == 0) {
                let end = LeaderEpoch::from_wire(found.leader_epoch)
                    .zip(Offset::from_wire(found.end_offset));
                results.insert(
                    (topic.topic.to_string(), found.partition),
                    end.map(|(epoch, end)| EpochEnd { epoch, end }),
                );
            }
        }

        Ok(results)
    }
}
