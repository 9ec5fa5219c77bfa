//! Fetch (1) on a broker listener: serves record batches to consumers and followers.
//!
//! A follower's fetch also reports its log end offset to the leader, which advances the high watermark and may add the
//! follower to the ISR. Consumers may also fetch from a follower (KIP-392), up to that follower's high watermark.
//!
//! Long polling: if fewer than `min_bytes` are available, the request waits up to `max_wait_ms` for one of its
//! partitions to change. It does not wait if a size limit has already cut the response short. The first batch is always
//! sent in full, even if it exceeds the limits (KIP-74). Record data is sent as segment file ranges or, if small, from
//! the buffer that it was read into. It is copied only if file descriptors are scarce.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_codec::{FileRange, InlineVec, Str};
use ottla_node_context::NodeContext;
use ottla_partitions::{
    ChangedPartitions, FetchIsolation, Partition, PartitionKey, PendingCommits, QuotaSide,
    ReadAheadPositions, ReadOutcome, ReadSpec, ReaderKind, TopicKey,
};
use ottla_protocol::fetch_request::FetchRequest;
use ottla_protocol::fetch_response::FetchResponse;
use ottla_replica::FollowerFetch;
use ottla_telemetry::{ExpiredOperation, RequestSender};
use ottla_types::{BrokerEpoch, ErrorCode, MonoTime, NodeId, Offset, TopicId};

use super::open_files;
use crate::fetch_session::{FetchContext, FetchParams, FetchTarget};
use crate::parts::NodeParts;
use crate::quotas::Quotas;
use crate::request::{Reply, RequestContext};
use denied_topics::DeniedTopics;
use watch::PartitionWatch;

mod denied_topics;
mod response;
mod watch;

/// First version in which consumers may fetch from a follower (KIP-392).
const FETCH_FROM_FOLLOWER_VERSION: i16 = 11;
/// First version that identifies topics by id (KIP-516).
const TOPIC_IDS_VERSION: i16 = 13;

/// The values of the `first` argument of [`PendingFetch::read`].
const FIRST_READ: bool = true;
const REPEATED_READ: bool = false;

pub(crate) fn handle(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: FetchRequest,
) -> Reply<FetchResponse> {
    let uses_ids = ctx.version >= TOPIC_IDS_VERSION;
    let (targets, forgotten) = parse_targets(&request, uses_ids);
    let now = parts.node.clock.now();
    let FetchRequest { session_id, session_epoch, .. } = request;
    let context = parts.sessions.resolve_context(
        now,
        session_id,
        session_epoch,
        uses_ids,
        targets,
        &forgotten,
    );
    let context = match context {
        Ok(context) => context,
        Err(code) => return Reply::Now(error_response(code)),
    };

    crate::long_request::prepare(context.targets().len(), 0);
    let mut fetch = PendingFetch::new(parts, ctx, &request, context, now);

    let is_authorized_follower = fetch.replica.is_some() && fetch.denied == DeniedTopics::Nothing;
    if let Some(tags) = ctx.fetch_header_tags.clone()
        && is_authorized_follower
    {
        match ReadAheadPositions::from_header_tags(tags) {
            Ok(positions) => fetch.read_ahead = Some(positions),
            Err(error) => return Reply::Close(format!("malformed Fetch header: {error}").into()),
        }
    }

    let deadline =
        now.after(Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0)));
    let no_wait = request.max_wait_ms <= 0;

    // A caught-up consumer will probably wait. Watching its partitions from the first read on saves a second read.
    let mut watch =
        (!no_wait && fetch.is_caught_up_consumer()).then(|| PartitionWatch::new(&fetch));
    let mut read = match &mut watch {
        Some(watch) => watch.read_active(&fetch, FIRST_READ),
        None => fetch.read(FIRST_READ),
    };

    // Skip the long poll if the page cache had enough data.
    if read.uncached.is_empty() && (no_wait || fetch.is_ready_to_respond(&read)) {
        if let Some(watch) = watch {
            read = watch.add_idle(&fetch, read);
        }
        return match fetch.pending_commits(&read, LongPoll::Skipped) {
            None => Reply::Now(fetch.build_response(read)),
            Some(pending) => Reply::later(fetch.respond_after(pending)),
        };
    }

    let uncached = read.uncached;
    Reply::later(async move {
        // The data that the first read skipped may be enough, once it is loaded from disk.
        if !uncached.is_empty() {
            fetch.parts.disk_reads.load(uncached).await;
            let read = fetch.read(REPEATED_READ);
            if no_wait || fetch.is_ready_to_respond(&read) {
                return fetch.respond_when_committed(read, LongPoll::Skipped).await;
            }
        }

        // Only a follower tracks changed partitions.
        let mut read = match fetch.changed.clone() {
            Some(changed) => fetch.wait_as_replica(&changed, deadline).await,
            None => fetch.wait_for_data(watch, deadline).await,
        };

        // The client chooses how long to wait, and its permissions may have been revoked meanwhile.
        if fetch.reauthorize() {
            read = fetch.read(REPEATED_READ);
        }

        fetch.respond_when_committed(read, LongPoll::Finished).await
    })
}

