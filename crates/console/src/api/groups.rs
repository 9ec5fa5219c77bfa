//! Groups: lag in records and seconds, its history, and the groups that consume a topic.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ottla_admin::Failure;
use ottla_admin::groups::{GroupReport, OffsetRow, describe_group};
use ottla_cli_support::leader_requests::list_offsets;
use ottla_client::{Admin, ClientError, GroupListing, OffsetSpec};
use ottla_types::{Offset, PartitionIndex};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::status::group_page;
use super::topics::offset_of;
use super::{ApiResult, now_ms};
use crate::records::{Position, timestamp_at};
use crate::routes::Console;
use crate::session::{Caller, Session};

/// The most groups whose lag a session samples, and for how long after the group was last viewed.
const WATCHED_GROUPS_MAX: usize = 8;
const WATCH_TIME: Duration = Duration::from_secs(30 * 60);
const SAMPLES_MAX: usize = 720;
const SAMPLE_INTERVAL_MS: i64 = 2_500;
/// Lag in seconds costs a fetch per partition, so it is measured only for the partitions with the most lag.
const TIMED_PARTITIONS_MAX: usize = 32;
/// The most partitions of a group that are checked for a stall.
const TRACKED_PARTITIONS_MAX: usize = 1_000;
const TIMING_TIMEOUT: Duration = Duration::from_secs(2);
/// The limits of a call about many groups.
const GROUPS_MAX: usize = 2_000;
const CONCURRENT_GROUPS_MAX: usize = 8;
const MANY_GROUPS_TIMEOUT: Duration = Duration::from_secs(10);

/// The lag history of the groups that a session has viewed.
#[derive(Default)]
pub(crate) struct LagHistories {
    groups: HashMap<String, LagHistory>,
    is_sampling: bool,
}

struct LagHistory {
    viewed_at: Instant,
    samples: VecDeque<Sample>,
    /// The committed offsets that had lag in the last sample.
    positions: HashMap<Position, PositionTimes>,
}

#[derive(Clone, Copy)]
struct PositionTimes {
    /// When the group was first seen at this position with lag.
    since_ms: i64,
    /// The timestamp of the record there; a stuck consumer's record is then fetched only once.
    timestamp: Option<i64>,
}

/// A group's offsets in one partition, with the age of its lag.
#[derive(Serialize)]
struct TimedRow {
    #[serde(flatten)]
    offsets: OffsetRow,
    /// How long the group has been seen at this position with lag.
    #[serde(skip_serializing_if = "Option::is_none")]
    stalled_seconds: Option<u64>,
    /// The age of the record at that position.
    #[serde(skip_serializing_if = "Option::is_none")]
    lag_seconds: Option<u64>,
}

impl TimedRow {
    fn new(offsets: OffsetRow) -> Self {
        Self { offsets, stalled_seconds: None, lag_seconds: None }
    }
}

/// The time, the lag in records, and the age of the oldest unconsumed record in seconds; each if it is known.
type Sample = (i64, Option<u64>, Option<u64>);

#[derive(Deserialize)]
pub(super) struct DescribeRequest {
    id: String,
}

#[derive(Deserialize)]
pub(super) struct LagsRequest {
    ids: Vec<String>,
}

#[derive(Deserialize)]
pub(super) struct TopicsRequest {
    topics: Vec<String>,
}

pub(super) async fn describe(
    console: &Console,
    session: &Caller<'_>,
    request: DescribeRequest,
) -> ApiResult {
    let is_new = !session.lag_histories.lock().groups.contains_key(&request.id);
    let earlier =
        if is_new { Box::pin(coordinator_samples(session, &request.id)).await } else { Vec::new() };

    let group = sample(console, session, &request.id, true).await?;
    session.lag_histories.lock().prepend(&request.id, earlier);

    let histories = session.lag_histories.lock();
    let history = histories.groups.get(&request.id).map(|it| &it.samples);
    Ok(json!({"atMs": now_ms(), "group": group, "history": history}))
}

/// The history that an Ottla coordinator has kept. Without it, the plot starts now.
async fn coordinator_samples(session: &Caller<'_>, id: &str) -> Vec<Sample> {
    let page = tokio::time::timeout(TIMING_TIMEOUT, group_page(session, id, "group.lag")).await;
    let samples = page.ok().and_then(|page| page.ok()?.get_mut("samples").map(Value::take));

    let samples: Vec<(i64, Option<u64>)> =
        samples.and_then(|it| serde_json::from_value(it).ok()).unwrap_or_default();
    samples.into_iter().map(|(at_ms, lag)| (at_ms, lag, None)).collect()
}

