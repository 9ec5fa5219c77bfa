//! Leader state: follower progress, the high watermark, and the ISR.
//!
//! Source: Kafka's `Partition` and `Replica`. Only the controller changes the ISR (AlterPartition): a requested change
//! stays pending until the controller responds or newer metadata arrives. Until then the high watermark is computed
//! over both the current and the pending ISR, so that a record is never reported as committed if a later leader could
//! lack it.

use std::time::Duration;

use ottla_types::{BrokerEpoch, ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset, PartitionEpoch};

/// A follower keeps up if it has everything that the log had this long ago. A slower one must show that twice in a row,
/// so that a follower that returns from an outage does not hold back the high watermark while it fetches its backlog.
const KEEPING_UP_INTERVAL: Duration = Duration::from_millis(500);

/// Metadata of a partition that this broker leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// Version of the partition's state, incremented on every change.
    pub partition_epoch: PartitionEpoch,
    /// All replicas, including the leader.
    pub replicas: Vec<NodeId>,
    /// In-sync replicas.
    pub isr: Vec<NodeId>,
    /// Whether the leader was elected uncleanly and has not reported its recovery yet.
    pub recovering: bool,
}

/// The state that a follower reports in a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerFetch {
    /// The follower.
    pub node: NodeId,
    /// The follower's broker epoch, if the request includes it.
    pub broker_epoch: Option<BrokerEpoch>,
    /// The fetch offset. The follower has all earlier records, durable according to its durability setting.
    pub offset: Offset,
    /// The follower's log start offset.
    pub log_start: Offset,
    /// Whether the follower may join the ISR: registered with that epoch, not fenced, and not shutting down.
    pub eligible: bool,
}

/// The broker has no replica of the partition, according to this leader's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownReplica;

/// Settings that govern ISR membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IsrRules {
    /// `min.insync.replicas`.
    pub min_isr: usize,
    /// `replica.lag.time.max.ms`.
    pub lag_max: Duration,
}

/// An ISR change to request from the controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsrRequest {
    /// This broker's leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// Partition epoch that the change is based on.
    pub partition_epoch: PartitionEpoch,
    /// The proposed ISR, with each replica's broker epoch if known.
    pub isr: Vec<(NodeId, Option<BrokerEpoch>)>,
    /// Size of the current ISR.
    pub before: usize,
}

/// A partition's state after the controller has changed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpdatedIsrState {
    /// The leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// Version of the partition's state, incremented on every change.
    pub partition_epoch: PartitionEpoch,
    /// In-sync replicas.
    pub isr: Vec<NodeId>,
    /// Whether the leader is still recovering.
    pub recovering: bool,
}

/// The controller's response to an ISR change request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IsrResponse {
    /// The controller applied the change, or the partition was already in this state.
    Changed(UpdatedIsrState),
    /// The controller rejected the change; a later fetch or check may request one again.
    Refused,
    /// This leader's metadata is stale; newer metadata will arrive.
    Stale,
}

impl IsrResponse {
    /// Maps an AlterPartition error code to a response. Returns `None` if the request must be retried.
    pub fn of_error(code: ErrorCode) -> Option<Self> {
        match code {
            ErrorCode::IneligibleReplica | ErrorCode::OperationNotAttempted => Some(Self::Refused),
            ErrorCode::FencedLeaderEpoch
            | ErrorCode::InvalidUpdateVersion
            | ErrorCode::InvalidRequest
            | ErrorCode::NewLeaderElected
            | ErrorCode::UnknownTopicId
            | ErrorCode::UnknownTopicOrPartition => Some(Self::Stale),
            _ => None,
        }
    }
}

#[derive(Clone, Debug)]
struct Follower {
    node: NodeId,
    broker_epoch: Option<BrokerEpoch>,
    /// The follower's log end offset; unknown until it fetches in this epoch.
    end: Option<Offset>,
    log_start: Offset,
    /// The last time the follower was caught up.
    last_caught_up: Option<MonoTime>,
    /// Time of the follower's last fetch, and the leader's log end offset at that time.
    last_fetch: (MonoTime, Offset),
    /// Whether the follower may join the ISR.
    eligible: bool,
    /// Set when the follower keeps up with the log; cleared when it lags too long or is removed from the ISR.
    recently_caught_up: bool,
    /// Whether its last fetch reached the previous log end offset, but later than [`KEEPING_UP_INTERVAL`].
    kept_up_slowly: bool,
    /// The follower's position at the last call to [`Leader::detect_stuck_follower`], if it was behind.
    last_stalled_at: Option<Offset>,
    /// Whether a reassignment is adding the follower, and it has not been in sync yet.
    is_joining: bool,
}

