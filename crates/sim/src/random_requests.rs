//! Brokers and admin clients that send random requests to a simulated controller.
//!
//! They read the leader's image, so most requests are valid. Some are stale or invalid, and must be rejected without
//! any effect.

use std::collections::BTreeMap;

use ottla_metadata::controller::*;
use ottla_metadata::features::supported_features;
use ottla_metadata::{
    BrokerRegistration, ClusterImage, ConfigKind, ConfigResource, Endpoint, LeaderRecovery,
    PartitionState, SecurityProtocol, TopicImage,
};
use ottla_quorum::Now;
use ottla_testkit::Random;
use ottla_types::{BrokerEpoch, DirectoryId, ErrorCode, IncarnationId, NodeId, TopicId, Uuid};

use crate::controller_machine::CLUSTER_ID;
use crate::event::DestructiveRequest;

/// The topic config that clients set to ever larger values, so that a lost update can be detected.
pub(crate) const TRACKED_CONFIG: &str = "retention.ms";

const BROKERS: u64 = 4;
const TOPICS: u64 = 5;

/// A request and the context needed to check its response.
pub(crate) struct ClientRequest {
    pub(crate) request: Request,
    pub(crate) check: ResponseCheck,
    pub(crate) destructive_requests: Vec<DestructiveRequest>,
}

/// The check to apply to a response.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ResponseCheck {
    Register(NodeId),
    Topics,
    Config { topic: TopicId, value: u64 },
    ProducerIds,
    Unchecked,
}

fn unchecked_request(request: Request) -> ClientRequest {
    ClientRequest { request, check: ResponseCheck::Unchecked, destructive_requests: Vec::new() }
}

/// Generates a random request; returns `None` if the chosen request type does not apply to the current image.
pub(crate) fn random_request(
    random: &mut Random,
    now: Now,
    image: &ClusterImage,
) -> Option<ClientRequest> {
    Some(match random.below(40) {
        0..=3 => register_broker(random),
        4..=15 => heartbeat(random, image)?,
        16..=19 => create_topic(random),
        20 => delete_topic(random, image)?,
        21 => create_partitions(random, image)?,
        22..=27 => alter_partition(random, image)?,
        28 | 29 => elect_leaders(random, image)?,
        30..=33 => alter_config(random, now, image)?,
        34 | 35 => allocate_producer_ids(random, image)?,
        36 => assign_replicas_to_dirs(random, image)?,
        37 => toggle_elr(random),
        38 if random.once_in(4) => unregister_broker(random, image)?,
        39 => reassign_partitions(random, image)?,
        _ => alter_quota(random),
    })
}

fn random_broker(random: &mut Random) -> NodeId {
    NodeId(u32::try_from(random.below(BROKERS)).expect("broker ids are small") + 1)
}

fn random_registration(random: &mut Random, image: &ClusterImage) -> Option<(NodeId, BrokerEpoch)> {
    let node = random_broker(random);
    let registration: &BrokerRegistration = image.broker(node)?;
    // Occasionally use a stale broker epoch.
    let epoch_lag = if random.once_in(20) { 1 } else { 0 };
    Some((node, BrokerEpoch(registration.epoch.0.saturating_sub(epoch_lag))))
}

fn random_topic<'a>(random: &mut Random, image: &'a ClusterImage) -> Option<&'a TopicImage> {
    let topics: Vec<&TopicImage> = image.topics().values().map(AsRef::as_ref).collect();
    (!topics.is_empty()).then(|| *random.choose(&topics))
}

fn directory_id(node: NodeId, number: u64) -> DirectoryId {
    DirectoryId(Uuid::from_parts(u64::from(node.0) + 100, number + 1))
}

fn register_broker(random: &mut Random) -> ClientRequest {
    let node = random_broker(random);
    let port = 9092 + u16::try_from(node.0).expect("broker ids are small");
    let endpoint = Endpoint {
        name: "PLAINTEXT".to_owned(),
        host: "localhost".to_owned(),
        port,
        protocol: SecurityProtocol::Plaintext,
    };
    let clean = random.once_in(2);
    let request = Request::RegisterBroker(RegisterBroker {
        node,
        cluster_id: if random.once_in(30) { "other" } else { CLUSTER_ID }.to_owned(),
        incarnation: IncarnationId(Uuid::from_parts(u64::from(node.0), random.below(3) + 1)),
        listeners: vec![endpoint],
        features: supported_features(),
        rack: None,
        migrating_zk: false,
        log_dirs: vec![directory_id(node, 0), directory_id(node, 1)],
        previous_epoch: clean.then(|| BrokerEpoch(random.below(200))),
        knows_clean_shutdown: true,
    });
    ClientRequest {
        request,
        check: ResponseCheck::Register(node),
        destructive_requests: Vec::new(),
    }
}

