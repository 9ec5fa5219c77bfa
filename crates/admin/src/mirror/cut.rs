//! Discards the records that a source does not have, so that a mirror can follow it again.
//!
//! The records are saved first, and group offsets are lowered before the cut, so the steps can be interrupted and repeated.

mod groups;
mod save;

use std::collections::BTreeMap;
use std::ops::Range;

use ottla_client::Admin;
use ottla_metadata::mirror::{CUT, MirrorLink, PAUSED, SOURCE};
use ottla_mirror::{AbortedRange, PartitionState, PartitionStatus, StopReason};
use ottla_types::{Offset, TopicId, WallTime};
use serde::Serialize;

pub use self::save::{RecordSink, UNDECIDED_HEADER};
use super::compare::LogPair;
use super::concurrently;
use super::report::{MirrorReport, TopicReport, partition_name};
use super::topics::{TopicChanges, TopicFilter, alter_topics, has_flag};
use super::verify::{COMPARISONS_MAX, log_pair, may_be_compacted};
use crate::text::abbreviate_list;
use crate::{Exit, Failure, Progress, Reporter, Task};

pub(super) const TIERED: &str = "remote.storage.enable";

/// A list of cuts must fit in one config, beside earlier ones.
const CUT_TEXT_MAX: usize = 12_000;

/// What happens to one partition.
#[derive(Clone, Debug, Default, Serialize)]
pub struct PartitionCut {
    /// The topic.
    pub topic: String,
    /// The partition's index.
    pub partition: u32,
    /// The log start offset.
    pub log_start: u64,
    /// The log end offset.
    pub log_end: u64,
    /// The first offset at which the source may have another record. The records from here on are saved.
    pub diverges_at: u64,
    /// Whether all records are discarded, and not only those from `diverges_at` on.
    pub copies_again: bool,
    /// Whether that may also happen otherwise: a tiered log can be cut only within its local segments.
    pub may_copy_again: bool,
    /// The records before this offset are only here, and the mirror is meant to keep them.
    #[serde(skip)]
    pub(super) saves_before: u64,
    /// The source's log start offset.
    #[serde(skip)]
    pub(super) source_start: u64,
    /// Transactions that began before `diverges_at`, and that the source has aborted. They are saved if they are committed
    /// here.
    #[serde(skip)]
    pub(super) aborted_on_source: Vec<AbortedRange>,
}

/// The partitions to cut.
#[derive(Clone, Debug, Default)]
pub struct CutPlan {
    /// In order of topic and partition.
    pub partitions: Vec<PartitionCut>,
    /// New values of `ottla.mirror.source`, by topic.
    links: BTreeMap<String, MirrorLink>,
    /// Whether the topics have just become mirrors, and are paused until the cut.
    is_reversal: bool,
}

/// The options of a resync.
#[derive(Clone, Copy)]
pub struct ResyncOptions<'a> {
    /// Whether all selected partitions are copied again, also those that have not stopped.
    pub copies_again: bool,
    /// Whether the discarded records are saved.
    pub saves_records: bool,
    /// Receives the warnings.
    pub reporter: &'a dyn Reporter,
}

/// The result of a cut.
#[derive(Clone, Debug, Default, Serialize)]
pub struct CutReport {
    /// The partitions.
    pub partitions: Vec<PartitionCut>,
    /// The number of saved records.
    pub saved_records: u64,
    /// The number of records that were not saved, because their transaction was aborted.
    pub aborted_records: u64,
    /// The number of saved records whose transaction has no marker. Its coordinator may have committed it.
    pub undecided_records: u64,
    /// The file that has them.
    pub file: Option<String>,
    /// Whether nothing was changed.
    pub dry_run: bool,
}

