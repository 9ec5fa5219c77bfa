//! Checks a cluster as a client on this machine sees it.

use std::time::SystemTime;

use ottla_cli_support::pluralize;
use ottla_client::{
    Admin, ClientError, ClusterMetadata, ConfigResource, Node, QuorumDescription, ResourceType,
};
use ottla_protocol::MetadataRequest;
use ottla_types::Timestamp;

use super::node::LocalNode;
use super::{Report, Verdict, describe_port_owner, endpoint, leaders};
use crate::commands::cluster::{MIXED_QUORUM_ADVICE, list_standbys};
use crate::commands::quorum::{QUORUM_CONFLICT_ADVICE, find_quorum_conflict};

/// Adds findings about the cluster, stopping at the first failure that later checks depend on. Returns whether a broker
/// responded.
pub(super) async fn check(admin: &Admin, local: Option<&LocalNode>, report: &mut Report) -> bool {
    let connection = match admin.client().connect_to_any_broker().await {
        Ok(connection) => connection,
        // Omit the error's hint, which suggests running `ottla doctor`. The caller probes the address next.
        Err(error @ ClientError::Call(_)) => {
            report.add("bootstrap", Verdict::Failed, error.to_string());
            return false;
        }
        Err(error) => {
            report.add_error("bootstrap", &error);
            return false;
        }
    };
    let apis = connection.api_versions().api_keys.len();
    report.add("bootstrap", Verdict::Ok, format!("{} supports {apis} APIs", connection.address()));
    let metadata = match admin.client().metadata(None, false).await {
        Ok(metadata) => metadata,
        Err(error) => {
            report.add_error("metadata", &error);
            return true;
        }
    };
    if metadata.brokers.is_empty() {
        report.add_with_advice(
            "metadata",
            Verdict::Failed,
            "no broker is registered and unfenced",
            "Check the broker's log for why it cannot register; `ottla quorum describe` shows whether the \
             quorum has a leader.",
        );
        return true;
    }
    check_cluster_id(connection.address().port, &metadata, local, report);
    for node in &metadata.brokers {
        check_advertised_listener(admin, node, &metadata, report).await;
    }
    check_partitions(&metadata, report);
    for node in &metadata.brokers {
        leaders::check(admin, node, &metadata, report).await;
    }
    check_internal_topics(admin, &metadata, report).await;
    check_quorum(admin, report).await;
    for node in &metadata.brokers {
        check_log_dirs(admin, node, report).await;
    }
    for node in &metadata.brokers {
        check_open_files(node, report).await;
    }
    true
}

fn check_cluster_id(
    port: u16,
    metadata: &ClusterMetadata,
    local: Option<&LocalNode>,
    report: &mut Report,
) {
    let id = metadata.cluster_id.as_deref().unwrap_or("unknown");
    let (brokers, topics) = (metadata.brokers.len(), metadata.topics.len());
    let detail =
        format!("cluster {id}, {}, {}", pluralize(brokers, "broker"), pluralize(topics, "topic"));
    report.add("metadata", Verdict::Ok, detail);
    let local_id = local.and_then(|local| local.cluster_id.as_deref());
    if let Some(local_id) = local_id.filter(|local_id| *local_id != id) {
        report.add_with_advice(
            "metadata",
            Verdict::Failed,
            format!("the responding broker belongs to cluster {id}, but the log directories belong to cluster {local_id}"),
            format!("{} Stop it, or set another port in `listeners`.", describe_port_owner(port)),
        );
    }
}

/// Checks that a broker's advertised address is reachable and leads to this cluster. A common mistake is a working
/// bootstrap address with unreachable advertised addresses.
async fn check_advertised_listener(
    admin: &Admin,
    node: &Node,
    metadata: &ClusterMetadata,
    report: &mut Report,
) {
    const CHECK: &str = "advertised listener";
    if ["0.0.0.0", "::"].contains(&node.address.host.as_str()) {
        report.add_with_advice(
            CHECK,
            Verdict::Failed,
            format!("broker {} advertises {}", node.id, node.address),
            "Clients cannot connect to a wildcard address: set advertised.listeners.",
        );
        return;
    }
    let connection = match admin.client().connect_to_broker(node.id).await {
        Ok(connection) => connection,
        Err(error) => return report.add_error(CHECK, &error),
    };
    let request = MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
    let remote_cluster_id = match connection.send(&request).await {
        Ok(response) => response.cluster_id.as_deref().map(str::to_owned),
        Err(error) => return report.add_error(CHECK, &error),
    };
    if remote_cluster_id != metadata.cluster_id {
        report.add_with_advice(
            CHECK,
            Verdict::Failed,
            format!(
                "broker {} advertises {}, but from this machine that address reaches a broker of cluster {}",
                node.id,
                node.address,
                remote_cluster_id.as_deref().unwrap_or("unknown")
            ),
            "Set advertised.listeners to an address at which all clients can reach this broker; localhost \
             resolves to each client's own machine.",
        );
        return;
    }
    let detail = format!("broker {} is reachable at {}", node.id, node.address);
    report.add(CHECK, Verdict::Ok, detail);
}

