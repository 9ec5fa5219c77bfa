//! Fetch sessions (KIP-227): a client lists its partitions once, then sends only changes and receives only the
//! partitions that changed.
//!
//! This module does no I/O; time and session ids are passed in. It decides which partitions a request reads and which
//! of them the response must include; [`crate::api::fetch`] reads the data.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use ottla_codec::InlineVec;
use ottla_partitions::{ChangedPartitions, PartitionKey, TopicKey};
use ottla_types::{ErrorCode, MonoTime};
use parking_lot::Mutex;

mod cache;

pub(crate) use cache::FetchSessionCache;

/// The fetch parameters of one partition (raw wire values).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FetchParams {
    /// The client's current leader epoch, or -1.
    pub(crate) current_leader_epoch: i32,
    pub(crate) fetch_offset: i64,
    /// Epoch of the follower's last record, or -1.
    pub(crate) last_fetched_epoch: i32,
    /// The follower's log start offset, or -1.
    pub(crate) log_start_offset: i64,
    /// Maximum number of bytes to fetch from this partition.
    pub(crate) max_bytes: i32,
}

/// One partition in a request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct FetchTarget {
    pub(crate) key: PartitionKey,
    pub(crate) params: FetchParams,
}

/// The part of a partition's response that the session tracks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartitionSummary {
    pub(crate) high_watermark: i64,
    pub(crate) log_start_offset: i64,
    /// Whether the response holds records, an error, a diverging epoch or a preferred replica.
    pub(crate) must_send: bool,
    /// Whether a follower has all records, so that its next fetch may skip the partition unless it changes.
    pub(crate) caught_up: bool,
}

#[derive(Debug)]
struct CachedPartition {
    params: FetchParams,
    position: u64,
    // High watermark and log start offset in the last response; `None` before the first.
    last: Option<(i64, i64)>,
}

/// The partitions of one session, in the order in which they are served.
#[derive(Debug)]
pub(crate) struct FetchSession {
    id: i32,
    epoch: i32,
    uses_ids: bool,
    partitions: HashMap<PartitionKey, CachedPartition>,
    order: BTreeMap<u64, PartitionKey>,
    next_position: u64,
    /// Set for a follower, whose fetches read only the partitions that have changed. Consumers read all partitions.
    changed: Option<Arc<ChangedPartitions>>,
    last_used: MonoTime,
    /// The number of partitions according to the cache's eviction index.
    indexed_size: usize,
}

impl FetchSession {
    fn new(
        id: i32,
        uses_ids: bool,
        changed: Option<Arc<ChangedPartitions>>,
        now: MonoTime,
        indexed_size: usize,
    ) -> Self {
        Self {
            changed,
            id,
            epoch: 1,
            uses_ids,
            partitions: HashMap::new(),
            order: BTreeMap::new(),
            next_position: 0,
            last_used: now,
            indexed_size,
        }
    }

