//! Script support for consumer groups: parses topics and heartbeats, and formats responses as text.

use std::sync::Arc;

use ottla_codec::{Message, Reader};
use ottla_group::generated::{
    ConsumerGroupCurrentMemberAssignmentKey, ConsumerGroupCurrentMemberAssignmentValue,
    ConsumerGroupMemberMetadataKey, ConsumerGroupMemberMetadataValue, ConsumerGroupMetadataValue,
    ConsumerGroupRegularExpressionKey, ConsumerGroupRegularExpressionValue,
    ConsumerGroupTargetAssignmentMemberKey, ConsumerGroupTargetAssignmentMemberValue,
    ConsumerGroupTargetAssignmentMetadataValue,
};
use ottla_group::{
    Assignor, ConsumerAssignment, ConsumerGroupHeartbeat, ConsumerGroupHeartbeatResponse,
    DescribedConsumerGroup, Epoch, GroupId, HeartbeatKind, Record, Request, RequestRejection,
    Topic, TopicInfo, TopicView, Topics,
};
use ottla_types::{PartitionIndex, TopicId, Uuid};

use crate::formatting::decode_value;
use crate::parse::Line;

/// The topics of a script: the first has id 1, and so on.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScriptTopics {
    pub(crate) version: u64,
    /// Each topic's name, id, partition count and the rack of all its replicas.
    pub(crate) topics: Vec<(Topic, TopicId, u32, Option<String>)>,
}

impl ScriptTopics {
    /// Parses a line like `topics t:3 u:2@rack v=7`.
    pub(crate) fn parse(line: &Line) -> Arc<Self> {
        let mut cluster = Self { version: 1, topics: Vec::new() };
        cluster.version = u64::try_from(line.number("v", 1)).unwrap();
        for (number, item) in (1..).zip(line.words(0)) {
            let (name, rest) = item.split_once(':').unwrap();
            let (count, rack) = rest.split_once('@').unwrap_or((rest, ""));
            let rack = (!rack.is_empty()).then(|| rack.to_owned());
            cluster.topics.push((name.into(), id(number), count.parse().unwrap(), rack));
        }
        Arc::new(cluster)
    }
}

pub(crate) fn id(number: u64) -> TopicId {
    TopicId(Uuid::from_parts(0, number))
}

fn topic_number(id: TopicId) -> u128 {
    u128::from_be_bytes(id.0.0)
}

impl Topics for ScriptTopics {
    fn version(&self) -> u64 {
        self.version
    }

    fn find(&self, name: &str) -> Option<TopicInfo> {
        let found = self.topics.iter().find(|topic| &*topic.0 == name)?;
        Some(TopicInfo { id: found.1, partitions: found.2 })
    }

    fn name_of(&self, id: TopicId) -> Option<Topic> {
        self.topics.iter().find(|topic| topic.1 == id).map(|topic| topic.0.clone())
    }

    fn racks(&self, id: TopicId, _partition: PartitionIndex) -> Vec<String> {
        let found = self.topics.iter().find(|topic| topic.1 == id);
        found.and_then(|topic| topic.3.clone()).into_iter().collect()
    }

    fn names(&self) -> Vec<Topic> {
        self.topics.iter().map(|topic| topic.0.clone()).collect()
    }
}

/// Parses a heartbeat request. `sees=t,u` restricts the topics that the member is authorized to see.
pub(crate) fn parse_heartbeat_request(line: &Line) -> Request {
    let heartbeat = Box::new(parse_heartbeat(line));
    let Some(topics) = line.get("sees") else { return Request::ConsumerGroupHeartbeat(heartbeat) };
    let topics: Vec<String> = topics.split(',').map(str::to_owned).collect();
    let view = TopicView::new(move |topic| topics.iter().any(|allowed| allowed == topic));
    Request::LimitedConsumerGroupHeartbeat(heartbeat, view)
}

