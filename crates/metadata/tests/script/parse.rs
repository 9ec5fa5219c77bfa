//! Parses script lines into requests.

use ottla_metadata::controller::*;
use ottla_metadata::*;
use ottla_types::*;

use super::{all_feature_ranges, directory_id, security};

/// The arguments of a line: flags and `key=value` pairs.
pub(super) struct ScriptArgs<'a>(pub(super) Vec<&'a str>);

impl<'a> ScriptArgs<'a> {
    pub(super) fn get(&self, key: &str) -> Option<&'a str> {
        self.0.iter().find_map(|arg| arg.strip_prefix(key)?.strip_prefix('='))
    }

    pub(super) fn number<T: std::str::FromStr>(&self, key: &str) -> Option<T> {
        self.get(key).and_then(|text| text.parse().ok())
    }

    fn numbers<T: std::str::FromStr>(&self, key: &str) -> Option<Vec<T>> {
        let list = self.get(key)?.split(',').filter(|arg| !arg.is_empty());
        Some(list.filter_map(|arg| arg.parse().ok()).collect())
    }

    fn has(&self, flag: &str) -> bool {
        self.0.contains(&flag)
    }
}

pub(super) fn parse_request(line: &str, image: &ClusterImage) -> Request {
    let mut tokens = line.split_whitespace();
    let (verb, name) = (tokens.next().unwrap(), tokens.next().unwrap_or_default());
    let args = ScriptArgs(tokens.collect());
    match verb {
        "register" | "controller" | "heartbeat" | "unregister" | "assign" | "ids" => {
            broker_request(verb, NodeId(name.parse().unwrap()), &args, image)
        }
        "create" | "delete" | "grow" | "isr" | "elect" | "move" | "moves" => {
            topic_request(verb, name, &args, image)
        }
        "acls+" | "acls-" | "scram" | "token+" | "token=" | "token-" => {
            security::parse_security_request(verb, name, &args, image)
        }
        _ => config_request(verb, name, &args),
    }
}

/// Parses a log report such as `log t-0 by=2 epochs=3:70,1:40 uncertain`, which lists leader epochs with their end
/// offsets. `emptied=70` is a log whose records were all deleted.
pub(super) fn parse_log_report(
    line: &str,
    image: &ClusterImage,
) -> ((NodeId, BrokerEpoch), ReplicaLog) {
    let args = ScriptArgs(line.split_whitespace().collect());
    let (topic, partition) = args.0.get(1).unwrap().rsplit_once('-').unwrap();
    let (topic, partition) =
        (image.topic(topic).unwrap(), PartitionIndex(partition.parse().unwrap()));
    let broker = image.broker(NodeId(args.number("by").unwrap())).unwrap();
    let current = topic.partitions.get(&partition).unwrap().leader_epoch;
    let epoch = args.number("in").map_or(current, LeaderEpoch);
    let mut log = ReplicaLog::new(topic.id, partition, epoch, *broker.directories.first().unwrap());
    for pair in args.get("epochs").into_iter().flat_map(|list| list.split(',')) {
        let (epoch, end) = pair.split_once(':').unwrap();
        log.epochs.push((LeaderEpoch(epoch.parse().unwrap()), Offset(end.parse().unwrap())));
    }
    let emptied = Offset(args.number("emptied").unwrap_or(0));
    log.end = log.epochs.first().map_or(emptied, |(_, end)| *end);
    if args.has("uncertain") {
        log.condition = LogCondition::Uncertain;
    } else if args.has("incomplete") {
        log.condition = LogCondition::Incomplete;
    }
    if args.has("unreadable") {
        log.directory = DirectoryId::LOST;
    }
    ((broker.id, broker.epoch), log)
}

fn broker_request(
    verb: &str,
    node: NodeId,
    args: &ScriptArgs<'_>,
    image: &ClusterImage,
) -> Request {
    let registered_epoch = image.broker(node).map_or(BrokerEpoch(0), |broker| broker.epoch);
    let epoch = args.number("epoch").map_or(registered_epoch, BrokerEpoch);
    match verb {
        "register" => Request::RegisterBroker(register_broker_request(node, args)),
        "controller" => Request::RegisterController(RegisterController {
            node,
            incarnation: IncarnationId(Uuid::from_parts(9, 1)),
            listeners: Vec::new(),
            features: all_feature_ranges(),
        }),
        "heartbeat" => Request::Heartbeat(Heartbeat {
            node,
            epoch,
            metadata_offset: Some(Offset(args.number("offset").unwrap_or(1_000))),
            want_fence: args.has("fence"),
            want_shut_down: args.has("stop"),
            offline_dirs: directory_ids(args.numbers("offline").unwrap_or_default()),
            cordoned_dirs: args.numbers("cordoned").map(directory_ids),
        }),
        "unregister" => Request::UnregisterBroker(node),
        "assign" => {
            let (topic, partition) = args.get("replica").unwrap().rsplit_once('-').unwrap();
            let topic = image.topic(topic).map(|topic| topic.id).unwrap_or_default();
            let partition = PartitionIndex(partition.parse().unwrap());
            let replicas = vec![(directory_id(args.number("dir").unwrap()), topic, partition)];
            Request::AssignReplicasToDirs(AssignReplicasToDirs { broker: node, epoch, replicas })
        }
        _ => Request::AllocateProducerIds { broker: node, epoch },
    }
}

