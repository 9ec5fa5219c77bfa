//! A client that keeps sending full windows gets a thread on which the service may block, and is served as on the runtime.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests fail by panicking")]

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_codec::Part;
use ottla_net::{
    BoundListener, ConnectionContext, Handled, ListenerOptions, MemoryBudget, Server,
    ServerOptions, Service, ServiceResponse, may_block,
};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;

const TIMEOUT: Duration = Duration::from_secs(60);
const REQUEST_BYTES: usize = 2_000;
/// More than the socket buffers hold.
const HUGE_BYTES: usize = 16 << 20;
const WINDOW: &[u8] = b"abcde";
/// Several times the windows that a connection needs to get its thread.
const MANY_WINDOWS: usize = 300;

// Requests with a special effect, by their first byte.
const BLOCK: u8 = b'B';
const WAIT: u8 = b'W';
const HUGE_RESPONSE: u8 = b'H';
const THROTTLE: u8 = b'T';
const PANIC: u8 = b'P';
const NOT_HELD: u8 = b'N';
const UNWANTED: u8 = b'U';

/// Where a request was passed to the service.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Place {
    Runtime,
    Thread,
    ThreadThatMayBlock,
}

impl Place {
    fn current() -> Self {
        match (std::thread::current().name() == Some("connection"), may_block()) {
            (false, false) => Self::Runtime,
            (true, false) => Self::Thread,
            (true, true) => Self::ThreadThatMayBlock,
            (false, true) => panic!("a worker of the runtime may block"),
        }
    }
}

#[derive(Debug, PartialEq)]
enum Event {
    /// A `BLOCK`, `WAIT` or `PANIC` request is about to take effect.
    Started(Place),
    Closed,
}

/// Responds with a request's first byte and its [`Place`].
struct TestService {
    events: mpsc::Sender<Event>,
    /// A `BLOCK` request takes this lock if it may block.
    gate: Mutex<()>,
    /// A `WAIT` request ends when this is true.
    is_released: watch::Sender<bool>,
}

impl Service for TestService {
    type Session = ();

    fn open(&self, _: &Arc<ConnectionContext>) {}

    fn gathers(&self, (): &()) -> bool {
        true
    }

    fn coalesces(&self, frame: &Bytes) -> bool {
        frame[0] != NOT_HELD
    }

    fn wants_dedicated_thread(&self, frame: &Bytes) -> bool {
        frame[0] != UNWANTED
    }

    fn call(&self, (): &mut (), connection: &Arc<ConnectionContext>, frame: Bytes) -> Handled {
        let name = frame[0];
        let place = Place::current();
        assert!(frame.iter().rev().take(REQUEST_BYTES).all(|byte| *byte == name));

        if matches!(name, BLOCK | WAIT | PANIC) {
            let _ = self.events.send(Event::Started(place));
        }
        let mut response = vec![name, place as u8];
        match name {
            BLOCK if may_block() => drop(self.gate.lock()),
            HUGE_RESPONSE => response.resize(HUGE_BYTES, name),
            THROTTLE => connection.pause(Duration::from_millis(2)),
            PANIC => panic!("the test has asked for it"),
            _ => {}
        }

        let mut is_released = self.is_released.subscribe();
        Handled::later(async move {
            if name == WAIT {
                let _ = is_released.wait_for(|is_released| *is_released).await;
            } else if place != Place::ThreadThatMayBlock {
                // Coalescing starts only if a whole window is pending.
                tokio::task::yield_now().await;
            }
            ServiceResponse::Send(vec![Part::Bytes(response.into())].into())
        })
    }

    fn closed(&self, (): (), _: &Arc<ConnectionContext>) {
        // A service may spawn tasks here.
        if Handle::try_current().is_ok() {
            let _ = self.events.send(Event::Closed);
        }
    }
}

/// A server with one worker, and thus at most one dedicated thread.
struct TestServer {
    server: Option<Server>,
    service: Arc<TestService>,
    events: mpsc::Receiver<Event>,
    port: u16,
    runtime: Runtime,
}

impl TestServer {
    fn start(options: ServerOptions) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (sender, events) = mpsc::channel();
        let service = Arc::new(TestService {
            events: sender,
            gate: Mutex::new(()),
            is_released: watch::Sender::new(false),
        });

        let entered = runtime.enter();
        let listener = BoundListener::bind(ListenerOptions::new("TEST", "127.0.0.1", 0)).unwrap();
        let port = listener.address().port();
        let server = Some(Server::start(vec![listener], service.clone(), options));
        drop(entered);

        Self { server, service, events, port, runtime }
    }

    fn connect(&self) -> Client {
        let stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Client(stream)
    }

    fn connect_on_thread(&self) -> Client {
        let mut client = self.connect();
        client.move_to_thread();
        client
    }

    fn next_event(&self) -> Event {
        self.events.recv_timeout(TIMEOUT).unwrap()
    }

    /// Whether the next special request has been passed to the service where it may block.
    fn has_started_on_thread(&self) -> bool {
        self.next_event() == Event::Started(Place::ThreadThatMayBlock)
    }
}

