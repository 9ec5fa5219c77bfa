//! Groups: lag in records and seconds, its history, and the groups that consume a topic.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ottla_cli::Failure;
use ottla_cli_support::leader_requests::list_offsets;
use ottla_client::{Admin, ClientError, GroupListing, OffsetSpec};
use ottla_types::{Offset, PartitionIndex};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::commands::query;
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
    positions: HashMap<Position, Sighting>,
}

#[derive(Clone, Copy)]
struct Sighting {
    /// When the group was first seen at this position with lag.
    since_ms: i64,
    /// The timestamp of the record there; a stuck consumer's record is then fetched only once.
    timestamp: Option<i64>,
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

async fn describe_group(admin: Admin, id: &str) -> ApiResult {
    let mut groups = query(admin, &["group", "describe", "--", id]).await?;
    Ok(groups.get_mut(0).map(Value::take).unwrap_or_default())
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

/// Describes a group, adds `lag_seconds` and `stalled_seconds` to its partitions, and records a sample.
async fn sample(console: &Console, session: &Caller<'_>, id: &str, is_viewed: bool) -> ApiResult {
    let mut group = describe_group(session.admin(), id).await?;
    let known = session
        .lag_histories
        .lock()
        .groups
        .get(id)
        .map(|it| it.positions.clone())
        .unwrap_or_default();
    let mut positions = HashMap::new();
    let deadline = Instant::now() + TIMING_TIMEOUT;
    let total = group.get("total_lag").and_then(Value::as_u64);
    let lag_of = |row: &Value| row.get("lag").and_then(Value::as_u64);

    // This includes the partitions whose lag is unknown.
    let rows = group.get_mut("offsets").and_then(Value::as_array_mut).into_iter().flatten();
    let mut lagging = Vec::from_iter(rows.filter(|row| lag_of(row) != Some(0)));
    lagging.sort_by_key(|row| Reverse(lag_of(row)));

    let mut max_seconds = (total == Some(0)).then_some(0);
    for (rank, row) in lagging.into_iter().take(TRACKED_PARTITIONS_MAX).enumerate() {
        let has_lag = lag_of(row).is_some();
        let Some((position, fields)) = position_of(row).zip(row.as_object_mut()) else { continue };
        let mut seen = known
            .get(&position)
            .copied()
            .unwrap_or_else(|| Sighting { since_ms: now_ms(), timestamp: None });
        if has_lag
            && seen.timestamp.is_none()
            && rank < TIMED_PARTITIONS_MAX
            && Instant::now() < deadline
        {
            // Without permission to read the topic, or if the record is deleted, the lag in seconds is unknown.
            let reader = session.reader();
            seen.timestamp = timeout_at(deadline, timestamp_at(&console.scans, &reader, &position))
                .await
                .ok()
                .flatten();
        }
        let age = |millis: i64| now_ms().saturating_sub(millis).max(0).unsigned_abs() / 1000;
        fields.insert("stalled_seconds".to_owned(), json!(age(seen.since_ms)));
        if let Some(seconds) = seen.timestamp.map(age) {
            fields.insert("lag_seconds".to_owned(), json!(seconds));
            max_seconds = max_seconds.max(Some(seconds));
        }
        positions.insert(position, seen);
    }

    session.lag_histories.lock().record(id, is_viewed, (now_ms(), total, max_seconds), positions);
    Ok(group)
}

/// The committed offset or, without one, the log start offset.
fn position_of(row: &Value) -> Option<Position> {
    let partition = u32::try_from(row.get("partition")?.as_u64()?).ok()?;
    Some((
        row.get("topic")?.as_str()?.to_owned(),
        PartitionIndex(partition),
        Offset(["committed", "start"].into_iter().find_map(|name| row.get(name)?.as_u64())?),
    ))
}

impl LagHistories {
    fn prepend(&mut self, id: &str, earlier: Vec<Sample>) {
        let Some(LagHistory { samples, .. }) = self.groups.get_mut(id) else { return };

        for sample in earlier.into_iter().rev() {
            if samples.len() < SAMPLES_MAX && samples.front().is_none_or(|first| sample.0 < first.0)
            {
                samples.push_front(sample);
            }
        }
    }

    fn record(
        &mut self,
        id: &str,
        is_viewed: bool,
        sample: Sample,
        positions: HashMap<Position, Sighting>,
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
            if history.samples.back().is_none_or(|last| last.0 + SAMPLE_INTERVAL_MS <= sample.0) {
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
            match Box::pin(describe_group(admin, &id)).await {
                Ok(group) => {
                    let members = group.get("members").and_then(Value::as_array).map(Vec::len);
                    json!({"id": id, "members": members, "lag": group.get("total_lag"), "knownLag": group.get("known_lag")})
                }
                Err(error) => json!({"id": id, "error": error.failure.message}),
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
        rows.extend(offsets.iter().map(|((topic, index), offset)| {
            let end = offset_of(&ends, topic, *index);
            json!({"group": group.id, "state": group.state, "topic": topic, "partition": index.0, "committed": offset.map(|it| it.0), "end": end})
        }));
    }

    let errors = Vec::from_iter(results.iter().find_map(|it| it.as_ref().err()).map(Failure::from));
    Ok(
        json!({"offsets": rows, "unchecked": total - results.iter().flatten().count(), "errors": errors}),
    )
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
