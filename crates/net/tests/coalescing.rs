//! A client that keeps five requests pending has them passed to the service together, and never loses one by that.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests fail by panicking")]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_codec::Part;
use ottla_net::{
    BoundListener, ConnectionContext, Handled, ListenerOptions, MemoryBudget, Server,
    ServerOptions, Service, ServiceResponse,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc, watch};

const TIMEOUT: Duration = Duration::from_secs(20);
const LARGE: usize = 10_000;

/// The first byte of a request that must not be held.
const URGENT: u8 = b'!';
/// The first byte of a request that closes the connection as soon as a later one is held in a backlog.
const CLOSING: u8 = b'#';
/// The size of a request that indicates a backlog.
const FULL: usize = 40_000;

#[derive(Debug, PartialEq)]
enum Event {
    /// The connection has asked whether it may hold this request.
    Offered(u8),
    /// The same for a full request.
    Backlog(u8),
    Handled(Vec<u8>),
}

/// Responds with each request's first byte, after a wait that stands for an fsync.
struct SlowService {
    events: mpsc::UnboundedSender<Event>,
    is_responding: watch::Receiver<bool>,
    on_backlog: Arc<Notify>,
}

impl Service for SlowService {
    type Session = ();

    fn open(&self, _: &Arc<ConnectionContext>) {}

    fn call(&self, (): &mut (), connection: &Arc<ConnectionContext>, frame: Bytes) -> Handled {
        self.call_run(&mut (), connection, vec![frame]).remove(0)
    }

    fn gathers(&self, (): &()) -> bool {
        true
    }

    fn coalesces(&self, frame: &Bytes) -> bool {
        let _ = self.events.send(Event::Offered(frame[0]));
        frame[0] != URGENT && frame.len() < FULL
    }

    fn coalesces_backlog(&self, frame: &Bytes) -> bool {
        let is_full = frame.len() >= FULL;
        if is_full {
            let _ = self.events.send(Event::Backlog(frame[0]));
            self.on_backlog.notify_waiters();
        }
        is_full
    }

    fn call_run(
        &self,
        (): &mut (),
        _: &Arc<ConnectionContext>,
        frames: Vec<Bytes>,
    ) -> Vec<Handled> {
        let _ = self.events.send(Event::Handled(frames.iter().map(|frame| frame[0]).collect()));

        let respond = |frame: Bytes| {
            if frame[0] == CLOSING {
                let on_backlog = self.on_backlog.clone();
                return Handled::later(async move {
                    on_backlog.notified().await;
                    ServiceResponse::Close("closed by the test".into())
                });
            }

            let mut is_responding = self.is_responding.clone();
            Handled::later(async move {
                tokio::task::yield_now().await;
                let _ = is_responding.wait_for(|is_responding| *is_responding).await;
                ServiceResponse::Send(vec![Part::Bytes(frame.slice(..1))].into())
            })
        };
        frames.into_iter().map(respond).collect()
    }
}

struct Client {
    server: Server,
    stream: TcpStream,
    events: mpsc::UnboundedReceiver<Event>,
    is_responding: watch::Sender<bool>,
}

impl Client {
    async fn connect_to_new_server(options: ServerOptions) -> Self {
        let listener = BoundListener::bind(ListenerOptions::new("TEST", "127.0.0.1", 0)).unwrap();
        let port = listener.address().port();
        let (sender, events) = mpsc::unbounded_channel();
        let is_responding = watch::Sender::new(true);
        let service = SlowService {
            events: sender,
            is_responding: is_responding.subscribe(),
            on_backlog: Arc::default(),
        };
        let server = Server::start(vec![listener], Arc::new(service), options);

        let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        stream.set_nodelay(true).unwrap();
        Self { server, stream, events, is_responding }
    }

    /// The server reads the full request `a` while an earlier one is pending, and holds it.
    async fn with_backlog(options: ServerOptions) -> Self {
        let mut client = Self::connect_to_new_server(options).await;
        client.is_responding.send_replace(false);
        client.send(b"1a", FULL).await;

        assert_eq!(client.next_call().await, b"1");
        assert_eq!(client.next_event().await, Event::Backlog(b'a'));
        client.is_responding.send_replace(true);
        client.expect_responses(b"1").await;
        client
    }