/// Parses a line like `beat g m epoch=0 topics=t,u regex= owned=1-0,1-1 instance= rack= rebalance= assignor=`.
pub(crate) fn parse_heartbeat(line: &Line) -> ConsumerGroupHeartbeat {
    let heartbeat = match line.number("epoch", 0) {
        0 => HeartbeatKind::Join,
        -1 => HeartbeatKind::Leave,
        -2 => HeartbeatKind::LeaveForNow,
        epoch => HeartbeatKind::Stay(Epoch(i32::try_from(epoch).unwrap())),
    };
    let joining = heartbeat == HeartbeatKind::Join;
    let list = |key: &str| -> Option<Vec<String>> {
        line.get(key).map(|text| text.split_terminator(',').map(str::to_owned).collect())
    };
    let mut owned: Option<Vec<(TopicId, Vec<PartitionIndex>)>> = joining.then(Vec::new);
    for item in list("owned").unwrap_or_default() {
        let (topic, index) = item.split_once('-').unwrap_or(("", ""));
        let owned = owned.get_or_insert_default();
        if let (Ok(topic), Ok(index)) = (topic.parse(), index.parse()) {
            owned.push((id(topic), vec![PartitionIndex(index)]));
        }
    }
    let to_topics = |list: Vec<String>| list.iter().map(|item| item.as_str().into()).collect();
    ConsumerGroupHeartbeat {
        group: line.word(0).into(),
        member: line.word(1).into(),
        beat: heartbeat,
        instance: line.get("instance").map(Into::into),
        rack: line.get("rack").map(Into::into),
        rebalance_timeout: (joining || line.get("rebalance").is_some())
            .then(|| line.millis("rebalance", 60_000)),
        topics: list("topics").map(to_topics),
        regex: line.get("regex").map(Into::into),
        assignor: line.get("assignor").and_then(Assignor::named),
        owned,
        client_id: line.get_or("client", "c").into(),
        client_host: "/10.0.0.1".into(),
    }
}

pub(crate) fn format_heartbeat(
    result: &Result<ConsumerGroupHeartbeatResponse, RequestRejection>,
) -> String {
    match result {
        Err(rejected) => {
            format!("beat {:?} ({})", rejected.error, rejected.message.as_deref().unwrap_or("-"))
        }
        Ok(response) => {
            let interval = response.interval.map_or(0, |interval| interval.as_millis());
            let assignment = match &response.assignment {
                None => "as before".to_owned(),
                Some(topics) => {
                    topics.iter().map(|(id, all)| format_partitions(*id, all)).collect()
                }
            };
            format!(
                "beat {} epoch={} interval={interval} {assignment}",
                response.member, response.epoch
            )
        }
    }
}

fn format_partitions(id: TopicId, all: &[PartitionIndex]) -> String {
    let all: Vec<String> = all.iter().map(ToString::to_string).collect();
    format!("{}[{}]", topic_number(id), all.join(","))
}

pub(crate) fn format_group(
    id: &GroupId,
    described: &Result<DescribedConsumerGroup, RequestRejection>,
) -> String {
    let group = match described {
        Err(rejected) => {
            let text = rejected.message.as_deref().unwrap_or("-");
            return format!("describe {id} {:?} ({text})", rejected.error);
        }
        Ok(group) => group,
    };
    let assignment = |all: &[ConsumerAssignment]| -> String {
        all.iter().map(|topic| format_partitions(topic.topic_id, &topic.partitions)).collect()
    };
    let mut out = format!(
        "describe {id} {} epoch={} assignment={} {}",
        group.state, group.epoch, group.assignment_epoch, group.assignor
    );
    for member in &group.members {
        let instance = member.instance.as_ref().map_or(String::new(), |id| format!("/{id}"));
        out += &format!(
            "\n  {}{instance} epoch={} topics={:?} regex={:?} has {} target {}",
            member.member,
            member.epoch,
            member.topics,
            member.regex,
            assignment(&member.assignment),
            assignment(&member.target),
        );
    }
    out
}

