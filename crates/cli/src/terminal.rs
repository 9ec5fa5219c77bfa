//! Terminal I/O: results on stdout, messages on stderr, colour and confirmation prompts.

use std::io::{self, BufRead, IsTerminal, Write};

use clap::ValueEnum;
use indicatif::{ProgressBar, ProgressStyle};
use ottla_admin::{Exit, Failure, Progress, Reporter, Task};
use ottla_cli_support::write_stderr;

use crate::capture::{push_bounded, write_output};
use crate::escape::{escape_controls, escape_lines};
use crate::output::{OutputFormat, Render, render};

/// When to use colour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Color {
    /// Use colour on a terminal; honours NO_COLOR, CLICOLOR_FORCE and TERM
    #[default]
    Auto,
    /// Always
    Always,
    /// Never
    Never,
}

/// Standard output and standard error, with the output options.
#[derive(Clone, Copy, Debug)]
pub struct Terminal {
    format: OutputFormat,
    no_header: bool,
    color: bool,
    /// Whether `--color always` is set.
    forces_color: bool,
    /// Whether `--quiet` is set, which limits stderr to warnings and errors.
    quiet: bool,
    /// Whether the command is [embedded](crate::embedded), and so must not use the process's standard streams.
    is_embedded: bool,
    /// Whether a message may have several lines.
    keeps_line_feeds: bool,
}

impl Terminal {
    pub(crate) fn new(format: OutputFormat, color: Color, no_header: bool, quiet: bool) -> Self {
        let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        let dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        let forces_color = color == Color::Always;
        let color = match color {
            Color::Always => true,
            Color::Never => false,
            Color::Auto if is_set("NO_COLOR") => false,
            Color::Auto if is_set("CLICOLOR_FORCE") => true,
            Color::Auto => io::stderr().is_terminal() && !dumb,
        };
        Self {
            format,
            no_header,
            color,
            forces_color,
            quiet,
            is_embedded: false,
            keeps_line_feeds: false,
        }
    }

    /// For a command whose messages quote the user's own files, and no names from a cluster.
    pub(crate) fn with_line_feeds(self) -> Self {
        Self { keeps_line_feeds: true, ..self }
    }

    pub(crate) fn embedded() -> Self {
        Self { is_embedded: true, ..Self::new(OutputFormat::Json, Color::Never, false, true) }
    }

    pub(crate) fn is_embedded(&self) -> bool {
        self.is_embedded
    }

    /// The output format.
    pub fn format(&self) -> OutputFormat {
        self.format
    }

    /// Prints a result.
    ///
    /// # Errors
    /// Fails if stdout is closed or full.
    pub fn print(&self, value: &impl Render) -> Result<(), Failure> {
        if self.is_embedded {
            let result = serde_json::to_value(value).map_err(io::Error::from)?;
            write_output(|output| output.result = result);
            return Ok(());
        }
        self.write_raw(render(value, self.format, self.no_header)?.as_bytes())
    }

    /// Prints a table. If there are no rows and the format is text, prints the message `if_empty` on stderr instead.
    pub(crate) fn print_rows<R>(&self, rows: Vec<R>, if_empty: &str) -> Result<(), Failure>
    where
        Vec<R>: Render,
    {
        if rows.is_empty() && matches!(self.format, OutputFormat::Text) {
            self.info(if_empty);
            return Ok(());
        }
        self.print(&rows)
    }

    /// Writes raw bytes to stdout.
    ///
    /// # Errors
    /// Fails if stdout is closed or full.
    pub fn write_raw(&self, bytes: &[u8]) -> Result<(), Failure> {
        let mut out = io::stdout().lock();
        out.write_all(bytes).and_then(|()| out.flush()).map_err(|error| match error.kind() {
            // A broken pipe is not a failure: a reader such as `head` has read enough.
            io::ErrorKind::BrokenPipe => Failure::new(Exit::Ok, error.to_string()),
            _ => Failure::new(Exit::Failed, format!("failed to write to standard output: {error}")),
        })
    }

    /// Prints a status message on stderr, unless `--quiet` is set.
    pub fn info(&self, line: impl AsRef<str>) {
        if self.is_embedded {
            write_output(|it| {
                push_bounded(&mut it.messages, line.as_ref().to_owned(), str::to_owned)
            });
        } else if !self.quiet {
            write_stderr(&format!("{}\n", self.escape(line.as_ref())));
        }
    }

    /// Warns on stderr.
    pub fn warn(&self, line: impl AsRef<str>) {
        if self.is_embedded {
            return write_output(|it| {
                push_bounded(&mut it.warnings, line.as_ref().to_owned(), str::to_owned)
            });
        }
        write_stderr(&format!("{} {}\n", self.paint("33", "warning:"), self.escape(line.as_ref())));
    }

    /// Reports a failure on stderr. One with [`Exit::Ok`] only means that stdout was closed early, as by `| head`.
    pub fn report_failure(&self, failure: &Failure) {
        if failure.exit == Exit::Ok {
            return;
        }
        if self.is_embedded {
            let overflow = |text: &str| Failure::new(failure.exit, text);
            return write_output(|it| push_bounded(&mut it.errors, failure.clone(), overflow));
        }
        write_stderr(&format!(
            "{} {}\n",
            self.paint("1;31", "error:"),
            self.escape(&failure.message)
        ));
        if let Some(hint) = &failure.hint {
            write_stderr(&format!("{}\n", self.escape(hint)));
        }
    }