impl PartitionCut {
    /// Compares both sides. `promoted` is the source's partition, if it was promoted from this one.
    pub(super) async fn plan(
        logs: LogPair<'_>,
        promoted: Option<&PartitionStatus>,
        is_tiered: bool,
    ) -> Result<Self, Failure> {
        let ours = logs.mirror.offsets().await?;
        let theirs = logs.source.offsets().await?;
        let promoted_at = promoted.and_then(|it| it.promotion_offset).map(Offset);

        let end = ours.end.min(promoted_at.unwrap_or(theirs.end));
        let start = ours.start.max(theirs.start).min(end);
        let compared = logs.find_common_end(start..end).await?;

        // The promotion offset also covers what cannot be compared any more.
        let is_equal = promoted_at.is_some() && compared.difference.is_none();
        let common_end = if is_equal { Some(end) } else { compared.common_end };

        let mut cut = Self::whole(logs, &ours, &theirs);
        if let Some(common_end) = common_end {
            cut.diverges_at = common_end.0;

            // A difference in the source's first batch may have begun earlier.
            let continues = theirs.start < common_end
                || (theirs.start == common_end && (is_equal || common_end == Offset::ZERO));
            // Compaction may have removed the values that the discarded records had replaced.
            cut.copies_again = !continues || (logs.is_compacted && common_end < ours.end);
            cut.may_copy_again = is_tiered && common_end < ours.end;
        }
        cut.saves_before = theirs.start.0;
        cut.aborted_on_source = promoted.map(|it| it.transactions.clone()).unwrap_or_default();
        Ok(cut)
    }

    /// A cut of the whole log. All of it is compared, because a mirror that could not verify its last batch may have
    /// continued after a divergence.
    async fn plan_new_copy(logs: LogPair<'_>, progress: &dyn Progress) -> Result<Self, Failure> {
        let ours = logs.mirror.offsets().await?;
        let theirs = logs.source.offsets().await?;

        let end = ours.end.min(theirs.end);
        let start = ours.start.max(theirs.start).min(end);

        // The source may have compacted the log under an earlier config.
        let logs = LogPair { is_compacted: true, ..logs };
        let compared = logs.compare(start..end, Some(progress)).await?;

        // Compaction may have removed the source's first batches after a divergence.
        let has_diverged = compared.difference.is_some() || theirs.end < ours.end;
        let diverges_at = if has_diverged { compared.common_end.unwrap_or_default() } else { end };

        Ok(Self {
            diverges_at: diverges_at.0,
            saves_before: theirs.start.0,
            ..Self::whole(logs, &ours, &theirs)
        })
    }

    /// The cut of a partition whose topic is still the same on the source.
    async fn plan_resync(
        logs: LogPair<'_>,
        status: &PartitionStatus,
        is_tiered: bool,
        copies_again: bool,
        progress: &dyn Progress,
    ) -> Result<Self, Failure> {
        if !status.stop_reason.is_some_and(StopReason::is_changed_history) {
            return Self::plan_new_copy(logs, progress).await;
        }

        let mut cut = Self::plan(logs, None, is_tiered).await?;
        if copies_again || status.missing_offsets > 0 {
            let new_copy = Self::plan_new_copy(logs, progress).await?;
            cut.diverges_at = cut.diverges_at.min(new_copy.diverges_at);
            cut.copies_again = true;
        }
        Ok(cut)
    }

    /// Handles a failed comparison. Only a log that cannot be read is replaced, on request and by a readable one.
    async fn plan_without_comparison(
        logs: LogPair<'_>,
        mut failure: Failure,
        options: ResyncOptions<'_>,
    ) -> Result<Self, Failure> {
        if options.saves_records || !options.copies_again {
            failure.hint.get_or_insert_with(|| {
                "Nothing has been discarded. If this cluster's log is corrupt, `--topic TOPIC --copy-again --no-save` \
                 replaces all partitions of the topic with the source's, and saves none of them."
                    .to_owned()
            });
            return Err(failure);
        }

        let theirs = logs.source.offsets().await?;
        logs.source.check_readable(theirs.clone()).await.map_err(|failure| Failure {
            message: format!("the source cannot replace the partition: {failure}"),
            ..failure
        })?;

        let ours = logs.mirror.offsets().await?;
        let Err(unreadable) = logs.mirror.check_readable(ours.clone()).await else {
            return Err(failure);
        };
        // Retention has deleted records meanwhile, which says nothing about the log.
        if ours.start < logs.mirror.offsets().await?.start {
            return Err(unreadable);
        }

        options.reporter.warn(&format!(
            "{unreadable}; all its records count as diverged, and its group offsets are lowered to the source's start"
        ));
        Ok(Self { saves_before: theirs.start.0, ..Self::whole(logs, &ours, &theirs) })
    }