impl Follower {
    fn new(node: NodeId) -> Self {
        Self {
            node,
            broker_epoch: None,
            end: None,
            log_start: Offset::ZERO,
            last_caught_up: None,
            last_fetch: (MonoTime::ZERO, Offset::ZERO),
            eligible: false,
            recently_caught_up: false,
            kept_up_slowly: false,
            last_stalled_at: None,
            is_joining: false,
        }
    }

    /// How long the follower has been behind; zero if it is caught up now, or has never caught up.
    fn lag_duration(&self, log_end: Offset, now: MonoTime) -> Duration {
        match self.last_caught_up {
            Some(since) if self.end != Some(log_end) => now.since(since),
            _ => Duration::ZERO,
        }
    }

    fn is_lagging(&self, log_end: Offset, rules: &IsrRules, now: MonoTime) -> bool {
        self.end != Some(log_end)
            && self.last_caught_up.is_none_or(|since| rules.lag_max < now.since(since))
    }
}

/// State of a partition that this broker leads. See the module documentation.
#[derive(Clone, Debug)]
pub struct Leader {
    leader_id: NodeId,
    epoch: LeaderEpoch,
    partition_epoch: PartitionEpoch,
    /// The log end offset at the start of the epoch.
    epoch_start: Offset,
    recovering: bool,
    isr: Vec<NodeId>,
    /// The ISR that has been or will be requested from the controller, with the broker epochs of that moment. A follower
    /// that restarts before a retry may have lost records, so the controller must reject the retry (KIP-903).
    pending: Option<Vec<(NodeId, Option<BrokerEpoch>)>>,
    followers: Vec<Follower>,
}

impl Leader {
    /// Becomes leader. `log_end` is the start offset of the new epoch.
    ///
    /// # Panics
    /// If the ISR is not a subset of the replicas.
    pub fn new(leader_id: NodeId, assignment: &Assignment, log_end: Offset, now: MonoTime) -> Self {
        let mut leader = Self {
            leader_id,
            epoch: assignment.leader_epoch,
            partition_epoch: assignment.partition_epoch,
            epoch_start: log_end,
            recovering: assignment.recovering,
            isr: assignment.isr.clone(),
            pending: None,
            followers: Vec::new(),
        };
        leader.set_replicas(assignment, now);
        assert!(
            leader.are_replicas(&leader.isr),
            "the ISR is not a subset of the replicas: {leader:?}"
        );
        leader
    }

    /// Applies metadata for the same leader epoch. Metadata with an older partition epoch is ignored: an AlterPartition
    /// response may already have delivered a newer state.
    ///
    /// # Panics
    /// If the leader epoch differs, which requires a new [`Leader`], or if the ISR is not a subset of the replicas.
    pub fn update(&mut self, assignment: &Assignment, now: MonoTime) {
        assert_eq!(assignment.leader_epoch, self.epoch, "a new leader epoch requires a new Leader");
        if assignment.partition_epoch < self.partition_epoch {
            return;
        }

        if self.partition_epoch < assignment.partition_epoch {
            self.pending = None;
        }

        // A replica that the controller removed from the ISR has lost its disk or its broker. Only its next fetch
        // proves that it is back.
        let is_removed = |node| self.isr.contains(&node) && !assignment.isr.contains(&node);
        for follower in self.followers.iter_mut().filter(|follower| is_removed(follower.node)) {
            follower.eligible = false;
            follower.recently_caught_up = false;
        }

        self.partition_epoch = assignment.partition_epoch;
        self.recovering = assignment.recovering;
        self.isr.clone_from(&assignment.isr);
        self.followers.iter_mut().for_each(|follower| follower.is_joining = false);
        self.set_replicas(assignment, now);
        assert!(self.are_replicas(&self.isr), "the ISR is not a subset of the replicas: {self:?}");
    }

