//! The clients of the share groups and the streams group, and the check that they have caught up at the end of a run.

use std::time::Duration;

use ottla_group::Response;
use ottla_metadata::ClusterImage;
use ottla_share::ShareKey;
use ottla_testkit::Random;
use ottla_types::{MonoTime, Offset};

use super::broker::Broker;
use super::clients::DATA_TOPIC;
use super::connection::CoordinatorConnection;
use super::share::{GroupLifetime, ShareConsumer, ShareFetchResponse};
use super::streams::{self, StreamsMember};
use super::{Cluster, Step, StepOutput};
use crate::event::{Event, Partition};
use crate::group_event::{ShareEvent, StreamsEvent};
use crate::world::{ScheduledAction, Violation, World};

/// The network address of the first share or streams client; brokers and other clients have lower addresses.
pub(super) const FIRST_ADDRESS: usize = 100;
const SHARE_CONSUMERS: [GroupLifetime; 5] = [
    GroupLifetime::Permanent,
    GroupLifetime::Permanent,
    GroupLifetime::Permanent,
    GroupLifetime::Temporary,
    GroupLifetime::Temporary,
];
/// The index of the process that runs each stream thread.
const STREAM_THREAD_PROCESSES: [usize; 5] = [0, 1, 1, 2, 2];
/// How long the groups have to catch up after the cluster has recovered.
const CATCH_UP_MS: u64 = 30_000;

pub(super) struct ClientContext<'a> {
    pub(super) now: MonoTime,
    /// The metadata of a random broker, which may be stale.
    pub(super) image: &'a ClusterImage,
    pub(super) has_faults: bool,
    pub(super) random: &'a mut Random,
    pub(super) out: &'a mut StepOutput,
}

impl ClientContext<'_> {
    /// Returns true with probability `1 / one_in` until the faults stop, and false afterwards.
    pub(super) fn should_inject_fault(&mut self, one_in: u64) -> bool {
        self.has_faults && self.random.once_in(one_in)
    }
}

#[derive(Debug)]
enum GroupClient {
    Share(ShareConsumer),
    Streams(StreamsMember),
}

/// All share consumers and stream threads; none unless the run has these groups.
#[derive(Debug, Default)]
pub(super) struct GroupClients {
    clients: Vec<GroupClient>,
    has_faults: bool,
}

impl GroupClients {
    pub(super) fn new() -> Self {
        let mut clients = Vec::new();
        for lifetime in SHARE_CONSUMERS {
            let address = FIRST_ADDRESS + clients.len();
            clients.push(GroupClient::Share(ShareConsumer::new(address, lifetime)));
        }
        for process in STREAM_THREAD_PROCESSES {
            let address = FIRST_ADDRESS + clients.len();
            clients.push(GroupClient::Streams(StreamsMember::new(address, process)));
        }
        Self { clients, has_faults: true }
    }

    /// From now on no client restarts or stalls, and consumers accept every record.
    pub(super) fn stop_faults(&mut self) {
        self.has_faults = false;
    }

    pub(super) fn step(
        &mut self,
        address: usize,
        brokers: &[Broker],
        now: MonoTime,
        random: &mut Random,
        out: &mut StepOutput,
    ) {
        let mut pause_ms = 200;
        if let Some(process) = &brokers[random.index(brokers.len())].process {
            let (image, has_faults) = (&process.image, self.has_faults);
            let mut cx = ClientContext { now, image, has_faults, random, out };
            pause_ms = match &mut self.clients[address - FIRST_ADDRESS] {
                GroupClient::Share(consumer) => consumer.step(&mut cx),
                GroupClient::Streams(member) => member.step(&mut cx),
            };
        }
        out.schedule(Duration::from_millis(pause_ms), Step::GroupClient { address });
    }

    /// Whether the group coordinator should handle an arriving request. Always true for clients outside this module.
    pub(super) fn admit_request(&mut self, address: usize, request_id: u64) -> bool {
        address < FIRST_ADDRESS || self.connection(address).admit_request(request_id)
    }

    pub(super) fn handle_group_response(
        &mut self,
        address: usize,
        request_id: u64,
        response: Response,
        now: MonoTime,
    ) {
        if self.connection(address).admit_response(request_id) {
            match &mut self.clients[address - FIRST_ADDRESS] {
                GroupClient::Share(consumer) => consumer.handle_heartbeat_response(response, now),
                GroupClient::Streams(member) => member.handle_response(response, now),
            }
        }
    }

    pub(super) fn handle_fetch_response(&mut self, address: usize, response: ShareFetchResponse) {
        if let GroupClient::Share(consumer) = &mut self.clients[address - FIRST_ADDRESS] {
            consumer.handle_fetch_response(response);
        }
    }

    fn connection(&mut self, address: usize) -> &mut CoordinatorConnection {
        match &mut self.clients[address - FIRST_ADDRESS] {
            GroupClient::Share(consumer) => &mut consumer.coordinator,
            GroupClient::Streams(member) => &mut member.coordinator,
        }
    }
}

impl Cluster {
    /// The high watermark of each partition of the data topic.
    fn data_high_watermarks(&self) -> Vec<(Partition, Offset)> {
        let Some(topic) = self.committed_image.topic(DATA_TOPIC) else { return Vec::new() };
        let partitions = topic.partitions.keys().map(|index| Partition(topic.id, *index));
        let with_high_watermark = |partition| {
            let processes = self.brokers.iter().filter_map(|broker| broker.process.as_ref());
            let replicas = processes.filter_map(|process| process.replicas.get(&partition));
            (partition, replicas.map(|replica| replica.high_watermark()).max().unwrap_or_default())
        };
        partitions.map(with_high_watermark).collect()
    }

    fn final_events(&self, targets: Vec<(Partition, Offset)>, time: MonoTime) -> Vec<Event> {
        let group = GroupLifetime::Permanent.group_at(time);
        let shares = targets.into_iter().map(|(Partition(topic, partition), offset)| {
            let key = ShareKey { group: (*group).into(), topic, partition };
            Event::Share { key, time, event: ShareEvent::RunEnded(offset) }
        });
        let owners = self.group_clients.clients.iter().filter_map(|client| match client {
            GroupClient::Streams(member) => Some(member.task_owner()),
            GroupClient::Share(_) => None,
        });
        let (tasks, owners) = (streams::all_tasks(&self.committed_image), owners.collect());
        shares.chain([Event::Streams(StreamsEvent::RunEnded { tasks, owners })]).collect()
    }
}

impl World {
    pub(super) fn start_group_clients(&mut self) {
        let count = self.cluster.as_ref().map_or(0, |it| it.group_clients.clients.len());
        for address in FIRST_ADDRESS..FIRST_ADDRESS + count {
            let wait = self.random.below(2_000_000_000);
            self.schedule(wait, ScheduledAction::Cluster(Step::GroupClient { address }));
        }
    }

    /// Runs for `CATCH_UP_MS`, then emits the `RunEnded` events that trigger the groups' liveness invariants.
    pub(crate) fn check_groups_catch_up(&mut self, until: Option<u64>) -> Result<(), Violation> {
        let cluster = self.cluster.as_ref().filter(|cluster| cluster.settings.groups.is_some());
        let Some(targets) = cluster.map(Cluster::data_high_watermarks) else { return Ok(()) };
        self.run(CATCH_UP_MS, until)?;
        let cluster = self.cluster.as_ref().filter(|_| until.is_none_or(|it| self.steps() < it));
        let events = cluster.map(|cluster| cluster.final_events(targets, self.now().mono));
        events.iter().flatten().try_for_each(|event| self.observe(event))
    }
}
