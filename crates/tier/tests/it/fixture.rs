//! A sole replica of a tiered partition, with a store and a metadata topic that respond immediately.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use ottla_log::storage::SimStorage;
use ottla_log::{
    Admission, AppendOrigin, LocalRetention, LogConfig, OpenInfo, PartitionLog, Storage as _,
    UnrecoveredLog,
};
use ottla_record::{BatchBuilder, Compression, TransactionMarker};
use ottla_replica::{Assignment, Durability, IsrRules, Replica, Replication, Settings};
use ottla_tier::*;
use ottla_types::*;

pub(crate) const START: WallTime = WallTime::from_millis(1_700_000_000_000);

#[derive(Clone, Default)]
pub(crate) struct Remote {
    pub(crate) objects: Rc<RefCell<BTreeMap<String, Bytes>>>,
    pub(crate) last_commit: Rc<RefCell<Vec<Event>>>,
    pub(crate) catalog: Rc<RefCell<Catalog>>,
    pub(crate) is_down: Rc<Cell<bool>>,
}

pub(crate) struct MemoryUpload(Remote, String, Vec<u8>);

impl Remote {
    fn check(&self) -> Result<(), StoreError> {
        if self.is_down.get() { Err(StoreError::Failed("down".to_owned())) } else { Ok(()) }
    }
}

impl ObjectStore for Remote {
    type Upload = MemoryUpload;

    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        self.check()?;
        let object = self
            .objects
            .borrow()
            .get(key)
            .cloned()
            .ok_or_else(|| StoreError::NotFound(key.to_owned()))?;
        let at = |position| usize::try_from(position).unwrap();
        Ok(range
            .map_or_else(|| object.clone(), |range| object.slice(at(range.start)..at(range.end))))
    }

    fn start_upload(&self, key: &str) -> MemoryUpload {
        MemoryUpload(self.clone(), key.to_owned(), Vec::new())
    }

    async fn delete(&self, keys: Vec<String>) -> Result<(), StoreError> {
        self.check().map(|()| self.objects.borrow_mut().retain(|key, _| !keys.contains(key)))
    }
}

impl Upload for MemoryUpload {
    async fn write(&mut self, bytes: Bytes) -> Result<(), StoreError> {
        self.2.extend_from_slice(&bytes);
        Ok(())
    }

    async fn finish(self) -> Result<(), StoreError> {
        self.0.check().map(|()| drop(self.0.objects.borrow_mut().insert(self.1, self.2.into())))
    }
}

impl MetadataLog for Remote {
    async fn commit(
        &self,
        partition: &TopicIdPartition,
        events: &[Event],
    ) -> Result<(), StoreError> {
        self.last_commit.replace(events.to_vec());
        events
            .iter()
            .for_each(|event| _ = self.catalog.borrow_mut().apply(partition, event.clone()));
        Ok(())
    }

    fn state(&self, partition: &TopicIdPartition, id: Uuid) -> Option<SegmentState> {
        self.catalog.borrow().segments(partition.id()).get(id).map(|segment| segment.state)
    }

    fn author(&self) -> (NodeId, WallTime) {
        (NodeId(1), START)
    }
}

pub(crate) fn partition() -> TopicIdPartition {
    TopicIdPartition::new(TopicId(Uuid([7; 16])), TopicPartition::parse("t-0").unwrap())
}

pub(crate) fn lead(mut log: PartitionLog<SimStorage>, epoch: u32) -> Replica<SimStorage> {
    let mut retention = LocalRetention::default();
    retention.bytes = Some(0);
    log.set_tiering(Some(retention));
    log.flush().unwrap();
    let (own, nodes) = (NodeId(1), vec![NodeId(1)]);
    let (leader_epoch, partition_epoch) = (LeaderEpoch(epoch), PartitionEpoch(epoch));
    let assignment = Assignment {
        leader_epoch,
        partition_epoch,
        replicas: nodes.clone(),
        isr: nodes,
        recovering: false,
    };
    let rules = IsrRules { min_isr: 1, lag_max: Duration::from_secs(30) };
    let settings = Settings { rules, durability: Durability::Os, flush_messages: None };
    Replica::new(
        log,
        &Replication { own, leader: Some(own), assignment },
        settings,
        None,
        MonoTime::ZERO,
    )
}

pub(crate) fn recover(storage: &Arc<SimStorage>) -> PartitionLog<SimStorage> {
    try_recover(storage).unwrap()
}

