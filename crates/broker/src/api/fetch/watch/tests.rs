//! Delayed fetches on an in-process node: how many partitions they read, and that they find the same as a read of all.

use std::cell::Cell;
use std::pin::{Pin, pin};
use std::task::{Context, Waker};
use std::time::Duration;

use ottla_client::{Admin, Client, ClientOptions, HostPort, NewTopic};
use ottla_config::{Input, NoLookup, load};
use ottla_log::{Admission, AppendOrigin};
use ottla_partitions::CoordinatorBatch;
use ottla_protocol::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::{ApiKey, FetchRequest, FetchResponse};
use ottla_record::{BatchBuilder, Compression, TransactionMarker};
use ottla_replica::{Assignment, Replication};
use ottla_testkit::{Random, ReplayHint, TempDir, case_count, seed};
use ottla_types::{
    ErrorCode, LeaderEpoch, MonoTime, NodeId, PartitionEpoch, ProducerEpoch, ProducerId, Sequence,
};

use super::super::{handle, parse_targets};
use super::*;
use crate::authorization::testing::request_context;
use crate::fetch_session::FetchContext;
use crate::request::Reply;
use crate::{Node, StartOptions};

thread_local! {
    /// The number of partition reads on this thread.
    pub(in crate::api::fetch) static READS: Cell<usize> = const { Cell::new(0) };
}

const TIMEOUT: Duration = Duration::from_secs(60);
const TOPIC: &str = "watched";

struct TestBroker {
    node: Node,
    admin: Admin,
    partitions: Vec<Arc<Partition>>,
    _dir: TempDir,
}

impl TestBroker {
    async fn start(partitions: u32) -> Self {
        let dir = TempDir::new("fetch-watch").unwrap();
        let overrides = [
            ("node.id", "0"),
            ("listeners", "PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0"),
            ("log.dirs", &dir.path().display().to_string()),
            ("ottla.http.listener", "127.0.0.1:0"),
            ("ottla.durability", "os"),
        ];
        let overrides = overrides.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let mut options =
            StartOptions::new(load(&Input { overrides, ..Input::default() }, &NoLookup).unwrap());
        options.format = true;
        let node = Node::start(options).await.unwrap();
        tokio::time::timeout(TIMEOUT, node.ready()).await.unwrap();
        let address = node.bootstrap_addresses()[0];
        let address = HostPort::new(address.ip().to_string(), address.port());
        let admin = Admin::new(Client::new(ClientOptions::new(vec![address])));
        let topic =
            NewTopic { name: TOPIC.into(), partitions: Some(partitions), ..NewTopic::default() };
        admin.create_topics(&[topic], false).await.unwrap().pop().unwrap().unwrap();
        let visible =
            async { while admin.client().refreshed_topic(TOPIC, false).await.is_err() {} };
        tokio::time::timeout(TIMEOUT, visible).await.unwrap();
        Self { partitions: node.parts().replicas.partitions.all(), node, admin, _dir: dir }
    }

    /// A request for the end of every partition, which waits for longer than any test.
    fn request(&self) -> FetchRequest {
        let partitions = self.partitions.iter().zip(0..).map(|(it, partition)| FetchPartition {
            partition,
            fetch_offset: it.high_watermark().to_wire(),
            partition_max_bytes: 1 << 20,
            ..Default::default()
        });
        let topic = FetchTopic {
            topic: TOPIC.into(),
            partitions: partitions.collect(),
            ..Default::default()
        };
        let max_wait_ms = i32::MAX;
        let topics = [topic].into();
        FetchRequest { max_wait_ms, min_bytes: 1, session_epoch: -1, topics, ..Default::default() }
    }

    /// Starts a fetch and checks that it waits.
    fn delayed_fetch(
        &self,
        request: FetchRequest,
    ) -> Pin<Box<impl Future<Output = FetchResponse> + use<>>> {
        let ctx = request_context(ApiKey::Fetch, 12, None);
        let Reply::Later(reply) = handle(self.node.parts(), &ctx, request) else {
            panic!("the fetch did not wait")
        };
        let mut response = Box::pin(async move {
            let Ok(Reply::Now(response)) = tokio::time::timeout(TIMEOUT, reply).await else {
                panic!("the fetch was not woken")
            };
            response
        });
        assert!(!is_ready(response.as_mut()));
        response
    }

