//! A connection with the API versions that its broker supports.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use ottla_codec::{DecodeError, EncodeError, Message, Parts, Reader, Sink, Str, Writer};
use ottla_net::{ConnectError, Outbound, OutboundOptions};
use ottla_protocol::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, RequestHeader, ResponseHeader,
};
use ottla_types::{ErrorCode, HostPort};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::api::Request;
use crate::error::{ClientError, Refusal};
use crate::login::{Login, log_in};
use crate::reach::first_of;
use crate::waits::{Board, Wait};

/// Options of a connection.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ConnectionOptions {
    /// Client id, which the broker uses in logs and for quotas.
    pub client_id: String,
    /// Timeout of a request.
    pub request_timeout: Duration,
    /// Socket and frame limits, and encryption.
    pub outbound: OutboundOptions,
    /// The SASL authentication settings; `None` disables SASL.
    pub login: Option<Login>,
}

impl Default for ConnectionOptions {
    fn default() -> Self {
        Self {
            client_id: "ottla".to_owned(),
            request_timeout: Duration::from_secs(30),
            outbound: OutboundOptions::default(),
            login: None,
        }
    }
}

/// A connection to a broker or controller. Cheap to clone; several requests may be in flight.
#[derive(Clone, Debug)]
pub struct Connection {
    outbound: Outbound,
    address: HostPort,
    client_id: Str,
    request_timeout: Duration,
    offered: Arc<ApiVersionsResponse>,
    ranges: Arc<HashMap<i16, (i16, i16)>>,
    /// Where pending operations are registered, if the connection belongs to a client.
    board: Option<Board>,
    silent_until: Arc<Mutex<Option<Instant>>>,
    /// When the SASL session is about to expire. The connection is then replaced instead of re-authenticated.
    use_until: Option<Instant>,
}

impl Connection {
    /// Connects and requests the supported API versions.
    ///
    /// # Errors
    /// Fails if the connection cannot be established or the peer is not a broker.
    pub async fn open(address: HostPort, options: &ConnectionOptions) -> Result<Self, ClientError> {
        Self::connect(address, options, None).await
    }

    /// Like [`Self::open`], but registers pending operations in `board`.
    pub(crate) async fn watched(
        address: HostPort,
        options: &ConnectionOptions,
        board: Board,
    ) -> Result<Self, ClientError> {
        let _wait = board.begin(format!("connecting to {address}"), Instant::now());
        // Boxed because any request may have to connect: this keeps the request futures small and their types shallow
        // for the compiler.
        let connect: std::pin::Pin<Box<dyn Future<Output = _> + Send>> =
            Box::pin(Self::connect(address, options, Some(board.clone())));
        connect.await
    }

    /// Tries all addresses of the host name, such as the IPv6 and IPv4 addresses of `localhost`. An attempt succeeds
    /// only once the ApiVersions response arrives, because a port forwarder may accept connections and then close them.
    async fn connect(
        address: HostPort,
        options: &ConnectionOptions,
        board: Option<Board>,
    ) -> Result<Self, ClientError> {
        let late = || ConnectError::TimedOut {
            host: address.host.clone(),
            port: address.port,
            timeout: options.outbound.connect_timeout,
        };
        let found = tokio::time::timeout(options.outbound.connect_timeout, resolve(&address));
        let found = found.await.map_err(|_| late())??;
        let tries = found.into_iter().map(|socket| {
            let (address, options) = (address.clone(), options.clone());
            Self::connect_to(socket, address, options, board.clone())
        });
        first_of(tries.collect(), NEXT_ADDRESS).await.map_err(|mut errors| {
            // An error on an established connection is more informative than a failure to connect.
            let told = errors.iter().position(|error| !matches!(error, ClientError::Connect(_)));
            match told {
                Some(told) => errors.swap_remove(told),
                None => errors.pop().unwrap_or_else(|| late().into()),
            }
        })
    }

