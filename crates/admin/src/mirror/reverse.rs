//! Makes a former source's topics mirrors of the ones that were promoted from them.

use std::time::Duration;

use ottla_client::Admin;
use ottla_config::RegistryConfig;
use ottla_metadata::mirror::{MirrorLink, PAUSED, SOURCE};
use ottla_mirror::PartitionState;
use ottla_registry::TOPIC as SCHEMAS;
use ottla_types::{TopicId, WallTime};
use tokio::time::Instant;

use super::concurrently;
use super::cut::{CutPlan, PartitionCut, TIERED};
use super::definition::{
    POLL_INTERVAL, Settings, SyncRequest, delete_client_keys, list_definitions,
};
use super::fence::Fence;
use super::report::{BrokerReports, TopicReport, fetch_report};
use super::topics::{TopicFilter, alter_topics, has_flag};
use super::verify::{COMPARISONS_MAX, log_pair, may_be_compacted};
use crate::text::abbreviate_list;
use crate::{Exit, Failure};

/// How long the last records that were produced may take to be committed.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(60);

/// The topics of a reversal.
#[derive(Debug)]
pub struct ReversePlan {
    name: String,
    /// As the other cluster reports them, each with the value of `ottla.mirror.source` for this one.
    topics: Vec<(TopicReport, MirrorLink)>,
}

impl ReversePlan {
    /// Finds the topics that `source` has promoted from this cluster's, and that have not been reversed yet.
    pub async fn new(
        admin: &Admin,
        source: &Admin,
        name: &str,
        filter: &TopicFilter,
    ) -> Result<Self, Failure> {
        let ours = admin.client().metadata(None, false).await?;
        let theirs = source.client().metadata(None, false).await?;
        let reports = BrokerReports::fetch(source).await?;

        let is_from_here = |it: &TopicReport| {
            ours.topic(&it.topic)
                .is_some_and(|own| own.id.to_string() == it.metadata.source_topic_id)
        };
        let mut candidates = Vec::from_iter(
            reports.names().into_iter().flat_map(|it| reports.topics(it)).filter(is_from_here),
        );
        candidates.sort_by(|one, other| one.topic.cmp(&other.topic));

        if !candidates.iter().any(|it| it.is_promoted) {
            let hint = "Pass -b with the former source, and --source with the cluster on which you ran `promote` or `failover`.";
            return Err(Failure::new(
                Exit::NotFound,
                "--source has no promoted topic that was a mirror of one of this cluster's",
            )
            .with_hint(hint));
        }
        let selected =
            filter.select(candidates.iter().filter(|it| it.is_promoted).map(|it| &it.topic))?;

        let own_topics = BrokerReports::fetch(admin).await?.topics(name);
        let is_reversed = |name: &String| {
            own_topics
                .iter()
                .any(|it| it.topic == *name && !it.is_promoted && !it.metadata.is_paused)
        };

        let mut topics = Vec::new();
        for topic in candidates
            .into_iter()
            .filter(|it| selected.binary_search(&it.topic).is_ok() && !is_reversed(&it.topic))
        {
            let Some((own, other)) = ours.topic(&topic.topic).zip(theirs.topic(&topic.topic))
            else {
                continue;
            };
            if own.partitions.len() > other.partitions.len() {
                let message =
                    format!("topic {} has more partitions here than on --source", topic.topic);
                return Err(Failure::new(Exit::Conflict, message)
                    .with_hint("Add the partitions there first."));
            }
            if topic.topic == SCHEMAS && has_flag(admin, SCHEMAS, RegistryConfig::MANAGED).await? {
                let message = format!("this cluster's schema registry manages {SCHEMAS}");
                return Err(Failure::new(Exit::Conflict, message).with_hint(
                    "Run `ottla schema hand-back` on the cluster of -b first, which makes its registry read-only.",
                ));
            }
            if !topic.has_reported() {
                return Err(Failure::new(
                    Exit::Connection,
                    format!("a partition of {} has no leader on --source", topic.topic),
                ));
            }

            let link = MirrorLink::new(
                name,
                TopicId(other.id),
                WallTime::from_millis(topic.metadata.since_ms),
            );
            let mut topic = topic;
            topic.partitions.truncate(own.partitions.len());
            topics.push((topic, link));
        }

        let plan = Self { name: name.to_owned(), topics };
        plan.check_no_transactions(admin).await?;
        Ok(plan)
    }

    async fn check_no_transactions(&self, admin: &Admin) -> Result<(), Failure> {
        let open = self.open_transactions(admin).await?;
        if !open.is_empty() {
            let message = format!(
                "these topics have open transactions on this cluster: {}",
                abbreviate_list(&open)
            );
            return Err(Failure::new(Exit::Conflict, message).with_hint(
                "Stop their producers, and wait for transaction.timeout.ms or run `ottla txn fence ID`.",
            ));
        }
        Ok(())
    }