    fn are_replicas(&self, nodes: &[NodeId]) -> bool {
        let is_follower = |node| self.followers.iter().any(|follower| follower.node == node);
        nodes.iter().all(|node| *node == self.leader_id || is_follower(*node))
    }

    fn set_replicas(&mut self, assignment: &Assignment, now: MonoTime) {
        self.followers.retain(|follower| assignment.replicas.contains(&follower.node));
        for node in assignment.replicas.iter().filter(|node| **node != self.leader_id) {
            if self.followers.iter().any(|follower| follower.node == *node) {
                continue;
            }
            let mut follower = Follower::new(*node);
            // An ISR member was in sync until now, so it gets the full `replica.lag.time.max.ms` to fetch.
            follower.last_caught_up = assignment.isr.contains(node).then_some(now);
            self.followers.reserve_exact(1);
            self.followers.push(follower);
        }

        debug_assert!(
            self.followers.iter().all(|follower| follower.node != self.leader_id),
            "the leader must not be its own follower"
        );
    }

    /// Whether this replica is in the ISR committed by the controller.
    pub fn is_in_sync(&self, node: NodeId) -> bool {
        self.isr.contains(&node)
    }

    /// This broker's leader epoch.
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// The log end offset at the start of this epoch. Until that offset is committed, the leader does not know the
    /// previous leaders' high watermark.
    pub fn epoch_start(&self) -> Offset {
        self.epoch_start
    }

    /// Caps the epoch start offset at the log end offset, after recovery has shortened the log.
    pub(crate) fn limit_epoch_start(&mut self, log_end: Offset) {
        self.epoch_start = self.epoch_start.min(log_end);
    }

    /// Size of the ISR committed by the controller.
    pub fn isr_size(&self) -> usize {
        self.isr.len()
    }

    /// Number of replicas, including the leader.
    pub fn replicas(&self) -> usize {
        self.followers.len() + 1
    }

    /// The longest time that any follower has been behind, ignoring followers that have never caught up with this
    /// leader.
    pub fn lag_time(&self, log_end: Offset, now: MonoTime) -> Duration {
        let lags = self.followers.iter().map(|follower| follower.lag_duration(log_end, now));
        lags.max().unwrap_or_default()
    }

    /// Whether the ISR is smaller than `min.insync.replicas`, or than the number of replicas if that is lower.
    pub fn is_under_min_isr(&self, rules: &IsrRules) -> bool {
        self.isr.len() < self.effective_min_isr(rules)
    }

    pub(crate) fn effective_min_isr(&self, rules: &IsrRules) -> usize {
        rules.min_isr.min(1 + self.followers.iter().filter(|it| !it.is_joining).count())
    }

    /// Whether every replica that a clean election could choose has fetched in this epoch after `time`.
    pub fn is_followed_since(&self, time: MonoTime, rules: &IsrRules) -> bool {
        let is_proposed = |node| self.pending.iter().flatten().any(|(it, _)| *it == node);
        let mut electable =
            self.followers.iter().filter(|it| self.is_in_sync(it.node) || is_proposed(it.node));

        // Below the minimum, replicas outside the ISR are eligible too.
        !self.is_under_min_isr(rules) && electable.all(|it| time < it.last_fetch.0)
    }

    /// Sets the followers that do not raise the minimum ISR, unless the metadata at `epoch` is outdated.
    pub(crate) fn set_joining(&mut self, epoch: PartitionEpoch, joining: &[NodeId]) {
        if epoch != self.partition_epoch {
            return;
        }

        for follower in &mut self.followers {
            follower.is_joining = joining.contains(&follower.node);
        }
    }

    /// Handles a follower's fetch; `log_end` is the current log end offset. Returns whether the follower's log start
    /// offset has advanced.
    ///
    /// # Errors
    /// Fails if the fetching broker has no replica.
    pub fn on_follower_fetch(
        &mut self,
        fetched: &FollowerFetch,
        log_end: Offset,
        now: MonoTime,
    ) -> Result<bool, UnknownReplica> {
        self.on_read_ahead_fetch(fetched, fetched.offset, log_end, now)
    }

