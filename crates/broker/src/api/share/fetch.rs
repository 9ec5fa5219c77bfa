//! ShareFetch (78): applies a member's acknowledgements and acquires the next records from its session's partitions.
//!
//! Acquired records are not split by the request's batch size, because a member may acknowledge any range of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_coordinators::{Delivery, Order, Place, Queue, Sessions};
use ottla_partitions::{PendingCommits, Refusal, Wait};
use ottla_protocol::share_fetch_response::{
    AcquiredRecords, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchableTopicResponse,
};
use ottla_protocol::{ShareFetchRequest, ShareFetchResponse};
use ottla_share::{Acquired, Group, Member, Mode};
use ottla_types::{ErrorCode, TopicId};
use tokio::time::{Instant, sleep, timeout_at};

use super::acknowledge::{Acks, identify, new_leader, parse};
use super::{millis, oversight, refused, told};
use crate::parts::{Parts, endpoints_of};
use crate::request::{Reply, RequestContext};

/// A session is closed if it has more unknown or unauthorized partitions than this.
const UNKNOWN_MAX: usize = 1000;

pub(crate) fn handle(
    parts: &Arc<Parts>,
    ctx: &RequestContext,
    request: ShareFetchRequest,
) -> Reply<ShareFetchResponse> {
    if request.share_session_epoch == oversight::EPOCH {
        return oversight::inspect(parts, ctx, request);
    }
    let patience = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    match Fetch::begin(parts, ctx, &request) {
        Ok((mut fetch, acks)) => {
            let (config, deadline) =
                (parts.coordinators.shares.queues.config(&fetch.id.0), Instant::now() + patience);
            let on_disk =
                fetch.queues.iter().filter_map(|(_, it)| it.begin_fetch(&config, fetch.max_bytes));
            let on_disk = Vec::from_iter(on_disk);
            if on_disk.is_empty() {
                // Acquire available records right away, to preserve the order of the connection's requests.
                fetch.deliver(!patience.is_zero());
            }
            Reply::later(async move {
                if !on_disk.is_empty() {
                    fetch.parts.disk_reads.load(on_disk).await;
                    if fetch.is_open() {
                        fetch.deliver(!patience.is_zero());
                    }
                }
                fetch.finish(acks, deadline).await
            })
        }
        // Delay the error, or the member would retry immediately.
        Err(refusal) if refusal.code == ErrorCode::ShareSessionLimitReached => {
            Reply::later(async move {
                sleep(patience).await;
                refused!(ShareFetchResponse, refusal)
            })
        }
        Err(refusal) => Reply::Now(refused!(ShareFetchResponse, refusal)),
    }
}

pub(super) fn wire(Acquired { offsets, deliveries }: Acquired) -> AcquiredRecords {
    AcquiredRecords {
        first_offset: offsets.start.to_wire(),
        last_offset: offsets.end.to_wire() - 1,
        delivery_count: i16::try_from(deliveries).unwrap_or(i16::MAX),
    }
}

struct Fetch {
    parts: Arc<Parts>,
    ctx: RequestContext,
    id: (Group, Member),
    mode: Mode,
    records: u32,
    min_bytes: usize,
    max_bytes: usize,
    queues: Vec<(Place, Arc<Queue>)>,
    /// Results for the partitions listed in the request, and for those with records or an error.
    answers: BTreeMap<Place, PartitionData>,
    /// Whether the response is ready to send.
    is_done: bool,
}

fn named(
    request: &ShareFetchRequest,
) -> impl Iterator<Item = (Place, &ottla_protocol::share_fetch_request::FetchPartition)> {
    let topics = request.topics.iter();
    topics.flat_map(|topic| {
        topic.partitions.iter().map(|it| ((TopicId(topic.topic_id), it.partition_index), it))
    })
}