    /// Appends a batch of 169 bytes, in a transaction if there is a `producer`.
    fn append(&self, partition: usize, producer: Option<ProducerId>) {
        let mut batch = BatchBuilder::new(Compression::None);
        if let Some(id) = producer {
            batch = batch.producer(id, ProducerEpoch(0), Sequence(0)).transactional();
        }
        batch.push_pair(self.node.parts().node.clock.wall().timestamp(), None, Some(&[7; 99]));
        self.write(partition, batch.build().unwrap(), AppendOrigin::Coordinator);
    }

    fn end_transaction(&self, partition: usize, producer: ProducerId, committed: bool) {
        let epoch = ProducerEpoch(0);
        let marker = TransactionMarker { producer, epoch, committed, coordinator_epoch: 0 };
        let records = marker.batch(self.node.parts().node.clock.wall().timestamp()).unwrap();
        self.write(partition, records, AppendOrigin::Marker { bumps_epochs: false });
    }

    fn write(&self, partition: usize, records: bytes::Bytes, origin: AppendOrigin) {
        let batch = CoordinatorBatch { records, origin, admission: Admission::Free };
        let now = self.node.parts().node.clock.wall();
        self.partitions[partition].append_from_coordinator(batch, now).unwrap();
    }

    /// Changes a random partition. Returns whether the change is of a kind that wakes fetches.
    fn change(&self, random: &mut Random, open: &mut [Option<ProducerId>]) -> bool {
        let index = random.index(self.partitions.len());
        let partition = &self.partitions[index];
        match random.below(12) {
            0 => assert!(partition.delete_records(-1).is_ok()),
            1 => {
                // Like retention: the log start offset advances, and fetches are notified but not woken.
                let end = partition.high_watermark();
                partition.with_log(|log| log.delete_records(end, end)).unwrap().unwrap();
                partition.set_replication(&unchanged_replication(), &[], MonoTime::ZERO);
                return false;
            }
            2 => partition.wake_readers(),
            3..=6 => match open[index].take() {
                Some(producer) => self.end_transaction(index, producer, random.once_in(2)),
                None => {
                    open[index] = Some(ProducerId(random.below(1 << 40)));
                    self.append(index, open[index]);
                }
            },
            _ => self.append(index, None),
        }
        true
    }

    fn random_fetch(&self, random: &mut Random) -> PendingFetch {
        let mut request = self.request();
        request.isolation_level = random.once_in(2).into();
        request.min_bytes = *random.choose(&[1, 400, 2000]);
        request.max_bytes = *random.choose(&[0, 400, 1 << 20]);
        for partition in &mut request.topics[0].partitions {
            partition.partition_max_bytes = *random.choose(&[0, 200, 1 << 20]);
            partition.fetch_offset -= i64::from(random.once_in(10));
        }
        random.shuffle(&mut request.topics[0].partitions);
        let context = FetchContext::Sessionless(parse_targets(&request, false).0);
        let parts = self.node.parts();
        let ctx = request_context(ApiKey::Fetch, 12, None);
        PendingFetch::new(parts, &ctx, &request, context, parts.node.clock.now())
    }
}

fn is_ready(future: Pin<&mut impl Future>) -> bool {
    future.poll(&mut Context::from_waker(Waker::noop())).is_ready()
}

/// The indexes of the partitions with records.
fn with_records(response: &FetchResponse) -> Vec<i32> {
    let partitions = response.responses[0].partitions.iter();
    let filled = partitions.filter(|it| it.records.as_ref().is_some_and(|it| !it.is_empty()));
    filled.map(|it| it.partition_index).collect()
}

