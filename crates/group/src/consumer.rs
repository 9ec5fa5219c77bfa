//! A consumer group (KIP-848): its members, their target assignment and their current assignment.
//!
//! Every change goes through [`EditableGroup::apply`], whether it comes from a request or from log replay. The
//! submodules handle member requests.

pub(crate) mod assignor;
mod classic;
mod describe;
mod heartbeat;
pub(crate) mod member;
pub(crate) mod partitions;
mod reconcile;
pub(crate) mod records;
pub(crate) mod regex;
mod regex_resolution;
mod target;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use ottla_types::{MonoTime, TopicId};

use crate::api::{GroupKind, Record, TopicView};
use crate::config::GroupConfig;
use crate::editor::EditableGroup;
use crate::effects::Effects;
use crate::journal::JournalOp;
use crate::registry::Group;
use crate::types::{Epoch, GroupId, InstanceId, MemberId, Now, Topic};
use member::{CurrentAssignment, Member, Partitions, Subscription};
use partitions::PartitionMap;

pub(crate) use classic::{ConvertedGroup, convert_classic_group};
pub use heartbeat::RequestRejection;
pub(crate) use heartbeat::check_heartbeat;

/// Topics that match a regular expression.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ResolvedRegex {
    pub(crate) topics: BTreeSet<Topic>,
    /// The metadata version that the expression was resolved against.
    pub(crate) version: i64,
    /// When the expression was resolved, in wall-clock milliseconds.
    pub(crate) timestamp: i64,
}

/// A change to a group; each is written as one record.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Change {
    /// The group epoch and the metadata hash of the subscribed topics.
    Epoch(Epoch, i64),
    /// A member's subscription; `None` removes it.
    Subscription(MemberId, Option<Subscription>),
    /// Epoch of the target assignment and when it was computed; `None` when the group is removed.
    TargetEpoch(Option<(Epoch, i64)>),
    Target(MemberId, Option<Partitions>),
    Current(MemberId, Option<CurrentAssignment>),
    /// Topics that match a regular expression.
    Regex(Arc<str>, Option<ResolvedRegex>),
    /// Whether a ConsumerGroupPartitionMetadata record (Kafka before 4.1) exists. Ottla writes only its tombstone.
    LegacyMetadata(bool),
    /// Removes the group.
    GroupTombstone,
}

/// The previous value, needed to undo a change.
#[derive(Debug)]
pub(crate) enum Undo {
    Epoch(Epoch, i64),
    Member(MemberId, Option<Member>),
    TargetEpoch(Epoch, i64),
    Target(MemberId, Option<Arc<Partitions>>),
    Regex(Arc<str>, Option<ResolvedRegex>),
    LegacyMetadata(bool),
}

/// The number of subscriptions that include a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SubscriptionCount {
    by_name: usize,
    /// The number of regular expressions that match the topic.
    by_regex: usize,
}

#[derive(Debug)]
pub(crate) struct ConsumerGroup {
    pub(crate) id: GroupId,
    pub(crate) epoch: Epoch,
    metadata_hash: i64,
    target_epoch: Epoch,
    /// When the target assignment was computed, in wall-clock milliseconds; 0 if never.
    target_timestamp: i64,
    members: BTreeMap<MemberId, Member>,
    targets: BTreeMap<MemberId, Arc<Partitions>>,
    static_members: BTreeMap<InstanceId, MemberId>,
    subscribed_topics: BTreeMap<Topic, SubscriptionCount>,
    /// How many members use each regular expression.
    regexes: BTreeMap<Arc<str>, usize>,
    resolved: BTreeMap<Arc<str>, ResolvedRegex>,
    /// How many members prefer each assignor.
    assignors: BTreeMap<String, usize>,
    /// How many members use the classic protocol.
    classic_members: usize,
    /// How many of those support each client-side assignor.
    classic_protocols: BTreeMap<String, usize>,
    /// How many members are reconciled to each epoch.
    reconciled: BTreeMap<Epoch, usize>,
    /// The member epoch of each partition's current owner. A partition has an owner until its revocation completes.
    partition_epochs: HashMap<TopicId, PartitionMap<Epoch>>,
    has_legacy_metadata: bool,
    /// When the next topic metadata refresh is due, and the group epoch at the previous refresh. `None` forces a
    /// refresh.
    metadata_refresh_deadline: Option<(MonoTime, Epoch)>,
    /// The `change_count` of the topic metadata at the previous refresh.
    refreshed_change_count: u64,
    /// Regular expressions that are being resolved.
    resolving: BTreeSet<Arc<str>>,
    /// The topics visible to the member that triggered the regex resolution.
    view: TopicView,
}

