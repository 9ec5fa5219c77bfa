//! Simulates the requests that the `metadata-service` and `partitions` crates send from a broker to the controller:
//! registration, heartbeats, directory assignments and ISR changes. Responses may be lost.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use ottla_metadata::controller::{
    AlterPartition, AssignReplicasToDirs, Heartbeat, HeartbeatReply, IsrChange, RegisterBroker,
    Request, Response,
};
use ottla_metadata::features::supported_features;
use ottla_metadata::{Endpoint, LeaderRecovery, SecurityProtocol};
use ottla_partitions::{Assignment, Partition};
use ottla_replica::{IsrRequest, IsrResponse, UpdatedIsrState};
use ottla_types::{BrokerEpoch, ErrorCode, Offset};

use crate::controller::CLUSTER_ID;
use crate::disk::Disk;
use crate::invariants;
use crate::process::Broker;
use crate::scheduler::{now, random_millis_below, sleep, with_random};
use crate::world::World;

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(400);
const BACKOFF: Duration = Duration::from_millis(100);
/// How long a broker waits for the controller to approve a controlled shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

fn send(world: &World, broker: &Broker, request: Request) -> Option<Response> {
    sleep(random_millis_below(2));
    let response = broker.is_connected(world).then(|| world.send_to_controller(request))?;
    sleep(random_millis_below(if with_random(|random| random.once_in(30)) { 200 } else { 2 }));
    (broker.is_connected(world) && !with_random(|random| random.once_in(100))).then_some(response)
}

/// Registers the broker and sends heartbeats. Returns when the broker is killed, hits a fatal error, or may shut down.
pub(crate) fn run_lifecycle(world: &World, broker: &Broker) {
    let (process, directories, node) =
        (&broker.process, &broker.replicas.directories, &broker.replicas.node);
    let mut deadline = None;
    while process.is_serving() && node.fatal.borrow().is_none() {
        if process.is_stopping()
            && *deadline.get_or_insert_with(|| now() + SHUTDOWN_TIMEOUT) < now()
        {
            return;
        }
        let Some(epoch) = node.registration.epoch() else {
            register(world, broker);
            continue;
        };
        let reply = heartbeat(world, broker, epoch);
        if reply.is_some_and(|reply| reply.should_shut_down) {
            return;
        }
        let is_steady = reply.is_some_and(|reply| !reply.fenced) && !process.is_stopping();
        let (mut heartbeat_due, mut assignments_ready) =
            (pin!(directories.heartbeat_soon.notified()), pin!(directories.wait_for_assignments()));
        let event = poll_fn(|context| match assignments_ready.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(true),
            Poll::Pending => heartbeat_due.as_mut().poll(context).map(|()| false),
        });
        if process.wait_for(if is_steady { HEARTBEAT_INTERVAL } else { BACKOFF }, event)
            == Some(true)
        {
            send_assignments(world, broker, epoch);
        }
    }
}

fn register(world: &World, broker: &Broker) {
    let (directories, node) = (&broker.replicas.directories, &broker.replicas.node);
    let (name, host) = ("PLAINTEXT".to_owned(), "127.0.0.1".to_owned());
    let registration = RegisterBroker {
        node: node.id(),
        cluster_id: CLUSTER_ID.to_owned(),
        incarnation: node.identity.incarnation,
        listeners: vec![Endpoint { name, host, port: 9092, protocol: SecurityProtocol::Plaintext }],
        features: supported_features(),
        rack: None,
        migrating_zk: false,
        log_dirs: directories.online_directories(),
        previous_epoch: directories.clean_shutdown_epoch(),
        knows_clean_shutdown: true,
    };
    match send(world, broker, Request::RegisterBroker(registration)) {
        Some(Response::BrokerRegistered(epoch)) => node.registration.set_epoch(epoch.to_wire()),
        _ => _ = broker.process.sleep_while_serving(2 * BACKOFF),
    }
}

