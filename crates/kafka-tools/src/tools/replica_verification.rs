//! `kafka-replica-verification`: fetches from every replica and compares their batch checksums, until it is stopped.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ottla_client::{Admin, ClientError, OffsetSpec, TopicPartition};
use ottla_protocol::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use ottla_protocol::fetch_response::PartitionData;
use ottla_record::Batches;
use ottla_types::{NodeId, Offset, PartitionIndex, Timestamp};

use crate::connect::{Properties, admin, validate_bootstrap};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::handle_help_or_version;
use crate::java::IncludeList;
use crate::java_time::{format_local, now};
use crate::joptsimple::{OptionSpec, Options, option_with_argument};
use crate::output::{print_error, print_line};

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument("broker-list", "host:port,...", "REQUIRED: the brokers to connect to."),
    option_with_argument("command-config", "file", "A properties file with client configs."),
    option_with_argument(
        "fetch-size",
        "bytes",
        "Maximum bytes per partition in a fetch; 1048576 by default.",
    ),
    option_with_argument(
        "max-wait-ms",
        "ms",
        "How long to wait when there are no new records; 1000 by default.",
    ),
    option_with_argument(
        "topics-include",
        "regex",
        "A regular expression that selects the topics; all topics by default.",
    ),
    option_with_argument(
        "time",
        "timestamp",
        "Where to start: a timestamp, -1 for the latest offset (the default) or -2 for the earliest.",
    ),
    option_with_argument(
        "report-interval-ms",
        "ms",
        "The interval between lag reports; 30000 by default.",
    ),
];

/// The last Fetch version that identifies topics by name.
const MAX_FETCH_VERSION: i16 = 12;

/// The verification progress of a partition.
struct PartitionProgress {
    next_offset: Offset,
    high_watermark: Offset,
    /// The last offset and checksum of each batch that each replica returned in this round.
    replicas: BTreeMap<NodeId, Vec<(Offset, u32)>>,
}

type ProgressByPartition = BTreeMap<TopicPartition, PartitionProgress>;

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments)?;
    handle_help_or_version(
        &options,
        "Validate that all replicas for a set of topics have the same data.",
    )?;
    options.require(&["broker-list"]).map_err(EarlyExit::Usage)?;
    let brokers = options.value("broker-list")?.unwrap_or_default();
    validate_bootstrap(brokers).map_err(EarlyExit::Usage)?;

    let admin = admin(
        brokers,
        &Properties::load_optional(options.value("command-config")?)?,
        "replicaVerificationTool",
    )?;

    let size = options.number("fetch-size")?.unwrap_or(1 << 20);
    let pause = Duration::from_millis(options.number("max-wait-ms")?.unwrap_or(1_000));
    let interval = Duration::from_millis(options.number("report-interval-ms")?.unwrap_or(30_000));

    let mut partitions = initial_progress(&admin, &options).await?;
    // Whether the latest fetch from each broker succeeded, so that an outage is reported only once.
    let mut is_reachable: BTreeMap<NodeId, bool> =
        partitions.values().flat_map(|state| state.replicas.keys().map(|id| (*id, true))).collect();

    print_timestamped("verification process is started");
    let mut reported = Instant::now();
    loop {
        for (broker, reachable) in &mut is_reachable {
            let fetched = fetch(&admin, *broker, size, &mut partitions).await;
            let was_reachable = *reachable;
            *reachable = fetched.is_ok();
            if was_reachable && let Err(error) = fetched {
                print_error(&format!(
                    "Temporarily unable to verify the replicas on broker {broker}: {error}"
                ));
            }
        }

        let has_advanced = compare_all(&mut partitions)?;

        if reported.elapsed() >= interval {
            report_max_lag(&partitions);
            reported = Instant::now();
        }
        if !has_advanced {
            tokio::time::sleep(pause).await;
        }
    }
}

/// Compares the fetched batches and prints the findings. Returns whether any partition advanced.
fn compare_all(partitions: &mut ProgressByPartition) -> ToolResult<bool> {
    let mut has_advanced = false;
    for (partition, progress) in partitions {
        let before = progress.next_offset;
        progress.compare_replica_batches(&mut |finding| {
            print_timestamped(&format!("partition {partition}{finding}"))
        })?;
        has_advanced |= before != progress.next_offset;
    }
    Ok(has_advanced)
}

fn print_timestamped(text: &str) {
    print_line(&format!("{}: {text}", format_local(now(), "%Y-%m-%d %H:%M:%S,%3f")));
}

fn report_max_lag(partitions: &ProgressByPartition) {
    let lags = partitions.iter().map(|(name, state)| {
        (state.high_watermark.0.saturating_sub(state.next_offset.0), name, state.next_offset)
    });
    if let Some((lag, name, offset)) = lags.max() {
        print_timestamped(&format!(
            "max lag is {lag} for partition {name} at offset {offset} among {} partitions",
            partitions.len()
        ));
    }
}

