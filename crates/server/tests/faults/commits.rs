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

use crate::workload::{Load, Workload};
use crate::{TOPIC, is_clean, three};

const GROUP: &str = "readers";
const LIMIT: Duration = Duration::from_secs(90);
/// The shortest session timeout that a broker allows.
const SESSION: Duration = Duration::from_secs(6);

/// The offsets that a group has seen, across all its members.
#[derive(Default)]
struct Seen {
    /// Offsets after the last completed poll.
    polled: BTreeMap<PartitionIndex, Offset>,
    committed: BTreeMap<PartitionIndex, Offset>,
}

fn client(cluster: &Cluster) -> Result<Client> {
    let mut options = ClientOptions::new(HostPort::parse_list(cluster.bootstrap())?);
    options.connection.request_timeout = Duration::from_secs(4);
    options.api_timeout = LIMIT;
    Ok(Client::new(options))
}

/// Consumes until `stop` is set, then exits without leaving the group. Checks the committed offsets after each poll.
async fn read(client: Client, seen: &mut Seen, stop: &AtomicBool, looks: &AtomicU64) -> Result<()> {
    let mut reading = ConsumerOptions::default();
    reading.reset = Some(OffsetSpec::Earliest);
    reading.max_wait = Duration::from_millis(50);
    let mut options = GroupOptions::default();
    options.session_timeout = SESSION;
    options.commit_interval = Some(Duration::from_millis(50));
    options.heartbeat_interval = Duration::from_millis(300);
    let admin = Admin::new(client.clone());
    let mut member = GroupConsumer::new(client, GROUP, vec![TOPIC.to_owned()], reading, options);
    while !stop.load(Ordering::Relaxed) {
        // Errors while the coordinator is down are retried by the next poll.
        let Ok(records) = member.poll(Duration::from_millis(200)).await else { continue };
        for record in records {
            let next = seen.polled.entry(record.partition).or_default();
            ensure!(
                record.offset <= *next,
                "offset {next} was skipped: received {}",
                record.offset
            );
            *next = record.offset.next().max(*next);
        }
        for ((_, partition), committed) in admin.group_offsets(GROUP).await? {
            let (polled, before) =
                (seen.polled.get(&partition), seen.committed.insert(partition, committed.offset));
            let committed = committed.offset;
            ensure!(
                Some(&committed) <= polled,
                "committed offset {committed} is beyond the polled offset {polled:?}"
            );
            ensure!(
                before <= Some(committed),
                "committed offset went back to {committed} from {before:?}"
            );
            looks.fetch_add(1, Ordering::Relaxed);
        }
    }
    Ok(())
}

/// J33: an auto-commit never exceeds the offsets of the last completed poll, and never moves backwards, so the next
/// member skips no records.
#[test]
fn no_more_is_committed_than_was_polled() -> Result<()> {
    let cluster = three(2)?;
    let load = Load { producers: 2, of_leader: 0, consumers: 0, partitions: 2 };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut seen = Seen::default();
    for _ in 0..2 {
        let (stop, looks) = (AtomicBool::new(false), AtomicU64::new(0));
        let client = client(&cluster)?;
        std::thread::scope(|scope| {
            let member = scope.spawn(|| runtime.block_on(read(client, &mut seen, &stop, &looks)));
            let harm = || {
                let look = |more: u64| {
                    let goal = looks.load(Ordering::Relaxed) + more;
                    wait_until("commits to be seen", LIMIT, || {
                        goal <= looks.load(Ordering::Relaxed) || member.is_finished()
                    })
                };
                look(20)?;
                let offsets = cluster.partitions("__consumer_offsets")?;
                let hash = ottla_types::java_string_hash(GROUP).unsigned_abs();
                let place = usize::try_from(hash)? % offsets.len();
                let coordinator = offsets[place].leader.context("no coordinator")?;
                cluster.kill9(coordinator)?;
                look(20)?;
                cluster.start_node(coordinator)?;
                cluster.wait_ready()?;
                cluster.wait_in_sync(TOPIC).map(drop)
            };
            let harmed = harm();
            stop.store(true, Ordering::Relaxed);
            member.join().ok().context("the member panicked")??;
            harmed
        })?;
    }
    is_clean(&workload.finish()?, &[])?;
    cluster.stop()
}