    /// The transactional ids with an unfinished transaction in one of the topics. After the cut, it could commit without
    /// those records.
    async fn open_transactions(&self, admin: &Admin) -> Result<Vec<String>, Failure> {
        let topics = self.topics();
        let mut open = Vec::new();

        for listed in admin.list_transactions().await? {
            if listed.state == "Ongoing" || listed.state.starts_with("Prepare") {
                let partitions = admin.describe_transaction(&listed.id).await?.partitions;
                if partitions.iter().any(|it| topics.binary_search(&it.topic).is_ok()) {
                    open.push(listed.id);
                }
            }
        }
        Ok(open)
    }

    /// The names of the topics.
    pub fn topics(&self) -> Vec<String> {
        self.topics.iter().map(|(topic, _)| topic.topic.clone()).collect()
    }

    /// Compares both sides as they are now. `settings` are those of the new mirror.
    pub async fn plan_cuts(
        &self,
        admin: &Admin,
        source: &Admin,
        settings: &Settings,
    ) -> Result<CutPlan, Failure> {
        let mut cuts = Vec::new();

        for (topic, _) in &self.topics {
            let is_compacted = may_be_compacted(admin, &topic.topic).await?;
            let is_tiered = has_flag(admin, &topic.topic, TIERED).await?;
            let planned = concurrently(&topic.partitions, COMPARISONS_MAX, |status| {
                Box::pin(PartitionCut::plan(
                    log_pair(admin, source, status, is_compacted),
                    Some(status),
                    is_tiered,
                ))
            });
            cuts.extend(planned.await.into_iter().collect::<Result<Vec<_>, _>>()?);
        }

        // The operator has chosen to delete what the source has deleted.
        if own_retention(settings) == Some("false") {
            cuts.iter_mut().for_each(|cut| cut.saves_before = 0);
        }
        Ok(CutPlan::for_reversal(cuts))
    }

    /// Fails if the mirror would delete older records that only this cluster has, unless `settings` decide about them.
    pub fn check_older_records(cuts: &CutPlan, settings: &Settings) -> Result<(), Failure> {
        let older = cuts.partitions.iter().filter(|it| it.older_offsets() > 0);
        let older = Vec::from_iter(older.map(PartitionCut::describe_older));
        if older.is_empty() || own_retention(settings).is_some() {
            return Ok(());
        }

        let message =
            format!("this cluster has older offsets than --source: {}", abbreviate_list(&older));
        Err(Failure::new(Exit::Conflict, message).with_hint(
            "Keep them with --own-retention, or let the mirror delete them with --own-retention=false.",
        ))
    }

    /// Defines the mirror, and makes the topics read-only and paused. Then plans the cuts, which no write can outdate.
    pub async fn freeze(
        &self,
        admin: &Admin,
        source: &Admin,
        mut settings: Settings,
    ) -> Result<CutPlan, Failure> {
        self.check_no_transactions(admin).await?;

        let current = list_definitions(admin).await?.remove(&self.name);
        if let Some(current) = &current {
            if settings.get("cluster.id").and_then(Option::as_ref)
                != current.config.cluster_id.as_ref()
            {
                let failure = Failure::new(
                    Exit::Conflict,
                    format!("mirror {} exists, and has another source", self.name),
                );
                return Err(failure.with_hint("Choose another name."));
            }
            delete_client_keys(current, &mut settings);
            settings.insert("closed".to_owned(), None);
            settings.insert("paused".to_owned(), None);
        }
        let config = current.as_ref().map(|it| &it.config);
        SyncRequest::send(admin, &self.name, config, settings.clone()).await?;

        let changes = |link: &MirrorLink| {
            vec![(SOURCE, Some(link.to_string())), (PAUSED, Some("true".to_owned()))]
        };
        alter_topics(
            admin,
            self.topics.iter().map(|(topic, link)| (topic.topic.clone(), changes(link))),
        )
        .await?;

        self.wait_until_frozen(admin).await?;
        for id in self.open_transactions(admin).await? {
            admin.fence_producer(&id).await?;
        }
        Fence::find(admin, &self.topics()).await?.lower().await?;
        self.plan_cuts(admin, source, &settings).await
    }

    async fn wait_until_frozen(&self, admin: &Admin) -> Result<(), Failure> {
        let start = Instant::now();

        loop {
            let report = fetch_report(admin, &self.name).await?;
            let is_frozen = |topic: &TopicReport| {
                !topic.is_promoted
                    && topic.partitions.iter().all(|it| {
                        it.state != PartitionState::Unknown && it.high_watermark == it.log_end
                    })
            };

            let mut pending = self.topics();
            pending.retain(|name| !report.topic(name).is_some_and(is_frozen));
            if pending.is_empty() {
                return Ok(());
            }

            if start.elapsed() > FREEZE_TIMEOUT {
                let message = format!(
                    "{} are read-only now, but have offline partitions or uncommitted records",
                    abbreviate_list(&pending)
                );
                return Err(Failure::new(Exit::Connection, message)
                    .with_hint("Bring their replicas back, and repeat the command."));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn own_retention(settings: &Settings) -> Option<&str> {
    settings.get("own.retention")?.as_deref()
}
