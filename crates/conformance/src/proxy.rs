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

use crate::bug::{Bug, Bugged};

/// The timeout for the response to a held request after it is released.
const LIMIT: Duration = Duration::from_secs(40);

/// The proxy. It listens until the process exits.
#[derive(Debug)]
pub struct Proxy {
    bootstrap: String,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    /// Maps each broker port to its proxy port.
    ports: BTreeMap<i32, i32>,
    traps: Mutex<Vec<(ApiKey, Sender<Held>)>>,
    /// The APIs for which every n-th response is dropped: n, and the number of responses so far.
    lost: Mutex<BTreeMap<ApiKey, (u32, u32)>>,
    bug: Mutex<Option<Bugged>>,
    cut: Mutex<bool>,
    healed: Condvar,
}

/// The API and version of each in-flight request by correlation id, needed to decode the responses.
type Asked = Arc<Mutex<BTreeMap<i32, (ApiKey, i16)>>>;

/// A request that the proxy holds back.
#[derive(Debug)]
pub struct Held {
    broker: String,
    frame: Vec<u8>,
}

impl Proxy {
    /// Starts the proxy in front of `brokers`, a comma-separated list of `host:port`.
    pub fn start(brokers: &str) -> Result<Self> {
        let mut doors = Vec::new();
        let mut shared = Shared::default();
        for broker in brokers.split(',') {
            let door = TcpListener::bind("127.0.0.1:0")?;
            let port = broker.rsplit(':').next().unwrap_or_default().parse()?;
            shared.ports.insert(port, i32::from(door.local_addr()?.port()));
            doors.push((door, broker.to_owned()));
        }
        let shared = Arc::new(shared);
        let mut bootstrap = Vec::new();
        for (door, broker) in doors {
            bootstrap.push(door.local_addr()?.to_string());
            let shared = shared.clone();
            std::thread::spawn(move || {
                for near in door.incoming().map_while(Result::ok) {
                    // If the broker is down, the client's connection is closed, as without a proxy.
                    if let Ok(far) = TcpStream::connect(&broker) {
                        carry(&shared, &broker, near, far).ok();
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

    /// Holds the next request of this API. Its connection receives no more responses; a retry on another connection is
    /// forwarded.
    pub fn hold(&self, api: ApiKey) -> Receiver<Held> {
        let (sender, held) = channel();
        lock(&self.shared.traps).push((api, sender));
        held
    }

    /// Drops one in `one_in` responses of this API and closes the connection each time.
    pub fn lose_answers(&self, api: ApiKey, one_in: u32) {
        lock(&self.shared.lost).insert(api, (one_in, 0));
    }

    /// Injects a broker bug that triggers once, after `after` Produce requests.
    pub fn plant(&self, bug: Bug, after: u32) {
        *lock(&self.shared.bug) = Some(Bugged::new(bug, after));
    }

    /// Blocks all traffic in both directions without closing connections.
    pub fn cut(&self) {
        *lock(&self.shared.cut) = true;
    }

    /// Delivers everything that [`Proxy::cut`] held back and resumes forwarding.
    pub fn heal(&self) {
        *lock(&self.shared.cut) = false;
        self.shared.healed.notify_all();
    }
}

impl Held {
    /// Delivers the request to the broker and returns the response.
    pub fn release<A: Message>(self) -> Result<A> {
        let mut stream = TcpStream::connect(&self.broker)?;
        stream.set_read_timeout(Some(LIMIT))?;
        stream.write_all(&self.frame)?;
        let answer = read_frame(&mut stream)?.context("no response")?;
        let (api, version, _) = header(&self.frame)?;
        let skipped = 4 + head_len(api, version);
        decode_exact(Bytes::from(answer).slice(skipped..), version).context(A::NAME)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    fn pass(&self) {
        let cut = lock(&self.cut);
        drop(self.healed.wait_while(cut, |cut| *cut).unwrap_or_else(PoisonError::into_inner));
    }

    fn is_lost(&self, api: ApiKey) -> bool {
        let mut lost = lock(&self.lost);
        let Some((one_in, seen)) = lost.get_mut(&api) else { return false };
        *seen += 1;
        seen.is_multiple_of(*one_in)
    }

    fn is_trapped(&self, api: ApiKey, broker: &str, frame: &[u8]) -> bool {
        let mut traps = lock(&self.traps);
        let Some(at) = traps.iter().position(|(kind, _)| *kind == api) else { return false };
        let (_, sender) = traps.remove(at);
        // If the receiver was dropped, the request is forwarded instead of held.
        sender.send(Held { broker: broker.to_owned(), frame: frame.to_vec() }).is_ok()
    }
}

/// Forwards traffic on a connection until either side closes it.
fn carry(shared: &Arc<Shared>, broker: &str, near: TcpStream, far: TcpStream) -> Result<()> {
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let asked = Asked::default();
    let ways = (near.try_clone()?, far.try_clone()?);
    let (there, known, broker) = (shared.clone(), asked.clone(), broker.to_owned());
    std::thread::spawn(move || {
        let (mut near, mut far) = ways;
        requests(&there, &broker, &known, &mut near, &mut far).ok();
        near.shutdown(std::net::Shutdown::Both).ok();
        far.shutdown(std::net::Shutdown::Both).ok();
    });
    let shared = shared.clone();
    std::thread::spawn(move || {
        let (mut near, mut far) = (near, far);
        answers(&shared, &asked, &mut far, &mut near).ok();
        near.shutdown(std::net::Shutdown::Both).ok();
        far.shutdown(std::net::Shutdown::Both).ok();
    });
    Ok(())
}

fn requests(
    shared: &Shared,
    broker: &str,
    asked: &Asked,
    near: &mut TcpStream,
    far: &mut TcpStream,
) -> Result<()> {
    while let Some(frame) = read_frame(near)? {
        let (api, version, correlation) = header(&frame)?;
        if shared.is_trapped(api, broker, &frame) {
            // The client waits for a response until it closes the connection.
            std::io::copy(near, &mut std::io::sink())?;
            return Ok(());
        }
        if let Some(bugged) = lock(&shared.bug).as_mut().filter(|_| api == ApiKey::Produce) {
            let answer = bugged.produce(broker, frame, version)?;
            near.write_all(&answer)?;
            continue;
        }
        lock(asked).insert(correlation, (api, version));
        shared.pass();
        far.write_all(&frame)?;
    }
    Ok(())
}

fn answers(
    shared: &Shared,
    asked: &Asked,
    far: &mut TcpStream,
    near: &mut TcpStream,
) -> Result<()> {
    while let Some(frame) = read_frame(far)? {
        let correlation = i32::from_be_bytes(
            *frame[4..].first_chunk().context("the response has no correlation id")?,
        );
        let question = lock(asked).remove(&correlation);
        let frame = match question {
            Some((api, _)) if shared.is_lost(api) => return Ok(()),
            Some((api, version)) => with_own_addresses(shared, api, version, frame)?,
            None => frame,
        };
        shared.pass();
        near.write_all(&frame)?;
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
fn header(frame: &[u8]) -> Result<(ApiKey, i16, i32)> {
    ensure!(frame.len() >= 12, "the request has only {} bytes", frame.len());
    let short = |at: usize| i16::from_be_bytes([frame[at], frame[at + 1]]);
    let api = ApiKey::from_key(short(4)).context("unknown API key")?;
    Ok((
        api,
        short(6),
        i32::from_be_bytes(*frame[8..].first_chunk().context("the request has no correlation id")?),
    ))
}

fn head_len(api: ApiKey, version: i16) -> usize {
    if api.response_header_version(version) == 0 { 4 } else { 5 }
}

/// Replaces the broker addresses in a response with the proxy's addresses.
fn with_own_addresses(
    shared: &Shared,
    api: ApiKey,
    version: i16,
    frame: Vec<u8>,
) -> Result<Vec<u8>> {
    let own = |host: &mut Str, port: &mut i32| {
        if let Some(door) = shared.ports.get(port) {
            (*host, *port) = (Str::from_static("127.0.0.1"), *door);
        }
    };
    macro_rules! replace {
        ($answer:ty, |$it:ident| $change:expr) => {
            changed::<$answer>(api, version, frame, |$it| $change)
        };
    }
    match api {
        ApiKey::Metadata => replace!(MetadataResponse, |it| {
            it.brokers.iter_mut().for_each(|node| own(&mut node.host, &mut node.port));
        }),
        ApiKey::DescribeCluster => replace!(DescribeClusterResponse, |it| {
            it.brokers.iter_mut().for_each(|node| own(&mut node.host, &mut node.port));
        }),
        ApiKey::FindCoordinator => replace!(FindCoordinatorResponse, |it| {
            own(&mut it.host, &mut it.port);
            it.coordinators.iter_mut().for_each(|node| own(&mut node.host, &mut node.port));
        }),
        ApiKey::Produce if 10 <= version => replace!(ProduceResponse, |it| {
            it.node_endpoints.iter_mut().for_each(|node| own(&mut node.host, &mut node.port));
        }),
        ApiKey::Fetch if 16 <= version => replace!(FetchResponse, |it| {
            it.node_endpoints.iter_mut().for_each(|node| own(&mut node.host, &mut node.port));
        }),
        _ => Ok(frame),
    }
}

fn changed<A: Message>(
    api: ApiKey,
    version: i16,
    frame: Vec<u8>,
    change: impl FnOnce(&mut A),
) -> Result<Vec<u8>> {
    let frame = Bytes::from(frame);
    let body = 4 + head_len(api, version);
    let mut answer: A = decode_exact(frame.slice(body..), version).context(A::NAME)?;
    change(&mut answer);
    let changed = encode_to_bytes(&answer, version)?;
    let length = i32::try_from(body - 4 + changed.len())?;
    Ok([&length.to_be_bytes(), &frame[4..body], &changed].concat())
}