/// Opens or continues the member's session; returns the partitions to fetch.
fn session(
    parts: &Parts,
    ctx: &RequestContext,
    id: &(Group, Member),
    request: &ShareFetchRequest,
) -> Result<Vec<Place>, Refusal> {
    let invalid = |text| Err(Refusal::with_text(ErrorCode::InvalidRequest, text));
    let limits = [request.max_bytes, request.min_bytes, request.max_records, request.max_wait_ms];
    if request.is_renew_ack && limits != [0; 4] {
        return invalid(
            "a lock renewal request fetches no records, so its byte, record and wait limits must be 0",
        );
    }
    let mut sessions = parts.coordinators.shares.queues.sessions.lock();
    match request.share_session_epoch {
        Sessions::FIRST if named(request).any(|(_, it)| !it.acknowledgement_batches.is_empty()) => {
            return invalid("the first request of a session cannot acknowledge records");
        }
        Sessions::FIRST => sessions.open(
            id,
            ctx.connection.id,
            parts.node.config.load().shares.sessions_max as usize,
        )?,
        epoch => sessions.advance(id, epoch)?,
    }
    let forgotten = request.forgotten_topics_data.iter();
    let forgotten = forgotten
        .flat_map(|topic| topic.partitions.iter().map(|index| (TopicId(topic.topic_id), *index)));
    let all = sessions.update(id, named(request).map(|(place, _)| place), forgotten);
    Ok(if request.is_renew_ack || request.share_session_epoch == Sessions::LAST {
        Vec::new()
    } else {
        all
    })
}

impl Fetch {
    fn begin(
        parts: &Arc<Parts>,
        ctx: &RequestContext,
        request: &ShareFetchRequest,
    ) -> Result<(Self, Acks), Refusal> {
        let id = identify(parts, ctx, request.group_id.as_ref(), request.member_id.as_ref())?;
        let (places, config) = (session(parts, ctx, &id, request)?, parts.node.config.load());
        let most = parts.quotas.fetch_max(ctx, &config.quotas).unwrap_or(usize::MAX);
        let most = most.min(usize::try_from(config.fetch.bytes_max).unwrap_or(usize::MAX));
        let max_bytes = usize::try_from(request.max_bytes).unwrap_or(0).min(most);
        let mut fetch = Self {
            parts: parts.clone(),
            ctx: ctx.clone(),
            mode: if request.share_acquire_mode == 1 {
                Mode::RecordLimit
            } else {
                Mode::BatchOptimized
            },
            records: u32::try_from(request.max_records).unwrap_or(0),
            min_bytes: usize::try_from(request.min_bytes).unwrap_or(0).min(max_bytes),
            max_bytes,
            queues: Vec::new(),
            answers: BTreeMap::new(),
            is_done: places.is_empty(),
            id,
        };
        let (queues, mut unknown) = (&parts.coordinators.shares.queues, 0);
        for place in places {
            let right = ctx.check_topic_at(&parts.node, Some(place.0), "").map_err(Refusal::from);
            match right.and_then(|()| queues.find(&fetch.id.0, place, true)) {
                Ok(queue) => fetch.queues.push((place, queue)),
                Err(refusal) => {
                    unknown += usize::from(refusal.code != ErrorCode::NotLeaderOrFollower);
                    fetch.note(place, Err(refusal));
                }
            }
            if UNKNOWN_MAX < unknown {
                queues.end_session(&fetch.id);
                let text =
                    "the share session has more than 1,000 unknown or unauthorized partitions";
                return Err(Refusal::with_text(ErrorCode::InvalidRequest, text));
            }
        }
        let mut acks = Acks::default();
        for (place, partition) in named(request) {
            fetch.answers.entry(place).or_default();
            if !partition.acknowledgement_batches.is_empty() {
                let batches = partition.acknowledgement_batches.iter();
                let batches =
                    batches.map(|it| (it.first_offset, it.last_offset, &it.acknowledge_types[..]));
                acks.add(parts, ctx, &fetch.id, place, parse(batches, request.is_renew_ack));
            }
        }
        acks.end_session(parts, &fetch.id, request.share_session_epoch);
        Ok((fetch, acks))
    }

    /// Acquires records from the share-partitions, up to the request's limits.
    fn deliver(&mut self, may_wait: bool) {
        let parts = self.parts.clone();
        let (config, now) =
            (parts.coordinators.shares.queues.config(&self.id.0), parts.node.clock.now());
        let (mut min_bytes, mut results) = (if may_wait { self.min_bytes } else { 0 }, Vec::new());
        for (place, queue) in &self.queues {
            let (member, mode, records, max_bytes) =
                (&self.id.1, self.mode, self.records, self.max_bytes);
            let order = Order { member, config: &config, mode, records, min_bytes, max_bytes };
            let result = queue.deliver(now, &order, &parts.read_buffers);
            if let Ok(Delivery { records, acquired }) = &result {
                if acquired.is_empty() {
                    continue;
                }
                let count: u64 =
                    acquired.iter().map(|it| it.offsets.end.since(it.offsets.start)).sum();
                self.records =
                    self.records.saturating_sub(u32::try_from(count).unwrap_or(u32::MAX));
                (self.max_bytes, min_bytes) = (self.max_bytes.saturating_sub(records.len()), 0);
                parts.replicas.stats.shared(queue.partition.topic(), records.len());
            }
            results.push((*place, result));
            if self.records == 0 || self.max_bytes == 0 {
                break;
            }
        }
        results.into_iter().for_each(|(place, result)| self.note(place, result));
    }