fn check_partitions(metadata: &ClusterMetadata, report: &mut Report) {
    let (mut total, mut leaderless, mut under_replicated, mut offline) =
        (0_usize, 0_usize, 0_usize, 0_usize);
    for partition in metadata.topics.iter().flat_map(|topic| &topic.partitions) {
        total += 1;
        leaderless += usize::from(partition.leader.is_none());
        under_replicated += usize::from(partition.isr.len() < partition.replicas.len());
        offline += usize::from(!partition.offline.is_empty());
    }
    let verdict = match (leaderless, under_replicated + offline) {
        (0, 0) => Verdict::Ok,
        (0, _) => Verdict::Warning,
        _ => Verdict::Failed,
    };
    let detail = format!(
        "{total} total, {leaderless} without a leader, {under_replicated} under-replicated, {offline} with offline replicas"
    );
    if verdict == Verdict::Ok {
        return report.add("partitions", verdict, detail);
    }
    let advice = "Run `ottla topic describe` to see the affected brokers, then start them or check their logs.";
    report.add_with_advice("partitions", verdict, detail, advice);
}

/// Checks that the offsets topic exists or can be created. Its default replication factor of 3 cannot be met with one
/// broker, and no group works without the topic.
async fn check_internal_topics(admin: &Admin, metadata: &ClusterMetadata, report: &mut Report) {
    const CHECK: &str = "internal topics";
    const TOPIC: &str = "__consumer_offsets";
    const KEY: &str = "offsets.topic.replication.factor";
    if metadata.topics.iter().any(|topic| topic.name == TOPIC) {
        return report.add(CHECK, Verdict::Ok, format!("{TOPIC} exists"));
    }
    let Some(node) = metadata.brokers.first() else { return };
    let broker = ConfigResource::new(ResourceType::Broker, node.id.to_string());
    let configs = match admin.describe_configs(&broker, Some(&[KEY]), false).await {
        Ok(configs) => configs,
        Err(ClientError::Advertised { .. }) => return,
        Err(error) => return report.add_error(CHECK, &error),
    };
    let value = configs
        .iter()
        .find(|config| config.name == KEY)
        .and_then(|config| config.value.as_deref()?.parse::<usize>().ok());
    let Some(replicas) = value else { return };
    let brokers = metadata.brokers.len();
    let detail = format!(
        "{TOPIC} will be created on first use, with {} on {}",
        pluralize(replicas, "replica"),
        pluralize(brokers, "broker")
    );
    if replicas <= brokers {
        return report.add(CHECK, Verdict::Ok, detail);
    }
    report.add_with_advice(
        CHECK,
        Verdict::Failed,
        detail,
        format!(
            "There are too few brokers for the topic, so consumer groups will not work: set {KEY} to {brokers} and \
            restart, or start more brokers."
        ),
    );
}

async fn check_quorum(admin: &Admin, report: &mut Report) {
    let sent_at = SystemTime::now();
    let quorum = match admin.describe_quorum().await {
        Ok(quorum) => quorum,
        Err(error) => return report.add_error("metadata quorum", &error),
    };
    let received_at = SystemTime::now();
    let Some(leader) = quorum.leader else {
        return report.add_with_advice(
            "metadata quorum",
            Verdict::Failed,
            "no leader",
            "A majority of the voters must be running and able to reach each other; `ottla quorum describe` \
             lists them.",
        );
    };
    let (voters, observers) = (quorum.voters.len(), quorum.observers.len());
    let detail = format!(
        "leader is node {leader}; {}, {}",
        pluralize(voters, "voter"),
        pluralize(observers, "observer")
    );
    report.add("metadata quorum", Verdict::Ok, detail);
    match list_standbys(admin, &quorum).await {
        Ok(standbys) if standbys.is_empty() => {}
        Ok(_) => report.add_with_advice(
            "metadata quorum",
            Verdict::Warning,
            "it is a mixed quorum of Kafka and Ottla",
            MIXED_QUORUM_ADVICE,
        ),
        Err(error) => report.add_error("metadata quorum", &error),
    }
    match find_quorum_conflict(admin).await {
        Ok(None) => {}
        Ok(Some(conflict)) => report.add_with_advice(
            "metadata quorum",
            Verdict::Failed,
            conflict,
            QUORUM_CONFLICT_ADVICE,
        ),
        Err(error) => report.add_error("metadata quorum", &error),
    }
    check_clock(&quorum, sent_at, received_at, report);
}

