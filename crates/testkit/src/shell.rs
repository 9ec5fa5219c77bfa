//! A shell that is fed commands line by line; the processes that it starts are killed with it.

use std::fs::File;
use std::io::{BufRead, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::java::ProgramOutput;
use crate::temp_dir::TempDir;

/// Separates a command's stdout from its exit code; programs are assumed never to print this character.
const EXIT_CODE_MARKER: char = '\u{1e}';

/// A running `sh`, in its own process group.
#[derive(Debug)]
pub struct Shell {
    child: Child,
    input: ChildStdin,
    lines: Receiver<String>,
    dir: TempDir,
}

impl Shell {
    /// Starts a shell. `command` must run `sh`, and sets its environment and working directory.
    pub fn start(mut command: Command) -> Result<Self> {
        let dir = TempDir::new("shell")?;
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped());
        command.stderr(File::create(dir.path().join("stderr"))?);
        let mut child = command.spawn().context("failed to start the shell")?;
        let input = child.stdin.take().context("stdin")?;
        let lines = spawn_line_reader(child.stdout.take().context("stdout")?);
        Ok(Self { child, input, lines, dir })
    }

    /// Runs a command line and waits up to `timeout` for it to finish.
    pub fn run(&mut self, line: &str, timeout: Duration) -> Result<ProgramOutput> {
        let stderr_path = self.dir.path().join("complaints");
        let print_exit_code = format!("printf '{EXIT_CODE_MARKER}%s\\n' $?");
        let file = stderr_path.display();
        writeln!(self.input, "{{ {line}\n}} </dev/null 2>'{file}'; {print_exit_code}")?;
        let deadline = Instant::now() + timeout;
        let mut stdout = String::new();
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let text = self.lines.recv_timeout(remaining);
            let text = text.with_context(|| {
                format!("command `{line}` did not finish; output so far: {stdout}")
            })?;
            let Some((output, code)) = text.split_once(EXIT_CODE_MARKER) else {
                stdout.push_str(&text);
                continue;
            };
            stdout.push_str(output);
            let stderr = std::fs::read_to_string(&stderr_path)?;
            return Ok(ProgramOutput { code: code.trim().parse().ok(), stdout, stderr });
        }
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        let group = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        if let Some(group) = group {
            kill_process_group(group, Signal::KILL).ok();
        }
        self.child.wait().ok();
    }
}

fn spawn_line_reader(stdout: ChildStdout) -> Receiver<String> {
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        let mut stdout = BufReader::new(stdout);
        let mut line = Vec::new();
        while stdout.read_until(b'\n', &mut line).is_ok_and(|len| len > 0) {
            if sender.send(String::from_utf8_lossy(&line).into_owned()).is_err() {
                return;
            }
            line.clear();
        }
    });
    receiver
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_keeps_state_between_commands() {
        let mut shell = Shell::start(Command::new("sh")).unwrap();
        let mut run = |line: &str| {
            let output = shell.run(line, Duration::from_secs(20)).unwrap();
            (output.code, output.stdout, output.stderr)
        };
        let owned = |stdout: &str, stderr: &str| (stdout.to_owned(), stderr.to_owned());
        let ok = |stdout: &str| (Some(0), stdout.to_owned(), String::new());
        assert_eq!(run("word=one"), ok(""));
        assert_eq!(run("printf 'no end of line: %s' $word"), ok("no end of line: one"));
        let (stdout, stderr) = owned("", "oh\n");
        assert_eq!(run("echo oh >&2; false"), (Some(1), stdout, stderr));
        assert_eq!(run("tail -f /dev/null &"), ok(""));
        assert_eq!(run("kill -9 $!; wait $!").0, Some(137));
    }
}