pub(crate) fn try_recover(
    storage: &Arc<SimStorage>,
) -> Result<PartitionLog<SimStorage>, ottla_log::OpenError> {
    let TopicIdPartition { topic_id, name, .. } = partition();
    let (recovery_point, log_start, config) = (Offset::ZERO, Offset::ZERO, Arc::default());
    let info = OpenInfo {
        partition: name,
        topic_id: Some(topic_id),
        clean: false,
        recovery_point,
        log_start,
        config,
        accept_damage: false,
        now: START,
    };
    UnrecoveredLog::open(storage.clone(), "/data/t-0".into(), info)
        .unwrap()
        .tiered(true)
        .recover()
        .map(|(log, _)| log)
}

pub(crate) struct Fixture {
    pub(crate) storage: Arc<SimStorage>,
    pub(crate) replica: Replica<SimStorage>,
    pub(crate) remote: Remote,
    pub(crate) layout: Layout,
    pub(crate) policy: Policy,
    pub(crate) now: Now,
    planner: Planner,
    pub(crate) copies: u64,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let (storage, TopicIdPartition { topic_id, name, .. }) =
            (Arc::new(SimStorage::new()), partition());
        storage.create_dir(Path::new("/data")).unwrap();
        storage.sync_dir(Path::new("/")).unwrap();
        let config = Arc::new(LogConfig::default());
        let log = PartitionLog::create(
            storage.clone(),
            Path::new("/data"),
            name,
            Some(topic_id),
            Offset::ZERO,
            config,
            START,
        );
        let mut policy = Policy::default();
        policy.mode = Mode::Enabled;
        let (replica, now) = (lead(log.unwrap(), 0), Now { mono: MonoTime::ZERO, wall: START });
        Self {
            storage,
            replica,
            remote: Remote::default(),
            layout: Layout::default(),
            policy,
            now,
            planner: Planner::default(),
            copies: 0,
        }
    }

    /// Recovers the log, without a checkpoint, and leads it in a new epoch.
    pub(crate) fn restart(&mut self, storage: SimStorage) {
        self.storage = Arc::new(storage);
        self.replica = lead(recover(&self.storage), self.replica.role().epoch().0 + 1);
    }

    pub(crate) fn log(&mut self) -> &mut PartitionLog<SimStorage> {
        self.replica.log_mut()
    }

    pub(crate) fn advance(&mut self, duration: Duration) {
        self.now = Now { mono: self.now.mono.after(duration), wall: self.now.wall.plus(duration) };
    }

    fn append_batch(&mut self, records: Bytes, origin: AppendOrigin) {
        let prepared = self.replica.log().config().prepare(records, origin, self.now.wall).unwrap();
        let (results, _) = self
            .replica
            .append(&[prepared.with_admission(Admission::Free)], self.now.wall)
            .unwrap();
        assert!(results[0].is_ok(), "{results:?}");
        self.advance(Duration::from_millis(1));
    }

    /// Appends one record, in a transaction if there is a producer.
    pub(crate) fn append(&mut self, producer: Option<u64>, len: usize) {
        let mut batch = BatchBuilder::new(Compression::None);
        if let Some(id) = producer.map(ProducerId) {
            let last = self
                .log()
                .describe_producers()
                .iter()
                .find(|it| it.producer_id == id)
                .and_then(|it| it.last_sequence);
            batch = batch
                .producer(id, ProducerEpoch(0), last.map_or(Sequence::ZERO, |last| last.plus(1)))
                .transactional();
        }
        batch.push_pair(self.now.wall.timestamp(), None, Some(&vec![b'x'; len]));
        self.append_batch(batch.build().unwrap(), AppendOrigin::Client);
    }

    pub(crate) fn end_transaction(&mut self, producer: u64, committed: bool) {
        let marker = TransactionMarker {
            producer: ProducerId(producer),
            epoch: ProducerEpoch(0),
            committed,
            coordinator_epoch: 0,
        };
        self.append_batch(
            marker.batch(self.now.wall.timestamp()).unwrap(),
            AppendOrigin::Marker { bumps_epochs: false },
        );
    }

    pub(crate) fn roll(&mut self) {
        self.replica.log_mut().roll(self.now.wall).unwrap();
    }

    /// Appends closed segments of `records` records with `len` bytes each.
    pub(crate) fn append_segments(&mut self, count: usize, records: usize, len: usize) {
        for _ in 0..count {
            (0..records).for_each(|_| self.append(None, len));
            self.roll();
        }
    }

    pub(crate) fn segments(&self) -> Arc<PartitionSegments> {
        self.remote.catalog.borrow().segments(partition().id())
    }

    /// Makes a plan and applies it to the replica.
    pub(crate) fn plan(&mut self) -> Plan {
        let (view, segments) = (ReplicaView::of(&mut self.replica), self.segments());
        let plan = self.planner.plan(&view, &segments, &self.policy, self.now);
        plan.apply(&mut self.replica).unwrap();
        plan
    }

    pub(crate) fn copy(&mut self, plan: &Plan) -> Result<RemoteSegment, JobError> {
        let (job, remote) = (plan.prepare_copy(&mut self.replica).unwrap().unwrap(), &self.remote);
        self.copies += 1;
        let id = Uuid::from_parts(9, self.copies);
        copy_segment_before(
            job,
            plan.after_copy.as_ref(),
            (&partition(), id),
            &self.layout,
            remote,
            remote,
        )
        .now_or_never()
        .unwrap()
    }

    pub(crate) fn delete(&self, plan: &Plan) -> Result<(), JobError> {
        delete_segments(&plan.delete, &partition(), &self.layout, &self.remote, &self.remote)
            .now_or_never()
            .unwrap()
    }

    pub(crate) fn copy_all(&mut self) {
        while let plan @ Plan { copy: Some(_), .. } = self.plan() {
            self.copy(&plan).unwrap();
        }
    }

    pub(crate) fn apply_local_retention(&mut self) -> Result<(), ottla_log::LogError> {
        let (now, high_watermark) = (self.now.wall, self.replica.high_watermark());
        while let Some(files) = self.log().delete_local_segment(now, high_watermark)? {
            files.remove()?;
        }
        Ok(())
    }

    /// Copies all closed segments, and deletes them locally.
    pub(crate) fn tier(&mut self) {
        self.copy_all();
        self.apply_local_retention().unwrap();
    }

    /// Adds a finished segment that has no objects to the catalog, as if another leader had copied it.
    pub(crate) fn add_foreign(
        &mut self,
        offsets: Range<u64>,
        epochs: &[(u32, u64)],
        bytes: u32,
    ) -> RemoteSegment {
        self.copies += 1;
        let epochs: Vec<_> =
            epochs.iter().map(|(epoch, start)| (LeaderEpoch(*epoch), Offset(*start))).collect();
        let mut segment = RemoteSegment::new(
            Uuid::from_parts(8, self.copies),
            Offset(offsets.start)..Offset(offsets.end),
            &epochs,
        );
        (segment.bytes, segment.max_timestamp) = (bytes, self.now.wall.timestamp());
        let events = [
            Event::CopyStarted(segment.clone()),
            Event::update(&segment, SegmentState::CopyFinished),
        ];
        self.remote.commit(&partition(), &events).now_or_never().unwrap().unwrap();
        segment
    }
}