struct Client(TcpStream);

impl Client {
    /// Sends one request of `len` bytes for each name, in one write.
    fn send_sized(&mut self, names: &[u8], len: usize) {
        let mut bytes = Vec::new();
        for name in names {
            bytes.extend(u32::try_from(len).unwrap().to_be_bytes());
            bytes.extend(vec![*name; len]);
        }
        self.0.write_all(&bytes).unwrap();
    }

    fn send(&mut self, names: &[u8]) {
        self.send_sized(names, REQUEST_BYTES);
    }

    /// Checks the responses, and returns the place of the last request.
    fn receive(&mut self, names: &[u8]) -> Place {
        let mut place = 0;
        for name in names {
            let len = if *name == HUGE_RESPONSE { HUGE_BYTES } else { 2 };
            let mut response = vec![0; 4 + len];
            self.0.read_exact(&mut response).unwrap();

            assert_eq!(response[..4], u32::try_from(len).unwrap().to_be_bytes());
            assert_eq!(response[4], *name);
            assert!(response[6..] == vec![*name; len - 2]);
            place = response[5];
        }
        [Place::Runtime, Place::Thread, Place::ThreadThatMayBlock][usize::from(place)]
    }

    fn exchange(&mut self, names: &[u8]) -> Place {
        self.send(names);
        self.receive(names)
    }

    /// Coalescing pauses after the first window on the thread, so this waits for two in a row.
    fn move_to_thread(&mut self) {
        repeat_until_true(|| (0..2).all(|_| self.exchange(WINDOW) == Place::ThreadThatMayBlock));
    }

    fn expect_close(&mut self) {
        assert_eq!(self.0.read(&mut [0]).unwrap(), 0);
    }
}

/// On a loaded machine, a connection can leave its thread at any time, and a scenario then starts again.
fn repeat_until_true(mut attempt: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !attempt() {
        assert!(Instant::now() < deadline, "timed out");
    }
}

fn repeat_on_new_thread(scenario: impl Fn(TestServer, Client) -> bool) {
    repeat_until_true(|| {
        let server = TestServer::start(ServerOptions::default());
        let client = server.connect_on_thread();
        scenario(server, client)
    });
}

#[test]
fn incomplete_window_must_not_block() {
    repeat_on_new_thread(|_server, mut client| {
        let places = [client.exchange(b"abcd"), client.exchange(&[NOT_HELD])];
        assert!(!places.contains(&Place::ThreadThatMayBlock));
        places == [Place::Thread; 2]
    });
}

#[test]
fn requests_of_a_larger_window_must_not_block() {
    repeat_on_new_thread(|_server, mut client| {
        // They are small enough for one read.
        client.send_sized(b"abcdef", 1);
        let places = [client.receive(b"abcde"), client.receive(b"f")];

        assert!(!places.contains(&Place::ThreadThatMayBlock));
        places == [Place::Thread; 2]
    });
}

#[test]
fn connection_without_full_windows_returns_to_the_runtime_and_can_move_again() {
    let server = TestServer::start(ServerOptions::default());
    let mut client = server.connect_on_thread();

    repeat_until_true(|| client.exchange(b"a") == Place::Runtime);
    client.move_to_thread();
}

#[test]
fn silent_connection_gives_its_thread_to_another_and_is_still_served() {
    let server = TestServer::start(ServerOptions::default());
    let mut silent = server.connect_on_thread();
    let _other = server.connect_on_thread();

    // It is below any low watermark that the thread has set.
    silent.send_sized(b"a", 1);
    assert_eq!(silent.receive(b"a"), Place::Runtime);
}

#[test]
fn cpu_time_of_a_thread_is_counted() {
    let options = ServerOptions::default();
    let stats = options.stats.clone();
    let server = TestServer::start(options);

    let mut client = server.connect_on_thread();
    repeat_until_true(|| client.exchange(b"a") == Place::Runtime);
    assert!(stats.snapshot().dedicated_thread_cpu_time > Duration::ZERO);
}

#[test]
fn service_decides_which_requests_get_a_thread() {
    let server = TestServer::start(ServerOptions::default());
    let mut client = server.connect();

    for _ in 0..MANY_WINDOWS {
        assert_eq!(client.exchange(&[UNWANTED; 5]), Place::Runtime);
    }
}

#[test]
fn blocked_thread_delays_no_other_connection_and_counts_against_the_limit() {
    repeat_on_new_thread(|server, mut client| {
        let gate = server.service.gate.lock();
        client.send(b"abcdB");
        if !server.has_started_on_thread() {
            return false;
        }

        let mut other = server.connect();
        for _ in 0..MANY_WINDOWS {
            assert_eq!(other.exchange(WINDOW), Place::Runtime);
        }

        drop(gate);
        client.receive(b"abcdB");
        true
    });
}

