//! Tests of the server and outbound connections with TLS: data transfer, the client identity that the service sees, and
//! handshake failures. The key and trust stores come from the `tls` crate.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests fail by panicking")]

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_codec::{FileRange, Part, Parts};
use ottla_net::{
    BoundListener, ConnectError, ConnectionContext, Handled, ListenerOptions, NetStats, Outbound,
    OutboundOptions, Server, ServerOptions, Service, ServiceResponse,
};
use ottla_tls::{ClientAuth, ClientTls, ServerTls, StoreType, TlsSettings};
use ottla_types::WallTime;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const TIMEOUT: Duration = Duration::from_secs(20);
const FILE_LEN: usize = 600_000;
const NOW: WallTime = WallTime::from_millis(1_798_761_600_000);

/// Responds to `who` with the client's TLS details and to `file N` with a file range; echoes everything else.
struct ScriptedService(Arc<File>);

impl Service for ScriptedService {
    type Session = ();

    fn open(&self, _: &Arc<ConnectionContext>) {}

    fn call(&self, _: &mut (), connection: &Arc<ConnectionContext>, frame: Bytes) -> Handled {
        let id = Part::Bytes(frame.slice(..4));
        let command = frame.slice(4..);
        let parts = if &command[..] == b"who" {
            vec![id, Part::Bytes(format!("{:?}", connection.tls).into())]
        } else if let Some(len) = command.strip_prefix(b"file ") {
            let len = std::str::from_utf8(len).unwrap().parse().unwrap();
            let range = FileRange { file: Arc::clone(&self.0), position: 10, len };
            let tail = Part::Bytes(Bytes::from_static(b"tail"));
            vec![id, Part::File(range.clone()), tail.clone(), Part::File(range), tail]
        } else {
            vec![id, Part::Bytes(command)]
        };
        ServiceResponse::Send(Parts::from(parts)).into()
    }
}

fn test_store_path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../tls/tests/stores").join(name)
}

fn server_settings(keys: &str) -> TlsSettings {
    let mut settings = TlsSettings::default();
    settings.key_store = Some(test_store_path(keys));
    settings.key_store_type = StoreType::Pem;
    settings.trust_store = Some(test_store_path("ca.pem"));
    settings.trust_store_type = StoreType::Pem;
    settings.client_auth = ClientAuth::Requested;
    settings
}

fn client_options(trust: &str, keys: Option<&str>) -> OutboundOptions {
    let mut settings = TlsSettings::default();
    settings.trust_store = Some(test_store_path(trust));
    settings.trust_store_type = StoreType::Pem;
    settings.key_store = keys.map(test_store_path);
    settings.key_store_password = keys.map(|_| "secret".into());
    let mut options = OutboundOptions::default();
    options.tls = Some(Arc::new(ClientTls::client(settings).unwrap()));
    options
}

struct TestServer {
    server: Server,
    port: u16,
    tls: Arc<ServerTls>,
}

fn start_server(settings: TlsSettings, handshake_max: Duration) -> TestServer {
    let path = std::env::temp_dir().join(format!(
        "ottla-net-tls-{}-{:?}",
        std::process::id(),
        std::thread::current().id()
    ));
    let mut file =
        File::options().read(true).write(true).create(true).truncate(true).open(&path).unwrap();
    std::fs::remove_file(&path).unwrap();
    file.write_all(&file_content(0, FILE_LEN)).unwrap();
    let tls = Arc::new(ServerTls::server(settings).unwrap());
    let mut options = ListenerOptions::new("SSL", "127.0.0.1", 0);
    options.tls = Some(Arc::clone(&tls));
    options.handshake_max = handshake_max;
    let listener = BoundListener::bind(options).unwrap();
    let port = listener.address().port();
    let service = Arc::new(ScriptedService(Arc::new(file)));
    TestServer {
        server: Server::start(vec![listener], service, ServerOptions::default()),
        port,
        tls,
    }
}

fn file_content(from: usize, len: usize) -> Vec<u8> {
    (from..from + len).map(|at| u8::try_from(at % 251).unwrap()).collect()
}

impl TestServer {
    async fn connect(&self, options: &OutboundOptions) -> Result<Outbound, ConnectError> {
        Outbound::connect("127.0.0.1", self.port, options).await
    }
}

async fn round_trip(peer: &Outbound, command: &[u8]) -> Bytes {
    let request = |id: i32| {
        let frame = [&id.to_be_bytes()[..], command].concat();
        Ok::<_, String>(Parts::from(vec![Part::Bytes(frame.into())]))
    };
    peer.call(TIMEOUT, request).await.unwrap().slice(4..)
}

#[tokio::test]
async fn frames_and_file_ranges_arrive_intact() {
    let fixture = start_server(server_settings("server.pem"), TIMEOUT);
    let peer = fixture.connect(&client_options("ca.pem", None)).await.unwrap();
    for len in [1, 16_000, 100_000, 5 << 20] {
        let command = file_content(7, len);
        assert!(round_trip(&peer, &command).await == command, "{len}");
    }
    for len in [0, 1, 5_000, 131_072, FILE_LEN - 10] {
        let expected = [&file_content(10, len)[..], b"tail"].concat().repeat(2);
        assert!(round_trip(&peer, format!("file {len}").as_bytes()).await == expected, "{len}");
    }
    // Pipelined, from several tasks.
    let calls: Vec<_> = (0..50)
        .map(|at| {
            let peer = peer.clone();
            tokio::spawn(async move {
                round_trip(&peer, &file_content(at, 3_000)).await == file_content(at, 3_000)
            })
        })
        .collect();
    for call in calls {
        assert!(call.await.unwrap());
    }
    assert_eq!(fixture.server.stats().snapshot().handshakes, 1);
}

