//! The work that one broker does for a whole mirror: topics, configs, ACLs and group offsets.
//!
//! A round reads the groups' offsets first and the partitions' ends last. In between it creates the topics and
//! partitions that those offsets may depend on.

mod acls;
mod commits;
mod gaps;
mod groups;
mod late_writes;
mod topics;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use ottla_client::{Admin, Client, ConfigResource, ResourceType};
use ottla_config::MirrorConfig;
use ottla_metadata::TopicImage;
use ottla_metadata::mirror::MirrorTopic;
use ottla_mirror::{
    MirrorStatus, OffsetSnapshot, PartitionName, PartitionStatus, STATUS_KEY, SyncStatus,
};
use ottla_types::{BoxFuture, MonoTime, Now, PartitionIndex, WallTime};

use self::commits::Commits;
use crate::context::{Context, Error, error_text, local_admin};
use crate::credentials::source_options;
use crate::mirror::Mirror;
use crate::supervisor::has_same_source;

const ROUND_INTERVAL: Duration = Duration::from_secs(3);
/// How often a round also reads configs and ACLs.
const FULL_ROUND_INTERVAL: Duration = Duration::from_secs(30);
/// How often waiting offsets are compared with the partitions.
const COMMIT_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The number of requests in flight. It hides the round trips to a distant source.
const CONCURRENCY: usize = 128;

/// The status, with the times from which its ages are computed.
#[derive(Clone, Default)]
pub(crate) struct SyncReport {
    status: SyncStatus,
    started_at: MonoTime,
    offsets_taken_at: Option<WallTime>,
}

impl SyncReport {
    pub(crate) fn status(&self, now: Now) -> SyncStatus {
        let age_ms =
            |time: WallTime| (now.wall.as_millis() - time.as_millis()).max(0).unsigned_abs();

        let mut status = self.status.clone();
        status.offsets_age_ms = self.offsets_taken_at.map(age_ms);
        status.running_ms =
            u64::try_from(now.mono.since(self.started_at).as_millis()).unwrap_or(u64::MAX);
        status
    }
}

/// One of this cluster's topics that belongs to the mirror.
struct LocalTopic {
    metadata: Arc<TopicImage>,
    mirror: MirrorTopic,
}

type LocalTopics = BTreeMap<String, LocalTopic>;

/// The clients of one round.
#[derive(Clone)]
struct Clusters {
    config: Arc<MirrorConfig>,
    source: Admin,
    target: Admin,
}

struct Syncer {
    context: Arc<Context>,
    mirror: Arc<Mirror>,
    clusters: Option<Clusters>,
    report: SyncReport,
    commits: Commits,
    /// The groups whose stable offsets have not been read since the last sync request.
    unstable_groups: BTreeSet<String>,
    next_gap_check: MonoTime,
    /// The time of the last successful full round, and the config that it had.
    last_full_round: Option<(MonoTime, Arc<MirrorConfig>)>,
}

pub(crate) async fn run(context: Arc<Context>, mirror: Arc<Mirror>) {
    let mut configs = mirror.config.subscribe();
    let clock = context.node.clock;
    let report = SyncReport { started_at: clock.now(), ..SyncReport::default() };
    let mut syncer = Syncer {
        context,
        mirror,
        clusters: None,
        report,
        commits: Commits::default(),
        unstable_groups: BTreeSet::new(),
        next_gap_check: MonoTime::ZERO,
        last_full_round: None,
    };
    let mut next_round = MonoTime::ZERO;

    loop {
        syncer.publish();
        syncer.remove_committed_gaps().await;
        let config = configs.borrow_and_update().clone();

        if let Some(config) =
            config.filter(|it| !it.is_paused && !syncer.context.node.may_be_fenced())
        {
            if next_round <= clock.now() {
                let started = clock.now();
                let result = syncer.round(config).await;
                next_round = if result.is_ok() {
                    started.after(ROUND_INTERVAL)
                } else {
                    clock.now().after(RETRY_INTERVAL)
                };
                syncer.set_result(result);
            }

            // Offsets whose records have arrived are committed even if the source is gone.
            if let Err(error) = syncer.commit_ready_offsets().await {
                syncer.set_result(Err(error));
            }
            syncer.publish();
        }

        if tokio::time::timeout(COMMIT_INTERVAL, configs.changed()).await.is_ok() {
            next_round = MonoTime::ZERO;
        }
    }
}

impl Syncer {
    fn publish(&self) {
        *self.mirror.sync.lock() = Some(self.report.clone());
    }

    fn set_result(&mut self, result: Result<(), Error>) {
        let error = result.err().map(|error| error_text(&error));

        if let Some(error) = &error {
            self.clusters = None;
            if self.report.status.error.is_none() {
                tracing::warn!(mirror = %self.mirror.name, error, "failed to sync the mirror's topics, offsets or ACLs; will retry");
            }
        }
        self.report.status.error = error;
    }

