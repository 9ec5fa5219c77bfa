//! Selects the partitions for the next fetch from one leader.
//!
//! Within a fetch session (KIP-227) a request lists only the partitions whose position has changed, so its cost depends
//! only on the active partitions. A partition is paused after an error. The fetched records are handled elsewhere.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::time::Duration;

use ottla_types::{LeaderEpoch, MonoTime, Offset};

/// A follower's position, as sent in its fetch request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The current leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// Next offset to fetch. All earlier records are durable according to the follower's durability setting.
    pub offset: Offset,
    /// Epoch of the follower's last record, if it has any.
    pub last_epoch: Option<LeaderEpoch>,
    /// The follower's log start offset.
    pub log_start: Offset,
}

/// Contents of the next fetch request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchPlan<K> {
    /// Id of the fetch session; 0 if there is none yet.
    pub session_id: i32,
    /// The session epoch; 0 opens a new session.
    pub session_epoch: i32,
    /// Partitions to fetch, from their last known positions.
    pub fetch: Vec<K>,
    /// Partitions to remove from the session.
    pub forget: Vec<K>,
}

/// Fetch state of all partitions that are fetched from one leader. See the module documentation.
#[derive(Clone, Debug)]
pub struct Fetcher<K> {
    session_id: i32,
    session_epoch: i32,
    /// Partitions to fetch.
    followed: BTreeSet<K>,
    /// Paused partitions, with the time at which each resumes.
    paused: BTreeMap<K, MonoTime>,
    /// Number of consecutive failures of each partition.
    failures: HashMap<K, u32>,
    /// Partitions in the leader's session, with the position last sent for each.
    sent: HashMap<K, Position>,
    /// Partitions in the session whose position has changed.
    moved: BTreeSet<K>,
    /// Partitions that were removed or paused since the last request.
    to_forget: BTreeSet<K>,
}

impl<K: Copy + Ord + Hash> Default for Fetcher<K> {
    fn default() -> Self {
        Self {
            session_id: 0,
            session_epoch: 0,
            followed: BTreeSet::new(),
            paused: BTreeMap::new(),
            failures: HashMap::new(),
            sent: HashMap::new(),
            moved: BTreeSet::new(),
            to_forget: BTreeSet::new(),
        }
    }
}

impl<K: Copy + Ord + Hash> Fetcher<K> {
    /// Starts fetching a partition, or restarts it in a new leader epoch.
    pub fn follow(&mut self, partition: K) {
        self.followed.insert(partition);
        self.paused.remove(&partition);
        self.moved.insert(partition);
    }

    /// Stops fetching a partition.
    pub fn stop_following(&mut self, partition: K) {
        self.followed.remove(&partition);
        self.paused.remove(&partition);
        self.failures.remove(&partition);
        self.moved.remove(&partition);
        self.to_forget.insert(partition);
    }

    /// Whether there are no partitions to fetch.
    pub fn is_empty(&self) -> bool {
        self.followed.is_empty()
    }

    /// Number of partitions to fetch.
    pub fn len(&self) -> usize {
        self.followed.len()
    }

    /// Records that a partition's position has changed, so that the next request includes it.
    pub fn mark_position_changed(&mut self, partition: K) {
        if self.followed.contains(&partition) {
            self.moved.insert(partition);
        }
    }

    /// Pauses a partition after an error. The backoff doubles with each consecutive failure, up to `max_backoff`.
    pub fn record_failure(&mut self, partition: K, now: MonoTime, max_backoff: Duration) {
        if self.followed.contains(&partition) {
            let failures = self.failures.entry(partition).or_default();
            let backoff = INITIAL_BACKOFF.saturating_mul(1 << *failures);
            *failures = (*failures + 1).min(MAX_FAILURE_COUNT);
            self.paused.insert(partition, now.after(backoff.min(max_backoff)));
            self.to_forget.insert(partition);
        }
    }

    /// Pauses a partition for a reason other than an error, or extends its pause.
    pub fn pause_until(&mut self, partition: K, until: MonoTime) {
        if self.followed.contains(&partition) {
            let paused_until = self.paused.entry(partition).or_insert(until);
            *paused_until = until.max(*paused_until);
            self.to_forget.insert(partition);
        }
    }

