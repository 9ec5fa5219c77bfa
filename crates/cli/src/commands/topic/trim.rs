//! `ottla topic trim`: deletes the oldest records of a topic.

use std::collections::BTreeMap;

use clap::Args;
use ottla_auth::Operation;
use ottla_cli_support::offset_reset::{LeaderlessPolicy, lookup_offsets};
use ottla_cli_support::pluralize;
use ottla_client::{Admin, BrokerError, ConfigResource, OffsetSpec, ResourceType};
use ottla_protocol::{MetadataRequest, metadata_request::MetadataRequestTopic};
use ottla_types::{ErrorCode, Offset, PartitionIndex};

use super::{requested_partitions, require_topic};
use crate::commands::report_failures;
use crate::commands::tier::protect_metadata_topic;
use crate::exit::{Exit, Failure};
use crate::terminal::Terminal;
use crate::units::{Time, format_time};

const ONLY_COMPACTED: &str = "cleanup.policy does not include delete";

/// Arguments of `ottla topic trim`.
#[derive(Debug, Args)]
pub(crate) struct TrimArgs {
    /// Topic name
    topic: String,
    /// Delete the records before this offset, or before @TIME, such as @2024-01-31 or @-7d; `end` deletes all records
    #[arg(long, value_name = "WHERE")]
    before: String,
    /// Only trim this partition, or these, as in 0,1 (repeatable)
    #[arg(
        short,
        long = "partition",
        alias = "partitions",
        value_delimiter = ',',
        value_name = "N"
    )]
    partitions: Vec<u32>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Show what would be deleted without deleting it
    #[arg(long)]
    dry_run: bool,
}

/// The offset before which to delete in each partition; `None` for all records.
type Targets = BTreeMap<PartitionIndex, Option<Offset>>;

/// The targets, and a description of the records before them.
async fn trim_targets(
    admin: &Admin,
    args: &TrimArgs,
    terminal: Terminal,
) -> Result<(Targets, String), Failure> {
    let text = args.before.as_str();
    let invalid = |reason: &str| Failure::usage(format!("invalid --before {text:?}: {reason}"));
    let time = text.strip_prefix('@').map(Time::parse).transpose().map_err(|it| invalid(&it))?;
    // A time in another unit lies far in the future, and would delete every record.
    if let Some(time) = time.as_ref().filter(|time| time.is_in_future()) {
        let time = format_time(time.millis);
        return Err(invalid(&format!("{time} is in the future; use `end` to delete all records")));
    }

    let before = (time.is_none() && text != "end").then(|| text.parse().map(Offset)).transpose();
    let before = before.map_err(|_| invalid("expected an offset, @TIME or `end`"))?;

    let indexes =
        requested_partitions(&require_topic(admin, &args.topic).await?, &args.partitions)?;
    let Some(time) = time else {
        let scope = before
            .map_or_else(|| "all records".to_owned(), |o| format!("records before offset {o}"));
        return Ok((indexes.into_iter().map(|index| (index, before)).collect(), scope));
    };

    // Look up the end first, so that records that are produced in the meantime are kept.
    let partitions = Vec::from_iter(indexes.into_iter().map(|index| (args.topic.clone(), index)));
    let lookup = |spec| lookup_offsets(admin, &partitions, spec, LeaderlessPolicy::Fail);
    let mut offsets = lookup(OffsetSpec::Latest).await?;
    offsets.extend(lookup(OffsetSpec::At(time.timestamp(terminal))).await?);
    let targets = offsets.into_iter().map(|((_, index), offset)| (index, Some(offset)));
    Ok((targets.collect(), format!("records before {}", format_time(time.millis))))
}

