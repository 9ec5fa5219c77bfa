//! Runs an operator's restart command and waits for its effect, for `ottla cluster roll` and `ottla migrate`.

use std::process::Command;
use std::time::{Duration, Instant};

use super::nodes::ClusterNode;
use crate::{Exit, Failure, Reporter};

const RESUME_HINT: &str =
    "No further nodes were restarted. Fix the problem, then run the same command to resume.";

/// Waits for a condition of the cluster.
#[derive(Clone, Copy)]
pub(crate) struct Waiter<'a> {
    /// How long to wait for a node to stop, start or catch up.
    pub(crate) timeout_secs: u64,
    /// Receives the reason of a long wait.
    pub(crate) reporter: &'a dyn Reporter,
}

impl Waiter<'_> {
    /// Polls `check` until it passes or the timeout expires, printing the reason for the wait every five seconds.
    pub(crate) async fn poll_until_ok(
        &self,
        mut check: impl AsyncFnMut() -> Result<(), String>,
    ) -> Result<(), Failure> {
        let started = Instant::now();
        let mut last_report = Instant::now();
        while let Err(reason) = check().await {
            if self.timeout_secs <= started.elapsed().as_secs() {
                return Err(Failure::new(
                    Exit::Unhealthy,
                    format!("timed out after {} s: {reason}", self.timeout_secs),
                )
                .with_hint(RESUME_HINT));
            }
            if Duration::from_secs(5) <= last_report.elapsed() {
                self.reporter
                    .info(&format!("      waited {} s: {reason}", started.elapsed().as_secs()));
                last_report = Instant::now();
            }
            // Each check fetches the metadata of all partitions, so back off during long waits.
            tokio::time::sleep(
                (started.elapsed() / 10).clamp(Duration::from_millis(100), Duration::from_secs(3)),
            )
            .await;
        }
        Ok(())
    }
}

/// Node details come from the cluster, so they are passed as environment variables and never interpolated into the
/// command.
pub(crate) fn build_command(node: &ClusterNode, command: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).stdout(std::io::stderr());
    shell.env("OTTLA_NODE_ID", node.id.to_string()).env("OTTLA_NODE_ROLES", node.roles());
    shell.env("OTTLA_NODE_HOST", node.address.as_ref().map_or("", |address| address.host.as_str()));
    shell
}

/// Runs the result of [`build_command`], and fails unless it exits with 0.
pub(crate) async fn run_command(node: &ClusterNode, mut shell: Command) -> Result<(), Failure> {
    let status = tokio::task::spawn_blocking(move || shell.status())
        .await
        .map_err(std::io::Error::other)??;
    if status.success() {
        return Ok(());
    }
    Err(Failure::new(
        Exit::Failed,
        format!("the restart command for node {} failed with {status}", node.id),
    )
    .with_hint(RESUME_HINT))
}