    /// Records a successful fetch, which resets the failure count.
    pub fn record_success(&mut self, partition: K) {
        if !self.failures.is_empty() {
            self.failures.remove(&partition);
        }
    }

    /// When the earliest paused partition resumes.
    pub fn poll_timeout(&self) -> Option<MonoTime> {
        self.paused.values().min().copied()
    }

    /// The position that was last sent for a partition.
    pub fn last_sent_position(&self, partition: K) -> Option<Position> {
        self.sent.get(&partition).copied()
    }

    /// Plans the next request, or returns `None` if there is nothing to fetch. `position` returns a partition's
    /// position; a partition without one is omitted until [`Self::follow`] is called for it again.
    pub fn plan(
        &mut self,
        now: MonoTime,
        mut position: impl FnMut(K) -> Option<Position>,
    ) -> Option<FetchPlan<K>> {
        self.resume_paused(now);

        let opens_session = self.session_epoch == 0;
        if opens_session {
            self.sent.clear();
            self.moved = self.followed.clone();
        }

        let mut forget = self.remove_stopped_from_session();
        let mut fetch = Vec::new();
        for key in std::mem::take(&mut self.moved) {
            debug_assert!(self.followed.contains(&key), "only followed partitions may be fetched");
            if self.paused.contains_key(&key) {
                continue;
            }
            let Some(at) = position(key) else {
                self.followed.remove(&key);
                if self.sent.remove(&key).is_some() {
                    forget.push(key);
                }
                continue;
            };

            // The leader remembers the last position, so only a new one is sent.
            let last_sent = self.sent.insert(key, at);
            if last_sent != Some(at) {
                fetch.push(key);
            }
        }
        debug_assert!(
            self.sent.len() + self.paused.len() <= self.followed.len(),
            "the fetch session contains a partition that is paused or not followed"
        );

        if self.sent.is_empty() {
            // The leader evicts an unused session on its own.
            self.session_id = 0;
            self.session_epoch = 0;
            return None;
        }

        Some(FetchPlan {
            session_id: self.session_id,
            session_epoch: self.session_epoch,
            fetch,
            forget,
        })
    }

    /// Resumes the partitions whose pause has ended.
    fn resume_paused(&mut self, now: MonoTime) {
        for (key, _) in self.paused.extract_if(.., |_, until| *until <= now) {
            self.moved.insert(key);
        }
    }

    /// Removes from the session the partitions that are still paused or no longer followed, and returns them.
    fn remove_stopped_from_session(&mut self) -> Vec<K> {
        let mut removed = Vec::new();
        for key in std::mem::take(&mut self.to_forget) {
            let is_stopped = !self.followed.contains(&key) || self.paused.contains_key(&key);
            if is_stopped && self.sent.remove(&key).is_some() {
                removed.push(key);
            }
        }
        removed
    }

    /// The number of partitions that the last planned request fetches, including those that it does not repeat.
    pub fn session_size(&self) -> usize {
        self.sent.len()
    }

    /// Records the session id from the leader's response, which is 0 if there is no session.
    pub fn advance_session(&mut self, session_id: i32) {
        self.session_id = session_id;
        self.session_epoch = match self.session_epoch {
            _ if session_id == 0 => 0,
            i32::MAX => 1,
            epoch => epoch + 1,
        };
    }

    /// Resets the session after a failed request or a session error. The next request lists all partitions, and carries
    /// the old session id so that the leader closes that session.
    pub fn restart(&mut self) {
        self.session_epoch = 0;
    }
}

/// The backoff after a partition's first fetch error. It is short, because the usual cause is that a new leader learns
/// of its election slightly later than its followers.
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
const MAX_FAILURE_COUNT: u32 = 16;

#[cfg(test)]
mod tests {
    use super::*;

    fn position_at(offset: u64) -> Option<Position> {
        let (leader_epoch, last_epoch) = (LeaderEpoch(1), None);
        Some(Position { leader_epoch, offset: Offset(offset), last_epoch, log_start: Offset(0) })
    }

