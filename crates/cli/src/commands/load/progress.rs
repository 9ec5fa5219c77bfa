//! What `ottla load run` writes to standard error: progress, warnings and its failure.

use std::io::Write;
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar};
use ottla_load::{Event, Progress};

use crate::exit::{Exit, Failure};
use crate::terminal::Terminal;

/// Writes to standard error and ignores write errors: after a pipe or terminal is closed, the run must still revert
/// its faults, tear down and exit with its verdict.
#[derive(Clone, Copy)]
pub(super) struct Messages {
    color: bool,
    quiet: bool,
}

impl Messages {
    pub(super) fn new(terminal: Terminal, quiet: bool) -> Self {
        Self { color: terminal.colors_stdout(), quiet }
    }

    pub(super) fn info(self, line: impl AsRef<str>) {
        if !self.quiet {
            write_line(line.as_ref());
        }
    }

    pub(super) fn warn(self, line: &str) {
        write_line(&format!("{} {line}", self.paint("33", "warning:")));
    }

    /// Returns the failure's exit code.
    pub(super) fn report_failure(self, failure: &Failure) -> Exit {
        if failure.exit != Exit::Ok {
            write_line(&format!("{} {}", self.paint("1;31", "error:"), failure.message));
            failure.hint.iter().for_each(|hint| write_line(hint));
        }
        failure.exit
    }

    fn paint(self, style: &str, text: &str) -> String {
        if self.color { format!("\x1b[{style}m{text}\x1b[0m") } else { text.to_owned() }
    }
}

fn write_line(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// Shows progress: one bar per scenario on a terminal, otherwise a periodic log line.
pub(super) struct ProgressDisplay {
    terminal: Terminal,
    messages: Messages,
    multi: MultiProgress,
    bars: Vec<ProgressBar>,
    verify_bar: Option<ProgressBar>,
    next_line_at: Duration,
}

impl ProgressDisplay {
    pub(super) fn new(terminal: Terminal, messages: Messages) -> Self {
        Self {
            terminal,
            messages,
            multi: MultiProgress::new(),
            bars: Vec::new(),
            verify_bar: None,
            next_line_at: Duration::ZERO,
        }
    }

    pub(super) fn show(&mut self, event: &Event<'_>) {
        match *event {
            Event::Warning(text) => self.multi.suspend(|| self.messages.warn(text)),
            Event::Running(time, scenarios) if self.terminal.shows_progress() => {
                self.draw(time, scenarios)
            }
            Event::Running(time, scenarios) if self.next_line_at <= time => {
                self.next_line_at += PROGRESS_LINE_INTERVAL;
                scenarios.iter().for_each(|it| {
                    self.messages.info(format!(
                        "{} [{:3.0}%] {}",
                        it.name,
                        it.fraction * 100.0,
                        status_line(time, it)
                    ))
                });
            }
            Event::Checking(_, 0) => {
                self.multi.suspend(|| self.messages.info("Verifying the log."))
            }
            Event::Checking(read, sent) if self.terminal.shows_progress() => {
                let bar = || {
                    self.multi.add(self.terminal.progress_bar(
                        sent,
                        "reading back {bar:24} {human_pos}/{human_len} records",
                    ))
                };
                self.verify_bar.get_or_insert_with(bar).set_position(read);
            }
            _ => {}
        }
    }

    fn draw(&mut self, time: Duration, scenarios: &[Progress]) {
        let width = scenarios.iter().map(|it| it.name.chars().count()).max().unwrap_or_default();
        self.bars.resize_with(scenarios.len(), || {
            self.multi
                .add(self.terminal.progress_bar(1000, "{prefix} {bar:16} {percent:>3}% {wide_msg}"))
        });
        for (bar, scenario) in self.bars.iter().zip(scenarios) {
            bar.set_prefix(format!("{:<width$}", scenario.name));
            bar.set_message(status_line(time, scenario));
            #[allow(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "the fraction is between 0 and 1"
            )]
            bar.set_position((scenario.fraction * 1000.0) as u64);
        }
    }
}

fn status_line(
    time: Duration,
    Progress { vus, complete, failed, interrupted, dropped, .. }: &Progress,
) -> String {
    let problems = [(failed, "failed"), (dropped, "dropped"), (interrupted, "interrupted")];
    let problems: String = problems
        .iter()
        .filter(|it| 0 < *it.0)
        .map(|(count, label)| format!(", {count} {label}"))
        .collect();
    format!(
        "{}m{:02}s, {vus} VUs, {complete} iterations{problems}",
        time.as_secs() / 60,
        time.as_secs() % 60
    )
}

const PROGRESS_LINE_INTERVAL: Duration = Duration::from_secs(10);
