//! `ottla tier`: status, check, rebuild, restore.

mod catalog;
mod check;
mod rebuild;
mod restore;
mod status;
mod store;

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Subcommand;
use ottla_cli_support::leader_requests::{PartitionResults, list_offsets};
use ottla_client::{Admin, OffsetSpec, ResourceType, TopicMetadata};
use ottla_protocol::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use ottla_tier::{Catalog, METADATA_TOPIC};
use ottla_types::{ErrorCode, Offset, Timestamp, TopicId};

use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::exit::{Exit, Failure};
use crate::terminal::Terminal;
pub(crate) use store::Store;

/// The ListOffsets timestamps of KIP-405 and KIP-1005.
const EARLIEST_LOCAL: OffsetSpec = OffsetSpec::At(Timestamp(-4));
const LATEST_TIERED: OffsetSpec = OffsetSpec::At(Timestamp(-5));

const TOPICS_PER_REQUEST: usize = 500;

/// Commands of `ottla tier`.
#[derive(Debug, Subcommand)]
pub(crate) enum TierCommand {
    /// Show which offsets of each partition are local and which are in remote storage
    Status {
        /// Topic names; by default, all topics that are tiered or have remote segments
        topics: Vec<String>,
    },
    /// Compare the bucket with the metadata of the remote segments
    ///
    /// Reports missing and orphaned objects, missing key pairs, and offsets that are in no segment. Deletes nothing.
    /// Exits with code 10 if it finds a problem.
    Check {
        /// A broker's server.properties, for the bucket and its credentials
        file: PathBuf,
        /// Also download every segment and verify its checksums
        #[arg(long)]
        checksums: bool,
        /// Also write, read, list and delete a small object, to test the permissions
        #[arg(long)]
        write: bool,
    },
    /// Rebuild lost metadata of this cluster's remote segments from the bucket
    ///
    /// Adds the segments whose offsets are neither local nor known to __remote_log_metadata. Changes no object, and can be
    /// interrupted and repeated. Exits with code 3 if offsets remain missing.
    Rebuild(rebuild::RebuildArgs),
    /// Restore topics, ACLs and group offsets of another cluster from its bucket
    ///
    /// The topics refer to the existing objects: no record is downloaded, and no object is changed or ever deleted.
    /// Records that the other cluster had not copied to the bucket are lost. The command can be interrupted and repeated.
    ///
    /// The other cluster must never run again, unless you use --read-only: the topics then follow it. Repeat the command
    /// without that option to make them writable.
    Restore(restore::RestoreArgs),
}

pub(crate) async fn run(
    command: TierCommand,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let admin = create_admin(connection)?;
    match command {
        TierCommand::Status { topics } => status::run(&admin, &topics, terminal).await,
        TierCommand::Rebuild(args) => rebuild::run(&admin, &args, terminal).await,
        TierCommand::Restore(args) => restore::run(&admin, &args, terminal).await,
        TierCommand::Check { file, checksums, write } => {
            let store = Store::from_file(&file)?;
            if write {
                store.probe().await?;
                terminal.info("wrote, read, listed and deleted a test object");
            }
            check::run(&admin, &store, checksums, terminal).await
        }
    }
}

/// Rejects a change that would make remote segments unreadable, if `topic` is their only index.
pub(crate) async fn protect_metadata_topic(
    admin: &Admin,
    topic: &str,
    terminal: Terminal,
) -> Result<(), Failure> {
    if topic != METADATA_TOPIC {
        return Ok(());
    }
    let catalog = catalog::CatalogReader::read(admin, terminal).await?.catalog;
    match catalog.partitions().find(|(_, segments)| !segments.is_empty()) {
        None => Ok(()),
        Some((partition, _)) => {
            let text = format!(
                "{METADATA_TOPIC} is the only index of the remote segments, such as those of {}",
                partition.name
            );
            let hint = "First delete the tiered topics or disable their tiering, and wait until their objects are deleted.";
            Err(Failure::new(Exit::Conflict, text).with_hint(hint))
        }
    }
}