    /// Whether to show progress bars: stderr is a terminal, and `--quiet` is not set.
    pub fn shows_progress(&self) -> bool {
        !self.quiet && io::stderr().is_terminal()
    }

    /// Whether results on stdout may be coloured.
    pub fn colors_stdout(&self) -> bool {
        self.forces_color || self.color && io::stdout().is_terminal()
    }

    /// Whether messages on stderr may be coloured.
    pub fn colors_stderr(&self) -> bool {
        self.color
    }

    /// A progress bar with an indicatif template; hidden if progress is not shown.
    pub fn progress_bar(&self, total: u64, template: &str) -> ProgressBar {
        if !self.shows_progress() {
            return ProgressBar::hidden();
        }
        let style = ProgressStyle::with_template(template);
        ProgressBar::new(total).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
    }

    /// A progress bar in bytes.
    pub(crate) fn byte_progress_bar(&self, total: u64) -> ProgressBar {
        self.progress_bar(total, "{bytes}/{total_bytes} {wide_bar} {eta}")
    }

    /// Asks for confirmation before a destructive operation. Without a terminal, `--yes` is required.
    ///
    /// # Errors
    /// Fails if the user declines, or if there is no terminal.
    pub fn confirm(&self, yes: bool, question: &str) -> Result<(), Failure> {
        self.confirm_with_warning(yes, None, question)
    }

    /// Like [`Self::confirm`], but prints `warning` first, even without a terminal. Prints nothing if `yes` is set.
    pub(crate) fn confirm_with_warning(
        &self,
        yes: bool,
        warning: Option<&str>,
        question: &str,
    ) -> Result<(), Failure> {
        if yes {
            return Ok(());
        }
        if let Some(warning) = warning {
            self.warn(warning);
        }
        if self.is_embedded || !io::stdin().is_terminal() || !io::stderr().is_terminal() {
            return Err(Failure::usage("cannot ask for confirmation without a terminal")
                .with_hint("Add --yes to confirm."));
        }
        write!(io::stderr(), "{} [y/N] ", self.escape(question))?;
        let mut answer = String::new();
        io::stdin().lock().read_line(&mut answer)?;
        match answer.trim() {
            "y" | "Y" | "yes" => Ok(()),
            _ => Err(Failure::new(Exit::Failed, "nothing was changed")),
        }
    }

    fn escape(&self, text: &str) -> String {
        if self.keeps_line_feeds { escape_lines(text) } else { escape_controls(text).into_owned() }
    }

    fn paint(&self, style: &str, text: &str) -> String {
        if self.color { format!("\x1b[{style}m{text}\x1b[0m") } else { text.to_owned() }
    }
}

impl Reporter for Terminal {
    fn info(&self, message: &str) {
        Self::info(self, message);
    }

    fn warn(&self, message: &str) {
        Self::warn(self, message);
    }

    fn start(&self, task: Task, total: u64) -> Box<dyn Progress> {
        let with_template = |template| self.progress_bar(total, template);

        Box::new(Bar(match task {
            Task::ReadBytes => self.byte_progress_bar(total),
            Task::ReadLogs => with_template("{bar:30} {pos}/{len} partitions"),
            Task::ReadManifests => {
                with_template("reading manifests {wide_bar} {pos}/{len} partitions")
            }
            Task::Import => with_template("importing {wide_bar} {pos}/{len} partitions"),
            Task::ReadSubjects => with_template("reading {wide_bar} {pos}/{len} subjects"),
            Task::ReadSchemas => with_template("looking up ids {wide_bar} {pos}/{len} versions"),
            Task::ImportSchemas => with_template("importing {wide_bar} {pos}/{len} {eta}"),
            Task::Mirror => with_template("{wide_bar} {human_pos}/{human_len} offsets {eta}"),
        }))
    }
}

struct Bar(ProgressBar);

impl Progress for Bar {
    fn advance(&self, units: u64) {
        self.0.inc(units);
    }

    fn set(&self, units: u64) {
        self.0.set_position(units);
    }

    fn finish(&self) {
        self.0.finish_and_clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn terminal(color: Color) -> Terminal {
        Terminal::new(OutputFormat::Text, color, false, false)
    }

    #[test]
    fn paint_follows_color_option() {
        assert_eq!(terminal(Color::Never).paint("31", "x"), "x");
        assert_eq!(terminal(Color::Always).paint("31", "x"), "\x1b[31mx\x1b[0m");
    }

    #[test]
    fn line_feeds_are_kept_only_in_messages_about_own_files() {
        for (line, expected) in [
            ("group describe g", r"a\nb"),
            ("metadata hash d", r"a\nb"),
            ("server", "a\nb"),
            ("config check f", "a\nb"),
        ] {
            let cli =
                crate::Cli::from_arguments(["ottla"].into_iter().chain(line.split(' '))).unwrap();
            assert_eq!(cli.terminal().escape("a\nb"), expected, "{line}");
        }
    }

    #[test]
    fn yes_flag_skips_confirmation() {
        assert!(terminal(Color::Never).confirm(true, "Delete everything?").is_ok());
    }
}
