//! Retries a call until it succeeds, fails permanently, or times out.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use ottla_types::ErrorCode;
use tokio::time::Instant;

use crate::client::Client;
use crate::error::{ClientError, VIA_CONTROLLER};
use crate::waits::WaitGuard;

/// The retry state of one call: a deadline for all attempts, and a backoff between them.
#[derive(Debug)]
pub(crate) struct Retrier {
    client: Client,
    what: String,
    deadline: Instant,
    backoff: Duration,
    policy: RetryPolicy,
    wait: WaitGuard,
    last_error: Option<Box<ClientError>>,
}

/// Selects which errors a call retries in addition to those that are always transient.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RetryPolicy {
    /// Retry if a topic does not exist, because its creation may be in progress.
    pub(crate) missing_topic: bool,
    /// Retry if no broker is reachable, provided that one was reachable before.
    pub(crate) outage: bool,
}

/// What [`Client::retry`] does if a topic does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MissingTopic {
    /// Retry, because the topic's creation may be in progress.
    Retry,
    Fail,
}

impl Retrier {
    pub(crate) fn new(client: &Client, what: &str, policy: RetryPolicy) -> Self {
        let now = Instant::now();
        Self {
            client: client.clone(),
            what: what.to_owned(),
            deadline: now + client.options().api_timeout,
            backoff: BACKOFF_MIN,
            policy,
            wait: client.wait_registry().register(what, now),
            last_error: None,
        }
    }

    pub(crate) async fn run<T>(
        &mut self,
        call: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        // Keep `call` alive after the timeout. Dropping it would remove its wait registry entries, which
        // `timeout_error` reads.
        let mut call = pin!(call);
        match tokio::time::timeout_at(self.deadline, call.as_mut()).await {
            Ok(result) => result,
            Err(_) => Err(self.timeout_error()),
        }
    }

    /// Backs off before the next attempt, if the error is transient.
    ///
    /// # Errors
    /// Returns the final error if the call must not be retried.
    pub(crate) async fn back_off(&mut self, error: ClientError) -> Result<(), ClientError> {
        let is_transient = self.policy.should_retry(&error);
        // If no broker was ever reached, the address is probably wrong, so return the error immediately.
        let is_transient =
            is_transient && (!error.is_connection_failure() || self.client.state().has_connected);
        self.back_off_if(error, is_transient).await
    }

    /// Like [`Self::back_off`], but the caller decides whether the error is transient, instead of the retry policy.
    ///
    /// # Errors
    /// Returns the final error if the call must not be retried.
    pub(crate) async fn back_off_if(
        &mut self,
        mut error: ClientError,
        is_transient: bool,
    ) -> Result<(), ClientError> {
        if !is_transient {
            return Err(error);
        }

        // A broker that is isolated from the cluster would keep causing these errors.
        if matches!(
            error.code(),
            Some(
                ErrorCode::NotCoordinator
                    | ErrorCode::CoordinatorNotAvailable
                    | ErrorCode::RequestTimedOut
            )
        ) {
            self.client.switch_broker();
        }

        // Messages put the error after the operation, so it must not name the same item again.
        if let ClientError::Refused(rejection) = &mut error
            && self.what.ends_with(&rejection.what)
        {
            "last response".clone_into(&mut rejection.what);
        }
        self.wait.set_error(&error);
        self.last_error = Some(Box::new(error));

        if self.deadline < Instant::now() + self.backoff {
            return Err(self.timeout_error());
        }
        tokio::time::sleep(self.backoff).await;
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        Ok(())
    }

    fn timeout_error(&mut self) -> ClientError {
        let last_error = self.last_error.take();
        // Without an earlier error, report the operation in progress.
        let pending = match self.wait.innermost_operation() {
            Some(part) if last_error.is_none() => format!(" ({part})"),
            _ => String::new(),
        };

        // A request that reached no broker says nothing about the controllers.
        let has_connected = self.client.state().has_connected;
        let what =
            if has_connected { &self.what } else { self.what.trim_end_matches(VIA_CONTROLLER) };
        ClientError::TimedOut { what: format!("{what}{pending}"), last: last_error }
    }
}

impl RetryPolicy {
    fn should_retry(self, error: &ClientError) -> bool {
        match error {
            ClientError::NoBroker { .. } => self.outage,
            ClientError::Advertised { .. } => false,
            ClientError::Refused(rejection) if rejection.code == UNKNOWN_TOPIC => {
                self.missing_topic
            }
            _ => error.is_retriable(),
        }
    }
}

impl Client {
    /// Retries a call after transient errors until its timeout.
    pub(crate) async fn retry<T, F, W>(
        &self,
        what: &str,
        missing_topic: MissingTopic,
        call: F,
    ) -> Result<T, ClientError>
    where
        F: Fn() -> W,
        W: Future<Output = Result<T, ClientError>>,
    {
        let policy =
            RetryPolicy { missing_topic: missing_topic == MissingTopic::Retry, outage: false };
        let mut retrier = Retrier::new(self, what, policy);
        loop {
            match retrier.run(call()).await {
                Ok(result) => return Ok(result),
                Err(error) => retrier.back_off(error).await?,
            }
        }
    }
}

const UNKNOWN_TOPIC: ErrorCode = ErrorCode::UnknownTopicOrPartition;
/// The initial backoff between attempts; it doubles up to [`BACKOFF_MAX`] (like `retry.backoff.ms` and
/// `retry.backoff.max.ms`).
pub(crate) const BACKOFF_MIN: Duration = Duration::from_millis(50);
pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(1);
