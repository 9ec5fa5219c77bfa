//! Measures how a storm of TLS handshakes affects a connected client: `cargo bench -p ottla-net --bench storm`.
//!
//! The client sends 1,000 requests per second, and latency is measured from when a request was due. It is measured
//! while the listener is idle, and from when 2,000 other clients connect at once until each has received the listener's
//! signature. The other clients' key computations happen outside that period, and their thread runs only on an idle
//! core (`chrt --idle`), since they simulate other machines.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "a benchmark fails by panicking and prints its results"
)]

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_codec::{Part, Parts};
use ottla_net::{
    Answer, BoundListener, ConnectionContext, Handled, ListenerOptions, Server, ServerOptions,
    Service,
};
use ottla_tls::rustls::client::Resumption;
use ottla_tls::rustls::{ClientConfig, ClientConnection, StreamOwned};
use ottla_tls::{ServerTls, StoreType, TlsSettings};

const HANDSHAKES: usize = 2_000;
const ROUNDS: usize = 5;

type Client = StreamOwned<ClientConnection, TcpStream>;

struct Echo;

impl Service for Echo {
    type Session = ();

    fn open(&self, _: &Arc<ConnectionContext>) {}

    fn call(&self, _: &mut (), _: &Arc<ConnectionContext>, frame: Bytes) -> Handled {
        Answer::Send(Parts::from(vec![Part::Bytes(frame)])).into()
    }
}

fn main() {
    let _ = ottla_sys::raise_open_files_max();
    for (key, store) in [("EC P-256", "server.pem"), ("RSA 2048", "version-1.pem")] {
        let stores = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../tls/tests/stores");
        let mut settings = TlsSettings::default();
        (settings.key_store, settings.key_store_type) = (Some(stores.join(store)), StoreType::Pem);
        (settings.trust_store, settings.trust_store_type) =
            (Some(stores.join("ca.pem")), StoreType::Pem);
        measure(key, settings);
    }
}

fn measure(key: &str, settings: TlsSettings) {
    let mut config = ClientConfig::clone(&settings.client_config().unwrap());
    config.resumption = Resumption::disabled();
    let config = Arc::new(config);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _entered = runtime.enter();
    let mut options = ListenerOptions::new("BENCH", "127.0.0.1", 0);
    // With a short backlog the kernel would spread the storm over several seconds.
    options.backlog = 4_096;
    options.tls = Some(Arc::new(ServerTls::server(settings).unwrap()));
    let listener = BoundListener::bind(options).unwrap();
    let address = listener.address();
    let server = Server::start(vec![listener], Arc::new(Echo), ServerOptions::default());
    let session =
        || ClientConnection::new(Arc::clone(&config), "localhost".try_into().unwrap()).unwrap();
    let mut client = connect(address, session());
    ask(&mut client);
    let (mut calm, mut stormy, mut took) = (Vec::new(), Vec::new(), Duration::ZERO);
    for _ in 0..ROUNDS {
        calm.extend(ask_while(&mut client, |asked| asked < 500));
        let sessions = (0..HANDSHAKES).map(|_| session()).collect();
        let begun = Instant::now();
        let others = std::thread::spawn(move || storm(address, sessions));
        stormy.extend(ask_while(&mut client, |_| !others.is_finished()));
        took += begun.elapsed();
        // Check on a sample that the responses were valid handshakes.
        others.join().unwrap().iter_mut().step_by(50).for_each(ask);
        while server.stats().snapshot().open > 1 {
            ask(&mut client);
        }
    }
    println!(
        "{key}: {:.0} handshakes per second",
        (ROUNDS * HANDSHAKES) as f64 / took.as_secs_f64()
    );
    for (what, mut times) in [("calm", calm), ("storm", stormy)] {
        times.sort_unstable();
        let [p50, p99, p999] =
            [500, 990, 999].map(|rank| times[times.len() * rank / 1000].as_micros());
        println!(
            "  {what:<6} p50 {p50:>6} µs   p99 {p99:>6} µs   p99.9 {p999:>6} µs   {} samples",
            times.len()
        );
    }
}

fn connect(address: SocketAddr, session: ClientConnection) -> Client {
    let socket = TcpStream::connect(address).unwrap();
    socket.set_nodelay(true).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    StreamOwned::new(session, socket)
}

fn ask(client: &mut Client) {
    client.write_all(b"\0\0\0\x01x").unwrap();
    client.read_exact(&mut [0; 5]).unwrap();
}

fn ask_while(client: &mut Client, goes_on: impl Fn(usize) -> bool) -> Vec<Duration> {
    let (mut times, mut due) = (Vec::new(), Instant::now());
    while goes_on(times.len()) || due < Instant::now() {
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        ask(client);
        times.push(due.elapsed());
        due += Duration::from_millis(1);
    }
    times
}

fn storm(address: SocketAddr, sessions: Vec<ClientConnection>) -> Vec<Client> {
    let thread = rustix::thread::gettid().as_raw_nonzero().to_string();
    assert!(
        Command::new("chrt").args(["--idle", "--pid", "0", &thread]).status().unwrap().success()
    );
    let mut all: Vec<Client> =
        sessions.into_iter().map(|session| connect(address, session)).collect();
    for client in &mut all {
        client.conn.write_tls(&mut client.sock).unwrap();
    }
    for client in all.iter().rev() {
        client.sock.peek(&mut [0]).unwrap();
    }
    all
}