fn heartbeat(random: &mut Random, image: &ClusterImage) -> Option<ClientRequest> {
    let (node, epoch) = random_registration(random, image)?;
    Some(unchecked_request(Request::Heartbeat(Heartbeat {
        node,
        epoch,
        metadata_offset: Some(image.end()),
        want_fence: random.once_in(15),
        want_shut_down: random.once_in(25),
        offline_dirs: if random.once_in(30) { vec![directory_id(node, 1)] } else { Vec::new() },
        cordoned_dirs: None,
    })))
}

fn create_topic(random: &mut Random) -> ClientRequest {
    let name = format!("t{}", random.below(TOPICS));
    let topic = NewTopic {
        name,
        partitions: i32::try_from(1 + random.below(3)).expect("the partition count is small"),
        replication_factor: i16::try_from(1 + random.below(3))
            .expect("the replication factor is small"),
        ..NewTopic::default()
    };
    let validate_only = random.once_in(10);
    let check = if validate_only { ResponseCheck::Unchecked } else { ResponseCheck::Topics };
    let request = Request::CreateTopics(CreateTopics { topics: vec![topic], validate_only });
    ClientRequest { request, check, destructive_requests: Vec::new() }
}

fn delete_topic(random: &mut Random, image: &ClusterImage) -> Option<ClientRequest> {
    let topic = random_topic(random, image)?;
    let selector = TopicSelector { name: None, id: topic.id };
    Some(ClientRequest {
        request: Request::DeleteTopics(vec![selector]),
        check: ResponseCheck::Topics,
        destructive_requests: vec![DestructiveRequest::DeleteTopic(topic.id.0)],
    })
}

fn create_partitions(random: &mut Random, image: &ClusterImage) -> Option<ClientRequest> {
    let topic = random_topic(random, image)?;
    let new_partitions = MorePartitions {
        name: topic.name.to_string(),
        count: i32::try_from(1 + random.below(6)).expect("the partition count is small"),
        assignments: None,
    };
    let request =
        CreatePartitions { topics: vec![new_partitions], validate_only: random.once_in(10) };
    Some(unchecked_request(Request::CreatePartitions(request)))
}

fn alter_partition(random: &mut Random, image: &ClusterImage) -> Option<ClientRequest> {
    let topic = random_topic(random, image)?;
    let partitions: Vec<_> = topic.partitions.iter().collect();
    let (partition, state) = *random.choose(&partitions);
    let state: &PartitionState = state;
    let leader = state.leader?;
    let epoch = image.broker(leader)?.epoch;
    let isr_members = state.replicas.iter().filter(|id| **id == leader || random.once_in(2));
    let isr = isr_members
        .map(|id| {
            let broker_epoch = image.broker(*id).map(|broker| broker.epoch);
            (id.to_wire(), broker_epoch)
        })
        .collect();
    let epoch_lag = i32::from(random.once_in(15));
    let change = IsrChange {
        partition: partition.to_wire(),
        leader_epoch: state.leader_epoch.to_wire(),
        partition_epoch: state.partition_epoch.to_wire() - epoch_lag,
        isr,
        recovery: LeaderRecovery::Recovered,
    };
    let partitions = vec![(topic.id, change)];
    Some(unchecked_request(Request::AlterPartition(AlterPartition {
        broker: leader,
        epoch,
        partitions,
    })))
}

fn elect_leaders(random: &mut Random, image: &ClusterImage) -> Option<ClientRequest> {
    let topic = random_topic(random, image)?;
    let all = topic.partitions.keys().map(|partition| partition.to_wire()).collect();
    let partitions = (!random.once_in(3)).then(|| vec![(topic.name.to_string(), all)]);
    let kind = i8::from(random.once_in(3));
    Some(unchecked_request(Request::ElectLeaders(ElectLeaders { kind, partitions })))
}

/// Reassigns partitions to random brokers, or cancels their reassignments.
fn reassign_partitions(random: &mut Random, image: &ClusterImage) -> Option<ClientRequest> {
    let topic = random_topic(random, image)?;
    let targets = topic.partitions.keys().map(|partition| {
        let mut brokers: Vec<i32> = (1..=BROKERS).filter_map(|id| id.try_into().ok()).collect();
        random.shuffle(&mut brokers);
        brokers.truncate(
            usize::try_from(1 + random.below(3)).expect("the replication factor is small"),
        );
        (partition.to_wire(), (!random.once_in(3)).then_some(brokers))
    });
    let topics = vec![(topic.name.to_string(), targets.collect())];
    let factor_may_change = !random.once_in(5);
    let request = AlterReassignments { topics, factor_may_change };
    Some(unchecked_request(Request::AlterReassignments(request)))
}

