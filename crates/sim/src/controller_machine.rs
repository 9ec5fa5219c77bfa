//! The real controller as the state machine on top of the simulated quorum.
//!
//! The leader generates its own requests with `random_requests`. As in a real node, a
//! rejected proposal deactivates the controller until the entire log is committed.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_metadata::controller::{
    Activation, Controller, ControllerConfig, Output, Proposal, Response, Token,
};
use ottla_metadata::{Bootstrap, ClusterImage, ConfigResource, ImageDelta, Record};
use ottla_quorum::{CommittedBatch, Now, Snapshot, SnapshotId};
use ottla_record::{Batch, BatchBuilder, Compression, DecompressLimits};
use ottla_testkit::Random;
use ottla_types::{LeaderEpoch, NodeId, Offset, Timestamp};

use crate::event::{AcknowledgedResult, ControllerView, MachineEvent};
use crate::random_requests::{self, SimConfigRules, TRACKED_CONFIG};
use crate::state_machine::StateMachine;

pub(crate) const CLUSTER_ID: &str = "sim";

/// A controller, and the image of the metadata committed on its node.
pub struct ControllerMachine {
    controller: Controller,
    image: ClusterImage,
    /// The epoch in which this node is the active controller.
    leader_epoch: Option<LeaderEpoch>,
    proposals: VecDeque<Proposal>,
    /// The check to apply to each pending request's response.
    pending: BTreeMap<Token, random_requests::ResponseCheck>,
    events: Vec<MachineEvent>,
}

impl ControllerMachine {
    /// A [`crate::StateMachineFactory`] for a controller that receives random requests.
    pub fn create(node: NodeId, seed: u64) -> Box<dyn StateMachine> {
        let mut config = config(node, seed);
        // A short interval, so that the unclean election check runs even in a short simulation.
        config.unclean_interval = Duration::from_secs(5);
        config.balance_interval = Some(Duration::from_secs(7));

        Box::new(Self {
            controller: Controller::new(config, Box::new(SimConfigRules)),
            image: ClusterImage::new(),
            leader_epoch: None,
            proposals: VecDeque::new(),
            pending: BTreeMap::new(),
            events: Vec::new(),
        })
    }

    /// Activates the controller if the entire log is committed.
    fn activate(&mut self, now: Now, next: Offset) {
        let Some(epoch) = self.leader_epoch.filter(|_| self.image.end() == next) else { return };
        let bootstrap = Bootstrap::new(None, &BTreeMap::new(), false)
            .expect("the default feature levels are valid");
        let activation = Activation {
            epoch,
            image: self.image.clone(),
            next_offset: next,
            bootstrap,
            kraft_version: 0,
            dead: Vec::new(),
        };
        self.controller.activate(now.mono, activation);
    }

    fn drain_outputs(&mut self) {
        while let Some(output) = self.controller.poll_output() {
            match output {
                Output::Propose(proposal) => self.proposals.push_back(proposal),
                Output::Respond { token, response } => self.record_response(token, &response),
            }
        }
    }

    fn record_response(&mut self, token: Token, response: &Response) {
        let Some(pending) = self.pending.remove(&token) else { return };
        self.events.extend(
            pending.acknowledged_results(response).into_iter().map(MachineEvent::Acknowledged),
        );
    }

    fn stop(&mut self) {
        self.controller.resign();
        self.proposals.clear();
        self.drain_outputs();
        self.pending.clear();
    }

    fn view(&self) -> ControllerView {
        let value = |name: &str| {
            let configs = self.image.config(&ConfigResource::topic(name))?;
            configs.get(TRACKED_CONFIG)?.parse().ok()
        };
        let image = &self.image;
        ControllerView {
            topics: image.topics().values().map(|t| (t.id.0, value(t.name.as_str()))).collect(),
            brokers: image.brokers().values().map(|b| (b.id.0, b.epoch.0)).collect(),
            next_producer_id: image.next_producer_id().map_or(0, |id| id.0),
        }
    }
}

impl StateMachine for ControllerMachine {
    fn propose(&mut self, now: Now, random: &mut Random, next: Offset) -> Option<Bytes> {
        if !self.controller.is_active() {
            self.activate(now, next);
        }
        if self.controller.poll_timeout().is_some_and(|due| due <= now.mono) {
            self.controller.handle_timeout(now.mono);
        }
        for _ in 0..random.below(4) {
            let Some(image) = self.controller.image() else { break };
            let Some(generated) = random_requests::random_request(random, now, image) else {
                continue;
            };
            self.events
                .extend(generated.destructive_requests.into_iter().map(MachineEvent::Requested));
            let token = self.controller.handle(now.mono, generated.request);
            self.pending.insert(token, generated.check);
        }
        self.drain_outputs();
        let proposal = self.proposals.pop_front()?;
        let mut batch = BatchBuilder::new(Compression::None)
            .base_offset(proposal.base_offset)
            .leader_epoch(proposal.epoch);
        for value in &proposal.values {
            batch.push_pair(Timestamp(now.wall.as_millis()), None, Some(value));
        }
        Some(batch.build().expect("the controller's records fit in a batch"))
    }