/// Formats a record. Decodes it with the generated types, independently of the coordinator's code.
pub(crate) fn format_record(id: i16, key: &mut Reader, record: &Record) -> String {
    let text = |body: Option<String>| body.unwrap_or_else(|| "gone".to_owned());
    let topics = |topics: &[(Uuid, Vec<i32>)]| -> String {
        let topic = |(id, all): &(Uuid, Vec<i32>)| format!("{}{all:?}", topic_number(TopicId(*id)));
        topics.iter().map(topic).collect()
    };
    match id {
        5 => format_member(key, record),
        6 => {
            let body = decode_value::<ConsumerGroupTargetAssignmentMetadataValue>(record);
            let body = body.map(|(_, value)| {
                format!("{} at={}", value.assignment_epoch, value.assignment_timestamp)
            });
            format!("6 target epoch {}", text(body))
        }
        7 => {
            let key = ConsumerGroupTargetAssignmentMemberKey::decode(key, 0).unwrap();
            let body = decode_value::<ConsumerGroupTargetAssignmentMemberValue>(record).map(
                |(_, value)| {
                    let all = value.topic_partitions.into_iter();
                    topics(&all.map(|topic| (topic.topic_id, topic.partitions)).collect::<Vec<_>>())
                },
            );
            format!("7 target {} {}", &*key.member_id, text(body))
        }
        8 => {
            let key = ConsumerGroupCurrentMemberAssignmentKey::decode(key, 0).unwrap();
            let body = decode_value::<ConsumerGroupCurrentMemberAssignmentValue>(record).map(|(_, value)| {
                let format_topics = |all: &[_]| -> String {
                    let topic = |topic: &ottla_group::generated::consumer_group_current_member_assignment_value::TopicPartitions| {
                        let epochs = topic.assignment_epochs.as_ref();
                        format!("{}{:?}@{:?}", topic_number(TopicId(topic.topic_id)), topic.partitions, epochs.unwrap())
                    };
                    all.iter().map(topic).collect()
                };
                format!(
                    "epoch={} previous={} state={} has {} revoking {}",
                    value.member_epoch,
                    value.previous_member_epoch,
                    value.state,
                    format_topics(&value.assigned_partitions),
                    format_topics(&value.partitions_pending_revocation)
                )
            });
            format!("8 current {} {}", &*key.member_id, text(body))
        }
        16 => {
            let key = ConsumerGroupRegularExpressionKey::decode(key, 0).unwrap();
            let body =
                decode_value::<ConsumerGroupRegularExpressionValue>(record).map(|(_, value)| {
                    let topics: Vec<&str> = value.topics.iter().map(|topic| &**topic).collect();
                    format!("{topics:?} version={} at={}", value.version, value.timestamp)
                });
            format!("16 regex {} {}", &*key.regular_expression, text(body))
        }
        3 => {
            let body = decode_value::<ConsumerGroupMetadataValue>(record);
            let body =
                body.map(|(_, value)| format!("{} hash={}", value.epoch, value.metadata_hash));
            format!("3 epoch {}", text(body))
        }
        id => format!("{id} {}", if record.value.is_some() { "set" } else { "gone" }),
    }
}

fn format_member(key: &mut Reader, record: &Record) -> String {
    let key = ConsumerGroupMemberMetadataKey::decode(key, 0).unwrap();
    let body = decode_value::<ConsumerGroupMemberMetadataValue>(record).map(|(_, value)| {
        let topics: Vec<&str> = value.subscribed_topic_names.iter().map(|topic| &**topic).collect();
        format!(
            "{:?} regex={:?} instance={:?} rack={:?} rebalance={} assignor={:?} {} {}",
            topics,
            value.subscribed_topic_regex.as_deref(),
            value.instance_id.as_deref(),
            value.rack_id.as_deref(),
            value.rebalance_timeout_ms,
            value.server_assignor.as_deref(),
            &*value.client_id,
            &*value.client_host,
        )
    });
    format!("5 member {} {}", &*key.member_id, body.unwrap_or_else(|| "gone".to_owned()))
}
