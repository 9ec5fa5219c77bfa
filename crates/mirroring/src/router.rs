//! Reads the source's metadata, and assigns each partition to a fetcher for its leader there.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use ottla_client::{Client, ClusterMetadata, TopicMetadata};
use ottla_config::MirrorConfig;
use ottla_mirror::SourceTopic;
use ottla_protocol::MetadataRequest;
use ottla_types::{ErrorCode, HostPort};
use tokio::sync::watch;

use crate::context::{Context, Error, Task, error_text};
use crate::credentials::source_options;
use crate::fetcher::{Assigned, Fetcher};
use crate::led_partition::LedPartition;
use crate::mirror::Mirror;

const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// Each fetcher may hold one response, so this bounds the memory that a source can take.
const FETCHERS_MAX: usize = 128;
/// Before this version, the leader epochs in metadata may be outdated for good (KAFKA-9212).
const RELIABLE_EPOCHS_VERSION: i16 = 9;

/// A broker of the source, and the number of one of the connections to it.
type FetcherKey = (HostPort, u32);

struct Router {
    context: Arc<Context>,
    mirror: Arc<Mirror>,
    config: Arc<MirrorConfig>,
    client: Option<Client>,
    fetchers: HashMap<FetcherKey, (watch::Sender<Vec<Assigned>>, Task)>,
}

pub(crate) async fn run(context: Arc<Context>, mirror: Arc<Mirror>, config: Arc<MirrorConfig>) {
    let mut led = mirror.partitions.subscribe();
    let mut router =
        Router { context, mirror: mirror.clone(), config, client: None, fetchers: HashMap::new() };

    loop {
        let mut partitions = led.borrow_and_update().clone();
        partitions.retain(|it| !it.topic.is_promoted() && !it.topic.is_paused);
        router.withdraw_others(&partitions);

        let is_complete = router.route(&partitions).await;

        tokio::time::sleep(PAUSE_MIN).await;
        tokio::select! {
            _ = led.changed() => {}
            () = mirror.metadata_outdated.notified(), if is_complete => router.switch_broker(&partitions),
            () = tokio::time::sleep(if is_complete { REFRESH_INTERVAL } else { RETRY_INTERVAL }) => {}
        }
    }
}

impl Router {
    /// Takes the partitions that are no longer to be copied from their fetchers.
    fn withdraw_others(&mut self, partitions: &[Arc<LedPartition>]) {
        let current = BTreeSet::from_iter(partitions.iter().map(Arc::as_ptr));

        self.fetchers.retain(|_, (assignment, _)| {
            assignment.send_if_modified(|assigned| {
                let count = assigned.len();
                assigned.retain(|it| current.contains(&Arc::as_ptr(&it.partition)));
                assigned.len() < count
            });
            !assignment.borrow().is_empty()
        });
    }

    /// The broker that has sent outdated metadata may be cut off from its cluster.
    fn switch_broker(&self, partitions: &[Arc<LedPartition>]) {
        if let (Some(client), Some(first)) = (&self.client, partitions.first()) {
            client.forget_topic(first.replica.topic());
        }
    }

    /// Returns whether every partition has a fetcher.
    async fn route(&mut self, partitions: &[Arc<LedPartition>]) -> bool {
        if partitions.is_empty() {
            self.client = None;
            *self.mirror.error.lock() = None;
            return true;
        }

        match self.read_metadata(partitions).await {
            Ok((metadata, has_epochs)) => {
                self.mirror.set_error(None);
                self.assign(partitions, &metadata, has_epochs)
            }
            Err(error) => {
                self.mirror.set_error(Some(error_text(&error)));
                self.client = None;
                false
            }
        }
    }

    async fn read_metadata(
        &mut self,
        partitions: &[Arc<LedPartition>],
    ) -> Result<(ClusterMetadata, bool), Error> {
        let client = match self.client.clone() {
            Some(client) => client,
            None => Client::new(source_options(&self.context, &self.config).await?),
        };
        self.client = Some(client.clone());

        let mut topics = Vec::from_iter(partitions.iter().map(|it| it.replica.topic().as_str()));
        topics.dedup();

        let version =
            client.connect_to_any_broker().await?.version_of::<MetadataRequest>(i16::MAX)?;
        Ok((client.metadata(Some(&topics), false).await?, version >= RELIABLE_EPOCHS_VERSION))
    }

