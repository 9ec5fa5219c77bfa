//! `kafka-topics`.

use std::collections::HashSet;

use ottla_client::{
    Admin, ConfigEntry, ConfigResource, ConfigSource, NewTopic, Reassignment, ResourceType,
};
use ottla_codec::Str;
use ottla_protocol::{
    CreatePartitionsRequest, DescribeTopicPartitionsRequest, create_partitions_request,
    describe_topic_partitions_request, describe_topic_partitions_response as response,
};
use ottla_types::{ErrorCode, NodeId, Uuid};

use crate::connect::{Properties, admin};
use crate::early_exit::{EarlyExit, ToolResult, check_error_code};
use crate::handle_help_or_version;
use crate::java::{HASH_MAP_CAPACITY, IncludeList, is_internal_topic, sort_in_hash_map_order};
use crate::joptsimple::{OptionSpec, Options, flag, option_with_argument};
use crate::missing_topics::hint_missing_topics;
use crate::output::print_line;

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument(
        "bootstrap-server",
        "server to connect to",
        "REQUIRED: the brokers to connect to.",
    ),
    option_with_argument(
        "command-config",
        "command config property file",
        "A properties file with admin client configs.",
    ),
    flag("list", "List the topics."),
    flag("create", "Create a topic."),
    flag("delete", "Delete topics."),
    flag("alter", "Increase the number of partitions. To change configs, use kafka-configs."),
    flag("describe", "Show the details of topics."),
    option_with_argument(
        "topic",
        "topic",
        "The topic; a regular expression, except with --create.",
    ),
    option_with_argument("topic-id", "topic-id", "The id of the topic to describe."),
    option_with_argument("config", "name=value", "A config for the new topic; may be repeated."),
    option_with_argument("delete-config", "name", "No longer has any effect."),
    option_with_argument(
        "partitions",
        "# of partitions",
        "The number of partitions; the cluster default if omitted.",
    ),
    option_with_argument(
        "replication-factor",
        "replication factor",
        "The number of replicas per partition.",
    ),
    option_with_argument(
        "replica-assignment",
        "broker_id_for_part1_replica1 : broker_id_for_part1_replica2 , ...",
        "The brokers that host each partition's replicas.",
    ),
    flag("under-replicated-partitions", "Describe only under-replicated partitions."),
    flag("unavailable-partitions", "Describe only partitions without a leader."),
    flag("under-min-isr-partitions", "Describe only partitions below min.insync.replicas."),
    flag(
        "at-min-isr-partitions",
        "Describe only partitions whose ISR size equals min.insync.replicas.",
    ),
    flag("topics-with-overrides", "Describe only topics that have config overrides."),
    flag("if-exists", "Do not fail if the topic does not exist."),
    flag("if-not-exists", "Do not fail if the topic already exists."),
    flag("exclude-internal", "Exclude internal topics."),
    option_with_argument(
        "partition-size-limit-per-response",
        "maximum number of partitions per response",
        "The maximum number of partitions per DescribeTopicPartitions response.",
    ),
];

const ACTIONS: [&str; 5] = ["alter", "create", "describe", "list", "delete"];
const PARTITION_FILTERS: [&str; 4] = [
    "under-replicated-partitions",
    "under-min-isr-partitions",
    "at-min-isr-partitions",
    "unavailable-partitions",
];

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments)?;
    check_options(&options)?;

    let properties = Properties::load_optional(options.value("command-config")?)?;
    let bootstrap = options.value("bootstrap-server")?.unwrap_or_default();
    let admin = admin(bootstrap, &properties, "adminclient-1")?;

    let result = match options.first_present(&["create", "alter", "list", "describe"]) {
        Some("create") => create(&admin, &options).await,
        Some("alter") => alter(&admin, &options).await,
        Some("list") => list(&admin, &options).await,
        Some(_) => describe(&admin, &options).await,
        None => delete(&admin, &options).await,
    };
    result.map_err(|exit| {
        exit.catch(|message, _| {
            EarlyExit::fail_with_stdout(format!("Error while executing topic command : {message}"))
        })
    })
}

