//! `ottla topic`: list, describe, create, alter, delete, trim.

mod trim;

use clap::{Args, Subcommand};
use ottla_admin::diagnosis::CAPPED_MIN_ISR_ADVICE;
use ottla_admin::topics::{TopicReport, add_log_offsets, describe_topic, require_topic};
use ottla_admin::{Exit, Failure};
use ottla_cli_support::pluralize;
use ottla_client::{Admin, AlterOp, ConfigAlteration, ConfigResource, NewTopic, ResourceType};
use ottla_types::ErrorCode;
use serde::Serialize;

use super::report_failures;
use super::tier::protect_metadata_topic;
use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::output::{Render, TableRow, Text, format_list, format_or_dash};
use crate::table::Table;
use crate::terminal::Terminal;
use crate::units::parse_config;

/// Commands of `ottla topic`.
#[derive(Debug, Subcommand)]
pub(crate) enum TopicCommand {
    /// List topics
    #[command(alias = "ls")]
    List {
        /// Include internal topics
        #[arg(long)]
        internal: bool,
    },
    /// Show the partitions, replicas and config overrides of topics
    Describe {
        /// Topic names
        #[arg(required = true)]
        topics: Vec<String>,
        /// Show the start and end offset of each partition
        #[arg(long)]
        offsets: bool,
    },
    /// Create topics
    Create(CreateArgs),
    /// Add partitions to a topic, or change its configs
    Alter(AlterArgs),
    /// Delete topics and all their records
    Delete(DeleteArgs),
    /// Delete the oldest records of a topic
    Trim(trim::TrimArgs),
}

/// Arguments of `ottla topic create`.
#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Topic names
    #[arg(required = true)]
    topics: Vec<String>,
    /// Number of partitions; defaults to the cluster's num.partitions
    #[arg(short, long, value_parser = clap::value_parser!(u32).range(1..))]
    partitions: Option<u32>,
    /// Replication factor; defaults to the cluster's default.replication.factor
    #[arg(short, long, alias = "replicas", value_parser = clap::value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,
    /// Set a topic config (repeatable); times and sizes accept units, such as 7d or 10GB
    #[arg(short, long = "config", aliases = ["set", "topic-config"], value_name = "KEY=VALUE", value_parser = parse_config)]
    configs: Vec<(String, String)>,
    /// Do not fail if a topic already exists
    #[arg(long)]
    if_not_exists: bool,
    /// Validate the request without creating the topics
    #[arg(long)]
    dry_run: bool,
}

/// Arguments of `ottla topic alter`.
#[derive(Debug, Args)]
pub(crate) struct AlterArgs {
    /// Topic name
    topic: String,
    /// New partition count; can only be increased
    #[arg(short, long, value_parser = clap::value_parser!(u32).range(1..))]
    partitions: Option<u32>,
    /// Set a topic config (repeatable); times and sizes accept units, such as 7d or 10GB
    #[arg(short, long = "config", visible_alias = "set", short_alias = 's', value_name = "KEY=VALUE", value_parser = parse_config)]
    configs: Vec<(String, String)>,
    /// Delete a topic config, reverting to its default (repeatable)
    #[arg(short, long = "delete-config", alias = "delete", value_name = "KEY")]
    deletes: Vec<String>,
    /// Validate the change without applying it
    #[arg(long)]
    dry_run: bool,
}

/// Arguments of `ottla topic delete`.
#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// Topic names
    #[arg(required = true)]
    topics: Vec<String>,
    /// Do not fail if a topic does not exist
    #[arg(long)]
    if_exists: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Show what would be deleted without deleting it
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn run(
    command: TopicCommand,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let admin = create_admin(connection)?;
    match command {
        TopicCommand::List { internal } => list_topics(&admin, internal, terminal).await,
        TopicCommand::Describe { topics, offsets } => {
            describe(&admin, &topics, offsets, terminal).await
        }
        TopicCommand::Create(args) => create(&admin, &args, terminal).await,
        TopicCommand::Alter(args) => alter(&admin, &args, terminal).await,
        TopicCommand::Delete(args) => delete(&admin, &args, terminal).await,
        TopicCommand::Trim(args) => trim::run(&admin, &args, terminal).await,
    }
}

#[derive(Serialize)]
struct TopicRow {
    name: String,
    id: String,
    partitions: usize,
    replication_factor: usize,
    internal: bool,
}

impl TableRow for TopicRow {
    const HEADER: &'static [&'static str] = &["name", "partitions", "replicas"];

    fn cells(&self) -> Vec<String> {
        let numbers = [self.partitions, self.replication_factor].map(|n| n.to_string());
        [self.name.clone()].into_iter().chain(numbers).collect()
    }
}