fn clamp_size(raw: i32, max: usize) -> usize {
    usize::try_from(raw).unwrap_or_default().min(max)
}

/// Maximum number of record bytes in one response. A consumer gets at most what its quota allows over a full window.
fn max_response_bytes(
    node: &NodeContext,
    quotas: &Quotas,
    ctx: &RequestContext,
    replica: Option<FetchingReplica>,
) -> usize {
    let config = node.config.load();
    let configured = usize::try_from(config.fetch.bytes_max).unwrap_or(usize::MAX);
    let allowed =
        if replica.is_none() { quotas.max_fetch_bytes(ctx, &config.quotas) } else { None };
    configured.min(allowed.unwrap_or(usize::MAX))
}

/// The id of the fetching replica; `None` for a consumer.
pub(crate) fn replica_id(request: &FetchRequest, version: i16) -> Option<NodeId> {
    NodeId::from_wire(match version {
        15.. => request.replica_state.replica_id,
        _ => request.replica_id,
    })
}

/// Whether metrics attribute the request to a client or a follower.
pub(crate) fn request_sender(ctx: &RequestContext, request: &FetchRequest) -> RequestSender {
    replica_id(request, ctx.version).map_or(RequestSender::Client, |_| RequestSender::Follower)
}

/// The follower that sent the fetch.
#[derive(Clone, Copy)]
struct FetchingReplica {
    node: NodeId,
    epoch: Option<BrokerEpoch>,
    may_join_isr: bool,
    /// Whether the broker has registered again since it sent the request. It may have lost records in between.
    is_stale: bool,
}

impl FetchingReplica {
    fn from_request(context: &NodeContext, request: &FetchRequest, version: i16) -> Option<Self> {
        let node = replica_id(request, version)?;
        // Requests before version 15 carry no broker epoch, so the field has its default value.
        let epoch = BrokerEpoch::from_wire(request.replica_state.replica_epoch);
        let image = context.image.load();
        // A follower that sends no epoch is assumed to be the registered broker.
        let may_join_isr = image.broker(node).is_some_and(|broker| {
            broker.is_active() && epoch.is_none_or(|epoch| epoch == broker.epoch)
        });
        let is_stale = image.broker(node).zip(epoch).is_some_and(|(it, epoch)| epoch < it.epoch);
        Some(Self { node, epoch, may_join_isr, is_stale })
    }

    fn to_follower_fetch(self, params: &FetchParams) -> Option<FollowerFetch> {
        Some(FollowerFetch {
            node: self.node,
            broker_epoch: self.epoch,
            offset: Offset::from_wire(params.fetch_offset)?,
            log_start: Offset::from_wire(params.log_start_offset).unwrap_or_default(),
            eligible: self.may_join_isr,
        })
    }
}

/// The consumer's rack, if this broker selects replicas by rack.
fn consumer_rack(node: &NodeContext, request: &FetchRequest) -> Option<Str> {
    let is_rack_aware =
        !request.rack_id.is_empty() && node.config.load().replication.rack_aware_reads;
    is_rack_aware.then(|| request.rack_id.detached())
}

