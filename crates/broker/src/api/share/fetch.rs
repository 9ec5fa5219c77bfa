//! ShareFetch (78): applies a member's acknowledgements and acquires the next records from its session's partitions.
//!
//! The request's `batch_size` is ignored, because a member may acknowledge any range of the records that it acquired.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_config::ShareGroupConfig;
use ottla_coordinator_service::{
    AcquireRequest, Delivery, Revalidation, SharePartitionHandle, ShareSessions, TopicIdPartition,
};
use ottla_metrics::table::FAILED_SHARE_FETCHES;
use ottla_partitions::{PendingCommits, Rejection, RequestWaiter};
use ottla_protocol::share_fetch_response::{
    AcquiredRecords, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchableTopicResponse,
};
use ottla_protocol::{ShareFetchRequest, ShareFetchResponse};
use ottla_share::{AcquireMode, AcquiredRange, Group, Member};
use ottla_types::{ErrorCode, TopicId};
use tokio::time::{Instant, sleep, timeout_at};

use super::acknowledge::{PendingAcks, leader_hint, parse_acks, validate_member};
use super::{admin, error_fields, error_response, to_wire_millis};
use crate::api::open_files::{is_scarce, release_acquired_if_scarce};
use crate::parts::{NodeParts, broker_endpoints};
use crate::request::{Reply, RequestContext};

/// Maximum number of unknown or unauthorized partitions in a share session. A session that exceeds it is closed.
const MAX_UNKNOWN_PARTITIONS: usize = 1000;
/// The `share_acquire_mode` that selects [`AcquireMode::RecordLimit`].
const RECORD_LIMIT_MODE: i8 = 1;

pub(crate) fn handle(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: ShareFetchRequest,
) -> Reply<ShareFetchResponse> {
    if request.share_session_epoch == admin::SESSION_EPOCH {
        return admin::list_in_flight(parts, ctx, request);
    }

    let timeout = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    let (mut fetch, acks) = match PendingShareFetch::validate_and_acknowledge(parts, ctx, &request)
    {
        Ok(accepted) => accepted,
        // Delay the error, or the member would retry immediately.
        Err(rejection) if rejection.code == ErrorCode::ShareSessionLimitReached => {
            return Reply::later(async move {
                sleep(timeout).await;
                error_response!(ShareFetchResponse, rejection)
            });
        }
        Err(rejection) => return Reply::Now(error_response!(ShareFetchResponse, rejection)),
    };

    let config = parts.coordinators.shares.partitions.config(&fetch.id.0);
    let deadline = Instant::now() + timeout;
    let uncached = fetch
        .share_partitions
        .iter()
        .filter_map(|(_, share_partition)| share_partition.begin_fetch(&config, fetch.max_bytes));
    // A range holds its file open until it has been loaded.
    let uncached = Vec::from_iter(uncached.filter(|range| !is_scarce(range)));

    // Acquire records right away, to preserve the order of the connection's requests. If something must be loaded
    // first, acquire them after that instead.
    let may_wait = !timeout.is_zero();
    let must_load = !uncached.is_empty() || !fetch.revalidations.is_empty();
    if !must_load {
        fetch.acquire_records(may_wait);
    }

    Reply::later(async move {
        if !uncached.is_empty() {
            fetch.parts.disk_reads.load(uncached).await;
        }
        fetch.reload_stale_partitions().await;
        if must_load && fetch.is_session_open() {
            fetch.acquire_records(may_wait);
        }
        fetch.finish(acks, deadline).await
    })
}

pub(super) fn acquired_to_wire(
    AcquiredRange { offsets, deliveries }: AcquiredRange,
) -> AcquiredRecords {
    AcquiredRecords {
        first_offset: offsets.start.to_wire(),
        last_offset: offsets.end.to_wire() - 1,
        delivery_count: i16::try_from(deliveries).unwrap_or(i16::MAX),
    }
}

struct PendingShareFetch {
    parts: Arc<NodeParts>,
    ctx: RequestContext,
    id: (Group, Member),
    mode: AcquireMode,
    max_records: u32,
    min_bytes: usize,
    max_bytes: usize,
    share_partitions: Vec<(TopicIdPartition, Arc<SharePartitionHandle>)>,
    revalidations: Vec<Revalidation>,
    /// When the request arrived; `None` once its wait for an acquirable partition is in the metrics.
    waiting_since: Option<Instant>,
    /// Results for the partitions listed in the request, and for those with records or an error.
    responses: BTreeMap<TopicIdPartition, PartitionData>,
    /// Whether the response is ready to send.
    is_done: bool,
}

