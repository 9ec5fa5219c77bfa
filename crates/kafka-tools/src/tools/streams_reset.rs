//! `kafka-streams-application-reset`: resets a Kafka Streams application so that it reprocesses its input.

use std::collections::BTreeMap;

use ottla_cli_support::saved_offsets::{self, LoadOffsetsError};
use ottla_client::{Admin, OffsetSpec};
use ottla_protocol::LeaveGroupRequest;
use ottla_protocol::leave_group_request::MemberIdentity;
use ottla_types::{ErrorCode, Offset, PartitionIndex, Timestamp};

use crate::connect::{Properties, admin};
use crate::early_exit::{EarlyExit, ToolResult, check_error_code};
use crate::handle_help_or_version;
use crate::java::{
    HASH_MAP_CAPACITY, format_list, partition_hash, sort_in_hash_map_order,
    sort_in_hash_map_order_by,
};
use crate::java_time::{now, parse_datetime_ms, parse_duration_ms};
use crate::joptsimple::{OptionSpec, Options, flag, option_with_argument};
use crate::output::{print_error, print_line};

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument("application-id", "id", "REQUIRED: the application.id."),
    option_with_argument(
        "bootstrap-server",
        "server to connect to",
        "The brokers to connect to; localhost:9092 by default.",
    ),
    option_with_argument(
        "input-topics",
        "list",
        "Topics whose offsets are reset; to the earliest offset by default.",
    ),
    option_with_argument(
        "intermediate-topics",
        "list",
        "(Deprecated) Topics whose offsets are moved to the end.",
    ),
    option_with_argument(
        "internal-topics",
        "list",
        "Delete only these internal topics instead of all.",
    ),
    option_with_argument("to-offset", "Long", "Reset to this offset."),
    option_with_argument(
        "to-datetime",
        "String",
        "Reset to the offsets at this time: YYYY-MM-DDThh:mm:ss.sss.",
    ),
    option_with_argument(
        "by-duration",
        "String",
        "Reset to the offsets at this duration before now: PnDTnHnMnS.",
    ),
    flag("to-earliest", "Reset to the earliest offset."),
    flag("to-latest", "Reset to the latest offset."),
    option_with_argument(
        "from-file",
        "String",
        "Reset to the offsets in a CSV file with lines of TOPIC,PARTITION,OFFSET.",
    ),
    option_with_argument(
        "shift-by",
        "number-of-offsets",
        "Shift the offsets by this amount, which may be negative.",
    ),
    option_with_argument("config-file", "file name", "(Deprecated) Use --command-config."),
    option_with_argument(
        "command-config",
        "file name",
        "A properties file with admin client configs.",
    ),
    flag("force", "Remove any members still in the group. Stop all application instances first."),
    flag("dry-run", "Show what would be done without changing anything."),
];

const ABOUT: &str = "Resets the offsets of an application's input topics and permanently deletes its internal topics; try \
     --dry-run first.\nOutput topics are not changed. Delete each instance's local state (state.dir) yourself, \
     or results will be wrong.";
const RESET_SCENARIOS: [&str; 7] = [
    "to-offset",
    "to-datetime",
    "by-duration",
    "to-earliest",
    "to-latest",
    "from-file",
    "shift-by",
];

type Partition = (String, PartitionIndex);
type Offsets = BTreeMap<Partition, Offset>;

struct ApplicationReset<'a> {
    admin: Admin,
    options: &'a Options,
    group: &'a str,
    /// All topics in the cluster, with their partitions.
    topics: BTreeMap<String, Vec<PartitionIndex>>,
}

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments).map_err(EarlyExit::Usage)?;
    options.require_at_parse_time(&["application-id"]).map_err(EarlyExit::Usage)?;
    handle_help_or_version(&options, ABOUT)?;
    for scenario in RESET_SCENARIOS {
        let others: Vec<_> =
            RESET_SCENARIOS.into_iter().filter(|other| *other != scenario).collect();
        options.check_mutually_exclusive(scenario, &others).map_err(EarlyExit::Usage)?;
    }
    options
        .check_mutually_exclusive("config-file", &["command-config"])
        .map_err(EarlyExit::Usage)?;
    reset(&options)
        .await
        .map_err(|exit| exit.catch(|_, full| EarlyExit::fail_with_stderr(format!("ERROR: {full}"))))
}