/// Describes a group with the age of its lag, and records a sample.
async fn sample(
    console: &Console,
    session: &Caller<'_>,
    id: &str,
    is_viewed: bool,
) -> Result<GroupReport<TimedRow>, Failure> {
    let group = describe_group(&session.admin(), id).await?;
    let mut group = group.map_offsets(TimedRow::new);

    let known = session.lag_histories.lock().positions(id);
    let positions = time_lag(console, session, &mut group.offsets, &known).await;

    let caught_up = (group.total_lag == Some(0)).then_some(0);
    let max_seconds = group.offsets.iter().filter_map(|row| row.lag_seconds).max().or(caught_up);

    let sample = (now_ms(), group.total_lag, max_seconds);
    session.lag_histories.lock().record(id, is_viewed, sample, positions);
    Ok(group)
}

/// Sets the times of the rows with lag, and returns their positions. `known` has those of the previous sample.
async fn time_lag(
    console: &Console,
    session: &Caller<'_>,
    rows: &mut [TimedRow],
    known: &HashMap<Position, PositionTimes>,
) -> HashMap<Position, PositionTimes> {
    let deadline = Instant::now() + TIMING_TIMEOUT;
    let mut positions = HashMap::new();

    // This includes the partitions whose lag is unknown.
    let mut lagging = Vec::from_iter(rows.iter_mut().filter(|row| row.offsets.lag != Some(0)));
    lagging.sort_by_key(|row| Reverse(row.offsets.lag));

    for (rank, row) in lagging.into_iter().take(TRACKED_PARTITIONS_MAX).enumerate() {
        let Some(position) = position_of(&row.offsets) else { continue };
        let mut times = known
            .get(&position)
            .copied()
            .unwrap_or_else(|| PositionTimes { since_ms: now_ms(), timestamp: None });

        let needs_timestamp = row.offsets.lag.is_some() && times.timestamp.is_none();
        if needs_timestamp && rank < TIMED_PARTITIONS_MAX && Instant::now() < deadline {
            // Without permission to read the topic, or if the record is deleted, the lag in seconds is unknown.
            let reader = session.reader();
            let fetch = timestamp_at(&console.scans, &reader, &position);
            times.timestamp = timeout_at(deadline, fetch).await.ok().flatten();
        }

        row.stalled_seconds = Some(seconds_since(times.since_ms));
        row.lag_seconds = times.timestamp.map(seconds_since);
        positions.insert(position, times);
    }
    positions
}

fn seconds_since(millis: i64) -> u64 {
    now_ms().saturating_sub(millis).max(0).unsigned_abs() / 1000
}

/// The committed offset or, without one, the log start offset.
fn position_of(row: &OffsetRow) -> Option<Position> {
    let offset = row.committed.or(row.start)?;
    Some((row.topic.clone(), PartitionIndex(row.partition), Offset(offset)))
}

impl LagHistories {
    fn positions(&self, id: &str) -> HashMap<Position, PositionTimes> {
        self.groups.get(id).map(|history| history.positions.clone()).unwrap_or_default()
    }

    fn prepend(&mut self, id: &str, earlier: Vec<Sample>) {
        let Some(LagHistory { samples, .. }) = self.groups.get_mut(id) else { return };

        for sample in earlier.into_iter().rev() {
            if samples.len() < SAMPLES_MAX && samples.front().is_none_or(|first| sample.0 < first.0)
            {
                samples.push_front(sample);
            }
        }
    }

    /// Adds a sample to a watched group's history. Viewing a group starts or renews the watch.
    fn record(
        &mut self,
        id: &str,
        is_viewed: bool,
        sample: Sample,
        positions: HashMap<Position, PositionTimes>,
    ) {
        let now = Instant::now();
        if is_viewed {
            let new = || LagHistory {
                viewed_at: now,
                samples: VecDeque::new(),
                positions: HashMap::new(),
            };
            self.groups.entry(id.to_owned()).or_insert_with(new).viewed_at = now;
        }

        if let Some(history) = self.groups.get_mut(id) {
            history.positions = positions;

            let (at_ms, ..) = sample;
            let is_due = history
                .samples
                .back()
                .is_none_or(|(last_ms, ..)| last_ms + SAMPLE_INTERVAL_MS <= at_ms);
            if is_due {
                history.samples.push_back(sample);
            }
            history.samples.drain(..history.samples.len().saturating_sub(SAMPLES_MAX));
        }

        if self.groups.len() > WATCHED_GROUPS_MAX
            && let Some(oldest) =
                self.groups.iter().min_by_key(|(_, it)| it.viewed_at).map(|(id, _)| id.clone())
        {
            self.groups.remove(&oldest);
        }
    }
}

/// Continues the histories of the groups that the session's user has viewed.
pub(crate) async fn sample_lags(console: Arc<Console>, session: Arc<Session>) {
    let ids = {
        let mut histories = session.lag_histories.lock();
        histories.groups.retain(|_, it| it.viewed_at.elapsed() < WATCH_TIME);
        if std::mem::replace(&mut histories.is_sampling, true) {
            return;
        }
        Vec::from_iter(histories.groups.keys().cloned())
    };
    for id in ids {
        // A failure leaves a gap in the plot, and the view reports it when the user returns.
        let _ = tokio::time::timeout(
            MANY_GROUPS_TIMEOUT,
            sample(&console, &session.caller(), &id, false),
        )
        .await;
    }
    session.lag_histories.lock().is_sampling = false;
}