impl EditableGroup for ConsumerGroup {
    const KIND: GroupKind = GroupKind::Consumer;
    type Change = Change;
    type Undo = Undo;

    fn new(id: GroupId) -> Self {
        Self {
            id,
            epoch: Epoch(1),
            metadata_hash: 0,
            target_epoch: Epoch(1),
            target_timestamp: 0,
            members: BTreeMap::new(),
            targets: BTreeMap::new(),
            static_members: BTreeMap::new(),
            subscribed_topics: BTreeMap::new(),
            regexes: BTreeMap::new(),
            resolved: BTreeMap::new(),
            assignors: BTreeMap::new(),
            classic_members: 0,
            classic_protocols: BTreeMap::new(),
            reconciled: BTreeMap::new(),
            partition_epochs: HashMap::new(),
            has_legacy_metadata: false,
            metadata_refresh_deadline: None,
            refreshed_change_count: 0,
            resolving: BTreeSet::new(),
            view: TopicView::default(),
        }
    }

    fn into_group(self) -> Group {
        Group::Consumer(Box::new(self))
    }

    fn encode(&self, change: &Change, config: &GroupConfig) -> Record {
        let mut record = records::write(&self.id, change);
        if config.pads_null_marker
            && matches!(change, Change::Subscription(_, Some(it)) if it.classic.is_none())
        {
            record.value = record.value.as_deref().map(records::pad_null_marker);
        }
        record
    }

    fn is_group_tombstone(change: &Change) -> bool {
        matches!(change, Change::GroupTombstone)
    }

    fn apply(&mut self, change: Change) -> Undo {
        match change {
            Change::Epoch(epoch, hash) => {
                let before = Undo::Epoch(self.epoch, self.metadata_hash);
                self.epoch = epoch;
                self.metadata_hash = hash;
                before
            }
            Change::Subscription(id, subscription) => {
                let before = self.members.get(&id).cloned();
                let after = subscription.map(|subscription| Member {
                    subscription: Arc::new(subscription),
                    ..before.clone().unwrap_or_default()
                });
                self.set_member(&id, after);
                Undo::Member(id, before)
            }
            Change::TargetEpoch(epoch_and_timestamp) => {
                let before = Undo::TargetEpoch(self.target_epoch, self.target_timestamp);
                let (epoch, timestamp) = epoch_and_timestamp.unwrap_or((Epoch(-1), 0));
                self.target_epoch = epoch;
                self.target_timestamp = timestamp;
                before
            }
            Change::Target(id, target) => {
                let before = match target {
                    Some(target) => self.targets.insert(id.clone(), Arc::new(target)),
                    None => self.targets.remove(&id),
                };
                Undo::Target(id, before)
            }
            Change::Current(id, current) => {
                let before = self.members.get(&id).cloned();
                if before.is_none() && current.is_none() {
                    return Undo::Member(id, None);
                }
                let current =
                    Arc::new(current.unwrap_or_else(CurrentAssignment::departed_placeholder));
                let member = Member { current, ..before.clone().unwrap_or_default() };
                self.set_member(&id, Some(member));
                Undo::Member(id, before)
            }
            Change::Regex(regex, resolved) => {
                let before = self.set_resolved_regex(&regex, resolved);
                Undo::Regex(regex, before)
            }
            Change::LegacyMetadata(present) => {
                Undo::LegacyMetadata(std::mem::replace(&mut self.has_legacy_metadata, present))
            }
            // The shard removes the group, so nothing changes here and the undo step is a no-op.
            Change::GroupTombstone => Undo::Epoch(self.epoch, self.metadata_hash),
        }
    }

