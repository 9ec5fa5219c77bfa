//! Fault injection through the control endpoint of `ottla dev --nodes N`. Every fault is reverted, even if the run ends
//! early.

use std::sync::Arc;
use std::time::Duration;

use ottla_net::Endpoint;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::clock::Clock;
use crate::units::{format_duration, millis};

#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) name: String,
    pub(crate) kind: &'static str,
    pub(crate) node: u64,
    pub(crate) start: Duration,
    pub(crate) duration: Duration,
}

impl Fault {
    pub(crate) const KINDS: [&str; 4] = ["kill", "stop", "pause", "cut"];

    pub(crate) fn description(&self) -> String {
        format!(
            "{} node {} at {} for {}",
            self.kind,
            self.node,
            format_duration(millis(self.start)),
            format_duration(millis(self.duration))
        )
    }

    /// Injects the fault and reverts it. Returns it with its actual timing, or `None` if the load ended before the
    /// fault was due.
    pub(crate) async fn inject(
        self,
        address: String,
        clock: Arc<Clock>,
        mut ended: watch::Receiver<bool>,
    ) -> Result<Option<Self>, String> {
        if timeout(self.start.saturating_sub(clock.elapsed()), ended.wait_for(|it| *it))
            .await
            .is_ok()
        {
            return Ok(None);
        }

        let start = clock.elapsed();
        send_command(&address, &format!("{}/{}", self.kind, self.node)).await?;
        let _ = timeout(self.duration, ended.wait_for(|it| *it)).await;

        let revert_command = match self.kind {
            "pause" => format!("continue/{}", self.node),
            "cut" => "heal".to_owned(),
            _ => format!("start/{}", self.node),
        };

        // Retry, because a node that is still shutting down cannot be started.
        let deadline = Instant::now() + REVERT_TIMEOUT;
        while let Err(reason) = send_command(&address, &revert_command).await {
            if deadline < Instant::now() {
                return Err(reason);
            }
            sleep(Duration::from_millis(100)).await;
        }

        Ok(Some(Self { start, duration: clock.elapsed() - start, ..self }))
    }
}

/// Checks that the control endpoint belongs to the cluster under test, and that the target nodes exist.
pub(crate) async fn check_fault_targets(
    faults: &[Fault],
    address: &str,
    cluster: Option<&str>,
) -> Result<(), String> {
    let state = endpoint(address, "")?
        .get()
        .await
        .map_err(|error| format!("--faults {address}: {error}"))?;
    let state: serde_json::Value = serde_json::from_slice(&state).unwrap_or_default();
    if state.get("cluster_id").and_then(|id| id.as_str()) != cluster {
        return Err(format!("--faults {address} does not belong to the cluster under test"));
    }
    let nodes = state.get("nodes").and_then(|all| all.as_array()).into_iter().flatten();
    let ids: Vec<u64> = nodes.filter_map(|node| node.get("id")?.as_u64()).collect();
    match faults.iter().find(|fault| !ids.contains(&fault.node)) {
        Some(Fault { name, node, .. }) => {
            Err(format!("scenarios.{name}: node {node} does not exist; the nodes are {ids:?}"))
        }
        None => Ok(()),
    }
}

fn endpoint(address: &str, path: &str) -> Result<Endpoint, String> {
    let host = address.trim_start_matches("http://").split('/').next().unwrap_or_default();
    Endpoint::parse(&format!("http://{host}/{path}")).map_err(|error| error.to_string())
}

async fn send_command(address: &str, path: &str) -> Result<(), String> {
    let reason = match endpoint(address, path)?.post_form(None, String::new()).await {
        Ok(response) if response.status == 200 => return Ok(()),
        Ok(response) => String::from_utf8_lossy(&response.body).trim().to_owned(),
        Err(error) => ottla_types::format_with_causes(&error),
    };
    Err(format!("fault command {path} failed: {reason}"))
}

const REVERT_TIMEOUT: Duration = Duration::from_secs(60);