fn topic_request(verb: &str, name: &str, args: &ScriptArgs<'_>, image: &ClusterImage) -> Request {
    match verb {
        "create" => Request::CreateTopics(CreateTopics {
            topics: name.split('+').map(|name| new_topic(name, args)).collect(),
            validate_only: args.has("dry"),
        }),
        "delete" => Request::DeleteTopics(
            name.split('+').map(|name| parse_topic_selector(name, image)).collect(),
        ),
        "grow" => Request::CreatePartitions(CreatePartitions {
            topics: vec![MorePartitions {
                name: name.to_owned(),
                count: args.number("to").unwrap(),
                assignments: args.get("assign").map(parse_assignments),
            }],
            validate_only: args.has("dry"),
        }),
        "isr" => Request::AlterPartition(alter_partition_request(name, args, image)),
        "move" => {
            let (topic, partition) = name.rsplit_once('-').unwrap();
            let partition = (partition.parse().unwrap(), args.numbers("to"));
            Request::AlterReassignments(AlterReassignments {
                topics: vec![(topic.to_owned(), vec![partition])],
                factor_may_change: !args.has("fixed"),
            })
        }
        "moves" => Request::ListReassignments((name != "*").then(|| {
            let (topic, partition) = name.rsplit_once('-').unwrap();
            vec![(topic.to_owned(), vec![partition.parse().unwrap()])]
        })),
        _ => Request::ElectLeaders(ElectLeaders {
            kind: args.number("kind").unwrap_or(0),
            partitions: (name != "*").then(|| {
                let (topic, partition) = name.rsplit_once('-').unwrap();
                vec![(topic.to_owned(), vec![partition.parse().unwrap()])]
            }),
        }),
    }
}

fn config_request(verb: &str, name: &str, args: &ScriptArgs<'_>) -> Request {
    match verb {
        "config" => Request::AlterConfigs(AlterConfigs {
            resources: vec![(
                parse_config_resource(name),
                args.0.iter().filter_map(|arg| config_op(arg)).collect(),
            )],
            validate_only: args.has("dry"),
            forwarded: args.has("forwarded"),
        }),
        "replace" => Request::ReplaceConfigs(ReplaceConfigs {
            resources: vec![(parse_config_resource(name), parse_name_values(&args.0))],
            validate_only: args.has("dry"),
            forwarded: true,
        }),
        "quota" => Request::AlterQuotas(AlterQuotas {
            entries: vec![QuotaChange {
                entity: parse_name_values(&name.split(',').collect::<Vec<_>>()),
                ops: parse_name_values(&args.0)
                    .into_iter()
                    .map(|(key, value)| (key, value.and_then(|text| text.parse().ok())))
                    .collect(),
            }],
            validate_only: false,
        }),
        "feature" => Request::UpdateFeatures(UpdateFeatures {
            updates: vec![(
                name.to_owned(),
                args.number("to").unwrap(),
                args.number("type").unwrap_or(1),
            )],
            validate_only: args.has("dry"),
        }),
        other => panic!("unknown command: {other}"),
    }
}

fn directory_ids(numbers: Vec<u64>) -> Vec<DirectoryId> {
    numbers.into_iter().map(directory_id).collect()
}

fn register_broker_request(node: NodeId, args: &ScriptArgs<'_>) -> RegisterBroker {
    let default_dir = u64::from(node.0) * 10;
    RegisterBroker {
        node,
        cluster_id: args.get("cluster").unwrap_or("c").to_owned(),
        incarnation: IncarnationId(Uuid::from_parts(9, args.number("as").unwrap_or(1))),
        listeners: vec![Endpoint {
            name: "PLAINTEXT".to_owned(),
            host: "127.0.0.1".to_owned(),
            port: 9092,
            protocol: SecurityProtocol::Plaintext,
        }],
        features: if args.has("old") { Default::default() } else { all_feature_ranges() },
        rack: args.get("rack").map(ToOwned::to_owned),
        migrating_zk: false,
        log_dirs: match args.numbers("dirs") {
            Some(numbers) => directory_ids(numbers),
            None => vec![directory_id(default_dir)],
        },
        previous_epoch: args.number("after").map(BrokerEpoch),
        knows_clean_shutdown: true,
    }
}

