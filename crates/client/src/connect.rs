//! Connects to any broker or to a specific one, and handles unresponsive brokers.

use std::future::Future;
use std::time::Duration;

use ottla_types::{BoxFuture, ErrorCode, HostPort, NodeId};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::api::Request;
use crate::client::Client;
use crate::connection::Connection;
use crate::error::{BrokerError, ClientError};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionMode {
    /// Shared by all users of the client.
    Shared,
    /// A new connection for the caller alone. The broker delays Fetch and JoinGroup responses, which would block later
    /// responses on a shared connection.
    Dedicated,
}

impl Client {
    /// Returns a connection to any broker: the last one used, or else the first to respond among the known brokers and
    /// the bootstrap addresses (KIP-899). If an address does not respond within a second, the next one is tried in
    /// parallel.
    ///
    /// # Errors
    /// Returns [`ClientError::NoBroker`] if no address responds.
    pub async fn connect_to_any_broker(&self) -> Result<Connection, ClientError> {
        if let Some(open) = self.state().bootstrap.clone().filter(|open| !open.is_closed()) {
            return Ok(open);
        }
        let start = Instant::now();
        let wait = self.wait_registry().register("connecting to a broker", start);
        loop {
            let error = match self.connect_to_first_responder().await {
                Ok(connection) => return Ok(connection),
                Err(error) => error,
            };
            let may_be_starting = !self.state().has_connected && error.is_connection_refused();
            if !may_be_starting || self.options().start_patience <= start.elapsed() {
                return Err(error);
            }
            wait.set_error(&error);
            tokio::time::sleep(STARTUP_BACKOFF).await;
        }
    }

