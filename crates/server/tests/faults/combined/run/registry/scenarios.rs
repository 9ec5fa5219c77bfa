//! Scripted faults of the schema registry. Each also passes the checks of a random run.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use ottla_sim_os::{Control, LinkState, Simulation};
use ottla_testkit::Random;
use ottla_types::NodeId;
use tokio::task::JoinSet;

use super::Run;
use crate::combined::broker_client::{Assignment, BrokerClient, assignments};
use crate::combined::checker::registry::{RegistryHistory, Request, Response, SchemaKind};
use crate::combined::context::Context;
use crate::combined::disk::MountSupport;
use crate::combined::evidence;
use crate::combined::feature::{Feature, Features};
use crate::combined::options::Options;
use crate::combined::plan::Plan;
use crate::combined::workload::pacing_interval;
use crate::combined::workload::registry::{self, SUBJECTS, TOPIC, client};

const SUBJECT: &str = SUBJECTS[1];

const RESUMPTION_TIME_MAX: Duration = Duration::from_secs(1);
const ELECTION_TIMEOUT: Duration = Duration::from_secs(15);

#[test]
fn registrations_resume_after_the_leader_is_killed() -> Result<()> {
    simulate((3, 1), |run| fail_leader(run, |run, leader| run.nodes.kill(&[leader])))
}

/// The connections to the old leader stay open.
#[test]
fn registrations_resume_after_the_leader_loses_power() -> Result<()> {
    simulate((3, 1), |run| fail_leader(run, |run, leader| run.nodes.cut_power(&[leader])))
}

fn fail_leader(run: &mut Run, fail: fn(&mut Run, NodeId) -> Result<()>) -> Result<()> {
    let context = run.context.clone();
    let mut writers = JoinSet::new();
    for broker in context.members() {
        let writer = registry::run(context.clone(), broker, 100, new_registration, Random::new(0));
        writers.spawn_on(writer, run.runtime.handle());
    }
    run.watch_until(Duration::from_secs(1), |_| false)?;

    let (leader, survivors) = find_leader(run)?;
    fail(run, leader)?;
    run.block_on(await_successor(&context, survivors[0], leader))??;

    let elected = Instant::now();
    for broker in survivors {
        run.register(broker, SUBJECT, SchemaKind::Long)?;
    }
    let elapsed = elected.elapsed();
    eprintln!("both other brokers have registered a schema {elapsed:.0?} after the election");
    context.checker().registry.check()?;
    ensure!(elapsed <= RESUMPTION_TIME_MAX, "the writes have resumed too late");

    run.stop_clients(writers)?;
    run.nodes.start(leader)
}

#[test]
fn deposed_leader_does_not_deny_the_schema_of_its_successor() -> Result<()> {
    simulate((3, 1), |run| {
        let context = run.context.clone();
        let (leader, others) = find_leader(run)?;
        let old = run.register(leader, SUBJECT, SchemaKind::Long)?;

        set_links(run, leader, LinkState::Dropping)?;
        run.block_on(await_successor(&context, others[0], leader))??;
        let new = run.register(others[0], SUBJECT, SchemaKind::Long)?;

        for request in [Request::ReadId("", new.id), Request::ReadVersion(SUBJECT, new.number)] {
            let response = call(run, leader, request)?;
            let is_unavailable =
                matches!(&response, Response::Rejected(it) if it.contains("50301"));
            ensure!(is_unavailable, "the deposed leader responds {response:?} to {request:?}");
        }
        ensure!(call(run, leader, Request::ReadId("", old.id))? == Response::Schema(old.schema));

        set_links(run, leader, LinkState::Open)
    })
}

/// The broker is no replica, because the others would keep the tombstone for one.
#[test]
fn isolated_broker_learns_of_a_deletion_whose_tombstone_is_gone() -> Result<()> {
    simulate((4, 1), |run| {
        let replicas = find_assignment(run)?.replicas;
        let outsider = run.context.members().into_iter().find(|it| !replicas.contains(it));
        let outsider = outsider.context("all brokers are replicas")?;
        let version = run.register(outsider, SUBJECT, SchemaKind::Long)?;

        set_links(run, outsider, LinkState::Rejecting)?;
        run.delete_and_compact(replicas[0], version)?;
        set_links(run, outsider, LinkState::Open)
    })
}

