//! Share groups (KIP-932): broker settings and per-group overrides.

use std::time::Duration;

use crate::reader::Reader;

/// Settings of share groups and the share coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShareConfig {
    /// The maximum number of members in a group.
    pub members_max: u32,
    /// The maximum number of share sessions on this broker.
    pub sessions_max: u32,
    /// The interval after which initialization of a group's share-partitions is retried.
    pub initialize_retry_interval: Duration,
    /// How long a share state write may wait to be committed.
    pub write_timeout: Duration,
    /// The number of updates to a share-partition between snapshots.
    pub updates_per_snapshot: u32,
    /// The age at which the snapshot of an idle share-partition is rewritten.
    pub snapshot_age_max: Duration,
    /// How often superseded share state is deleted.
    pub prune_interval: Duration,
    /// The read buffer size for loading share state, in bytes.
    pub load_buffer_bytes: u64,
    /// The compression codec id for share state records.
    pub compression_codec: u8,
    /// The required name prefix of dead letter topics.
    pub dead_letter_prefix: String,
    /// Whether a missing dead letter topic is created.
    pub creates_dead_letter_topics: bool,
    /// The default, minimum and maximum of each key in [`BOUNDED_KEYS`].
    bounded: [[u64; 3]; BOUNDED_KEYS.len()],
}

/// The settings of one share group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShareGroupConfig {
    /// The time without a heartbeat after which a member is removed.
    pub session_timeout: Duration,
    /// The heartbeat interval.
    pub heartbeat_interval: Duration,
    /// The minimum time between target assignment computations.
    pub assignment_interval: Duration,
    /// The duration of a record's acquisition lock.
    pub lock: Duration,
    /// The maximum number of delivery attempts per record.
    pub deliveries_max: u16,
    /// The maximum number of in-flight records per share-partition.
    pub in_flight_max: u32,
    /// Whether members may renew their acquisition locks on records.
    pub renews: bool,
    /// Whether only committed records are delivered.
    pub read_committed: bool,
    /// Where the group starts consuming a partition.
    pub start: ShareAutoOffsetReset,
    /// Whether the group has a dead letter topic.
    pub has_dead_letters: bool,
}

/// A value of `share.auto.offset.reset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShareAutoOffsetReset {
    /// The log start offset.
    Earliest,
    /// The end of the log.
    Latest,
    /// The first record whose timestamp is at most this far in the past.
    Ago(Duration),
}

/// The group config key for the dead letter topic.
pub const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";

/// Group config keys, without the `share.` prefix, for which the broker defines a default and bounds.
const BOUNDED_KEYS: [&str; 6] = [
    "session.timeout.ms",
    "heartbeat.interval.ms",
    "assignment.interval.ms",
    "record.lock.duration.ms",
    "delivery.count.limit",
    "partition.max.record.locks",
];

impl ShareConfig {
    pub(super) fn read(r: &mut Reader<'_>) -> Self {
        let codec = r.number("share.coordinator.state.topic.compression.codec");
        r.require((0..=4).contains(&codec), || {
            format!("Unknown compression type id: {codec} in share.coordinator.state.topic.compression.codec")
        });

        let bounds =
            |key| ["", "min.", "max."].map(|bound| r.bytes(&format!("group.share.{bound}{key}")));

        Self {
            members_max: r.count("group.share.max.size"),
            sessions_max: r.count("group.share.max.share.sessions"),
            initialize_retry_interval: r.millis("group.share.initialize.retry.interval.ms"),
            write_timeout: r.millis("share.coordinator.write.timeout.ms"),
            updates_per_snapshot: r.count("share.coordinator.snapshot.update.records.per.snapshot"),
            snapshot_age_max: r.millis("share.coordinator.cold.partition.snapshot.interval.ms"),
            prune_interval: r.millis("share.coordinator.state.topic.prune.interval.ms"),
            load_buffer_bytes: r.bytes("share.coordinator.load.buffer.size"),
            compression_codec: u8::try_from(codec).unwrap_or(0),
            dead_letter_prefix: r
                .text("errors.deadletterqueue.topic.name.prefix")
                .unwrap_or_default(),
            creates_dead_letter_topics: r.flag("errors.deadletterqueue.auto.create.topics.enable"),
            bounded: BOUNDED_KEYS.map(bounds),
        }
    }

