//! Tests of the server over real loopback sockets: ordering, back-pressure, limits, draining.
//!
//! Each request frame is a correlation id and a text command for `ScriptedService`. A `wait NAME` request stays pending
//! until the test releases the gate NAME, which makes the order of events deterministic.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests fail by panicking")]

use std::collections::HashMap;
use std::fs::File;
use std::io::Write;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_codec::{FileRange, Part, Parts};
use ottla_net::{
    BoundListener, CallError, ConnectionContext, ConnectionLimits, Handled, ListenerOptions,
    MemoryBudget, Outbound, OutboundOptions, Server, ServerOptions, Service, ServiceResponse,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{mpsc, oneshot};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Executes the command in each frame, and reports it to the test.
struct ScriptedService {
    events: mpsc::UnboundedSender<String>,
    gates: Mutex<HashMap<String, oneshot::Receiver<()>>>,
    file: Arc<File>,
}

impl ScriptedService {
    fn respond_after(&self, gate: &str, response: ServiceResponse) -> Handled {
        let gate = self.gates.lock().unwrap().remove(gate).unwrap();

        Handled::later(async move {
            let _ = gate.await;
            response
        })
    }
}

impl Service for ScriptedService {
    type Session = ();

    fn open(&self, connection: &Arc<ConnectionContext>) {
        assert_eq!(&*connection.listener, "TEST");
    }

    fn call(&self, _: &mut (), connection: &Arc<ConnectionContext>, frame: Bytes) -> Handled {
        let id = frame.slice(..4);
        let command = String::from_utf8_lossy(&frame[4..]).trim_end().to_owned();
        let _ = self.events.send(command.clone());
        let args: Vec<&str> = command.split(' ').collect();
        let echo = vec![Part::Bytes(id.clone()), Part::Bytes(frame.slice(4..))];
        match args[0] {
            "wait" => self.respond_after(args[1], ServiceResponse::Send(echo.into())),
            "wait-for-nothing" => self.respond_after(args[1], ServiceResponse::Nothing),
            "wait-and-close" => {
                let gate = self.gates.lock().unwrap().remove(args[1]).unwrap();
                let events = self.events.clone();

                Handled::later(async move {
                    let _ = gate.await;
                    let _ = events.send("closing".to_owned());
                    ServiceResponse::Close("closed by the test script".into())
                })
            }
            "nothing" => ServiceResponse::Nothing.into(),
            "pause" => {
                connection.pause(Duration::from_millis(args[1].parse().unwrap()));
                ServiceResponse::Send(echo.into()).into()
            }
            "bad" => ServiceResponse::Close("closed by the test script".into()).into(),
            "last" => {
                ServiceResponse::SendAndClose(echo.into(), "closed by the test script".into())
                    .into()
            }
            "big" => {
                let body = Bytes::from(vec![7; args[1].parse().unwrap()]);
                ServiceResponse::Send(vec![Part::Bytes(id), Part::Bytes(body)].into()).into()
            }
            "file" => {
                let range = |position, len| {
                    Part::File(FileRange { file: Arc::clone(&self.file), position, len })
                };
                let len = args[1].parse().unwrap();
                let tail = Part::Bytes(Bytes::from_static(b"tail"));
                ServiceResponse::Send(
                    vec![Part::Bytes(id), range(10, len), tail, range(0, 1)].into(),
                )
                .into()
            }
            _ => ServiceResponse::Send(echo.into()).into(),
        }
    }

    fn closed(&self, (): (), _: &Arc<ConnectionContext>) {
        let _ = self.events.send("closed".to_owned());
    }
}

struct TestServer {
    server: Server,
    port: u16,
    events: mpsc::UnboundedReceiver<String>,
    gates: HashMap<&'static str, oneshot::Sender<()>>,
}

const FILE_LEN: usize = 600_000;

fn start_server(gates: &[&'static str], options: ServerOptions) -> TestServer {
    start_server_on(ListenerOptions::new("TEST", "127.0.0.1", 0), gates, options)
}

fn start_server_on(
    listener: ListenerOptions,
    gates: &[&'static str],
    options: ServerOptions,
) -> TestServer {
    let mut file = tempfile();
    let content: Vec<u8> = (0..FILE_LEN).map(|at| u8::try_from(at % 251).unwrap()).collect();
    file.write_all(&content).unwrap();
    let (event_sender, events) = mpsc::unbounded_channel();
    let (mut open, mut waits) = (HashMap::new(), HashMap::new());
    for gate in gates {
        let (sender, receiver) = oneshot::channel();
        open.insert(*gate, sender);
        waits.insert((*gate).to_owned(), receiver);
    }
    let service =
        ScriptedService { events: event_sender, gates: Mutex::new(waits), file: Arc::new(file) };
    let listener = BoundListener::bind(listener).unwrap();
    let port = listener.address().port();
    let server = Server::start(vec![listener], Arc::new(service), options);
    TestServer { server, port, events, gates: open }
}

/// Creates an anonymous temporary file.
fn tempfile() -> File {
    let name = format!("ottla-net-{}-{:?}", std::process::id(), std::thread::current().id());
    let path = std::env::temp_dir().join(name);
    let file =
        File::options().read(true).write(true).create(true).truncate(true).open(&path).unwrap();
    std::fs::remove_file(&path).unwrap();
    file
}

impl TestServer {
    async fn next_event(&mut self) -> String {
        tokio::time::timeout(TIMEOUT, self.events.recv()).await.unwrap().unwrap()
    }

    fn open_gate(&mut self, gate: &str) {
        self.gates.remove(gate).unwrap().send(()).unwrap();
    }

    async fn connect_peer(&self) -> Peer {
        Peer(TcpStream::connect(("127.0.0.1", self.port)).await.unwrap())
    }

    async fn connect_outbound(&self) -> Outbound {
        Outbound::connect("127.0.0.1", self.port, &OutboundOptions::default()).await.unwrap()
    }
}

/// A client that sends test commands.
struct Peer(TcpStream);

fn encode_frames(commands: &[&str]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for command in commands {
        let size = i32::try_from(4 + command.len()).unwrap();
        bytes.extend_from_slice(&size.to_be_bytes());
        bytes.extend_from_slice(b"0001");
        bytes.extend_from_slice(command.as_bytes());
    }
    bytes
}

impl Peer {
    async fn send(&mut self, commands: &[&str]) {
        self.0.write_all(&encode_frames(commands)).await.unwrap();
    }

    async fn read_frame(&mut self) -> Option<Vec<u8>> {
        let read = async {
            let size = self.0.read_i32().await.ok()?;
            let mut frame = vec![0; usize::try_from(size).unwrap()];
            self.0.read_exact(&mut frame).await.ok()?;
            Some(frame)
        };
        tokio::time::timeout(TIMEOUT, read).await.unwrap()
    }

    async fn read_response(&mut self) -> Option<String> {
        self.read_frame()
            .await
            .map(|frame| String::from_utf8_lossy(&frame[4..]).trim_end().to_owned())
    }
}

#[tokio::test]
async fn responses_are_sent_in_request_order_while_requests_overlap() {
    let mut fixture = start_server(&["a", "b"], ServerOptions::default());
    let mut peer = fixture.connect_peer().await;
    peer.send(&["wait a", "wait b", "nothing", "now c"]).await;
    for started in ["wait a", "wait b", "nothing", "now c"] {
        assert_eq!(fixture.next_event().await, started);
    }
    fixture.open_gate("b");
    fixture.open_gate("a");
    for expected in ["wait a", "wait b", "now c"] {
        assert_eq!(peer.read_response().await.unwrap(), expected);
    }
}

#[tokio::test]
async fn reading_stops_at_the_in_flight_limit() {
    let options = options(|o| o.in_flight_max = 2);
    let mut fixture = start_server(&["a", "b"], options);
    let mut peer = fixture.connect_peer().await;
    peer.send(&["wait a", "wait b", "now c"]).await;
    assert_eq!(fixture.next_event().await, "wait a");
    assert_eq!(fixture.next_event().await, "wait b");
    // A second connection is served, while the third request of the first one is not read yet.
    let mut other = fixture.connect_peer().await;
    other.send(&["now d"]).await;
    assert_eq!(other.read_response().await.unwrap(), "now d");
    assert_eq!(fixture.next_event().await, "now d");
    fixture.open_gate("a");
    assert_eq!(peer.read_response().await.unwrap(), "wait a");
    assert_eq!(fixture.next_event().await, "now c");
    fixture.open_gate("b");
    assert_eq!(peer.read_response().await.unwrap(), "wait b");
    assert_eq!(peer.read_response().await.unwrap(), "now c");
}

#[tokio::test]
async fn exhausted_budget_stops_reading_until_a_response_is_sent() {
    let options = options(|o| o.budget = MemoryBudget::new(100_000));
    let mut fixture = start_server(&["a"], options);
    let large = |command: &str| format!("{command:60000}");
    let mut first = fixture.connect_peer().await;
    first.send(&[&large("wait a")]).await;
    assert_eq!(fixture.next_event().await, "wait a");
    assert_eq!(fixture.server.budget().used(), 60_004);
    let mut second = fixture.connect_peer().await;
    second.send(&[&large("now b")]).await;
    // A request that fits the remaining budget proceeds.
    let mut third = fixture.connect_peer().await;
    third.send(&["now c"]).await;
    assert_eq!(fixture.next_event().await, "now c");
    fixture.open_gate("a");
    assert_eq!(fixture.next_event().await, "now b");
    assert_eq!(second.read_response().await.unwrap(), "now b");
    assert_eq!(first.read_response().await.unwrap(), "wait a");
}

#[tokio::test]
async fn malformed_frame_closes_the_connection_after_earlier_responses() {
    let mut fixture = start_server(&["a"], options(|o| o.frame_size_max = 1_000));
    let mut peer = fixture.connect_peer().await;
    peer.send(&["now", "wait a"]).await;
    peer.0.write_all(&1_001_i32.to_be_bytes()).await.unwrap();
    assert_eq!(peer.read_response().await.unwrap(), "now");
    assert_eq!(
        (fixture.next_event().await, fixture.next_event().await),
        ("now".into(), "wait a".into())
    );
    fixture.open_gate("a");
    assert_eq!(peer.read_response().await.unwrap(), "wait a");
    assert_eq!(peer.read_response().await, None);
    assert_eq!(fixture.next_event().await, "closed");
    assert_eq!(fixture.server.stats().snapshot().malformed, 1);
}

#[tokio::test]
async fn service_can_close_a_connection_with_or_without_a_response() {
    let mut fixture = start_server(&[], ServerOptions::default());
    let mut peer = fixture.connect_peer().await;
    peer.send(&["now a", "bad", "now b"]).await;
    assert_eq!(peer.read_response().await.unwrap(), "now a");
    assert_eq!(peer.read_response().await, None);
    let mut peer = fixture.connect_peer().await;
    peer.send(&["last", "now b"]).await;
    assert_eq!(peer.read_response().await.unwrap(), "last");
    assert_eq!(peer.read_response().await, None);
    for event in ["now a", "bad", "closed", "last", "closed"] {
        assert_eq!(fixture.next_event().await, event);
    }
}

#[tokio::test]
async fn no_request_is_handled_while_a_close_waits_for_earlier_responses() {
    for closing in ["bad", "last"] {
        let mut fixture = start_server(&["a"], ServerOptions::default());
        let mut peer = fixture.connect_peer().await;

        peer.send(&["wait a", closing, "now b"]).await;
        assert_eq!(fixture.next_event().await, "wait a");
        assert_eq!(fixture.next_event().await, closing);

        fixture.open_gate("a");
        assert_eq!(peer.read_response().await.unwrap(), "wait a");
        assert_eq!(peer.read_response().await.as_deref(), (closing == "last").then_some("last"));
        assert_eq!(fixture.next_event().await, "closed");
    }
}

#[tokio::test]
async fn no_request_is_handled_after_a_pending_one_has_decided_to_close() {
    let mut fixture = start_server(&["a", "b"], ServerOptions::default());
    let mut peer = fixture.connect_peer().await;

    let commands = ["wait a", "wait-and-close b", "now c"];
    peer.send(&commands).await;
    for command in commands {
        assert_eq!(fixture.next_event().await, command);
    }

    fixture.open_gate("b");
    assert_eq!(fixture.next_event().await, "closing");
    peer.send(&["now d"]).await;

    // After a round trip on another connection, the server has seen that request arrive.
    let mut other = fixture.connect_peer().await;
    other.send(&["now e"]).await;
    assert_eq!(other.read_response().await.unwrap(), "now e");
    assert_eq!(fixture.next_event().await, "now e");

    fixture.open_gate("a");
    assert_eq!(peer.read_response().await.unwrap(), "wait a");
    assert_eq!(peer.read_response().await, None);
    assert_eq!(fixture.next_event().await, "closed");
}

const SHORT_STALL_MAX: Duration = Duration::from_millis(200);

/// Sends the commands and the first byte of another frame into a wide read buffer, and returns once the stall timeout has
/// passed.
async fn wait_with_wide_buffer(commands: &[&str], in_flight_max: usize) -> (TestServer, Peer) {
    let options = options(|o| (o.stall_max, o.in_flight_max) = (SHORT_STALL_MAX, in_flight_max));
    let mut fixture = start_server(&["a"], options);
    let mut peer = fixture.connect_peer().await;

    // These requests fill the standard read buffer.
    let filler = format!("nothing {}", "x".repeat(1000));
    let mut bytes = encode_frames(&[&[filler.as_str(); 80], commands].concat());
    bytes.push(0);

    peer.0.write_all(&bytes).await.unwrap();
    while fixture.next_event().await != *commands.last().unwrap() {}

    // A connection that stalls later is closed later.
    let mut stalled = fixture.connect_peer().await;
    stalled.0.write_all(&500_000_i32.to_be_bytes()).await.unwrap();
    assert_eq!(stalled.read_response().await, None);

    (fixture, peer)
}

#[tokio::test]
async fn stall_timeout_does_not_apply_while_the_server_waits_for_its_own_responses() {
    for (last, in_flight_max) in [("last", 100), ("now b", 2)] {
        let (mut fixture, mut peer) = wait_with_wide_buffer(&["wait a", last], in_flight_max).await;

        fixture.open_gate("a");
        assert_eq!(peer.read_response().await.unwrap(), "wait a");
        assert_eq!(peer.read_response().await.unwrap(), last);
    }
}

#[tokio::test]
async fn stall_timeout_starts_again_when_reading_resumes() {
    let (mut fixture, mut peer) = wait_with_wide_buffer(&["wait-for-nothing a"], 1).await;

    let resumed = Instant::now();
    fixture.open_gate("a");

    assert_eq!(peer.read_response().await, None);
    assert!(resumed.elapsed() >= SHORT_STALL_MAX);
}

#[tokio::test]
async fn last_response_arrives_despite_unread_input() {
    let mut fixture = start_server(&[], ServerOptions::default());
    // The response is larger than the socket buffers, so part of it stays on the server until the peer reads.
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(8 << 10).unwrap();
    let address = ([127, 0, 0, 1], fixture.port).into();
    let mut peer = Peer(socket.connect(address).await.unwrap());
    let last = format!("last {}", "x".repeat(400_000));
    let more = format!("now {}", "y".repeat(1_000_000));
    peer.send(&[&last, &more, &more, &more]).await;
    assert_eq!(fixture.next_event().await, last);
    assert_eq!(peer.read_response().await.unwrap(), last);
    assert_eq!(peer.read_response().await, None);
    // The service is notified of the close immediately, even if the peer does nothing.
    assert_eq!(fixture.next_event().await, "closed");
}

#[tokio::test]
async fn peer_that_keeps_sending_after_close_is_reset() {
    let mut fixture = start_server(&[], ServerOptions::default());
    let mut peer = fixture.connect_peer().await;
    peer.send(&["bad"]).await;
    assert_eq!(
        (fixture.next_event().await, fixture.next_event().await),
        ("bad".into(), "closed".into())
    );
    let flood = vec![0; 1 << 20];
    let endless = async { while peer.0.write_all(&flood).await.is_ok() {} };
    tokio::time::timeout(TIMEOUT, endless).await.unwrap();
}

#[tokio::test]
async fn shutdown_does_not_wait_for_rejected_peers() {
    let mut fixture = start_server(&[], ServerOptions::default());
    let mut peer = fixture.connect_peer().await;
    peer.send(&["bad"]).await;
    assert_eq!(
        (fixture.next_event().await, fixture.next_event().await),
        ("bad".into(), "closed".into())
    );
    assert_eq!(fixture.server.shutdown(Duration::from_secs(1)).await.cut, 0);
    assert_eq!(peer.read_response().await, None);
}

#[tokio::test]
async fn response_can_mix_file_ranges_and_bytes() {
    let fixture = start_server(&[], ServerOptions::default());
    let mut peer = fixture.connect_peer().await;
    for len in [0, 1, 5_000, FILE_LEN - 10] {
        peer.send(&[&format!("file {len}")]).await;
        let frame = peer.read_frame().await.unwrap();
        let range = (10..10 + len).map(|at| u8::try_from(at % 251).unwrap());
        let expected: Vec<u8> = b"0001".iter().copied().chain(range).collect();
        assert!(frame[..4 + len] == expected[..], "range of {len}");
        assert_eq!(&frame[4 + len..], b"tail\0");
    }
    // A file that is shorter than the range closes the connection.
    peer.send(&[&format!("file {FILE_LEN}")]).await;
    assert_eq!(peer.read_frame().await, None);
}

#[tokio::test]
async fn client_that_does_not_read_holds_at_most_one_response() {
    let mut fixture = start_server(&[], options(|o| o.idle_max = Duration::from_millis(200)));
    let mut slow = fixture.connect_peer().await;
    let big = format!("big {}", 32 << 20);
    slow.send(&[&big]).await;
    assert_eq!(fixture.next_event().await, big);
    slow.send(&["now never"]).await;
    let mut quick = fixture.connect_peer().await;
    quick.send(&["now"]).await;
    assert_eq!(quick.read_response().await.unwrap(), "now");
    assert_eq!(fixture.next_event().await, "now");
    // The slow client's next request is never read, and its connection is eventually closed.
    drop(quick);
    assert_eq!(fixture.next_event().await, "closed");
    assert_eq!(fixture.next_event().await, "closed");
}

#[tokio::test]
async fn unlimited_timeouts_do_not_overflow() {
    let never = Duration::MAX;
    let fixture = start_server(&[], options(|o| (o.idle_max, o.stall_max) = (never, never)));
    let mut peer = fixture.connect_peer().await;
    peer.send(&["now"]).await;
    assert_eq!(peer.read_response().await.unwrap(), "now");
}

#[tokio::test]
async fn idle_timeout_spares_connections_with_pending_requests() {
    let mut fixture = start_server(&["a"], options(|o| o.idle_max = Duration::from_millis(50)));
    let mut waiting = fixture.connect_peer().await;
    waiting.send(&["wait a"]).await;
    assert_eq!(fixture.next_event().await, "wait a");
    let mut silent = fixture.connect_peer().await;
    assert_eq!(silent.read_response().await, None);
    assert_eq!(fixture.next_event().await, "closed");
    fixture.open_gate("a");
    assert_eq!(waiting.read_response().await.unwrap(), "wait a");
}

#[tokio::test]
async fn stalled_frame_releases_its_memory() {
    let mut fixture = start_server(&[], options(|o| o.stall_max = Duration::from_millis(50)));
    let mut peer = fixture.connect_peer().await;
    let mut bytes = 1_000_000_i32.to_be_bytes().to_vec();
    bytes.resize(1_000, 0);
    peer.0.write_all(&bytes).await.unwrap();
    assert_eq!(peer.read_response().await, None);
    assert_eq!(fixture.next_event().await, "closed");
    assert_eq!(fixture.server.budget().used(), 0);
}

#[tokio::test]
async fn trickling_frame_releases_its_memory() {
    let fixture = start_server(&[], options(|o| o.stall_max = Duration::from_millis(100)));
    let mut peer = fixture.connect_peer().await;
    peer.0.write_all(&1_000_000_i32.to_be_bytes()).await.unwrap();
    let mut tick = tokio::time::interval(Duration::from_millis(5));
    let trickle = async {
        while peer.0.write_all(&[0]).await.is_ok() {
            tick.tick().await;
        }
    };
    tokio::time::timeout(TIMEOUT, trickle).await.unwrap();
    assert_eq!(fixture.server.budget().used(), 0);
}

/// More than the read buffer takes.
const LARGE_FRAME_LEN: usize = 400_000;
/// Enough for a low watermark, which still fits the largest receive buffer that Linux allows by default.
const MISSING_LEN: usize = 160_000;
const SMALL_PART_LEN: usize = 1000;
/// Below the in-flight limit.
const ATTEMPTS: usize = 50;
/// How long a large frame can go unread.
const WATERMARK_WAIT: Duration = Duration::from_millis(100);

/// It has no response.
fn large_frame() -> Bytes {
    let mut frame = i32::try_from(LARGE_FRAME_LEN - 4).unwrap().to_be_bytes().to_vec();
    frame.extend_from_slice(b"0001nothing ");
    frame.resize(LARGE_FRAME_LEN, b'x');

    frame.into()
}

/// A client that sends large frames in parts. The server shares its thread.
struct LargeUpload {
    fixture: TestServer,
    peer: Peer,
    unsent: Bytes,
    sent_bytes: usize,
}

impl LargeUpload {
    /// Also sends a first frame, after which the server allocates the whole buffer for the next ones.
    async fn connect(receive_buffer: usize, options: ServerOptions) -> Self {
        let mut listener = ListenerOptions::new("TEST", "127.0.0.1", 0);
        listener.receive_buffer = Some(receive_buffer);

        let fixture = start_server_on(listener, &["a"], options);
        let peer = fixture.connect_peer().await;
        peer.0.set_nodelay(true).unwrap();

        let mut upload = Self { fixture, peer, unsent: large_frame(), sent_bytes: 0 };
        upload.send(LARGE_FRAME_LEN).await;
        upload.finish_frame().await;
        upload
    }

    /// Like [`Self::connect`], but a request stays pending until the gate `a` opens.
    async fn with_pending_request(receive_buffer: usize, options: ServerOptions) -> Self {
        let mut upload = Self::connect(receive_buffer, options).await;
        upload.unsent = Bytes::from_static(b"\0\0\0\x0a0001wait a");
        upload.send(upload.unsent.len()).await;

        assert_eq!(upload.fixture.next_event().await, "wait a");
        upload
    }

    /// Sends most of a frame, and then a small part.
    async fn begin_frame(&mut self) {
        self.unsent = large_frame();
        self.send(LARGE_FRAME_LEN - MISSING_LEN).await;
        self.send(SMALL_PART_LEN).await;
    }

    /// Sends ever smaller parts, down to single bytes.
    async fn finish_frame(&mut self) {
        while !self.unsent.is_empty() {
            self.send(self.unsent.len().div_ceil(3)).await;
        }

        assert!(self.fixture.next_event().await.starts_with("nothing"));
    }

    /// Also lets the server react.
    async fn send(&mut self, len: usize) {
        self.peer.0.write_all(&self.unsent.split_to(len)).await.unwrap();
        self.sent_bytes += len;

        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
    }

    fn unread_bytes(&self) -> usize {
        let received_bytes = self.fixture.server.stats().snapshot().received_bytes;

        self.sent_bytes - usize::try_from(received_bytes).unwrap()
    }

    async fn wait_until_all_is_read(&self) {
        let mut tick = tokio::time::interval(Duration::from_millis(1));
        let wait = async {
            while self.unread_bytes() > 0 {
                tick.tick().await;
            }
        };

        tokio::time::timeout(TIMEOUT, wait).await.unwrap();
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn large_frame_wakes_the_server_for_its_last_byte_but_not_for_each_part() {
    let mut upload = LargeUpload::with_pending_request(1 << 20, ServerOptions::default()).await;

    // A slow frame must not affect later ones.
    upload.begin_frame().await;
    upload.wait_until_all_is_read().await;
    upload.finish_frame().await;

    // On a loaded machine, the wait can expire first.
    for _ in 0..ATTEMPTS {
        let start = Instant::now();
        upload.begin_frame().await;
        let unread_bytes = upload.unread_bytes();
        upload.finish_frame().await;

        if unread_bytes >= SMALL_PART_LEN && start.elapsed() < WATERMARK_WAIT {
            upload.peer.send(&["small"]).await;
            assert_eq!(upload.fixture.next_event().await, "small");
            return;
        }
    }
    panic!("the server read a small part, or the frame only after the wait");
}

#[tokio::test]
async fn small_receive_buffer_is_read_as_parts_arrive() {
    let upload = LargeUpload::with_pending_request(100 << 10, ServerOptions::default()).await;
    assert_parts_are_read_at_once(upload).await;
}

#[tokio::test]
async fn frame_of_a_synchronous_client_is_read_as_parts_arrive() {
    let upload = LargeUpload::connect(1 << 20, ServerOptions::default()).await;
    assert_parts_are_read_at_once(upload).await;
}

async fn assert_parts_are_read_at_once(mut upload: LargeUpload) {
    // On a loaded machine, the reads can take as long as the wait.
    for _ in 0..ATTEMPTS {
        let start = Instant::now();
        upload.begin_frame().await;
        upload.wait_until_all_is_read().await;

        if start.elapsed() < WATERMARK_WAIT {
            return;
        }
        upload.finish_frame().await;
    }
    panic!("the server read a part only after the wait");
}

#[tokio::test]
async fn stall_timeout_expires_only_after_unread_bytes_have_been_read() {
    let options = options(|o| o.stall_max = WATERMARK_WAIT / 2);
    let mut upload = LargeUpload::with_pending_request(1 << 20, options).await;
    upload.begin_frame().await;

    assert_eq!(upload.peer.read_response().await, None);
    assert_eq!(upload.unread_bytes(), 0);
    assert_eq!(upload.fixture.server.budget().used(), 0);
}

#[tokio::test]
async fn shutdown_does_not_reset_a_connection_with_an_unread_part() {
    let mut upload = LargeUpload::with_pending_request(1 << 20, ServerOptions::default()).await;
    upload.begin_frame().await;

    upload.fixture.open_gate("a");
    assert_eq!(upload.peer.read_response().await.unwrap(), "wait a");

    let LargeUpload { fixture, mut peer, .. } = upload;
    let shutdown = tokio::spawn(fixture.server.shutdown(TIMEOUT));
    assert_eq!(peer.0.read(&mut [0]).await.unwrap(), 0);

    drop(peer);
    shutdown.await.unwrap();
}

#[tokio::test]
async fn connections_per_ip_are_limited() {
    let mut fixture = start_server(&[], options(|o| o.connections.per_ip_max = 1));
    let mut first = fixture.connect_peer().await;
    first.send(&["now"]).await;
    assert_eq!(first.read_response().await.unwrap(), "now");
    let mut second = fixture.connect_peer().await;
    assert_eq!(second.read_response().await, None);
    assert_eq!(fixture.server.stats().snapshot().refused, 1);
    drop(first);
    assert_eq!(
        (fixture.next_event().await, fixture.next_event().await),
        ("now".into(), "closed".into())
    );
}

#[tokio::test]
async fn connections_beyond_the_limit_wait_for_one_to_close() {
    let mut fixture = start_server(&[], options(|o| o.connections.total_max = 1));
    let mut first = fixture.connect_peer().await;
    first.send(&["now a"]).await;
    assert_eq!(fixture.next_event().await, "now a");
    let mut second = fixture.connect_peer().await;
    second.send(&["now b"]).await;
    assert_eq!(first.read_response().await.unwrap(), "now a");
    first.send(&["now c"]).await;
    assert_eq!(first.read_response().await.unwrap(), "now c");
    drop(first);
    assert_eq!(second.read_response().await.unwrap(), "now b");
    for event in ["now c", "closed", "now b"] {
        assert_eq!(fixture.next_event().await, event);
    }
}

#[tokio::test]
async fn shutdown_completes_in_flight_requests_and_stops_accepting() {
    let mut fixture = start_server(&["a"], ServerOptions::default());
    let mut idle = fixture.connect_peer().await;
    idle.send(&["now"]).await;
    assert_eq!(idle.read_response().await.unwrap(), "now");
    let mut busy = fixture.connect_peer().await;
    busy.send(&["wait a"]).await;
    assert_eq!(
        (fixture.next_event().await, fixture.next_event().await),
        ("now".into(), "wait a".into())
    );
    let shutdown = tokio::spawn(fixture.server.shutdown(TIMEOUT));
    assert_eq!(idle.read_response().await, None);
    fixture.gates.remove("a").unwrap().send(()).unwrap();
    assert_eq!(busy.read_response().await.unwrap(), "wait a");
    assert_eq!(busy.read_response().await, None);
    assert_eq!(shutdown.await.unwrap().cut, 0);
    assert!(TcpStream::connect(("127.0.0.1", fixture.port)).await.is_err());
}

#[tokio::test]
async fn shutdown_aborts_requests_after_the_timeout() {
    let mut fixture = start_server(&["a"], ServerOptions::default());
    let mut busy = fixture.connect_peer().await;
    busy.send(&["wait a"]).await;
    assert_eq!(fixture.next_event().await, "wait a");
    assert_eq!(fixture.server.shutdown(Duration::from_millis(20)).await.cut, 1);
    assert_eq!(busy.read_response().await, None);
    assert_eq!(fixture.events.recv().await.unwrap(), "closed");
}

#[tokio::test]
async fn outbound_pipelines_requests_and_matches_responses() {
    let mut fixture = start_server(&["a"], ServerOptions::default());
    let peer = fixture.connect_outbound().await;
    let slow = tokio::spawn(call(peer.clone(), "wait a"));
    assert_eq!(fixture.next_event().await, "wait a");
    let quick = tokio::spawn(call(peer.clone(), "now b"));
    assert_eq!(fixture.next_event().await, "now b");
    fixture.open_gate("a");
    assert_eq!(slow.await.unwrap().unwrap(), "wait a");
    assert_eq!(quick.await.unwrap().unwrap(), "now b");
    // A response that is larger than every buffer also arrives in full.
    assert_eq!(call(peer, &format!("big {}", 5 << 20)).await.unwrap().len(), 5 << 20);
}

#[tokio::test]
async fn outbound_distinguishes_close_timeout_and_protocol_errors() {
    let fixture = start_server(&["a"], ServerOptions::default());
    let closed = call(fixture.connect_outbound().await, "bad").await.unwrap_err();
    assert!(matches!(closed, CallError::Closed { .. }), "{closed}");

    let peer = fixture.connect_outbound().await;
    let timeout = Duration::from_millis(20);
    let timed_out =
        peer.call(timeout, |id| Ok::<_, String>(request(id, "wait a"))).await.unwrap_err();
    assert!(matches!(timed_out, CallError::TimedOut { .. }), "{timed_out}");
    assert!(peer.is_closed());
    let after = call(peer, "now").await.unwrap_err();
    assert!(matches!(after, CallError::Closed { .. }), "{after}");

    let mismatched = fixture.connect_outbound().await;
    let error =
        mismatched.call(TIMEOUT, |_| Ok::<_, String>(request(99, "now"))).await.unwrap_err();
    assert!(error.to_string().ends_with("correlation id 99, expected 0"), "{error}");
}

async fn call(peer: Outbound, command: &str) -> Result<String, CallError> {
    let response = peer.call(TIMEOUT, |id| Ok::<_, String>(request(id, command))).await?;
    Ok(String::from_utf8_lossy(&response[4..]).into_owned())
}

fn request(id: i32, command: &str) -> Parts {
    let head = Bytes::copy_from_slice(&id.to_be_bytes());
    vec![Part::Bytes(head), Part::Bytes(Bytes::copy_from_slice(command.as_bytes()))].into()
}

#[tokio::test]
async fn throttled_client_gets_its_response_and_is_then_muted() {
    // The idle and stall timeouts are shorter than the throttle time, but must not close a throttled connection.
    let short = Duration::from_millis(100);
    let mut fixture = start_server(
        &[],
        options(|options| (options.idle_max, options.stall_max) = (short, short)),
    );
    let mut peer = fixture.connect_peer().await;
    let start = Instant::now();
    peer.send(&["pause 400", "next"]).await;
    assert_eq!(peer.read_response().await.unwrap(), "pause 400");
    assert_eq!(fixture.events.recv().await.unwrap(), "pause 400");
    assert!(fixture.events.try_recv().is_err());
    assert_eq!(peer.read_response().await.unwrap(), "next");
    assert!(Duration::from_millis(400) <= start.elapsed());
}

#[tokio::test]
async fn throttled_client_that_stops_reading_is_closed_after_its_throttle_time() {
    let mut fixture = start_server(&["a"], options(|o| o.idle_max = Duration::from_millis(100)));
    let mut peer = fixture.connect_peer().await;

    let commands = ["wait a", "big 50000000", "pause 300"];
    peer.send(&commands).await;
    for command in commands {
        assert_eq!(fixture.next_event().await, command);
    }

    fixture.open_gate("a");
    assert_eq!(fixture.next_event().await, "closed");
}

#[tokio::test]
async fn lowering_the_limit_closes_the_least_recently_used_connection() {
    let fixture = start_server(&[], ServerOptions::default());
    let mut peers = Vec::new();
    for name in ["a", "b"] {
        let mut peer = fixture.connect_peer().await;
        peer.send(&[name]).await;
        assert_eq!(peer.read_response().await.unwrap(), name);
        peers.push(peer);
    }
    let [mut first, mut second] = <[Peer; 2]>::try_from(peers).ok().unwrap();
    first.send(&["again"]).await;
    assert_eq!(first.read_response().await.unwrap(), "again");
    let mut limits = ConnectionLimits::default();
    limits.total_max = 1;
    fixture.server.limits().set(limits);
    assert_eq!(second.read_response().await, None);
    first.send(&["still"]).await;
    assert_eq!(first.read_response().await.unwrap(), "still");
    // A higher limit admits the waiting connections.
    let mut third = fixture.connect_peer().await;
    third.send(&["late"]).await;
    fixture.server.limits().set(ConnectionLimits::default());
    assert_eq!(third.read_response().await.unwrap(), "late");
}

fn options(change: impl FnOnce(&mut ServerOptions)) -> ServerOptions {
    let mut options = ServerOptions::default();
    change(&mut options);
    options
}

#[tokio::test]
async fn sending_a_file_range_is_announced_as_a_disk_call() {
    thread_local!(static IS_ANNOUNCED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) });
    ottla_sys::blocking::set_hook(|_, call| {
        IS_ANNOUNCED.set(true);
        call();
    });

    let fixture = start_server(&[], ServerOptions::default());
    let mut peer = fixture.connect_peer().await;
    assert!(!IS_ANNOUNCED.get());

    peer.send(&["file 5000"]).await;
    peer.read_frame().await.unwrap();
    assert!(IS_ANNOUNCED.get());
}
