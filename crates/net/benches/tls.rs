//! Measures the cost of TLS for a listener that sends file ranges: `cargo bench -p ottla-net --bench tls`.
//!
//! It reports the CPU time of the listener's thread, compared with plain TCP and with rustls encrypting the same bytes
//! in memory. The client does not decrypt what it receives, so that it does not compete for the CPU.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::cast_precision_loss,
    reason = "a benchmark fails by panicking and prints its results"
)]

use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_codec::{FileRange, Part, Parts};
use ottla_net::{
    BoundListener, ConnectionContext, Handled, ListenerOptions, Server, ServerOptions, Service,
    ServiceResponse,
};
use ottla_tls::rustls::{ClientConnection, Connection, ServerConnection};
use ottla_tls::{ServerTls, StoreType, TlsSettings, cipher_suite_name};

/// The size of one response, which matches a consumer's per-partition fetch size.
const RESPONSE_LEN: usize = 1 << 20;
const RESPONSE_COUNT: usize = 4_000;

/// Sends the whole file for each frame, and records its thread's CPU time.
struct FileService {
    file: Arc<File>,
    cpu_time: AtomicU64,
}

impl Service for FileService {
    type Session = ();

    fn open(&self, _: &Arc<ConnectionContext>) {}

    fn call(&self, _: &mut (), _: &Arc<ConnectionContext>, _: Bytes) -> Handled {
        self.cpu_time.store(thread_cpu_time(), Relaxed);
        let range = FileRange { file: Arc::clone(&self.file), position: 0, len: RESPONSE_LEN };
        ServiceResponse::Send(Parts::from(vec![Part::File(range)])).into()
    }
}

/// The CPU time of this thread, in nanoseconds.
fn thread_cpu_time() -> u64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    u64::try_from(time.tv_sec * 1_000_000_000 + time.tv_nsec).unwrap()
}

fn settings() -> TlsSettings {
    let store = |name: &str| {
        Some(PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../tls/tests/stores").join(name))
    };
    let mut settings = TlsSettings::default();
    settings.key_store = store("server.pem");
    settings.key_store_type = StoreType::Pem;
    settings.trust_store = store("ca.pem");
    settings.trust_store_type = StoreType::Pem;
    settings
}

fn client() -> Connection {
    let config = settings().client_config().unwrap();
    ClientConnection::new(config, "localhost".try_into().unwrap()).unwrap().into()
}

fn main() {
    bench_half_open();
    bench_in_memory();
    for encrypted in [false, true] {
        bench_over_tcp(encrypted);
    }
}

fn report(what: &str, bytes: usize, elapsed: Duration, cpu_time: u64) {
    let gigabytes = bytes as f64 / 1e9;
    let speed = gigabytes / elapsed.as_secs_f64();
    let cost = cpu_time as f64 / 1e9 / gigabytes;
    println!("{what:<32} {speed:>6.2} GB/s {cost:>7.3} CPU s/GB");
}

/// Encrypts the same bytes with rustls alone.
fn bench_in_memory() {
    let mut client = client();
    let mut server: Connection =
        ServerConnection::new(settings().server_config().unwrap()).unwrap().into();
    server.set_buffer_limit(None);
    while client.wants_write() || server.wants_write() {
        transfer(&mut client, &mut server);
        transfer(&mut server, &mut client);
    }
    let data = vec![7; 128 << 10];
    let mut sink = vec![0; 256 << 10];
    let (start, cpu_time) = (Instant::now(), thread_cpu_time());
    for _ in 0..RESPONSE_COUNT * RESPONSE_LEN / data.len() {
        server.writer().write_all(&data).unwrap();
        while server.wants_write() {
            server.write_tls(&mut &mut sink[..]).unwrap();
        }
    }
    let suite = cipher_suite_name(server.negotiated_cipher_suite().unwrap().suite());
    let what = format!("rustls alone, {}", suite.trim_start_matches("TLS_"));
    report(&what, RESPONSE_COUNT * RESPONSE_LEN, start.elapsed(), thread_cpu_time() - cpu_time);
}

fn transfer(from: &mut Connection, to: &mut Connection) {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).unwrap();
    }
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        to.read_tls(&mut rest).unwrap();
        to.process_new_packets().unwrap();
    }
}

