//! Drives a controller with a script: each line is a request, and the transcript shows its results below it.
//!
//! Everything is committed immediately unless the script holds commits back. After every line, the image replayed from
//! the log's bytes must equal the controller's image.

#![allow(clippy::unwrap_used, reason = "an unparsable script fails the test")]

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use ottla_metadata::controller::*;
use ottla_metadata::features::supported_features;
use ottla_metadata::*;
use ottla_types::*;

mod parse;
mod render;
mod security;

pub(crate) struct TestConfigRules;

impl ConfigRules for TestConfigRules {
    fn validate(
        &self,
        _: &ConfigResource,
        configs: &BTreeMap<String, String>,
        _: &BTreeMap<String, String>,
    ) -> Outcome {
        match configs.get("retention.ms").map(|text| text.parse::<i64>()) {
            Some(Err(_)) => {
                let text = "Invalid value for configuration retention.ms";
                Err(ApiError::new(ErrorCode::InvalidConfig, text))
            }
            _ => Ok(()),
        }
    }

    fn is_list(&self, _: ConfigKind, name: &str) -> bool {
        name == "cleanup.policy"
    }

    fn default_value(&self, _: ConfigKind, name: &str) -> Option<String> {
        (name == "cleanup.policy").then(|| "delete".to_owned())
    }

    fn topic_config(&self, name: &str, layers: TopicLayers<'_>) -> Option<String> {
        let set = [layers.topic, layers.broker, layers.every_broker];
        let set = set.into_iter().find_map(|layer| layer.get(name).cloned());
        set.or_else(|| (name == "min.insync.replicas").then(|| "1".to_owned()))
    }

    fn topic_configs(&self, layers: TopicLayers<'_>) -> Vec<EffectiveConfig> {
        let configs = layers.topic.iter().map(|(name, value)| EffectiveConfig {
            name: name.clone(),
            value: Some(value.clone()),
            source: ConfigSource::Topic,
            sensitive: false,
        });
        configs.collect()
    }
}

/// Creates a controller. If `balance_interval` is set, sessions last a day, so that no broker is fenced.
fn controller(balance_interval: Option<Duration>, tokens: Option<TokenRules>) -> Controller {
    let mut config = ControllerConfig::new(NodeId(1), "c", [1, 2, 3, 4]);
    config.default_partitions = 2;
    config.idle_interval = None;
    config.balance_interval = balance_interval;
    config.tokens = tokens;
    if balance_interval.is_some() {
        config.session_timeout = Duration::from_secs(24 * 3_600);
    }
    Controller::new(config, Box::new(TestConfigRules))
}

pub(crate) struct ScriptRunner {
    pub(crate) controller: Controller,
    /// The image of committed records, as readers of the log see it.
    pub(crate) committed: ClusterImage,
    pub(crate) log: Vec<Record>,
    now: MonoTime,
    hold_commits: bool,
    /// How many partitions the client may still create and delete.
    allowance: Allowance,
    bootstrap: Bootstrap,
    pub(crate) transcript: String,
}

impl ScriptRunner {
    /// Creates a runner whose controller, node 1 of cluster `c`, is not active yet.
    pub(crate) fn new(levels: &BTreeMap<String, i16>) -> Self {
        Self {
            controller: controller(None, None),
            committed: ClusterImage::new(),
            log: Vec::new(),
            now: MonoTime::from_millis(1_000),
            hold_commits: false,
            allowance: Allowance::default(),
            bootstrap: Bootstrap::new(None, levels, false).unwrap(),
            transcript: String::new(),
        }
    }

    /// Activates the controller in this epoch. A no-op record stands in for the quorum's LeaderChange record.
    pub(crate) fn activate(&mut self, epoch: u32, dead: Vec<NodeId>) {
        self.log.push(Record::new(generated::NoOpRecord {}));
        let end = Offset(self.log.len() as u64);
        self.committed.advance(end, LeaderEpoch(epoch));
        let activation = Activation {
            epoch: LeaderEpoch(epoch),
            image: self.committed.clone(),
            next_offset: end,
            bootstrap: self.bootstrap.clone(),
            kraft_version: 0,
            dead,
        };
        self.controller.activate(self.now, activation);
    }