fn error_response(code: ErrorCode) -> FetchResponse {
    FetchResponse { error_code: code.code(), ..Default::default() }
}

fn parse_targets(
    request: &FetchRequest,
    uses_ids: bool,
) -> (InlineVec<FetchTarget>, Vec<PartitionKey>) {
    let key = |id, name: &Str| {
        if uses_ids { TopicKey::Id(TopicId(id)) } else { TopicKey::Name(name.clone()) }
    };

    let targets = request
        .topics
        .iter()
        .flat_map(|topic| {
            let topic_key = key(topic.topic_id, &topic.topic);
            topic.partitions.iter().map(move |partition| FetchTarget {
                key: (topic_key.clone(), partition.partition),
                params: FetchParams {
                    current_leader_epoch: partition.current_leader_epoch,
                    fetch_offset: partition.fetch_offset,
                    last_fetched_epoch: partition.last_fetched_epoch,
                    log_start_offset: partition.log_start_offset,
                    max_bytes: partition.partition_max_bytes,
                },
            })
        })
        .collect();
    let targets = dedup_targets(targets);

    let forgotten = request
        .forgotten_topics_data
        .iter()
        .flat_map(|topic| {
            let topic_key = key(topic.topic_id, &topic.topic);
            topic.partitions.iter().map(move |&partition| (topic_key.clone(), partition))
        })
        .collect();

    (targets, forgotten)
}

/// Deduplicates partitions. A repeated partition keeps its first position and its last parameters.
fn dedup_targets(targets: InlineVec<FetchTarget>) -> InlineVec<FetchTarget> {
    let mut seen = HashSet::new();
    if targets.len() < 2 || targets.iter().all(|target| seen.insert(&target.key)) {
        return targets;
    }
    let mut indexes = HashMap::new();
    let mut unique: InlineVec<FetchTarget> = InlineVec::with_capacity(targets.len());
    for target in targets {
        let index = *indexes.entry(target.key.clone()).or_insert(unique.len());
        match unique.get_mut(index) {
            Some(earlier) => *earlier = target,
            None => unique.push(target),
        }
    }
    unique
}

/// A fetch request in progress. While it waits, it reads again after each change.
struct PendingFetch {
    parts: Arc<NodeParts>,
    ctx: RequestContext,
    context: FetchContext,
    replica: Option<FetchingReplica>,
    /// The topics that the client is not authorized to read.
    denied: DeniedTopics,
    /// For a follower's session: the partitions that have changed since they were last read.
    changed: Option<Arc<ChangedPartitions>>,
    read_ahead: Option<ReadAheadPositions>,
    /// The consumer's rack, used to select a preferred read replica.
    rack: Option<Str>,
    isolation: FetchIsolation,
    max_bytes: usize,
    min_bytes: usize,
}

/// Whether a fetch has waited for new records before it responds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LongPoll {
    Skipped,
    Finished,
}

/// Result of reading all partitions once.
#[derive(Default)]
struct ReadResult {
    outcomes: InlineVec<(PartitionKey, Result<ReadOutcome, ErrorCode>)>,
    bytes: usize,
    /// The part of `bytes` that counts against the leader's replication throttle.
    throttled: usize,
    /// File ranges that were skipped because they are not in the page cache. Their length is included in `bytes`.
    uncached: Vec<FileRange>,
    /// Some partition has more records than the size limits allowed.
    full: bool,
    /// Some partition has an error, a diverging epoch or a preferred replica, so the response must be sent immediately.
    urgent: bool,
}

impl ReadResult {
    /// Adds the result of the next partition.
    fn push(&mut self, target: &FetchTarget, outcome: Result<ReadOutcome, ErrorCode>) {
        match &outcome {
            Ok(found) => {
                self.bytes +=
                    found.uncached_range.as_ref().map_or_else(|| found.bytes(), |it| it.len);
                self.uncached.extend(found.uncached_range.clone());
                self.throttled += if found.throttled { found.bytes() } else { 0 };
                self.full |= found.full;
                self.urgent |= found.diverging.is_some()
                    || found.is_moved_to_tiered_storage
                    || found.preferred_read_replica.is_some();
            }
            Err(_) => self.urgent = true,
        }
        self.outcomes.push((target.key.clone(), outcome));
    }
}