async fn list_topics(admin: &Admin, internal: bool, terminal: Terminal) -> Result<Exit, Failure> {
    let metadata = admin.client().metadata(None, false).await?;
    let mut topics: Vec<TopicRow> = metadata
        .topics
        .into_iter()
        .filter(|topic| internal || !topic.internal)
        .map(|topic| TopicRow {
            id: topic.id.to_string(),
            partitions: topic.partitions.len(),
            replication_factor: topic.partitions.first().map_or(0, |it| it.replicas.len()),
            internal: topic.internal,
            name: topic.name,
        })
        .collect();
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    terminal.print_rows(topics, "No topics.")?;
    Ok(Exit::Ok)
}

impl Render for Vec<TopicReport> {
    fn text(&self, text: &mut Text) {
        for topic in self {
            text.blank_line();
            text.field("topic", &topic.name);
            text.field("id", &topic.id);
            if topic.internal {
                text.field("internal", "yes");
            }
            if topic.configs.is_none() {
                text.field("configs", "not permitted");
            }
            for (at, (key, value)) in topic.configs.iter().flatten().enumerate() {
                let label = if at == 0 { "configs" } else { "" };
                text.field(label, format!("{key}={}", value.as_deref().unwrap_or("")));
            }
            text.blank_line();
            text.table(&partition_table(topic));
        }
    }
}

fn partition_table(topic: &TopicReport) -> Table {
    let with_offsets = topic.partitions.iter().any(|it| it.end_offset.is_some());
    let mut header = vec!["partition", "leader", "replicas", "isr", "offline"];
    if with_offsets {
        header.extend(["start", "end", "records"]);
    }

    let mut table = Table::new(&header);
    for it in &topic.partitions {
        let mut cells = vec![it.partition.to_string(), format_or_dash(it.leader)];
        cells.extend([&it.replicas, &it.isr, &it.offline].map(|ids| format_list(ids)));
        if with_offsets {
            let count = it.end_offset.zip(it.start_offset);
            let count = count.map(|(end, start)| end.saturating_sub(start));
            cells.extend([it.start_offset, it.end_offset, count].map(format_or_dash));
        }
        table.row(cells);
    }
    table
}

async fn describe(
    admin: &Admin,
    names: &[String],
    offsets: bool,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mut found = Vec::new();
    let mut failures = Vec::new();
    for name in names {
        match fetch_report(admin, name, offsets, terminal).await {
            Ok(topic) => found.push(topic),
            Err(failure) => failures.push(failure),
        }
    }
    if !found.is_empty() {
        terminal.print(&found)?;
    }
    Ok(report_failures(terminal, names.len(), failures))
}

async fn fetch_report(
    admin: &Admin,
    name: &str,
    offsets: bool,
    terminal: Terminal,
) -> Result<TopicReport, Failure> {
    let mut topic = describe_topic(admin, name, &terminal).await?;
    if offsets {
        add_log_offsets(admin, &mut topic).await?;
    }
    Ok(topic)
}

#[derive(Serialize)]
struct CreateResult {
    name: String,
    id: Option<String>,
    partitions: Option<u32>,
    replication_factor: Option<u16>,
    outcome: &'static str,
}

impl Render for Vec<CreateResult> {
    fn text(&self, text: &mut Text) {
        for topic in self {
            let size = topic.partitions.map(|count| {
                let replicas = topic.replication_factor.unwrap_or(1);
                format!(", {}, {}", pluralize(count, "partition"), pluralize(replicas, "replica"))
            });
            text.line(format!("{} {}{}", topic.name, topic.outcome, size.unwrap_or_default()));
        }
    }
}

async fn create(admin: &Admin, args: &CreateArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let new_topic = |name: &String| NewTopic {
        name: name.clone(),
        partitions: args.partitions,
        replication_factor: args.replication_factor,
        configs: args.configs.clone(),
        ..NewTopic::default()
    };
    let topics: Vec<_> = args.topics.iter().map(new_topic).collect();
    let results = admin.create_topics(&topics, args.dry_run).await?;

    let mut created = Vec::new();
    let mut failures = Vec::new();
    for (topic, result) in topics.iter().zip(results) {
        let info = match result {
            Ok(info) => Some(info),
            Err(rejection)
                if args.if_not_exists && rejection.code == ErrorCode::TopicAlreadyExists =>
            {
                None
            }
            Err(rejection) => {
                failures.push(Failure::from(rejection));
                continue;
            }
        };

        created.push(CreateResult {
            name: topic.name.clone(),
            id: if args.dry_run { None } else { info.as_ref().map(|info| info.id.to_string()) },
            partitions: info.as_ref().and_then(|info| info.partitions),
            replication_factor: info.as_ref().and_then(|info| info.replication_factor),
            outcome: match (&info, args.dry_run) {
                (None, _) => "exists already",
                (Some(_), true) => "would be created",
                (Some(_), false) => "created",
            },
        });
    }

    for topic in &created {
        if let Some(replicas) = topic.replication_factor {
            warn_if_min_isr_is_capped(&topic.name, replicas.into(), &args.configs, terminal);
        }
    }

    // A topic has no id in a dry run, or if it existed already.
    let new = created.iter().filter(|it| it.id.is_some()).map(|it| it.name.as_str());
    wait_until_listed(admin, new.collect(), terminal).await;
    if !created.is_empty() {
        terminal.print(&created)?;
    }
    Ok(report_failures(terminal, topics.len(), failures))
}

