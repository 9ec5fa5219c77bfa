//! A protocol-aware proxy between clients and brokers. It can hold a single request and deliver it later (as a network
//! may after a lost connection), drop responses, or block all traffic.
//!
//! It listens on one address per broker and rewrites the broker addresses in all responses to these addresses.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use ottla_codec::{Message, Str, decode_exact, encode_to_bytes};
use ottla_protocol::{
    ApiKey, DescribeClusterResponse, FetchResponse, FindCoordinatorResponse, MetadataResponse,
    ProduceResponse,
};

use crate::bug::{Bug, BugInjector};

/// The timeout for the response to a held request after it is released.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);

/// The proxy. It listens until the process exits.
#[derive(Debug)]
pub struct Proxy {
    bootstrap: String,
    shared: Arc<ProxyState>,
}

#[derive(Debug, Default)]
struct ProxyState {
    /// Maps each broker port to its proxy port.
    ports: BTreeMap<i32, i32>,
    holds: Mutex<Vec<(ApiKey, Sender<HeldRequest>)>>,
    /// For each API whose responses are dropped: the `one_in` interval, and the number of responses so far.
    dropped_responses: Mutex<BTreeMap<ApiKey, (u32, u32)>>,
    bug: Mutex<Option<BugInjector>>,
    blocked: Mutex<bool>,
    unblocked: Condvar,
}

/// The API and version of each in-flight request by correlation id, needed to decode the responses.
type InFlightRequests = Arc<Mutex<BTreeMap<i32, (ApiKey, i16)>>>;

/// A request that the proxy holds back.
#[derive(Debug)]
pub struct HeldRequest {
    broker: String,
    frame: Vec<u8>,
}

impl Proxy {
    /// Starts the proxy in front of `brokers`, a comma-separated list of `host:port`.
    pub fn start(brokers: &str) -> Result<Self> {
        let mut listeners = Vec::new();
        let mut shared = ProxyState::default();
        for broker in brokers.split(',') {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            let port = broker.rsplit(':').next().unwrap_or_default().parse()?;
            shared.ports.insert(port, i32::from(listener.local_addr()?.port()));
            listeners.push((listener, broker.to_owned()));
        }
        let shared = Arc::new(shared);
        let mut bootstrap = Vec::new();
        for (listener, broker) in listeners {
            bootstrap.push(listener.local_addr()?.to_string());
            let shared = shared.clone();
            std::thread::spawn(move || {
                for downstream in listener.incoming().map_while(Result::ok) {
                    // If the broker is down, the client's connection is closed, as without a proxy.
                    if let Ok(upstream) = TcpStream::connect(&broker) {
                        forward_connection(&shared, &broker, downstream, upstream).ok();
                    }
                }
            });
        }
        Ok(Self { bootstrap: bootstrap.join(","), shared })
    }

    /// Returns the proxy's addresses, for use as bootstrap servers.
    pub fn bootstrap(&self) -> &str {
        &self.bootstrap
    }

    /// Holds back the next request of this API and passes it to the returned receiver. Its connection gets no more
    /// responses, but a retry on another connection is forwarded.
    pub fn hold_next_request(&self, api: ApiKey) -> Receiver<HeldRequest> {
        let (sender, held) = channel();
        lock(&self.shared.holds).push((api, sender));
        held
    }

    /// Drops every `one_in`-th response of this API, and closes the client's connection each time.
    pub fn drop_responses(&self, api: ApiKey, one_in: u32) {
        lock(&self.shared.dropped_responses).insert(api, (one_in, 0));
    }

    /// Injects a broker bug that triggers after `after` Produce requests.
    pub fn inject_bug(&self, bug: Bug, after: u32) {
        *lock(&self.shared.bug) = Some(BugInjector::new(bug, after));
    }

    /// Blocks all traffic in both directions without closing connections.
    pub fn block(&self) {
        *lock(&self.shared.blocked) = true;
    }

    /// Delivers everything that [`Proxy::block`] held back and resumes forwarding.
    pub fn unblock(&self) {
        *lock(&self.shared.blocked) = false;
        self.shared.unblocked.notify_all();
    }
}

