//! Lets a node start while its previous process still holds the directory locks and ports.
//!
//! A second node with the same config should fail soon, but a shutdown may take long. So a stopping process keeps a
//! marker file in its metadata log directory, and the new process waits longer while that file exists.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ottla_broker::storage::StorageError;
use ottla_broker::{BindError, StartError};
use ottla_config::BrokerConfig;
use ottla_log::DirectoryError;
use ottla_log::storage::if_exists;

pub(crate) const RETRY_BACKOFF: Duration = Duration::from_millis(25);
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// A killed process releases its ports at almost the same time as its locks.
const PORT_TIMEOUT: Duration = Duration::from_secs(1);
const STOPPING_TIMEOUT: Duration = Duration::from_secs(120);

/// The file that exists while a node shuts down.
#[derive(Clone)]
pub(crate) struct StoppingMarker(PathBuf);

impl StoppingMarker {
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        Self(Path::new(&config.dirs.metadata_log_dir).join("ottla-stopping"))
    }

    /// Keeps the marker for the duration of `shutdown`, which does not wait for a slow disk to create it.
    pub(crate) async fn keep_during<T>(&self, shutdown: impl Future<Output = T>) -> T {
        let path = self.0.clone();
        let created = tokio::task::spawn_blocking(move || std::fs::write(path, []));
        let result = shutdown.await;
        match created.await {
            Ok(Err(error)) => tracing::debug!(%error, "failed to create the stopping marker"),
            _ => self.remove(),
        }
        result
    }

    pub(crate) fn remove(&self) {
        if let Err(error) = if_exists(std::fs::remove_file(&self.0)) {
            tracing::warn!(path = %self.0.display(), %error, "failed to remove the stopping marker");
        }
    }
}

/// Decides for how long a start is retried.
pub(crate) struct StartRetries {
    marker: StoppingMarker,
    started: Instant,
    /// The last failure and its timeout, and when they first applied.
    waiting: Option<((String, Duration), Instant)>,
}

impl StartRetries {
    pub(crate) fn new(marker: StoppingMarker) -> Self {
        Self { marker, started: Instant::now(), waiting: None }
    }

    pub(crate) fn should_retry(&mut self, error: &StartError) -> bool {
        let timeout = match error {
            StartError::Storage(StorageError::Directory(DirectoryError::Locked(_))) => {
                if self.marker.0.exists() { STOPPING_TIMEOUT } else { LOCK_TIMEOUT }
            }
            StartError::Bind(BindError::Refused { source, .. })
            | StartError::Http { source, .. }
                if source.kind() == ErrorKind::AddrInUse =>
            {
                PORT_TIMEOUT
            }
            _ => return false,
        };
        let reason = (error.to_string(), timeout);
        self.waiting.take_if(|(previous, _)| *previous != reason);
        let (_, since) = self.waiting.get_or_insert_with(|| {
            tracing::info!(
                "{error}; waiting up to {} s for the previous process to exit",
                timeout.as_secs()
            );
            (reason, Instant::now())
        });
        since.elapsed() < timeout && self.started.elapsed() < STOPPING_TIMEOUT
    }
}
