//! Counts the locks and other atomic operations that a request shares with every other request of the broker.
//!
//! The node runs in a child process, and a worker thread is single-stepped from receiving a request to sending its
//! response. So every lock is seen, including those of libraries, and the broker needs no instrumentation. Each sample
//! uses another connection, topic and worker than the last. An address that all samples write to is broker-wide.
//! Plain stores, tokio's scheduler and the timers of requests that wait are not covered.

#![cfg(all(target_os = "linux", target_arch = "x86_64"))]
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "test code fails by panicking")]
#![allow(clippy::little_endian_bytes, reason = "x86-64 machine code is little-endian")]
#![allow(clippy::print_stdout, reason = "the child reports its address")]

mod instruction;
#[path = "../support/mod.rs"]
mod support;
mod tracer;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};

use nix::unistd::Pid;
use ottla_codec::{Message as _, Reader};
use ottla_protocol::{ApiKey, FetchRequest, FetchResponse, ProduceResponse, ResponseHeader};
use ottla_testkit::TempDir;
use ottla_types::Uuid;

use support::{TIMEOUT, create_topic, encode_frame, fetch_request, produce_request, start_node};
use tracer::{Atomics, Trace};

const WORKERS: usize = 8;
const CONNECTIONS: usize = 8;
/// More samples can only remove addresses, so a case passes as soon as it is within the limit.
const SAMPLES_MAX: usize = 10;
/// How often a sample is repeated until another worker receives its request.
const ATTEMPTS_MAX: usize = 500;
/// Concurrent requests warm up every worker, and change which of them waits for the sockets.
const WARM_UP_REQUESTS: usize = 160;
const STALL_ACCOUNTING: &str = "ottla_broker::node::disk_calls::run_write::{{closure}}";
/// A write that stalls, as a single-stepped one does, makes the broker hand up to this many to another thread.
const HANDOFFS_AFTER_STALLS_MAX: usize = 20_000;
/// Set in the child process.
const CHILD_VARIABLE: &str = "OTTLA_TRACED_NODE";

#[derive(Clone, Copy, Debug)]
enum Case {
    Produce,
    IncrementalFetch,
}

/// The free bytes and the reference count of the request memory pool. `--nocapture` lists the addresses.
const ADDRESSES_MAX: usize = 2;

#[test]
fn requests_share_only_the_known_locks_and_counters() {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(WORKERS).enable_all().build().unwrap();
    if std::env::var_os(CHILD_VARIABLE).is_some() {
        return runtime.block_on(serve_until_stdin_closes());
    }
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.arg("--nocapture").env(CHILD_VARIABLE, "1").stdin(Stdio::piped());
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let address = lines.find_map(|line| line.split_once("address=")?.1.parse().ok()).unwrap();
    let connect = |index| {
        let topic_id = runtime.block_on(create_topic(address, &format!("t{index}"), 1));
        RawClient::connect(address, topic_id)
    };
    let mut clients = Vec::from_iter((0..CONNECTIONS).map(connect));
    let mut failures = Vec::new();
    for case in [Case::Produce, Case::IncrementalFetch] {
        let shared = find_shared_atomics(child.id(), &mut clients, case);
        let (count, listing) = (shared.len(), tracer::describe(child.id(), &shared));
        println!("{case:?}: {count} broker-wide addresses\n{listing}");
        // The request memory pool is always there, so an empty result means that tracing is broken.
        failures.extend((!(1..=ADDRESSES_MAX).contains(&count)).then_some(case));
    }
    drop(child.stdin.take());
    assert!(child.wait().unwrap().success());
    assert!(
        failures.is_empty(),
        "{failures:?} share too much: shard it, or keep it per connection"
    );
}

async fn serve_until_stdin_closes() {
    let dir = TempDir::new("atomics").unwrap();
    let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    // With `fsync`, an append also locks the flusher queue of its log directory, and may wake the flusher.
    let settings = [
        ("ottla.durability", "os"),
        ("authorizer.class.name", authorizer),
        ("allow.everyone.if.no.acl.found", "true"),
        // No heartbeat is sent while a request is traced.
        ("broker.session.timeout.ms", "3600000"),
    ];
    let node = start_node(&dir, &settings).await;
    println!("address={}", node.bootstrap_addresses()[0]);
    std::io::stdin().read_to_end(&mut Vec::new()).unwrap();
    node.shutdown(TIMEOUT).await;
}