fn check_options(options: &Options) -> ToolResult<()> {
    if options.is_empty() {
        return Err(EarlyExit::Usage("Create, delete, describe, or change a topic.".to_owned()));
    }
    handle_help_or_version(
        options,
        "This tool helps to create, delete, describe, or change a topic.",
    )?;

    if options.count(&ACTIONS) != 1 {
        return Err(EarlyExit::Usage(
            "Command must include exactly one action: --list, --describe, --create, --alter or \
             --delete"
                .to_owned(),
        ));
    }

    if options.has("delete-config") {
        crate::output::print_error(
            "delete-config option is no longer supported and deprecated since version 4.0. The \
             config will be fully removed in future releases.",
        );
    }

    if !options.has("bootstrap-server") {
        return Err(EarlyExit::illegal_argument("--bootstrap-server must be specified"));
    }
    if options.has("describe") && options.has("if-exists") {
        match (options.has("topic"), options.has("topic-id")) {
            (false, false) => {
                return Err(EarlyExit::Usage(
                    "--topic or --topic-id is required to describe a topic".to_owned(),
                ));
            }
            (true, true) => print_line(
                "Only topic id will be used when both --topic and --topic-id are specified and \
                 topicId is not Uuid.ZERO_UUID",
            ),
            _ => {}
        }
    }

    check_combinations(options).map_err(EarlyExit::Usage)
}