impl PendingFetch {
    fn new(
        parts: &Arc<NodeParts>,
        ctx: &RequestContext,
        request: &FetchRequest,
        context: FetchContext,
        now: MonoTime,
    ) -> Self {
        let replica = FetchingReplica::from_request(&parts.node, request, ctx.version);
        let denied =
            DeniedTopics::authorize(&parts.node, ctx, replica.is_some(), context.targets());
        let max_bytes = clamp_size(
            request.max_bytes,
            max_response_bytes(&parts.node, &parts.quotas, ctx, replica),
        );
        Self {
            changed: replica.map(|it| {
                context.changed_partitions().unwrap_or_else(|| ChangedPartitions::new(it.node, now))
            }),
            parts: parts.clone(),
            ctx: ctx.clone(),
            context,
            replica,
            denied,
            read_ahead: None,
            rack: consumer_rack(&parts.node, request),
            isolation: FetchIsolation::for_consumer(request.isolation_level),
            max_bytes,
            // `min_bytes` cannot exceed `max_bytes`; if `max_bytes` is 0, the cap is one byte.
            min_bytes: clamp_size(request.min_bytes, max_bytes.max(1)),
        }
    }

    /// Reads every partition. `first` is set for the first read of a request. Only that read updates the follower's
    /// fetch state, and only that read skips data that is not in the page cache.
    fn read(&self, first: bool) -> ReadResult {
        let targets = self.context.targets();
        let outcomes = InlineVec::with_capacity(targets.len());
        let mut read = ReadResult { outcomes, ..ReadResult::default() };
        for target in targets {
            let partition = self.find_partition(&target.key);
            let outcome =
                partition.and_then(|it| self.read_partition(&it, target, read.bytes, first));
            read.push(target, outcome);
        }
        read
    }

    /// Reads one partition for a response that already has `bytes_read`. `first` is as for [`Self::read`].
    fn read_partition(
        &self,
        partition: &Arc<Partition>,
        target: &FetchTarget,
        bytes_read: usize,
        first: bool,
    ) -> Result<ReadOutcome, ErrorCode> {
        #[cfg(test)]
        watch::tests::READS.set(watch::tests::READS.get() + 1);
        let remaining = self.max_bytes.saturating_sub(bytes_read);
        if let Some(changed) = &self.changed {
            // Register before reading, so that no later change is missed.
            partition.subscribe(changed, &target.key)?;
        }

        let reader = self.reader_kind(target, first)?;

        let throttled = self.replica.is_some()
            && partition.is_throttled(QuotaSide::Leader, self.parts.node.id());
        let is_delayed = throttled && self.is_quota_exceeded(partition);

        let read_ahead = self.read_ahead_position(target);
        let (offset, last_fetched_epoch) =
            read_ahead.unwrap_or((target.params.fetch_offset, target.params.last_fetched_epoch));
        let preferred = match &self.rack {
            Some(rack) if self.replica.is_none() => {
                self.preferred_read_replica(partition, offset, rack)
            }
            _ => None,
        };
        let omits_records = is_delayed || preferred.is_some();

        let spec = ReadSpec {
            offset,
            max_bytes: if omits_records {
                0
            } else {
                clamp_size(target.params.max_bytes, remaining)
            },
            at_least_one: bytes_read == 0 && !omits_records,
            isolation: if self.replica.is_some() { FetchIsolation::LogEnd } else { self.isolation },
            current_leader_epoch: target.params.current_leader_epoch,
            last_fetched_epoch,
            reader,
            avoids_disk: first,
        };

        let mut read = self.read_records(partition, &spec, bytes_read)?;
        read.throttled = throttled;
        // The limit of 0 bytes does not mean that the response is full.
        read.full &= !omits_records;
        // A follower that reads ahead still has unsynced records.
        read.caught_up &= read_ahead.is_none();
        read.is_reassignment = read.bytes() > 0
            && self.replica.is_some_and(|replica| {
                partition.is_adding_replica(&self.parts.node.image.load(), replica.node)
            });
        read.preferred_read_replica = preferred;
        Ok(read)
    }

