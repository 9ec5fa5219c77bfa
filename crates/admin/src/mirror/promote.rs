//! Makes a mirror's topics writable: after the last record has arrived, or at once.

mod convergence;

use std::time::Duration;

use ottla_client::Admin;
use ottla_metadata::mirror::{GAP, HOLD, SOURCE};
use ottla_mirror::{PartitionState, PartitionStatus};
use serde::Serialize;
use tokio::time::Instant;

use super::definition::{self, POLL_INTERVAL};
use super::fence::Fence;
use super::report::{MirrorReport, describe_missing_offsets, fetch_report, group_partitions};
use super::topics::{TopicFilter, alter_topics};
use crate::text::abbreviate_list;
use crate::{Exit, Failure, Reporter};

/// How long the report waits for the leaders. An offline partition completes its promotion when it has a leader again.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a promotion continues with topics that were created during it.
const ROUNDS_MAX: usize = 5;

/// Options of a promotion.
#[derive(Clone, Debug)]
pub struct PromoteOptions {
    /// The topics.
    pub topics: TopicFilter,
    /// How long the source's end offsets must not change.
    pub quiet: Duration,
    /// How long to wait for that, and for the last records and offsets.
    pub timeout: Duration,
    /// Whether producers get a retriable error meanwhile.
    pub holds_producers: bool,
    /// Whether groups whose offsets cannot be copied are accepted.
    pub skips_groups: bool,
    /// Whether partitions that lack the source's first records are accepted.
    pub skips_earlier: bool,
    /// A client of the source, if writes there are to be denied.
    pub fence: Option<Admin>,
}

/// The result of a promotion or a failover.
#[derive(Clone, Debug, Serialize)]
pub struct PromotionReport {
    /// The mirror.
    pub mirror: String,
    /// Whether it was a failover, which may have lost records.
    pub is_failover: bool,
    /// The partitions of the promoted topics.
    pub partitions: Vec<PartitionStatus>,
    /// The age of the group offsets, if any were copied by the broker that now syncs the mirror.
    pub offsets_age_ms: Option<u64>,
    /// What the operator should know.
    pub warnings: Vec<String>,
}

/// The topics among those of `filter` that are still copied.
pub fn select_unpromoted(
    report: &MirrorReport,
    filter: &TopicFilter,
) -> Result<Vec<String>, Failure> {
    let mut selected = filter.select(report.topics.iter().map(|it| &it.topic))?;
    selected.retain(|name| report.topic(name).is_some_and(|it| !it.is_promoted));
    Ok(selected)
}

/// Promotes topics once they have all of the source's records and offsets. Otherwise it fails. It may fail after it has
/// promoted some topics, for example for a topic that the source gets meanwhile.
pub async fn promote(
    admin: &Admin,
    mut report: MirrorReport,
    options: &PromoteOptions,
    reporter: &dyn Reporter,
) -> Result<PromotionReport, Failure> {
    let name = report.name.clone();
    let mut warnings = Vec::new();
    let mut promoted = Vec::new();

    for round in 0..ROUNDS_MAX {
        // The source may have topics that the mirror has not found yet.
        let topics = select_unpromoted(&report, &options.topics)?;
        let may_find_topics =
            round == 0 && options.topics.is_all() && !report.definition.config.is_closed;
        if topics.is_empty() && !may_find_topics {
            break;
        }

        let converged = prepare(admin, &report, &topics, options, reporter).await;
        let converged = converged.map_err(|failure| after_promotion_of(&promoted, failure))?;
        warnings = promotion_warnings(&converged, &options.topics)?;

        // A topic that was found meanwhile gets its fence or hold in the next round.
        let mut ready = select_unpromoted(&converged, &options.topics)?;
        if options.fence.is_some() || options.holds_producers {
            ready.retain(|name| topics.contains(name));
        }
        remove_source(admin, ready.clone(), 0).await?;

        if options.topics.is_all() {
            definition::set(admin, &name, "closed", Some("true")).await?;
        }
        report = fetch_promoted(admin, &converged, &ready).await?;
        promoted.extend(ready);
    }

    summarize(&report, &options.topics, false, None, warnings)
}

fn after_promotion_of(topics: &[String], failure: Failure) -> Failure {
    if topics.is_empty() {
        return failure;
    }

    let message = format!(
        "promoted {}, but of the topics that were found meanwhile, {}",
        abbreviate_list(topics),
        failure.message
    );
    Failure { exit: Exit::PartialFailure, message, ..failure }
}

