//! Simulates a slow disk: the parent writes the extra fsync delay to a node's standard input, in milliseconds, one
//! number per line.

use std::io::{BufRead, Write};
use std::time::Duration;

/// Runs in the node process: reads fsync delays from `input` until EOF, and calls `apply` with each.
pub fn read_sync_delays(input: impl BufRead, apply: impl Fn(Duration)) {
    let numbers = input.lines().map_while(Result::ok).filter_map(|line| line.parse().ok());
    numbers.map(Duration::from_millis).for_each(apply);
}

pub(crate) fn write_sync_delay(mut output: impl Write, delay: Duration) -> std::io::Result<()> {
    writeln!(output, "{}", delay.as_millis())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn sync_delays_round_trip_and_invalid_lines_are_skipped() {
        let (delays, mut sent) = ([50, 0].map(Duration::from_millis), Vec::new());
        for delay in delays {
            write_sync_delay(&mut sent, delay).unwrap();
            sent.extend_from_slice(b"no number\n");
        }
        let seen = RefCell::new(Vec::new());
        read_sync_delays(&sent[..], |delay| seen.borrow_mut().push(delay));
        assert_eq!(seen.into_inner(), delays);
    }
}
