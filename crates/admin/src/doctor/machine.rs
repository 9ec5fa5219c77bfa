//! Checks this machine's clock, and the open file limit of the brokers that run on it.

use std::time::SystemTime;

use ottla_client::{HostPort, Node, QuorumDescription};
use ottla_types::Timestamp;

use super::{Report, Verdict, endpoint};
use crate::diagnosis::GapKind;

/// Checks for clock skew. The quorum leader reports its current time as its own last caught-up time.
pub(super) fn check_clock(
    quorum: &QuorumDescription,
    [sent_at, received_at]: [SystemTime; 2],
    report: &mut Report,
) {
    let leader = quorum.voters.iter().find(|voter| Some(voter.id) == quorum.leader);
    let leader_clock = leader.and_then(|voter| Some((voter.id, voter.last_caught_up?)));
    let Some((id, Timestamp(remote_time))) = leader_clock else {
        report.add("clock", Verdict::Skipped, "the leader does not report its clock");
        return;
    };

    let (verdict, ahead_ms) =
        clock_skew_verdict(to_epoch_millis(sent_at), remote_time, to_epoch_millis(received_at));
    if verdict == Verdict::Ok {
        let detail = format!("this machine is in sync with node {id}");
        report.add("clock", Verdict::Ok, detail);
        return;
    }

    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    let skew = ahead_ms.unsigned_abs() / 1000;
    let detail = format!("node {id} is {skew} s {direction} this machine");
    report.add_with_advice(
        "clock",
        verdict,
        detail,
        "Synchronize both clocks with NTP (chrony, systemd-timesyncd): retention and timestamp lookups depend on the \
         clock, and records from a client whose clock is an hour ahead are rejected.",
    );
}

/// Returns the verdict on a remote clock, and how many milliseconds it is ahead of the local clock. The remote node
/// read `remote_time` between the local times `sent_at` and `received_at`.
fn clock_skew_verdict(sent_at: i64, remote_time: i64, received_at: i64) -> (Verdict, i64) {
    let ahead = remote_time.saturating_sub(remote_time.clamp(sent_at, received_at.max(sent_at)));
    let verdict = match ahead.unsigned_abs() {
        skew if skew > CLOCK_SKEW_FAIL_MS => Verdict::Failed,
        skew if skew > CLOCK_SKEW_WARN_MS => Verdict::Warning,
        _ => Verdict::Ok,
    };
    (verdict, ahead)
}

fn to_epoch_millis(time: SystemTime) -> i64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// The clock skew that causes a warning or a failure. Clocks synchronized with NTP differ by only milliseconds.
const CLOCK_SKEW_WARN_MS: u64 = 2_000;
const CLOCK_SKEW_FAIL_MS: u64 = 60_000;

const OPEN_FILES: &str = "open files";
const FILE_LIMIT_ADVICE: &str = "Every connection and active partition needs file descriptors. Raise the broker's \
    limit: ulimit -n 100000, LimitNOFILE=100000 in a systemd unit, or --ulimit nofile=100000 for Docker.";

/// Returns true, and adds a finding, if the process at an unresponsive address runs here and lacks file descriptors.
pub(super) async fn check_lack_of_files(address: &HostPort, report: &mut Report) -> bool {
    if !endpoint::is_own_host(address).await {
        return false;
    }

    let holder = ottla_sys::port_holder(address.port).ok().flatten();
    let Some((pid, name)) = holder.and_then(|holder| holder.process) else { return false };
    let Ok(files) = ottla_sys::open_files(pid) else { return false };
    let (Some(open), Some(max)) = (files.open, files.max) else { return false };

    // The count varies, because files and outbound connections come and go.
    let is_near_limit = max.saturating_sub(open) <= 2 * ottla_net::reserved_open_files(max);
    if !is_near_limit || endpoint::responds(address).await {
        return false;
    }

    let detail = format!(
        "process {pid} ({name}) at {address} is nearly out of file descriptors: {open} of {max} are open"
    );
    report.add_with_advice(OPEN_FILES, Verdict::Failed, detail, FILE_LIMIT_ADVICE);
    true
}

/// Checks the open file limit of a broker on this machine.
pub(super) async fn check_open_files(node: &Node, report: &mut Report) {
    if !endpoint::is_local_address(&node.address).await {
        let detail = format!("broker {} is on another machine", node.id);
        report.add(OPEN_FILES, Verdict::Skipped, detail);
        return;
    }

    let holder = ottla_sys::port_holder(node.address.port).ok().flatten();
    let Some((pid, name)) = holder.and_then(|holder| holder.process) else {
        let detail = format!("no permission to inspect the process of broker {}", node.id);
        report.add(OPEN_FILES, Verdict::Skipped, detail).reason = Some(GapKind::NotPermitted);
        return;
    };

    let files = match ottla_sys::open_files(pid) {
        Ok(files) => files,
        Err(error) => {
            let detail = format!("process {pid} ({name}): {error}");
            report.add(OPEN_FILES, Verdict::Skipped, detail);
            return;
        }
    };

    let open = files.open.map_or_else(|| "unknown".to_owned(), |open| open.to_string());
    let max = files.max.map_or_else(|| "unlimited".to_owned(), |max| max.to_string());
    let detail = format!("broker {}, process {pid} ({name}): {open} of {max}", node.id);
    match open_files_verdict(files.open.unwrap_or(0), files.max) {
        Verdict::Ok => {
            report.add(OPEN_FILES, Verdict::Ok, detail);
        }
        verdict => report.add_with_advice(OPEN_FILES, verdict, detail, FILE_LIMIT_ADVICE),
    }
}

fn open_files_verdict(open: u64, max: Option<u64>) -> Verdict {
    match max {
        Some(max) if max < FILE_LIMIT_FAIL || open > max - max / 10 => Verdict::Failed,
        Some(max) if max < FILE_LIMIT_WARN || open > max / 2 => Verdict::Warning,
        _ => Verdict::Ok,
    }
}

/// The open file limits below which the check fails or warns. A few hundred clients and partitions need over 1024.
const FILE_LIMIT_FAIL: u64 = 1024;
const FILE_LIMIT_WARN: u64 = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_skew_determines_verdict() {
        for (sent_at, remote_time, received_at, expected) in [
            (1000, 1001, 1002, (Verdict::Ok, 0)),
            (1000, 1001, 1000, (Verdict::Ok, 1)),
            (1000, 2900, 1002, (Verdict::Ok, 1898)),
            (10_000, 7_000, 10_002, (Verdict::Warning, -3_000)),
            (10_000, 75_002, 10_002, (Verdict::Failed, 65_000)),
            // This machine's clock was set back during the request.
            (10_000, 9_000, 5_000, (Verdict::Ok, -1_000)),
        ] {
            assert_eq!(
                clock_skew_verdict(sent_at, remote_time, received_at),
                expected,
                "{sent_at} {remote_time}"
            );
        }
    }

    #[test]
    fn open_file_usage_determines_verdict() {
        for (open, max, verdict) in [
            (18, Some(20_000), Verdict::Ok),
            (18, None, Verdict::Ok),
            (18, Some(1024), Verdict::Warning),
            (18, Some(256), Verdict::Failed),
            (11_000, Some(20_000), Verdict::Warning),
            (18_001, Some(20_000), Verdict::Failed),
        ] {
            assert_eq!(open_files_verdict(open, max), verdict, "{open} of {max:?}");
        }
    }
}