    fn plan(
        fetcher: &mut Fetcher<u32>,
        now: u64,
        offset: u64,
    ) -> Option<(i32, Vec<u32>, Vec<u32>)> {
        let plan = fetcher.plan(MonoTime::from_millis(now), |_| position_at(offset))?;
        Some((plan.session_epoch, plan.fetch, plan.forget))
    }

    #[test]
    fn incremental_fetch_lists_only_changed_partitions() {
        let mut fetcher = Fetcher::default();
        assert_eq!(plan(&mut fetcher, 0, 0), None);
        (1..=3).for_each(|key| fetcher.follow(key));
        assert_eq!(plan(&mut fetcher, 0, 0), Some((0, vec![1, 2, 3], vec![])));
        fetcher.advance_session(7);
        assert_eq!(plan(&mut fetcher, 0, 0), Some((1, vec![], vec![])));
        fetcher.advance_session(7);
        fetcher.mark_position_changed(2);
        assert_eq!(plan(&mut fetcher, 0, 5), Some((2, vec![2], vec![])));
        fetcher.advance_session(7);
        fetcher.stop_following(1);
        assert_eq!(plan(&mut fetcher, 0, 5), Some((3, vec![], vec![1])));
        fetcher.restart();
        assert_eq!(plan(&mut fetcher, 0, 5), Some((0, vec![2, 3], vec![])));
    }

    #[test]
    fn an_error_pauses_one_partition() {
        let mut fetcher = Fetcher::default();
        (1..=2).for_each(|key| fetcher.follow(key));
        plan(&mut fetcher, 0, 0);
        fetcher.advance_session(7);
        let max_backoff = Duration::from_millis(15);
        let fail = |fetcher: &mut Fetcher<u32>, now| {
            fetcher.record_failure(1, MonoTime::from_millis(now), max_backoff);
            fetcher.poll_timeout().unwrap().as_millis() - now
        };
        assert_eq!(fail(&mut fetcher, 100), 10);
        assert_eq!(plan(&mut fetcher, 109, 0), Some((1, vec![], vec![1])));
        fetcher.advance_session(7);
        assert_eq!(plan(&mut fetcher, 110, 0), Some((2, vec![1], vec![])));
        fetcher.advance_session(7);
        assert_eq!(fail(&mut fetcher, 110), 15);
        fetcher.record_success(1);
        assert_eq!(fail(&mut fetcher, 200), 10);
    }

    #[test]
    fn held_partition_leaves_the_session_until_resumed() {
        let mut fetcher = Fetcher::default();
        (1..=2).for_each(|key| fetcher.follow(key));
        fetcher.pause_until(1, MonoTime::from_millis(50));
        assert_eq!(plan(&mut fetcher, 0, 0), Some((0, vec![2], vec![])));
        fetcher.advance_session(7);
        fetcher.pause_until(2, MonoTime::from_millis(40));
        assert_eq!(plan(&mut fetcher, 0, 0), None, "there is nothing to fetch");
        assert_eq!(fetcher.poll_timeout(), Some(MonoTime::from_millis(40)));
        assert_eq!(plan(&mut fetcher, 50, 0), Some((0, vec![1, 2], vec![])));
    }

    #[test]
    fn holding_a_partition_again_extends_its_pause_and_never_shortens_it() {
        let mut fetcher = Fetcher::default();
        fetcher.follow(1);
        for until in [50, 100, 70] {
            fetcher.pause_until(1, MonoTime::from_millis(until));
        }
        assert_eq!(plan(&mut fetcher, 99, 0), None);
        assert_eq!(plan(&mut fetcher, 100, 0), Some((0, vec![1], vec![])));
    }

    #[test]
    fn sessionless_fetch_lists_all_partitions() {
        let mut fetcher = Fetcher::default();
        (1..=2).for_each(|key| fetcher.follow(key));
        for _ in 0..2 {
            assert_eq!(plan(&mut fetcher, 0, 0), Some((0, vec![1, 2], vec![])));
            fetcher.advance_session(0);
        }
        (1..=2).for_each(|key| fetcher.stop_following(key));
        assert_eq!(plan(&mut fetcher, 0, 0), None);
    }
}
