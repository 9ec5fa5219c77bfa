//! The fetch session cache: finds sessions, limits their number and evicts them.
//!
//! An incremental fetch locks only one shard of the map, briefly, and its own session. The broker-wide
//! [`EvictionIndex`] is locked to open or close a session, and when a session becomes smaller than the index says.
//! Unlike in Kafka, the slots are not divided among shards, so a session is rejected only if all of them are in use.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use dashmap::DashMap;
use ottla_codec::InlineVec;
use ottla_partitions::{ChangedPartitions, PartitionKey};
use ottla_telemetry::FetchSessionStats;
use ottla_types::{ErrorCode, MonoTime};
use parking_lot::Mutex;

use super::{FetchContext, FetchSession, FetchTarget, PartitionSummary};

type SharedSession = Arc<Mutex<FetchSession>>;

/// Followers outrank consumers; within each kind, larger sessions outrank smaller ones.
type Priority = (bool, usize);

/// A broker's fetch sessions; it holds at most `slots` of them.
///
/// No other lock of the cache may be taken while a session is locked.
#[derive(Debug)]
pub(crate) struct FetchSessionCache {
    slots: usize,
    eviction: Duration,
    /// Modified only under the lock of `index`.
    sessions: DashMap<i32, SharedSession>,
    index: Mutex<EvictionIndex>,
}

impl FetchSessionCache {
    /// Creates a cache for `slots` sessions. A session that was created or used within `eviction` is not evicted.
    pub(crate) fn new(slots: usize, eviction: Duration) -> Self {
        Self { slots, eviction, sessions: DashMap::new(), index: Mutex::default() }
    }

    pub(crate) fn stats(&self) -> FetchSessionStats {
        let index = self.index.lock();
        let sessions: Vec<_> = index.entries.values().map(|it| it.session.clone()).collect();
        let evictions = index.evictions;
        drop(index);
        let partitions = sessions.iter().map(|session| session.lock().partitions.len()).sum();
        FetchSessionStats { open: sessions.len(), partitions, evictions }
    }

    /// Resolves a request's session id and epoch to a fetch context, and updates the session.
    ///
    /// # Errors
    /// Fails with `FETCH_SESSION_ID_NOT_FOUND`, `INVALID_FETCH_SESSION_EPOCH` or `FETCH_SESSION_TOPIC_ID_ERROR`, each a
    /// top-level error.
    pub(crate) fn resolve_context(
        &self,
        now: MonoTime,
        id: i32,
        epoch: i32,
        uses_ids: bool,
        targets: InlineVec<FetchTarget>,
        forget: &[PartitionKey],
    ) -> Result<FetchContext, ErrorCode> {
        if epoch == INITIAL_EPOCH || epoch == FINAL_EPOCH {
            self.close(id);
            return Ok(if epoch == FINAL_EPOCH {
                FetchContext::Sessionless(targets)
            } else {
                FetchContext::Full { targets, uses_ids }
            });
        }

        let shared = self.sessions.get(&id).map(|session| Arc::clone(&session));
        let shared = shared.ok_or(ErrorCode::FetchSessionIdNotFound)?;
        let mut session = shared.lock();
        session.apply_request(now, epoch, uses_ids, targets, forget)?;
        let has_shrunk = session.partitions.len() < session.indexed_size;
        let targets = (!session.partitions.is_empty()).then(|| session.targets());
        drop(session);

        let Some(targets) = targets else {
            self.close(id);
            return Ok(FetchContext::Sessionless(InlineVec::new()));
        };
        if has_shrunk {
            self.index.lock().refresh(id);
        }
        Ok(FetchContext::Incremental { session: shared, targets })
    }

    /// Opens a session if the request asked for one, and returns the session id for the response, or 0 for none.
    ///
    /// `summaries` are the results of a full fetch, in order. `changed` tracks the changed partitions of a follower's
    /// session. `new_id` generates a random positive session id.
    pub(crate) fn open_session_if_requested(
        &self,
        now: MonoTime,
        context: &FetchContext,
        summaries: &[(PartitionKey, PartitionSummary)],
        changed: Option<&Arc<ChangedPartitions>>,
        new_id: impl FnMut() -> i32,
    ) -> i32 {
        let FetchContext::Full { targets, uses_ids } = context else { return context.session_id() };
        if targets.is_empty() {
            return 0;
        }

        let is_follower = changed.is_some();
        let priority = (is_follower, targets.len());
        // Declared before the lock guard, so that the evicted session is freed after the lock is released.
        let _evicted;
        let mut index = self.index.lock();
        if self.slots <= index.entries.len() {
            let Some(victim) = index.find_victim(now, self.eviction, priority) else { return 0 };
            self.sessions.remove(&victim);
            _evicted = index.remove(victim);
            index.evictions += 1;
        }

        let is_unused = |id: &i32| *id > 0 && !index.entries.contains_key(id);
        let id = std::iter::repeat_with(new_id).find(is_unused).unwrap_or_default();
        let session = FetchSession::new(id, *uses_ids, changed.cloned(), now, targets.len());
        let shared = Arc::new(Mutex::new(session));
        self.sessions.insert(id, shared.clone());
        index.insert(id, shared.clone(), now, priority);
        assert!(index.entries.len() <= self.slots, "more sessions than slots");

        // The session is filled under its own lock only.
        let mut session = shared.lock();
        drop(index);
        targets.iter().for_each(|target| session.upsert(target.clone()));
        for (key, summary) in summaries {
            session.record_result(key, *summary);
        }

        id
    }