    /// A cut of a log that has nothing in common with the source's.
    fn whole(logs: LogPair<'_>, ours: &Range<Offset>, theirs: &Range<Offset>) -> Self {
        Self {
            topic: logs.mirror.topic.to_owned(),
            partition: logs.mirror.index.0,
            log_start: ours.start.0,
            log_end: ours.end.0,
            copies_again: true,
            saves_before: ours.end.0,
            source_start: theirs.start.0,
            ..Self::default()
        }
    }

    /// The largest group offset that skips none of the source's records. An offset before the source's start would be out
    /// of range, and a consumer would reset it, by default to the end.
    fn group_offset_limit(&self) -> Offset {
        Offset(self.diverges_at.max(self.source_start))
    }

    /// The number of offsets that the source does not have.
    pub fn diverged_offsets(&self) -> u64 {
        self.log_end.saturating_sub(self.diverges_at.max(self.log_start))
    }

    /// The number of offsets that precede the source's log.
    pub(super) fn older_offsets(&self) -> u64 {
        self.saves_before.min(self.log_end).saturating_sub(self.log_start)
    }

    pub(super) fn describe_older(&self) -> String {
        format!("{}-{} ({})", self.topic, self.partition, self.older_offsets())
    }

    /// Whether the cut may discard the older offsets too.
    pub fn discards_older(&self) -> bool {
        (self.copies_again || self.may_copy_again) && self.older_offsets() > 0
    }

    fn offset(&self) -> u64 {
        if self.copies_again { 0 } else { self.diverges_at }
    }
}

impl CutPlan {
    /// Plans the cuts of the partitions that have stopped, or lack the source's first records.
    pub async fn for_resync(
        admin: &Admin,
        source: &Admin,
        report: &MirrorReport,
        filter: &TopicFilter,
        options: ResyncOptions<'_>,
    ) -> Result<Self, Failure> {
        let mut plan = Self::default();

        for topic in filter
            .select(report.unpromoted_topics().iter())?
            .iter()
            .filter_map(|name| report.topic(name))
        {
            let is_selected = |it: &&PartitionStatus| {
                options.copies_again
                    || it.state == PartitionState::Stopped
                    || it.missing_offsets > 0
            };
            let selected = Vec::from_iter(topic.partitions.iter().filter(is_selected));
            if !selected.is_empty() {
                plan.add_topic(admin, source, report, topic, &selected, options).await?;
            }
        }

        if !report.definition.config.has_own_retention {
            plan.partitions.iter_mut().for_each(|cut| cut.saves_before = 0);
        }
        Ok(plan)
    }

    async fn add_topic(
        &mut self,
        admin: &Admin,
        source: &Admin,
        report: &MirrorReport,
        topic: &TopicReport,
        selected: &[&PartitionStatus],
        options: ResyncOptions<'_>,
    ) -> Result<(), Failure> {
        let name = &topic.topic;
        let theirs = source.client().metadata(Some(&[name]), false).await?;
        let theirs = theirs.topic(name).filter(|it| it.partitions.len() >= topic.partitions.len());
        let Some(theirs) = theirs else {
            let hint = format!(
                "Keep the copy with `ottla mirror failover {} --topic NAME`, or delete the topic on this cluster. Select the \
                 other topics with --topic.",
                report.name
            );
            let message = format!("topic {name} is missing on the source, or has fewer partitions");
            return Err(Failure::new(Exit::Conflict, message).with_hint(hint));
        };

        let known_id = topic.metadata.source_topic_id.parse().unwrap_or(theirs.id);
        let is_recreated = known_id != theirs.id && !known_id.is_zero() && !theirs.id.is_zero();
        let partitions =
            if is_recreated { topic.partitions.iter().collect() } else { selected.to_vec() };
        if is_recreated {
            let since = WallTime::from_millis(topic.metadata.since_ms);
            self.links
                .insert(name.clone(), MirrorLink::new(&report.name, TopicId(theirs.id), since));
        }

        let corrupt = partitions
            .iter()
            .filter(|it| it.stop_reason == Some(StopReason::Corrupt) && !options.copies_again);
        let corrupt = Vec::from_iter(corrupt.map(|it| partition_name(it)));
        if !corrupt.is_empty() {
            let message =
                format!("the source serves corrupt batches in {}", abbreviate_list(&corrupt));
            return Err(Failure::new(Exit::Conflict, message)
                .with_hint("Repair the source, or delete its records up to those batches."));
        }

        let is_compacted = may_be_compacted(admin, name).await?;
        let is_tiered = has_flag(admin, name, TIERED).await?;
        let offsets = partitions.iter().map(|it| it.high_watermark.saturating_sub(it.log_start));
        let progress = options.reporter.start(Task::Mirror, offsets.sum());

        let cuts = concurrently(partitions, COMPARISONS_MAX, |status| {
            let progress = &*progress;
            Box::pin(async move {
                let logs = log_pair(admin, source, status, is_compacted);
                if is_recreated {
                    let ours = logs.mirror.offsets().await?;
                    let theirs = logs.source.offsets().await?;
                    return Ok(PartitionCut::whole(logs, &ours, &theirs));
                }

                let planned = PartitionCut::plan_resync(
                    logs,
                    status,
                    is_tiered,
                    options.copies_again,
                    progress,
                );
                match planned.await {
                    Ok(cut) => Ok(cut),
                    Err(failure) => {
                        PartitionCut::plan_without_comparison(logs, failure, options).await
                    }
                }
            })
        });
        let cuts = cuts.await;
        progress.finish();

        self.partitions.extend(cuts.into_iter().collect::<Result<Vec<_>, Failure>>()?);
        Ok(())
    }