    fn to_journal_op(&self, undo: Undo) -> JournalOp {
        JournalOp::Consumer { group: self.id.clone(), undo }
    }

    fn undo(&mut self, fx: &mut Effects, now: Now, undo: Undo) {
        match undo {
            Undo::Epoch(epoch, hash) => {
                self.epoch = epoch;
                self.metadata_hash = hash;
            }
            Undo::Member(id, member) => {
                self.set_member(&id, member);
                self.restart_member_timers(fx, now, &id);
            }
            Undo::TargetEpoch(epoch, at) => {
                self.target_epoch = epoch;
                self.target_timestamp = at;
            }
            Undo::Target(id, Some(target)) => {
                self.targets.insert(id, target);
            }
            Undo::Target(id, None) => {
                self.targets.remove(&id);
            }
            Undo::Regex(regex, resolved) => {
                self.set_resolved_regex(&regex, resolved);
            }
            Undo::LegacyMetadata(present) => self.has_legacy_metadata = present,
        }

        // The next heartbeat reschedules the regex resolution and refreshes the topic metadata.
        self.resolving.clear();
        self.request_metadata_refresh();
    }

    fn finish_loading(&mut self, fx: &mut Effects, now: Now) {
        // Rebuild partition ownership from the members' final assignments.
        self.partition_epochs.clear();
        let all: Vec<Arc<CurrentAssignment>> =
            self.members.values().map(|member| member.current.clone()).collect();
        for current in all {
            self.claim_partitions(&current);
        }
        self.restart_all_timers(fx, now);
    }
}

impl ConsumerGroup {
    fn set_member(&mut self, id: &MemberId, after: Option<Member>) {
        let before = match after.clone() {
            Some(member) => self.members.insert(id.clone(), member),
            None => self.members.remove(id),
        };

        if let Some(member) = &before {
            self.count_subscription(&member.subscription, false);
            self.count_reconciled(&member.current, false);
            self.release_partitions(&member.current);
            if let Some(instance) = &member.subscription.instance
                && self.static_members.get(instance) == Some(id)
            {
                self.static_members.remove(instance);
            }
        }

        if let Some(member) = &after {
            self.count_subscription(&member.subscription, true);
            self.count_reconciled(&member.current, true);
            self.claim_partitions(&member.current);
            if let Some(instance) = &member.subscription.instance {
                self.static_members.insert(instance.clone(), id.clone());
            }
        }

        assert!(
            self.static_members.len() <= self.members.len(),
            "every instance id must map to a member"
        );
    }

    fn count_reconciled(&mut self, current: &CurrentAssignment, increment: bool) {
        if current.is_reconciled_to(current.epoch) {
            adjust_count(&mut self.reconciled, &current.epoch, increment);
        }
    }

    fn count_subscription(&mut self, subscription: &Subscription, increment: bool) {
        for topic in &subscription.topics {
            self.count_topic_subscription(topic, increment, |counts| &mut counts.by_name);
        }
        if let Some(regex) = subscription.regex() {
            adjust_count(&mut self.regexes, regex, increment);
        }
        if let Some(assignor) = &subscription.assignor {
            adjust_count(&mut self.assignors, assignor, increment);
        }
        if let Some(classic) = &subscription.classic {
            self.classic_members =
                if increment { self.classic_members + 1 } else { self.classic_members - 1 };
            // A member may list a name twice.
            for name in BTreeSet::from_iter(classic.protocols.iter().map(|(name, _)| name)) {
                adjust_count(&mut self.classic_protocols, name, increment);
            }
        }
    }

    fn count_topic_subscription(
        &mut self,
        topic: &Topic,
        increment: bool,
        counter: fn(&mut SubscriptionCount) -> &mut usize,
    ) {
        let counts = self.subscribed_topics.entry(topic.clone()).or_default();
        let counter = counter(counts);
        assert!(increment || *counter > 0, "a subscription count must not go negative");
        *counter = if increment { *counter + 1 } else { *counter - 1 };
        if *counts == SubscriptionCount::default() {
            self.subscribed_topics.remove(topic);
        }
    }

