//! A connection to one node, which sends each request in an API version that both sides support.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use ottla_codec::{DecodeError, EncodeError, Message, Parts, Reader, Sink, Str, Writer};
use ottla_net::{ConnectError, Outbound, OutboundOptions};
use ottla_protocol::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, MetadataRequest, RequestHeader, ResponseHeader,
};
use ottla_types::{BoxFuture, ErrorCode, HostPort};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::api::Request;
use crate::connect::first_success;
use crate::error::{BrokerError, ClientError};
use crate::login::{Login, authenticate};
use crate::waits::{WaitGuard, WaitRegistry};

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
    /// If set, a connection to a broker of any other cluster fails. A DNS name may have been moved.
    pub cluster_id: Option<String>,
}

impl Default for ConnectionOptions {
    fn default() -> Self {
        Self {
            client_id: "ottla".to_owned(),
            request_timeout: Duration::from_secs(30),
            outbound: OutboundOptions::default(),
            login: None,
            cluster_id: None,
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
    /// Reports slow requests to [`crate::Waits`]; `None` if the connection was opened without a client.
    wait_registry: Option<WaitRegistry>,
    throttled_until: Arc<Mutex<Option<Instant>>>,
    /// The time, shortly before the SASL session expires, at which to reconnect. This client does not re-authenticate.
    replace_at: Option<Instant>,
}

impl Connection {
    /// Connects and requests the supported API versions.
    ///
    /// # Errors
    /// Fails if the connection cannot be established or the peer is not a broker.
    pub async fn open(address: HostPort, options: &ConnectionOptions) -> Result<Self, ClientError> {
        Self::connect(address, options, None).await
    }

    /// Like [`Self::open`], but registers the connection attempt and later requests in `wait_registry`.
    pub(crate) async fn open_tracked(
        address: HostPort,
        options: &ConnectionOptions,
        wait_registry: WaitRegistry,
    ) -> Result<Self, ClientError> {
        let _wait = wait_registry.register(format!("connecting to {address}"), Instant::now());
        Self::connect(address, options, Some(wait_registry.clone())).await
    }

    /// Tries all addresses of the host name, such as the IPv6 and IPv4 addresses of `localhost`. An attempt succeeds
    /// only once the ApiVersions response arrives, because a port forwarder may accept connections and then close them.
    fn connect(
        address: HostPort,
        options: &ConnectionOptions,
        wait_registry: Option<WaitRegistry>,
    ) -> BoxFuture<'_, Result<Self, ClientError>> {
        Box::pin(async move {
            let timed_out = || ConnectError::TimedOut {
                host: address.host.clone(),
                port: address.port,
                timeout: options.outbound.connect_timeout,
            };

            let addresses =
                tokio::time::timeout(options.outbound.connect_timeout, resolve(&address));
            let addresses = addresses.await.map_err(|_| timed_out())??;

            let attempts = addresses.into_iter().map(|socket| {
                let address = address.clone();
                let options = options.clone();
                Self::connect_to_socket(socket, address, options, wait_registry.clone())
            });
            first_success(attempts.collect(), NEXT_ADDRESS_DELAY).await.map_err(|mut errors| {
                // An error on an established connection is more informative than a failure to connect.
                let index =
                    errors.iter().position(|error| !matches!(error, ClientError::Connect(_)));
                match index {
                    Some(index) => errors.swap_remove(index),
                    None => errors.pop().unwrap_or_else(|| timed_out().into()),
                }
            })
        })
    }

    async fn connect_to_socket(
        socket: SocketAddr,
        address: HostPort,
        options: ConnectionOptions,
        wait_registry: Option<WaitRegistry>,
    ) -> Result<Self, ClientError> {
        let timeout = options.outbound.connect_timeout;
        let stream = match tokio::time::timeout(timeout, TcpStream::connect(socket)).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(source)) => {
                return Err(ConnectError::Refused { address: socket, source }.into());
            }
            Err(_) => {
                let host = address.host;
                let port = address.port;
                return Err(ConnectError::TimedOut { host, port, timeout }.into());
            }
        };

        let outbound =
            Outbound::from_connected_stream(stream, &address.host, &options.outbound).await?;
        let mut connection = Self {
            outbound,
            address,
            client_id: Str::from(options.client_id.as_str()),
            request_timeout: options.request_timeout,
            offered: Arc::default(),
            ranges: Arc::default(),
            wait_registry,
            throttled_until: Arc::default(),
            replace_at: None,
        };

        let api_versions = connection.negotiate_api_versions().await?;
        let ranges = api_versions
            .api_keys
            .iter()
            .map(|api| (api.api_key, (api.min_version, api.max_version)));
        connection.ranges = Arc::new(ranges.collect());
        connection.offered = Arc::new(api_versions);

        if let Some(login) = &options.login {
            let start = Instant::now();
            let lifetime = authenticate(&connection, login).await?;
            connection.replace_at =
                lifetime.map(|lifetime| start + lifetime.mul_f64(SESSION_LIFETIME_FRACTION));
        }

