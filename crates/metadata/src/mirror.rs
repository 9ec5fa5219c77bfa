//! The topic configs that make a topic a mirror of another cluster's, and the feature that guards them.
//!
//! The controller owns these configs: removing [`SOURCE`] promotes the topic. `docs/formats/mirror.md` describes them.

use std::collections::BTreeMap;
use std::fmt;

use ottla_types::{LeaderEpoch, Offset, PartitionIndex, TopicId, WallTime};

use crate::{ClusterImage, ConfigResource};

/// The feature that keeps out the nodes that would accept writes to a mirror. The first mirror finalizes it.
pub const FEATURE: &str = "ottla.mirror.version";
/// The prefix of all mirror configs, of topics and of the cluster.
pub const PREFIX: &str = "ottla.mirror.";
/// While it is set, the topic is a read-only mirror. The value is a [`MirrorLink`].
pub const SOURCE: &str = "ottla.mirror.source";
/// What [`SOURCE`] was, with the time of the promotion.
pub const PROMOTED: &str = "ottla.mirror.promoted";
/// The first leader epoch with this cluster's own records.
pub const OWN_EPOCH: &str = "ottla.mirror.own.epoch";
/// The [cuts](Cut), separated by commas.
pub const CUT: &str = "ottla.mirror.cut";
/// The number of offsets that each partition skips at its promotion.
pub const GAP: &str = "ottla.mirror.gap";
/// Whether producers get a retriable error until the promotion.
pub const HOLD: &str = "ottla.mirror.hold";
/// Whether copying is paused for this topic.
pub const PAUSED: &str = "ottla.mirror.paused";
/// The values that the mirror has last copied from the source's configs.
pub const COPIED_CONFIGS: &str = "ottla.mirror.copied.configs";

/// The origin of a topic's records: `MIRROR:TOPIC_ID:TIME`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirrorLink {
    /// The name of the mirror.
    pub mirror: String,
    /// The topic's id on the source; zero if the source has no topic ids.
    pub source_topic: TopicId,
    /// When the first copy began, or in [`PROMOTED`], when the topic was promoted.
    pub time: WallTime,
}

impl MirrorLink {
    /// Creates a link.
    pub fn new(mirror: &str, source_topic: TopicId, time: WallTime) -> Self {
        Self { mirror: mirror.to_owned(), source_topic, time }
    }

    /// Parses the value of [`SOURCE`] or [`PROMOTED`].
    pub fn parse(text: &str) -> Option<Self> {
        let (mirror, rest) = text.trim().split_once(':')?;
        let (topic, time) = rest.split_once(':')?;

        Some(Self::new(
            mirror,
            TopicId(topic.parse().ok()?),
            WallTime::from_millis(time.parse().ok()?),
        ))
    }
}

impl fmt::Display for MirrorLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.mirror, self.source_topic, self.time.as_millis())
    }
}

/// Makes every replica discard its records from an offset on that were written before a leader epoch:
/// `PARTITION:OFFSET@EPOCH`. A request omits the epoch, which the controller chooses. The partition `*` means all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cut {
    /// The partition; `None` for all of them.
    pub partition: Option<PartitionIndex>,
    /// The first offset to discard.
    pub offset: Offset,
    /// The first leader epoch whose records are kept.
    pub epoch: LeaderEpoch,
}

impl Cut {
    /// Parses a stored list, or a requested one if `epoch` is given.
    pub fn parse_list(text: &str, epoch: Option<LeaderEpoch>) -> Option<Vec<Self>> {
        text.split(',').map(|entry| Self::parse(entry.trim(), epoch)).collect()
    }

    fn parse(text: &str, epoch: Option<LeaderEpoch>) -> Option<Self> {
        let (text, epoch) = match epoch {
            Some(epoch) => (text, epoch),
            None => {
                let (text, epoch) = text.split_once('@')?;
                (text, LeaderEpoch::from_wire(epoch.parse().ok()?)?)
            }
        };

        let (partition, offset) = text.split_once(':')?;
        let partition = match partition {
            "*" => None,
            index => Some(PartitionIndex::from_wire(index.parse().ok()?)?),
        };
        Some(Self { partition, offset: Offset::from_wire(offset.parse().ok()?)?, epoch })
    }

    /// Whether the cut is for this partition.
    pub fn applies_to(&self, partition: PartitionIndex) -> bool {
        self.partition.is_none_or(|it| it == partition)
    }
}

impl fmt::Display for Cut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.partition {
            Some(index) => write!(f, "{index}:{}@{}", self.offset, self.epoch),
            None => write!(f, "*:{}@{}", self.offset, self.epoch),
        }
    }
}

/// The mirror configs of a topic that is or was a mirror.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirrorTopic {
    /// [`SOURCE`], or [`PROMOTED`] after the promotion.
    pub link: MirrorLink,
    /// [`OWN_EPOCH`]; `None` until the promotion.
    pub own_epoch: Option<LeaderEpoch>,
    /// [`CUT`], oldest first.
    pub cuts: Vec<Cut>,
    /// [`GAP`].
    pub gap: u32,
    /// [`HOLD`].
    pub holds_producers: bool,
    /// [`PAUSED`].
    pub is_paused: bool,
}

impl MirrorTopic {
    /// Reads a topic's overrides; `None` if it has never been a mirror.
    pub fn from_configs(configs: &BTreeMap<String, String>) -> Option<Self> {
        let text = |name: &str| configs.get(name).map(|text| text.trim());
        let flag = |name: &str| text(name).is_some_and(|text| text.eq_ignore_ascii_case("true"));

        // The controller has validated the values.
        let (link, own_epoch) = match text(SOURCE) {
            Some(source) => (source, None),
            None => (text(PROMOTED)?, Some(LeaderEpoch(text(OWN_EPOCH)?.parse().ok()?))),
        };

        Some(Self {
            link: MirrorLink::parse(link)?,
            own_epoch,
            cuts: text(CUT).and_then(|text| Cut::parse_list(text, None)).unwrap_or_default(),
            gap: text(GAP).and_then(|text| text.parse().ok()).unwrap_or(0),
            holds_producers: flag(HOLD),
            is_paused: flag(PAUSED),
        })
    }

    /// Whether the topic has been promoted.
    pub fn is_promoted(&self) -> bool {
        self.own_epoch.is_some()
    }

    /// The leader epoch of the partition's latest cut; 0 if it has none.
    pub fn cut_epoch(&self, partition: PartitionIndex) -> LeaderEpoch {
        let cuts = self.cuts.iter().filter(|cut| cut.applies_to(partition));
        cuts.map(|cut| cut.epoch).max().unwrap_or_default()
    }
}

impl ClusterImage {
    /// The mirror configs of a topic; `None` if it has never been a mirror.
    pub fn mirror_topic(&self, name: &str) -> Option<MirrorTopic> {
        MirrorTopic::from_configs(self.config(&ConfigResource::topic(name))?)
    }

    /// The topics that are or were mirrors, by name.
    pub fn mirror_topics(&self) -> impl Iterator<Item = (&str, MirrorTopic)> {
        let topics = self.configs_of_kind(crate::ConfigKind::Topic);
        topics.filter_map(|(resource, configs)| {
            Some((resource.name.as_str(), MirrorTopic::from_configs(configs)?))
        })
    }
}