    fn handle_rejected_proposal(&mut self) {
        self.stop();
    }

    fn apply(&mut self, committed: &CommittedBatch) {
        let before = self.image.clone();
        let batch = Batch::parse(committed.batch.clone()).expect("committed batches are valid");
        if batch.header().attributes.is_control() {
            self.image.advance(committed.end, committed.epoch);
        } else {
            let applied = self.image.apply_batch(committed.base, committed.epoch, &records(&batch));
            applied.expect("a controller's records apply to its own image");
        }
        for changed in ImageDelta::between(&before, &self.image).partitions {
            let Some(state) = changed.state.new else { continue };
            self.events.push(MachineEvent::PartitionChanged {
                topic: changed.topic.id.0,
                partition: changed.partition.0,
                epochs: [state.leader_epoch.0, state.partition_epoch.0],
            });
        }
        if let Some(next) = self.controller.next_offset() {
            // Cap at the controller's next offset: the committed range includes the quorum's control batches, which may
            // end beyond it.
            self.controller.mark_committed(committed.end.min(next));
            self.drain_outputs();
        }
    }

    fn set_leadership(&mut self, epoch: Option<LeaderEpoch>) {
        self.stop();
        self.leader_epoch = epoch;
        if epoch.is_some() {
            self.events.push(MachineEvent::BecameActive(Arc::new(self.view())));
        }
    }

    fn take_events(&mut self) -> Vec<MachineEvent> {
        std::mem::take(&mut self.events)
    }

    fn snapshot_records(&self) -> Vec<Vec<u8>> {
        assert!(!self.image.in_transaction(), "a metadata transaction never spans batches");
        let bytes = |record: &Record| {
            record.encode().expect("a decoded record can be encoded again").to_vec()
        };
        self.image.snapshot().iter().map(bytes).collect()
    }

    fn install_snapshot(&mut self, id: SnapshotId, snapshot: &Snapshot) {
        let records: Vec<Record> = snapshot.batches.iter().flat_map(records).collect();
        let image = ClusterImage::from_snapshot(&records, id.end, id.epoch);
        self.image = image.expect("a snapshot that the simulation wrote can be read");
    }

    fn digest(&self) -> u64 {
        self.image.hash().0
    }
}

fn config(node: NodeId, seed: u64) -> ControllerConfig {
    ControllerConfig::new(node, CLUSTER_ID, [seed, seed ^ 0x0f0f, u64::from(node.0), 0x6f74_746c])
}

fn records(batch: &Batch) -> Vec<Record> {
    let records =
        batch.records(&DecompressLimits::default()).expect("the records are not compressed");
    let record = |record: Result<ottla_record::Record, _>| {
        let value = record.expect("a valid batch holds valid records").value;
        Record::decode(value.unwrap_or_default()).expect("the value is a metadata record")
    };
    records.map(record).collect()
}

impl random_requests::ResponseCheck {
    fn acknowledged_results(self, response: &Response) -> Vec<AcknowledgedResult> {
        match (self, response) {
            (Self::Register(node), Response::BrokerRegistered(epoch)) => {
                vec![AcknowledgedResult::Registered { node: node.0, epoch: epoch.0 }]
            }
            (Self::Topics, Response::TopicsCreated(topics)) => {
                let created = topics.iter().filter_map(|topic| topic.result.as_ref().ok());
                created.map(|topic| AcknowledgedResult::TopicCreated(topic.id.0)).collect()
            }
            (Self::Topics, Response::TopicsDeleted(topics)) => {
                let deleted = topics.iter().filter(|topic| topic.result.is_ok());
                deleted.map(|topic| AcknowledgedResult::TopicDeleted(topic.id.0)).collect()
            }
            (Self::Config { topic, value }, Response::ConfigsAltered(altered)) => {
                let is_ok = altered.iter().all(|(_, outcome)| outcome.is_ok());
                is_ok
                    .then_some(AcknowledgedResult::Configured { topic: topic.0, value })
                    .into_iter()
                    .collect()
            }
            (Self::ProducerIds, Response::ProducerIds { first, len }) => {
                vec![AcknowledgedResult::ProducerIds {
                    first: first.0,
                    end: first.0 + u64::from(*len),
                }]
            }
            _ => Vec::new(),
        }
    }
}
