//! `ottla tier`: status, check, rebuild, restore.

mod check;
mod rebuild;
mod restore;
mod status;

use std::path::PathBuf;

use clap::Subcommand;
use ottla_admin::tier::Store;
use ottla_admin::{Exit, Failure};
use ottla_client::Admin;

use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::terminal::Terminal;

/// Commands of `ottla tier`.
#[derive(Debug, Subcommand)]
pub(crate) enum TierCommand {
    /// Show which offsets of each partition are local and which are in remote storage
    Status {
        /// Topic names; by default, all topics that are tiered or have remote segments
        topics: Vec<String>,
    },
    /// Compare the bucket with the metadata of the remote segments
    ///
    /// Reports missing and orphaned objects, missing key pairs, and offsets that are in no segment. Deletes nothing.
    /// Exits with code 10 if it finds a problem.
    Check {
        /// A broker's server.properties, for the bucket and its credentials
        file: PathBuf,
        /// Also download every segment and verify its checksums
        #[arg(long)]
        checksums: bool,
        /// Also write, read, list and delete a small object, to test the permissions
        #[arg(long)]
        write: bool,
    },
    /// Rebuild lost metadata of this cluster's remote segments from the bucket
    ///
    /// Adds the segments whose offsets are neither local nor known to __remote_log_metadata. Changes no object, and can be
    /// interrupted and repeated. Exits with code 3 if offsets remain missing.
    Rebuild(rebuild::RebuildArgs),
    /// Restore topics, ACLs and group offsets of another cluster from its bucket
    ///
    /// The topics refer to the existing objects: no record is downloaded, and no object is changed or ever deleted.
    /// Records that the other cluster had not copied to the bucket are lost. The command can be interrupted and repeated.
    ///
    /// The other cluster must never run again, unless you use --read-only: the topics then follow it. Repeat the command
    /// without that option to make them writable.
    Restore(restore::RestoreArgs),
}

pub(crate) async fn run(
    command: TierCommand,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let admin = create_admin(connection)?;
    match command {
        TierCommand::Status { topics } => status::run(&admin, &topics, terminal).await,
        TierCommand::Rebuild(args) => rebuild::run(&admin, &args, terminal).await,
        TierCommand::Restore(args) => restore::run(&admin, &args, terminal).await,
        TierCommand::Check { file, checksums, write } => {
            let store = Store::from_file(&file)?;
            if write {
                store.probe().await?;
                terminal.info("wrote, read, listed and deleted a test object");
            }
            check::run(&admin, &store, checksums, terminal).await
        }
    }
}

/// Rejects a change that would make remote segments unreadable, if `topic` is their only index.
pub(crate) async fn protect_metadata_topic(
    admin: &Admin,
    topic: &str,
    terminal: Terminal,
) -> Result<(), Failure> {
    ottla_admin::tier::protect_metadata_topic(admin, topic, &terminal).await
}