async fn reset(options: &Options) -> ToolResult<()> {
    if options.has("config-file") {
        print_line(
            "Option --config-file has been deprecated and will be removed in a future version. Use --command-config instead.",
        );
    }

    let properties = Properties::load_optional(
        options.value("config-file")?.or(options.value("command-config")?),
    )?;
    let admin = admin(
        options.value("bootstrap-server")?.unwrap_or("localhost:9092"),
        &properties,
        "adminclient-1",
    )?;

    let topics = admin.client().metadata(None, false).await?.topics.into_iter();
    let topics = topics
        .map(|topic| {
            (topic.name, topic.partitions.iter().map(|partition| partition.index).collect())
        })
        .collect();
    let reset = ApplicationReset {
        admin,
        options,
        group: options.value("application-id")?.unwrap_or_default(),
        topics,
    };

    // Validate `--internal-topics` first, so that an invalid name fails before anything is changed.
    let (selection, internal) = reset.internal_topics()?;
    reset.remove_members().await?;

    if options.has("dry-run") {
        print_line(
            "----Dry run displays the actions which will be performed when running Streams Reset Tool----",
        );
    }

    // A missing topic does not stop the reset; it only makes the tool fail at the end.
    let all_found = reset.print_topics();
    Box::pin(reset.reset_offsets()).await?;

    print_line(&format!("Deleting {selection} internal topics {}", format_list(&internal)));
    if !options.has("dry-run") && !internal.is_empty() {
        for (name, result) in internal.iter().zip(reset.admin.delete_topics(&internal).await?) {
            result.inspect_err(|_| print_error(&format!("ERROR: deleting topic {name}")))?;
        }
    }

    print_line("Done.");
    if all_found { Ok(()) } else { Err(EarlyExit::fail_with_stderr("")) }
}

