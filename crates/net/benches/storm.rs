//! Measures how a storm of TLS handshakes affects a connected client: `cargo bench -p ottla-net --bench storm`.
//!
//! The client sends 1,000 requests per second, and latency is measured from when a request was due: first with an idle
//! listener, then during a storm in which 2,000 other clients connect at once. The storm ends when the listener has
//! responded to every ClientHello. Those clients stand in for other machines, so they must not compete for the CPU:
//! they generate their keys beforehand, and their thread runs only on an idle core (`chrt --idle`).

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
    BoundListener, ConnectionContext, Handled, ListenerOptions, Server, ServerOptions, Service,
    ServiceResponse,
};
use ottla_tls::rustls::client::Resumption;
use ottla_tls::rustls::{ClientConfig, ClientConnection, StreamOwned};
use ottla_tls::{ServerTls, StoreType, TlsSettings};

const HANDSHAKES: usize = 2_000;
const ROUNDS: usize = 5;

type Client = StreamOwned<ClientConnection, TcpStream>;

struct EchoService;

impl Service for EchoService {
    type Session = ();

    fn open(&self, _: &Arc<ConnectionContext>) {}

    fn call(&self, _: &mut (), _: &Arc<ConnectionContext>, frame: Bytes) -> Handled {
        ServiceResponse::Send(Parts::from(vec![Part::Bytes(frame)])).into()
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
    let server = Server::start(vec![listener], Arc::new(EchoService), ServerOptions::default());
    let session =
        || ClientConnection::new(Arc::clone(&config), "localhost".try_into().unwrap()).unwrap();
    let mut client = connect(address, session());
    round_trip(&mut client);
    let (mut baseline, mut during_storm, mut elapsed) = (Vec::new(), Vec::new(), Duration::ZERO);
    for _ in 0..ROUNDS {
        baseline.extend(measure_latencies(&mut client, |sent| sent < 500));
        let sessions = (0..HANDSHAKES).map(|_| session()).collect();
        let start = Instant::now();
        let others = std::thread::spawn(move || run_handshake_storm(address, sessions));
        during_storm.extend(measure_latencies(&mut client, |_| !others.is_finished()));
        elapsed += start.elapsed();
        // Complete every 50th handshake and send a request, to check that the listener's responses were valid.
        others.join().unwrap().iter_mut().step_by(50).for_each(round_trip);
        while server.stats().snapshot().open > 1 {
            round_trip(&mut client);
        }
    }
    println!(
        "{key}: {:.0} handshakes per second",
        (ROUNDS * HANDSHAKES) as f64 / elapsed.as_secs_f64()
    );
    for (what, mut latencies) in [("calm", baseline), ("storm", during_storm)] {
        latencies.sort_unstable();
        let [p50, p99, p999] =
            [500, 990, 999].map(|rank| latencies[latencies.len() * rank / 1000].as_micros());
        println!(
            "  {what:<6} p50 {p50:>6} µs   p99 {p99:>6} µs   p99.9 {p999:>6} µs   {} samples",
            latencies.len()
        );
    }
}

fn connect(address: SocketAddr, session: ClientConnection) -> Client {
    let socket = TcpStream::connect(address).unwrap();
    socket.set_nodelay(true).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    StreamOwned::new(session, socket)
}

fn round_trip(client: &mut Client) {
    client.write_all(b"\0\0\0\x01x").unwrap();
    client.read_exact(&mut [0; 5]).unwrap();
}

fn measure_latencies(
    client: &mut Client,
    should_continue: impl Fn(usize) -> bool,
) -> Vec<Duration> {
    let (mut latencies, mut due) = (Vec::new(), Instant::now());
    while should_continue(latencies.len()) || due < Instant::now() {
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        round_trip(client);
        latencies.push(due.elapsed());
        due += Duration::from_millis(1);
    }
    latencies
}

fn run_handshake_storm(address: SocketAddr, sessions: Vec<ClientConnection>) -> Vec<Client> {
    let thread = rustix::thread::gettid().as_raw_nonzero().to_string();
    assert!(
        Command::new("chrt").args(["--idle", "--pid", "0", &thread]).status().unwrap().success()
    );
    let mut clients: Vec<Client> =
        sessions.into_iter().map(|session| connect(address, session)).collect();
    for client in &mut clients {
        client.conn.write_tls(&mut client.sock).unwrap();
    }
    for client in clients.iter().rev() {
        client.sock.peek(&mut [0]).unwrap();
    }
    clients
}
