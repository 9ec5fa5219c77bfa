//! Runs `ottla` commands for the page: at once, or as a session's background job.

use ottla_admin::{Exit, Failure};
use ottla_cli::{EmbeddedCommand, SharedOutput};
use ottla_client::{Admin, Client};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::{ApiError, ApiResult, ensure_writable};
use crate::routes::Console;
use crate::session::Caller;

#[derive(Deserialize)]
pub(super) struct CommandRequest {
    /// The command line after `ottla`.
    words: Vec<String>,
    /// The standard input of `ottla user`.
    password: Option<String>,
}

/// A long command, such as balancing. It stops when its session ends; moves that have started then continue.
pub(crate) struct Job {
    words: Vec<String>,
    output: SharedOutput,
    task: JoinHandle<Exit>,
}

impl Job {
    pub(crate) fn is_running(&self) -> bool {
        !self.task.is_finished()
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn parse(
    console: &Console,
    session: &Caller<'_>,
    words: &[String],
) -> Result<EmbeddedCommand, ApiError> {
    let command = EmbeddedCommand::parse(words)?;
    if command.changes_cluster() {
        // Later words may hold a secret config.
        ensure_writable(console, session, &words.get(..2).unwrap_or(words).join(" "))?;
    }
    Ok(if console.settings.is_in_broker { command.in_broker() } else { command })
}

/// A command that fails without a result is an error. Otherwise its failures are part of its output.
pub(super) async fn run(
    console: &Console,
    session: &Caller<'_>,
    request: CommandRequest,
) -> ApiResult {
    let command = parse(console, session, &request.words)?;
    let output = SharedOutput::default();
    let exit = command.run(session.admin(), request.password.map(Into::into), output.clone()).await;
    let mut output = output.with(std::mem::take);
    if output.result.is_null() && exit != Exit::PartialFailure && !output.errors.is_empty() {
        return Err(output.errors.swap_remove(0).into());
    }
    Ok(json!(output))
}

pub(super) fn start_job(
    console: &Console,
    session: &Caller<'_>,
    request: CommandRequest,
) -> ApiResult {
    ensure_writable(console, session, "start a job")?;
    let command = parse(console, session, &request.words)?;
    let output = SharedOutput::default();
    let mut job = session.job.lock();
    if job.as_ref().is_some_and(Job::is_running) {
        let failure =
            Failure::new(Exit::Conflict, "another reassignment is running in this session");
        return Err(failure.with_hint("Wait for it, or stop it on the Reassignments page.").into());
    }
    // Unlike a view, a job must outlast a controller failover.
    let mut options = session.options.clone();
    options.api_timeout = std::time::Duration::from_secs(60);
    let task = tokio::task::spawn_local(command.run(
        Admin::new(Client::new(options)),
        None,
        output.clone(),
    ));
    *job = Some(Job { words: request.words, output, task });
    Ok(Value::Null)
}

/// Stops the job if it is running, and forgets it.
pub(super) fn dismiss_job(console: &Console, session: &Caller<'_>) -> ApiResult {
    ensure_writable(console, session, "dismiss a job")?;
    session.job.lock().take();
    Ok(Value::Null)
}

pub(super) fn describe_job(session: &Caller<'_>) -> Value {
    let job = session.job.lock();
    let Some(job) = &*job else { return Value::Null };
    let is_running = job.is_running();
    job.output.with(|output| {
        json!({
            "words": job.words,
            "running": is_running,
            "progress": output.progress,
            "messages": output.messages,
            "warnings": output.warnings,
            "errors": output.errors,
        })
    })
}
