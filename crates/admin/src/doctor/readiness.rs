//! Asks a node on this machine what it waits for. A starting broker accepts no Kafka request, but serves `/readyz`.

use std::time::Duration;

use bytes::Bytes;
use ottla_client::HostPort;
use ottla_net::HttpConnection;
use ottla_sys::BlockedThreads;

use super::node::LocalNode;
use super::{Report, Verdict, controllers, endpoint};
use crate::diagnosis::GapKind;

const TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than a working disk keeps a thread waiting.
const BLOCKED_TIME_MIN: Duration = Duration::from_millis(500);
const RESPONSE_BYTES_MAX: usize = 4096;
const DEFAULT_HTTP_PORT: u16 = 9404;
const SERVICE_UNAVAILABLE: u16 = 503;

/// Adds findings and returns true if the node at `address`, or else the `local` one, is not ready, or is blocked.
pub(super) async fn check(
    address: Option<&HostPort>,
    local: Option<&LocalNode>,
    report: &mut Report,
) -> bool {
    let local = local.filter(|node| address.is_none_or(|address| node.listens_on(address.port)));
    let Some(http) = find_http_listener(address, local).await else {
        return local
            .and_then(LocalNode::first_port)
            .is_some_and(|port| report_suspension(port, report));
    };
    let reason = match tokio::time::timeout(TIMEOUT, fetch_reason(&http)).await {
        Ok(Some(reason)) => reason,
        Ok(None) => return false,
        Err(_) => {
            return report_suspension(http.port, report)
                || report_hung_disk(http.port, report).await;
        }
    };

    let finding = report.add(
        "node",
        Verdict::Failed,
        format!("the node is running, but not ready: {reason}"),
    );
    finding.reason = Some(GapKind::NotReady);
    finding.advice =
        Some("It serves clients as soon as that is resolved. Its log has the details.".to_owned());

    if let Some(node) = local
        && let Some(finding) = controllers::report_unreachable(node, report).await
    {
        finding.is_symptom = true;
    }
    true
}

/// Adds a finding and returns true if the process on `port` is suspended.
fn report_suspension(port: u16, report: &mut Report) -> bool {
    let Some((pid, _)) = read_threads(port).filter(|(_, it)| it.is_stopped) else { return false };

    let advice = format!("Resume it with `kill -CONT {pid}`, or detach its debugger.");
    report.add_with_advice("node", Verdict::Failed, format!("process {pid} is suspended"), advice);
    true
}

/// Likewise if it stays blocked by a disk. Call it only for a process that does not respond.
async fn report_hung_disk(port: u16, report: &mut Report) -> bool {
    let Some((pid, first)) = read_threads(port) else { return false };
    tokio::time::sleep(BLOCKED_TIME_MIN).await;
    if read_threads(port)
        .is_none_or(|(_, it)| it.uninterruptible.is_disjoint(&first.uninterruptible))
    {
        return false;
    }

    let detail =
        format!("process {pid} does not respond, and waits for a disk that seems to be hung");
    let advice = "Check the volumes of log.dirs and the kernel log; the node's log names the directory. It recovers by \
        itself once the disk responds, whereas a restart would block on it.";
    report.add_with_advice("node", Verdict::Failed, detail, advice);
    true
}

/// The id and the threads of the process on `port`, if this user may identify it.
fn read_threads(port: u16) -> Option<(u32, BlockedThreads)> {
    let (pid, _) = ottla_sys::port_holder(port).ok()??.process?;
    Some((pid, ottla_sys::blocked_threads(pid).ok()?))
}

/// The HTTP listener of the process that listens at `address`.
async fn find_http_listener(
    address: Option<&HostPort>,
    local: Option<&LocalNode>,
) -> Option<HostPort> {
    let http = match local {
        Some(node) => node.http_address()?,
        None => HostPort::new("127.0.0.1", DEFAULT_HTTP_PORT),
    };

    let port = match address {
        Some(address) if endpoint::is_local_address(address).await => address.port,
        Some(_) => return None,
        None => local?.first_port()?,
    };

    // Another node may hold the HTTP port. The processes of other users cannot be identified.
    let holders = [port, http.port].map(|port| ottla_sys::port_holder(port).ok().flatten());
    let is_same_process = match holders.map(|holder| holder.map(|it| it.process)) {
        [Some(Some(one)), Some(Some(other))] => one == other,
        [Some(None), Some(None)] => local.is_some(),
        _ => false,
    };
    is_same_process.then_some(http)
}

/// The last line of a failed readiness probe, which is the most specific.
async fn fetch_reason(http: &HostPort) -> Option<String> {
    let stream = endpoint::connect(http).await?;
    let mut connection = HttpConnection::from_stream(stream, &http.to_string()).await.ok()?;

    let response = connection.send("GET", "/readyz", &[], Bytes::new()).await.ok()?;
    if response.status() != SERVICE_UNAVAILABLE {
        return None;
    }

    let body = response.body(RESPONSE_BYTES_MAX).await.ok()?;
    String::from_utf8_lossy(&body).lines().last().map(str::to_owned)
}