/// The state that each partition already has.
fn unchanged_replication() -> Replication {
    let node = NodeId(0);
    let assignment = Assignment {
        leader_epoch: LeaderEpoch(0),
        partition_epoch: PartitionEpoch(0),
        replicas: vec![node],
        isr: vec![node],
        recovering: false,
    };
    Replication { own: node, leader: Some(node), assignment }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wake_up_reads_only_changed_partitions() {
    let broker = TestBroker::start(100).await;
    let response = broker.delayed_fetch(broker.request());
    assert_eq!(READS.take(), 100, "one read of each partition before the wait");
    broker.append(40, None);
    let response = response.await;
    assert_eq!((READS.take(), with_records(&response)), (1, vec![40]));
    assert_eq!(response.responses[0].partitions.len(), 100);

    let mut response = broker.delayed_fetch(FetchRequest { min_bytes: 400, ..broker.request() });
    READS.take();
    for _ in 0..2 {
        broker.append(70, None);
        assert!(!is_ready(response.as_mut()));
        assert_eq!(READS.take(), 1);
        assert_eq!(broker.partitions[70].stats().waiting_fetch, 1);
    }
    broker.append(5, None);
    assert_eq!((with_records(&response.await), READS.take()), (vec![5, 70], 2));

    // This consumer is not at the end when its request arrives.
    let request = FetchRequest { min_bytes: 200, ..broker.request() };
    broker.append(9, None);
    let response = broker.delayed_fetch(request);
    READS.take();
    broker.append(8, None);
    assert_eq!((with_records(&response.await), READS.take()), (vec![8, 9], 2));

    let response = broker.delayed_fetch(broker.request());
    broker.admin.delete_topics(&[TOPIC]).await.unwrap().pop().unwrap().unwrap();
    let errors = response.await.responses.remove(0).partitions;
    assert!(errors.iter().any(|it| it.error_code != ErrorCode::None.code()));
    broker.node.shutdown(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_completes_a_delayed_fetch() {
    let broker = TestBroker::start(2).await;
    let response = broker.delayed_fetch(broker.request());
    broker.node.parts().wake_fetches_for_shutdown();
    assert_eq!(response.await.responses[0].partitions.len(), 2);
    broker.node.shutdown(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_and_wake_ups_match_a_read_of_all_partitions() {
    let seed = seed(1);
    let cases = case_count(300);
    let _replay = ReplayHint::new(format!(
        "OTTLA_SEED={seed} OTTLA_CASES={cases} cargo test -p ottla-broker --lib fetch::watch"
    ));
    let broker = TestBroker::start(6).await;
    let mut random = Random::new(seed);
    let mut open_transactions = [None; 6];
    let describe = |read: &ReadResult| {
        let outcomes = read.outcomes.iter().map(|(key, outcome)| {
            let without_records = |it: ReadOutcome| {
                let mut rest = it.clone();
                rest.records = Default::default();
                (it.bytes(), rest)
            };
            format!("{key:?} {:?}", outcome.clone().map(without_records))
        });
        (read.bytes, read.full, read.urgent, outcomes.collect::<Vec<_>>())
    };
    for _ in 0..cases {
        let fetch = broker.random_fetch(&mut random);
        let mut watch = PartitionWatch::new(&fetch);
        let mut last = describe(&fetch.read(false));
        watch.read_active(&fetch, false);
        for _ in 0..8 {
            let mut wakes = true;
            for _ in 0..=random.below(2) {
                wakes &= broker.change(&mut random, &mut open_transactions);
            }
            let all = fetch.read(false);
            let was_woken = is_ready(pin!(watch.wait_for_change()));
            let expected = describe(&all);
            assert!(was_woken || !wakes || expected == last, "missed a wake-up");
            let active = watch.read_active(&fetch, false);
            assert_eq!(describe(&watch.clone().add_idle(&fetch, active)), expected);
            // A fetch with an error responds at once, so it need not stay registered.
            if all.urgent {
                break;
            }
            last = expected;
        }
    }
    broker.node.shutdown(TIMEOUT).await;
}