impl ApplicationReset<'_> {
    /// The topics given with `--<kind>-topics`, where `kind` is `input`, `intermediate` or `internal`.
    fn topics_of_kind(&self, kind: &str) -> Vec<&str> {
        let lists = self.options.values(&format!("{kind}-topics")).into_iter();
        lists.flat_map(|list| list.split(',')).filter(|name| !name.is_empty()).collect()
    }

    fn internal_topics(&self) -> ToolResult<(&'static str, Vec<&str>)> {
        let user_topics =
            [self.topics_of_kind("input"), self.topics_of_kind("intermediate")].concat();
        let all = self.topics.keys().map(String::as_str);
        let mut all: Vec<&str> = all.filter(|name| !crate::java::is_internal_topic(name)).collect();
        sort_in_hash_map_order(&mut all, HASH_MAP_CAPACITY, |name| name);
        all.retain(|name| is_internal_topic_of(self.group, name) && !user_topics.contains(name));

        let specified = self.topics_of_kind("internal");
        match specified.iter().find(|name| !all.contains(name)) {
            Some(name) => Err(EarlyExit::illegal_argument(format!(
                "{name} in --internal-topics is not one of this application's internal topics: {}",
                format_list(all)
            ))),
            None if specified.is_empty() => Ok(("inferred", all)),
            None => Ok(("specified", specified)),
        }
    }

    async fn remove_members(&self) -> ToolResult<()> {
        let group = self.group;
        let members = match self.admin.describe_group(group).await {
            Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => Vec::new(),
            description => description?.members,
        };
        if members.is_empty() {
            return Ok(());
        }

        if !self.options.has("force") {
            return Err(EarlyExit::fail_with_stderr(format!(
                "ERROR: Consumer group '{group}' is still active and has following members: {}. Stop all instances of the \
                 application, or use --force to remove the remaining members.",
                format_list(members.iter().map(|member| &member.id))
            )));
        }

        print_line(&format!("Force deleting all active members in the group: {group}"));
        if self.options.has("dry-run") {
            return Ok(());
        }

        let members = members.iter().map(|member| MemberIdentity {
            member_id: member.id.as_str().into(),
            group_instance_id: member.instance_id.as_deref().map(Into::into),
            reason: None,
        });
        let request = LeaveGroupRequest {
            group_id: group.into(),
            members: members.collect(),
            ..Default::default()
        };

        let response =
            self.admin.client().connect_to_coordinator(group).await?.send(&request).await?;
        let codes =
            response.members.iter().map(|member| member.error_code).chain([response.error_code]);
        // UNKNOWN_MEMBER_ID means that the member has already left.
        codes
            .filter(|code| *code != ErrorCode::UnknownMemberId.code())
            .try_for_each(|code| check_error_code(code, None))
    }

    /// Prints the input and intermediate topics to reset; returns whether all of them exist.
    fn print_topics(&self) -> bool {
        if self.options.has("intermediate-topics") {
            print_line(
                "WARN: `--intermediate-topics` is deprecated and will be removed in a future release",
            );
        }

        let input = self.topics_of_kind("input");
        let intermediate = self.topics_of_kind("intermediate");
        if input.is_empty() && intermediate.is_empty() {
            print_line("No input or intermediate topics specified. Skipping seek.");
        }
        if !input.is_empty() {
            print_line(&format!("Reset-offsets for input topics {}", format_list(&input)));
        }
        if !intermediate.is_empty() {
            print_line(&format!(
                "Seek-to-end for intermediate topics {}",
                format_list(&intermediate)
            ));
        }

        let mut all_found = true;
        for (kind, names, label) in
            [("input", input, "Topic: "), ("intermediate", intermediate, "Topic:")]
        {
            let missing = names.into_iter().filter(|name| !self.topics.contains_key(*name));
            let lines: String = missing.map(|name| format!("\n{label}{name}")).collect();
            if !lines.is_empty() {
                print_line(&format!("Following {kind} topics are not found, skipping them{lines}"));
                all_found = false;
            }
        }
        all_found
    }

    async fn reset_offsets(&self) -> ToolResult<()> {
        let group = self.group;
        let input_ends = self.list_offsets("input", OffsetSpec::Latest).await?;
        let mut offsets = Offsets::new();
        if !input_ends.is_empty() {
            print_line(&format!(
                "Following input topics offsets will be reset to (for consumer group {group})"
            ));
            offsets = self.target_offsets(input_ends).await?;
            for ((topic, index), offset) in sort_in_java_hash_order(&offsets) {
                print_line(&format!("Topic: {topic} Partition: {index} Offset: {offset}"));
            }
        }

        let mut ends = self.list_offsets("intermediate", OffsetSpec::Latest).await?;
        // A topic in both lists is reset as an input topic.
        ends.retain(|partition, _| !offsets.contains_key(partition));
        if !ends.is_empty() {
            print_line(&format!(
                "Following intermediate topics offsets will be reset to end (for consumer group {group})"
            ));
            sort_in_java_hash_order(&ends)
                .iter()
                .for_each(|((topic, _), _)| print_line(&format!("Topic: {topic}")));
        }

        offsets.append(&mut ends);
        if !offsets.is_empty() {
            if !self.options.has("dry-run") {
                self.admin.alter_group_offsets(group, &offsets).await?;
            }
            print_line("Done.");
        }
        Ok(())
    }

    /// Computes the new offsets of the input topics, given their log end offsets `ends`.
    async fn target_offsets(&self, ends: Offsets) -> ToolResult<Offsets> {
        let scenario = self.options.first_present(&RESET_SCENARIOS).unwrap_or_default();
        let text = self.options.value(scenario)?.unwrap_or_default();
        let start_offsets = self.list_offsets("input", OffsetSpec::Earliest).await?;
        let number = || self.options.number::<i64>(scenario).map(Option::unwrap_or_default);

        // A scenario either returns its offsets, or requests a base offset for each partition, plus a shift.
        let (bases, shift): (Offsets, i64) = match scenario {
            "to-latest" => return Ok(ends),
            "to-datetime" => {
                return self.offsets_for_timestamp(parse_datetime_ms(text)?, &ends).await;
            }
            "by-duration" => {
                let timestamp = now().saturating_sub(parse_duration_ms(text)?);
                return self.offsets_for_timestamp(timestamp, &ends).await;
            }
            "to-offset" => {
                (ends.keys().map(|key| (key.clone(), Offset::ZERO)).collect(), number()?)
            }
            "from-file" => (self.offsets_from_file(text).await?, 0),
            "shift-by" => {
                // A partition without a committed offset is shifted from its end.
                let committed = self.admin.group_offsets(self.group).await?;
                let mut bases = ends.clone();
                bases.extend(committed.into_iter().map(|(key, entry)| (key, entry.offset)));
                (bases, number()?)
            }
            // `--to-earliest`, which is the default.
            _ => return Ok(start_offsets),
        };

        let mut targets = Offsets::new();
        for (key, end) in sort_in_java_hash_order(&ends) {
            // Only `--from-file` can leave out a partition.
            let Some(base) = bases.get(key) else {
                let (topic, index) = key;
                return Err(EarlyExit::illegal_argument(format!(
                    "file {text} has no offset for partition {topic}-{index}"
                )));
            };

            let requested = base.to_wire().saturating_add(shift);
            let start = start_offsets.get(key).copied().unwrap_or_default();
            targets.insert(key.clone(), clamp_to_log_range(requested, start, *end));
        }
        Ok(targets)
    }

    async fn offsets_for_timestamp(&self, millis: i64, ends: &Offsets) -> ToolResult<Offsets> {
        let mut found =
            self.list_offsets("input", OffsetSpec::At(Timestamp(millis.max(0)))).await?;
        for (key @ (topic, index), end) in sort_in_java_hash_order(ends) {
            found.entry(key.clone()).or_insert_with(|| {
                print_line(&format!(
                    "Partition {index} from topic {topic} is empty, without a committed record. Falling back to latest \
                     known offset."
                ));
                *end
            });
        }
        Ok(found)
    }

    async fn offsets_from_file(&self, path: &str) -> ToolResult<Offsets> {
        let loaded =
            saved_offsets::load(self.admin.client(), path, &[self.group.to_owned()], &[self.group])
                .await;
        let (plans, warnings) = loaded.map_err(|unusable| match unusable {
            LoadOffsetsError::Unreadable(reason) => {
                EarlyExit::fail_with_stderr(format!("ERROR: Unable to read file {path}{reason}"))
            }
            LoadOffsetsError::Invalid(lines) => {
                EarlyExit::fail_with_stderr(format!("ERROR: {}", lines.join("\n")))
            }
            LoadOffsetsError::Client(error) => error.into(),
        })?;
        warnings.iter().for_each(|text| print_error(&format!("Warning: {text}")));
        Ok(plans.into_values().flatten().collect())
    }

    async fn list_offsets(&self, kind: &str, spec: OffsetSpec) -> ToolResult<Offsets> {
        let mut found = Offsets::new();
        for (topic, partitions) in
            self.topics_of_kind(kind).into_iter().filter_map(|name| self.topics.get_key_value(name))
        {
            for (index, entry) in self.admin.list_offsets(topic, partitions, spec).await? {
                found.extend(entry?.offset.map(|offset| ((topic.clone(), index), offset)));
            }
        }
        Ok(found)
    }
}