pub(super) async fn run(
    admin: &Admin,
    args: &TrimArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    protect_metadata_topic(admin, &args.topic, terminal).await?;
    let (targets, scope) = trim_targets(admin, args, terminal).await?;
    let describe =
        |count| format!("{scope} in {} of topic {}", pluralize(count, "partition"), args.topic);

    if args.dry_run {
        let failures = predict_failures(admin, &args.topic, &targets, terminal).await?;
        if failures.len() < targets.len() {
            terminal.info(format!("would delete {}", describe(targets.len() - failures.len())));
        }
        return Ok(report_failures(terminal, targets.len(), failures));
    }

    terminal.confirm(args.yes, &format!("Delete {}?", describe(targets.len())))?;
    let mut failures = Vec::new();
    for (index, result) in admin.delete_records(&args.topic, &targets).await? {
        match result {
            Ok(start) => {
                terminal.info(format!("{}-{index}: log start offset is now {start}", args.topic))
            }
            Err(mut rejection) => {
                // The response has no message, and the error code has only this cause.
                if rejection.code == ErrorCode::PolicyViolation {
                    rejection.message = Some(ONLY_COMPACTED.to_owned());
                }
                failures.push(rejection.into());
            }
        }
    }
    Ok(report_failures(terminal, targets.len(), failures))
}

/// The partitions' errors that a DeleteRecords request would get. That API cannot validate without deleting.
async fn predict_failures(
    admin: &Admin,
    topic: &str,
    targets: &Targets,
    terminal: Terminal,
) -> Result<Vec<Failure>, Failure> {
    if !may_delete(admin, topic).await? {
        let what = format!("records of {topic} (requires Delete on topic {topic})");
        return Err(
            BrokerError { what, code: ErrorCode::TopicAuthorizationFailed, message: None }.into()
        );
    }

    let resource = ConfigResource::new(ResourceType::Topic, topic);
    let configs = match admin.describe_configs(&resource, None, false).await {
        Err(error) if error.code() == Some(ErrorCode::TopicAuthorizationFailed) => {
            terminal
                .warn(format!("checking cleanup.policy requires DescribeConfigs on topic {topic}"));
            Vec::new()
        }
        configs => configs?,
    };
    let config =
        |name| configs.iter().find(|it| it.name == name).and_then(|it| it.value.as_deref());
    let is_only_compacted =
        config("cleanup.policy").is_some_and(|it| it.contains("compact") && !it.contains("delete"));
    // A topic that is being restored can skip records that it has not imported yet.
    let is_restoring = config("ottla.tier.source").is_some_and(|source| !source.is_empty());

    let partitions = Vec::from_iter(targets.keys().copied());
    let mut failures = Vec::new();

    for (index, end) in admin.list_offsets(topic, &partitions, OffsetSpec::Latest).await? {
        let before = targets.get(&index).copied().flatten();
        let rejection = |code, message| BrokerError {
            what: format!("records of {topic}-{index}"),
            code,
            message: Some(message),
        };

        let error = match end.map(|end| end.offset.unwrap_or_default()) {
            Err(error) => error,
            Ok(end) if Some(end) < before && !is_restoring => {
                rejection(ErrorCode::OffsetOutOfRange, format!("the log ends at offset {end}"))
            }
            Ok(_) if is_only_compacted => {
                rejection(ErrorCode::PolicyViolation, ONLY_COMPACTED.to_owned())
            }
            Ok(_) => continue,
        };
        failures.push(error.into());
    }
    Ok(failures)
}

async fn may_delete(admin: &Admin, topic: &str) -> Result<bool, Failure> {
    let request = MetadataRequest {
        topics: Some(vec![MetadataRequestTopic { name: Some(topic.into()), ..Default::default() }]),
        allow_auto_topic_creation: false,
        include_topic_authorized_operations: true,
        ..MetadataRequest::default()
    };
    let response = admin.client().send_to_any_broker(&request).await?;

    // A broker that does not report the operations returns a negative number.
    let operations = response.topics.first().map_or(-1, |topic| topic.topic_authorized_operations);
    Ok(operations < 0 || operations & (1 << Operation::Delete.code()) != 0)
}
