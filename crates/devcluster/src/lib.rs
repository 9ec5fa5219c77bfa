//! `ottla dev --nodes N`: a throwaway multi-process cluster on this machine, with fault injection.
//!
//! [`run`] must be called from the `ottla` binary, since it re-executes the current program as `ottla server` for each
//! node. It sends signals only to its own running child processes.

#![doc = include_str!("../README.md")]
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "the command prints its status for the user"
)]

mod cluster;
mod control_command;
mod embedded;
mod http;
mod network;
mod plan;
mod ports;
mod process;
mod registry;
mod sync_delay;

use std::path::Path;

use ottla_cli::{DevArgs, Exit, Failure};
use tokio::sync::mpsc;

use cluster::Cluster;
pub use embedded::{EmbeddedCluster, LinkState};
pub use sync_delay::read_sync_delays;

/// Runs a throwaway cluster with its data in `data` until `stops` receives a message; a second message kills the nodes
/// immediately. Must run on the main thread, because nodes are killed when the thread that started them exits.
///
/// `format` receives a node's `server.properties` and the cluster ID, if already known. It formats the node's
/// directories if necessary, and returns the cluster ID.
///
/// # Errors
/// Fails if a node cannot be prepared or started, or exits before all nodes are ready.
pub async fn run(
    args: &DevArgs,
    data: &Path,
    mut stops: mpsc::Receiver<()>,
    format: impl Fn(&Path, Option<&str>) -> Result<String, Failure>,
) -> Result<Exit, Failure> {
    let mut cluster = Cluster::prepare(args, data, format)?;
    cluster.start_all()?;
    tokio::select! {
        biased;
        Some(()) = stops.recv() => return Ok(cluster.stop(stops).await),
        ready = cluster.wait_until_ready() => ready?,
    }

    let (command_tx, mut command_rx) = mpsc::channel(1);
    let faults = http::listen(command_tx).await;
    let faults =
        faults.map_err(|error| failure("failed to open the fault injection port", &error))?;
    cluster.print_addresses(args.format, data, &faults);

    loop {
        tokio::select! {
            biased;
            Some(()) = stops.recv() => return Ok(cluster.stop(stops).await),
            () = cluster.wait_for_child_exit() => cluster.reap(),
            Some((command, reply)) = command_rx.recv() => {
                let result = cluster.execute(command).map(|()| cluster.describe());
                // The client may have disconnected.
                let _ = reply.send(result);
            }
        }
    }
}

fn failure(context: &str, error: &dyn std::fmt::Display) -> Failure {
    Failure::new(Exit::Failed, format!("{context}: {error}"))
}