    fn note(&mut self, place: Place, result: Result<Delivery, Refusal>) {
        self.is_done = true;
        if result.is_err() {
            self.parts.coordinators.shares.queues.meters.failed_fetches.mark(1);
        }
        let answer = self.answers.entry(place).or_default();
        (answer.error_code, answer.error_message) = told(&result);
        let Delivery { records, acquired } = result.unwrap_or_default();
        (answer.records, answer.acquired_records) =
            (records, acquired.into_iter().map(wire).collect());
    }

    /// The member controls the wait time, and its permissions may have been revoked meanwhile.
    fn authorize_again(&mut self) {
        if !self.ctx.rights.are_limited() {
            return;
        }
        let group = self.ctx.check_group(&self.id.0);
        let check = |(place, _): &(Place, _)| {
            let topic = || self.ctx.check_topic_at(&self.parts.node, Some(place.0), "");
            Some((*place, group.and_then(|()| topic()).err()?))
        };
        for (place, code) in Vec::from_iter(self.queues.iter().filter_map(check)) {
            self.note(place, Err(code.into()));
        }
    }

    /// The session may close while the fetch waits; records acquired after that would not be released.
    fn is_open(&self) -> bool {
        !self.parts.stopping.load(Ordering::SeqCst)
            && self.parts.coordinators.shares.queues.sessions.lock().has(&self.id)
    }

    async fn finish(mut self, acks: Acks, deadline: Instant) -> ShareFetchResponse {
        let parts = self.parts.clone();
        let goes_on = |fetch: &Self| !fetch.is_done && fetch.is_open();
        let mut may_wait = Instant::now() < deadline;
        while may_wait && goes_on(&self) {
            let wait = Wait::new(1);
            self.queues.iter().for_each(|(_, queue)| queue.wake_at_change(&wait));
            // Records may have arrived before the registration.
            self.deliver(true);
            may_wait = self.is_done || timeout_at(deadline, wait.done()).await.is_ok();
            if !self.is_done {
                self.authorize_again();
            }
            if goes_on(&self) {
                self.deliver(may_wait);
            }
        }
        let partitions = self.queues.iter().map(|(_, queue)| queue.partition.clone());
        if let Some(pending) =
            goes_on(&self).then(|| PendingCommits::of_unsynced(partitions)).flatten()
        {
            pending.wait().await;
            if goes_on(&self) {
                self.deliver(false);
            }
        }
        for (place, result) in acks.results(&parts).await {
            let answer = self.answers.entry(place).or_default();
            (answer.acknowledge_error_code, answer.acknowledge_error_message) = told(&result);
        }
        self.answer()
    }

    fn answer(self) -> ShareFetchResponse {
        let Self { parts, ctx, id, answers, .. } = self;
        let (mut topics, mut leaders, mut bytes) = (BTreeMap::<_, Vec<_>>::new(), Vec::new(), 0);
        for (place, answer) in answers {
            let (leader_id, leader_epoch) =
                new_leader(&parts, place, answer.error_code, &mut leaders);
            bytes += answer.records.len();
            let current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
            topics.entry(place.0).or_default().push(PartitionData {
                partition_index: place.1,
                current_leader,
                ..answer
            });
        }
        let topics = topics
            .into_iter()
            .map(|(id, partitions)| ShareFetchableTopicResponse { topic_id: id.0, partitions });
        let nodes = endpoints_of(&parts.node.image.load(), &leaders, &ctx.listener).into_iter();
        let nodes = nodes.map(|it| NodeEndpoint {
            node_id: it.id,
            host: it.host,
            port: it.port,
            rack: it.rack,
        });
        let throttle = parts.quotas.delivered(
            bytes,
            &ctx,
            &parts.node.config.load().quotas,
            parts.node.clock.now(),
        );
        ShareFetchResponse {
            throttle_time_ms: millis(throttle),
            acquisition_lock_timeout_ms: millis(
                parts.coordinators.shares.queues.config(&id.0).lock,
            ),
            responses: topics.collect(),
            node_endpoints: nodes.collect(),
            ..Default::default()
        }
    }
}