fn requested_partitions(
    request: &ShareFetchRequest,
) -> impl Iterator<Item = (TopicIdPartition, &ottla_protocol::share_fetch_request::FetchPartition)>
{
    let topics = request.topics.iter();
    topics.flat_map(|topic| {
        topic.partitions.iter().map(|it| ((TopicId(topic.topic_id), it.partition_index), it))
    })
}

/// Opens or continues the member's session; returns the partitions to fetch, each with whether it is new to the session.
fn update_session(
    parts: &NodeParts,
    ctx: &RequestContext,
    id: &(Group, Member),
    request: &ShareFetchRequest,
) -> Result<Vec<(TopicIdPartition, bool)>, Rejection> {
    let invalid = |text| Err(Rejection::with_static_message(ErrorCode::InvalidRequest, text));
    let limits = [request.max_bytes, request.min_bytes, request.max_records, request.max_wait_ms];
    if request.is_renew_ack && limits != [0; 4] {
        return invalid(
            "a lock renewal request fetches no records, so its byte, record and wait limits must be 0",
        );
    }

    let sessions = &parts.coordinators.shares.partitions.sessions;
    if request.share_session_epoch == ShareSessions::INITIAL_EPOCH {
        let has_acks = requested_partitions(request)
            .any(|(_, partition)| !partition.acknowledgement_batches.is_empty());
        if has_acks {
            return invalid("the first request of a session cannot acknowledge records");
        }
        sessions.open(
            id,
            ctx.connection.id,
            parts.node.config.load().shares.sessions_max as usize,
        )?;
    } else {
        sessions.advance_epoch(id, request.share_session_epoch)?;
    }

    let forgotten = request.forgotten_topics_data.iter();
    let forgotten = forgotten
        .flat_map(|topic| topic.partitions.iter().map(|index| (TopicId(topic.topic_id), *index)));
    let requested = requested_partitions(request).map(|(key, _)| key);
    let session_partitions = sessions.update(id, request.share_session_epoch, requested, forgotten);

    let only_acknowledges =
        request.is_renew_ack || request.share_session_epoch == ShareSessions::FINAL_EPOCH;
    Ok(if only_acknowledges { Vec::new() } else { session_partitions })
}

impl PendingShareFetch {
    fn validate_and_acknowledge(
        parts: &Arc<NodeParts>,
        ctx: &RequestContext,
        request: &ShareFetchRequest,
    ) -> Result<(Self, PendingAcks), Rejection> {
        let id =
            validate_member(parts, ctx, request.group_id.as_ref(), request.member_id.as_ref())?;
        let keys = update_session(parts, ctx, &id, request)?;

        let config = parts.node.config.load();
        let limit = parts.quotas.max_fetch_bytes(ctx, &config.quotas).unwrap_or(usize::MAX);
        let limit = limit.min(usize::try_from(config.fetch.bytes_max).unwrap_or(usize::MAX));
        let max_bytes = usize::try_from(request.max_bytes).unwrap_or(0).min(limit);

        let mut fetch = Self {
            parts: parts.clone(),
            ctx: ctx.clone(),
            mode: if request.share_acquire_mode == RECORD_LIMIT_MODE {
                AcquireMode::RecordLimit
            } else {
                AcquireMode::BatchOptimized
            },
            max_records: u32::try_from(request.max_records).unwrap_or(0),
            min_bytes: usize::try_from(request.min_bytes).unwrap_or(0).min(max_bytes),
            max_bytes,
            share_partitions: Vec::new(),
            revalidations: Vec::new(),
            waiting_since: Some(Instant::now()),
            responses: BTreeMap::new(),
            is_done: keys.is_empty(),
            id,
        };

        fetch.load_partitions(keys)?;
        let acks = fetch.apply_acks(request);
        Ok((fetch, acks))
    }

    /// Finds or loads the session's share-partitions, each given with whether it is new to the session. Closes the
    /// session if too many are unknown.
    fn load_partitions(&mut self, keys: Vec<(TopicIdPartition, bool)>) -> Result<(), Rejection> {
        let mut unknown = 0;
        for (key, is_new) in keys {
            match self.find_partition(key) {
                Ok(share_partition) => {
                    self.revalidations.extend(share_partition.revalidate_for_fetch(is_new));
                    self.share_partitions.push((key, share_partition));
                }
                Err(rejection) => {
                    unknown += usize::from(rejection.code != ErrorCode::NotLeaderOrFollower);
                    self.record_result(key, Err(rejection));
                }
            }

            if unknown > MAX_UNKNOWN_PARTITIONS {
                self.parts.coordinators.shares.partitions.end_session(&self.id);
                let text =
                    "the share session has more than 1,000 unknown or unauthorized partitions";
                return Err(Rejection::with_static_message(ErrorCode::InvalidRequest, text));
            }
        }
        Ok(())
    }