#[test]
fn full_disk_stops_only_the_writes_of_schemas() -> Result<()> {
    simulate((1, 0), |run| {
        let broker = NodeId(1);
        let disks = 0..run.context.plan.log_dirs;
        let old = run.register(broker, SUBJECT, SchemaKind::Long)?;

        disks.clone().try_for_each(|disk| run.nodes.disk_mut(broker, disk).fill(0))?;
        let error = register_until_error(run, broker)?;
        ensure!(error.contains("disk is full"), "the error does not name its cause: {error}");

        ensure!(call(run, broker, Request::ReadId("", old.id))? == Response::Schema(old.schema));
        for request in
            [Request::ReadVersion(SUBJECT, old.number), Request::Register(SUBJECT, old.schema)]
        {
            ensure!(call(run, broker, request)? == Response::Version(old), "{request:?} fails");
        }

        disks.for_each(|disk| run.nodes.disk_mut(broker, disk).remove_ballast());
        run.register(broker, SUBJECT, SchemaKind::Long).map(drop)
    })
}

/// The first records may fit into the last page of the segment.
fn register_until_error(run: &mut Run, broker: NodeId) -> Result<String> {
    for _ in 0..100 {
        let schema = run.context.checker().registry.new_schema(SchemaKind::Long);

        match call(run, broker, Request::Register(SUBJECT, schema))? {
            Response::Version(_) => {}
            Response::Rejected(error) | Response::InDoubt(error) => return Ok(error),
            other => bail!("a registration on a full disk returns {other:?}"),
        }
    }
    bail!("all registrations on a full disk succeed")
}

/// Runs a script on a simulated cluster with these numbers of brokers and dedicated controllers. Unlike `simulated!`,
/// it also prints the output of a seed that passes.
fn simulate(shape: (u32, u32), script: fn(&mut Run) -> Result<()>) -> Result<()> {
    if let Some(seed) = ottla_sim_os::enter()? {
        return run_script(seed, shape, script);
    }
    if ottla_sim_os::skip_if_unsupported() {
        return Ok(());
    }

    for seed in (ottla_testkit::seed(1)..).take(ottla_testkit::case_count(1).try_into()?) {
        let mut simulation = Simulation::of_current_test(seed)?;
        simulation.binary = Some(crate::binary_under_test());

        let report = simulation.run()?;
        eprintln!("{}", report.output);
        if let Some(failure) = report.summary.failure {
            bail!("{failure}; reproduce with OTTLA_SEED={seed}");
        }
    }
    Ok(())
}

fn run_script(seed: u64, shape: (u32, u32), script: fn(&mut Run) -> Result<()>) -> Result<()> {
    let options = Options {
        shape: Some(shape),
        only: Some(Features::from([Feature::SchemaRegistry])),
        phases: Some(0),
        is_simulated: true,
        ..Options::default()
    };
    let plan = Plan::draw(seed, &options, MountSupport::ALL)?;
    let mut run = Run::launch(&plan, &crate::binary_under_test())?;

    let outcome = run.set_up().and_then(|()| script(&mut run)).and_then(|()| run.check_registry());
    if let Err(error) = &outcome {
        Control::FreezeHash.apply()?;
        let directory = evidence::save(&mut run, &format!("FAILED {plan}{error:#}\n"))?;
        eprintln!("timeline and node logs: {}", directory.display());
    }
    outcome
}

fn new_registration(history: &mut RegistryHistory, _: &mut Random) -> Request {
    Request::Register(SUBJECT, history.new_schema(SchemaKind::Long))
}

fn call(run: &mut Run, broker: NodeId, request: Request) -> Result<Response> {
    let context = run.context.clone();
    run.block_on(client::call(&context, broker, request))
}

/// Returns the leader of `_schemas`, and the other brokers.
fn find_leader(run: &mut Run) -> Result<(NodeId, Vec<NodeId>)> {
    let leader = find_assignment(run)?.leader.context("_schemas has no leader")?;

    let mut others = run.context.members();
    others.retain(|broker| *broker != leader);
    Ok((leader, others))
}

fn find_assignment(run: &mut Run) -> Result<Assignment> {
    let client = &mut BrokerClient::new(&run.context, NodeId(1));
    run.block_on(fetch_assignment(client))?
}

async fn await_successor(context: &Context, observer: NodeId, old_leader: NodeId) -> Result<()> {
    let client = &mut BrokerClient::new(context, observer);
    let started = Instant::now();
    let mut pace = pacing_interval(20);

    while fetch_assignment(client).await?.leader.is_none_or(|leader| leader == old_leader) {
        ensure!(started.elapsed() < ELECTION_TIMEOUT, "_schemas has no new leader");
        pace.tick().await;
    }
    Ok(())
}

async fn fetch_assignment(client: &mut BrokerClient) -> Result<Assignment> {
    assignments(&client.metadata().await?, &[TOPIC]).pop().context("_schemas is missing")
}

/// Sets the links between a node and all others. Its clients still reach it.
fn set_links(run: &Run, node: NodeId, state: LinkState) -> Result<()> {
    for other in run.nodes.ids().into_iter().filter(|other| *other != node) {
        run.nodes.set_link(node, other, state)?;
        run.nodes.set_link(other, node, state)?;
    }
    Ok(())
}
