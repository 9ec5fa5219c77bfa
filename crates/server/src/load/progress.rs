//! What `ottla load run` writes to standard error: progress and warnings.

use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar};
use ottla_cli::Terminal;
use ottla_load::{Event, Progress};

/// Shows progress: one bar per scenario on a terminal, otherwise a periodic log line.
pub(super) struct ProgressDisplay {
    terminal: Terminal,
    multi: MultiProgress,
    bars: Vec<ProgressBar>,
    verify_bar: Option<ProgressBar>,
    next_line_at: Duration,
}

impl ProgressDisplay {
    pub(super) fn new(terminal: Terminal) -> Self {
        Self {
            terminal,
            multi: MultiProgress::new(),
            bars: Vec::new(),
            verify_bar: None,
            next_line_at: Duration::ZERO,
        }
    }

    pub(super) fn show(&mut self, event: &Event<'_>) {
        match *event {
            Event::Warning(text) => self.multi.suspend(|| self.terminal.warn(text)),
            Event::Running(time, scenarios) if self.terminal.shows_progress() => {
                self.draw(time, scenarios)
            }
            Event::Running(time, scenarios) if self.next_line_at <= time => {
                self.next_line_at += PROGRESS_LINE_INTERVAL;
                for scenario in scenarios {
                    self.terminal.info(format!(
                        "{} [{:3.0}%] {}",
                        scenario.name,
                        scenario.fraction * 100.0,
                        status_line(time, scenario)
                    ));
                }
            }
            // The checks announce themselves with a total of 0.
            Event::Checking(_, 0) => {
                self.multi.suspend(|| self.terminal.info("Verifying the log."))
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
        .filter(|it| *it.0 > 0)
        .map(|(count, label)| format!(", {count} {label}"))
        .collect();
    format!(
        "{}m{:02}s, {vus} VUs, {complete} iterations{problems}",
        time.as_secs() / 60,
        time.as_secs() % 60
    )
}

const PROGRESS_LINE_INTERVAL: Duration = Duration::from_secs(10);
