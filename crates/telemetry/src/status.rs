//! Status pages as JSON: connections, quota usage, group history and traffic. The HTTP listener serves them whole, and
//! the broker serves bounded versions over the Kafka protocol.

use ottla_group::{GroupChange, GroupEvent, MemberId};
use serde_json::{Value, json};

use crate::Telemetry;

/// The maximum number of rows in a bounded page.
const ROWS_MAX: usize = 2_000;
/// The maximum length of a string in a bounded page, in bytes. Clients choose most of the strings.
const TEXT_MAX: usize = 512;

impl Telemetry {
    /// The connections with the most traffic.
    pub fn clients_status(&self) -> Value {
        let (total, rows) = self.clients.busiest_to_json(self.node.clock.now(), ROWS_MAX);
        bounded_page(total, rows)
    }

    /// The quotas with the highest utilization.
    pub fn quotas_status(&self) -> Value {
        let mut usages = self.server.quota_usage();
        usages.sort_by(|one, other| other.utilization().total_cmp(&one.utilization()));
        bounded_page(usages.len(), usages.iter().take(ROWS_MAX).map(quota_to_json).collect())
    }

    /// The free bytes of the metadata log's file system; null if they are unknown.
    pub fn metadata_space_status(&self) -> Value {
        let view = ottla_sys::blocking::disk_call(|| crate::storage::metadata_directory_view(self));
        view.and_then(|view| u64::try_from(view.usable_bytes).ok()).into()
    }

    /// The storage problems that make `/healthz` fail.
    pub fn problems_status(&self) -> Value {
        crate::storage::describe_storage_problems(self).into()
    }

    /// The leaders that this broker's replicas keep failing to fetch from, each with the last error.
    pub fn fetch_errors_status(&self) -> Value {
        let errors = self.replicas.fetchers.lasting_errors();

        let entries = errors.into_iter().map(|it| {
            let partitions = it.partitions.map(|all| {
                Value::from_iter(
                    all.iter().map(|(topic, index)| json!([topic.to_string(), index.0])),
                )
            });
            json!({"leader": it.leader.0, "error": it.error, "partitions": partitions})
        });
        entries.collect()
    }

    /// The advertised addresses of all registered brokers. `current` is the listener that received the request.
    pub fn listeners_status(&self, current: &str) -> Value {
        let image = self.node.image.load();
        let mut endpoints = Vec::new();

        for broker in image.brokers().values() {
            endpoints.extend(broker.listeners.iter().map(|it| {
                json!({"broker": broker.id.0, "listener": it.name, "host": it.host, "port": it.port})
            }));
        }

        let config = self.node.config.load();
        json!({"current": current, "interBroker": config.listeners.inter_broker, "endpoints": endpoints})
    }

    /// What a broker that has not registered yet is waiting for, or what keeps a controller from the quorum. The text
    /// names no address, because the probes that return it are unauthenticated.
    pub fn describe_startup_wait(&self) -> Option<String> {
        let registration = &self.node.registration;
        if !self.node.is_broker() {
            return if self.quorum.leader().is_none() { registration.obstacle() } else { None };
        }
        if registration.epoch().is_some() {
            return None;
        }

        let reason = match (registration.obstacle(), self.quorum.leader()) {
            (Some(obstacle), _) => obstacle,
            (None, Some(leader)) => format!("it is registering with the active controller, node {leader}"),
            (None, None) => {
                "it is waiting for a metadata quorum leader; either no majority of the voters is running, or this node \
                 cannot reach them at the addresses in its config"
                    .to_owned()
            }
        };
        Some(reason)
    }

    /// Whether the log directories have `-stray` directories.
    pub fn strays_status(&self) -> Value {
        self.replicas.directories.has_strays().into()
    }

    /// The latest events of the selected groups, oldest first.
    pub fn group_history_status(&self, is_selected: impl Fn(&str) -> bool) -> Value {
        let mut events = self.coordinators.groups.history();
        events.retain(|event| is_selected(event.group.as_str()));
        let latest = events.iter().skip(events.len().saturating_sub(ROWS_MAX));
        bounded_page(events.len(), latest.map(group_event_to_json).collect())
    }

    /// The last hour of a group's total lag.
    pub fn group_lag_status(
        &self,
        group: &str,
        may_describe_topic: impl Fn(&str) -> bool,
    ) -> Value {
        self.lag_history.lock().to_json(group, may_describe_topic)
    }

    /// The last hour of throughput and latency.
    pub fn traffic_status(&self) -> Value {
        self.traffic.lock().to_json()
    }
}

fn bounded_page(total: usize, mut rows: Vec<Value>) -> Value {
    for value in rows.iter_mut().filter_map(Value::as_object_mut).flat_map(|row| row.values_mut()) {
        if let Value::String(text) = value {
            text.truncate(text.floor_char_boundary(TEXT_MAX));
        }
    }
    json!({"total": total, "rows": rows})
}

pub(crate) fn quota_usage(telemetry: &Telemetry) -> Value {
    telemetry.server.quota_usage().iter().map(quota_to_json).collect()
}

fn quota_to_json(usage: &crate::QuotaUsage) -> Value {
    json!({
        "quota": usage.kind.key(),
        "user": usage.user,
        "clientId": usage.client_id,
        "limit": usage.limit,
        "rate": usage.rate,
        "throttledMs": usage.throttled_ms,
    })
}

/// The recent history of the groups that this broker coordinates.
pub(crate) fn group_history(telemetry: &Telemetry) -> Value {
    let events = telemetry.coordinators.groups.history();
    events.iter().map(group_event_to_json).collect()
}

fn group_event_to_json(event: &GroupEvent) -> Value {
    let (change, member, why) = match &event.what {
        GroupChange::Joined { member, client_id, client_host } => {
            ("joined", Some(member), Some(format!("{client_id} at {client_host}")))
        }
        GroupChange::Asked(member, reason) => {
            ("asked for a rebalance", Some(member), reason.clone())
        }
        GroupChange::Left(member, reason) => ("left", Some(member), reason.clone()),
        GroupChange::Away(member) => ("left, and is expected back", Some(member), None),
        GroupChange::Silent(member) => ("was removed", Some(member), Some("no heartbeat".into())),
        GroupChange::Late(member) => {
            ("was removed", Some(member), Some("too slow in a rebalance".into()))
        }
        GroupChange::Rebalancing => ("rebalance began", None, None),
        GroupChange::Rebalanced { generation, members, took } => {
            let summary = format!(
                "generation {generation}, members: {members}, took {} ms",
                took.as_millis()
            );
            ("rebalance ended", None, Some(summary))
        }
    };
    json!({
        "atMs": event.at.as_millis(),
        "group": event.group.as_str(),
        "change": change,
        "member": member.map(MemberId::as_str),
        "why": why,
    })
}
