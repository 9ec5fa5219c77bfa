//! The hash of a run, the stderr of its processes, and its optional trace file.

use std::fmt::Display;
use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use syscalls::Sysno;

use super::tracee::Call;

/// How many bytes of each path or write the trace shows.
const SHOWN_BYTES: usize = 200;

pub(super) struct Trace {
    hasher: DefaultHasher,
    frozen_hash: Option<u64>,
    calls: u64,
    /// What all processes have written to stderr, if it is collected.
    pub(super) stderr: Option<String>,
    file: Option<BufWriter<File>>,
    /// The paths and data of the current call, if there is a file.
    details: String,
}

impl Trace {
    pub(super) fn create(path: Option<&Path>) -> Result<Self> {
        let file = path.map(File::create).transpose().context("failed to create the trace file")?;

        Ok(Self {
            hasher: DefaultHasher::new(),
            frozen_hash: None,
            calls: 0,
            stderr: None,
            file: file.map(BufWriter::new),
            details: String::new(),
        })
    }

    /// Records bytes that the current call writes.
    pub(super) fn record_data(&mut self, bytes: &[u8]) {
        self.hasher.write(bytes);
        self.add_detail(bytes);
    }

    /// Paths are not hashed, because those of the binaries differ between checkouts.
    pub(super) fn record_path(&mut self, path: &Path) {
        self.add_detail(path.as_os_str().as_encoded_bytes());
    }

    fn add_detail(&mut self, bytes: &[u8]) {
        if self.file.is_some() {
            self.details +=
                &format!(" \"{}\"", bytes[..bytes.len().min(SHOWN_BYTES)].escape_ascii());
        }
    }

    /// Forgets the details of a call that has blocked. It adds them again when it is retried.
    pub(super) fn discard_details(&mut self) {
        self.details.clear();
    }

    /// `result` is `None` if only the real kernel knows it.
    pub(super) fn record_call(
        &mut self,
        now: Duration,
        call: &Call,
        result: Option<i64>,
    ) -> Result<()> {
        self.calls += 1;
        (now, call.tid, call.kind.id(), result).hash(&mut self.hasher);

        if let (Sysno::write, libc::STDERR_FILENO, Some(len @ 1..)) =
            (call.kind, call.int(0), result)
        {
            self.collect_stderr(call, len as usize)?;
        }

        match result {
            Some(result) => self.write_line(now, call, result),
            None => self.write_line(now, call, "?"),
        }
    }

    /// Shows a call that may never complete.
    pub(super) fn note_hung_call(&mut self, now: Duration, call: &Call) -> Result<()> {
        self.write_line(now, call, "hung")
    }

    fn write_line(&mut self, now: Duration, call: &Call, result: impl Display) -> Result<()> {
        let Some(file) = &mut self.file else { return Ok(()) };
        Ok(writeln!(
            file,
            "{:.6} {}/{} {} {}({:#x}){} = {} #{:04x}",
            now.as_secs_f64(),
            call.pid.0,
            call.tid.0,
            call.tid.name(),
            call.kind,
            call.args[0],
            std::mem::take(&mut self.details),
            result,
            self.hasher.finish() as u16,
        )?)
    }

    /// Starts each line with the pid.
    fn collect_stderr(&mut self, call: &Call, len: usize) -> Result<()> {
        let Some(text) = &mut self.stderr else { return Ok(()) };

        for line in
            String::from_utf8_lossy(&call.tid.read(call.args[1], len)?).split_inclusive('\n')
        {
            if text.is_empty() || text.ends_with('\n') {
                *text += &format!("{:>5} ", call.pid.0);
            }
            *text += line;
        }
        Ok(())
    }

    pub(super) fn freeze_hash(&mut self) {
        self.frozen_hash = Some(self.hasher.finish());
    }

    pub(super) fn calls(&self) -> u64 {
        self.calls
    }

    pub(super) fn finish(&mut self) -> Result<u64> {
        self.file.iter_mut().try_for_each(BufWriter::flush)?;
        Ok(self.frozen_hash.unwrap_or_else(|| self.hasher.finish()))
    }
}