        if let Some(expected) = &options.cluster_id {
            connection.check_cluster_id(expected).await?;
        }
        Ok(connection)
    }

    async fn check_cluster_id(&self, expected: &str) -> Result<(), ClientError> {
        let request = MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
        let found = self.send(&request).await?.cluster_id;
        if found.as_deref() == Some(expected) {
            return Ok(());
        }

        Err(ClientError::Invalid(format!(
            "{} belongs to cluster {:?}, but cluster {expected:?} was expected",
            self.address,
            found.as_deref().unwrap_or_default()
        )))
    }

    /// The peer's address.
    pub fn address(&self) -> &HostPort {
        &self.address
    }

    /// The peer's resolved address.
    pub(crate) fn peer(&self) -> SocketAddr {
        self.outbound.peer()
    }

    /// The underlying connection, for sending messages that do not implement [`Request`].
    pub fn outbound(&self) -> &Outbound {
        &self.outbound
    }

    /// The ApiVersions response: APIs, versions and features.
    pub fn api_versions(&self) -> &ApiVersionsResponse {
        &self.offered
    }

    /// Whether the connection is closed, or must be replaced because its SASL session is about to expire.
    pub fn is_closed(&self) -> bool {
        self.outbound.is_closed() || self.replace_at.is_some_and(|until| until < Instant::now())
    }

    /// Lowest and highest supported version of an API.
    pub fn supported_version_range(&self, api: ApiKey) -> Option<(i16, i16)> {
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

    /// Like [`Self::send`], but uses at most version `version_max`, and `timeout` instead of the request timeout.
    ///
    /// # Errors
    /// See [`Self::send`].
    pub async fn send_capped<Q: Request>(
        &self,
        request: &Q,
        version_max: i16,
        timeout: Duration,
    ) -> Result<Q::Response, ClientError> {
        let version = self.version_of::<Q>(version_max)?;
        self.wait_out_throttle().await;
        self.exchange(request, version, timeout).await
    }

    /// Sends a request that has no response: Produce with acks=0.
    ///
    /// # Errors
    /// Fails if the API is not supported or the connection is closed.
    pub async fn send_without_response<Q: Request>(
        &self,
        request: &Q,
        version_max: i16,
    ) -> Result<(), ClientError> {
        let version = self.version_of::<Q>(version_max)?;
        let encode = |id| encode_request(Q::API, version, id, &self.client_id, request);
        Ok(self.outbound.send_only(encode).await?)
    }

    /// Returns the version in which a request would be sent.
    ///
    /// # Errors
    /// Fails if no version is supported by both sides.
    pub fn version_of<Q: Request>(&self, version_max: i16) -> Result<i16, ClientError> {
        let (client_min, client_max) = Q::VERSIONS;
        self.select_version(Q::API, client_min, client_max.min(version_max))
    }

    fn select_version(
        &self,
        api: ApiKey,
        client_min: i16,
        client_max: i16,
    ) -> Result<i16, ClientError> {
        let broker_range = self.supported_version_range(api);
        let common = broker_range.map(|(low, high)| (low.max(client_min), high.min(client_max)));
        match common {
            Some((low, high)) if low <= high => Ok(high),
            _ => Err(ClientError::Unsupported {
                peer: self.address.clone(),
                api: api.name(),
                ours: (client_min, client_max),
                theirs: broker_range,
            }),
        }
    }

    /// Sends a request and awaits its response. Requests are sent in the order in which their futures are first polled.
    pub(crate) async fn exchange<Q: Request>(
        &self,
        request: &Q,
        version: i16,
        timeout: Duration,
    ) -> Result<Q::Response, ClientError> {
        let encode = |id| encode_request(Q::API, version, id, &self.client_id, request);
        let wait = self.register_wait(Q::API, timeout);
        let frame = self.outbound.call(timeout, encode).await?;
        drop(wait);
        let response = self.map_decode_error(Q::API, decode_response(Q::API, version, frame))?;
        self.record_throttle(Q::throttle_ms(&response));
        Ok(response)
    }

    /// Waits until the throttle time is over. The broker mutes the connection after a quota violation, so a request
    /// sent earlier could time out (KIP-219).
    pub(crate) async fn wait_out_throttle(&self) {
        let Some(until) = self.throttled_until() else { return };
        let what = || format!("throttled by {} for exceeding a quota", self.address);
        let _wait = self
            .wait_registry
            .as_ref()
            .map(|wait_registry| wait_registry.register(what(), Instant::now()));
        tokio::time::sleep_until(until).await;
    }

    pub(crate) fn throttled_until(&self) -> Option<Instant> {
        let until = *self.throttled_until.lock().unwrap_or_else(PoisonError::into_inner);
        until.filter(|until| Instant::now() < *until)
    }

    fn record_throttle(&self, millis: i32) {
        // Brokers before Kafka 2.0 (no Fetch version 8) throttle by delaying the response, so there is no need to wait.
        let delays_responses =
            self.supported_version_range(ApiKey::Fetch).is_none_or(|(_, highest)| highest < 8);
        let throttle_ms = u64::try_from(millis).unwrap_or_default();
        if throttle_ms > 0 && !delays_responses {
            let until = Instant::now() + Duration::from_millis(throttle_ms);
            let mut current = self.throttled_until.lock().unwrap_or_else(PoisonError::into_inner);
            *current = (*current).max(Some(until));
        }
    }

    fn register_wait(&self, api: ApiKey, timeout: Duration) -> Option<WaitGuard> {
        // The broker may hold a request such as Fetch on purpose, so do not report that extra time as a slow response.
        let overdue_at = Instant::now() + timeout.saturating_sub(self.request_timeout);
        let what = || format!("waiting for {} to respond to {}", self.address, api.name());
        self.wait_registry.as_ref().map(|wait_registry| wait_registry.register(what(), overdue_at))
    }

    fn map_decode_error<T>(
        &self,
        api: ApiKey,
        read: Result<T, DecodeError>,
    ) -> Result<T, ClientError> {
        read.map_err(|source| ClientError::Malformed {
            peer: self.address.clone(),
            api: api.name(),
            source,
        })
    }

    /// Sends ApiVersions in this client's preferred version. A broker that does not support that version responds in
    /// version 0 with its supported range (KIP-511), and the request is retried.
    async fn negotiate_api_versions(&self) -> Result<ApiVersionsResponse, ClientError> {
        let request = ApiVersionsRequest {
            client_software_name: Str::from_static("ottla"),
            client_software_version: Str::from_static(env!("CARGO_PKG_VERSION")),
            ..ApiVersionsRequest::default()
        };

        let mut version = PREFERRED_API_VERSIONS_VERSION;
        loop {
            let encode =
                |id| encode_request(ApiKey::ApiVersions, version, id, &self.client_id, &request);
            let _wait = self.register_wait(ApiKey::ApiVersions, self.request_timeout);
            let frame = self.outbound.call(self.request_timeout, encode).await?;

            let decoded =
                decode_response::<ApiVersionsResponse>(ApiKey::ApiVersions, version, frame.clone());
            let unsupported = ErrorCode::UnsupportedVersion.code();
            let is_accepted =
                decoded.as_ref().is_ok_and(|response| response.error_code != unsupported);
            if !is_accepted && version > 0 {
                let fallback =
                    decode_response::<ApiVersionsResponse>(ApiKey::ApiVersions, 0, frame);
                let fallback = self.map_decode_error(ApiKey::ApiVersions, fallback)?;
                let own_key = ApiKey::ApiVersions.key();
                let supported = fallback.api_keys.iter().find(|api| api.api_key == own_key);
                // The version always decreases, so the loop ends.
                version = supported.map_or(0, |api| api.max_version.clamp(0, version - 1));
                continue;
            }

            let response = self.map_decode_error(ApiKey::ApiVersions, decoded)?;
            let what = || format!("ApiVersions request to {}", self.address);
            BrokerError::check(response.error_code, None, what)?;
            return Ok(response);
        }
    }
}