fn find_shared_atomics(pid: u32, clients: &mut [RawClient], case: Case) -> Atomics {
    let mut last_worker = None;
    let mut samples = (0..SAMPLES_MAX)
        .filter_map(|index| sample(pid, &mut last_worker, clients, index % clients.len(), case));
    let mut shared = samples.next().expect("no traced worker got as far as the response");

    for next in samples {
        shared.retain(|address, _| next.contains_key(address));
        if shared.len() > ADDRESSES_MAX {
            remove_stall_accounting(pid, &mut shared);
        }
        if shared.len() <= ADDRESSES_MAX {
            break;
        }
    }
    shared
}

/// Single-stepping can make a write so slow that the broker counts it as stalled, which is a shared operation.
fn remove_stall_accounting(pid: u32, atomics: &mut Atomics) {
    let listing = tracer::describe(pid, atomics);
    atomics
        .retain(|address, _| !listing.contains(&format!("on {address:x} in {STALL_ACCOUNTING}")));
}

/// Traces one request of one client. Returns `None` if the trace is incomplete, because it could lack shared addresses.
fn sample(
    pid: u32,
    last_worker: &mut Option<Pid>,
    clients: &mut [RawClient],
    index: usize,
    case: Case,
) -> Option<Atomics> {
    if matches!(case, Case::Produce) {
        send_concurrently(clients, case, HANDOFFS_AFTER_STALLS_MAX);
    }

    for _ in 0..ATTEMPTS_MAX {
        send_concurrently(clients, case, WARM_UP_REQUESTS);
        let client = &mut clients[index];
        let trace = tracer::trace(pid, last_worker, || client.send(case));
        client.receive(case);

        match trace {
            Trace::Complete(atomics) => return Some(atomics),
            Trace::Incomplete => return None,
            Trace::SameWorker => {}
        }
    }
    panic!("one worker received all of {ATTEMPTS_MAX} traced requests");
}

fn send_concurrently(clients: &mut [RawClient], case: Case, requests: usize) {
    for _ in 0..requests / clients.len() {
        clients.iter().for_each(|client| client.send(case));
        clients.iter_mut().for_each(|client| client.receive(case));
    }
}

/// A connection with its own topic and fetch session.
struct RawClient {
    stream: TcpStream,
    topic_id: Uuid,
    session_id: i32,
    session_epoch: i32,
}

impl RawClient {
    const PRODUCE_VERSION: i16 = 13;
    const FETCH_VERSION: i16 = 17;

    fn connect(address: SocketAddr, topic_id: Uuid) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self { stream, topic_id, session_id: 0, session_epoch: 0 }
    }

    fn send(&self, case: Case) {
        let Self { topic_id, session_id, session_epoch, .. } = *self;
        let frame = match case {
            Case::Produce => {
                let request = produce_request("", topic_id, -1);
                encode_frame(ApiKey::Produce, Self::PRODUCE_VERSION, &request)
            }
            Case::IncrementalFetch => {
                let request =
                    FetchRequest { session_id, session_epoch, ..fetch_request("", topic_id) };
                encode_frame(ApiKey::Fetch, Self::FETCH_VERSION, &request)
            }
        };
        (&self.stream).write_all(&frame).unwrap();
    }

    /// Reads a response, and checks that it is a success.
    fn receive(&mut self, case: Case) {
        let mut length = [0; 4];
        self.stream.read_exact(&mut length).unwrap();
        let mut frame = vec![0; usize::try_from(u32::from_be_bytes(length)).unwrap()];
        self.stream.read_exact(&mut frame).unwrap();
        let mut reader = Reader::new(frame.into());
        ResponseHeader::decode(&mut reader, 1).unwrap();
        match case {
            Case::Produce => {
                let response = ProduceResponse::decode(&mut reader, Self::PRODUCE_VERSION).unwrap();
                assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
            }
            Case::IncrementalFetch => {
                let response = FetchResponse::decode(&mut reader, Self::FETCH_VERSION).unwrap();
                let records = response.responses[0].partitions[0].records.as_ref();
                assert!(response.session_id != 0 && records.is_some_and(|it| !it.is_empty()));
                self.session_id = response.session_id;
                self.session_epoch += 1;
            }
        }
    }
}