#[test]
fn response_from_another_thread_wakes_the_connection() {
    repeat_on_new_thread(|server, mut client| {
        client.send(b"abcdW");
        let has_started = server.has_started_on_thread();
        client.receive(b"abcd");

        server.service.is_released.send_replace(true);
        client.receive(b"W");

        // Without the wakeup, the response would have waited until the connection had left its thread.
        has_started && client.exchange(WINDOW) != Place::Runtime
    });
}

#[test]
fn pending_response_survives_the_return_to_the_runtime() {
    repeat_on_new_thread(|server, mut client| {
        client.send(b"abcdW");
        let has_started = server.has_started_on_thread();

        // There is only one thread.
        server.connect_on_thread();
        server.service.is_released.send_replace(true);
        client.receive(b"abcdW");
        has_started
    });
}

#[test]
fn response_that_fills_the_socket_buffer_is_sent_whole() {
    repeat_on_new_thread(|_server, mut client| {
        client.exchange(b"abHde") == Place::ThreadThatMayBlock
    });
}

#[test]
fn huge_request_is_received_whole() {
    repeat_on_new_thread(|_server, mut client| {
        client.send_sized(b"a", HUGE_BYTES / 4);
        client.receive(b"a") == Place::Thread
    });
}

#[test]
fn malformed_frame_closes_the_connection_after_the_responses() {
    repeat_on_new_thread(|server, mut client| {
        client.send(b"ab");
        client.0.write_all(&[0xff; 4]).unwrap();

        let place = client.receive(b"ab");
        client.expect_close();
        assert_eq!(server.next_event(), Event::Closed);
        place == Place::Thread
    });
}

#[test]
fn disconnect_ends_a_pending_request() {
    repeat_on_new_thread(|server, mut client| {
        client.send(b"abcdW");
        let has_started = server.has_started_on_thread();

        client.0.shutdown(Shutdown::Write).unwrap();
        assert_eq!(server.next_event(), Event::Closed);
        has_started
    });
}

#[test]
fn shutdown_waits_for_a_blocked_request() {
    repeat_on_new_thread(|mut server, mut client| {
        let gate = server.service.gate.lock();
        client.send(b"abcdB");
        let has_started = server.has_started_on_thread();

        // One poll starts the shutdown.
        let mut shutdown = Box::pin(server.server.take().unwrap().shutdown(TIMEOUT));
        let started = async { tokio::time::timeout(Duration::ZERO, &mut shutdown).await };
        if server.runtime.block_on(started).is_ok() {
            assert!(!has_started);
            return false;
        }

        drop(gate);
        client.receive(b"abcdB");
        client.expect_close();
        assert_eq!(server.runtime.block_on(shutdown).cut, 0);
        has_started
    });
}

#[test]
fn dropped_server_closes_the_connection_of_a_blocked_thread() {
    repeat_on_new_thread(|mut server, mut client| {
        let gate = server.service.gate.lock();
        client.send(b"Bbcde");
        if !server.has_started_on_thread() {
            return false;
        }

        server.server = None;
        client.expect_close();

        drop(gate);
        assert_eq!(server.next_event(), Event::Closed);
        true
    });
}

#[test]
fn panic_closes_only_its_connection_and_frees_the_thread() {
    repeat_on_new_thread(|server, mut client| {
        client.send(b"abcdP");
        let has_started = server.has_started_on_thread();

        assert_eq!(server.next_event(), Event::Closed);
        client.expect_close();
        server.connect_on_thread();
        has_started
    });
}

#[test]
fn random_requests_keep_their_order_across_moves() {
    let mut options = ServerOptions::default();
    options.budget = MemoryBudget::new(20 * REQUEST_BYTES);

    let server = TestServer::start(options);
    let mut clients = [server.connect(), server.connect()];

    std::thread::scope(|scope| {
        for (seed, client) in (0..).zip(&mut clients) {
            scope.spawn(move || {
                let mut random = fastrand::Rng::with_seed(seed);
                for _ in 0..5 {
                    client.move_to_thread();
                    (0..10).for_each(|_| exchange_random_requests(client, &mut random));
                }
            });
        }
    });
}

fn exchange_random_requests(client: &mut Client, random: &mut fastrand::Rng) {
    let mut names = Vec::from_iter((0..random.usize(1..12)).map(|_| random.u8(b'a'..=b'z')));
    let special = random.choice([b'a', NOT_HELD, THROTTLE, UNWANTED]).unwrap();
    names.insert(random.usize(..=names.len()), special);

    for part in names.chunks(random.usize(1..8)) {
        client.send_sized(part, random.usize(1..4 * REQUEST_BYTES));
    }
    client.receive(&names);
}