async fn resolve(address: &HostPort) -> Result<Vec<SocketAddr>, ClientError> {
    let host = address.host.as_str();
    let port = address.port;
    let addresses = tokio::net::lookup_host((host, port)).await.map(Vec::from_iter);
    let no_address = || io::Error::new(io::ErrorKind::NotFound, "no address");
    addresses.and_then(|all| if all.is_empty() { Err(no_address()) } else { Ok(all) }).map_err(
        |source| ConnectError::Unresolved { host: address.host.clone(), port, source }.into(),
    )
}

/// The fraction of the SASL session lifetime after which the connection is replaced, so that in-flight requests
/// complete before the session expires.
const SESSION_LIFETIME_FRACTION: f64 = 0.85;

/// After this time without a response, the next address is tried in parallel (RFC 8305).
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);
/// The ApiVersions version to try first, supported since Kafka 3.9. With an older broker, `negotiate_api_versions`
/// retries in a lower version.
const PREFERRED_API_VERSIONS_VERSION: i16 = 4;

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
    let mut writer = Writer::with_capacity(len.min(MAX_INITIAL_CAPACITY));
    header.encode(header_version, &mut writer)?;
    body.encode(version, &mut writer)?;
    debug_assert_eq!(writer.len(), len, "encoded_len of {}", M::NAME);
    Ok(writer.into_parts())
}

/// Maximum initial buffer size for a request, in bytes. Larger requests consist mostly of records, which are shared
/// rather than copied.
const MAX_INITIAL_CAPACITY: usize = 1000;

fn decode_response<M: Message>(api: ApiKey, version: i16, frame: Bytes) -> Result<M, DecodeError> {
    let mut reader = Reader::new(frame);
    ResponseHeader::decode(&mut reader, api.response_header_version(version))?;
    M::decode(&mut reader, version)
}
