//! Tracks whether a log accepts modifications.

use std::error::Error;

use crate::storage::Shortage;

/// A log's health. Every failure except `WrongEnd` is permanent: only recovery, which creates a new log, clears it.
#[derive(Debug, Default)]
pub(super) struct LogHealth(State);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Open,
    /// A truncation is in progress. If it is interrupted, even by a panic, the files are in an unknown state.
    Truncating,
    /// The last batch does not end at the log end offset recorded by the clean shutdown. No write has failed.
    WrongEnd,
    /// The end of the log is unknown, or its disk is gone.
    Failed,
}

impl LogHealth {
    pub(super) fn is_writable(&self) -> bool {
        self.0 == State::Open
    }

    /// Makes the log reject all later changes.
    pub(super) fn fail(&mut self) {
        self.0 = State::Failed;
    }

    /// Makes the log reject all changes until [`Self::clear_end_offset_mismatch`].
    pub(super) fn set_end_offset_mismatch(&mut self) {
        self.0 = State::WrongEnd;
    }

    pub(super) fn clear_end_offset_mismatch(&mut self) {
        if self.0 == State::WrongEnd {
            self.0 = State::Open;
        }
    }

    /// Fails the log unless `error` is a resource shortage. Use it only if a shortage leaves the log unchanged.
    pub(super) fn fail_unless_shortage(&mut self, error: &(dyn Error + 'static)) {
        if Shortage::of(error).is_none() {
            self.fail();
        }
    }

    pub(super) fn begin_truncation(&mut self) {
        assert!(self.is_writable(), "only an open log can be truncated");
        self.0 = State::Truncating;
    }

    pub(super) fn end_truncation(&mut self, succeeded: bool) {
        self.0 = match self.0 {
            State::Truncating if succeeded => State::Open,
            State::Open | State::Truncating | State::WrongEnd | State::Failed => State::Failed,
        };
    }
}
