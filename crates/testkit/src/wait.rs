//! Polls a condition until it holds or a timeout expires. Tests use this instead of sleeping for a fixed time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// The initial pause between polls; it grows, so that a long wait uses little CPU.
const PAUSE_MIN: Duration = Duration::from_micros(500);
const PAUSE_MAX: Duration = Duration::from_millis(50);

static POLLS_RARELY: AtomicBool = AtomicBool::new(false);

/// Makes all waits of this process poll less often. In a simulation, a pause is almost free, but a poll is not.
pub fn poll_rarely() {
    POLLS_RARELY.store(true, Ordering::Relaxed);
}

/// Calls `poll` until it returns a value or `timeout` expires; `what` describes the awaited event in the error.
pub fn wait_for<T>(
    what: &str,
    timeout: Duration,
    mut poll: impl FnMut() -> Option<T>,
) -> Result<T> {
    let deadline = Instant::now() + timeout;
    let factor = if POLLS_RARELY.load(Ordering::Relaxed) { 16 } else { 1 };

    let mut pause = PAUSE_MIN;
    loop {
        if let Some(value) = poll() {
            return Ok(value);
        }
        if Instant::now() >= deadline {
            bail!("timed out after {timeout:?} waiting for {what}");
        }
        std::thread::park_timeout(pause * factor);
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Like [`wait_for`], for a boolean condition.
pub fn wait_until(
    what: &str,
    timeout: Duration,
    mut condition: impl FnMut() -> bool,
) -> Result<()> {
    wait_for(what, timeout, || condition().then_some(()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_returns_once_the_condition_is_met() {
        let mut polls = 0;
        let third = wait_for("three polls", Duration::from_secs(5), || {
            polls += 1;
            (polls == 3).then_some(polls)
        });
        assert_eq!(third.unwrap(), 3);
    }

    #[test]
    fn timeout_error_names_the_awaited_event() {
        let error = wait_until("the moon", Duration::from_millis(3), || false).unwrap_err();
        assert_eq!(error.to_string(), "timed out after 3ms waiting for the moon");
    }
}