    /// The effective settings of a group. `group_override` looks up the group's override for a key.
    pub fn of_group<'a>(
        &self,
        group_override: impl Fn(&str) -> Option<&'a str>,
    ) -> ShareGroupConfig {
        let has_dead_letters =
            group_override(DEAD_LETTER_TOPIC).is_some_and(|name| !name.trim().is_empty());
        let share_override = |key: &str| group_override(&format!("share.{key}")).map(str::trim);

        // An override is clamped to the broker's bounds.
        let mut numbers = [0; BOUNDED_KEYS.len()];
        for ((number, key), [default, min, max]) in
            numbers.iter_mut().zip(BOUNDED_KEYS).zip(self.bounded)
        {
            *number = match share_override(key).and_then(|text| text.parse::<u64>().ok()) {
                Some(configured) => configured.min(max).max(min),
                None => default,
            };
        }

        let [session, heartbeat, assignment, lock, deliveries, in_flight] = numbers;
        ShareGroupConfig {
            session_timeout: Duration::from_millis(session),
            heartbeat_interval: Duration::from_millis(heartbeat),
            assignment_interval: Duration::from_millis(assignment),
            lock: Duration::from_millis(lock),
            deliveries_max: u16::try_from(deliveries).unwrap_or(u16::MAX),
            in_flight_max: u32::try_from(in_flight).unwrap_or(u32::MAX),
            renews: share_override("renew.acknowledge.enable")
                .is_none_or(|text| text.eq_ignore_ascii_case("true")),
            read_committed: share_override("isolation.level") == Some("read_committed"),
            has_dead_letters,
            start: share_override("auto.offset.reset")
                .and_then(ShareAutoOffsetReset::parse)
                .unwrap_or(ShareAutoOffsetReset::Latest),
        }
    }
}

impl ShareAutoOffsetReset {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        match text {
            "earliest" => Some(Self::Earliest),
            "latest" => Some(Self::Latest),
            _ => parse_iso_duration(text.strip_prefix("by_duration:")?).map(Self::Ago),
        }
    }
}

/// Parses a non-negative ISO 8601 duration of days, hours, minutes and seconds, like Java's `Duration.parse`.
fn parse_iso_duration(text: &str) -> Option<Duration> {
    let upper = text.to_ascii_uppercase();
    let rest = upper.strip_prefix('P').filter(|rest| !rest.is_empty() && !rest.ends_with('T'))?;
    let (days, mut time) = rest.split_once('T').unwrap_or((rest, ""));
    let number = |text: &str| if text.starts_with('+') { None } else { text.parse::<u64>().ok() };

    let mut seconds =
        if days.is_empty() { 0 } else { number(days.strip_suffix('D')?)?.checked_mul(86_400)? };
    for (unit, length) in [('H', 3600), ('M', 60)] {
        if let Some((count, rest)) = time.split_once(unit) {
            seconds = seconds.checked_add(number(count)?.checked_mul(length)?)?;
            time = rest;
        }
    }

    let last = if time.is_empty() { "0" } else { time.strip_suffix('S')? };
    let (whole, fraction) = last.split_once('.').unwrap_or((last, "0"));
    let nanos = number(fraction)?
        .checked_mul(10_u64.pow(u32::try_from(9_usize.checked_sub(fraction.len())?).ok()?))?;

    Duration::from_secs(seconds.checked_add(number(whole)?)?)
        .checked_add(Duration::from_nanos(nanos))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn iso_durations_sum_their_components() {
        assert_eq!(parse_iso_duration("P1DT2H3M4.5S"), Some(Duration::from_millis(93_784_500)));
        assert_eq!(parse_iso_duration("pt90m"), Some(Duration::from_secs(5400)));
        for invalid in ["P", "PT", "P1H", "PT1S1M", "PT-1S", "PT1.S", "P999999999999999999D"] {
            assert_eq!(parse_iso_duration(invalid), None, "{invalid}");
        }
    }
}