/// A reader, and the work that its downloads have taken.
pub(crate) struct Consumer {
    pub(crate) reader: RemoteReader,
    pub(crate) round_trips: usize,
    pub(crate) downloads: usize,
    pub(crate) downloaded_bytes: usize,
}

impl Consumer {
    pub(crate) fn new(cache_bytes: usize) -> Self {
        Self::with_layout(cache_bytes, Layout::default())
    }

    pub(crate) fn with_layout(cache_bytes: usize, layout: Layout) -> Self {
        let mut limits = CacheLimits::default();
        limits.bytes = cache_bytes;
        Self {
            reader: RemoteReader::new(layout, limits),
            round_trips: 0,
            downloads: 0,
            downloaded_bytes: 0,
        }
    }

    pub(crate) fn run_downloads(&mut self, fixture: &Fixture) {
        for download in self.reader.take_downloads() {
            let downloaded = download.run(&fixture.remote).now_or_never().unwrap();
            self.downloads += 1;
            self.downloaded_bytes += downloaded.outcome().unwrap_or(0);
            self.reader.complete(downloaded, fixture.now.mono);
        }
    }

    /// Repeats a read until it is ready. Downloads run only while it is pending.
    pub(crate) fn wait<T>(
        &mut self,
        fixture: &Fixture,
        read: impl Fn(&RemoteReader, RemoteLog<'_>) -> Poll<T>,
    ) -> T {
        let (view, segments) = (LogView::of(fixture.replica.log()), fixture.segments());
        for _ in 0..1000 {
            if let Poll::Ready(result) = read(&self.reader, RemoteLog::new(&view, &segments)) {
                return result;
            }
            self.round_trips += 1;
            self.run_downloads(fixture);
        }
        panic!("the read makes no progress");
    }

    /// Reads as a `read_committed` consumer.
    pub(crate) fn read(
        &mut self,
        fixture: &mut Fixture,
        offset: u64,
        max_bytes: usize,
    ) -> Result<RemoteRecords, ReadError> {
        let (mut request, local_start) =
            (ReadRequest::default(), fixture.log().local_log_start_offset());
        (request.offset, request.until) = (Offset(offset), fixture.replica.last_stable_offset());
        (request.max_bytes, request.at_least_one) = (max_bytes, true);
        request.aborted_locally =
            Some(fixture.log().aborted_between(Offset(offset), local_start).unwrap());
        self.wait(fixture, |reader, log| reader.read(log, &request, fixture.now.mono))
    }
}