    fn find_partition(
        &self,
        key: TopicIdPartition,
    ) -> Result<Arc<SharePartitionHandle>, Rejection> {
        self.ctx.check_topic_by_id_or_name(&self.parts.node, Some(key.0), "")?;
        self.parts.coordinators.shares.partitions.find_or_load(&self.id.0, key, true)
    }

    /// Applies the request's acknowledgements. Every partition in the request gets an entry in the response.
    fn apply_acks(&mut self, request: &ShareFetchRequest) -> PendingAcks {
        let mut acks = PendingAcks::default();
        for (key, partition) in requested_partitions(request) {
            self.responses.entry(key).or_default();
            if partition.acknowledgement_batches.is_empty() {
                continue;
            }

            let batches = partition.acknowledgement_batches.iter();
            let batches = batches
                .map(|batch| (batch.first_offset, batch.last_offset, &batch.acknowledge_types[..]));
            let parsed = parse_acks(batches, request.is_renew_ack);
            acks.apply_partition_acks(&self.parts, &self.ctx, &self.id, key, parsed);
        }

        acks.end_session_if_final(&self.parts, &self.id, request.share_session_epoch);
        acks
    }

    /// Waits for the revalidations, and replaces the share-partitions that they have unloaded.
    async fn reload_stale_partitions(&mut self) {
        if self.revalidations.is_empty() {
            return;
        }
        for pending in std::mem::take(&mut self.revalidations) {
            pending.wait().await;
        }
        let manager = &self.parts.coordinators.shares.partitions;
        for (key, share_partition) in &mut self.share_partitions {
            // On failure, the closed share-partition supplies the error for the response.
            if let Ok(current) = manager.find_or_load(&self.id.0, *key, true) {
                *share_partition = current;
            }
        }
    }

    /// Updates the group's metrics once per request: when a partition is acquirable, or when the wait ends.
    fn record_acquirable_partitions(&mut self, config: &ShareGroupConfig, may_wait: bool) {
        let Some(since) = self.waiting_since else { return };
        let all = &self.share_partitions;
        let acquirable = all.iter().filter(|(_, it)| it.is_acquirable(config)).count();
        if (acquirable > 0 || !may_wait)
            && let Some(meters) = all.iter().find_map(|(_, it)| it.group_meters())
        {
            meters.record_fetch(acquirable, all.len(), since.elapsed());
            self.waiting_since = None;
        }
    }

    /// Acquires records from the share-partitions, up to the request's limits, and deducts them from these limits.
    /// `min_bytes` applies only if the request `may_wait`, and only until some partition has delivered records.
    fn acquire_records(&mut self, may_wait: bool) {
        let parts = self.parts.clone();
        let config = parts.coordinators.shares.partitions.config(&self.id.0);
        let now = parts.node.clock.now();
        self.record_acquirable_partitions(&config, may_wait);

        let mut min_bytes = if may_wait { self.min_bytes } else { 0 };
        let mut results = Vec::new();
        let mut bytes_read = 0;
        for (key, share_partition) in &self.share_partitions {
            let acquire = AcquireRequest {
                member: &self.id.1,
                config: &config,
                mode: self.mode,
                max_records: self.max_records,
                min_bytes,
                max_bytes: self.max_bytes,
            };
            let mut result = share_partition.deliver(now, &acquire, parts.read_buffers.local());
            if let Ok(Delivery { records, acquired }) = &mut result {
                if acquired.is_empty() {
                    continue;
                }

                let count: u64 =
                    acquired.iter().map(|range| range.offsets.end.since(range.offsets.start)).sum();
                self.max_records =
                    self.max_records.saturating_sub(u32::try_from(count).unwrap_or(u32::MAX));
                self.max_bytes = self.max_bytes.saturating_sub(records.len());
                min_bytes = 0;

                let holds_scarce_descriptor = release_acquired_if_scarce(records, bytes_read);
                if holds_scarce_descriptor {
                    // The response must take no further partition.
                    self.max_bytes = 0;
                }
                bytes_read += records.len();

                parts
                    .replicas
                    .stats
                    .record_share_fetch(share_partition.partition.topic(), records.len());
            }

            results.push((*key, result));
            if self.max_records == 0 || self.max_bytes == 0 {
                break;
            }
        }

        results.into_iter().for_each(|(key, result)| self.record_result(key, result));
    }

    fn record_result(&mut self, key: TopicIdPartition, result: Result<Delivery, Rejection>) {
        self.is_done = true;
        if result.is_err() {
            self.parts.coordinators.shares.partitions.record_failure(&FAILED_SHARE_FETCHES, key);
        }

        let entry = self.responses.entry(key).or_default();
        (entry.error_code, entry.error_message) = error_fields(&result);
        let Delivery { records, acquired } = result.unwrap_or_default();
        entry.records = records;
        entry.acquired_records = acquired.into_iter().map(acquired_to_wire).collect();
    }

