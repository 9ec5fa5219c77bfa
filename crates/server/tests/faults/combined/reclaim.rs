//! Fills a disk with a topic, then frees the space through Kafka's APIs only, as docs/operate/full-disks.md describes.
//!
//! The topic only takes up space; the checker does not track its records.

use anyhow::{Context as _, Result, bail, ensure};
use ottla_client::{NewTopic, ResourceType};
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::Random;
use ottla_types::{ErrorCode, PartitionIndex};

use super::broker_client::{BrokerClient, assignments};
use super::checker::PartitionId;
use super::context::{Context, now};
use super::schedule::{FullDiskRemedy, FullDiskScenario};
use super::workload::admin::{TIER_METADATA_TOPIC, create_unless_exists, set_configs};
use super::workload::writer::Acks;

const TOPIC: &str = "bulk";

/// Size of the topic on the full disk. It must exceed twice the broker's disk reserve (at most 24 MiB here), because a
/// broker resumes writes only once that much is free.
pub(super) fn topic_bytes(context: &Context) -> usize {
    (80 << 20) / usize::from(context.plan.size_divisor())
}

/// The space that the ballast file leaves free, for producers to fill.
pub(super) const HEADROOM_BYTES: usize = 2 << 20;

const REQUEST_BYTES: usize = 900 << 10;

const CONFIG_CHANGES: u32 = 32;

/// The topic that fills a disk. `partitions` lists only its partitions on that disk.
#[derive(Clone, Debug)]
pub(super) struct BulkTopic {
    reclaim: FullDiskScenario,
    /// The disk to fill: preferably one to which the remedy must write, else the one that has the most partitions.
    pub(super) disk: usize,
    partitions: Vec<PartitionId>,
}

impl BulkTopic {
    /// Creates the topic if needed. Fails, for the caller to retry, until the broker has all its partition directories.
    pub(super) async fn create(context: &Context, reclaim: FullDiskScenario) -> Result<Self> {
        let others = context.plan.broker_ids().into_iter().filter(|it| *it != reclaim.broker);
        let followers = others.take(usize::from(reclaim.is_replicated));
        let replicas = Vec::from_iter(std::iter::once(reclaim.broker).chain(followers));
        let topic = NewTopic {
            name: TOPIC.to_owned(),
            assignment: vec![replicas; usize::try_from(reclaim.partitions)?],
            configs: vec![
                ("min.insync.replicas".to_owned(), "1".to_owned()),
                ("retention.ms".to_owned(), "-1".to_owned()),
            ],
            ..NewTopic::default()
        };
        create_unless_exists(context, topic).await?;
        let all =
            assignments(&BrokerClient::new(context, reclaim.broker).metadata().await?, &[TOPIC]);
        let on_disks = Vec::from_iter(context.log_dirs[&reclaim.broker].iter().map(|log_dir| {
            let is_here = |it: &PartitionId| log_dir.join(format!("{TOPIC}-{}", it.index)).is_dir();
            Vec::from_iter(all.iter().map(|it| it.partition).filter(is_here))
        }));
        let found: usize = on_disks.iter().map(Vec::len).sum();
        ensure!(
            found == usize::try_from(reclaim.partitions)?,
            "topic {TOPIC} has only {found} partition directories so far"
        );
        let best = on_disks.into_iter().enumerate().max_by_key(|(disk, it)| {
            (!it.is_empty() && is_written_by_remedy(context, reclaim, *disk), it.len())
        });
        let (disk, partitions) = best.context("no log directory")?;
        Ok(Self { reclaim, disk, partitions })
    }

    /// Writes until `written` reaches `goal`, or a write fails.
    pub(super) async fn write(
        &self,
        context: &Context,
        written: &mut usize,
        goal: usize,
    ) -> Result<()> {
        let mut client = BrokerClient::new(context, self.reclaim.broker);
        let value = context.payload(REQUEST_BYTES / self.partitions.len(), &mut Random::new(0));
        while *written < goal {
            let mut builder = BatchBuilder::new(Compression::None);
            builder.push_pair(now(), None, Some(&value));
            let batch = builder.build()?;
            let batches = Vec::from_iter(self.partitions.iter().map(|it| (*it, batch.clone())));
            let results = client.produce(Acks::All, &batches).await?;
            *written += value.len() * results.iter().filter(|result| result.is_ok()).count();
            if let Some(code) = results.into_iter().find_map(Result::err) {
                bail!("writing to {TOPIC}: {}", code.name());
            }
        }
        Ok(())
    }

    /// Requests removal of the topic's records. Safe to retry.
    pub(super) async fn apply_remedy(&self, context: &Context) -> Result<()> {
        let set = async |config| set_configs(context, ResourceType::Topic, TOPIC, &[config]).await;
        match self.reclaim.remedy {
            FullDiskRemedy::RetentionTime => set(("retention.ms", "1")).await,
            FullDiskRemedy::RetentionSize => set(("retention.bytes", "0")).await,
            FullDiskRemedy::Tiering => {
                let configs = [("remote.storage.enable", "true"), ("local.retention.ms", "1")];
                set_configs(context, ResourceType::Topic, TOPIC, &configs).await
            }
            FullDiskRemedy::TopicDeletion => delete_topic(context).await,
            FullDiskRemedy::DeleteRecords => {
                let everything = (0..self.reclaim.partitions).map(|it| (PartitionIndex(it), None));
                let results = context.admin().delete_records(TOPIC, &everything.collect()).await?;
                Ok(results.into_values().try_for_each(|result| result.map(drop))?)
            }
        }
    }
}

fn is_written_by_remedy(context: &Context, reclaim: FullDiskScenario, disk: usize) -> bool {
    if reclaim.remedy == FullDiskRemedy::Tiering {
        let log_dir = &context.log_dirs[&reclaim.broker][disk];
        return log_dir.join(format!("{TIER_METADATA_TOPIC}-0")).is_dir();
    }

    disk == 0 && !context.plan.has_metadata_dir
}

/// Changes a topic config often enough that the metadata log needs more disk blocks. Safe to retry.
pub(super) async fn change_configs(context: &Context) -> Result<()> {
    for change in 0..CONFIG_CHANGES {
        // A config value of about 2 KiB. It throttles nothing, because no throttle rate is set.
        let replicas = Vec::from_iter((0..300).map(|partition| format!("{partition}:{change}")));
        let config = ("follower.replication.throttled.replicas", &*replicas.join(","));
        set_configs(context, ResourceType::Topic, TOPIC, &[config]).await?;
    }
    Ok(())
}

/// Deletes the topic if it exists.
pub(super) async fn delete_topic(context: &Context) -> Result<()> {
    match context.admin().delete_topics(&[TOPIC]).await?.remove(0) {
        Err(rejected) if rejected.code != ErrorCode::UnknownTopicOrPartition => {
            Err(rejected.into())
        }
        _ => Ok(()),
    }
}