async fn initial_progress(admin: &Admin, options: &Options) -> ToolResult<ProgressByPartition> {
    let include = IncludeList::new(options.value("topics-include")?.unwrap_or(".*"))?;
    let spec = match options.number("time")? {
        None | Some(-1) => OffsetSpec::Latest,
        Some(-2) => OffsetSpec::Earliest,
        Some(time) => OffsetSpec::At(Timestamp(time)),
    };

    let topics = admin.client().metadata(None, false).await?.topics;
    let mut partitions = ProgressByPartition::new();
    for topic in topics.iter().filter(|topic| include.allows(&topic.name)) {
        let indexes: Vec<_> = topic.partitions.iter().map(|partition| partition.index).collect();
        let mut ends = admin.list_offsets(&topic.name, &indexes, OffsetSpec::Latest).await?;
        let mut starting_points = admin.list_offsets(&topic.name, &indexes, spec).await?;

        for partition in &topic.partitions {
            let end = ends.remove(&partition.index).transpose()?;
            let start = starting_points.remove(&partition.index).transpose()?;
            let high_watermark = end.and_then(|listed| listed.offset).unwrap_or_default();
            let next_offset = start.and_then(|listed| listed.offset).unwrap_or(high_watermark);
            let replicas = partition.replicas.iter().map(|id| (*id, Vec::new())).collect();
            partitions.insert(
                TopicPartition::new(&topic.name, partition.index),
                PartitionProgress { next_offset, high_watermark, replicas },
            );
        }
    }

    if partitions.is_empty() {
        return Err(EarlyExit::fail_with_stderr(
            "No topics found: the cluster has no topics, or none match --topics-include.",
        ));
    }
    Ok(partitions)
}

/// Fetches from `broker` as a consumer, which also works on followers (KIP-392). A partition error yields no batches,
/// so that replica is treated as lagging.
async fn fetch(
    admin: &Admin,
    broker: NodeId,
    size: i32,
    partitions: &mut ProgressByPartition,
) -> Result<(), ClientError> {
    let hosted = partitions.iter().filter(|(_, state)| state.replicas.contains_key(&broker));
    let topics = hosted.map(|(name, state)| FetchTopic {
        topic: name.topic.as_str().into(),
        partitions: [FetchPartition {
            partition: name.partition.to_wire(),
            fetch_offset: state.next_offset.to_wire(),
            partition_max_bytes: size,
            ..Default::default()
        }]
        .into(),
        ..Default::default()
    });
    let request = FetchRequest { topics: topics.collect(), ..Default::default() };

    let timeout = admin.client().options().connection.request_timeout;
    let response = admin
        .client()
        .connect_to_broker(broker)
        .await?
        .send_capped(&request, MAX_FETCH_VERSION, timeout)
        .await?;

    for topic in &response.responses {
        for data in &topic.partitions {
            let name = PartitionIndex::from_wire(data.partition_index)
                .map(|index| TopicPartition::new(topic.topic.as_str(), index));
            let Some(progress) = name.and_then(|name| partitions.get_mut(&name)) else { continue };
            progress.record_fetch(broker, data);
        }
    }

    Ok(())
}

impl PartitionProgress {
    /// Keeps the batches that `broker` returned for the next comparison.
    fn record_fetch(&mut self, broker: NodeId, data: &PartitionData) {
        let high_watermark = Offset::from_wire(data.high_watermark).unwrap_or_default();
        self.high_watermark = self.high_watermark.max(high_watermark);

        let bytes = data.records.as_ref().and_then(|records| records.as_bytes());
        let batches = Batches::new(bytes.cloned().unwrap_or_default()).map_while(Result::ok);
        let checksums = batches.map(|batch| (batch.header().last_offset(), batch.header().crc));
        self.replicas.insert(broker, checksums.collect());
    }

    /// Compares the batches that all replicas have returned, and advances past them. Fails if batch boundaries differ,
    /// since nothing after that can be compared.
    fn compare_replica_batches(&mut self, report: &mut dyn FnMut(String)) -> ToolResult<()> {
        let fetched: Vec<_> =
            self.replicas.iter_mut().map(|(id, batches)| (*id, std::mem::take(batches))).collect();
        let Some(((first, first_batches), others)) = fetched.split_first() else { return Ok(()) };

        let common = fetched.iter().map(|(_, batches)| batches.len()).min().unwrap_or(0);
        for (at, (offset, crc)) in first_batches.iter().take(common).enumerate() {
            for (other, (other_offset, other_crc)) in
                others.iter().filter_map(|(id, batches)| Some((id, batches.get(at)?)))
            {
                if offset != other_offset {
                    report(format!(
                        ": replica {first}'s offset {offset} doesn't match replica {other}'s offset {other_offset}"
                    ));
                    return Err(EarlyExit::fail_with_stderr(""));
                }
                if crc != other_crc {
                    report(format!(
                        " has unmatched checksum at offset {offset}; replica {first}'s checksum {crc}; replica {other}'s \
                         checksum {other_crc}"
                    ));
                }
            }
            self.next_offset = Offset(offset.0 + 1);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_only_batches_returned_by_all_replicas() {
        let check = |other: &[(u64, u32)]| {
            let batches = |all: &[(u64, u32)]| {
                all.iter().map(|(offset, crc)| (Offset(*offset), *crc)).collect()
            };
            let replicas =
                [(NodeId(1), batches(&[(4, 40), (9, 90)])), (NodeId(2), batches(other))].into();
            let mut progress =
                PartitionProgress { next_offset: Offset(0), high_watermark: Offset(10), replicas };
            let mut findings = String::new();
            let is_ok =
                progress.compare_replica_batches(&mut |finding| findings += &finding).is_ok();
            format!("{is_ok} {}{findings}", progress.next_offset)
        };
        assert_eq!(check(&[]), "true 0");
        assert_eq!(check(&[(4, 40)]), "true 5");
        assert!(
            check(&[(4, 41), (9, 90)]).starts_with("true 10 has unmatched checksum at offset 4;")
        );
        assert_eq!(
            check(&[(4, 40), (8, 90)]),
            "false 5: replica 1's offset 9 doesn't match replica 2's offset 8"
        );
    }
}