    /// Authorizes again, because the member chooses how long to wait and may have lost its permissions meanwhile.
    fn reauthorize(&mut self) {
        if !self.ctx.permissions.has_authorizer() {
            return;
        }
        let group = self.ctx.check_group(&self.id.0);
        let check = |(key, _): &(TopicIdPartition, _)| {
            let topic = || self.ctx.check_topic_by_id_or_name(&self.parts.node, Some(key.0), "");
            Some((*key, group.and_then(|()| topic()).err()?))
        };
        for (key, code) in Vec::from_iter(self.share_partitions.iter().filter_map(check)) {
            self.record_result(key, Err(code.into()));
        }
    }

    /// Whether the share session is still open. Records acquired after it has closed would never be released.
    fn is_session_open(&self) -> bool {
        !self.parts.stopping.load(Ordering::SeqCst)
            && self.parts.coordinators.shares.partitions.sessions.contains(&self.id)
    }

    /// Whether the fetch still has nothing to respond with, and may acquire records.
    fn is_pending(&self) -> bool {
        !self.is_done && self.is_session_open()
    }

    /// Waits for records and for the acknowledgements to be persisted, and builds the response.
    async fn finish(mut self, acks: PendingAcks, deadline: Instant) -> ShareFetchResponse {
        let parts = self.parts.clone();
        self.wait_for_records(&parts, deadline).await;

        // Before responding without records, wait for those that need only a local sync to be committed.
        let partitions = self
            .share_partitions
            .iter()
            .map(|(_, share_partition)| share_partition.partition.clone());
        if self.is_pending()
            && let Some(commits) = PendingCommits::for_unsynced(partitions)
        {
            commits.wait().await;
            if self.is_pending() {
                let may_wait = false;
                self.acquire_records(may_wait);
            }
        }

        for (key, result) in acks.wait_until_persisted(&parts).await {
            let entry = self.responses.entry(key).or_default();
            (entry.acknowledge_error_code, entry.acknowledge_error_message) = error_fields(&result);
        }

        self.build_response()
    }

    /// Tries to acquire records after every change, until there is a result or the deadline has passed.
    async fn wait_for_records(&mut self, parts: &NodeParts, deadline: Instant) {
        let meters = &parts.coordinators.shares.partitions.meters;
        let mut may_wait = Instant::now() < deadline;
        while may_wait && self.is_pending() {
            let _waiting = meters.track_waiting_fetch();
            let waiter = RequestWaiter::new(1);
            for (_, share_partition) in &self.share_partitions {
                share_partition.wake_on_change(&waiter);
            }

            // Records may have arrived before the waiter was registered.
            self.acquire_records(may_wait);
            let has_expired =
                !self.is_done && timeout_at(deadline, waiter.wait_until_done()).await.is_err();
            meters.expired_fetches.mark(has_expired.into());
            may_wait = !has_expired;

            if !self.is_done {
                self.reauthorize();
            }
            if self.is_pending() {
                self.acquire_records(may_wait);
            }
        }
    }

    fn build_response(self) -> ShareFetchResponse {
        let Self { parts, ctx, id, responses, .. } = self;

        let mut topics = BTreeMap::<_, Vec<_>>::new();
        let mut leaders = Vec::new();
        let mut bytes = 0;
        for (key, entry) in responses {
            let (leader_id, leader_epoch) =
                leader_hint(&parts, key, entry.error_code, &mut leaders);
            bytes += entry.records.len();
            let current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
            topics.entry(key.0).or_default().push(PartitionData {
                partition_index: key.1,
                current_leader,
                ..entry
            });
        }

        let topics = topics
            .into_iter()
            .map(|(id, partitions)| ShareFetchableTopicResponse { topic_id: id.0, partitions });
        let nodes = broker_endpoints(&parts.node.image.load(), &leaders, &ctx.listener).into_iter();
        let nodes = nodes.map(|broker| NodeEndpoint {
            node_id: broker.id,
            host: broker.host,
            port: broker.port,
            rack: broker.rack,
        });

        let throttle = parts.quotas.charge_share_fetch(
            bytes,
            &ctx,
            &parts.node.config.load().quotas,
            parts.node.clock.now(),
        );

        ShareFetchResponse {
            throttle_time_ms: to_wire_millis(throttle),
            acquisition_lock_timeout_ms: to_wire_millis(
                parts.coordinators.shares.partitions.config(&id.0).lock,
            ),
            responses: topics.collect(),
            node_endpoints: nodes.collect(),
            ..Default::default()
        }
    }
}
