//! A connection to a group or transaction coordinator, which is rediscovered when the coordinator changes.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ottla_auth::Operation;
use ottla_types::ErrorCode;

use crate::api::Request;
use crate::client::{Client, CoordinatorType};
use crate::connect::ConnectionMode;
use crate::connection::Connection;
use crate::error::{BrokerError, ClientError};
use crate::permission::{GROUP_TOPICS, Requires as _, Resource};
use crate::retry::{Retrier, RetryPolicy};

#[derive(Clone, Debug)]
pub(crate) struct Coordinator {
    pub(crate) client: Client,
    pub(crate) key: Arc<str>,
    coordinator_type: CoordinatorType,
    cached: Arc<Mutex<Option<Connection>>>,
}

impl Coordinator {
    pub(crate) fn new(client: Client, coordinator_type: CoordinatorType, key: &str) -> Self {
        Self { client, key: Arc::from(key), coordinator_type, cached: Arc::default() }
    }

    pub(crate) async fn get_or_connect(&self) -> Result<Connection, ClientError> {
        let cached = self.cached_connection().clone();
        match cached {
            Some(open) if !open.is_closed() => return Ok(open),
            Some(_) => self.disconnect(),
            None => {}
        }

        let lookup = self.client.find_and_connect_to_coordinator(
            self.coordinator_type,
            &self.key,
            ConnectionMode::Dedicated,
        );
        let (_, connection) = lookup.await?;
        *self.cached_connection() = Some(connection.clone());
        Ok(connection)
    }

    /// Checks an error code in a response, and disconnects if the coordinator has changed.
    pub(crate) fn check_error_code(
        &self,
        code: i16,
        message: Option<&str>,
    ) -> Result<(), BrokerError> {
        let moved = [ErrorCode::NotCoordinator, ErrorCode::CoordinatorNotAvailable];
        if moved.iter().any(|moved| moved.code() == code) {
            self.disconnect();
        }

        let (operation, topics) = match self.coordinator_type {
            CoordinatorType::Group => (Operation::Read, GROUP_TOPICS),
            CoordinatorType::Transaction => {
                (Operation::Write, Resource::Topics("the transaction's topics"))
            }
        };
        BrokerError::check(code, message, || {
            format!("{} {}", self.coordinator_type.name(), self.key)
        })
        .requires(operation, self.coordinator_type.resource(&self.key))
        .requires(operation, topics)
    }

    /// Drops the connection, so that the next request rediscovers the coordinator. It asks another broker, because an
    /// isolated one would keep naming itself.
    pub(crate) fn disconnect(&self) {
        *self.cached_connection() = None;
        self.client.switch_broker();
    }

    pub(crate) async fn send<Q: Request>(
        &self,
        request: &Q,
        version_max: i16,
    ) -> Result<Q::Response, ClientError> {
        let timeout = self.client.options().connection.request_timeout;
        self.get_or_connect().await?.send_capped(request, version_max, timeout).await
    }

    /// Retries a request until it succeeds, fails permanently or times out. `code` extracts the response's error code.
    pub(crate) async fn send_with_retries<Q: Request>(
        &self,
        request: &Q,
        version_max: i16,
        code: fn(&Q::Response) -> i16,
    ) -> Result<Q::Response, ClientError> {
        let what =
            format!("sending {} for {} {}", Q::API.name(), self.coordinator_type.name(), self.key);
        let mut retrier =
            Retrier::new(&self.client, &what, RetryPolicy { missing_topic: true, outage: true });
        loop {
            let response = retrier.run(self.send(request, version_max)).await;
            match response.and_then(|it| Ok(self.check_error_code(code(&it), None).map(|()| it)?)) {
                Ok(response) => return Ok(response),
                Err(error) => retrier.back_off(error).await?,
            }
        }
    }

    fn cached_connection(&self) -> MutexGuard<'_, Option<Connection>> {
        // The value is replaced in a single assignment, so it is valid even after a panic.
        self.cached.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