/// Checks for clock skew. The quorum leader reports its current time as its own last caught-up time.
fn check_clock(
    quorum: &QuorumDescription,
    sent_at: SystemTime,
    received_at: SystemTime,
    report: &mut Report,
) {
    let leader = quorum.voters.iter().find(|voter| Some(voter.id) == quorum.leader);
    let Some((id, remote_time)) = leader.and_then(|voter| Some((voter.id, voter.last_caught_up?)))
    else {
        return report.add("clock", Verdict::Skipped, "the leader does not report its clock");
    };
    let Timestamp(remote_time) = remote_time;
    let (verdict, ahead_ms) =
        clock_skew_verdict(to_epoch_millis(sent_at), remote_time, to_epoch_millis(received_at));
    if verdict == Verdict::Ok {
        let detail = format!("this machine is in sync with node {id}");
        return report.add("clock", Verdict::Ok, detail);
    }
    let direction = if 0 < ahead_ms { "ahead of" } else { "behind" };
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
        skew if CLOCK_SKEW_FAIL_MS < skew => Verdict::Failed,
        skew if CLOCK_SKEW_WARN_MS < skew => Verdict::Warning,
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

async fn check_log_dirs(admin: &Admin, node: &Node, report: &mut Report) {
    const CHECK: &str = "log directories";
    let dirs = match admin.describe_log_dirs(node.id).await {
        Ok(dirs) => dirs,
        // `check_advertised_listener` has already reported that the broker is unreachable.
        Err(ClientError::Advertised { .. }) => return,
        Err(error) => return report.add_error(CHECK, &error),
    };
    for dir in dirs {
        let subject = format!("broker {} {}", node.id, dir.path);
        match (dir.error, dir.usable_bytes.zip(dir.total_bytes)) {
            (Some(error), _) => report.add_with_advice(
                CHECK,
                Verdict::Failed,
                format!("{subject}: {error}"),
                "The disk failed and its partitions are offline: repair it and restart the broker. See the \
                 broker's log for details.",
            ),
            (None, Some((usable, total))) => report.add_disk_space(subject, usable, total),
            (None, None) => report.add(CHECK, Verdict::Ok, format!("{subject}: free space unknown")),
        }
    }
}

/// Checks the open file limit of a broker on this machine.
async fn check_open_files(node: &Node, report: &mut Report) {
    const CHECK: &str = "open files";
    if !endpoint::is_local_address(&node.address).await {
        let detail = format!("broker {} is on another machine", node.id);
        return report.add(CHECK, Verdict::Skipped, detail);
    }
    let holder = ottla_sys::port_holder(node.address.port).ok().flatten();
    let Some((pid, name)) = holder.and_then(|holder| holder.process) else {
        let detail = format!("no permission to inspect the process of broker {}", node.id);
        return report.add(CHECK, Verdict::Skipped, detail);
    };
    let files = match ottla_sys::open_files(pid) {
        Ok(files) => files,
        Err(error) => {
            let detail = format!("process {pid} ({name}): {error}");
            return report.add(CHECK, Verdict::Skipped, detail);
        }
    };
    let open = files.open.map_or_else(|| "unknown".to_owned(), |open| open.to_string());
    let max = files.max.map_or_else(|| "unlimited".to_owned(), |max| max.to_string());
    let detail = format!("broker {}, process {pid} ({name}): {open} of {max}", node.id);
    match open_files_verdict(files.open.unwrap_or(0), files.max) {
        Verdict::Ok => report.add(CHECK, Verdict::Ok, detail),
        verdict => report.add_with_advice(
            CHECK,
            verdict,
            detail,
            "Every connection and active partition needs file descriptors. Raise the broker's limit: ulimit -n \
             100000, LimitNOFILE=100000 in a systemd unit, or --ulimit nofile=100000 for Docker.",
        ),
    }
}

fn open_files_verdict(open: u64, max: Option<u64>) -> Verdict {
    match max {
        Some(max) if max < FILE_LIMIT_FAIL || max - max / 10 < open => Verdict::Failed,
        Some(max) if max < FILE_LIMIT_WARN || max / 2 < open => Verdict::Warning,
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
