//! Retries a call until it succeeds, fails permanently, or times out.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use ottla_types::ErrorCode;
use tokio::time::Instant;

use crate::client::Client;
use crate::error::ClientError;
use crate::waits::Wait;

/// The retry state of one call: a deadline for all attempts, and a backoff between them.
#[derive(Debug)]
pub(crate) struct Tries {
    client: Client,
    what: String,
    deadline: Instant,
    pause: Duration,
    passing: Passing,
    wait: Wait,
    last: Option<Box<ClientError>>,
}

/// Errors to retry in addition to those that Kafka calls retriable.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Passing {
    /// Retry if a topic does not exist, because it may still be being created.
    pub(crate) missing: bool,
    /// Retry if no broker is reachable, provided that one was reachable before.
    pub(crate) outage: bool,
}

impl Tries {
    pub(crate) fn new(client: &Client, what: &str, passing: Passing) -> Self {
        let now = Instant::now();
        Self {
            client: client.clone(),
            what: what.to_owned(),
            deadline: now + client.options().api_timeout,
            pause: PAUSE_MIN,
            passing,
            wait: client.board().begin(what, now),
            last: None,
        }
    }

    /// Runs one attempt.
    pub(crate) async fn run<T>(
        &mut self,
        call: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        // Pinned here, so that the call's entries in the wait registry outlive the timeout.
        let mut call = pin!(call);
        match tokio::time::timeout_at(self.deadline, call.as_mut()).await {
            Ok(done) => done,
            Err(_) => Err(self.late()),
        }
    }

    /// Backs off before the next attempt, if the error is transient.
    ///
    /// # Errors
    /// Returns the final error if the call must not be retried.
    pub(crate) async fn again(&mut self, error: ClientError) -> Result<(), ClientError> {
        let passes = self.passing.over(&error);
        // If no broker was ever reached, the address is probably wrong, so return the error immediately.
        let passes = passes && (!error.is_connection() || self.client.state().reached);
        self.after(error, passes).await
    }

    /// Like [`Self::again`], for a caller that knows whether the error is transient.
    ///
    /// # Errors
    /// Returns the final error if the call must not be retried.
    pub(crate) async fn after(
        &mut self,
        error: ClientError,
        passes: bool,
    ) -> Result<(), ClientError> {
        if !passes {
            return Err(error);
        }
        self.wait.because(&error);
        self.last = Some(Box::new(error));
        if self.deadline < Instant::now() + self.pause {
            return Err(self.late());
        }
        tokio::time::sleep(self.pause).await;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        Ok(())
    }

    fn late(&mut self) -> ClientError {
        let last = self.last.take();
        // Without an earlier error, report the operation in progress.
        let hangs = self.wait.part().filter(|_| last.is_none());
        let hangs = hangs.map(|part| format!(" ({part})")).unwrap_or_default();
        ClientError::TimedOut { what: format!("{}{hangs}", self.what), last }
    }
}

impl Passing {
    fn over(self, error: &ClientError) -> bool {
        match error {
            ClientError::NoBroker { .. } => self.outage,
            ClientError::Advertised { .. } => false,
            ClientError::Refused(refusal) if refusal.code == MISSING => self.missing,
            _ => error.is_retriable(),
        }
    }
}

impl Client {
    /// Retries a call after transient errors until its timeout.
    pub(crate) async fn retry<T, F, W>(
        &self,
        what: &str,
        missing: bool,
        call: F,
    ) -> Result<T, ClientError>
    where
        F: Fn() -> W,
        W: Future<Output = Result<T, ClientError>>,
    {
        let mut tries = Tries::new(self, what, Passing { missing, outage: false });
        loop {
            match tries.run(call()).await {
                Ok(done) => return Ok(done),
                Err(error) => tries.again(error).await?,
            }
        }
    }
}

const MISSING: ErrorCode = ErrorCode::UnknownTopicOrPartition;
/// The initial backoff between attempts; it doubles up to [`PAUSE_MAX`] (like `retry.backoff.ms` and
/// `retry.backoff.max.ms`).
pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(50);
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(1);