    fn close(&self, id: i32) {
        // Every sessionless fetch comes here, with id 0.
        if id > 0 {
            let mut index = self.index.lock();
            let closed = (self.sessions.remove(&id), index.remove(id));
            drop(index);
            drop(closed);
        }
    }
}

/// The sessions in eviction order.
///
/// Fetches do not update it, so it holds a lower bound of each session's last use and size. Only the first entry of an
/// order is compared with its session: if it is up to date, it is the true minimum, and otherwise it moves back.
#[derive(Debug, Default)]
struct EvictionIndex {
    entries: HashMap<i32, IndexEntry>,
    by_last_use: BTreeSet<(MonoTime, i32)>,
    /// The sessions that are not in `by_priority` yet, by creation time.
    recent: BTreeSet<(MonoTime, i32)>,
    /// The sessions that are old enough to be evicted while in use.
    by_priority: BTreeSet<(Priority, i32)>,
    /// Total number of evicted sessions.
    evictions: u64,
}

#[derive(Debug)]
struct IndexEntry {
    session: SharedSession,
    created: MonoTime,
    last_used: MonoTime,
    priority: Priority,
}

impl EvictionIndex {
    fn insert(&mut self, id: i32, session: SharedSession, now: MonoTime, priority: Priority) {
        self.entries.insert(id, IndexEntry { session, created: now, last_used: now, priority });
        self.by_last_use.insert((now, id));
        self.recent.insert((now, id));
    }

    fn remove(&mut self, id: i32) -> Option<IndexEntry> {
        let entry = self.entries.remove(&id)?;
        self.by_last_use.remove(&(entry.last_used, id));
        self.recent.remove(&(entry.created, id));
        self.by_priority.remove(&(entry.priority, id));
        Some(entry)
    }

    /// The session to evict for a new one with this priority.
    ///
    /// The first choice is the least recently used session, if it has been idle for longer than `eviction`. The second
    /// is the session with the lowest priority among those created more than `eviction` ago, if the new one outranks it.
    fn find_victim(&mut self, now: MonoTime, eviction: Duration, new: Priority) -> Option<i32> {
        let is_old = |time: MonoTime| now.since(time) > eviction;
        while let Some(&(last_used, id)) = self.by_last_use.first().filter(|it| is_old(it.0)) {
            if self.refresh(id)?.last_used == last_used {
                return Some(id);
            }
        }
        while let Some(&(_, id)) = self.recent.first().filter(|it| is_old(it.0)) {
            self.recent.pop_first();
            self.by_priority.insert((self.entries.get(&id)?.priority, id));
        }
        while let Some(&(priority, id)) = self.by_priority.first().filter(|it| it.0 < new) {
            if self.refresh(id)?.priority <= priority {
                return Some(id);
            }
        }
        None
    }

    /// Updates a session's entry to its current last use and size.
    fn refresh(&mut self, id: i32) -> Option<&IndexEntry> {
        let entry = self.entries.get_mut(&id)?;
        let mut session = entry.session.lock();
        session.indexed_size = session.partitions.len();
        let last_used = session.last_used;
        let priority = (entry.priority.0, session.indexed_size);
        drop(session);
        self.by_last_use.remove(&(entry.last_used, id));
        self.by_last_use.insert((last_used, id));
        if self.by_priority.remove(&(entry.priority, id)) {
            self.by_priority.insert((priority, id));
        }
        entry.last_used = last_used;
        entry.priority = priority;
        Some(entry)
    }
}