fn warn_if_min_isr_is_capped(
    topic: &str,
    replicas: usize,
    configs: &[(String, String)],
    terminal: Terminal,
) {
    let given = configs.iter().rfind(|(key, _)| key == "min.insync.replicas");

    if let Some(min) = given.and_then(|(_, value)| value.trim().parse::<usize>().ok())
        && min > replicas
    {
        terminal.warn(format!(
            "topic {topic} has min.insync.replicas={min}, but {}. {CAPPED_MIN_ISR_ADVICE}",
            pluralize(replicas, "replica")
        ));
    }
}

/// Waits until a broker reports the new topics, so that the next command finds them. That takes seconds if the broker
/// is creating or deleting thousands of logs.
async fn wait_until_listed(admin: &Admin, names: Vec<&str>, terminal: Terminal) {
    const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);
    let is_unknown = Some(ErrorCode::UnknownTopicOrPartition);
    let wait = async {
        // Any other error does not concern the creation, and the next command reports it.
        while !names.is_empty()
            && let Ok(metadata) = admin.client().metadata(Some(&names), false).await
            && metadata.topics.iter().any(|it| it.error.as_ref().map(|it| it.code) == is_unknown)
        {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    if tokio::time::timeout(TIMEOUT, wait).await.is_err() {
        terminal.warn("the brokers do not report every new topic yet; clients may have to retry");
    }
}

async fn alter(admin: &Admin, args: &AlterArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let set = args.configs.iter().map(|(name, value)| ConfigAlteration {
        name: name.clone(),
        op: AlterOp::Set,
        value: Some(value.clone()),
    });
    let delete = args.deletes.iter().map(|name| ConfigAlteration {
        name: name.clone(),
        op: AlterOp::Delete,
        value: None,
    });
    let changes: Vec<_> = set.chain(delete).collect();
    if changes.is_empty() && args.partitions.is_none() {
        return Err(Failure::usage(
            "nothing to alter: specify --partitions, --config or --delete-config",
        ));
    }

    let topic = require_topic(admin, &args.topic).await?;
    let removes_records = |it: &ConfigAlteration| {
        (it.name.starts_with("retention.") || it.name == "cleanup.policy")
            && !matches!(it.value.as_deref(), Some("-1" | "delete"))
    };
    if args.partitions.is_some() || changes.iter().any(removes_records) {
        protect_metadata_topic(admin, &args.topic, terminal).await?;
    }

    let would = if args.dry_run { "would be " } else { "" };
    let resource = ConfigResource::new(ResourceType::Topic, args.topic.as_str());

    if let Some(count) = args.partitions {
        // Added partitions cannot be removed, so the configs are validated first.
        if !changes.is_empty() {
            let validate_only = true;
            admin.alter_configs(&resource, &changes, validate_only).await?;
        }

        admin.create_partitions(&args.topic, count, args.dry_run).await?;
        terminal.info(format!(
            "{}: {would}increased to {}",
            args.topic,
            pluralize(count, "partition")
        ));
    }

    if !changes.is_empty() {
        admin.alter_configs(&resource, &changes, args.dry_run).await?;
        terminal.info(format!(
            "{}: {} {would}changed",
            args.topic,
            pluralize(changes.len(), "config")
        ));
    }

    if let Some(replicas) = topic.partitions.iter().map(|it| it.replicas.len()).min() {
        warn_if_min_isr_is_capped(&args.topic, replicas, &args.configs, terminal);
    }
    Ok(Exit::Ok)
}

async fn delete(admin: &Admin, args: &DeleteArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let mut present = Vec::new();
    let mut failures = Vec::new();
    for name in &args.topics {
        protect_metadata_topic(admin, name, terminal).await?;
        match require_topic(admin, name).await {
            Ok(_) => present.push(name.as_str()),
            Err(failure) if args.if_exists && failure.exit == Exit::NotFound => {
                terminal.info(format!("{name} does not exist"));
            }
            Err(failure) => failures.push(failure),
        }
    }

    if args.dry_run {
        present.iter().for_each(|name| terminal.info(format!("{name} would be deleted")));
        return Ok(report_failures(terminal, args.topics.len(), failures));
    }

    if !present.is_empty() {
        let question = format!("Delete {}, including all records?", present.join(", "));
        terminal.confirm(args.yes, &question)?;
        for (name, result) in present.iter().zip(admin.delete_topics(&present).await?) {
            match result {
                Ok(()) => terminal.info(format!("{name} deleted")),
                Err(rejection) => failures.push(rejection.into()),
            }
        }
    }
    Ok(report_failures(terminal, args.topics.len(), failures))
}