    /// Validates an incremental request and applies its changes.
    fn apply_request(
        &mut self,
        now: MonoTime,
        epoch: i32,
        uses_ids: bool,
        targets: InlineVec<FetchTarget>,
        forget: &[PartitionKey],
    ) -> Result<(), ErrorCode> {
        // Another request has emptied the session and is about to close it.
        if self.partitions.is_empty() {
            return Err(ErrorCode::FetchSessionIdNotFound);
        }
        if self.epoch != epoch {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if self.uses_ids != uses_ids {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }

        if let Some(changed) = &self.changed {
            changed.record_fetch(now);
            targets.iter().for_each(|target| changed.add(target.key.clone()));
        }
        targets.into_iter().for_each(|target| self.upsert(target));
        forget.iter().for_each(|key| self.forget(key));

        self.last_used = self.last_used.max(now);
        self.epoch = if epoch == i32::MAX { 1 } else { epoch + 1 };
        Ok(())
    }

    fn upsert(&mut self, target: FetchTarget) {
        if let Some(cached) = self.partitions.get_mut(&target.key) {
            cached.params = target.params;
            return;
        }
        let position = self.next_position;
        self.next_position += 1;
        let (topic, index) = target.key;
        // Copy the name, because it outlives the request.
        let topic = match topic {
            TopicKey::Name(name) => TopicKey::Name(name.detached()),
            id @ TopicKey::Id(_) => id,
        };
        self.order.insert(position, (topic.clone(), index));
        let cached = CachedPartition { params: target.params, position, last: None };
        self.partitions.insert((topic, index), cached);
    }

    fn forget(&mut self, key: &PartitionKey) {
        if let Some(cached) = self.partitions.remove(key) {
            let removed = self.order.remove(&cached.position);
            assert!(removed.is_some(), "a cached partition is missing from the serving order");
        }
    }

    /// The partitions to read now, in serving order.
    fn targets(&self) -> InlineVec<FetchTarget> {
        assert_eq!(
            self.order.len(),
            self.partitions.len(),
            "the serving order and the partition map differ in size"
        );

        if let Some(changed) = &self.changed {
            let found = |key| self.partitions.get_key_value(&key);
            let mut to_read: Vec<_> = changed.take().into_iter().filter_map(found).collect();
            to_read.sort_unstable_by_key(|(_, cached)| cached.position);
            let target = |(key, cached): (&PartitionKey, &CachedPartition)| FetchTarget {
                key: key.clone(),
                params: cached.params,
            };
            return to_read.into_iter().map(target).collect();
        }

        let params = |key: &PartitionKey| self.partitions.get(key).map(|cached| cached.params);
        self.order
            .values()
            .filter_map(|key| Some(FetchTarget { key: key.clone(), params: params(key)? }))
            .collect()
    }

    /// Records a partition's result; returns true if the response must include the partition.
    ///
    /// A partition that returned records moves to the end of the order, so that a busy partition cannot starve the
    /// others.
    fn record_result(&mut self, key: &PartitionKey, summary: PartitionSummary) -> bool {
        let Some(cached) = self.partitions.get_mut(key) else { return summary.must_send };
        if let Some(changed) = &self.changed
            && !summary.caught_up
        {
            changed.add(key.clone());
        }

        let now = (summary.high_watermark, summary.log_start_offset);
        let changed = cached.last != Some(now);
        cached.last = Some(now);

        if summary.must_send {
            let position = self.next_position;
            self.next_position += 1;
            let old = std::mem::replace(&mut cached.position, position);
            self.order.remove(&old);
            self.order.insert(position, key.clone());
        }

        summary.must_send || changed
    }
}

/// How a request relates to a fetch session.
#[derive(Debug)]
pub(crate) enum FetchContext {
    /// No session; the response includes every partition.
    Sessionless(InlineVec<FetchTarget>),
    /// Opens a session if the cache has space; the response includes every partition.
    Full { targets: InlineVec<FetchTarget>, uses_ids: bool },
    /// Continues a session; the response includes only changed partitions.
    Incremental { session: Arc<Mutex<FetchSession>>, targets: InlineVec<FetchTarget> },
}

impl FetchContext {
    /// The partitions to read, in serving order.
    pub(crate) fn targets(&self) -> &[FetchTarget] {
        match self {
            Self::Sessionless(targets)
            | Self::Full { targets, .. }
            | Self::Incremental { targets, .. } => targets,
        }
    }