/// Holds and fences the producers, and waits for the source. Undoes both if that fails.
async fn prepare(
    admin: &Admin,
    report: &MirrorReport,
    topics: &[String],
    options: &PromoteOptions,
    reporter: &dyn Reporter,
) -> Result<MirrorReport, Failure> {
    let hold = async |value: Option<&str>| {
        if !options.holds_producers {
            return Ok(());
        }
        alter_topics(
            admin,
            topics.iter().map(|it| (it.clone(), vec![(HOLD, value.map(str::to_owned))])),
        )
        .await
    };

    let fence = match &options.fence {
        Some(source) => Some(Fence::plan(source, topics).await.map_err(on_source)?),
        None => None,
    };
    let prepared = async {
        hold(Some("true")).await?;
        if let Some(fence) = &fence {
            fence.raise().await.map_err(on_source)?;
        }
        convergence::wait(admin, &report.name, options, reporter).await
    };

    let failure = match prepared.await {
        Ok(converged) => return Ok(converged),
        Err(failure) => failure,
    };
    if let Err(error) = hold(None).await {
        reporter.warn(&format!(
            "the producers are still held: {error}; run `ottla mirror resume {}`",
            report.name
        ));
    }
    if let Some(fence) = &fence
        && let Err(error) = fence.lower().await
    {
        reporter.warn(&format!(
            "the source still denies writes: {error}; delete the DENY ACLs for User:* and User:ottla-mirror-fence there"
        ));
    }
    Err(failure)
}

fn on_source(failure: Failure) -> Failure {
    Failure { message: format!("cannot fence the source: {}", failure.message), ..failure }
}

/// Makes topics writable without waiting for the source. With a `gap`, each partition first skips that many offsets.
pub async fn fail_over(
    admin: &Admin,
    mut report: MirrorReport,
    filter: &TopicFilter,
    gap: u32,
) -> Result<PromotionReport, Failure> {
    let offsets_age_ms = report.sync.as_ref().and_then(|it| it.offsets_age_ms);
    let warnings = promotion_warnings(&report, filter)?;
    if filter.is_all() {
        definition::set(admin, &report.name, "closed", Some("true")).await?;
    }

    for _ in 0..ROUNDS_MAX {
        let topics = select_unpromoted(&report, filter)?;
        remove_source(admin, topics.clone(), gap).await?;
        report = fetch_promoted(admin, &report, &topics).await?;
        if select_unpromoted(&report, filter)?.is_empty() {
            break;
        }
    }
    summarize(&report, filter, true, offsets_age_ms, warnings)
}

/// What the promoted topics lack, according to the last report before the promotion.
fn promotion_warnings(report: &MirrorReport, filter: &TopicFilter) -> Result<Vec<String>, Failure> {
    let mut warnings = report.warnings.clone();
    warnings.retain(|it| !it.contains("are held"));

    let selected = select_unpromoted(report, filter)?;
    let partitions =
        selected.iter().filter_map(|it| report.topic(it)).flat_map(|it| &it.partitions);
    warnings.extend(group_partitions(partitions, |it| Some(((), describe_missing_offsets(it)?))));

    let Some(sync) = &report.sync else { return Ok(warnings) };

    let skipped = Vec::from_iter(sync.skipped_topics.keys().cloned());
    if !skipped.is_empty() {
        warnings.push(format!("these topics were not mirrored: {}", abbreviate_list(&skipped)));
    }
    if sync.groups.is_empty() && sync.offsets_age_ms.is_some() {
        let text = "the source has shown no group offsets; if it has any, the mirror's user lacks Describe on the groups";
        warnings.push(text.to_owned());
    }
    Ok(warnings)
}

async fn remove_source(admin: &Admin, topics: Vec<String>, gap: u32) -> Result<(), Failure> {
    let mut changes = vec![(SOURCE, None)];
    if gap > 0 {
        changes.push((GAP, Some(gap.to_string())));
    }
    alter_topics(admin, topics.into_iter().map(|topic| (topic, changes.clone()))).await
}

/// Waits until the leaders of these topics have completed their promotion.
async fn fetch_promoted(
    admin: &Admin,
    before: &MirrorReport,
    topics: &[String],
) -> Result<MirrorReport, Failure> {
    let start = Instant::now();

    loop {
        let report = fetch_report(admin, &before.name).await?;
        let is_complete = |name: &String| {
            let Some((old, new)) = before.topic(name).zip(report.topic(name)) else { return true };
            let mut partitions = old.partitions.iter().zip(&new.partitions);

            // A partition that had no leader before is not waited for.
            new.is_promoted
                && partitions.all(|(old, new)| {
                    new.state == PartitionState::Promoted || old.state == PartitionState::Unknown
                })
        };

        if topics.iter().all(is_complete) || start.elapsed() > LEADERS_TIMEOUT {
            return Ok(report);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn summarize(
    report: &MirrorReport,
    filter: &TopicFilter,
    is_failover: bool,
    offsets_age_ms: Option<u64>,
    warnings: Vec<String>,
) -> Result<PromotionReport, Failure> {
    if let Some(topic) = select_unpromoted(report, filter)?.first() {
        let failure =
            Failure::new(Exit::PartialFailure, format!("topic {topic} has not been promoted"));
        return Err(failure.with_hint("Repeat the command."));
    }

    let topics = filter.select(report.topics.iter().map(|it| &it.topic))?;
    let partitions = topics
        .iter()
        .filter_map(|name| report.topic(name))
        .flat_map(|it| it.partitions.iter().cloned());
    Ok(PromotionReport {
        mirror: report.name.clone(),
        is_failover,
        partitions: partitions.collect(),
        offsets_age_ms,
        warnings,
    })
}