    /// Like [`Self::on_follower_fetch`], for a follower that has received the records up to `received`. Those after
    /// the fetch offset are not durable yet: they count for the follower's lag, but are not acknowledged.
    pub(crate) fn on_read_ahead_fetch(
        &mut self,
        fetched: &FollowerFetch,
        received: Offset,
        log_end: Offset,
        now: MonoTime,
    ) -> Result<bool, UnknownReplica> {
        let follower = self.followers.iter_mut().find(|follower| follower.node == fetched.node);
        let follower = follower.ok_or(UnknownReplica)?;

        let (last_time, last_end) = follower.last_fetch;
        let kept_up_slowly = std::mem::take(&mut follower.kept_up_slowly);
        if log_end <= received {
            follower.last_caught_up = Some(now);
        } else if follower.end.is_some() && last_end <= received {
            // The follower has reached the offset that was the log end at the time of its previous fetch.
            follower.last_caught_up = follower.last_caught_up.max(Some(last_time));
            // Under continuous load, no fetch ever arrives at the log end offset.
            follower.kept_up_slowly = now.since(last_time) > KEEPING_UP_INTERVAL;
            follower.recently_caught_up |= kept_up_slowly || !follower.kept_up_slowly;
        }

        follower.last_fetch = (now, log_end);
        follower.end = Some(fetched.offset);
        let start_moved = follower.log_start < fetched.log_start;
        follower.log_start = fetched.log_start;
        follower.broker_epoch = fetched.broker_epoch;
        follower.eligible = fetched.eligible;
        follower.recently_caught_up |= follower.last_caught_up == Some(now);
        Ok(start_moved)
    }

    /// If the follower has reached `log_end`, records that it was caught up at `when`, the time of its last fetch.
    /// Incremental fetches omit idle partitions, so call this on each append, with the previous log end offset.
    pub fn record_caught_up(&mut self, node: NodeId, log_end: Offset, when: MonoTime) {
        let follower = self.followers.iter_mut().find(|follower| follower.node == node);
        if let Some(follower) = follower.filter(|follower| follower.end == Some(log_end)) {
            follower.last_caught_up = follower.last_caught_up.max(Some(when));
        }
    }

    /// Whether the follower is in the ISR, no ISR change is pending, and the leader is not recovering. Once caught up,
    /// such a follower need not fetch this partition until the partition changes.
    pub fn is_stable_isr_member(&self, node: NodeId) -> bool {
        self.isr.contains(&node) && self.pending.is_none() && !self.recovering
    }

    /// Records that a broker was fenced, is shutting down or was unregistered. It cannot join the ISR until it fetches
    /// again.
    pub fn on_broker_inactive(&mut self, node: NodeId) {
        for follower in self.followers.iter_mut().filter(|follower| follower.node == node) {
            follower.eligible = false;
        }
    }

    /// The high watermark, if known: the lowest log end offset among the leader (`leader_end`, its durable offset) and
    /// all replicas that are in the ISR or about to join. It does not advance while the ISR is smaller than
    /// `min.insync.replicas` (KIP-966).
    pub fn high_watermark(&self, leader_end: Offset, rules: &IsrRules) -> Option<Offset> {
        if self.is_under_min_isr(rules) {
            return None;
        }

        let mut committed = leader_end;
        for follower in &self.followers {
            // The high watermark waits for a replica that is about to join the ISR; otherwise that replica could never
            // catch up under load.
            let is_joining =
                follower.recently_caught_up && follower.eligible && follower.end.is_some();
            if is_joining || self.is_in_maximal_isr(follower.node) {
                committed = committed.min(follower.end?);
            }
        }

        Some(committed)
    }

    /// Whether a replica is in the current or the pending ISR.
    fn is_in_maximal_isr(&self, node: NodeId) -> bool {
        self.isr.contains(&node) || self.pending.iter().flatten().any(|(it, _)| *it == node)
    }