#[tokio::test]
async fn service_sees_the_client_certificate() {
    let fixture = start_server(server_settings("server.pem"), TIMEOUT);
    for (keys, name) in [(Some("client.p12"), "Some(\"CN=alice,OU=Clients\")"), (None, "None")] {
        let peer = fixture.connect(&client_options("ca.pem", keys)).await.unwrap();
        let details = round_trip(&peer, b"who").await;
        let details = std::str::from_utf8(&details).unwrap();
        assert!(
            details.starts_with("Some(TLSv1.3 TLS_") && details.ends_with(&format!(" {name})")),
            "{details}"
        );
    }
}

async fn wait_for_failed_handshakes(stats: &NetStats, count: u64) {
    let counted = async {
        while stats.snapshot().failed_handshakes < count {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, counted).await.unwrap();
}

#[tokio::test]
async fn failed_handshakes_are_explained_and_counted() {
    let fixture = start_server(server_settings("server.pem"), TIMEOUT);
    let untrusted = fixture.connect(&client_options("self-signed.pem", None)).await.unwrap_err();
    assert_eq!(
        untrusted.to_string(),
        "TLS handshake with 127.0.0.1 failed: invalid peer certificate: UnknownIssuer"
    );
    wait_for_failed_handshakes(fixture.server.stats(), 1).await;
    // A client without TLS.
    let mut plain = TcpStream::connect(("127.0.0.1", fixture.port)).await.unwrap();
    plain.write_all(b"\0\0\0\x10\0\x12\0\x04 and so on").await.unwrap();
    let _ = tokio::time::timeout(TIMEOUT, plain.read_to_end(&mut Vec::new())).await.unwrap();
    wait_for_failed_handshakes(fixture.server.stats(), 2).await;
    // A client that connects and closes without sending anything does not count as a failed handshake.
    drop(TcpStream::connect(("127.0.0.1", fixture.port)).await.unwrap());
    let peer = fixture.connect(&client_options("ca.pem", None)).await.unwrap();
    assert_eq!(round_trip(&peer, b"still here").await, "still here");
    assert_eq!(fixture.server.stats().snapshot().failed_handshakes, 2);
}

#[tokio::test]
async fn a_handshake_is_limited_in_time_and_size() {
    let limited = start_server(server_settings("server.pem"), Duration::from_millis(50));
    let mut silent = TcpStream::connect(("127.0.0.1", limited.port)).await.unwrap();
    let mut received = Vec::new();
    tokio::time::timeout(TIMEOUT, silent.read_to_end(&mut received)).await.unwrap().unwrap();
    wait_for_failed_handshakes(limited.server.stats(), 1).await;

    let fixture = start_server(server_settings("server.pem"), TIMEOUT);
    let mut endless = TcpStream::connect(("127.0.0.1", fixture.port)).await.unwrap();
    // The start of a 60,000-byte ClientHello, in records of 4,000 bytes.
    let mut hello = vec![1, 0, 0xea, 0x60];
    hello.resize(20_000, 0);
    for part in hello.chunks(4_000) {
        let record = [&[0x16, 3, 1, 0x0f, 0xa0][..], part].concat();
        let _ = endless.write_all(&record).await;
    }
    wait_for_failed_handshakes(fixture.server.stats(), 1).await;
}

#[tokio::test]
async fn reloaded_certificate_applies_only_to_new_connections() {
    let mut settings = server_settings("self-signed.pem");
    let fixture = start_server(settings.clone(), TIMEOUT);
    let old = || {
        let mut options = client_options("self-signed.pem", None);
        options.connect_timeout = TIMEOUT;
        options
    };
    let connect = async |options: OutboundOptions| {
        let stream = TcpStream::connect(("127.0.0.1", fixture.port)).await.unwrap();
        Outbound::from_connected_stream(stream, "localhost", &options).await
    };
    let before = connect(old()).await.unwrap();
    settings.key_store = Some(test_store_path("server.pem"));
    settings.allow_dn_changes = true;
    assert!(fixture.tls.replace(settings, NOW).unwrap());
    assert!(matches!(connect(old()).await, Err(ConnectError::Insecure { .. })));
    let after = connect(client_options("ca.pem", None)).await.unwrap();
    for peer in [before, after] {
        assert_eq!(round_trip(&peer, b"hello").await, "hello");
    }
}

#[tokio::test]
async fn shutdown_does_not_wait_for_handshakes() {
    let fixture = start_server(server_settings("server.pem"), TIMEOUT);
    let silent = TcpStream::connect(("127.0.0.1", fixture.port)).await.unwrap();
    let peer = fixture.connect(&client_options("ca.pem", None)).await.unwrap();
    assert_eq!(round_trip(&peer, b"hello").await, "hello");
    let start = Instant::now();
    assert_eq!(fixture.server.shutdown(TIMEOUT).await.cut, 0);
    assert!(start.elapsed() < TIMEOUT);
    tokio::time::timeout(TIMEOUT, peer.closed()).await.unwrap();
    drop(silent);
}

#[tokio::test]
async fn encrypting_a_file_range_is_announced_as_a_disk_call() {
    thread_local!(static IS_ANNOUNCED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) });
    ottla_sys::blocking::set_hook(|_, call| {
        IS_ANNOUNCED.set(true);
        call();
    });

    let fixture = start_server(server_settings("server.pem"), TIMEOUT);
    let peer = fixture.connect(&client_options("ca.pem", None)).await.unwrap();
    assert!(!IS_ANNOUNCED.get());

    round_trip(&peer, b"file 5000").await;
    assert!(IS_ANNOUNCED.get());
}