    /// Handles the controller's outputs and appends them to the transcript.
    pub(crate) fn drain(&mut self) {
        while let Some(output) = self.controller.poll_output() {
            match output {
                Output::Propose(proposal) => self.append(proposal),
                Output::Respond { response, .. } => {
                    let text = render::response(&response, &self.committed);
                    writeln!(self.transcript, "  -> {text}").unwrap();
                }
            }
        }
        if !self.hold_commits && self.controller.is_active() {
            assert_eq!(Some(&self.committed), self.controller.image(), "{}", self.transcript);
        }
    }

    fn append(&mut self, proposal: Proposal) {
        assert_eq!(proposal.base_offset, Offset(self.log.len() as u64));
        let records: Vec<Record> =
            proposal.values.iter().map(|value| Record::decode(value.clone()).unwrap()).collect();
        for (offset, record) in (self.log.len()..).zip(&records) {
            writeln!(self.transcript, "  {offset} {}", render::record(record, &self.committed))
                .unwrap();
        }
        self.log.extend(records.iter().cloned());
        let before = self.committed.elections();
        self.committed.apply_batch(proposal.base_offset, proposal.epoch, &records).unwrap();
        let Elections { unclean, eligible } = self.committed.elections();
        if before != self.committed.elections() {
            let text = &mut self.transcript;
            writeln!(text, "  leaders so far: {unclean} unclean, {eligible} eligible").unwrap();
        }
        if !self.hold_commits {
            self.controller.mark_committed(Offset(self.log.len() as u64));
        }
    }

    /// The wall-clock time, which in scripts equals the monotonic time.
    fn wall_time(&self) -> WallTime {
        WallTime::from_millis(self.now.as_millis().try_into().unwrap())
    }

    /// Passes a line to the controller: a request, or `at <ms>` to advance the clock and run its timers.
    pub(crate) fn send(&mut self, line: &str) {
        if let Some(time) = line.strip_prefix("at ") {
            // Time never moves backwards, even if the script specifies an earlier time.
            self.now = self.now.max(MonoTime::from_millis(time.parse().unwrap()));
            self.controller.set_wall_time(self.wall_time());
            self.controller.handle_timeout(self.now);
        } else {
            let request = parse::parse_request(line, &self.committed);
            self.controller.set_wall_time(self.wall_time());
            self.controller.handle_with_quota(self.now, request, &mut self.allowance);
            if self.allowance.left.is_finite() {
                let Allowance { left, taken, refused: rejected, .. } = self.allowance;
                let left = left - taken as f64;
                writeln!(self.transcript, "  left: {left}, refused: {rejected}").unwrap();
            }
        }
    }

    pub(crate) fn run_line(&mut self, line: &str) {
        writeln!(self.transcript, "{line}").unwrap();
        let mut words = line.split_whitespace();
        match words.next().unwrap_or_default() {
            "activate" => {
                let epoch = words.next().unwrap().parse().unwrap();
                self.activate(epoch, words.map(|id| NodeId(id.parse().unwrap())).collect());
            }
            "balance" => {
                let interval = Duration::from_millis(words.next().unwrap().parse().unwrap());
                self.controller = controller(Some(interval), None);
            }
            "tokens" => self.controller = controller(None, Some(security::token_rules())),
            "resign" => {
                self.controller.resign();
            }
            "voters" => {
                let voters = words.map(|id| NodeId(id.parse().unwrap())).collect();
                self.controller.set_static_voters(voters);
            }
            "log" => {
                let (broker, log) = parse::parse_log_report(line, &self.committed);
                self.controller.report_logs(self.now, broker, vec![log]);
            }
            "hold" => self.hold_commits = true,
            "allow" => {
                let left = words.next().unwrap().parse().unwrap();
                let strict = words.next() == Some("strict");
                self.allowance = Allowance { left, taken: 0, strict, refused: false };
            }
            "commit" => {
                self.hold_commits = false;
                self.controller.mark_committed(Offset(self.log.len() as u64));
            }
            _ => self.send(line),
        }
        self.drain();
    }
}

pub(crate) fn all_feature_ranges() -> BTreeMap<String, features::VersionRange> {
    supported_features()
}

/// The directory id for a number in a script: the broker id followed by one digit, such as 21 for broker 2.
pub(crate) fn directory_id(number: u64) -> DirectoryId {
    DirectoryId(Uuid::from_parts(0xd1, number))
}