    /// The lowest log start offset of all replicas on live brokers, for DeleteRecords.
    pub fn low_watermark(&self, leader_start: Offset, is_alive: impl Fn(NodeId) -> bool) -> Offset {
        let alive = self.followers.iter().filter(|follower| is_alive(follower.node));
        alive.map(|follower| follower.log_start).fold(leader_start, Offset::min)
    }

    /// In-sync followers that a consumer can read from at `offset` (KIP-392), with their log end offsets.
    pub fn readable_followers(&self, offset: Offset) -> impl Iterator<Item = (NodeId, Offset)> {
        self.followers.iter().filter_map(move |follower| {
            let end = follower.end.filter(|end| offset <= *end && follower.log_start <= offset)?;
            self.isr.contains(&follower.node).then_some((follower.node, end))
        })
    }

    /// Proposes adding the followers that have reached the high watermark to the ISR, or reporting the leader's
    /// recovery. Returns true if an ISR change must be requested.
    pub fn expand(&mut self, high_watermark: Offset) -> bool {
        if self.pending.is_some() {
            return false;
        }

        let needed = Some(high_watermark.max(self.epoch_start));
        let is_joining = |follower: &&Follower| {
            follower.eligible && needed <= follower.end && !self.isr.contains(&follower.node)
        };
        let joining: Vec<NodeId> =
            self.followers.iter().filter(is_joining).map(|follower| follower.node).collect();
        if joining.is_empty() && !self.recovering {
            return false;
        }

        // A recovering leader is the only in-sync replica; the others join afterwards.
        let joining = if self.recovering { Vec::new() } else { joining };
        self.propose(self.isr.iter().copied().chain(joining).collect());
        true
    }

    fn propose(&mut self, isr: Vec<NodeId>) {
        debug_assert!(self.pending.is_none(), "only one ISR change may be pending");
        debug_assert!(self.are_replicas(&isr), "the proposed ISR is not a subset of the replicas");

        let epoch_of = |node: NodeId| {
            self.followers.iter().find(|follower| follower.node == node)?.broker_epoch
        };
        self.pending = Some(isr.into_iter().map(|node| (node, epoch_of(node))).collect());
    }

    /// Proposes removing lagging followers from the ISR. Returns true if an ISR change must be requested. Called
    /// periodically.
    pub fn shrink(&mut self, log_end: Offset, rules: &IsrRules, now: MonoTime) -> bool {
        for follower in &mut self.followers {
            if follower.is_lagging(log_end, rules, now) {
                follower.recently_caught_up = false;
                // Require a new fetch before it may rejoin the ISR. Otherwise a dead follower would rejoin immediately
                // whenever the high watermark has not passed its last position.
                follower.eligible = false;
            }
        }

        if self.pending.is_some() {
            return false;
        }

        let is_lagging = |node: &NodeId| {
            let follower = self.followers.iter().find(|follower| follower.node == *node);
            follower.is_some_and(|follower| follower.is_lagging(log_end, rules, now))
        };
        let remaining: Vec<NodeId> =
            self.isr.iter().copied().filter(|node| !is_lagging(node)).collect();

        let shrinks = remaining.len() < self.isr.len();
        if shrinks {
            self.propose(remaining);
        }
        shrinks
    }

    /// Finds a follower that is behind and still fetching, but has not advanced since the last call, and returns its
    /// fetch offset. The records sent to that follower may be corrupt. Called periodically.
    pub fn detect_stuck_follower(
        &mut self,
        log_end: Offset,
        rules: &IsrRules,
        now: MonoTime,
    ) -> Option<Offset> {
        let mut stuck = None;
        for follower in &mut self.followers {
            let is_fetching = now.since(follower.last_fetch.0) < rules.lag_max;
            let at = follower.end.filter(|end| is_fetching && *end < log_end);
            if at == follower.last_stalled_at {
                stuck = stuck.or(at);
            }
            follower.last_stalled_at = at;
        }
        stuck
    }

    /// The pending ISR change, to be sent or resent.
    pub fn pending_isr_request(&self) -> Option<IsrRequest> {
        Some(IsrRequest {
            leader_epoch: self.epoch,
            partition_epoch: self.partition_epoch,
            isr: self.pending.clone()?,
            before: self.isr.len(),
        })
    }

