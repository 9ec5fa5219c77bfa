//! Runs automatic balancing on the active controller, and removes the throttles that commands have left behind.
//!
//! A task wakes the driver on a blocking thread, and submits its requests to the controller like those of any client.
//! A dedicated controller cannot connect to brokers, so it reaches them through their heartbeats.

mod driver;
mod reporter;
mod snapshot;
mod wire;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_metrics::{Registry, table as names};
use ottla_node_context::NodeContext;
use ottla_planner::BalancerStats;
use ottla_types::{BrokerEpoch, NodeId};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use self::driver::Driver;
pub(crate) use self::reporter::UsageReporter;
pub use self::wire::HeartbeatResponse;
use super::{ControllerHandle, QuorumHandle};

/// The pause between two steps.
const TICK: Duration = Duration::from_millis(500);

type Statistic = fn(&BalancerStats) -> f64;

/// Handle to the balancer. Cheap to clone; its lock is only held to move values in and out.
#[derive(Clone, Default)]
pub struct BalancerHandle(Arc<Mutex<Mailbox>>);

#[derive(Default)]
struct Mailbox {
    reports: BTreeMap<NodeId, (BrokerEpoch, Bytes)>,
    requests: BTreeMap<NodeId, Bytes>,
    stats: BalancerStats,
}

impl BalancerHandle {
    /// Starts the task, which is idle unless this node is the active controller.
    pub fn start(
        &self,
        node: Arc<NodeContext>,
        quorum: QuorumHandle,
        controller: ControllerHandle,
    ) -> JoinHandle<()> {
        self.register_metrics(&node.metrics);
        let handle = self.clone();
        tokio::spawn(ottla_sys::essential::task("balancer", async move {
            loop {
                tokio::time::sleep(TICK).await;
                if quorum.status().active {
                    run_epoch(Driver::new(node.clone(), handle.clone()), &quorum, &controller)
                        .await;
                    *handle.0.lock() = Mailbox::default();
                }
            }
        }))
    }

    /// Takes the report in an accepted heartbeat, and returns the request for its response.
    pub fn exchange(
        &self,
        broker: NodeId,
        epoch: BrokerEpoch,
        report: Option<Bytes>,
    ) -> Option<Bytes> {
        let mut mailbox = self.0.lock();
        let Some(report) = report else { return mailbox.requests.remove(&broker) };
        // A broker sends each report in an extra heartbeat. A request in that response would start a busy loop.
        mailbox.reports.insert(broker, (epoch, report));
        None
    }

    #[expect(clippy::cast_precision_loss, reason = "metrics are floating-point numbers")]
    fn register_metrics(&self, registry: &Registry) {
        let metrics: [(_, Statistic); 7] = [
            (&names::BALANCER_PLANS, |it| it.plans as f64),
            (&names::BALANCER_COMPLETED_MOVES, |it| it.completed_moves as f64),
            (&names::BALANCER_FAILED_MOVES, |it| it.failed_moves as f64),
            (&names::BALANCER_PENDING_MOVES, |it| it.current.pending as f64),
            (&names::BALANCER_RUNNING_MOVES, |it| it.current.running as f64),
            (&names::BALANCER_REMAINING_BYTES, |it| it.current.remaining_bytes as f64),
            (&names::BALANCER_BLOCKED, |it| it.blocked_triggers as f64),
        ];
        for (definition, read) in metrics {
            let handle = self.clone();
            registry.register_computed(definition, &[], move || read(&handle.0.lock().stats));
        }
    }
}

async fn run_epoch(mut driver: Driver, quorum: &QuorumHandle, controller: &ControllerHandle) {
    let start = quorum.status();
    let is_current = || quorum.status().active && quorum.status().epoch == start.epoch;
    while is_current() {
        let committed = quorum.status().high_watermark;
        tokio::time::sleep(TICK).await;
        if !driver.is_due(committed) {
            continue;
        }

        let requests = match tokio::task::spawn_blocking(|| (driver.step(), driver)).await {
            Ok((requests, returned)) => {
                driver = returned;
                requests
            }
            Err(error) => return tracing::error!(%error, "the balancer failed, and is restarted"),
        };

        for request in requests {
            // Later requests depend on earlier ones: a reassignment must not start without its throttle.
            if !is_current()
                || !driver.handle_response(controller.send_request(request, None).await)
            {
                break;
            }
        }
    }
}