impl HeldRequest {
    /// Delivers the request to the broker and returns the response.
    pub fn release<A: Message>(self) -> Result<A> {
        let mut stream = TcpStream::connect(&self.broker)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.write_all(&self.frame)?;
        let response = read_frame(&mut stream)?.context("no response")?;
        let (api, version, _) = parse_request_header(&self.frame)?;
        let body_start = 4 + response_header_len(api, version);
        decode_exact(Bytes::from(response).slice(body_start..), version).context(A::NAME)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ProxyState {
    fn wait_while_blocked(&self) {
        let blocked = lock(&self.blocked);
        drop(
            self.unblocked
                .wait_while(blocked, |blocked| *blocked)
                .unwrap_or_else(PoisonError::into_inner),
        );
    }

    fn should_drop_response(&self, api: ApiKey) -> bool {
        let mut dropped = lock(&self.dropped_responses);
        let Some((one_in, seen)) = dropped.get_mut(&api) else { return false };
        *seen += 1;
        seen.is_multiple_of(*one_in)
    }

    fn try_hold(&self, api: ApiKey, broker: &str, frame: &[u8]) -> bool {
        let mut holds = lock(&self.holds);
        let Some(at) = holds.iter().position(|(kind, _)| *kind == api) else { return false };
        let (_, sender) = holds.remove(at);
        // If the receiver was dropped, the request is forwarded instead of held.
        sender.send(HeldRequest { broker: broker.to_owned(), frame: frame.to_vec() }).is_ok()
    }
}

/// Forwards traffic on a connection until either side closes it.
fn forward_connection(
    shared: &Arc<ProxyState>,
    broker: &str,
    downstream: TcpStream,
    upstream: TcpStream,
) -> Result<()> {
    downstream.set_nodelay(true)?;
    upstream.set_nodelay(true)?;
    let in_flight = InFlightRequests::default();
    let streams = (downstream.try_clone()?, upstream.try_clone()?);
    let thread_shared = shared.clone();
    let thread_in_flight = in_flight.clone();
    let broker = broker.to_owned();
    std::thread::spawn(move || {
        let (mut downstream, mut upstream) = streams;
        forward_requests(
            &thread_shared,
            &broker,
            &thread_in_flight,
            &mut downstream,
            &mut upstream,
        )
        .ok();
        downstream.shutdown(std::net::Shutdown::Both).ok();
        upstream.shutdown(std::net::Shutdown::Both).ok();
    });
    let shared = shared.clone();
    std::thread::spawn(move || {
        let mut downstream = downstream;
        let mut upstream = upstream;
        forward_responses(&shared, &in_flight, &mut upstream, &mut downstream).ok();
        downstream.shutdown(std::net::Shutdown::Both).ok();
        upstream.shutdown(std::net::Shutdown::Both).ok();
    });
    Ok(())
}

fn forward_requests(
    shared: &ProxyState,
    broker: &str,
    in_flight: &InFlightRequests,
    downstream: &mut TcpStream,
    upstream: &mut TcpStream,
) -> Result<()> {
    while let Some(frame) = read_frame(downstream)? {
        let (api, version, correlation_id) = parse_request_header(&frame)?;
        if shared.try_hold(api, broker, &frame) {
            // Discard further input until the client stops waiting for the response and closes the connection.
            std::io::copy(downstream, &mut std::io::sink())?;
            return Ok(());
        }
        if let Some(injector) = lock(&shared.bug).as_mut().filter(|_| api == ApiKey::Produce) {
            let response = injector.forward_produce(broker, frame, version)?;
            downstream.write_all(&response)?;
            continue;
        }
        lock(in_flight).insert(correlation_id, (api, version));
        shared.wait_while_blocked();
        upstream.write_all(&frame)?;
    }
    Ok(())
}

fn forward_responses(
    shared: &ProxyState,
    in_flight: &InFlightRequests,
    upstream: &mut TcpStream,
    downstream: &mut TcpStream,
) -> Result<()> {
    while let Some(frame) = read_frame(upstream)? {
        let correlation_id = i32::from_be_bytes(
            *frame[4..].first_chunk().context("the response has no correlation id")?,
        );
        let request = lock(in_flight).remove(&correlation_id);
        let frame = match request {
            Some((api, _)) if shared.should_drop_response(api) => return Ok(()),
            Some((api, version)) => rewrite_addresses(shared, api, version, frame)?,
            None => frame,
        };
        shared.wait_while_blocked();
        downstream.write_all(&frame)?;
    }
    Ok(())
}

/// Reads a length-prefixed request or response. Returns `None` at the end of the stream.
fn read_frame(stream: &mut TcpStream) -> Result<Option<Vec<u8>>> {
    let mut frame = vec![0; 4];
    if stream.read_exact(&mut frame).is_err() {
        return Ok(None);
    }
    let length = i32::from_be_bytes(*frame.first_chunk().context("missing length prefix")?);
    frame.resize(4 + usize::try_from(length)?, 0);
    stream.read_exact(&mut frame[4..])?;
    Ok(Some(frame))
}

/// Returns the API key, version and correlation id of a request.
fn parse_request_header(frame: &[u8]) -> Result<(ApiKey, i16, i32)> {
    ensure!(frame.len() >= 12, "the request has only {} bytes", frame.len());
    let read_i16 = |at: usize| i16::from_be_bytes([frame[at], frame[at + 1]]);
    let api = ApiKey::from_key(read_i16(4)).context("unknown API key")?;
    Ok((
        api,
        read_i16(6),
        i32::from_be_bytes(*frame[8..].first_chunk().context("the request has no correlation id")?),
    ))
}

fn response_header_len(api: ApiKey, version: i16) -> usize {
    if api.response_header_version(version) == 0 { 4 } else { 5 }
}

/// Replaces the broker addresses in a response with the proxy's addresses.
fn rewrite_addresses(
    shared: &ProxyState,
    api: ApiKey,
    version: i16,
    frame: Vec<u8>,
) -> Result<Vec<u8>> {
    let rewrite = |host: &mut Str, port: &mut i32| {
        if let Some(proxy_port) = shared.ports.get(port) {
            (*host, *port) = (Str::from_static("127.0.0.1"), *proxy_port);
        }
    };
    macro_rules! replace {
        ($response:ty, |$it:ident| $change:expr) => {
            modify_response::<$response>(api, version, frame, |$it| $change)
        };
    }
    match api {
        ApiKey::Metadata => replace!(MetadataResponse, |it| {
            it.brokers.iter_mut().for_each(|node| rewrite(&mut node.host, &mut node.port));
        }),
        ApiKey::DescribeCluster => replace!(DescribeClusterResponse, |it| {
            it.brokers.iter_mut().for_each(|node| rewrite(&mut node.host, &mut node.port));
        }),
        ApiKey::FindCoordinator => replace!(FindCoordinatorResponse, |it| {
            rewrite(&mut it.host, &mut it.port);
            it.coordinators.iter_mut().for_each(|node| rewrite(&mut node.host, &mut node.port));
        }),
        ApiKey::Produce if version >= 10 => replace!(ProduceResponse, |it| {
            it.node_endpoints.iter_mut().for_each(|node| rewrite(&mut node.host, &mut node.port));
        }),
        ApiKey::Fetch if version >= 16 => replace!(FetchResponse, |it| {
            it.node_endpoints.iter_mut().for_each(|node| rewrite(&mut node.host, &mut node.port));
        }),
        _ => Ok(frame),
    }
}

fn modify_response<A: Message>(
    api: ApiKey,
    version: i16,
    frame: Vec<u8>,
    change: impl FnOnce(&mut A),
) -> Result<Vec<u8>> {
    let frame = Bytes::from(frame);
    let body = 4 + response_header_len(api, version);
    let mut response: A = decode_exact(frame.slice(body..), version).context(A::NAME)?;
    change(&mut response);
    let encoded = encode_to_bytes(&response, version)?;
    let length = i32::try_from(body - 4 + encoded.len())?;
    Ok([&length.to_be_bytes(), &frame[4..body], &encoded].concat())
}