    fn connect_to_first_responder(&self) -> BoxFuture<'_, Result<Connection, ClientError>> {
        Box::pin(async move {
            let candidates = self.candidate_addresses();
            let attempts = candidates.iter().map(|address| {
                let client = self.clone();
                let address = address.clone();
                async move {
                    match client.find_open_connection(&address) {
                        Some(open) => Ok(open),
                        None => client.open_connection(address).await,
                    }
                }
            });

            let errors = match first_success(attempts.collect(), NEXT_BROKER_DELAY).await {
                Ok(connection) => {
                    self.state().bootstrap = Some(connection.clone());
                    return Ok(connection);
                }
                Err(errors) => errors,
            };

            let tried: Vec<_> =
                candidates.into_iter().zip(errors.into_iter().map(Box::new)).collect();
            // If there was only one address and it failed after connecting, return its error instead of `NoBroker`.
            match <[_; 1]>::try_from(tried) {
                Ok([(_, error)]) if !matches!(*error, ClientError::Connect(_)) => Err(*error),
                Ok(one) => Err(ClientError::NoBroker { tried: one.into() }),
                Err(tried) => Err(ClientError::NoBroker { tried }),
            }
        })
    }

    /// The addresses to try: known brokers, then bootstrap addresses, rotated so that the one to avoid is last.
    fn candidate_addresses(&self) -> Vec<HostPort> {
        let state = self.state();
        let mut all: Vec<HostPort> = Vec::new();
        for address in state.addresses.values().chain(&self.options().bootstrap) {
            if !all.contains(address) {
                all.push(address.clone());
            }
        }

        // A broker closes the connection if it knows that it is isolated.
        let closed = state.bootstrap.as_ref().map(Connection::address);
        let avoided = closed.or(state.avoided_address.as_ref());

        if let Some(position) = all.iter().position(|address| Some(address) == avoided) {
            all.rotate_left(position + 1);
        }
        all
    }

    fn find_open_connection(&self, address: &HostPort) -> Option<Connection> {
        let state = self.state();
        let mut all = state.nodes.values().chain(&state.bootstrap);
        all.find(|open| open.address() == address && !open.is_closed()).cloned()
    }

    fn open_connection(&self, address: HostPort) -> BoxFuture<'_, Result<Connection, ClientError>> {
        Box::pin(async move {
            let wait_registry = self.wait_registry().clone();
            let opened =
                Connection::open_tracked(address, &self.options().connection, wait_registry)
                    .await?;
            self.state().has_connected = true;
            Ok(opened)
        })
    }

    /// Returns a connection to a broker at its advertised address.
    ///
    /// # Errors
    /// Returns [`ClientError::Advertised`] if the advertised address looks wrong: a bootstrap address is reachable, but
    /// no advertised address has been. Returns [`ClientError::Connect`] if only this broker seems to be down.
    pub async fn connect_to_broker(&self, id: NodeId) -> Result<Connection, ClientError> {
        self.connect_to_node(id, ConnectionMode::Shared).await
    }

    pub(crate) async fn connect_to_node(
        &self,
        id: NodeId,
        mode: ConnectionMode,
    ) -> Result<Connection, ClientError> {
        let is_shared = mode == ConnectionMode::Shared;
        if is_shared
            && let Some(open) = self.state().nodes.get(&id)
            && !open.is_closed()
        {
            return Ok(open.clone());
        }

        let advertised = self.advertised_address(id).await?;

        // Another connection, such as the bootstrap connection, may already lead to this address.
        let open = if is_shared { self.find_open_connection(&advertised) } else { None };
        let connection = match open {
            Some(open) => open,
            None => match self.open_connection(advertised.clone()).await {
                Ok(opened) => opened,
                Err(error) => {
                    return Err(self.unreachable_broker_error(id, advertised, error).await);
                }
            },
        };

        let mut state = self.state();
        state.has_reached_advertised = true;
        if is_shared {
            state.nodes.insert(id, connection.clone());
        }
        Ok(connection)
    }

    /// Returns a broker's cached address, or else looks it up in fresh metadata.
    async fn advertised_address(&self, id: NodeId) -> Result<HostPort, ClientError> {
        let cached = self.state().addresses.get(&id).cloned();
        if let Some(address) = cached {
            return Ok(address);
        }

        let metadata = self.metadata(Some(&[]), false).await?;
        let Some(broker) = metadata.broker(id) else {
            let code = ErrorCode::BrokerNotAvailable;
            return Err(BrokerError { what: format!("broker {id}"), code, message: None }.into());
        };
        Ok(broker.address.clone())
    }

    /// Builds the error for an unreachable broker: either it is down, or its advertised address is wrong.
    fn unreachable_broker_error(
        &self,
        node: NodeId,
        advertised: HostPort,
        source: ClientError,
    ) -> BoxFuture<'_, ClientError> {
        Box::pin(async move {
            {
                // The broker's address or the leaders may have changed; the next call fetches new metadata.
                let mut state = self.state();
                state.addresses.remove(&node);
                state.topics.clear();
            }

            let bootstrap = match self.connect_to_any_broker().await {
                Ok(bootstrap) => bootstrap,
                Err(error) => return error,
            };

            let state = self.state();
            let bootstrap_is = |address: &HostPort| {
                address == bootstrap.address() || *address == HostPort::from(bootstrap.peer())
            };
            // If other brokers are reachable at their advertised addresses, this one is down.
            let others_are_reachable =
                state.has_reached_advertised || state.addresses.values().any(bootstrap_is);
            if others_are_reachable || bootstrap_is(&advertised) {
                return source;
            }

            let bootstrap = bootstrap.address().clone();
            ClientError::Advertised { node, advertised, bootstrap, source: Box::new(source) }
        })
    }

    /// Sends a request that any broker can handle.
    ///
    /// # Errors
    /// See [`Self::connect_to_any_broker`].
    pub async fn send_to_any_broker<Q: Request>(
        &self,
        request: &Q,
    ) -> Result<Q::Response, ClientError> {
        self.connect_to_any_broker().await?.send(request).await
    }
}

