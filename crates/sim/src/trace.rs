//! The log of a run, with a digest of its entire content so that two runs can be compared.

use std::collections::VecDeque;
use std::fmt::Write as _;

use bytes::Bytes;
use ottla_quorum::PeerMessage;

// The number of lines kept for a failure report.
const TAIL_LINES: usize = 60;

/// How much of the log to keep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TraceDetail {
    /// Keep only the last few lines.
    #[default]
    Tail,
    /// Keep all lines, but no network messages.
    Lines,
    /// Keep all lines and network messages.
    Messages,
}

/// The log of a run.
#[derive(Debug, Default)]
pub struct Trace {
    /// How much of the log is kept.
    pub detail: TraceDetail,
    lines: VecDeque<String>,
    digest: u64,
}

impl Trace {
    pub(crate) fn record_line(&mut self, step: u64, micros: u64, text: &str) {
        let mut line = String::new();
        let _ = write!(line, "{step:6} {:5}.{:06} {text}", micros / 1_000_000, micros % 1_000_000);
        self.update_digest(line.as_bytes());
        self.push_line(line);
    }

    pub(crate) fn record_message(&mut self, step: u64, from: usize, to: usize, message: &Bytes) {
        self.update_digest(message);
        if self.detail == TraceDetail::Messages
            && let Ok(parsed) = PeerMessage::parse(message.clone())
        {
            let PeerMessage { kind, term, index, log_term, commit, reject, .. } = parsed;
            let from = from + 1;
            let to = to + 1;
            let entries = parsed.entries.len();
            let mut line = format!("{step:6}   {from} -> {to} type {kind} term {term}");
            let _ = write!(line, " at {index}@{log_term} +{entries} commit {commit}");
            line.push_str(if reject { " rejected" } else { "" });
            self.push_line(line);
        }
    }

    fn push_line(&mut self, line: String) {
        self.lines.push_back(line);
        if self.detail == TraceDetail::Tail && self.lines.len() > TAIL_LINES {
            self.lines.pop_front();
        }
    }

    // FNV-1a.
    fn update_digest(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.digest = (self.digest ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }

    /// A digest of every line and message so far.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The lines that were kept.
    pub fn text(&self) -> String {
        self.lines.iter().fold(String::new(), |mut text, line| {
            text.push_str(line);
            text.push('\n');
            text
        })
    }
}