    fn set_resolved_regex(
        &mut self,
        regex: &Arc<str>,
        after: Option<ResolvedRegex>,
    ) -> Option<ResolvedRegex> {
        let before = self.resolved.remove(regex);
        for topic in before.iter().flat_map(|resolved| &resolved.topics) {
            self.count_topic_subscription(topic, false, |counts| &mut counts.by_regex);
        }
        if let Some(after) = after {
            for topic in &after.topics {
                self.count_topic_subscription(topic, true, |counts| &mut counts.by_regex);
            }
            self.resolved.insert(regex.clone(), after);
        }
        before
    }

    fn release_partitions(&mut self, current: &CurrentAssignment) {
        for (topic, partitions) in current.assigned.iter().chain(&current.revoking) {
            let Some(held) = self.partition_epochs.get_mut(topic) else { continue };
            let mut released = partitions.keys().peekable();
            held.retain(|index, since| {
                while released.next_if(|released| *released < index).is_some() {}
                // Release a partition only if its epoch is this member's. During replay of a compacted log, another
                // member may already own the partition.
                released.peek() != Some(&index) || since != current.epoch
            });
            if held.is_empty() {
                self.partition_epochs.remove(topic);
            }
        }
    }

    fn claim_partitions(&mut self, current: &CurrentAssignment) {
        for (topic, partitions) in current.assigned.iter().chain(&current.revoking) {
            let held = self.partition_epochs.entry(*topic).or_default();
            held.merge(partitions.keys().map(|index| (index, current.epoch)), Epoch::max);
        }
    }

    pub(crate) fn is_target_stale(&self) -> bool {
        self.target_epoch < self.epoch
    }

    pub(crate) fn members(&self) -> impl ExactSizeIterator<Item = (&MemberId, &Member)> {
        self.members.iter()
    }

    pub(crate) fn member(&self, id: &str) -> Option<&Member> {
        self.members.get(id)
    }

    pub(crate) fn static_member(&self, instance: &InstanceId) -> Option<(&MemberId, &Member)> {
        let id = self.static_members.get(instance)?;
        self.members.get_key_value(id)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(crate) fn is_subscribed_to(&self, topic: &str) -> bool {
        self.subscribed_topics.contains_key(topic)
    }

    /// Forces a topic metadata refresh on the next heartbeat.
    fn request_metadata_refresh(&mut self) {
        self.metadata_refresh_deadline = None;
    }

    /// The state's name in Kafka.
    pub(crate) fn state(&self) -> &'static str {
        if self.members.is_empty() {
            "Empty"
        } else if self.target_epoch < self.epoch {
            "Assigning"
        } else if self.reconciled.get(&self.target_epoch) == Some(&self.members.len()) {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    /// Tombstones for all of the group's records, in Kafka's order.
    pub(crate) fn tombstones(&self) -> Vec<Record> {
        let mut changes: Vec<Change> = Vec::new();
        let ids = || self.members.keys().cloned();
        changes.extend(ids().map(|id| Change::Current(id, None)));
        changes.extend(ids().map(|id| Change::Target(id, None)));
        changes.push(Change::TargetEpoch(None));
        changes.extend(ids().map(|id| Change::Subscription(id, None)));
        changes.extend(self.resolved.keys().map(|regex| Change::Regex(regex.clone(), None)));
        changes.extend([Change::LegacyMetadata(false), Change::GroupTombstone]);
        changes.iter().map(|change| records::write(&self.id, change)).collect()
    }
}

fn adjust_count<K: Ord + Clone>(counts: &mut BTreeMap<K, usize>, key: &K, increment: bool) {
    if increment {
        *counts.entry(key.clone()).or_default() += 1;
    } else {
        let remaining = counts.get_mut(key).map(|count| {
            *count -= 1;
            *count
        });
        assert!(remaining.is_some(), "a count must not go negative");
        if remaining == Some(0) {
            counts.remove(key);
        }
    }
}
