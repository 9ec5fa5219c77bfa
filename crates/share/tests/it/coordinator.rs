//! The share coordinator on a log that commits immediately and limits the size of a batch.

use std::time::Duration;

use bytes::Bytes;
use ottla_coordinator::{Driver, Log, Output, Record, Writer, replay};
use ottla_record::Compression;
use ottla_share::{
    DeliveryState, PersistedState, ShardConfig, ShareError, ShareKey, ShareShard, StateBatch,
    StateEpoch, StateRequest, Update,
};
use ottla_types::{
    AppendFailure, LeaderEpoch, MonoTime, Now, Offset, PartitionIndex, TopicId, WallTime,
};

#[derive(Default)]
struct LimitedLog {
    batches: Vec<Bytes>,
    end: Offset,
    batch_bytes_max: usize,
    rejected: usize,
}

impl Log for LimitedLog {
    fn append(
        &mut self,
        now: Now,
        writer: Writer,
        records: &[Record],
    ) -> Result<Offset, AppendFailure> {
        let mut batch =
            writer.batch(records, Compression::None, now.wall.timestamp()).unwrap().to_vec();
        if self.batch_bytes_max < batch.len() {
            self.rejected += 1;
            return Err(AppendFailure::TooLarge);
        }
        batch[..8].copy_from_slice(&self.end.to_wire().to_be_bytes());
        self.batches.push(batch.into());
        self.end = self.end.plus(records.len() as u64);
        Ok(self.end)
    }

    fn high_watermark(&self) -> Offset {
        self.end
    }
}

type Response = Result<PersistedState, ShareError>;

struct Fixture {
    log: LimitedLog,
    driver: Driver<ShareShard, ()>,
    now: Now,
}

fn shard() -> ShareShard {
    let mut config = ShardConfig::default();
    config.updates_per_snapshot = 1;
    ShareShard::new(config)
}

impl Fixture {
    /// A coordinator with one initialized share-partition.
    fn new(batch_bytes_max: usize) -> Self {
        let mut fixture = Self {
            log: LimitedLog { batch_bytes_max, ..LimitedLog::default() },
            driver: Driver::new(shard(), LeaderEpoch::default()),
            now: Now { mono: MonoTime::ZERO, wall: WallTime::from_millis(1) },
        };
        fixture.reload();
        fixture.call(&StateRequest::Initialize(Some(StateEpoch(1)), Some(Offset(0)))).unwrap();
        fixture
    }

    fn reload(&mut self) {
        let mut machine = shard();
        for batch in &self.log.batches {
            replay(&mut machine, Offset::ZERO, batch.clone()).unwrap();
        }
        self.driver = Driver::new(shard(), LeaderEpoch::default());
        self.driver.on_replayed(machine, self.log.end);
        self.drive();
    }

    fn drive(&mut self) -> Option<Response> {
        let mut last = None;
        while let Some(output) = self.driver.poll(self.now, &mut self.log) {
            if let Output::Reply { response, .. } = output {
                last = Some(response);
            }
        }
        last
    }

    /// Sends a request, and retries it as a partition leader would.
    fn call(&mut self, request: &StateRequest) -> Response {
        let key =
            ShareKey { group: "g".into(), topic: TopicId::default(), partition: PartitionIndex(0) };
        for _ in 0..10 {
            self.driver.handle(self.now, (key.clone(), request.clone()), ());
            match self.drive().unwrap() {
                Err(ShareError::Unavailable) => {}
                response => return response,
            }
        }
        Err(ShareError::Unavailable)
    }

    fn write(&mut self, start: u64, batches: &[StateBatch]) -> Result<(), ShareError> {
        let update =
            Update { start: Some(Offset(start)), complete: None, batches: batches.to_vec() };
        self.call(&StateRequest::Write(None, None, update)).map(drop)
    }
}

/// State batches that cannot be merged: every second record is acknowledged.
fn alternating_batches(count: u64) -> Vec<StateBatch> {
    let states = [DeliveryState::Available, DeliveryState::Acknowledged].into_iter().cycle();
    let batch = |(at, state): (u64, DeliveryState)| StateBatch {
        offsets: Offset(at)..Offset(at + 1),
        state,
        deliveries: 1,
    };
    (0..count).zip(states).map(batch).collect()
}

#[test]
fn state_larger_than_the_batch_size_limit_is_stored() {
    // The coordinator halves its appends five times to get from 512 KiB to below 20,000 bytes.
    for (batch_bytes_max, count, rejected) in [(1 << 20, 70_000, 0), (20_000, 5_000, 5)] {
        let (mut fixture, batches) = (Fixture::new(batch_bytes_max), alternating_batches(count));
        assert_eq!(fixture.write(0, &batches), Ok(()));
        assert_eq!(fixture.write(0, &[]), Ok(()), "the snapshot that is due should be postponed");
        let time = Duration::from_secs(600);
        fixture.now = Now { mono: fixture.now.mono.after(time), wall: fixture.now.wall.plus(time) };
        fixture.driver.handle_timeout(fixture.now);
        fixture.drive();
        assert_eq!(fixture.log.rejected, rejected);
        fixture.reload();
        let stored = fixture.call(&StateRequest::Read(None)).unwrap();
        assert!(stored.records.batches == batches, "the reloaded state differs");

        // Once the state has shrunk, the snapshot is written, and it makes all earlier records redundant.
        assert_eq!(fixture.write(count - 2, &[]), Ok(()));
        fixture.log.batches = Vec::from_iter(fixture.log.batches.pop());
        fixture.reload();
        assert_eq!(fixture.call(&StateRequest::Read(None)).unwrap().records.batches.len(), 2);
    }
}

#[test]
fn undecodable_records_are_counted() {
    let mut fixture = Fixture::new(1 << 20);
    let record = |key: &'static [u8]| Record {
        key: Bytes::from_static(key),
        value: Some(Bytes::from_static(&[0])),
    };
    // A truncated key, a truncated snapshot, and an unknown record type.
    let records = [record(&[0]), record(&[0, 0]), record(&[0, 99])];
    fixture.log.append(fixture.now, Writer::Coordinator, &records).unwrap();
    fixture.reload();
    let skipped = fixture.driver.machine().skipped_records();
    assert_eq!((skipped.count(), skipped.first_undecodable()), (3, Some(Offset(1))));
    assert_eq!(fixture.call(&StateRequest::Read(None)).unwrap().records.start, Some(Offset(0)));
}