fn heartbeat(world: &World, broker: &Broker, epoch: BrokerEpoch) -> Option<HeartbeatReply> {
    let (replicas, node) = (&broker.replicas, &broker.replicas.node);
    let published = *node.published.borrow();
    let (image, stopping) = (node.image.load_full(), broker.process.is_stopping());
    let heartbeat = Heartbeat {
        node: node.id(),
        epoch,
        metadata_offset: published.0.checked_sub(1).map(Offset),
        want_fence: !stopping && !image.is_active(node.id()) && replicas.must_stay_fenced(&image),
        want_shut_down: stopping,
        offline_dirs: replicas.directories.offline_directories(),
        cordoned_dirs: None,
    };
    let logs = replicas.directories.leaderless_logs(&image);
    if !logs.is_empty() && broker.is_connected(world) {
        world.with_controller(|controller| controller.report_logs((node.id(), epoch), logs));
    }
    match send(world, broker, Request::Heartbeat(heartbeat))? {
        Response::Heartbeat(reply) => Some(reply),
        _ => None,
    }
}

fn send_assignments(world: &World, broker: &Broker, epoch: BrokerEpoch) {
    let directories = &broker.replicas.directories;
    let assignments = directories.take_assignments();
    if assignments.is_empty() {
        return;
    }
    invariants::check_assignments(world, broker, &assignments);
    let replicas = assignments.iter().map(|it| (it.directory, it.topic, it.partition)).collect();
    let request = AssignReplicasToDirs { broker: broker.id(), epoch, replicas };
    match send(world, broker, Request::AssignReplicasToDirs(request)) {
        Some(Response::ReplicasAssigned(results)) => {
            let accepted = results.into_iter().filter(|(.., code)| *code == ErrorCode::None);
            let accepted = accepted.map(|(directory, topic, partition, _)| Assignment {
                directory,
                topic,
                partition,
            });
            directories.on_assignments_accepted(&accepted.collect::<Vec<_>>());
        }
        _ => {
            broker.process.sleep_while_serving(BACKOFF);
            directories.requeue_assignments(assignments);
        }
    }
}

/// Sends this broker's pending ISR changes to the controller.
pub(crate) fn run_isr_changes(world: &World, broker: &Broker) {
    let changes = &broker.replicas.isr_changes;
    while broker.process.is_serving() {
        let batch = broker.process.wait_for(Duration::from_secs(60), changes.next_batch());
        for (_, partition, request) in batch.into_iter().flatten() {
            match send_isr_change(world, broker, &partition, &request) {
                Some(response) if !partition.on_isr_response(&request, response.clone()) => {}
                Some(_) => changes.enqueue(&partition),
                None => {
                    changes.enqueue(&partition);
                    broker.process.sleep_while_serving(BACKOFF);
                }
            }
        }
    }
}

fn send_isr_change(
    world: &World,
    broker: &Broker,
    partition: &Partition<Disk>,
    request: &IsrRequest,
) -> Option<IsrResponse> {
    let ((topic, index), epoch) = (partition.id(), broker.replicas.node.registration.epoch()?);
    let member = |(node, broker_epoch): &(_, _)| {
        (
            ottla_types::NodeId::to_wire(*node),
            if *node == broker.id() { Some(epoch) } else { *broker_epoch },
        )
    };
    let change = IsrChange {
        partition: index.to_wire(),
        leader_epoch: request.leader_epoch.to_wire(),
        partition_epoch: request.partition_epoch.to_wire(),
        isr: request.isr.iter().map(member).collect(),
        recovery: LeaderRecovery::Recovered,
    };
    let request = AlterPartition { broker: broker.id(), epoch, partitions: vec![(topic, change)] };
    let Response::PartitionsAltered(mut results) =
        send(world, broker, Request::AlterPartition(request))?
    else {
        return None;
    };
    match results.pop()?.2 {
        Ok(altered) => Some(IsrResponse::Changed(UpdatedIsrState {
            leader_epoch: altered.leader_epoch,
            partition_epoch: altered.partition_epoch,
            isr: altered.isr,
            recovering: altered.recovery == LeaderRecovery::Recovering,
        })),
        Err(code) => IsrResponse::of_error(code),
    }
}