const INITIAL_EPOCH: i32 = 0;
const FINAL_EPOCH: i32 = -1;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ottla_testkit::{Random, ReplayHint, case_count, seed};
    use ottla_types::NodeId;

    use super::super::tests::{key, open, target};
    use super::*;

    const EVICTION: Duration = Duration::from_secs(120);

    fn at(seconds: u64) -> MonoTime {
        MonoTime::from_millis(seconds * 1000)
    }

    /// Sends an incremental fetch that changes the session from `from` to `to` partitions.
    fn resize(cache: &FetchSessionCache, now: MonoTime, session: (i32, i32), from: i32, to: i32) {
        let added = (from..to).map(|partition| target(partition, 0)).collect();
        let forgotten: Vec<_> = (to..from).map(key).collect();
        let context =
            cache.resolve_context(now, session.0, session.1, false, added, &forgotten).unwrap();
        let id = cache.open_session_if_requested(now, &context, &[], None, || unreachable!());
        assert_eq!(id, if to == 0 { 0 } else { session.0 });
    }

    /// Fails if `work` needs a lock that the caller holds.
    fn assert_not_blocked(work: impl FnOnce() + Send + 'static) {
        let (done, is_done) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            work();
            done.send(()).unwrap();
        });
        is_done.recv_timeout(Duration::from_secs(60)).unwrap();
    }

    #[test]
    fn steady_state_fetches_take_no_broker_wide_lock() {
        let cache = Arc::new(FetchSessionCache::new(10, EVICTION));
        open(&cache, at(0), 7, 3);
        resize(&cache, at(0), (7, 1), 3, 2);
        let (_index, cache) = (cache.index.lock(), cache.clone());
        assert_not_blocked(move || {
            // A consumer may leave out the partitions for which it has buffered records, and add them again.
            for (epoch, from, to) in [(2, 2, 2), (3, 2, 3), (4, 3, 2)] {
                resize(&cache, at(200), (7, epoch), from, to);
            }
            let targets = InlineVec::from_buf([target(0, 0)]);
            let context = cache.resolve_context(at(200), 0, -1, false, targets, &[]).unwrap();
            assert_eq!(cache.open_session_if_requested(at(200), &context, &[], None, || 8), 0);
        });
    }

    #[test]
    fn full_cache_rejects_sessions_without_visiting_the_cached_ones() {
        let cache = Arc::new(FetchSessionCache::new(1000, EVICTION));
        for id in 1..=1000 {
            open(&cache, at(0), id, 2);
            resize(&cache, at(200), (id, 1), 2, 2);
        }
        // Each session's last use is refreshed at most once per eviction period.
        assert_eq!(open(&cache, at(200), 2000, 2), 0);
        let sessions: Vec<_> = cache.sessions.iter().map(|it| it.value().clone()).collect();
        let _locked: Vec<_> = sessions.iter().map(|session| session.lock()).collect();
        assert_not_blocked(move || assert_eq!(open(&cache, at(320), 2000, 2), 0));
    }

    struct ModelSession {
        epoch: i32,
        created: MonoTime,
        last_used: MonoTime,
        priority: (bool, i32),
    }

    /// The eviction rules as a scan of all sessions.
    fn scan(model: &BTreeMap<i32, ModelSession>, now: MonoTime, new: (bool, i32)) -> Option<i32> {
        let idle = model.iter().filter(|(_, it)| now.since(it.last_used) > EVICTION);
        let outranked =
            model.iter().filter(|(_, it)| now.since(it.created) > EVICTION && it.priority < new);
        let idle = idle.min_by_key(|(_, it)| it.last_used);
        idle.or_else(|| outranked.min_by_key(|(_, it)| it.priority)).map(|(id, _)| *id)
    }

    #[test]
    fn evictions_and_metrics_match_a_scan_of_all_sessions() {
        const SLOTS: usize = 6;
        let (seed, steps) = (seed(1), case_count(20_000));
        let _replay = ReplayHint::new(format!(
            "OTTLA_SEED={seed} OTTLA_CASES={steps} cargo test -p ottla-broker --lib fetch_session"
        ));
        let (mut random, cache) = (Random::new(seed), FetchSessionCache::new(SLOTS, EVICTION));
        let (mut model, mut now, mut evictions) = (BTreeMap::<i32, ModelSession>::new(), at(0), 0);
        for id in 1..=i32::try_from(steps).unwrap() {
            now = now.after(Duration::from_secs(random.below(15)));
            let size = i32::try_from(random.below(8)).unwrap();
            let existing = model.keys().nth(random.index(SLOTS)).copied();
            if let Some(id) = existing.filter(|_| !random.once_in(3)) {
                let session = model.get_mut(&id).unwrap();
                if size == 0 && random.once_in(2) {
                    cache.resolve_context(now, id, -1, false, InlineVec::new(), &[]).unwrap();
                } else {
                    resize(&cache, now, (id, session.epoch), session.priority.1, size);
                }
                session.epoch += 1;
                (session.last_used, session.priority.1) = (now, size);
                model.retain(|_, session| session.priority.1 > 0);
            } else {
                let priority = (random.once_in(4), size + 1);
                if let Some(victim) = scan(&model, now, priority).filter(|_| model.len() == SLOTS) {
                    model.remove(&victim);
                    evictions += 1;
                }
                if model.len() < SLOTS {
                    model.insert(
                        id,
                        ModelSession { epoch: 1, created: now, last_used: now, priority },
                    );
                }
                let targets = (0..=size).map(|partition| target(partition, 0)).collect();
                let context = FetchContext::Full { targets, uses_ids: false };
                let changed = priority.0.then(|| ChangedPartitions::new(NodeId(2), now));
                let opened =
                    cache.open_session_if_requested(now, &context, &[], changed.as_ref(), || id);
                assert_eq!(opened, if model.contains_key(&id) { id } else { 0 });
            }
            assert!(model.keys().all(|id| cache.sessions.contains_key(id)), "step {id}");
            let partitions = model.values().map(|it| usize::try_from(it.priority.1).unwrap()).sum();
            let stats = cache.stats();
            assert_eq!(
                (stats.open, cache.sessions.len(), stats.partitions, stats.evictions),
                (model.len(), model.len(), partitions, evictions)
            );
        }
    }
}