    /// Fills the window once. The server then reads the large request `a`, and holds it.
    async fn with_held_request(options: ServerOptions) -> Self {
        let mut client = Self::connect_to_new_server(options).await;
        client.send(b"12345", 1).await;
        client.expect_responses(b"12345").await;
        assert_eq!(client.next_call().await, b"12345");

        client.send(b"a", LARGE).await;
        assert_eq!(client.next_event().await, Event::Offered(b'a'));
        client
    }

    /// Sends one request of `len` bytes for each name, in one write.
    async fn send(&mut self, names: &[u8], len: usize) {
        let mut bytes = Vec::new();
        for name in names {
            bytes.extend(u32::try_from(len).unwrap().to_be_bytes());
            bytes.extend(std::iter::repeat_n(*name, len));
        }
        self.stream.write_all(&bytes).await.unwrap();
    }

    async fn expect_responses(&mut self, names: &[u8]) {
        for name in names {
            let mut response = [0; 5];
            let read = self.stream.read_exact(&mut response);
            tokio::time::timeout(TIMEOUT, read).await.unwrap().unwrap();
            assert_eq!(response, [0, 0, 0, 1, *name]);
        }
    }

    async fn next_event(&mut self) -> Event {
        tokio::time::timeout(TIMEOUT, self.events.recv()).await.unwrap().unwrap()
    }

    async fn next_call(&mut self) -> Vec<u8> {
        loop {
            if let Event::Handled(names) = self.next_event().await {
                return names;
            }
        }
    }
}

#[tokio::test]
async fn requests_that_arrive_separately_are_handled_together() {
    // On a loaded machine, the wait can expire first.
    for _ in 0..100 {
        let mut client = Client::with_held_request(ServerOptions::default()).await;
        client.send(b"bcde", LARGE).await;
        client.expect_responses(b"abcde").await;

        if client.next_call().await == b"abcde" {
            return;
        }
    }
    panic!("no group was complete");
}

#[tokio::test]
async fn incomplete_group_is_handled_and_so_are_later_small_requests() {
    let mut client = Client::with_held_request(ServerOptions::default()).await;
    client.send(b"b", 1).await;
    client.expect_responses(b"ab").await;

    client.send(b"c", 1).await;
    client.expect_responses(b"c").await;
}

#[tokio::test]
async fn other_request_follows_the_held_ones() {
    let mut client = Client::with_held_request(ServerOptions::default()).await;
    client.send(&[URGENT, b'b'], LARGE).await;
    client.expect_responses(&[b'a', URGENT, b'b']).await;
}

#[tokio::test]
async fn larger_window_keeps_its_order() {
    let mut client = Client::with_held_request(ServerOptions::default()).await;
    client.send(b"bcdefghijklm", LARGE).await;
    client.expect_responses(b"abcdefghijklm").await;
}

#[tokio::test]
async fn held_request_is_handled_if_the_client_disconnects() {
    let mut client = Client::with_held_request(ServerOptions::default()).await;
    client.stream.shutdown().await.unwrap();
    assert_eq!(client.next_call().await, b"a");
}

#[tokio::test]
async fn held_request_gets_its_response_before_a_malformed_frame_closes_the_connection() {
    let mut client = Client::with_held_request(ServerOptions::default()).await;
    client.stream.write_all(&[0xff; 4 * LARGE]).await.unwrap();
    client.expect_responses(b"a").await;
}

#[tokio::test]
async fn held_request_gets_its_response_in_a_shutdown() {
    let mut client = Client::with_held_request(ServerOptions::default()).await;
    let shutdown = tokio::spawn(client.server.shutdown(TIMEOUT));

    let mut responses = Vec::new();
    client.stream.read_to_end(&mut responses).await.unwrap();
    drop(client.stream);

    assert_eq!(responses, [0, 0, 0, 1, b'a']);
    assert_eq!(shutdown.await.unwrap().cut, 0);
}