    pub(super) fn for_reversal(partitions: Vec<PartitionCut>) -> Self {
        Self { partitions, is_reversal: true, ..Self::default() }
    }

    /// Fails if the cuts may discard records that a mirror with its own retention has kept.
    pub fn check_older_records_stay(&self) -> Result<(), Failure> {
        let affected = self.partitions.iter().filter(|it| it.discards_older());
        let affected = Vec::from_iter(affected.map(PartitionCut::describe_older));
        if affected.is_empty() {
            return Ok(());
        }

        let message = format!(
            "these partitions may have to be copied again, but have older offsets than the source: {}",
            abbreviate_list(&affected)
        );
        Err(Failure::new(Exit::Conflict, message).with_hint(
            "--discard-older saves those records to the file too, and deletes them, also from tiered storage. To keep a \
             topic as it is, leave it out with --topic.",
        ))
    }

    /// The report of a dry run.
    pub fn report(&self) -> CutReport {
        CutReport { partitions: self.partitions.clone(), dry_run: true, ..CutReport::default() }
    }

    /// Saves the records to `sink`, lowers the group offsets, and cuts the partitions.
    pub async fn execute(
        &self,
        admin: &Admin,
        sink: Option<&mut dyn RecordSink>,
        reporter: &dyn Reporter,
    ) -> Result<CutReport, Failure> {
        let mut report = CutReport { dry_run: false, ..self.report() };

        if let Some(sink) = sink {
            for cut in &self.partitions {
                save::save_records(admin, cut, sink, &mut report).await?;
            }
            report.file = sink.finish()?;
        }
        groups::lower_offsets(admin, &self.partitions, self.is_reversal, reporter).await?;

        let topics = self.partitions.chunk_by(|one, other| one.topic == other.topic);
        for cuts in topics {
            let Some(topic) = cuts.first().map(|it| &it.topic) else { continue };
            alter_topics(admin, [(topic.clone(), self.changes(topic, cuts)?)]).await?;
        }

        groups::raise_offsets(admin, &self.partitions, reporter).await?;
        Ok(report)
    }

    fn changes(&self, topic: &str, cuts: &[PartitionCut]) -> Result<TopicChanges, Failure> {
        let mut changes = TopicChanges::new();
        let entries = cuts.iter().filter(|it| !self.is_reversal || it.offset() < it.log_end);
        let mut text =
            Vec::from_iter(entries.map(|it| format!("{}:{}", it.partition, it.offset()))).join(",");

        if let Some(link) = self.links.get(topic) {
            changes.push((SOURCE, Some(link.to_string())));
            text = "*:0".to_owned();
        }
        if text.len() > CUT_TEXT_MAX {
            let failure =
                Failure::new(Exit::Failed, format!("topic {topic} has too many partitions to cut"));
            return Err(failure
                .with_hint("Delete the topic on this cluster; the mirror then copies it again."));
        }

        if !text.is_empty() {
            changes.push((CUT, Some(text)));
        }
        if self.is_reversal {
            changes.push((PAUSED, None));
        }
        Ok(changes)
    }
}
