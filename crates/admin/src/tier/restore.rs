//! Restores the topics, ACLs, group offsets and schemas of another cluster from its bucket.
//!
//! Tiered topics are created read-only, and their leaders import the segments. They become writable in the last step, so
//! a repeated command finds every unfinished topic still read-only.

mod acls;
mod apply;
mod existing;
mod plan;
mod report;
mod retention;
mod scan;
mod schemas;
mod source;

use ottla_cli_support::pluralize;
use ottla_client::Admin;
use ottla_types::TopicId;
use serde::Serialize;

use self::plan::Plan;
pub use self::report::{RestoreReport, RestoredTopic};
use self::source::Source;
use super::catalog::CatalogReader;
use super::store::Store;
use crate::text::format_time;
use crate::{Exit, Failure, Reporter};

/// What to restore, and from where.
pub struct RestoreOptions {
    /// The topics, with their own ACLs and offsets. If it is empty, the whole cluster is restored.
    pub topics: Vec<String>,
    /// The other cluster's key prefix, if it differs from this cluster's.
    pub from: Option<String>,
    /// The backup's id, if several clusters have used the prefix.
    pub backup: Option<String>,
    /// Whether to create only the tiered topics, and leave them read-only.
    pub read_only: bool,
    /// `None` keeps each topic's former one.
    pub replication_factor: Option<u16>,
    /// Config overrides for all created topics.
    pub configs: Vec<(String, String)>,
    /// Whether to restore no ACLs.
    pub skip_acls: bool,
}

/// What a restore does with a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreAction {
    /// Imports its segments, and makes it writable.
    Restore,
    /// Imports its segments, and leaves it following the other cluster.
    ReadOnly,
    /// Creates it without records, because it was not tiered.
    CreateEmpty,
    /// Writes the records of `_schemas` from their copy in the bucket, if there is one, and reserves ids.
    RestoreSchemas,
    /// Leaves it alone, because it exists already.
    Skip,
}

/// A restore that the cluster has validated, but that has changed nothing yet.
pub struct RestorePlan {
    plan: Plan,
    is_partial: bool,
}

impl RestorePlan {
    /// Compares the bucket with this cluster, and warns of what cannot be restored.
    pub async fn new(
        admin: &Admin,
        store: &Store,
        options: &RestoreOptions,
        reporter: &dyn Reporter,
    ) -> Result<Self, Failure> {
        let existing = admin.client().metadata(None, false).await?.topics;
        let catalog = CatalogReader::read(admin, reporter).await?.catalog;

        let own = existing
            .iter()
            .map(|it| TopicId(it.id))
            .chain(catalog.partitions().map(|(it, _)| it.topic_id));
        let source = Source::find(admin, store, options, own.collect(), reporter).await?;
        describe_source(&source, reporter);

        let plan = Plan::new(admin, store, &source, options, &existing, &catalog, reporter).await?;
        let is_partial = warn_of_missing_records(&plan, &source, reporter);

        apply::create_topics(admin, &plan, true).await?;
        if plan.topics.iter().any(|it| it.action == RestoreAction::Restore) {
            reporter.warn("the other cluster must never run again, because it would delete these objects; if it is running, use --read-only");
        }

        Ok(Self { plan, is_partial })
    }

    /// Whether the bucket lacks objects or offsets of a topic that is imported.
    pub fn is_partial(&self) -> bool {
        self.is_partial
    }

    /// Whether any topic is not skipped.
    pub fn has_changes(&self) -> bool {
        self.plan.topics.iter().any(|topic| topic.action != RestoreAction::Skip)
    }

    /// Summarizes the plan. `dry_run` says that the caller will not apply it.
    pub fn report(&self, dry_run: bool) -> RestoreReport {
        RestoreReport::new(&self.plan, dry_run)
    }

    /// Carries out the restore, which can be interrupted and planned again.
    ///
    /// Returns [`Exit::PartialFailure`] if a topic from an earlier restore starts later than the bucket does.
    pub async fn apply(&self, admin: &Admin, reporter: &dyn Reporter) -> Result<Exit, Failure> {
        apply::run(admin, &self.plan, reporter).await
    }
}

fn describe_source(source: &Source, reporter: &dyn Reporter) {
    if !source.backup.cluster_id.is_empty() {
        let time = format_time(source.backup.time_ms);
        reporter.info(&format!(
            "using the backup of cluster {}, last changed at {time}",
            source.backup.cluster_id
        ));
    }

    let superseded = source.listing.count_superseded();
    if superseded > 0 {
        reporter.warn(&format!("ignoring {} that a rollback has discarded; if it was undone, delete the *.superseded objects", pluralize(superseded, "segment")));
    }
}

/// Returns whether any are missing.
fn warn_of_missing_records(plan: &Plan, source: &Source, reporter: &dyn Reporter) -> bool {
    let mut is_partial = false;

    for topic in plan.topics.iter().filter(|it| it.is_imported()) {
        for key in source.missing_objects(&topic.new.name) {
            reporter.warn(&format!("object {key} is missing; consumers stop at its segment until `ottla topic trim` skips it"));
            is_partial = true;
        }

        for (index, gap) in topic.gaps() {
            let name = &topic.new.name;
            let last = gap.end.0 - 1;
            reporter.warn(&format!("{name}-{index}: no segment has offsets {} to {last}; consumers stop there until `ottla topic trim` skips them", gap.start));
            is_partial = true;
        }
    }

    is_partial
}