fn clamp_to_log_range(requested: i64, start: Offset, end: Offset) -> Offset {
    let (relation, bound) = match Offset::from_wire(requested) {
        Some(offset) if end <= offset => ("higher than latest", end),
        Some(offset) if start < offset => return offset,
        _ => ("lower than earliest", start),
    };
    print_line(&format!(
        "New offset ({requested}) is {relation} offset. Value will be set to {bound}"
    ));
    bound
}

fn sort_in_java_hash_order(offsets: &Offsets) -> Vec<(&Partition, &Offset)> {
    let mut all: Vec<_> = offsets.iter().collect();
    sort_in_hash_map_order_by(&mut all, HASH_MAP_CAPACITY, |((topic, index), _)| {
        partition_hash(topic, *index)
    });
    all
}

/// Whether the name matches Kafka Streams' naming scheme for this application's internal topics.
pub(super) fn is_internal_topic_of(application: &str, topic: &str) -> bool {
    let suffixes = [
        "-changelog",
        "-repartition",
        "-subscription-registration-topic",
        "-subscription-response-topic",
    ];
    let join_suffixes =
        ["-KTABLE-FK-JOIN-SUBSCRIPTION-REGISTRATION", "-KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE"];
    let join = topic.strip_suffix("-topic").and_then(|rest| rest.rsplit_once('-'));
    let is_join = join.is_some_and(|(name, number)| {
        number.parse::<u64>().is_ok() && join_suffixes.iter().any(|suffix| name.ends_with(suffix))
    });
    topic.starts_with(&format!("{application}-"))
        && (is_join || suffixes.iter().any(|suffix| topic.ends_with(suffix)))
}
