//! `ottla mirror`: copies another cluster with its offsets.

mod cut;
mod define;
mod promote;
mod source;
mod status;
mod verify;

use clap::{Args, Subcommand};
use ottla_admin::mirror::{TopicFilter, delete_mirror, fetch_report, set_paused};
use ottla_admin::text::abbreviate_list;
use ottla_admin::{Exit, Failure};
use ottla_client::Admin;

use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::terminal::Terminal;

/// Commands of `ottla mirror`. `-b` always names the cluster that holds the copy.
#[derive(Debug, Subcommand)]
pub(crate) enum MirrorCommand {
    /// Test a source, and show what a mirror would and would not copy
    ///
    /// Changes nothing. Exits with code 10 if the mirror could not work.
    Check(Box<define::CheckArgs>),
    /// Start copying topics with their offsets, configs and group offsets
    ///
    /// The copies are read-only until they are promoted. Topics that match later are added automatically. Nothing is
    /// written to the source.
    Create(Box<define::CreateArgs>),
    /// Change a mirror's address, credentials, topics or throttle
    Alter(Box<define::AlterArgs>),
    /// Show each topic's lag, the age of the group offsets, and any problems
    ///
    /// Exits with code 10 if a mirror has a problem.
    Status(status::StatusArgs),
    /// Stop copying for now
    Pause(Selection),
    /// Continue copying
    Resume(Selection),
    /// Make topics writable without losing anything
    ///
    /// Stop the producers on the source first. The command waits until the source's end offsets no longer change, no
    /// transaction is open, and all records and group offsets have been copied. Otherwise it changes nothing, and exits with
    /// code 7.
    Promote(promote::PromoteArgs),
    /// Make topics writable at once, because the source is gone
    ///
    /// Records that were not copied are lost, and open transactions are aborted. The command reports both.
    Failover(promote::FailoverArgs),
    /// Compare the copy with the source, batch by batch
    ///
    /// Exits with code 10 if they differ.
    Verify(verify::VerifyArgs),
    /// Follow a source again that has changed its history
    ///
    /// Saves the records of stopped partitions that the source no longer has, and discards them.
    Resync(cut::ResyncArgs),
    /// Make a former source a mirror of the promoted topics
    ///
    /// Both clusters must be Ottla. Pass -b with the former source, and --source with the cluster that is now writable.
    /// Records that were never copied are saved, and then discarded.
    Reverse(Box<cut::ReverseArgs>),
    /// Delete a mirror and its credentials; promoted topics stay
    Delete {
        /// The mirror's name
        name: String,
        /// Also delete the topics that have not been promoted, with their records
        #[arg(long)]
        delete_topics: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

/// A mirror, or some of its topics.
#[derive(Debug, Args)]
pub(crate) struct Selection {
    /// The mirror's name
    name: String,
    /// Only the topics that match this regular expression (repeatable)
    #[arg(short, long = "topic", value_name = "PATTERN")]
    topics: Vec<String>,
}

impl Selection {
    fn filter(&self) -> TopicFilter {
        TopicFilter(self.topics.clone())
    }
}

/// What every command has.
#[derive(Clone, Copy)]
struct Session<'a> {
    admin: &'a Admin,
    connection: &'a ConnectionArgs,
    terminal: Terminal,
}

pub(crate) async fn run(
    command: MirrorCommand,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let admin = &create_admin(connection)?;
    let session = Session { admin, connection, terminal };

    match command {
        MirrorCommand::Check(args) => define::check(session, &args).await,
        MirrorCommand::Create(args) => define::create(session, &args).await,
        MirrorCommand::Alter(args) => define::alter(session, &args).await,
        MirrorCommand::Status(args) => status::run(session, &args).await,
        MirrorCommand::Pause(selection) => pause(session, &selection, true).await,
        MirrorCommand::Resume(selection) => pause(session, &selection, false).await,
        MirrorCommand::Promote(args) => promote::promote(session, &args).await,
        MirrorCommand::Failover(args) => promote::fail_over(session, &args).await,
        MirrorCommand::Verify(args) => verify::run(session, &args).await,
        MirrorCommand::Resync(args) => cut::resync(session, &args).await,
        MirrorCommand::Reverse(args) => cut::reverse(session, &args).await,
        MirrorCommand::Delete { name, delete_topics, yes } => {
            delete(session, &name, delete_topics, yes).await
        }
    }
}

async fn pause(
    session: Session<'_>,
    selection: &Selection,
    is_paused: bool,
) -> Result<Exit, Failure> {
    let report = fetch_report(session.admin, &selection.name).await?;
    set_paused(session.admin, &report, &selection.filter(), is_paused).await?;

    let verb = if is_paused { "paused" } else { "resumed" };
    let topics = abbreviate_list(&selection.filter().select(report.unpromoted_topics().iter())?);
    let part = if selection.topics.is_empty() { String::new() } else { format!("{topics} of ") };
    session.terminal.info(format!("{verb} {part}mirror {}", selection.name));
    Ok(Exit::Ok)
}

async fn delete(
    session: Session<'_>,
    name: &str,
    deletes_topics: bool,
    yes: bool,
) -> Result<Exit, Failure> {
    let report = fetch_report(session.admin, name).await?;
    let topics = report.unpromoted_topics();

    if deletes_topics && !topics.is_empty() {
        session.terminal.confirm(
            yes,
            &format!("Delete mirror {name}, and {} with all records?", abbreviate_list(&topics)),
        )?;
    }
    delete_mirror(session.admin, &report, deletes_topics).await?;

    session.terminal.info(format!("deleted mirror {name}"));
    Ok(Exit::Ok)
}
