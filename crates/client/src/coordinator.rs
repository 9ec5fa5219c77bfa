//! A connection to a group or transaction coordinator, which is rediscovered when the coordinator changes.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ottla_types::ErrorCode;

use crate::api::Request;
use crate::client::{Client, Keeps};
use crate::connection::Connection;
use crate::error::{ClientError, Refusal};
use crate::reach::Purpose;
use crate::tries::{Passing, Tries};

#[derive(Clone, Debug)]
pub(crate) struct Coordinator {
    pub(crate) client: Client,
    pub(crate) key: Arc<str>,
    keeps: Keeps,
    open: Arc<Mutex<Option<Connection>>>,
}

impl Coordinator {
    pub(crate) fn new(client: Client, keeps: Keeps, key: &str) -> Self {
        Self { client, key: Arc::from(key), keeps, open: Arc::default() }
    }

    pub(crate) async fn connection(&self) -> Result<Connection, ClientError> {
        let open = self.open().clone().filter(|open| !open.is_closed());
        if let Some(open) = open {
            return Ok(open);
        }
        let found = self.client.coordinator_node(self.keeps, &self.key, Purpose::Waiting);
        let (_, connection) = Box::pin(found).await?;
        *self.open() = Some(connection.clone());
        Ok(connection)
    }

    /// Checks an error code in a response, and disconnects if the coordinator has changed.
    pub(crate) fn check(&self, code: i16, message: Option<&str>) -> Result<(), Refusal> {
        let moved = [ErrorCode::NotCoordinator, ErrorCode::CoordinatorNotAvailable];
        if moved.iter().any(|moved| moved.code() == code) {
            self.disconnect();
        }
        Refusal::check(code, message, || format!("{} {}", self.keeps.name(), self.key))
    }

    /// Drops the connection, so that the next request rediscovers the coordinator.
    pub(crate) fn disconnect(&self) {
        *self.open() = None;
    }

    pub(crate) async fn send<Q: Request>(
        &self,
        request: &Q,
        version_max: i16,
    ) -> Result<Q::Response, ClientError> {
        let timeout = self.client.options().connection.request_timeout;
        self.connection().await?.send_capped(request, version_max, timeout).await
    }

    /// Retries a request until `code` finds no error in the response, the error is permanent, or the timeout expires.
    pub(crate) async fn insist<Q: Request>(
        &self,
        request: &Q,
        version_max: i16,
        code: fn(&Q::Response) -> i16,
    ) -> Result<Q::Response, ClientError> {
        let what = format!("sending {} for {} {}", Q::API.name(), self.keeps.name(), self.key);
        let mut tries = Tries::new(&self.client, &what, Passing { missing: true, outage: true });
        loop {
            let response = tries.run(self.send(request, version_max)).await;
            match response.and_then(|it| Ok(self.check(code(&it), None).map(|()| it)?)) {
                Ok(response) => return Ok(response),
                Err(error) => tries.again(error).await?,
            }
        }
    }

    fn open(&self) -> MutexGuard<'_, Option<Connection>> {
        // The value is replaced in a single assignment, so it is valid even after a panic.
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
