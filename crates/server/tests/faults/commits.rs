//! Group members that auto-commit while their coordinator is killed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_client::{
    Admin, Client, ClientOptions, ConsumerOptions, GroupConsumer, GroupOptions, HostPort,
    OffsetSpec,
};
use ottla_testkit::{Cluster, wait_until};
use ottla_types::{Offset, PartitionIndex};

use crate::workload::{Workload, WorkloadSpec};
use crate::{TOPIC, ensure_no_anomalies, three_nodes_with_topic};

const GROUP: &str = "readers";
const TIMEOUT: Duration = Duration::from_secs(90);
/// The shortest session timeout that a broker allows.
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);

/// The offsets that a group has seen, across all its members.
#[derive(Default)]
struct GroupProgress {
    /// Offsets after the last completed poll.
    polled: BTreeMap<PartitionIndex, Offset>,
    committed: BTreeMap<PartitionIndex, Offset>,
}

fn client(cluster: &Cluster) -> Result<Client> {
    let mut options = ClientOptions::new(HostPort::parse_list(cluster.bootstrap())?);
    options.connection.request_timeout = Duration::from_secs(4);
    options.api_timeout = TIMEOUT;
    Ok(Client::new(options))
}

/// Consumes until `stop` is set, then exits without leaving the group. Checks the committed offsets after each poll.
async fn run_member(
    client: Client,
    progress: &mut GroupProgress,
    stop: &AtomicBool,
    checks: &AtomicU64,
) -> Result<()> {
    let mut consumer_options = ConsumerOptions::default();
    consumer_options.reset = Some(OffsetSpec::Earliest);
    consumer_options.max_wait = Duration::from_millis(50);
    let mut options = GroupOptions::default();
    options.session_timeout = SESSION_TIMEOUT;
    options.commit_interval = Some(Duration::from_millis(50));
    options.heartbeat_interval = Duration::from_millis(300);
    let admin = Admin::new(client.clone());
    let mut member =
        GroupConsumer::new(client, GROUP, vec![TOPIC.to_owned()], consumer_options, options);
    while !stop.load(Ordering::Relaxed) {
        // Errors while the coordinator is down are retried by the next poll.
        let Ok(records) = member.poll(Duration::from_millis(200)).await else { continue };
        for record in records {
            let next = progress.polled.entry(record.partition).or_default();
            ensure!(
                record.offset <= *next,
                "offset {next} was skipped: received offset {}",
                record.offset
            );
            *next = record.offset.next().max(*next);
        }
        for ((_, partition), committed) in admin.group_offsets(GROUP).await? {
            let (polled, before) = (
                progress.polled.get(&partition),
                progress.committed.insert(partition, committed.offset),
            );
            let committed = committed.offset;
            ensure!(
                Some(&committed) <= polled,
                "committed offset {committed} is beyond the polled offset {polled:?}"
            );
            ensure!(
                before <= Some(committed),
                "committed offset went back to {committed} from {before:?}"
            );
            checks.fetch_add(1, Ordering::Relaxed);
        }
    }
    Ok(())
}

/// J33: an auto-commit never exceeds the offsets of the last completed poll, and never moves backwards, so the next
/// member skips no records.
#[test]
fn auto_commit_never_exceeds_polled_offsets() -> Result<()> {
    simulated!();

    let cluster = three_nodes_with_topic(2)?;
    let load = WorkloadSpec { producers: 2, acks_one_producers: 0, consumers: 0, partitions: 2 };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut progress = GroupProgress::default();
    for _ in 0..2 {
        let (stop, checks) = (AtomicBool::new(false), AtomicU64::new(0));
        let client = client(&cluster)?;
        std::thread::scope(|scope| {
            let member =
                scope.spawn(|| runtime.block_on(run_member(client, &mut progress, &stop, &checks)));
            let kill_coordinator = || {
                let wait_for_checks = |count: u64| {
                    let goal = checks.load(Ordering::Relaxed) + count;
                    wait_until("commits to be seen", TIMEOUT, || {
                        goal <= checks.load(Ordering::Relaxed) || member.is_finished()
                    })
                };
                wait_for_checks(20)?;
                let offsets = cluster.partitions("__consumer_offsets")?;
                let hash = ottla_types::java_string_hash(GROUP).unsigned_abs();
                let index = usize::try_from(hash)? % offsets.len();
                let coordinator = offsets[index].leader.context("no coordinator")?;
                cluster.kill9(coordinator)?;
                wait_for_checks(20)?;
                cluster.start_node(coordinator)?;
                cluster.wait_ready()?;
                cluster.wait_in_sync(TOPIC).map(drop)
            };
            let result = kill_coordinator();
            stop.store(true, Ordering::Relaxed);
            member.join().ok().context("the member panicked")??;
            result
        })?;
    }
    ensure_no_anomalies(&workload.finish()?, &[])?;
    cluster.stop()
}