    async fn connect_to(
        socket: SocketAddr,
        address: HostPort,
        options: ConnectionOptions,
        board: Option<Board>,
    ) -> Result<Self, ClientError> {
        let timeout = options.outbound.connect_timeout;
        let stream = match tokio::time::timeout(timeout, TcpStream::connect(socket)).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(source)) => {
                return Err(ConnectError::Refused { address: socket, source }.into());
            }
            Err(_) => {
                let (host, port) = (address.host, address.port);
                return Err(ConnectError::TimedOut { host, port, timeout }.into());
            }
        };
        let outbound = Outbound::over(stream, &address.host, &options.outbound).await?;
        let mut connection = Self {
            outbound,
            address,
            client_id: Str::from(options.client_id.as_str()),
            request_timeout: options.request_timeout,
            offered: Arc::default(),
            ranges: Arc::default(),
            board,
            silent_until: Arc::default(),
            use_until: None,
        };
        let offered = connection.negotiate().await?;
        let ranges =
            offered.api_keys.iter().map(|api| (api.api_key, (api.min_version, api.max_version)));
        connection.ranges = Arc::new(ranges.collect());
        connection.offered = Arc::new(offered);
        if let Some(login) = &options.login {
            let begun = Instant::now();
            let life = log_in(&connection, login).await?;
            connection.use_until = life.map(|life| begun + life.mul_f64(USED_OF_LIFE));
        }
        Ok(connection)
    }

    /// The peer's address.
    pub fn address(&self) -> &HostPort {
        &self.address
    }

    /// The peer's resolved address.
    pub(crate) fn peer(&self) -> SocketAddr {
        self.outbound.peer()
    }

    /// The underlying connection, for messages that are not this crate's requests.
    pub fn outbound(&self) -> &Outbound {
        &self.outbound
    }

    /// The ApiVersions response: APIs, versions and features.
    pub fn offered(&self) -> &ApiVersionsResponse {
        &self.offered
    }

    /// Whether the connection is closed, or must be replaced because its SASL session is about to expire.
    pub fn is_closed(&self) -> bool {
        self.outbound.is_closed() || self.use_until.is_some_and(|until| until < Instant::now())
    }

    /// Lowest and highest supported version of an API.
    pub fn range(&self, api: ApiKey) -> Option<(i16, i16)> {
        self.ranges.get(&api.key()).copied()
    }

    /// Sends a request in the highest version that both sides support.
    ///
    /// # Errors
    /// Fails if the API is not supported, the exchange fails, or the response cannot be decoded. The caller must check
    /// the error codes in the response.
    pub async fn send<Q: Request>(&self, request: &Q) -> Result<Q::Response, ClientError> {
        self.send_capped(request, i16::MAX, self.request_timeout).await
    }

    /// Like [`Self::send`], with a maximum version and a custom timeout.
    ///
    /// # Errors
    /// See [`Self::send`].
    pub async fn send_capped<Q: Request>(
        &self,
        request: &Q,
        version_max: i16,
        timeout: Duration,
    ) -> Result<Q::Response, ClientError> {
        let version = self.pick(Q::API, Q::VERSIONS, version_max)?;
        self.keep_silent().await;
        self.exchange(request, version, timeout).await
    }

    /// Sends a request that has no response: Produce with acks=0.
    ///
    /// # Errors
    /// Fails if the API is not supported or the connection is closed.
    pub async fn send_only<Q: Request>(
        &self,
        request: &Q,
        version_max: i16,
    ) -> Result<(), ClientError> {
        let version = self.pick(Q::API, Q::VERSIONS, version_max)?;
        let encode = |id| encode_request(Q::API, version, id, &self.client_id, request);
        Ok(self.outbound.send_only(encode).await?)
    }

    /// Returns the version in which a request would be sent.
    ///
    /// # Errors
    /// Fails if no version is supported by both sides.
    pub fn version_of<Q: Request>(&self, version_max: i16) -> Result<i16, ClientError> {
        self.pick(Q::API, Q::VERSIONS, version_max)
    }

    fn pick(&self, api: ApiKey, ours: (i16, i16), version_max: i16) -> Result<i16, ClientError> {
        let ours = (ours.0, ours.1.min(version_max));
        let theirs = self.range(api);
        let common = theirs.map(|(low, high)| (low.max(ours.0), high.min(ours.1)));
        match common {
            Some((low, high)) if low <= high => Ok(high),
            _ => Err(ClientError::Unsupported {
                peer: self.address.clone(),
                api: api.name(),
                ours,
                theirs,
            }),
        }
    }

    /// Requests are sent in the order in which these futures are first polled.
    pub(crate) async fn exchange<Q: Request>(
        &self,
        request: &Q,
        version: i16,
        timeout: Duration,
    ) -> Result<Q::Response, ClientError> {
        let encode = |id| encode_request(Q::API, version, id, &self.client_id, request);
        let wait = self.wait_for(Q::API, timeout);
        let frame = self.outbound.call(timeout, encode).await?;
        drop(wait);
        let response = self.read(Q::API, decode_response(Q::API, version, frame))?;
        self.throttled(Q::throttle_ms(&response));
        Ok(response)
    }

    /// Waits until the throttle time is over. The broker mutes the connection after a quota violation, so a request
    /// sent earlier could time out (KIP-219).
    pub(crate) async fn keep_silent(&self) {
        let Some(until) = self.silent_until() else { return };
        let what = || format!("throttled by {} for exceeding a quota", self.address);
        let _wait = self.board.as_ref().map(|board| board.begin(what(), Instant::now()));
        tokio::time::sleep_until(until).await;
    }

    pub(crate) fn silent_until(&self) -> Option<Instant> {
        let until = *self.silent_until.lock().unwrap_or_else(PoisonError::into_inner);
        until.filter(|until| Instant::now() < *until)
    }

    fn throttled(&self, millis: i32) {
        // Brokers before 2.0, which do not support Fetch version 8, delay the response instead.
        let waits_itself = self.range(ApiKey::Fetch).is_none_or(|(_, highest)| highest < 8);
        let time = u64::try_from(millis).unwrap_or_default();
        if 0 < time && !waits_itself {
            let until = Instant::now() + Duration::from_millis(time);
            let mut known = self.silent_until.lock().unwrap_or_else(PoisonError::into_inner);
            *known = (*known).max(Some(until));
        }
    }

    fn wait_for(&self, api: ApiKey, timeout: Duration) -> Option<Wait> {
        // A request with an extended timeout, such as Fetch, is reported as waiting only after the extra time.
        let usual = Instant::now() + timeout.saturating_sub(self.request_timeout);
        let what = || format!("waiting for {} to respond to {}", self.address, api.name());
        self.board.as_ref().map(|board| board.begin(what(), usual))
    }

    fn read<T>(&self, api: ApiKey, read: Result<T, DecodeError>) -> Result<T, ClientError> {
        read.map_err(|source| ClientError::Malformed {
            peer: self.address.clone(),
            api: api.name(),
            source,
        })
    }

    /// Sends ApiVersions in this client's preferred version. A broker that does not support that version responds in
    /// version 0 with its supported range (KIP-511), and the request is retried.
    async fn negotiate(&self) -> Result<ApiVersionsResponse, ClientError> {
        let request = ApiVersionsRequest {
            client_software_name: Str::from_static("ottla"),
            client_software_version: Str::from_static(env!("CARGO_PKG_VERSION")),
            ..ApiVersionsRequest::default()
        };
        let mut version = FIRST_TRY;
        loop {
            let encode =
                |id| encode_request(ApiKey::ApiVersions, version, id, &self.client_id, &request);
            let _wait = self.wait_for(ApiKey::ApiVersions, self.request_timeout);
            let frame = self.outbound.call(self.request_timeout, encode).await?;
            let read =
                decode_response::<ApiVersionsResponse>(ApiKey::ApiVersions, version, frame.clone());
            let unsupported = ErrorCode::UnsupportedVersion.code();
            let response = match read {
                Ok(response) if response.error_code != unsupported => response,
                _ if version == 0 => self.read(ApiKey::ApiVersions, read)?,
                _ => {
                    let fallback =
                        decode_response::<ApiVersionsResponse>(ApiKey::ApiVersions, 0, frame);
                    let fallback = self.read(ApiKey::ApiVersions, fallback)?;
                    let own = ApiKey::ApiVersions.key();
                    let has = fallback.api_keys.iter().find(|api| api.api_key == own);
                    version = has.map_or(0, |api| api.max_version.clamp(0, version - 1));
                    continue;
                }
            };
            let what = || format!("ApiVersions request to {}", self.address);
            Refusal::check(response.error_code, None, what)?;
            return Ok(response);
        }
    }
}

