//! One run: faults, recovery without a restart, then a crash of all brokers. The logs are verified throughout.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ottla_partitions::Acks;
use parking_lot::Mutex;

use crate::plan::Plan;
use crate::scheduler::{self, now, with_random};
use crate::world::{EventCounts, RunResults, Stage, World};
use crate::{faults, full_disk_liveness, invariants, operator, process, producer};

/// How long a cluster may take to become healthy once the faults have stopped.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The first invariant that was violated, and when.
    pub violation: Option<String>,
    /// Event counts.
    pub counts: EventCounts,
    /// Simulated time.
    pub time: Duration,
    /// Number of times a thread was scheduled.
    pub turns: u64,
    /// A fingerprint that is the same for identical runs.
    pub digest: u64,
}

/// Runs the simulation for a seed.
///
/// # Panics
/// If the tokio runtime cannot be built.
pub fn run_seed(seed: u64) -> Report {
    // The `partitions` crate needs a runtime to spawn its network tasks on. This one never polls them.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .expect("building a runtime without drivers cannot fail");
    let _entered = runtime.enter();
    let findings = Arc::new(Mutex::new(RunResults::default()));
    let world_findings = findings.clone();
    let outcome = scheduler::simulate(seed, move || {
        run_stages(&World::new(with_random(Plan::generate), world_findings))
    });
    let RunResults { violation, counts } = std::mem::take(&mut *findings.lock());
    let (time, turns, digest) = (outcome.time, outcome.turns, outcome.digest);
    Report { violation: violation.or(outcome.failure), counts, time, turns, digest }
}

fn run_stages(world: &Arc<World>) {
    tracing::info!(plan = ?world.plan, "starting the run");
    world.spawn("controller".to_owned(), |world| {
        while world.sleep_in_stage(Stage::Recovery, Duration::from_millis(250)) {
            world.with_controller(|controller| controller.tick());
        }
    });
    for id in world.broker_ids() {
        world.spawn(format!("{id}:supervisor"), move |world| process::supervise(world, id));
    }
    wait_for(world, || check_brokers(world));
    let clients = [
        world.spawn("operator".to_owned(), |world| operator::run_operator(world)),
        world.spawn("producer-0".to_owned(), |world| producer::run_producer(world, 0)),
        world.spawn("producer-1".to_owned(), |world| producer::run_producer(world, 1)),
        world.spawn("verifier".to_owned(), |world| invariants::run_verifier(world)),
        world.spawn("overdue".to_owned(), |world| full_disk_liveness::run_full_disk_checker(world)),
        world.spawn("faults".to_owned(), faults::run_fault_injector),
    ];
    world.sleep_in_stage(Stage::Faults, world.plan.duration);
    world.enter_stage(Stage::Recovery);
    clients.into_iter().for_each(|thread| _ = thread.join());
    tracing::warn!("the faults have stopped");
    repair_hosts(world);
    wait_until_healthy(world);
    tracing::warn!("crashing all brokers");
    world.with_state(|state| {
        state.hosts.iter_mut().for_each(|host| host.kill(world.plan.cuts_power()))
    });
    wait_until_healthy(world);
    world.enter_stage(Stage::Finished);
}

/// Clears the disk faults and enlarges all disks. Only machines with an I/O error are restarted.
fn repair_hosts(world: &World) {
    world.with_state(|state| {
        for host in &mut state.hosts {
            for volume in &mut host.volumes {
                volume.capacity = 100 * world.plan.disk_bytes;
                volume.storage.clear_faults();
            }
            host.apply_limits();
            host.lacked_descriptors_until = now() + Duration::from_secs(1);
            if host.has_io_error {
                host.kill(true);
            }
        }
    });
}

fn wait_for(world: &World, mut check: impl FnMut() -> Result<(), String>) {
    let deadline = now() + RECOVERY_TIMEOUT;
    while world.sleep_in_stage(Stage::Recovery, Duration::from_millis(500)) {
        match check() {
            Ok(()) => return,
            Err(problem) if deadline < now() => {
                world.report_violation(format_args!("the cluster did not recover: {problem}"))
            }
            Err(_) => {}
        }
    }
}

fn check_brokers(world: &World) -> Result<(), String> {
    for id in world.broker_ids() {
        let broker = world.broker(id).ok_or_else(|| format!("broker {id} is down"))?;
        invariants::check_broker(world, &broker);
        let (node, directories) = (&broker.replicas.node, &broker.replicas.directories);
        let image = node.image.load_full();
        if !image.is_registered(id, node.identity.incarnation)
            || !image.is_active(id)
            || broker.process.is_stopping()
        {
            return Err(format!("broker {id} is not active"));
        }
        if let Some((path, shortage)) = directories.shortages().first() {
            return Err(format!("{path} of broker {id} is out of {shortage}"));
        }
        if let Some(view) = directories.move_views().first() {
            return Err(format!(
                "broker {id} is still moving {}",
                view.partition.topic_partition()
            ));
        }
    }
    Ok(())
}

/// Waits until every partition is fully replicated and accepts records, then verifies all replicas.
fn wait_until_healthy(world: &World) {
    let mut written = BTreeSet::new();
    wait_for(world, || {
        check_brokers(world)?;
        operator::elect_for_corrupt_leaders(world);
        for id in world.broker_ids() {
            let acknowledged =
                producer::produce(world, (2, Acks::All), id, |it| !written.contains(&it));
            written.extend(acknowledged);
        }
        let (image, partitions) = (world.image(), world.partitions());
        let name = |(topic, index)| {
            image.topic_by_id(topic).map(|it| format!("{}-{index}", it.name)).unwrap_or_default()
        };
        for (id, state) in &partitions {
            if state.isr.len() < state.replicas.len()
                || !state.adding.is_empty()
                || !written.contains(id)
            {
                return Err(format!(
                    "{} is under-replicated or not writable: {state:?}",
                    name(*id)
                ));
            }
        }
        for (id, node) in
            partitions.iter().flat_map(|(id, state)| state.replicas.iter().map(|it| (*id, *it)))
        {
            let broker = world.broker(node);
            let replica =
                broker.as_ref().and_then(|it| Some((it, it.replicas.partitions.by_id(id)?)));
            if !replica.is_some_and(|(broker, replica)| {
                invariants::verify_replica(world, broker, &replica)
            }) {
                return Err(format!("{} on broker {node} cannot be read", name(id)));
            }
        }
        Ok(())
    });
}
