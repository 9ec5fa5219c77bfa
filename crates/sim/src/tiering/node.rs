//! One broker: its disk, its replica, and the plans and jobs of tiered storage.

use std::path::Path;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_log::storage::{CrashMode, SimStorage};
use ottla_log::{LocalRetention, LogConfig, OpenInfo, PartitionLog, Storage as _, UnrecoveredLog};
use ottla_replica::{Durability, IsrRules, Replica, Settings};
use ottla_testkit::Random;
use ottla_tier::{
    CacheLimits, Layout, PartitionSegments, Planner, RemoteReader, RemoteSegment, ReplicaView,
    TopicIdPartition, copy_segment, delete_segments,
};
use ottla_types::{MonoTime, NodeId, Offset, TopicId, TopicPartition, Uuid};

use super::remote::{Client, Remote};
use super::{SESSION_TIMEOUT, World};

const CACHE_BYTES: usize = 12_000;

type Job = Pin<Box<dyn Future<Output = ()>>>;

pub(super) fn partition() -> TopicIdPartition {
    TopicIdPartition::new(
        TopicId(Uuid([7; 16])),
        TopicPartition::parse("t-0").expect("a valid name"),
    )
}

pub(super) struct Node {
    pub(super) id: NodeId,
    storage: Arc<SimStorage>,
    /// `None` while the broker is down.
    pub(super) replica: Option<Replica<SimStorage>>,
    /// The checkpointed log start offset; `None` before the log is created.
    pub(super) checkpoint: Option<Offset>,
    /// The highest log start offset that the replica has had.
    pub(super) highest_start: Offset,
    /// Until then, the broker reaches the store and the metadata topic, but neither the controller nor its leader.
    pub(super) isolated_until: MonoTime,
    /// When the broker last had the controller's current state.
    pub(super) metadata_at: MonoTime,
    pub(super) client: Client,
    pub(super) reader: Rc<RemoteReader>,
    /// The next offset of a consumer.
    pub(super) read_offset: Offset,
    planner: Planner,
    copy: Option<Job>,
    deletion: Option<Job>,
    downloads: Vec<Job>,
}

impl Node {
    pub(super) fn new(index: usize, layout: &Layout, remote: &Rc<Remote>) -> Self {
        let (id, mut limits) =
            (NodeId(u32::try_from(index).expect("few nodes")), CacheLimits::default());
        (limits.bytes, limits.downloads) = (CACHE_BYTES, 8);
        Self {
            id,
            storage: Arc::new(SimStorage::new()),
            replica: None,
            checkpoint: None,
            highest_start: Offset::ZERO,
            isolated_until: MonoTime::ZERO,
            metadata_at: MonoTime::ZERO,
            client: Client::new(remote, id),
            reader: Rc::new(RemoteReader::new(layout.clone(), limits)),
            read_offset: Offset::ZERO,
            planner: Planner::default(),
            copy: None,
            deletion: None,
            downloads: Vec::new(),
        }
    }

    pub(super) fn segments(&self) -> Arc<PartitionSegments> {
        self.client.consumed.borrow().0.segments(partition().id())
    }

    pub(super) fn consume(&self) {
        self.client.consume_to(usize::MAX);
    }

    pub(super) fn write_checkpoint(&mut self) {
        if let Some(replica) = self.replica.as_ref().filter(|it| !it.log().is_failed()) {
            self.checkpoint = Some(replica.log().requested_log_start_offset());
        }
    }

    pub(super) fn lose_power_soon(&self, random: &mut Random) {
        if self.replica.is_some() {
            self.storage
                .lose_power_at_step(self.storage.crash_point_count() + 1 + random.index(25));
        }
    }

    pub(super) fn cancel_jobs(&mut self) {
        (self.copy, self.deletion) = (None, None);
    }

    pub(super) fn start_deletion(&mut self, segments: Vec<RemoteSegment>, layout: &Rc<Layout>) {
        let (client, layout) = (self.client.clone(), layout.clone());
        self.deletion = Some(Box::pin(async move {
            // A later plan retries.
            drop(delete_segments(&segments, &partition(), &layout, &client, &client).await);
        }));
    }
}

impl World {
    pub(super) fn start_node(&mut self, index: usize) -> Result<()> {
        let node = &mut self.nodes[index];
        if node.replica.is_some() {
            return Ok(());
        }
        // Replicas roll at different offsets.
        let segment_bytes = 400 + self.random.below(500);
        let config = Arc::new(LogConfig {
            segment_bytes,
            index_interval_bytes: 100,
            ..LogConfig::default()
        });
        let TopicIdPartition { topic_id, name, .. } = partition();
        let (storage, dir, now) = (node.storage.clone(), Path::new("/data"), self.now.wall);
        let mut log = match node.checkpoint {
            None => {
                storage.create_dir(dir)?;
                storage.sync_dir(Path::new("/"))?;
                PartitionLog::create(storage, dir, name, Some(topic_id), Offset::ZERO, config, now)?
            }
            Some(log_start) => {
                let (dir, topic_id, recovery_point) =
                    (dir.join(name.to_string()), Some(topic_id), Offset::ZERO);
                let info = OpenInfo {
                    partition: name,
                    topic_id,
                    clean: false,
                    recovery_point,
                    log_start,
                    config,
                    accept_damage: true,
                    now,
                };
                UnrecoveredLog::open(storage, dir, info)?
                    .tiered(true)
                    .after_power_loss()
                    .recover()?
                    .0
            }
        };
        let mut retention = LocalRetention::default();
        retention.bytes = Some(self.local_bytes);
        log.set_tiering(Some(retention));
        log.flush()?;
        node.checkpoint.get_or_insert_default();
        node.metadata_at = self.now.mono;
        node.consume();
        let replication = self.controller.on_start(node.id);
        if replication.leader == Some(node.id) {
            self.history.start_epoch(replication.assignment.leader_epoch, &log);
        }
        let rules = IsrRules { min_isr: 1, lag_max: Duration::from_secs(6) };
        let settings = Settings { rules, durability: Durability::Fsync, flush_messages: None };
        node.replica = Some(Replica::new(log, &replication, settings, None, self.now.mono));
        self.check_log_state(index)?;
        self.check_coverage(index, "invariant 1")
    }

