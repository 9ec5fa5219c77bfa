//! The diagnosis as a table: for each fault, all findings in their order.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use ottla_client::{
    ClusterMetadata, HostPort, Node, PartitionMetadata, QuorumDescription, QuorumReplica,
    Reassignment, TopicMetadata, TopicPartition,
};
use ottla_metadata::controller::BrokerMode;
use ottla_types::{PartitionIndex, Timestamp, Uuid};

use super::observations::{BrokerObservation, Directory, Endpoint, FetchError, Listeners, Probe};
use super::*;

mod listeners_and_replication;

const NOW_MS: i64 = 60_000;

fn nodes(ids: &[u32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn replica(id: u32, caught_up_ms: i64) -> QuorumReplica {
    let mut replica = QuorumReplica::default();
    replica.id = NodeId(id);
    replica.last_fetch = Some(Timestamp(caught_up_ms));
    replica.last_caught_up = Some(Timestamp(caught_up_ms));
    replica
}

fn fetch_error(leader: u32, error: &str) -> FetchError {
    FetchError { leader, error: error.to_owned(), partitions: None }
}

fn broker(id: u32) -> BrokerObservation {
    let mut node = Node::default();
    node.id = NodeId(id);
    node.address = HostPort::new(format!("b{id}"), 9092);

    let value = |key: &str| match key {
        "auto.create.topics.enable" => "true",
        _ if key.ends_with("factor") => "3",
        _ => "2",
    };
    let configs = internal_topics::config_keys().into_iter().map(|key| (key, value(key)));
    let configs = configs.chain([("process.roles", "broker,controller")]);

    let mut broker = BrokerObservation::without_details(node, Contact::Responds);
    broker.configs = Ok(configs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect());
    broker.directories = Ok(vec![Directory {
        path: "/data".to_owned(),
        error: None,
        space: Some((1 << 39, 1 << 40)),
        is_cordoned: false,
    }]);
    broker
}

impl Observations {
    /// A healthy cluster of combined nodes without topics, whose configs ask for three replicas and two in sync.
    fn of_brokers(count: u32) -> Self {
        let mut quorum = QuorumDescription::default();
        quorum.leader = Some(NodeId(1));
        quorum.voters = (1..=count).map(|id| replica(id, NOW_MS)).collect();

        Self {
            vantage: Vantage::Client,
            listeners: Err(Gap::unknown("Kafka")),
            metadata: ClusterMetadata::default(),
            brokers: (1..=count).map(broker).collect(),
            still_fetching: BTreeSet::new(),
            lists_fenced: true,
            default_replicas_rejection: Ok(None),
            defaults: BTreeMap::new(),
            reassignments: Ok(BTreeMap::new()),
            min_isr: BTreeMap::from([("t".to_owned(), Ok(2))]),
            eligible: BTreeMap::new(),
            hidden_topics: BTreeSet::new(),
            has_share_groups: true,
            quorum: QuorumState::Led(quorum, [SystemTime::UNIX_EPOCH; 2]),
            quorum_conflict: None,
            standbys: BTreeSet::new(),
        }
    }

    /// Adds a topic with one partition, whose leader is the first replica of `isr`.
    fn add_topic(&mut self, name: &str, replicas: &[u32], isr: &[u32]) {
        let mut partition = PartitionMetadata::default();
        partition.leader = isr.first().copied().map(NodeId);
        partition.replicas = nodes(replicas);
        partition.isr = nodes(isr);

        let mut topic = TopicMetadata::default();
        name.clone_into(&mut topic.name);
        topic.internal = name.starts_with("__");
        topic.partitions.push(partition);
        self.metadata.topics.push(topic);
    }

    fn broker(&mut self, id: u32) -> &mut BrokerObservation {
        self.brokers.iter_mut().find(|it| it.node.id == NodeId(id)).unwrap()
    }

    fn lose_contact(&mut self, id: u32, contact: Contact) {
        let broker = self.broker(id);
        *broker = BrokerObservation::without_details(broker.node.clone(), contact);
    }

    fn fence(&mut self, id: u32, contact: Contact) {
        self.lose_contact(id, contact);
        self.broker(id).node.fenced = true;
    }

    fn described_quorum(&mut self) -> &mut QuorumDescription {
        let QuorumState::Led(quorum, _) = &mut self.quorum else { panic!("no leader") };
        quorum
    }

    fn set_config(&mut self, key: &str, value: &str) {
        for configs in self.brokers.iter_mut().flat_map(|it| &mut it.configs) {
            configs.insert(key.to_owned(), value.to_owned());
        }
    }

    fn restrict_user(&mut self) {
        let gap = Gap::not_permitted("an ACL");
        self.quorum = QuorumState::Unchecked(gap.clone());
        self.reassignments = Err(gap.clone());
        self.min_isr.insert("t".to_owned(), Err(gap.clone()));

        for broker in self.brokers.iter_mut().filter(|it| it.is_serving()) {
            broker.configs = Err(gap.clone());
            broker.directories = Err(gap.clone());
        }
    }

    /// Gives each broker the inter-broker listener INTERNAL on port 9093, and PLAINTEXT on port 9092. A console uses
    /// the first, and a client the second.
    fn use_two_listeners(&mut self, vantage: Vantage) {
        let is_console = vantage == Vantage::Broker;
        let mut endpoints = Vec::new();

        for broker in &mut self.brokers {
            for (name, port) in [("INTERNAL", 9093), ("PLAINTEXT", 9092)] {
                endpoints.push(Endpoint {
                    broker: broker.node.id,
                    listener: name.to_owned(),
                    address: HostPort::new(&broker.node.address.host, port),
                    probe: (is_console && name == "PLAINTEXT").then_some(Probe::Connects),
                });
            }
            broker.node.address.port = if is_console { 9093 } else { 9092 };
        }

        let current = if is_console { "INTERNAL" } else { "PLAINTEXT" }.to_owned();
        self.listeners = Ok(Listeners { current, inter_broker: "INTERNAL".to_owned(), endpoints });
        self.vantage = vantage;
    }

    fn endpoints(&mut self) -> &mut Vec<Endpoint> {
        &mut self.listeners.as_mut().unwrap().endpoints
    }

    fn advertise(&mut self, id: u32, listener: &str, address: &str, probe: Option<Probe>) {
        let mut endpoints = self.endpoints().iter_mut();
        let endpoint = endpoints.find(|it| it.broker.0 == id && it.listener == listener).unwrap();

        endpoint.address = address.parse().unwrap();
        endpoint.probe = probe;
    }

    fn fail_fetches(&mut self, followers: &[u32], leader: u32) {
        for id in followers {
            self.broker(*id).fetch_errors.push(fetch_error(leader, "refused"));
        }
    }

    fn reassign_to(&mut self, id: u32) {
        let mut moving = Reassignment::default();
        moving.partition = TopicPartition::new("t", PartitionIndex(0));
        moving.adding = nodes(&[id]);

        self.reassignments = Ok(BTreeMap::from([(moving.partition.clone(), moving)]));
    }
}

/// Checks the findings, with symptoms after a dash, then the advisories on listeners, and then the gaps.
#[track_caller]
fn check(brokers: u32, fault: impl FnOnce(&mut Observations), expected: &[&str]) {
    let mut observed = Observations::of_brokers(brokers);
    fault(&mut observed);
    let Diagnosis { findings, unchecked } = diagnose(&observed);

    let findings = findings.iter().map(|it| match it.cause {
        None => format!("{:?}: {}", it.severity, it.summary()),
        Some(_) => format!("- {}", it.summary()),
    });
    let unchecked = unchecked.iter().map(|it| format!("{:?}: {}", it.gap.reason, it.check));
    let advisories = listeners::advisories(&observed);
    let advisories = advisories.iter().map(|it| format!("Advisory: {}", it.summary()));
    assert_eq!(Vec::from_iter(findings.chain(advisories).chain(unchecked)), expected);
}

#[track_caller]
fn advice(fault: impl FnOnce(&mut Observations), problem: &str) -> String {
    let mut observed = Observations::of_brokers(3);
    fault(&mut observed);

    diagnose(&observed).findings.into_iter().find(|it| it.problem == problem).unwrap().advice
}

const UNDER_REPLICATED: &str = "- 1 partition with out-of-sync replicas: t-0";
const UNDER_MIN_ISR: &str =
    "- 1 partition with fewer in-sync replicas than min.insync.replicas: t-0";
const LAST_VOTER: &str =
    "controller 3 is down or lagging, so no more can fail without the quorum losing its majority";

#[test]
fn healthy_cluster_has_no_findings() {
    check(3, |it| it.add_topic("t", &[1, 2, 3], &[1, 2, 3]), &[]);
}

#[test]
fn fenced_broker_is_the_cause_of_what_follows() {
    for (contact, expected) in [
        (Contact::Refused, "Warning: broker 3 is down"),
        (Contact::Silent, "Warning: broker 3 is fenced and not responding"),
        (Contact::Closes, "Warning: broker 3 is fenced and closing connections"),
        (Contact::Responds, "Warning: broker 3 is running, but fenced"),
    ] {
        let fault = |it: &mut Observations| {
            it.add_topic("__consumer_offsets", &[1, 2, 3], &[1, 2]);
            it.add_topic("t", &[1, 2, 3], &[1, 2]);
            it.fence(3, contact);
            it.described_quorum().voters[2] = replica(3, 0);
        };

        let partitions = "- 2 partitions with out-of-sync replicas: t-0, __consumer_offsets-0";
        check(3, fault, &[expected, partitions, &format!("- {LAST_VOTER}")]);
    }
}

#[test]
fn cause_is_a_failure_if_writes_are_rejected() {
    let fault = |it: &mut Observations| {
        it.add_topic("t", &[1, 2, 3], &[1]);
        it.add_topic("u", &[2, 3], &[]);
        it.eligible.insert("u".to_owned(), Ok(BTreeMap::new()));
        it.fence(2, Contact::Refused);
        it.fence(3, Contact::Refused);
    };

    let expected = [
        "Failed: brokers 2, 3 are down",
        "- 1 partition without a leader: u-0",
        UNDER_MIN_ISR,
        "- consumer groups, transactions, share groups and automatic topic creation cannot be used",
        UNDER_REPLICATED,
    ];
    check(3, fault, &expected);
}

#[test]
fn min_isr_is_capped_at_the_replication_factor() {
    let fault = |it: &mut Observations| {
        it.add_topic("t", &[1], &[1]);
        it.fence(3, Contact::Refused);
    };
    check(3, fault, &["Warning: broker 3 is down"]);
}

#[test]
fn unrelated_faults_are_separate_and_failures_come_first() {
    let fault = |it: &mut Observations| {
        it.add_topic("t", &[1, 2], &[1]);
        it.fence(3, Contact::Refused);
    };

    let expected = [
        "Failed: 1 partition with fewer in-sync replicas than min.insync.replicas: t-0",
        "Warning: broker 3 is down",
        "Warning: 1 partition with out-of-sync replicas: t-0",
    ];
    check(3, fault, &expected);
}

#[test]
fn lost_quorum_is_attributed_to_stopped_brokers_only_on_combined_nodes() {
    const DOWN: &str = "Failed: brokers 2, 3 are down or unreachable (b2:9092: connection refused, b3:9092: connection \
        refused)";

    for (roles, expected) in [
        ("broker,controller", "- no active controller: no leader"),
        ("broker", "Failed: no active controller: no leader"),
    ] {
        let fault = |it: &mut Observations| {
            it.set_config("process.roles", roles);
            it.lose_contact(2, Contact::Refused);
            it.lose_contact(3, Contact::Refused);
            it.quorum = QuorumState::Leaderless("no leader".to_owned());
        };
        check(3, fault, &[DOWN, expected]);
    }
}

#[test]
fn partitions_of_an_unfenced_leader_are_named_unless_only_its_address_is_wrong() {
    let lost_quorum = |it: &mut Observations| {
        it.add_topic("led-by-1", &[1, 2, 3], &[1, 2, 3]);
        it.add_topic("led-by-2", &[2, 3, 1], &[2, 3, 1]);
        it.lose_contact(2, Contact::Refused);
        it.quorum = QuorumState::Leaderless("no leader".to_owned());
    };
    let expected = [
        "Failed: broker 2 is down or unreachable (b2:9092: connection refused)",
        "- no active controller: no leader",
        "- 1 partition whose leader does not respond: led-by-2-0",
    ];
    check(3, lost_quorum, &expected);
    assert!(advice(lost_quorum, "no_controller").contains("consumers see no new records"));

    let wrong_address = |it: &mut Observations| {
        it.add_topic("led-by-2", &[2, 3, 1], &[2, 3, 1]);
        it.lose_contact(2, Contact::Refused);
        it.still_fetching.insert(NodeId(2));
    };
    let expected =
        "Failed: broker 2 is not reachable at the advertised address (b2:9092: connection refused)";
    check(3, wrong_address, &[expected]);

    let also_stopped = |it: &mut Observations| {
        wrong_address(it);
        it.add_topic("led-by-3", &[3, 1, 2], &[3, 1, 2]);
        it.lose_contact(3, Contact::Refused);
    };
    let stopped = "Failed: broker 3 is down or unreachable (b3:9092: connection refused)";
    let leaders = "- 1 partition whose leader does not respond: led-by-3-0";
    check(3, also_stopped, &[stopped, leaders, expected]);
}

#[test]
fn wrong_advertised_addresses_are_named() {
    let everywhere =
        |it: &mut Observations| (1..=3).for_each(|id| it.lose_contact(id, Contact::Silent));
    let expected = [
        "Failed: brokers 1, 2, 3 are not reachable at the advertised address (b1:9092: timed out, b2:9092: timed out, \
         b3:9092: timed out)",
        "NotReady: internal topics",
        "NotReady: log directories",
    ];
    check(3, everywhere, &expected);

    let running = |it: &mut Observations| {
        it.lose_contact(2, Contact::Silent);
        it.still_fetching.insert(NodeId(2));
    };
    check(
        3,
        running,
        &["Failed: broker 2 is not reachable at the advertised address (b2:9092: timed out)"],
    );

    check(3, |it| it.lose_contact(2, Contact::Wildcard), &["Failed: broker 2 advertises b2:9092"]);
    check(
        3,
        |it| it.lose_contact(2, Contact::OtherCluster("x".to_owned())),
        &[
            "Failed: broker 2 advertises b2:9092, but from this machine that address reaches a broker of cluster x",
        ],
    );
}

#[test]
fn address_of_another_broker_is_a_failure() {
    let shared = |it: &mut Observations| {
        it.broker(2).node.address = HostPort::new("b1", 9092);
        it.lose_contact(2, Contact::OtherBroker);
    };
    check(3, shared, &["Failed: brokers 1, 2 advertise the same address, b1:9092"]);

    check(
        3,
        |it| it.lose_contact(2, Contact::OtherBroker),
        &[
            "Failed: broker 2 advertises b2:9092, but from this machine that address reaches another broker",
        ],
    );
}

#[test]
fn new_topics_need_enough_brokers_that_take_replicas() {
    let cordoned = |it: &mut Observations| {
        it.set_config("auto.create.topics.enable", "false");
        it.add_topic("__consumer_offsets", &[1, 2, 3], &[1, 2, 3]);
        it.has_share_groups = false;
        it.broker(3).directories.as_mut().unwrap()[0].is_cordoned = true;
    };
    let expected = "Failed: transactions will not work: a topic cannot be created with 3 replicas on 2 brokers, \
        because broker 3 is drained or cordoned";
    check(3, cordoned, &[expected]);

    let drained = |it: &mut Observations| {
        cordoned(it);
        it.broker(3).directories.as_mut().unwrap()[0].is_cordoned = false;
        it.defaults.insert(BrokerMode::Draining.config_key().to_owned(), Some("3".to_owned()));
    };
    check(3, drained, &[expected]);

    let stopped_kafka_3 = |it: &mut Observations| {
        it.lists_fenced = false;
        it.add_topic("t", &[1, 2, 3], &[1, 2]);
    };
    check(2, stopped_kafka_3, &["Warning: broker 3 is down or unregistered", UNDER_REPLICATED]);

    let unregistered = |it: &mut Observations| {
        it.set_config("auto.create.topics.enable", "false");
        it.add_topic("__consumer_offsets", &[1, 2, 3], &[1, 2]);
        it.has_share_groups = false;
    };
    let expected = [
        "Failed: broker 3 is down or unregistered",
        "- transactions will not work: a topic cannot be created with 3 replicas on 2 brokers",
        "- 1 partition with out-of-sync replicas: __consumer_offsets-0",
    ];
    check(2, unregistered, &expected);

    let controller_default =
        |it: &mut Observations| it.default_replicas_rejection = Ok(Some("too few".to_owned()));
    check(3, controller_default, &["Failed: automatic topic creation will not work: too few"]);

    let also_share_groups = |it: &mut Observations| {
        controller_default(it);
        it.set_config("share.coordinator.state.topic.replication.factor", "4");
    };
    let expected = [
        "Failed: share groups will not work: a topic cannot be created with 4 replicas on 3 brokers",
        "Failed: automatic topic creation will not work: too few",
    ];
    check(3, also_share_groups, &expected);
}

#[test]
fn unknown_min_isr_is_not_taken_for_enough_replicas() {
    let mut observed = Observations::of_brokers(3);
    observed.add_topic("t", &[1, 2, 3], &[1, 2]);
    assert!(!diagnose(&observed).may_reject_writes());

    observed.restrict_user();
    assert!(diagnose(&observed).may_reject_writes());
}

#[test]
fn disk_faults_are_the_cause_of_lost_replicas() {
    let faults: [(fn(&mut BrokerObservation), _); 5] = [
        (
            |it| {
                it.directories.as_mut().unwrap()[0].error = Some("ERROR".to_owned());
                it.storage_problems = vec!["hung log directories: 1".to_owned()];
            },
            "Failed: broker 3 has a hung log directory, /data",
        ),
        (
            |it| it.directories.as_mut().unwrap()[0].error = Some("ERROR".to_owned()),
            "Failed: broker 3 has an offline log directory, /data: ERROR",
        ),
        (
            |it| it.directories.as_mut().unwrap()[0].space = Some((0, 1 << 40)),
            "Failed: broker 3 has a full log directory, /data: 0 B free",
        ),
        (
            |it| it.storage_problems = vec!["hung log directories: 1".to_owned()],
            "Failed: broker 3 reports: 1 hung log directory (log.dirs: /data)",
        ),
        (
            |it| {
                it.storage_problems = vec!["full: no".to_owned(), "offline replicas: 2".to_owned()]
            },
            "Failed: broker 3 reports: full: no; 2 offline replicas (log.dirs: /data)",
        ),
    ];

    for (break_disk, expected) in faults {
        let fault = |it: &mut Observations| {
            it.add_topic("t", &[1, 2, 3], &[1, 2]);
            break_disk(it.broker(3));
        };
        check(3, fault, &[expected, UNDER_REPLICATED]);
    }

    let offline_replicas = |it: &mut Observations| {
        it.broker(3).storage_problems = vec!["offline replicas: 2".to_owned()]
    };
    let advice = advice(offline_replicas, "storage_problem");
    assert!(advice.contains("A failed or missing directory needs a repair and a restart"));
}

#[test]
fn failing_fetches_are_a_cause_unless_the_leader_is_down() {
    let wrong_password = |it: &mut Observations| {
        it.add_topic("t", &[1, 2, 3], &[1, 2]);
        it.broker(3).fetch_errors = vec![fetch_error(1, "wrong password")];
    };
    check(
        3,
        wrong_password,
        &["Warning: broker 3 cannot fetch from broker 1: wrong password", UNDER_REPLICATED],
    );

    let leader_down = |it: &mut Observations| {
        it.broker(3).fetch_errors = vec![fetch_error(1, "refused")];
        it.fence(1, Contact::Refused);
    };
    check(3, leader_down, &["Warning: broker 1 is down"]);
}

#[test]
fn certificate_and_missing_controller_role_are_named() {
    let wrong_name =
        |it: &mut Observations| it.lose_contact(3, Contact::Insecure("wrong name".to_owned()));
    check(3, wrong_name, &["Failed: the TLS handshake with broker 3 at b3:9092 fails: wrong name"]);

    let only_broker = |it: &mut Observations| {
        it.described_quorum().voters[2] = replica(3, 0);
        it.broker(3)
            .configs
            .as_mut()
            .unwrap()
            .insert("process.roles".to_owned(), "broker".to_owned());
    };
    let expected = format!("Warning: {LAST_VOTER}")
        .replace("down or lagging", "running without the controller role");
    check(3, only_broker, &[&expected]);
}

#[test]
fn leftover_throttle_is_named_for_out_of_sync_replicas() {
    for (rate, is_named) in [("1000", true), ("9223372036854775807", false)] {
        let throttled = |it: &mut Observations| {
            it.add_topic("t", &[1, 2, 3], &[1, 2]);
            it.set_config("leader.replication.throttled.rate", rate);
        };
        assert_eq!(advice(throttled, "under_replicated").contains("throttle none"), is_named);
    }
}

#[test]
fn timeout_of_the_log_directories_is_a_finding() {
    let timed_out = |it: &mut Observations| {
        it.broker(3).directories = Err(Gap::unknown("timed out"));
        it.broker(3).have_directories_timed_out = true;
    };

    let warning = "Warning: broker 3 does not describe its log directories in time";
    check(3, timed_out, &[warning, "Unknown: log directories"]);

    let mut observed = Observations::of_brokers(3);
    timed_out(&mut observed);
    assert!(diagnose(&observed).may_reject_writes());
}

#[test]
fn disk_that_still_takes_writes_is_a_warning() {
    check(
        3,
        |it| it.broker(3).directories.as_mut().unwrap()[0].space = Some((8 << 20, 1 << 40)),
        &["Warning: broker 3 has an almost full log directory, /data: 8.0 MiB free"],
    );
}

#[test]
fn features_whose_topics_cannot_be_created_are_named() {
    let too_few = |features: &str| {
        format!(
            "Failed: {features} will not work: a topic cannot be created with 3 replicas on 1 broker"
        )
    };

    let only_offsets_lowered = |it: &mut Observations| {
        it.set_config("offsets.topic.replication.factor", "1");
        it.set_config("default.replication.factor", "1");
    };
    check(1, only_offsets_lowered, &[&too_few("transactions and share groups")]);

    let topics_exist = |it: &mut Observations| {
        it.add_topic("__consumer_offsets", &[1], &[1]);
        it.hidden_topics.insert("__transaction_state".to_owned());
        it.has_share_groups = false;
    };
    check(
        1,
        topics_exist,
        &[&too_few("automatic topic creation"), "NotPermitted: internal topics"],
    );

    let no_auto_creation =
        |it: &mut Observations| it.set_config("auto.create.topics.enable", "false");
    check(1, no_auto_creation, &[&too_few("consumer groups, transactions and share groups")]);
}

#[test]
fn missing_permissions_are_gaps_and_not_findings() {
    let fault = |it: &mut Observations| {
        it.add_topic("t", &[1, 2, 3], &[1]);
        it.fence(3, Contact::Refused);
        it.restrict_user();
    };

    let expected = [
        "Warning: broker 3 is down",
        UNDER_REPLICATED,
        "NotPermitted: partitions",
        "NotPermitted: internal topics",
        "NotPermitted: metadata quorum",
        "NotPermitted: reassignments",
        "NotPermitted: replication",
        "NotPermitted: log directories",
    ];
    check(3, fault, &expected);
}

#[test]
fn only_stuck_reassignments_are_reported() {
    let progressing = |it: &mut Observations| {
        it.add_topic("t", &[1, 3, 2], &[1, 2]);
        it.reassign_to(3);
    };
    check(3, progressing, &[]);

    let stuck = |it: &mut Observations| {
        progressing(it);
        it.fence(3, Contact::Refused);
    };
    check(
        3,
        stuck,
        &[
            "Warning: broker 3 is down",
            "- 1 partition being reassigned to a broker that is down: t-0",
        ],
    );
}

#[test]
fn only_current_entries_of_the_quorum_count_as_lagging() {
    let observers = |entries: Vec<QuorumReplica>| {
        |it: &mut Observations| {
            it.described_quorum().voters.truncate(3);
            it.described_quorum().observers = entries;
        }
    };

    // Broker 4 has a new directory id, and broker 5 was unregistered.
    check(4, observers(vec![replica(4, 0), replica(4, NOW_MS), replica(5, 0)]), &[]);
    check(
        4,
        observers(vec![replica(4, 0)]),
        &["Warning: broker 4 is lagging behind the metadata log"],
    );
    check(
        3,
        |it| it.described_quorum().voters[2] = replica(3, 0),
        &[&format!("Warning: {LAST_VOTER}")],
    );
}

#[test]
fn voter_that_fetches_with_another_directory_was_reformatted() {
    let in_directory = |mut replica: QuorumReplica, directory| {
        replica.directory = Uuid::from_parts(1, directory);
        replica
    };
    let observing = |observer: QuorumReplica| {
        move |it: &mut Observations| {
            it.described_quorum().voters[2] = in_directory(replica(3, 0), 1);
            it.described_quorum().observers = vec![observer];
        }
    };

    let down = format!("Warning: {LAST_VOTER}");
    let reformatted = down.replace("down or lagging", "reformatted and cannot vote");

    check(3, observing(in_directory(replica(3, NOW_MS), 2)), &[&reformatted]);
    check(3, observing(in_directory(replica(3, 0), 2)), &[&down]);
    check(3, observing(replica(3, NOW_MS)), &[&down]);
}

#[test]
fn unlisted_broker_with_replicas_is_reported() {
    let expected = ["Warning: broker 4 is down or unregistered", UNDER_REPLICATED];
    check(3, |it| it.add_topic("t", &[1, 2, 4], &[1, 2]), &expected);

    let other_listener = |it: &mut Observations| {
        it.add_topic("t", &[1, 2, 4], &[1, 2]);
        it.still_fetching.insert(NodeId(4));
    };
    let expected =
        ["Warning: broker 4 is running, but not listed on this listener", UNDER_REPLICATED];
    check(3, other_listener, &expected);
}

#[test]
fn unclean_election_is_advised_only_without_an_eligible_replica() {
    let seen = |ids| Some(Ok(BTreeMap::from([(PartitionIndex(0), nodes(ids))])));
    let unknown = "start all brokers that host their replicas (brokers 2, 3)";

    for (eligible, isr, expected) in [
        (seen(&[]), &[][..], "--unclean"),
        (Some(Ok(BTreeMap::new())), &[], "--unclean"),
        (seen(&[3]), &[], "Start broker 3 to bring an eligible leader replica back online."),
        (Some(Err(Gap::unknown("timed out"))), &[2], "Start broker 2 to bring"),
        (Some(Err(Gap::unknown("timed out"))), &[], unknown),
        (None, &[], unknown),
    ] {
        let mut observed = Observations::of_brokers(5);
        observed.add_topic("t", &[2, 3], isr);
        observed.metadata.topics[0].partitions[0].leader = None;
        observed.eligible.extend(eligible.map(|it| ("t".to_owned(), it)));
        observed.fence(2, Contact::Refused);
        observed.fence(3, Contact::Refused);

        let diagnosis = diagnose(&observed);
        let advice = &diagnosis.findings[1].advice;

        assert!(advice.contains(expected), "{advice}");
        assert_eq!(advice.contains("--unclean"), expected == "--unclean", "{advice}");
        assert_eq!(diagnosis.has_passed(check::ELIGIBLE_REPLICAS), expected != unknown);
        assert!(diagnosis.unchecked.iter().all(|it| it.check != check::PARTITIONS));
    }
}

#[test]
fn offline_schemas_topic_has_its_own_procedure() {
    let offline = |it: &mut Observations| {
        it.add_topic("_schemas", &[2, 3], &[]);
        it.eligible.insert("_schemas".to_owned(), Ok(BTreeMap::new()));
    };

    let advice = advice(offline, "offline_partitions");
    assert!(advice.contains("Lost replicas") && !advice.contains("--unclean"), "{advice}");
}

#[test]
fn capped_min_isr_is_checked_or_has_a_gap_in_every_state_of_the_quorum() {
    let faults: [(fn(&mut Observations), _); 4] = [
        (|_| (), None),
        (|it| it.quorum = QuorumState::Unchecked(Gap::not_permitted("an ACL")), None),
        (|it| it.quorum = QuorumState::Leaderless(String::new()), Some(GapKind::NotReady)),
        (Observations::restrict_user, Some(GapKind::NotPermitted)),
    ];

    for (fault, expected) in faults {
        let mut observed = Observations::of_brokers(3);
        fault(&mut observed);
        assert_eq!(capped_min_isr::find_obstacle(&observed).map(|it| it.reason), expected);
    }
}

#[test]
fn advice_for_a_stopped_broker_depends_on_its_replicas_and_mode() {
    for (stopped, replicas, draining, expected) in [
        (&[3][..], &[1, 3][..], "", "ottla broker drain"),
        (&[3], &[1, 3], "2", "add a broker"),
        (&[3], &[1, 2, 3], "", "add a broker"),
        (&[3], &[1, 2], "", "no longer needed"),
        (&[3], &[1, 2], "3", "drained and stopped"),
        (&[2, 3], &[1, 2], "3", "For broker 3: The broker is drained"),
    ] {
        let fault = |it: &mut Observations| {
            it.add_topic("t", replicas, &[1]);
            it.defaults
                .insert(BrokerMode::Draining.config_key().to_owned(), Some(draining.to_owned()));
            stopped.iter().for_each(|id| it.fence(*id, Contact::Refused));
        };

        let advice = advice(fault, "fenced_brokers");
        assert!(advice.contains(expected), "{advice}");
    }
}