    /// Who is reading. A follower's first read also reports its fetch state to the partition.
    fn reader_kind(&self, target: &FetchTarget, first: bool) -> Result<ReaderKind, ErrorCode> {
        let Some(replica) = self.replica else {
            let may_read_follower = self.ctx.version >= FETCH_FROM_FOLLOWER_VERSION;
            return Ok(ReaderKind::Consumer { may_read_follower });
        };
        if replica.is_stale {
            return Err(ErrorCode::NotLeaderOrFollower);
        }

        let state = if first { replica.to_follower_fetch(&target.params) } else { None };
        Ok(ReaderKind::Replica(
            replica.node,
            state.map(|state| (state, self.parts.node.clock.now())),
        ))
    }

    /// Authorizes the topics again, and returns whether the result has changed.
    fn reauthorize(&mut self) -> bool {
        let is_replica = self.replica.is_some();
        let targets = self.context.targets();
        let denied = DeniedTopics::authorize(&self.parts.node, &self.ctx, is_replica, targets);

        let has_changed = denied != self.denied;
        self.denied = denied;
        has_changed
    }

    /// Reads a partition so that the response holds no file descriptor that the broker needs.
    fn read_records(
        &self,
        partition: &Arc<Partition>,
        spec: &ReadSpec,
        bytes_read: usize,
    ) -> Result<ReadOutcome, ErrorCode> {
        let buffers = self.parts.read_buffers.local();
        let mut read = partition.read(spec, buffers)?;
        if read.needs_isr_change {
            self.parts.replicas.isr_changes.enqueue(partition);
        }
        if let Some(max_bytes) = open_files::smaller_read_size(&read, bytes_read) {
            let reader = self.replica.map_or(spec.reader, |it| ReaderKind::Replica(it.node, None));
            let spec = ReadSpec { max_bytes, reader, avoids_disk: false, ..*spec };
            read = partition.read(&spec, buffers)?;
        }
        open_files::release_if_scarce(&mut read, bytes_read)?;
        Ok(read)
    }

    /// The offset and last epoch from which a follower wants records, if it has unsynced ones after its fetch offset.
    fn read_ahead_position(&self, target: &FetchTarget) -> Option<(i64, i32)> {
        let positions = self.read_ahead.as_ref()?;
        positions.get(&target.key).filter(|(offset, _)| target.params.fetch_offset < *offset)
    }

    /// Whether a throttled replica must wait because the replication quota is exceeded.
    fn is_quota_exceeded(&self, partition: &Partition) -> bool {
        let parts = &self.parts;
        let now = self.parts.node.clock.now();
        let config = &parts.node.config.load().replication;
        self.replica.is_some_and(|replica| partition.may_throttle(replica.node))
            && parts.replicas.throttles.exceeded_until(QuotaSide::Leader, config, now).is_some()
    }

    /// Selects a follower in the consumer's rack, unless this leader is in that rack itself.
    fn preferred_read_replica(
        &self,
        partition: &Partition,
        offset: i64,
        rack: &str,
    ) -> Option<NodeId> {
        let image = self.parts.node.image.load();
        let is_in_rack = |node: NodeId| {
            let broker = image.broker(node).filter(|broker| broker.is_active());
            broker.is_some_and(|broker| broker.rack.as_deref() == Some(rack))
        };
        if is_in_rack(self.parts.node.id()) {
            return None;
        }
        partition.preferred_read_replica(Offset::from_wire(offset)?, is_in_rack)
    }

    fn find_partition(&self, key: &PartitionKey) -> Result<Arc<Partition>, ErrorCode> {
        self.denied.check(&key.0)?;
        let (id, name) = match &key.0 {
            TopicKey::Id(id) => (Some(*id), ""),
            TopicKey::Name(name) => (None, &**name),
        };
        let hosted = self.parts.replicas.partitions.find(id, name);
        self.parts
            .replicas
            .partition_or_error(hosted.as_ref(), id, name, key.1)
            .map_err(|rejection| rejection.code)
    }