    pub(super) fn crash_node(&mut self, index: usize) {
        let (node, seed) = (&mut self.nodes[index], self.random.next_u64());
        if node.replica.is_none() {
            return;
        }
        let modes = [
            CrashMode::Nothing,
            CrashMode::Everything,
            CrashMode::Prefix(seed),
            CrashMode::Blocks { seed, size: 512 },
        ];
        let storage = Arc::new(node.storage.crash(*self.random.choose(&modes)));
        let Node { checkpoint, highest_start, isolated_until, id, .. } = *node;
        *node = Node {
            storage,
            checkpoint,
            highest_start,
            isolated_until,
            ..Node::new(index, &self.layout, &self.remote)
        };
        self.controller.on_crash(id);
    }

    fn is_fenced(&self, index: usize) -> bool {
        SESSION_TIMEOUT < self.now.mono.since(self.nodes[index].metadata_at)
    }

    pub(super) fn plan(&mut self, index: usize) -> Result<()> {
        let node = &mut self.nodes[index];
        let segments = node.segments();
        let Some(replica) = &mut node.replica else { return Ok(()) };
        let view = ReplicaView::of(replica);
        let plan = node.planner.plan(&view, &segments, &self.policy, self.now);
        if plan.apply(replica)? {
            self.check_expiration(index, view.log.log_start)?;
        }
        if self.is_fenced(index) {
            return Ok(());
        }
        if self.nodes[index].deletion.is_none() && !plan.delete.is_empty() {
            self.check_deletions(index, &plan.delete)?;
            self.nodes[index].start_deletion(plan.delete.clone(), &self.layout);
        }
        let node = &mut self.nodes[index];
        let Some(replica) = node.replica.as_mut().filter(|_| node.copy.is_none()) else {
            return Ok(());
        };
        match plan.prepare_copy(replica) {
            Ok(None) => {}
            Ok(Some(job)) => {
                let id = Uuid::from_parts(self.random.next_u64(), self.random.next_u64());
                let (client, layout) = (node.client.clone(), self.layout.clone());
                node.copy = Some(Box::pin(async move {
                    // A later plan retries.
                    drop(copy_segment(job, (&partition(), id), &layout, &client, &client).await);
                }));
                self.check_copy(index, plan.copy)?;
            }
            Err(_) => self.crash_node(index),
        }
        Ok(())
    }

    pub(super) fn apply_local_retention(&mut self, index: usize) -> Result<()> {
        while let Some(replica) = &mut self.nodes[index].replica {
            let (high_watermark, start) =
                (replica.high_watermark(), replica.log().log_start_offset());
            match replica.log_mut().delete_local_segment(self.now.wall, high_watermark) {
                Ok(None) => break,
                Ok(Some(files)) => {
                    ensure!(
                        replica.log().log_start_offset() == start,
                        "invariant 11: uncopied records were dropped"
                    );
                    self.counts.local_deletions += 1;
                    self.check_coverage(index, "invariant 2")?;
                    // A failure is a power loss, which the next write notices.
                    drop(files.remove());
                }
                Err(_) => self.crash_node(index),
            }
        }
        Ok(())
    }

    pub(super) fn run_jobs(&mut self) -> Result<()> {
        let is_running =
            |job: &mut Job| job.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending();
        for index in 0..self.nodes.len() {
            if self.is_fenced(index) {
                self.nodes[index].cancel_jobs();
            }
            let node = &mut self.nodes[index];
            for download in node.reader.take_downloads() {
                let (client, reader, now) =
                    (node.client.clone(), node.reader.clone(), self.now.mono);
                node.downloads.push(Box::pin(async move {
                    drop(reader.complete(download.run(&client).await, now))
                }));
            }
            node.downloads.retain_mut(is_running);
            node.copy.take_if(|job| !is_running(job));
            node.deletion.take_if(|job| !is_running(job));
            node.reader.expire(self.now.mono);
            ensure!(node.reader.stats().bytes <= CACHE_BYTES, "the cache exceeds its limit");
            let start = node.replica.as_ref().map(|replica| replica.log().log_start_offset());
            node.highest_start = node.highest_start.max(start.unwrap_or_default());
        }
        Ok(())
    }

    /// Invariant 10, for a deleted topic.
    pub(super) fn delete_topic(&mut self) -> Result<()> {
        self.nodes.iter_mut().for_each(|node| node.replica = None);
        let mut planner = Planner::default();
        for _ in 0..100 {
            self.now.mono = self.now.mono.after(Duration::from_secs(1));
            self.remote.set_time(self.now);
            let node = &mut self.nodes[0];
            node.metadata_at = self.now.mono;
            node.consume();
            let plan =
                planner.plan_for_deleted_topic(&node.segments(), &self.policy, self.now.mono);
            if node.deletion.is_none() && !plan.delete.is_empty() {
                node.start_deletion(plan.delete, &self.layout);
            }
            self.run_jobs()?;
            self.remote.serve(&mut self.random, false)?;
        }
        let left = self.remote.0.borrow().objects.len();
        ensure!(
            left == 0 && self.nodes[0].segments().is_empty(),
            "invariant 10: a deleted topic has left {left} objects"
        );
        Ok(())
    }
}