#[tokio::test]
async fn held_requests_do_not_wait_for_their_own_memory() {
    let mut options = ServerOptions::default();
    options.budget = MemoryBudget::new(3 * LARGE);

    let mut client = Client::with_held_request(options).await;
    client.send(b"bcde", LARGE).await;
    client.expect_responses(b"abcde").await;
}

#[tokio::test]
async fn requests_of_a_backlog_are_handled_together() {
    // On a loaded machine, the wait can expire first.
    for _ in 0..100 {
        let mut client = Client::with_backlog(ServerOptions::default()).await;
        client.send(b"bcde", FULL).await;
        client.expect_responses(b"abcde").await;

        if client.next_call().await == b"abcde" {
            return;
        }
    }
    panic!("no group was complete");
}

#[tokio::test]
async fn last_request_of_a_backlog_gets_its_response() {
    let mut client = Client::with_backlog(ServerOptions::default()).await;
    client.expect_responses(b"a").await;
}

#[tokio::test]
async fn backlog_is_handled_if_the_client_disconnects() {
    let mut client = Client::with_backlog(ServerOptions::default()).await;
    client.stream.shutdown().await.unwrap();
    assert_eq!(client.next_call().await, b"a");
}

#[tokio::test]
async fn backlog_is_dropped_if_an_earlier_request_decides_to_close() {
    let options = ServerOptions::default();
    let budget = options.budget.clone();
    let mut client = Client::connect_to_new_server(options).await;
    client.is_responding.send_replace(false);

    for (name, len) in [(b'1', FULL), (CLOSING, 1)] {
        client.send(&[name], len).await;
        assert_eq!(client.next_call().await, [name]);
    }
    client.send(b"a", FULL).await;
    assert_eq!(client.next_event().await, Event::Backlog(b'a'));

    // Only the two requests that have been handled keep their memory.
    let released = async {
        while budget.used() > FULL + 1 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, released).await.unwrap();

    client.is_responding.send_replace(true);
    client.expect_responses(b"1").await;
    assert_eq!(client.stream.read(&mut [0]).await.unwrap(), 0);
    assert_eq!(client.events.try_recv().ok(), None);
}

#[tokio::test]
async fn backlog_does_not_wait_for_its_own_memory() {
    let mut options = ServerOptions::default();
    options.budget = MemoryBudget::new(3 * FULL);

    let mut client = Client::with_backlog(options).await;
    client.send(b"bcde", FULL).await;
    client.expect_responses(b"abcde").await;
}

#[tokio::test]
async fn small_request_follows_the_backlog() {
    let mut client = Client::with_backlog(ServerOptions::default()).await;
    client.send(b"b", 1).await;
    client.send(b"c", FULL).await;
    client.expect_responses(b"abc").await;
}

#[tokio::test]
async fn full_request_ends_a_burst() {
    let mut client = Client::with_held_request(ServerOptions::default()).await;
    client.send(b"b", FULL).await;
    client.expect_responses(b"ab").await;

    assert_eq!(client.next_call().await, b"a");
    assert_eq!(client.next_call().await, b"b");
}

#[tokio::test]
async fn backlog_stays_within_the_in_flight_limit() {
    let mut options = ServerOptions::default();
    options.in_flight_max = 6;

    let mut client = Client::connect_to_new_server(options).await;
    client.is_responding.send_replace(false);
    client.send(b"ab", 1).await;
    client.send(b"cdef", FULL).await;
    client.send(b"gh", 1).await;

    let mut handled = Vec::new();
    while handled.len() < 6 {
        handled.extend(client.next_call().await);
    }
    assert_eq!(handled, b"abcdef");

    // The server shares this thread, so it has already done all that it would do with the other frames.
    assert_eq!(client.events.try_recv().ok(), None);

    client.is_responding.send_replace(true);
    client.expect_responses(b"abcdefgh").await;
}