    /// Returns the commits to wait for before responding to a consumer. Without this wait, the consumer would appear to
    /// be at the end of a log whose newest records are only waiting for a sync.
    ///
    /// An empty response waits for all such records. A non-empty response waits only if the long poll was skipped, and
    /// only for records already acknowledged with `acks=1`.
    fn pending_commits(&self, read: &ReadResult, long_poll: LongPoll) -> Option<PendingCommits> {
        let may_wait = self.replica.is_none()
            && !read.urgent
            && (long_poll == LongPoll::Skipped || read.bytes == 0);
        let outcomes = may_wait.then_some(&read.outcomes)?;
        let at_end =
            outcomes.iter().filter(|(_, outcome)| outcome.as_ref().is_ok_and(|it| !it.full));
        let partitions = at_end.filter_map(|(key, _)| self.find_partition(key).ok());
        PendingCommits::for_unsynced(
            partitions.filter(|it| read.bytes == 0 || it.has_uncommitted_acknowledgements()),
        )
    }

    async fn respond_when_committed(self, read: ReadResult, long_poll: LongPoll) -> FetchResponse {
        match self.pending_commits(&read, long_poll) {
            None => self.build_response(read),
            Some(pending) => self.respond_after(pending).await,
        }
    }

    async fn respond_after(self, pending: PendingCommits) -> FetchResponse {
        pending.wait().await;
        self.build_response(self.read(REPEATED_READ))
    }

    fn is_ready_to_respond(&self, read: &ReadResult) -> bool {
        read.urgent
            || self.context.is_empty()
            || read.bytes >= self.min_bytes
            || (read.full && read.bytes > 0)
            || self.parts.stopping.load(Ordering::SeqCst)
    }

    /// Reads again after every change until there is enough data or the deadline has passed. `watch` is set if the first
    /// read has already registered with the partitions.
    async fn wait_for_data(&self, watch: Option<PartitionWatch>, deadline: MonoTime) -> ReadResult {
        // Without a registration, data may have arrived unnoticed since the first read.
        let mut must_read = watch.is_none();
        let mut watch = watch.unwrap_or_else(|| PartitionWatch::new(self));
        loop {
            if must_read {
                let read = watch.read_active(self, REPEATED_READ);
                if self.is_ready_to_respond(&read) {
                    return watch.add_idle(self, read);
                }
            }
            must_read = true;
            let remaining = self.parts.node.clock.time_until(deadline);
            if remaining.is_zero()
                || tokio::time::timeout(remaining, watch.wait_for_change()).await.is_err()
            {
                self.parts
                    .telemetry
                    .requests
                    .record_expired(ExpiredOperation::Fetch(RequestSender::Client));
                return self.read(REPEATED_READ);
            }
        }
    }

    /// Like [`Self::wait_for_data`], for a follower: reads only the changed partitions.
    async fn wait_as_replica(
        &mut self,
        changed: &ChangedPartitions,
        deadline: MonoTime,
    ) -> ReadResult {
        loop {
            let must_respond = self.wait_for_change(changed, deadline).await;
            self.context.add_changed_partitions();
            let read = self.read(REPEATED_READ);
            if must_respond || self.is_ready_to_respond(&read) {
                return read;
            }
        }
    }

    /// Waits for a change; returns true if the response must be sent now.
    async fn wait_for_change(&self, changed: &ChangedPartitions, deadline: MonoTime) -> bool {
        let parts = &self.parts;
        // Just after a leader change, wait only briefly: the follower cannot add new partitions until its next fetch.
        let new_followers = parts.replicas.new_followers.changed.local().notified();
        let now = parts.node.clock.now();
        let deadline = match parts.replicas.new_followers.max_fetch_wait(now) {
            Some(wait) => deadline.min(now.after(wait)),
            None => deadline,
        };
        tokio::select! {
            () = changed.wait_for_change() => false,
            () = new_followers => true,
            () = tokio::time::sleep(parts.node.clock.time_until(deadline)) => {
                parts.telemetry.requests.record_expired(ExpiredOperation::Fetch(RequestSender::Follower));
                true
            }
        }
    }
}