/// Measures the memory per connection with an incomplete handshake: the client has sent nothing, or only its
/// ClientHello.
fn bench_half_open() {
    const CLIENTS: usize = 300;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut options = ListenerOptions::new("BENCH", "127.0.0.1", 0);
    options.tls = Some(Arc::new(ServerTls::server(settings()).unwrap()));
    let service = Arc::new(FileService {
        file: Arc::new(File::open("/dev/null").unwrap()),
        cpu_time: AtomicU64::new(0),
    });
    runtime.block_on(async {
        let listener = BoundListener::bind(options).unwrap();
        let address = listener.address();
        let server = Server::start(vec![listener], service, ServerOptions::default());
        let mut hello = Vec::new();
        client().write_tls(&mut hello).unwrap();
        let mut streams = Vec::new();
        for (what, sent) in [("silent", &[][..]), ("hello", &hello)] {
            let before = resident_bytes();
            for _ in 0..CLIENTS {
                let mut stream = TcpStream::connect(address).unwrap();
                stream.write_all(sent).unwrap();
                streams.push(stream);
                // Give the listener's handshake threads time to respond.
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            let cost = resident_bytes().saturating_sub(before) / CLIENTS;
            println!("a half-open handshake, {what:<8} {cost:>7} bytes");
        }
        println!("{} connections are open", server.stats().snapshot().open);
    });
}

/// The resident memory of this process, in bytes.
fn resident_bytes() -> usize {
    let pages = std::fs::read_to_string("/proc/self/statm").unwrap();
    pages.split(' ').nth(1).unwrap().parse::<usize>().unwrap() * 4096
}

fn bench_over_tcp(encrypted: bool) {
    let path = std::env::temp_dir().join(format!("ottla-bench-tls-{}", std::process::id()));
    std::fs::write(&path, vec![7; RESPONSE_LEN]).unwrap();
    let file = Arc::new(File::open(&path).unwrap());
    std::fs::remove_file(&path).unwrap();
    let service = Arc::new(FileService { file, cpu_time: AtomicU64::new(0) });
    let mut options = ListenerOptions::new("BENCH", "127.0.0.1", 0);
    options.tls = encrypted.then(|| Arc::new(ServerTls::server(settings()).unwrap()));
    let (address_sender, address_receiver) = std::sync::mpsc::channel();
    let served = Arc::clone(&service);
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let thread = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = BoundListener::bind(options).unwrap();
            address_sender.send(listener.address()).unwrap();
            let _server = Server::start(vec![listener], served, ServerOptions::default());
            let _ = stopped.await;
        });
    });
    let mut stream = TcpStream::connect(address_receiver.recv().unwrap()).unwrap();
    let mut session = encrypted.then(client);
    if let Some(session) = &mut session {
        session.complete_io(&mut stream).unwrap();
    }
    let mut send_request = |stream: &mut TcpStream| match &mut session {
        None => stream.write_all(b"\0\0\0\x01x").unwrap(),
        Some(session) => {
            session.writer().write_all(b"\0\0\0\x01x").unwrap();
            session.write_tls(stream).unwrap();
        }
    };
    let mut buffer = vec![0; 1 << 20];
    let (mut start, mut cpu_time) = (Instant::now(), 0);
    for at in 0..=RESPONSE_COUNT {
        send_request(&mut stream);
        let mut remaining = RESPONSE_LEN;
        // With TLS, slightly more bytes arrive; the surplus is counted towards the next response.
        while remaining > 0 {
            let read = stream.read(&mut buffer).unwrap();
            assert!(read > 0);
            remaining = remaining.saturating_sub(read);
        }
        if at == 0 {
            (start, cpu_time) = (Instant::now(), service.cpu_time.load(Relaxed));
        }
    }
    let what = if encrypted { "listener with TLS 1.3" } else { "listener without TLS" };
    let spent = service.cpu_time.load(Relaxed) - cpu_time;
    report(what, RESPONSE_COUNT * RESPONSE_LEN, start.elapsed(), spent);
    drop(stream);
    let _ = stop.send(());
    thread.join().unwrap();
}
