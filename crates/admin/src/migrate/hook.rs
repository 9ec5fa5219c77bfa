//! Runs the operator's command, so that it neither stops halfway with this process nor runs twice at once.

use std::fs::{File, TryLockError};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::time::{Duration, Instant};

use super::inventory::Software;
use super::state::state_error;
use crate::cluster::nodes::ClusterNode;
use crate::cluster::restart::{Waiter, build_command, run_command};
use crate::{Failure, Reporter};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Hook {
    command: String,
    /// An empty, locked file. The command gets it as its stdin, and so holds the lock if it outlives this process.
    lock: File,
}

impl Hook {
    /// Waits until no other migration with this state file is running, nor a command that one has started.
    pub(super) async fn lock(
        command: &str,
        state: &Path,
        waiter: Waiter<'_>,
    ) -> Result<Self, Failure> {
        let path = state.with_added_extension("lock");
        let lock = File::options().read(true).write(true).create(true).truncate(true).open(&path);
        let lock = lock.map_err(|error| state_error(state, error))?;
        let mut locked = Ok(());
        let try_lock = async || match lock.try_lock() {
            Err(TryLockError::WouldBlock) => {
                Err(format!("another migration, or its hook, has locked {}", path.display()))
            }
            result => {
                locked = result;
                Ok(())
            }
        };
        waiter.poll_until_ok(try_lock).await?;
        locked.map_err(|error| state_error(state, error))?;
        Ok(Self { command: command.to_owned(), lock })
    }

    pub(super) async fn run(
        &self,
        node: &ClusterNode,
        target: Software,
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        let mut shell = build_command(node, &self.command);
        // In its own process group, Ctrl-C does not end the command between stopping and starting the node.
        shell.env("OTTLA_TARGET", target.name()).stdin(self.lock.try_clone()?).process_group(0);
        let mut command = std::pin::pin!(run_command(node, shell));
        let started = Instant::now();
        loop {
            if let Ok(result) = tokio::time::timeout(PROGRESS_INTERVAL, &mut command).await {
                return result;
            }
            reporter.info(&format!(
                "      waited {} s: the hook is still running",
                started.elapsed().as_secs()
            ));
        }
    }
}
