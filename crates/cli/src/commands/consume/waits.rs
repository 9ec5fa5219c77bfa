//! Reports on stderr why a consumer receives no records.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ottla_client::{Admin, ClientError, TopicPartition};
use ottla_types::Offset;

use super::RecordSource;
use super::subscription::Subscription;
use crate::terminal::Terminal;

/// Decides when a consumer has been idle for long enough to look for the reason.
pub(super) struct IdleTimer {
    due: Instant,
    has_seen_records: bool,
    reported: BTreeSet<String>,
}

impl IdleTimer {
    pub(super) fn new() -> Self {
        Self {
            due: Instant::now() + FIRST_CHECK,
            has_seen_records: false,
            reported: BTreeSet::new(),
        }
    }

    /// Notes the result of a poll, and returns whether to look for the reason now.
    pub(super) fn is_due(&mut self, has_records: bool) -> bool {
        let now = Instant::now();
        self.has_seen_records |= has_records;
        let is_due = !has_records && self.due <= now;
        if has_records || is_due {
            self.due = now + if is_due { CHECK_INTERVAL } else { FIRST_CHECK };
        }
        is_due
    }

    pub(super) fn has_seen_records(&self) -> bool {
        self.has_seen_records
    }

    pub(super) fn report_once(&mut self, message: String, terminal: Terminal) {
        if !self.reported.contains(&message) {
            terminal.info(&message);
            self.reported.insert(message);
        }
    }
}

/// What the consumer is waiting for, unless it is simply at the end of the log.
pub(super) async fn find_reason(
    admin: &Admin,
    source: &RecordSource,
    subscription: &Subscription,
    read_committed: bool,
) -> Result<Option<String>, ClientError> {
    if let Some(topic) = find_missing_topic(admin, subscription).await? {
        return Ok(Some(topic));
    }
    let positions = source.positions();
    if read_committed && !source.is_at_end() && !positions.is_empty() {
        return Ok(Some(describe_open_transaction(admin, &positions).await));
    }
    Ok(match source {
        RecordSource::GroupMember(member) if positions.is_empty() && member.is_at_end() => {
            Some("a partition: the other members of the group own all of them".to_owned())
        }
        RecordSource::Standalone(standalone) => standalone.unfinished().map(|((topic, index), end)| {
            format!("{topic}-{index} to reach offset {end}; --exit-at-end stops at the end of the log")
        }),
        RecordSource::GroupMember(_) => None,
    })
}

/// Describes a subscribed topic that does not exist.
pub(super) async fn find_missing_topic(
    admin: &Admin,
    subscription: &Subscription,
) -> Result<Option<String>, ClientError> {
    let existing = subscription.matching_topics(admin.client()).await?;
    if subscription.pattern.is_some() {
        return Ok(existing
            .is_empty()
            .then(|| "a topic whose whole name matches the pattern".to_owned()));
    }
    let is_missing = |name: &String| existing.iter().all(|topic| topic.name != *name);
    let missing = subscription.names().into_iter().find(is_missing);
    Ok(missing.map(|name| format!("topic {name}, which no longer exists")))
}

async fn describe_open_transaction(
    admin: &Admin,
    positions: &[(TopicPartition, Offset)],
) -> String {
    for (partition, next) in positions {
        // Without the permission to describe producers, the reason is reported without details.
        let Ok(producers) = admin.partition_producers(partition).await else { break };
        let open =
            producers.iter().filter_map(|it| Some((it.transaction_start?, it.producer))).min();
        if let Some((start, producer)) = open.filter(|(start, _)| start <= next) {
            return format!(
                "the open transaction of producer {producer} at offset {start} of {partition}; see `ottla txn open`"
            );
        }
    }
    "records that may follow an open transaction; see `ottla txn open`".to_owned()
}

const FIRST_CHECK: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