fn check_combinations(options: &Options) -> Result<(), String> {
    if !options.has("list") && !options.has("describe") {
        options.require(&["topic"])?;
    }
    if options.has("alter") {
        if options.has("config") {
            return Err(
                "Option combination \"[[bootstrap-server], [config]]\" can't be used with \
                        option \"[alter]\" (To alter topic configurations, the kafka-configs tool \
                        can be used.)"
                    .to_owned(),
            );
        }
        options.require(&["partitions"])?;
    }

    let actions_except = |allowed: &[&'static str]| -> Vec<&'static str> {
        ACTIONS.into_iter().filter(|action| !allowed.contains(action)).collect()
    };
    options.check_mutually_exclusive("config", &actions_except(&["alter", "create"]))?;
    options.check_mutually_exclusive("partitions", &actions_except(&["alter", "create"]))?;
    options.check_mutually_exclusive("replication-factor", &actions_except(&["create"]))?;
    options
        .check_mutually_exclusive("replica-assignment", &actions_except(&["alter", "create"]))?;

    if options.has("create") {
        options.check_mutually_exclusive(
            "replica-assignment",
            &["partitions", "replication-factor"],
        )?;
    }

    let non_describe_actions = actions_except(&["describe"]);
    for filter in PARTITION_FILTERS {
        let others = [non_describe_actions.as_slice(), &["topics-with-overrides"]].concat();
        options.check_mutually_exclusive(filter, &others)?;
    }
    options.check_mutually_exclusive(
        "topics-with-overrides",
        &[non_describe_actions.as_slice(), &PARTITION_FILTERS].concat(),
    )?;

    options
        .check_mutually_exclusive("if-exists", &actions_except(&["alter", "delete", "describe"]))?;
    options.check_mutually_exclusive("if-not-exists", &actions_except(&["create"]))?;
    options.check_mutually_exclusive("exclude-internal", &actions_except(&["list", "describe"]))
}

/// The topic settings given with `--create` or `--alter`.
struct TopicSpec {
    partitions: Option<i32>,
    replication_factor: Option<i32>,
    assignment: Vec<Vec<NodeId>>,
    configs: Vec<(String, String)>,
}

fn parse_topic_spec(options: &Options) -> ToolResult<TopicSpec> {
    let partitions = options.number("partitions")?;
    let replication_factor = options.number("replication-factor")?;
    let assignment = match options.value("replica-assignment")?.filter(|text| !text.is_empty()) {
        Some(text) => parse_assignment(text)?,
        None => Vec::new(),
    };

    let pair = |text: &&str| {
        let (key, value) = text.split_once('=')?;
        (!value.trim().is_empty() && !value.contains('='))
            .then(|| (key.trim().to_owned(), value.trim().to_owned()))
    };
    let configs: Option<Vec<_>> = options.values("config").iter().map(pair).collect();
    let configs = configs.ok_or_else(|| {
        EarlyExit::illegal_argument(
            "requirement failed: Invalid topic config: all configs to be added must be in the \
             format \"key=val\".",
        )
    })?;

    Ok(TopicSpec { partitions, replication_factor, assignment, configs })
}

/// Parses `1:2,2:3`: commas separate the partitions, and colons their replicas.
fn parse_assignment(text: &str) -> ToolResult<Vec<Vec<NodeId>>> {
    let mut all: Vec<Vec<NodeId>> = Vec::new();
    for (index, list) in text.split(',').enumerate() {
        let mut brokers = Vec::new();
        for item in list.split(':').map(str::trim) {
            let id = item.parse().map_err(|_| EarlyExit::Exception {
                class: "java.lang.NumberFormatException".to_owned(),
                message: format!("For input string: \"{item}\""),
            })?;
            brokers.push(NodeId(id));
        }

        let mut seen = HashSet::new();
        let duplicates: Vec<String> =
            brokers.iter().filter(|id| !seen.insert(**id)).map(ToString::to_string).collect();
        if !duplicates.is_empty() {
            return Err(EarlyExit::illegal_argument(format!(
                "Partition replica lists may not contain duplicate entries: {}",
                duplicates.join(",")
            )));
        }
        if all.first().is_some_and(|first| first.len() != brokers.len()) {
            let ids: Vec<String> = brokers.iter().map(ToString::to_string).collect();
            return Err(EarlyExit::illegal_argument(format!(
                "Partition {index} has different replication factor: [{}]",
                ids.join(", ")
            )));
        }
        all.push(brokers);
    }
    Ok(all)
}

async fn create(admin: &Admin, options: &Options) -> ToolResult<()> {
    let spec = parse_topic_spec(options)?;
    let name = options.value("topic")?.unwrap_or_default();
    if name.contains(['.', '_']) {
        print_line(
            "WARNING: Due to limitations in metric names, topics with a period ('.') or underscore \
             ('_') could collide. To avoid issues it is best to use either, but not both.",
        );
    }

    if name.is_empty() {
        return Err(EarlyExit::illegal_argument(
            "The given topic name '' cannot be represented in a request.",
        ));
    }
    if spec
        .replication_factor
        .is_some_and(|replication_factor| !(1..=32767).contains(&replication_factor))
    {
        return Err(EarlyExit::illegal_argument(
            "The replication factor must be between 1 and 32767 inclusive",
        ));
    }
    if spec.partitions.is_some_and(|count| count < 1) {
        return Err(EarlyExit::illegal_argument("The partitions must be greater than 0"));
    }

    let topic = NewTopic {
        name: name.to_owned(),
        partitions: spec.partitions.and_then(|count| count.try_into().ok()),
        replication_factor: spec
            .replication_factor
            .and_then(|replication_factor| replication_factor.try_into().ok()),
        assignment: spec.assignment,
        configs: spec.configs,
    };
    match admin.create_topics(&[topic], false).await?.pop() {
        Some(Err(rejection))
            if rejection.code == ErrorCode::TopicAlreadyExists && options.has("if-not-exists") =>
        {
            Ok(())
        }
        Some(Err(rejection)) => Err(rejection.into()),
        _ => {
            print_line(&format!("Created topic {name}."));
            Ok(())
        }
    }
}

async fn alter(admin: &Admin, options: &Options) -> ToolResult<()> {
    let spec = parse_topic_spec(options)?;
    let count = spec.partitions.unwrap_or_default();
    for name in require_matching_topics(admin, options).await? {
        let mut topic = create_partitions_request::CreatePartitionsTopic {
            name: Str::from(name.as_str()),
            count,
            assignments: None,
        };
        if !spec.assignment.is_empty() {
            let existing_count =
                admin.client().refreshed_topic(&name, false).await?.partitions.len();
            // The option lists all partitions, but the request takes only the new ones.
            let added = spec.assignment.iter().skip(existing_count).map(|brokers| {
                let broker_ids = brokers.iter().map(|id| id.to_wire()).collect();
                create_partitions_request::CreatePartitionsAssignment { broker_ids }
            });
            topic.assignments = Some(added.collect());
        }

        let request = CreatePartitionsRequest {
            topics: vec![topic],
            timeout_ms: 30_000,
            validate_only: false,
        };
        let response = admin.client().send_to_any_broker(&request).await?;
        for result in &response.results {
            check_error_code(result.error_code, result.error_message.as_deref())?;
        }
    }
    Ok(())
}

async fn list(admin: &Admin, options: &Options) -> ToolResult<()> {
    print_line(&matching_topics(admin, options).await?.join("\n"));
    Ok(())
}

async fn delete(admin: &Admin, options: &Options) -> ToolResult<()> {
    let names = require_matching_topics(admin, options).await?;
    if names.is_empty() {
        return Ok(());
    }
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    for result in admin.delete_topics(&names).await? {
        result?;
    }
    Ok(())
}

/// The topics that match `--topic`; fails if there are none, unless `--if-exists` is given.
async fn require_matching_topics(admin: &Admin, options: &Options) -> ToolResult<Vec<String>> {
    let names = matching_topics(admin, options).await?;
    let pattern = options.value("topic")?.filter(|text| !text.is_empty());
    if let Some(pattern) = pattern
        && names.is_empty()
        && !options.has("if-exists")
    {
        hint_missing_topics(admin.client(), [pattern]).await;
        return Err(EarlyExit::illegal_argument(format!(
            "Topic '{pattern}' does not exist as expected"
        )));
    }
    Ok(names)
}

async fn matching_topics(admin: &Admin, options: &Options) -> ToolResult<Vec<String>> {
    let filter = options.value("topic")?.map(IncludeList::new).transpose()?;
    let metadata = admin.client().metadata(None, false).await?;
    let excluded = |name: &str| options.has("exclude-internal") && is_internal_topic(name);
    let mut names: Vec<String> = metadata
        .topics
        .into_iter()
        .map(|topic| topic.name)
        .filter(|name| filter.as_ref().is_none_or(|filter| filter.allows(name)))
        .filter(|name| !excluded(name))
        .collect();
    names.sort();
    Ok(names)
}

async fn describe(admin: &Admin, options: &Options) -> ToolResult<()> {
    let id = requested_topic_id(options)?;
    let mut names = match id {
        None => require_matching_topics(admin, options).await?,
        Some(id) => {
            let topics = admin.client().metadata(None, false).await?.topics;
            let topic_name =
                topics.into_iter().find(|topic| topic.id == id).map(|topic| topic.name);
            if topic_name.is_none() && !options.has("if-exists") {
                return Err(EarlyExit::illegal_argument(format!(
                    "TopicId '{id}' does not exist as expected"
                )));
            }
            topic_name.into_iter().collect()
        }
    };

    let capacity = names.len();
    sort_in_hash_map_order(&mut names, capacity, |name| name);

    let live: HashSet<NodeId> =
        admin.describe_cluster().await?.brokers.iter().map(|node| node.id).collect();
    let limit = options.number("partition-size-limit-per-response")?.unwrap_or(2000);
    // Some brokers do not support ListPartitionReassignments; describe the topics without reassignments in that case.
    let reassignments = admin.list_reassignments(None).await.unwrap_or_default();

    for name in &names {
        let topic = describe_topic_partitions(admin, name, limit).await?;
        let resource = ConfigResource::new(ResourceType::Topic, name.as_str());
        let mut configs = admin.describe_configs(&resource, None, false).await?;
        sort_in_hash_map_order(&mut configs, HASH_MAP_CAPACITY, |entry| &entry.name);

        let printer = TopicPrinter {
            options,
            topic: &topic,
            configs: &configs,
            live: &live,
            reassignments: &reassignments,
            by_id: id.is_some(),
        };
        printer.print();
    }
    Ok(())
}

/// The value of `--topic-id`. The zero UUID counts as absent.
fn requested_topic_id(options: &Options) -> ToolResult<Option<Uuid>> {
    let Some(text) = options.value("topic-id")? else { return Ok(None) };
    let Ok(id) = text.parse::<Uuid>() else {
        return Err(EarlyExit::illegal_argument(format!(
            "Input string `{text}` decoded as 0 bytes, which is not equal to the expected 16 bytes of a base64-encoded UUID"
        )));
    };
    Ok(if id.is_zero() { None } else { Some(id) })
}

/// Describes a topic in pages of `limit` partitions, and merges the pages.
async fn describe_topic_partitions(
    admin: &Admin,
    name: &str,
    limit: i32,
) -> ToolResult<response::DescribeTopicPartitionsResponseTopic> {
    let mut request = DescribeTopicPartitionsRequest {
        topics: vec![describe_topic_partitions_request::TopicRequest { name: Str::from(name) }],
        response_partition_limit: limit,
        cursor: None,
    };
    let mut merged: Option<response::DescribeTopicPartitionsResponseTopic> = None;
    loop {
        let response = admin.client().send_to_any_broker(&request).await?;
        for topic in response.topics {
            check_error_code(topic.error_code, None)?;
            match &mut merged {
                Some(merged) => merged.partitions.extend(topic.partitions),
                None => merged = Some(topic),
            }
        }

        let Some(next) = response.next_cursor else { break };
        request.cursor = Some(describe_topic_partitions_request::Cursor {
            topic_name: next.topic_name,
            partition_index: next.partition_index,
        });
    }

    let mut merged = merged.unwrap_or_default();
    merged.partitions.sort_by_key(|partition| partition.partition_index);
    Ok(merged)
}

/// Prints the `--describe` output for one topic.
struct TopicPrinter<'a> {
    options: &'a Options,
    topic: &'a response::DescribeTopicPartitionsResponseTopic,
    configs: &'a [ConfigEntry],
    live: &'a HashSet<NodeId>,
    reassignments: &'a [Reassignment],
    by_id: bool,
}