    fn assign(
        &mut self,
        partitions: &[Arc<LedPartition>],
        metadata: &ClusterMetadata,
        has_epochs: bool,
    ) -> bool {
        let topics: BTreeMap<&str, _> =
            metadata.topics.iter().map(|it| (it.name.as_str(), it)).collect();
        let addresses: HashMap<_, _> =
            metadata.brokers.iter().map(|it| (it.id, &it.address)).collect();
        let per_broker = u32::try_from(FETCHERS_MAX / addresses.len().max(1))
            .unwrap_or(1)
            .clamp(1, self.config.connections);
        let now = self.context.now();

        let mut assignments: HashMap<FetcherKey, Vec<Assigned>> = HashMap::new();
        for partition in partitions {
            let fail = |error: String| partition.update(|copier| copier.on_error(error, now.mono));
            let topic = topics.get(partition.replica.topic().as_str()).copied();
            match identify(partition, topic) {
                Ok(found) if partition.update(|copier| copier.on_metadata(found, now)) => {}
                Ok(_) => continue,
                Err(error) => {
                    fail(error);
                    continue;
                }
            }

            let Some((topic, state)) =
                topic.and_then(|it| Some((it, it.partition(partition.index())?)))
            else {
                continue;
            };
            let Some(address) = state.leader.and_then(|leader| addresses.get(&leader)) else {
                fail("the partition has no leader on the source".to_owned());
                continue;
            };

            let name = partition.replica.topic_partition().to_string();
            let key = ((*address).clone(), ottla_record::crc32c(name.as_bytes()) % per_broker);
            if assignments.len() == FETCHERS_MAX && !assignments.contains_key(&key) {
                fail(format!(
                    "a broker fetches from at most {FETCHERS_MAX} of the source's brokers"
                ));
                continue;
            }

            let source_epoch = if has_epochs { state.leader_epoch } else { None };
            let assigned =
                Assigned { partition: partition.clone(), source_topic: topic.id, source_epoch };
            assignments.entry(key).or_default().push(assigned);
        }

        let count: usize = assignments.values().map(Vec::len).sum();
        self.update_fetchers(assignments);
        count == partitions.len()
    }

    fn update_fetchers(&mut self, assignments: HashMap<FetcherKey, Vec<Assigned>>) {
        self.fetchers.retain(|key, _| assignments.contains_key(key));

        for (key, assigned) in assignments {
            if let Some((assignment, _)) = self.fetchers.get(&key) {
                assignment.send_if_modified(|current| {
                    std::mem::replace(current, assigned.clone()) != assigned
                });
                continue;
            }

            let (assignment, receiver) = watch::channel(assigned);
            let fetcher = Fetcher::new(
                self.context.clone(),
                self.mirror.clone(),
                self.config.clone(),
                key.0.clone(),
            );
            self.fetchers
                .insert(key, (assignment, Task::spawn("mirror fetcher", fetcher.run(receiver))));
        }
    }
}

/// Compares the source's topic with the one that the partition mirrors. Fails if the metadata does not say.
fn identify(
    partition: &LedPartition,
    topic: Option<&TopicMetadata>,
) -> Result<SourceTopic, String> {
    let topic = topic.ok_or("the source's metadata omits the topic")?;
    let expected = partition.topic.link.source_topic.0;
    let has_ids = !expected.is_zero() && !topic.id.is_zero();

    match &topic.error {
        Some(error) if error.code == ErrorCode::UnknownTopicOrPartition => Ok(SourceTopic::Missing),
        Some(error) => Err(error_text(error)),
        None if has_ids && topic.id != expected => Ok(SourceTopic::Recreated),
        None if topic.partition(partition.index()).is_none() => Ok(SourceTopic::Missing),
        None if has_ids => Ok(SourceTopic::Same),
        None => Ok(SourceTopic::Unidentified),
    }
}