    async fn connect(&mut self, config: Arc<MirrorConfig>) -> Result<Clusters, Error> {
        let clusters = match self.clusters.take().filter(|it| has_same_source(&it.config, &config))
        {
            Some(clusters) => Clusters { config, ..clusters },
            None => {
                let source = Admin::new(Client::new(source_options(&self.context, &config).await?));
                Clusters { config, source, target: local_admin(&self.context.node)? }
            }
        };
        Ok(self.clusters.insert(clusters).clone())
    }

    fn local_topics(&self) -> LocalTopics {
        let image = self.context.node.image.load();
        let own = image.mirror_topics().filter(|(_, topic)| topic.link.mirror == self.mirror.name);

        let with_metadata = |(name, mirror): (&str, _)| {
            Some((name.to_owned(), LocalTopic { metadata: image.topic(name)?.clone(), mirror }))
        };
        own.filter_map(with_metadata).collect()
    }

    /// Boxed, so that the compiler need not prove the nested futures `Send` again for each caller.
    fn round(&mut self, config: Arc<MirrorConfig>) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let now = self.context.now();
            let last = self.last_full_round.as_ref();
            let is_requested = last.is_none_or(|(_, last)| *last != config);
            let is_full = is_requested
                || last.is_some_and(|(at, _)| at.after(FULL_ROUND_INTERVAL) <= now.mono);

            let local = self.local_topics();
            let is_copying = !config.is_closed || local.values().any(|it| !it.mirror.is_promoted());
            if !is_copying && !is_full {
                return Ok(());
            }

            let clusters = self.connect(config.clone()).await?;
            self.commits.discard_outdated(&local);
            if is_copying {
                self.sync(&clusters, &local, is_full, is_requested).await?;
            }
            if is_full {
                self.find_late_writes(&clusters, &local).await?;
                self.last_full_round = Some((now.mono, config));
            }
            Ok(())
        })
    }

    async fn sync(
        &mut self,
        clusters: &Clusters,
        local: &LocalTopics,
        is_full: bool,
        is_requested: bool,
    ) -> Result<(), Error> {
        let mut snapshot = OffsetSnapshot::default();
        snapshot.taken_at = self.context.node.clock.wall();
        snapshot.request = Some(clusters.config.sync_request.clone());

        // Fail early if the source is unreachable. A failure with the groups must not keep topics from being created.
        clusters.source.client().connect_to_any_broker().await?;
        let is_selected =
            |topic: &str| local.contains_key(topic) || clusters.config.matches_topic(topic);
        let requires_stable = |id: &str| is_requested || self.unstable_groups.contains(id);
        let groups_result =
            groups::read_offsets(clusters, &mut snapshot, &is_selected, &requires_stable).await;
        if groups_result.is_ok() {
            let failed = snapshot.failures.keys().filter(|id| requires_stable(id));
            self.unstable_groups = failed.cloned().collect();
        }

        let metadata = clusters.source.client().metadata(None, false).await?;
        clusters.source.client().forget_topics();
        let mut selection = self.select_topics(clusters, local, &metadata);

        // A topic's ACLs are in force before its first record.
        if clusters.config.copies_acls && (is_full || selection.has_new_topics()) {
            self.sync_acls(clusters, local, &selection, &snapshot).await?;
        }
        self.sync_topics(clusters, local, &mut selection, is_full).await?;
        self.report.status.topics_request.clone_from(&snapshot.request);
        self.publish();

        groups_result?;
        groups::check_coordinators(&metadata)?;
        selection.retain_offsets(&mut snapshot);
        self.add_snapshot(clusters, local, &selection, snapshot).await
    }

    /// What the leaders report. A partition is missing if its leader does not respond.
    async fn partition_statuses(&self, target: &Admin) -> BTreeMap<PartitionName, PartitionStatus> {
        let image = self.context.node.image.load_full();
        let brokers =
            Vec::from_iter(image.brokers().keys().copied().filter(|id| image.is_active(*id)));

        let reports = concurrently(brokers, |id| {
            let target = target.clone();
            Box::pin(async move {
                let resource = ConfigResource::new(ResourceType::Broker, id.to_string());
                let parts =
                    target.describe_configs(&resource, Some(&[STATUS_KEY]), false).await.ok()?;
                let text = String::from_iter(parts.into_iter().filter_map(|part| part.value));
                serde_json::from_str::<BTreeMap<String, MirrorStatus>>(&text).ok()
            })
        });

        let mut statuses = BTreeMap::new();
        for mut report in reports.await.into_iter().flatten() {
            for status in report.remove(&self.mirror.name).unwrap_or_default().partitions {
                let index = PartitionIndex(status.partition);
                let state =
                    image.topic(&status.topic).and_then(|topic| topic.partitions.get(&index));

                if state.is_some_and(|state| state.leader_epoch.0 == status.leader_epoch) {
                    statuses.insert((status.topic.clone(), index), status);
                }
            }
        }
        statuses
    }
}

/// Runs `work` for each item, and returns the results in order.
async fn concurrently<I, T>(items: Vec<I>, work: impl FnMut(I) -> BoxFuture<'static, T>) -> Vec<T> {
    let futures = Vec::from_iter(items.into_iter().map(work));
    stream::iter(futures).buffered(CONCURRENCY).collect().await
}