async fn resolve(address: &HostPort) -> Result<Vec<SocketAddr>, ClientError> {
    let (host, port) = (address.host.as_str(), address.port);
    let found = tokio::net::lookup_host((host, port)).await.map(Vec::from_iter);
    let none = || io::Error::new(io::ErrorKind::NotFound, "no address");
    found.and_then(|all| if all.is_empty() { Err(none()) } else { Ok(all) }).map_err(|source| {
        ConnectError::Unresolved { host: address.host.clone(), port, source }.into()
    })
}

/// The fraction of the SASL session lifetime after which the connection is replaced, so that in-flight requests
/// complete before the session expires.
const USED_OF_LIFE: f64 = 0.85;

/// After this time without a response, the next address is tried in parallel (RFC 8305).
const NEXT_ADDRESS: Duration = Duration::from_millis(250);
/// Every broker since Kafka 3.9 supports version 4; older brokers trigger the fallback.
const FIRST_TRY: i16 = 4;

fn encode_request<M: Message>(
    api: ApiKey,
    version: i16,
    correlation_id: i32,
    client_id: &Str,
    body: &M,
) -> Result<Parts, EncodeError> {
    let header = RequestHeader {
        request_api_key: api.key(),
        request_api_version: version,
        correlation_id,
        client_id: Some(client_id.clone()),
    };
    let header_version = api.request_header_version(version);
    let len = header.encoded_len(header_version)? + body.encoded_len(version)?;
    let mut writer = Writer::with_capacity(len.min(INLINE_MAX));
    header.encode(header_version, &mut writer)?;
    body.encode(version, &mut writer)?;
    debug_assert_eq!(writer.len(), len, "encoded_len of {}", M::NAME);
    Ok(writer.into_parts())
}

/// Maximum initial buffer size for a request, in bytes. Larger requests consist mostly of records, which are shared
/// rather than copied.
const INLINE_MAX: usize = 1000;

fn decode_response<M: Message>(api: ApiKey, version: i16, frame: Bytes) -> Result<M, DecodeError> {
    let mut reader = Reader::new(frame);
    ResponseHeader::decode(&mut reader, api.response_header_version(version))?;
    M::decode(&mut reader, version)
}
