//! The real controller without a quorum: its records are committed immediately.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_metadata::controller::{
    Activation, ConfigRules, Controller, ControllerConfig, EffectiveConfig, Outcome, Output,
    ReplicaLog, Request, Response, TopicLayers,
};
use ottla_metadata::{Bootstrap, ClusterImage, ConfigKind, ConfigResource, Record};
use ottla_node_context::{Clock, SharedImage};
use ottla_types::{BrokerEpoch, LeaderEpoch, NodeId};

use crate::scheduler::with_random;

pub(crate) const CLUSTER_ID: &str = "simulated";
const SESSION_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct ActiveController {
    core: Controller,
    clock: Clock,
    epoch: LeaderEpoch,
    /// The committed metadata.
    pub(crate) image: SharedImage,
}

impl ActiveController {
    pub(crate) fn new() -> Self {
        let seed = [(); 4].map(|()| with_random(|random| random.next_u64()));
        let mut config = ControllerConfig::new(NodeId(0), CLUSTER_ID, seed);
        config.session_timeout = SESSION_TIMEOUT;
        config.idle_interval = None;
        config.balance_interval = Some(Duration::from_secs(15));
        let core = Controller::new(config, Box::new(PermissiveConfigRules));
        let image = ClusterImage::new().into();
        let mut controller = Self { core, clock: Clock::start(), epoch: LeaderEpoch::ZERO, image };
        controller.fail_over();
        controller
    }

    /// Fails over to a new controller, which has only the metadata and no in-memory state.
    pub(crate) fn fail_over(&mut self) {
        self.core.resign();
        self.epoch = LeaderEpoch(self.epoch.0 + 1);
        let mut image = (*self.image).clone();
        // Skip one offset for the control batch that a real quorum writes at the start of an epoch.
        let next_offset = image.end().next();
        image.advance(next_offset, self.epoch);
        self.image = image.clone().into();
        let bootstrap =
            Bootstrap::new(None, &BTreeMap::new(), false).expect("the defaults are valid");
        let activation = Activation {
            epoch: self.epoch,
            image,
            next_offset,
            bootstrap,
            kraft_version: 0,
            dead: Vec::new(),
        };
        self.core.activate(self.clock.now(), activation);
        self.commit_proposals();
    }

    pub(crate) fn handle(&mut self, request: Request) -> Response {
        self.core.handle(self.clock.now(), request);
        self.commit_proposals().expect("every request gets a response")
    }

    pub(crate) fn report_logs(&mut self, broker: (NodeId, BrokerEpoch), logs: Vec<ReplicaLog>) {
        self.core.report_logs(self.clock.now(), broker, logs);
    }

    pub(crate) fn tick(&mut self) {
        if self.core.poll_timeout().is_some_and(|due| due <= self.clock.now()) {
            self.core.handle_timeout(self.clock.now());
            self.commit_proposals();
        }
    }

    fn commit_proposals(&mut self) -> Option<Response> {
        let mut last = None;
        while let Some(output) = self.core.poll_output() {
            match output {
                Output::Propose(proposal) => {
                    let decode =
                        |value| Record::decode(value).expect("the controller's records are valid");
                    let records: Vec<_> = proposal.values.into_iter().map(decode).collect();
                    let image = Arc::make_mut(&mut self.image);
                    let applied = image.apply_batch(proposal.base_offset, proposal.epoch, &records);
                    applied.expect("the controller's records apply to the metadata image");
                    self.core.mark_committed(image.end());
                }
                Output::Respond { response, .. } => last = Some(response),
            }
        }
        last
    }
}

struct PermissiveConfigRules;

impl ConfigRules for PermissiveConfigRules {
    fn validate(
        &self,
        _: &ConfigResource,
        _: &BTreeMap<String, String>,
        _: &BTreeMap<String, String>,
    ) -> Outcome {
        Ok(())
    }

    fn is_list(&self, _: ConfigKind, _: &str) -> bool {
        false
    }

    fn default_value(&self, _: ConfigKind, _: &str) -> Option<String> {
        None
    }

    fn topic_config(&self, name: &str, layers: TopicLayers<'_>) -> Option<String> {
        layers.topic.get(name).or_else(|| layers.every_broker.get(name)).cloned()
    }

    fn topic_configs(&self, _: TopicLayers<'_>) -> Vec<EffectiveConfig> {
        Vec::new()
    }
}