    /// Whether the request has no partitions, so there is nothing to wait for.
    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Self::Sessionless(targets) | Self::Full { targets, .. } => targets.is_empty(),
            // A session always has partitions, even if none of them must be read now.
            Self::Incremental { .. } => false,
        }
    }

    /// The request's session id, or 0 if it has no session.
    pub(crate) fn session_id(&self) -> i32 {
        match self {
            Self::Sessionless(_) | Self::Full { .. } => 0,
            Self::Incremental { session, .. } => session.lock().id,
        }
    }

    /// The tracker of changed partitions, if the request continues a follower's session.
    pub(crate) fn changed_partitions(&self) -> Option<Arc<ChangedPartitions>> {
        match self {
            Self::Sessionless(_) | Self::Full { .. } => None,
            Self::Incremental { session, .. } => session.lock().changed.clone(),
        }
    }

    /// Adds the partitions that have changed since the request arrived.
    pub(crate) fn add_changed_partitions(&mut self) {
        if let Self::Incremental { session, targets } = self {
            let present: HashSet<_> = targets.iter().map(|target| &target.key).collect();
            let mut added = session.lock().targets();
            added.retain(|target| !present.contains(&target.key));
            targets.extend(added);
        }
    }

    /// Whether the response must include a partition; see [`FetchSession::record_result`].
    pub(crate) fn record_and_check_inclusion(
        &self,
        key: &PartitionKey,
        summary: PartitionSummary,
    ) -> bool {
        match self {
            Self::Sessionless(_) | Self::Full { .. } => true,
            Self::Incremental { session, .. } => session.lock().record_result(key, summary),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ottla_types::NodeId;

    use super::*;

    pub(super) fn key(partition: i32) -> PartitionKey {
        (TopicKey::Name("t".into()), partition)
    }

    pub(super) fn target(partition: i32, fetch_offset: i64) -> FetchTarget {
        let params = FetchParams {
            current_leader_epoch: -1,
            fetch_offset,
            last_fetched_epoch: -1,
            log_start_offset: -1,
            max_bytes: 1000,
        };
        FetchTarget { key: key(partition), params }
    }

    fn summary(high_watermark: i64, must_send: bool) -> PartitionSummary {
        PartitionSummary { high_watermark, log_start_offset: 0, must_send, caught_up: !must_send }
    }

    pub(super) fn open(cache: &FetchSessionCache, now: MonoTime, id: i32, partitions: i32) -> i32 {
        let targets = (0..partitions).map(|p| target(p, 0)).collect();
        let context = cache.resolve_context(now, 0, 0, false, targets, &[]).unwrap();
        let summaries: Vec<_> = (0..partitions).map(|p| (key(p), summary(5, false))).collect();
        cache.open_session_if_requested(now, &context, &summaries, None, || id)
    }

    #[test]
    fn incremental_responses_include_only_changed_partitions() {
        let cache = FetchSessionCache::new(10, Duration::from_secs(120));
        let now = MonoTime::ZERO;
        assert_eq!(open(&cache, now, 7, 3), 7);
        let context = cache
            .resolve_context(now, 7, 1, false, InlineVec::from_buf([target(1, 9)]), &[key(2)])
            .unwrap();
        let offsets: Vec<_> = context.targets().iter().map(|t| t.params.fetch_offset).collect();
        assert_eq!(offsets, [0, 9]);
        assert!(!context.record_and_check_inclusion(&key(0), summary(5, false)), "nothing changed");
        assert!(
            context.record_and_check_inclusion(&key(1), summary(6, false)),
            "the high watermark moved"
        );
        assert!(context.record_and_check_inclusion(&key(0), summary(6, true)), "records");
        assert_eq!(cache.open_session_if_requested(now, &context, &[], None, || 0), 7);
        // The partition that returned records now comes last.
        let context = cache.resolve_context(now, 7, 2, false, InlineVec::new(), &[]).unwrap();
        let order: Vec<_> = context.targets().iter().map(|t| t.key.1).collect();
        assert_eq!(order, [1, 0]);
    }

    #[test]
    fn follower_session_reads_only_listed_and_changed_partitions() {
        let cache = FetchSessionCache::new(10, Duration::from_secs(120));
        let now = MonoTime::ZERO;
        let changed = ChangedPartitions::new(NodeId(2), now);
        let context = cache
            .resolve_context(now, 0, 0, false, (0..1000).map(|p| target(p, 0)).collect(), &[])
            .unwrap();
        // The follower is behind on one partition.
        let summaries: Vec<_> = (0..1000).map(|p| (key(p), summary(5, p == 7))).collect();
        assert_eq!(
            cache.open_session_if_requested(now, &context, &summaries, Some(&changed), || 7),
            7
        );
        let partitions_read = |context: &FetchContext| -> Vec<i32> {
            context.targets().iter().map(|target| target.key.1).collect()
        };
        let listed = InlineVec::from_buf([target(9, 1)]);
        let context = cache.resolve_context(now, 7, 1, false, listed, &[]).unwrap();
        assert_eq!(
            partitions_read(&context),
            [9, 7],
            "the most recently served partition comes last"
        );
        assert!(!context.record_and_check_inclusion(&key(7), summary(5, false)));
        assert!(!context.record_and_check_inclusion(&key(9), summary(5, false)));
        changed.add(key(500));
        changed.add(key(501));
        let mut context =
            cache.resolve_context(now, 7, 2, false, InlineVec::new(), &[key(501)]).unwrap();
        assert_eq!(partitions_read(&context), [500], "partition 501 was removed from the session");
        changed.add(key(2));
        context.add_changed_partitions();
        assert_eq!(partitions_read(&context), [500, 2]);
        assert_eq!(cache.stats().partitions, 999);
    }

    #[test]
    fn wrong_id_epoch_and_topic_key_type_get_distinct_errors() {
        let cache = FetchSessionCache::new(10, Duration::from_secs(120));
        let now = MonoTime::ZERO;
        open(&cache, now, 7, 1);
        let error_for = |(id, epoch), ids| {
            cache.resolve_context(now, id, epoch, ids, InlineVec::new(), &[]).unwrap_err()
        };
        assert_eq!(error_for((8, 1), false), ErrorCode::FetchSessionIdNotFound);
        assert_eq!(error_for((7, 2), false), ErrorCode::InvalidFetchSessionEpoch);
        assert_eq!(error_for((7, 1), true), ErrorCode::FetchSessionTopicIdError);
    }

    #[test]
    fn closing_or_emptying_a_session_removes_it() {
        let cache = FetchSessionCache::new(10, Duration::from_secs(120));
        let now = MonoTime::ZERO;
        open(&cache, now, 7, 1);
        let context = cache
            .resolve_context(now, 7, -1, false, InlineVec::from_buf([target(0, 0)]), &[])
            .unwrap();
        assert!(matches!(context, FetchContext::Sessionless(targets) if targets.len() == 1));
        assert_eq!(cache.stats().open, 0);
        open(&cache, now, 8, 1);
        let context = cache.resolve_context(now, 8, 1, false, InlineVec::new(), &[key(0)]).unwrap();
        assert_eq!((context.targets().len(), cache.stats().open), (0, 0));
    }

    #[test]
    fn full_cache_evicts_idle_then_smaller_sessions() {
        let cache = FetchSessionCache::new(2, Duration::from_secs(120));
        let at = |secs: u64| MonoTime::from_millis(secs * 1000);
        open(&cache, at(0), 1, 5);
        open(&cache, at(0), 2, 1);
        assert_eq!(open(&cache, at(1), 3, 9), 0, "both sessions are too recent to evict");
        cache.resolve_context(at(130), 1, 1, false, InlineVec::new(), &[]).unwrap();
        assert_eq!(open(&cache, at(130), 3, 1), 3, "session 2 was idle");
        cache.resolve_context(at(251), 1, 2, false, InlineVec::new(), &[]).unwrap();
        cache.resolve_context(at(251), 3, 1, false, InlineVec::new(), &[]).unwrap();
        assert_eq!(open(&cache, at(251), 4, 2), 4, "session 3 is smaller");
        assert_eq!((cache.stats().evictions, cache.stats().partitions), (2, 7));
    }
}