    /// Handles the controller's response to `request`. Without a response it is unknown whether the change was applied,
    /// so it stays pending and is resent.
    pub fn on_isr_response(&mut self, request: &IsrRequest, response: IsrResponse) {
        if request.leader_epoch != self.epoch || request.partition_epoch != self.partition_epoch {
            return;
        }

        match response {
            // An ISR with unknown replicas is ignored: it is based on metadata that has not arrived here yet.
            IsrResponse::Changed(changed)
                if changed.leader_epoch == self.epoch && self.are_replicas(&changed.isr) =>
            {
                self.pending = None;
                if self.partition_epoch <= changed.partition_epoch {
                    self.partition_epoch = changed.partition_epoch;
                    self.recovering = changed.recovering;
                    self.isr = changed.isr;
                    for follower in &mut self.followers {
                        follower.is_joining &= !self.isr.contains(&follower.node);
                    }
                }
            }
            IsrResponse::Refused => self.pending = None,
            IsrResponse::Changed(_) | IsrResponse::Stale => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: IsrRules = IsrRules { min_isr: 2, lag_max: Duration::from_secs(30) };

    fn assignment(epoch: u32, isr: &[u32]) -> Assignment {
        Assignment {
            leader_epoch: LeaderEpoch(1),
            partition_epoch: PartitionEpoch(epoch),
            replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
            isr: isr.iter().copied().map(NodeId).collect(),
            recovering: false,
        }
    }

    fn isr_changed_response(epoch: u32, isr: &[u32]) -> IsrResponse {
        let Assignment { leader_epoch, partition_epoch, isr, recovering, .. } =
            assignment(epoch, isr);
        IsrResponse::Changed(UpdatedIsrState { leader_epoch, partition_epoch, isr, recovering })
    }

    fn at(seconds: u64) -> MonoTime {
        MonoTime::from_millis(seconds * 1000)
    }

    fn new_leader(isr: &[u32]) -> Leader {
        Leader::new(NodeId(1), &assignment(1, isr), Offset(10), at(0))
    }

    fn fetch(leader: &mut Leader, node: u32, offset: u64, log_end: u64, seconds: u64) {
        let fetched = FollowerFetch {
            node: NodeId(node),
            broker_epoch: Some(BrokerEpoch(u64::from(node) * 100)),
            offset: Offset(offset),
            log_start: Offset(0),
            eligible: true,
        };
        leader.on_follower_fetch(&fetched, Offset(log_end), at(seconds)).unwrap();
    }

    #[test]
    fn slowest_in_sync_replica_limits_the_high_watermark() {
        let mut leader = new_leader(&[1, 2, 3]);
        let committed =
            |leader: &Leader, leader_end| leader.high_watermark(Offset(leader_end), &RULES);
        assert_eq!(committed(&leader, 20), None, "no fetches in this epoch yet");
        fetch(&mut leader, 2, 15, 20, 1);
        assert_eq!(committed(&leader, 20), None);
        fetch(&mut leader, 3, 12, 20, 1);
        assert_eq!(committed(&leader, 20), Some(Offset(12)));
        fetch(&mut leader, 3, 20, 20, 1);
        assert_eq!(committed(&leader, 20), Some(Offset(15)));
        assert_eq!(
            committed(&leader, 13),
            Some(Offset(13)),
            "the leader's own durable offset limits the high watermark"
        );
    }

    #[test]
    fn nothing_is_committed_under_min_isr() {
        let mut leader = new_leader(&[1]);
        assert!(leader.is_under_min_isr(&RULES));
        assert_eq!(leader.high_watermark(Offset(20), &RULES), None);
        fetch(&mut leader, 2, 20, 20, 1);
        assert!(leader.expand(Offset(10)));
        assert_eq!(
            leader.high_watermark(Offset(20), &RULES),
            None,
            "the pending ISR does not satisfy min ISR"
        );
        let request = leader.pending_isr_request().unwrap();
        leader.on_isr_response(&request, isr_changed_response(2, &[1, 2]));
        assert_eq!(leader.high_watermark(Offset(20), &RULES), Some(Offset(20)));
    }

    #[test]
    fn follower_joins_isr_after_reaching_the_high_watermark() {
        let mut leader = new_leader(&[1, 2]);
        fetch(&mut leader, 3, 9, 20, 1);
        assert!(!leader.expand(Offset(5)), "the follower has not reached the epoch start");
        fetch(&mut leader, 3, 12, 20, 1);
        assert!(!leader.expand(Offset(13)));
        assert!(leader.expand(Offset(12)));
        assert!(!leader.expand(Offset(12)), "the change is requested only once");
        let request = leader.pending_isr_request().unwrap();
        assert_eq!(request.isr.iter().map(|(node, _)| node.0).collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!(request.isr[2].1, Some(BrokerEpoch(300)));
        // The replica holds back the high watermark from now on, although the controller may still reject the change.
        fetch(&mut leader, 2, 20, 20, 1);
        assert_eq!(leader.high_watermark(Offset(20), &RULES), Some(Offset(12)));
        leader.on_isr_response(&request, IsrResponse::Refused);
        assert_eq!(leader.high_watermark(Offset(20), &RULES), Some(Offset(20)));
    }

    #[test]
    fn isr_change_stays_pending_until_resolved() {
        let mut leader = new_leader(&[1, 2]);
        fetch(&mut leader, 3, 20, 20, 1);
        assert!(leader.expand(Offset(12)));
        let request = leader.pending_isr_request();
        assert_eq!(leader.pending_isr_request(), request, "the same request is resent");
        leader.on_isr_response(&request.unwrap(), IsrResponse::Stale);
        assert!(leader.pending_isr_request().is_some());
        leader.update(&assignment(2, &[1, 2, 3]), at(1));
        assert_eq!((leader.pending_isr_request(), leader.isr_size()), (None, 3));
        leader.update(&assignment(1, &[1]), at(1));
        assert_eq!(leader.isr_size(), 3, "older metadata changes nothing");
    }

    #[test]
    fn retried_isr_change_keeps_the_broker_epoch_from_before_a_restart() {
        let mut leader = new_leader(&[1, 2]);
        fetch(&mut leader, 3, 20, 20, 1);
        assert!(leader.expand(Offset(20)));
        let restarted = FollowerFetch {
            node: NodeId(3),
            broker_epoch: Some(BrokerEpoch(301)),
            offset: Offset(0),
            log_start: Offset(0),
            eligible: true,
        };
        leader.on_follower_fetch(&restarted, Offset(20), at(2)).unwrap();
        let request = leader.pending_isr_request().unwrap();
        assert_eq!(request.isr[2], (NodeId(3), Some(BrokerEpoch(300))));
    }

    #[test]
    fn slow_follower_holds_back_the_high_watermark_once_it_has_kept_up_twice() {
        let mut leader = new_leader(&[1, 2]);
        let high_watermarks = [1, 2, 3].map(|round| {
            fetch(&mut leader, 3, 100 * round - 100, 100 * round, 2 * round);
            fetch(&mut leader, 2, 100 * round, 100 * round, 2 * round);
            leader.high_watermark(Offset(100 * round), &RULES).unwrap().0
        });
        assert_eq!(high_watermarks, [100, 200, 200]);
    }

    #[test]
    fn lagging_follower_is_removed_from_isr() {
        let mut leader = new_leader(&[1, 2, 3]);
        fetch(&mut leader, 2, 20, 20, 10);
        assert!(
            !leader.shrink(Offset(20), &RULES, at(30)),
            "follower 3 gets the full lag time from the epoch start"
        );
        assert!(leader.shrink(Offset(20), &RULES, at(31)));
        let request = leader.pending_isr_request().unwrap();
        assert_eq!(request.isr.iter().map(|(node, _)| node.0).collect::<Vec<_>>(), [1, 2]);
        assert_eq!(
            leader.high_watermark(Offset(20), &RULES),
            None,
            "follower 3 holds back the high watermark until it is removed"
        );
        leader.on_isr_response(&request, isr_changed_response(2, &[1, 2]));
        assert_eq!(leader.high_watermark(Offset(20), &RULES), Some(Offset(20)));
        // A caught-up follower need not fetch until new records are appended.
        assert!(!leader.shrink(Offset(20), &RULES, at(1000)));
        assert!(leader.shrink(Offset(21), &RULES, at(1000)));
        let request = leader.pending_isr_request().unwrap();
        leader.on_isr_response(&request, isr_changed_response(3, &[1]));
        assert!(
            !leader.expand(Offset(20)),
            "a follower must fetch again to rejoin, even with all committed records"
        );
        fetch(&mut leader, 2, 20, 21, 1001);
        assert!(leader.expand(Offset(20)));
    }

    #[test]
    fn idle_caught_up_follower_stays_in_sync() {
        let mut leader = new_leader(&[1, 2, 3]);
        fetch(&mut leader, 2, 10, 10, 1);
        fetch(&mut leader, 3, 9, 10, 1);
        assert!(leader.is_stable_isr_member(NodeId(2)));
        // A record is appended after minutes of inactivity; both followers fetched just before.
        leader.record_caught_up(NodeId(2), Offset(10), at(299));
        leader.record_caught_up(NodeId(3), Offset(10), at(299));
        assert!(leader.shrink(Offset(11), &RULES, at(300)), "follower 3 was behind the whole time");
        let isr: Vec<_> =
            leader.pending_isr_request().unwrap().isr.iter().map(|(node, _)| node.0).collect();
        assert_eq!(isr, [1, 2]);
        assert!(!leader.is_stable_isr_member(NodeId(2)), "an ISR change is pending");
    }

    #[test]
    fn follower_stays_in_sync_under_steady_load() {
        let mut leader = new_leader(&[1, 2]);
        for second in 1..100 {
            // Each fetch reaches the offset that was the log end at the follower's previous fetch.
            fetch(&mut leader, 2, 10 + (second - 1) * 5, 10 + second * 5, second);
        }
        assert!(!leader.shrink(Offset(600), &RULES, at(100)));
    }

    #[test]
    fn leader_reports_recovery_before_expanding_isr() {
        let recovering = Assignment { recovering: true, ..assignment(1, &[1]) };
        let mut leader = Leader::new(NodeId(1), &recovering, Offset(10), at(0));
        fetch(&mut leader, 2, 20, 20, 1);
        assert!(leader.expand(Offset(10)));
        assert_eq!(leader.pending_isr_request().unwrap().isr.len(), 1);
        let request = leader.pending_isr_request().unwrap();
        leader.on_isr_response(&request, isr_changed_response(2, &[1]));
        assert!(leader.expand(Offset(10)));
        assert_eq!(leader.pending_isr_request().unwrap().isr.len(), 2);
    }

    #[test]
    fn inactive_broker_does_not_hold_back_the_high_watermark() {
        let mut leader = new_leader(&[1, 2]);
        fetch(&mut leader, 2, 30, 20, 1);
        fetch(&mut leader, 3, 20, 20, 1);
        assert_eq!(
            leader.high_watermark(Offset(30), &RULES),
            Some(Offset(20)),
            "follower 3 is joining"
        );
        leader.on_broker_inactive(NodeId(3));
        assert_eq!(leader.high_watermark(Offset(30), &RULES), Some(Offset(30)));
    }

    #[test]
    fn removed_follower_must_fetch_before_rejoining() {
        let mut leader = new_leader(&[1, 2, 3]);
        fetch(&mut leader, 2, 20, 20, 1);
        fetch(&mut leader, 3, 20, 20, 1);
        leader.update(&assignment(2, &[1, 2]), at(2));
        assert!(!leader.expand(Offset(20)), "the removed follower may have lost its disk");
        assert_eq!(
            leader.high_watermark(Offset(30), &RULES),
            Some(Offset(20)),
            "follower 2 limits the high watermark"
        );
        fetch(&mut leader, 3, 20, 20, 3);
        assert!(leader.expand(Offset(20)));
    }

    #[test]
    fn fetch_from_unknown_replica_is_rejected() {
        let unknown = FollowerFetch {
            node: NodeId(9),
            broker_epoch: None,
            offset: Offset(0),
            log_start: Offset(0),
            eligible: true,
        };
        assert_eq!(
            new_leader(&[1]).on_follower_fetch(&unknown, Offset(0), at(0)),
            Err(UnknownReplica)
        );
    }
}
