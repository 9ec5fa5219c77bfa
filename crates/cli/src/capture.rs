//! Replaces the standard streams of a command that runs [inside another program](crate::embedded).

use std::sync::{Arc, Mutex, PoisonError};

use ottla_admin::Failure;
use ottla_types::Secret;
use serde::Serialize;

/// What a command has written so far.
#[derive(Debug, Default, Serialize)]
pub struct CommandOutput {
    /// The result, as with `--json`.
    pub result: serde_json::Value,
    /// Status messages.
    pub messages: Vec<String>,
    /// Warnings.
    pub warnings: Vec<String>,
    /// Failures; a command on several resources can have several, and a result too.
    pub errors: Vec<Failure>,
    /// The progress of a long command: the completed steps, the total, and a description.
    pub progress: Option<(usize, usize, String)>,
}

/// The output of a running command. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct SharedOutput(Arc<Mutex<CommandOutput>>);

/// The most messages, warnings or errors that are kept; a command can write one per partition.
const LINES_MAX: usize = 100;

tokio::task_local! {
    /// Replaces the standard streams while an embedded command runs.
    static STREAMS: (SharedOutput, Option<Secret>);
}

impl SharedOutput {
    /// Reads or changes the output.
    pub fn with<T>(&self, access: impl FnOnce(&mut CommandOutput) -> T) -> T {
        access(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Runs `command` with its output going to `output`. `password` is what it would read from standard input.
pub(crate) fn capture<F: Future>(
    output: SharedOutput,
    password: Option<Secret>,
    command: F,
) -> impl Future<Output = F::Output> {
    STREAMS.scope((output, password), command)
}

/// Writes to the output of the embedded command that this task runs.
pub(crate) fn write_output(write: impl FnOnce(&mut CommandOutput)) {
    STREAMS.with(|(output, _)| output.with(write));
}

/// Appends a line, or replaces the last one with `overflow` once there are too many.
pub(crate) fn push_bounded<T>(lines: &mut Vec<T>, line: T, overflow: impl FnOnce(&str) -> T) {
    match lines.len().cmp(&LINES_MAX) {
        std::cmp::Ordering::Less => lines.push(line),
        std::cmp::Ordering::Equal => lines.push(overflow("and more, which are not shown")),
        std::cmp::Ordering::Greater => {}
    }
}

/// The password of the embedded command that this task runs.
pub(crate) fn password() -> Option<Secret> {
    STREAMS.with(|(_, password)| password.clone())
}