/// The names of the existing topics that refer to another cluster's objects.
pub(crate) async fn restored_topics(
    admin: &Admin,
    terminal: Terminal,
) -> Result<Vec<String>, Failure> {
    let catalog = catalog::CatalogReader::read(admin, terminal).await?.catalog;
    let has_imports = |topic: &TopicMetadata| {
        topic.partitions.iter().any(|partition| {
            catalog.segments((TopicId(topic.id), partition.index)).iter().any(|it| it.is_imported())
        })
    };

    let topics = tiered_topics(admin, &catalog).await?;
    Ok(topics.into_iter().filter(has_imports).map(|topic| topic.name).collect())
}

/// The existing topics that are tiered or have remote segments, ordered by name.
async fn tiered_topics(admin: &Admin, catalog: &Catalog) -> Result<Vec<TopicMetadata>, Failure> {
    let ids: BTreeSet<_> = catalog
        .partitions()
        .filter(|(_, segments)| !segments.is_empty())
        .map(|(partition, _)| partition.topic_id.0)
        .collect();
    let mut topics = admin.client().metadata(None, false).await?.topics;

    // The catalog lacks a topic whose copies all fail, or whose metadata is lost.
    let enabled = topics_with_tiering_enabled(admin, &topics).await?;
    topics.retain(|topic| ids.contains(&topic.id) || enabled.contains(&topic.name));
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(topics)
}

/// Omits the topics whose configs this principal may not describe.
async fn topics_with_tiering_enabled(
    admin: &Admin,
    topics: &[TopicMetadata],
) -> Result<BTreeSet<String>, Failure> {
    let resource = |topic: &TopicMetadata| DescribeConfigsResource {
        resource_type: ResourceType::Topic.code(),
        resource_name: topic.name.as_str().into(),
        configuration_keys: Some(vec!["remote.storage.enable".into()]),
    };

    let mut enabled = BTreeSet::new();
    for chunk in topics.chunks(TOPICS_PER_REQUEST) {
        let resources = chunk.iter().map(resource).collect();
        let request = DescribeConfigsRequest { resources, ..Default::default() };
        let response = admin.client().connect_to_any_broker().await?.send(&request).await?;

        for result in &response.results {
            let name = result.resource_name.to_string();
            match ErrorCode::from_code(result.error_code).unwrap_or(ErrorCode::UnknownServerError) {
                ErrorCode::None => {}
                ErrorCode::TopicAuthorizationFailed | ErrorCode::UnknownTopicOrPartition => {
                    continue;
                }
                code => {
                    let text = format!("failed to describe the configs of topic {name}: {code}");
                    return Err(Failure::new(Exit::Failed, text));
                }
            }

            let mut values = result.configs.iter().filter_map(|config| config.value.as_ref());
            if values.any(|value| value.eq_ignore_ascii_case("true")) {
                enabled.insert(name);
            }
        }
    }

    Ok(enabled)
}

/// One offset of each partition.
struct Offsets(PartitionResults<Option<Offset>>);

impl Offsets {
    async fn look_up(admin: &Admin, topics: &[TopicMetadata], spec: OffsetSpec) -> Self {
        Self(list_offsets(admin.client(), topics, spec, false).await)
    }

    fn get(
        &self,
        topic: &str,
        partition: ottla_types::PartitionIndex,
    ) -> Result<Option<Offset>, String> {
        match self.0.get(topic).and_then(|partitions| partitions.get(&partition)) {
            Some(Ok(offset)) => Ok(*offset),
            Some(Err(error)) => {
                Err(format!("failed to look up the offsets of {topic}-{partition}: {error}"))
            }
            None => Err(format!("the leader did not report the offsets of {topic}-{partition}")),
        }
    }
}