impl TopicPrinter<'_> {
    fn print(&self) {
        let unfiltered = self.options.count(&PARTITION_FILTERS) == 0;
        let only_overrides = self.options.has("topics-with-overrides");
        let is_override = |entry: &&ConfigEntry| entry.source != ConfigSource::Default;
        if unfiltered && (!only_overrides || self.configs.iter().any(|entry| is_override(&entry))) {
            let value = |entry: &ConfigEntry| {
                format!("{}={}", entry.name, entry.value.as_deref().unwrap_or("null"))
            };
            let configs: Vec<String> = self.configs.iter().filter(is_override).map(value).collect();
            print_line(&format!(
                "Topic: {}\tTopicId: {}\tPartitionCount: {}\tReplicationFactor: {}\tConfigs: {}",
                self.name(),
                self.topic.topic_id,
                self.topic.partitions.len(),
                self.topic.partitions.first().map_or(0, |first| self.replication_factor(first)),
                configs.join(",")
            ));
        }

        if only_overrides {
            return;
        }
        for partition in &self.topic.partitions {
            if unfiltered || self.matches_filters(partition) {
                self.print_partition(partition);
            }
        }
    }

    fn name(&self) -> &str {
        self.topic.name.as_deref().unwrap_or_default()
    }

    fn reassignment(
        &self,
        partition: &response::DescribeTopicPartitionsResponsePartition,
    ) -> Option<&Reassignment> {
        let is_match = |reassignment: &&Reassignment| {
            let reassigned = &reassignment.partition;
            reassigned.topic == self.name()
                && reassigned.partition.to_wire() == partition.partition_index
        };
        self.reassignments.iter().find(is_match)
    }

    /// The replication factor, excluding replicas that a reassignment is adding.
    fn replication_factor(
        &self,
        partition: &response::DescribeTopicPartitionsResponsePartition,
    ) -> usize {
        let replica_count = partition.replica_nodes.len();
        let Some(reassignment) = self.reassignment(partition) else { return replica_count };
        // The replica list comes from a separate request, so check that the reassignment is still in progress.
        let is_changing = |id: &i32| {
            let ids = reassignment.adding.iter().chain(&reassignment.removing);
            ids.into_iter().any(|other| other.to_wire() == *id)
        };
        let in_progress = partition.replica_nodes.iter().any(is_changing);
        if in_progress {
            reassignment.replicas.len() - reassignment.adding.len()
        } else {
            replica_count
        }
    }

    fn matches_filters(
        &self,
        partition: &response::DescribeTopicPartitionsResponsePartition,
    ) -> bool {
        let min_isr = self.configs.iter().find(|entry| entry.name == "min.insync.replicas");
        let min_isr: usize =
            min_isr.and_then(|entry| entry.value.as_deref()?.parse().ok()).unwrap_or_default();
        let leader = NodeId::from_wire(partition.leader_id);
        let isr = partition.isr_nodes.len();
        let has = |name: &str| self.options.has(name);
        (has("under-replicated-partitions") && isr < self.replication_factor(partition))
            || (has("unavailable-partitions") && leader.is_none_or(|id| !self.live.contains(&id)))
            || (has("under-min-isr-partitions") && (leader.is_none() || isr < min_isr))
            || (has("at-min-isr-partitions") && isr == min_isr)
    }

    fn print_partition(&self, partition: &response::DescribeTopicPartitionsResponsePartition) {
        let list = |ids: &[i32]| ids.iter().map(i32::to_string).collect::<Vec<_>>().join(",");
        let eligible = |ids: &Option<Vec<i32>>| match ids {
            Some(ids) if !self.by_id => list(ids),
            _ => "N/A".to_owned(),
        };

        let leader = match NodeId::from_wire(partition.leader_id) {
            Some(id) => id.to_string(),
            None => "none".to_owned(),
        };
        let ids = |ids: &[NodeId]| list(&ids.iter().map(|id| id.to_wire()).collect::<Vec<_>>());
        let reassignment = self.reassignment(partition).map(|reassignment| {
            let adding = ids(&reassignment.adding);
            let removing = ids(&reassignment.removing);
            format!("\tAdding Replicas: {adding}\tRemoving Replicas: {removing}")
        });

        print_line(&format!(
            "\tTopic: {}\tPartition: {}\tLeader: {leader}\tReplicas: {}\tIsr: {}{}\tElr: \
             {}\tLastKnownElr: {}",
            self.name(),
            partition.partition_index,
            list(&partition.replica_nodes),
            list(&partition.isr_nodes),
            reassignment.unwrap_or_default(),
            eligible(&partition.eligible_leader_replicas),
            eligible(&partition.last_known_elr),
        ));
    }
}