/// Runs `call` for a few items at a time, and returns the results that arrive before the timeout.
async fn for_each_bounded<I, T, F>(items: Vec<I>, call: impl Fn(I) -> F) -> Vec<T>
where
    T: 'static,
    F: Future<Output = T> + 'static,
{
    let permits = Arc::new(Semaphore::new(CONCURRENT_GROUPS_MAX));
    let deadline = Instant::now() + MANY_GROUPS_TIMEOUT;
    let mut tasks = JoinSet::new();
    for item in items.into_iter().take(GROUPS_MAX) {
        let permits = permits.clone();
        let call = call(item);
        tasks.spawn_local(async move {
            let _permit = permits.acquire().await;
            call.await
        });
    }
    let mut results = Vec::new();
    while let Ok(Some(result)) = timeout_at(deadline, tasks.join_next()).await {
        results.extend(result);
    }
    results
}

/// The members and the lag of the groups on one page of the list. A group that cannot be described has an error.
pub(super) async fn lags(session: &Caller<'_>, request: LagsRequest) -> Value {
    let admin = session.admin();
    let summarize = |id: String| {
        let admin = admin.clone();
        async move {
            match describe_group(&admin, &id).await {
                Ok(group) => json!({
                    "id": id,
                    "members": group.members.len(),
                    "lag": group.total_lag,
                    "knownLag": group.known_lag,
                }),
                Err(failure) => json!({"id": id, "error": failure.message}),
            }
        }
    };
    for_each_bounded(request.ids, summarize).await.into()
}

/// The groups' offsets in some topics. Kafka has no index by topic, so every group is asked.
pub(super) async fn of_topics(session: &Caller<'_>, request: TopicsRequest) -> ApiResult {
    let admin = session.admin();
    let names = Vec::from_iter(request.topics.iter().map(String::as_str));
    let topics = admin.client().metadata(Some(&names), false).await?.topics;
    let groups = admin.list_groups().await?;
    let total = groups.len();

    let selected = Arc::new(request.topics.clone());
    let read = |group: GroupListing| {
        let admin = admin.clone();
        let selected = selected.clone();
        async move {
            let mut offsets = Box::pin(read_offsets(&admin, &group)).await?;
            offsets.retain(|(topic, _), _| selected.contains(topic));
            Ok::<_, ClientError>((group, offsets))
        }
    };
    let results = for_each_bounded(groups, read).await;
    let ends = list_offsets(admin.client(), &topics, OffsetSpec::Latest, false).await;

    let mut rows = Vec::new();
    for (group, offsets) in results.iter().flatten() {
        for ((topic, index), offset) in offsets {
            rows.push(json!({
                "group": group.id,
                "state": group.state,
                "topic": topic,
                "partition": index.0,
                "committed": offset.map(|it| it.0),
                "end": offset_of(&ends, topic, *index),
            }));
        }
    }

    let checked = results.iter().filter(|result| result.is_ok()).count();
    let first_error = results.iter().find_map(|result| result.as_ref().err());
    let errors = Vec::from_iter(first_error.map(Failure::from));
    Ok(json!({"offsets": rows, "unchecked": total - checked, "errors": errors}))
}

/// The committed offsets, and `None` for each assigned partition without one.
async fn read_offsets(
    admin: &Admin,
    group: &GroupListing,
) -> Result<BTreeMap<(String, PartitionIndex), Option<Offset>>, ClientError> {
    if group.kind == "share" {
        let offsets = admin.share_group_offsets(&group.id).await?;
        return Ok(offsets.into_iter().map(|(key, it)| (key, Some(it.start))).collect());
    }

    let offsets = admin.group_offsets(&group.id).await?;
    let mut offsets =
        BTreeMap::from_iter(offsets.into_iter().map(|(key, it)| (key, Some(it.offset))));
    if group.state == "Empty" || group.kind == "streams" {
        return Ok(offsets);
    }

    for member in admin.describe_group(&group.id).await?.members {
        for (topic, indexes) in member.assigned {
            for index in indexes {
                offsets.entry((topic.clone(), index)).or_insert(None);
            }
        }
    }
    Ok(offsets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histories_are_bounded_and_only_a_view_starts_one() {
        let mut histories = LagHistories::default();
        histories.record("not viewed", false, (0, Some(1), None), HashMap::new());
        assert!(histories.groups.is_empty());
        (0..10_000).for_each(|second| {
            histories.record("g", true, (second * 1000, Some(1), None), HashMap::new())
        });
        assert_eq!(histories.groups["g"].samples.len(), SAMPLES_MAX);
        (0..100).for_each(|id| {
            histories.record(&id.to_string(), true, (0, Some(1), None), HashMap::new())
        });
        assert_eq!(histories.groups.len(), WATCHED_GROUPS_MAX);
    }
}