fn alter_config(random: &mut Random, now: Now, image: &ClusterImage) -> Option<ClientRequest> {
    let topic = random_topic(random, image)?;
    let resource = ConfigResource::topic(topic.name.as_str());
    let alter = |name: &str, op: ConfigOp, check| ClientRequest {
        request: Request::AlterConfigs(AlterConfigs {
            resources: vec![(resource.clone(), vec![(name.to_owned(), op)])],
            validate_only: false,
            forwarded: true,
        }),
        check,
        destructive_requests: Vec::new(),
    };
    Some(match random.below(6) {
        0 => {
            let min = (1 + random.below(3)).to_string();
            alter("min.insync.replicas", ConfigOp::Set(Some(min)), ResponseCheck::Unchecked)
        }
        1 => {
            let enabled = random.once_in(2).to_string();
            alter(
                "unclean.leader.election.enable",
                ConfigOp::Set(Some(enabled)),
                ResponseCheck::Unchecked,
            )
        }
        2 => alter(
            "cleanup.policy",
            ConfigOp::Append(Some("compact".to_owned())),
            ResponseCheck::Unchecked,
        ),
        3 => {
            alter(TRACKED_CONFIG, ConfigOp::Set(Some("soon".to_owned())), ResponseCheck::Unchecked)
        }
        _ => {
            // Later requests have larger values.
            let value = now.mono.as_nanos();
            let check = ResponseCheck::Config { topic: topic.id, value };
            alter(TRACKED_CONFIG, ConfigOp::Set(Some(value.to_string())), check)
        }
    })
}

fn allocate_producer_ids(random: &mut Random, image: &ClusterImage) -> Option<ClientRequest> {
    let (broker, epoch) = random_registration(random, image)?;
    let request = Request::AllocateProducerIds { broker, epoch };
    Some(ClientRequest {
        request,
        check: ResponseCheck::ProducerIds,
        destructive_requests: Vec::new(),
    })
}

fn assign_replicas_to_dirs(random: &mut Random, image: &ClusterImage) -> Option<ClientRequest> {
    let (broker, epoch) = random_registration(random, image)?;
    let topic = random_topic(random, image)?;
    let replicas = topic
        .partitions
        .keys()
        .map(|partition| (directory_id(broker, random.below(2)), topic.id, *partition))
        .collect();
    Some(unchecked_request(Request::AssignReplicasToDirs(AssignReplicasToDirs {
        broker,
        epoch,
        replicas,
    })))
}

fn toggle_elr(random: &mut Random) -> ClientRequest {
    let name = "eligible.leader.replicas.version".to_owned();
    let (level, kind) = if random.once_in(2) { (1, 1) } else { (0, 2) };
    let updates = vec![(name, level, kind)];
    unchecked_request(Request::UpdateFeatures(UpdateFeatures {
        updates,
        validate_only: random.once_in(10),
    }))
}

fn unregister_broker(random: &mut Random, image: &ClusterImage) -> Option<ClientRequest> {
    let node = random_broker(random);
    let epoch = image.broker(node)?.epoch.0;
    let destructive_requests = vec![DestructiveRequest::Unregister { node: node.0, epoch }];
    Some(ClientRequest {
        request: Request::UnregisterBroker(node),
        check: ResponseCheck::Unchecked,
        destructive_requests,
    })
}

fn alter_quota(random: &mut Random) -> ClientRequest {
    let name = format!("u{}", random.below(3));
    let value = (!random.once_in(3)).then_some(7.0);
    let change = QuotaChange {
        entity: vec![("user".to_owned(), Some(name))],
        ops: vec![("producer_byte_rate".to_owned(), value)],
    };
    unchecked_request(Request::AlterQuotas(AlterQuotas {
        entries: vec![change],
        validate_only: false,
    }))
}

/// Minimal config rules for the simulated controller.
pub(crate) struct SimConfigRules;

impl ConfigRules for SimConfigRules {
    fn validate(
        &self,
        _: &ConfigResource,
        configs: &BTreeMap<String, String>,
        _: &BTreeMap<String, String>,
    ) -> Outcome {
        match configs.get(TRACKED_CONFIG).map(|text| text.parse::<u64>()) {
            Some(Err(_)) => {
                let text = format!("Invalid value for configuration {TRACKED_CONFIG}");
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

    fn topic_configs(&self, _: TopicLayers<'_>) -> Vec<EffectiveConfig> {
        Vec::new()
    }
}