fn parse_assignments(text: &str) -> Vec<Vec<i32>> {
    text.split(';').map(|part| part.split(',').map(|id| id.parse().unwrap()).collect()).collect()
}

fn new_topic(name: &str, args: &ScriptArgs<'_>) -> NewTopic {
    NewTopic {
        name: name.to_owned(),
        partitions: args.number("partitions").unwrap_or(-1),
        replication_factor: args.number("rf").unwrap_or(-1),
        assignments: match args.get("assign") {
            Some(text) => (0..).zip(parse_assignments(text)).collect(),
            None => Vec::new(),
        },
        configs: args
            .0
            .iter()
            .filter_map(|arg| arg.strip_prefix("set:"))
            .map(|pair| pair.split_once('=').map_or((pair, None), |(n, v)| (n, Some(v))))
            .map(|(name, value)| (name.to_owned(), value.map(ToOwned::to_owned)))
            .collect(),
    }
}

fn parse_topic_selector(name: &str, image: &ClusterImage) -> TopicSelector {
    match name.strip_prefix("id:") {
        Some(name) => {
            let id = image.topic(name).map_or(TopicId(Uuid::from_parts(7, 7)), |topic| topic.id);
            TopicSelector { name: None, id }
        }
        None => TopicSelector { name: Some(name.to_owned()), id: TopicId::default() },
    }
}

fn alter_partition_request(
    name: &str,
    args: &ScriptArgs<'_>,
    image: &ClusterImage,
) -> AlterPartition {
    let (topic, partition) = name.rsplit_once('-').unwrap();
    let partition: i32 = partition.parse().unwrap();
    let found = image.topic(topic);
    let state = found
        .and_then(|topic| topic.partitions.get(&PartitionIndex::from_wire(partition).unwrap()));
    let broker = NodeId(args.number("by").unwrap());
    let members: Vec<i32> = args.numbers("to").unwrap();
    let epochs = |id: i32| image.broker(NodeId::from_wire(id)?).map(|broker| broker.epoch);
    let change = IsrChange {
        partition,
        leader_epoch: args
            .number("leader_epoch")
            .unwrap_or_else(|| state.map_or(0, |state| state.leader_epoch.to_wire())),
        partition_epoch: args
            .number("partition_epoch")
            .unwrap_or_else(|| state.map_or(0, |state| state.partition_epoch.to_wire())),
        isr: members.iter().map(|id| (*id, epochs(*id))).collect(),
        recovery: if args.has("recovering") {
            LeaderRecovery::Recovering
        } else {
            LeaderRecovery::Recovered
        },
    };
    AlterPartition {
        broker,
        epoch: image.broker(broker).map_or(BrokerEpoch(0), |broker| broker.epoch),
        partitions: vec![(found.map(|topic| topic.id).unwrap_or_default(), change)],
    }
}

fn parse_config_resource(name: &str) -> ConfigResource {
    let (kind, name) = name.split_once(':').unwrap();
    let kind = match kind {
        "topic" => ConfigKind::Topic,
        "broker" => ConfigKind::Broker,
        "group" => ConfigKind::Group,
        other => panic!("unknown resource type: {other}"),
    };
    ConfigResource::new(kind, name)
}

fn config_op(arg: &str) -> Option<(String, ConfigOp)> {
    let value = |text: &str| Some(text.to_owned());
    let named = |name: &str, op| Some((name.to_owned(), op));
    if let Some((name, text)) = arg.split_once("+=") {
        return named(name, ConfigOp::Append(value(text)));
    }
    if let Some((name, text)) = arg.split_once("-=") {
        return named(name, ConfigOp::Subtract(value(text)));
    }
    if let Some((name, text)) = arg.split_once('=') {
        return named(name, ConfigOp::Set(value(text)));
    }
    named(arg.strip_prefix('-')?, ConfigOp::Delete)
}

fn parse_name_values(args: &[&str]) -> NameValues {
    let pairs = args.iter().filter_map(|arg| arg.split_once('='));
    pairs
        .map(|(name, value)| (name.to_owned(), (value != "null").then(|| value.to_owned())))
        .collect()
}