/// Returns the first successful result of several attempts. The next attempt starts when an earlier one fails or after
/// `stagger`; running attempts continue.
///
/// # Errors
/// Returns the errors of all attempts, in order, if none succeeds.
pub(crate) async fn first_success<T, F>(
    attempts: Vec<F>,
    stagger: Duration,
) -> Result<T, Vec<ClientError>>
where
    T: Send + 'static,
    F: Future<Output = Result<T, ClientError>> + Send + 'static,
{
    let mut errors = Vec::with_capacity(attempts.len());
    let mut running = JoinSet::new();
    let mut waiting = attempts.into_iter().enumerate();
    loop {
        let next = waiting.next();
        let is_last = next.is_none();
        if let Some((index, attempt)) = next {
            running.spawn(async move { (index, attempt.await) });
        }
        let stagger = if is_last { FOREVER } else { stagger };
        match tokio::time::timeout(stagger, running.join_next()).await {
            Err(_) | Ok(Some(Err(_))) => {}
            Ok(Some(Ok((_, Ok(value))))) => return Ok(value),
            Ok(Some(Ok((index, Err(error))))) => errors.push((index, error)),
            Ok(None) => break,
        }
    }
    errors.sort_by_key(|(index, _)| *index);
    Err(errors.into_iter().map(|(_, error)| error).collect())
}

/// How long `first_success` waits once all attempts have started. Effectively unlimited, because each attempt has its
/// own, shorter timeout.
const FOREVER: Duration = Duration::from_secs(86_400);
/// Backoff between attempts to connect to a node that is starting.
const STARTUP_BACKOFF: Duration = Duration::from_millis(100);
/// If a broker has not responded after this time, the next one is tried in parallel.
const NEXT_BROKER_DELAY: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    type Attempt = BoxFuture<'static, Result<&'static str, ClientError>>;

    const SHORT_STAGGER: Duration = Duration::from_millis(20);

    fn succeeding(value: &'static str) -> Attempt {
        Box::pin(ready(Ok(value)))
    }

    fn failing(error: &str) -> Attempt {
        Box::pin(ready(Err(ClientError::Invalid(error.to_owned()))))
    }

    /// Returns both attempts, with `first` held back until `second` has started.
    fn overtaken(first: Attempt, second: Attempt) -> Vec<Attempt> {
        let (started, has_started) = tokio::sync::oneshot::channel();
        let first = async move {
            has_started.await.unwrap();
            first.await
        };
        let second = async move {
            started.send(()).unwrap();
            second.await
        };
        vec![Box::pin(first), Box::pin(second)]
    }

    async fn run(attempts: Vec<Attempt>, stagger: Duration) -> Result<&'static str, Vec<String>> {
        let result =
            tokio::time::timeout(Duration::from_secs(10), first_success(attempts, stagger));
        result.await.unwrap().map_err(|errors| errors.iter().map(ToString::to_string).collect())
    }

    #[tokio::test]
    async fn hanging_attempt_is_overtaken_after_the_stagger() {
        let start = Instant::now();
        assert_eq!(run(vec![Box::pin(pending()), succeeding("b")], SHORT_STAGGER).await, Ok("b"));
        assert!(start.elapsed() >= SHORT_STAGGER);
    }

    #[tokio::test]
    async fn failed_attempt_starts_the_next_immediately() {
        assert_eq!(run(vec![failing("a"), succeeding("b")], FOREVER).await, Ok("b"));
    }

    #[tokio::test]
    async fn slow_attempt_can_still_succeed() {
        let attempts = overtaken(succeeding("a"), Box::pin(pending()));
        assert_eq!(run(attempts, SHORT_STAGGER).await, Ok("a"));
    }

    #[tokio::test]
    async fn errors_are_in_the_order_of_the_attempts() {
        let attempts = overtaken(failing("a"), failing("b"));
        assert_eq!(run(attempts, SHORT_STAGGER).await.unwrap_err(), ["a", "b"]);
        assert_eq!(run(Vec::new(), SHORT_STAGGER).await, Err(Vec::new()));
    }
}
