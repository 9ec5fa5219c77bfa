//! `kafka-replica-verification`: fetches from every replica and compares their batch checksums, until it is stopped.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ottla_client::{Admin, ClientError, OffsetSpec, TopicPartition};
use ottla_protocol::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use ottla_record::Batches;
use ottla_types::{NodeId, Offset, PartitionIndex, Timestamp};

use crate::connect::{Properties, admin, validate_bootstrap};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::help_or_version;
use crate::java::IncludeList;
use crate::java_time::{local, now};
use crate::joptsimple::{OptionSpec, Options, with_argument};
use crate::output::{print_error, print_line};

/// The tool's options.
pub(super) const OPTIONS: &[OptionSpec] = &[
    with_argument("broker-list", "host:port,...", "REQUIRED: the brokers to connect to."),
    with_argument("command-config", "file", "A properties file with client configs."),
    with_argument(
        "fetch-size",
        "bytes",
        "Maximum bytes per partition in a fetch; 1048576 by default.",
    ),
    with_argument(
        "max-wait-ms",
        "ms",
        "How long to wait when there are no new records; 1000 by default.",
    ),
    with_argument(
        "topics-include",
        "regex",
        "A regular expression that selects the topics; all topics by default.",
    ),
    with_argument(
        "time",
        "timestamp",
        "Where to start: a timestamp, -1 for the latest offset (the default) or -2 for the earliest.",
    ),
    with_argument(
        "report-interval-ms",
        "ms",
        "The interval between lag reports; 30000 by default.",
    ),
];

/// The last Fetch version that identifies topics by name.
const FETCH_BY_NAME: i16 = 12;

/// The verification progress of a partition.
struct Progress {
    next: Offset,
    high_watermark: Offset,
    /// The last offset and checksum of each batch that each replica returned in this round.
    replicas: BTreeMap<NodeId, Vec<(Offset, u32)>>,
}

type Partitions = BTreeMap<TopicPartition, Progress>;

/// Runs the tool.
pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments)?;
    help_or_version(
        &options,
        "Validate that all replicas for a set of topics have the same data.",
    )?;
    options.require(&["broker-list"]).map_err(EarlyExit::Usage)?;
    let brokers = options.one("broker-list")?.unwrap_or_default();
    validate_bootstrap(brokers).map_err(EarlyExit::Usage)?;
    let admin = admin(
        brokers,
        &Properties::of_file(options.one("command-config")?)?,
        "replicaVerificationTool",
    )?;
    let size = options.number("fetch-size")?.unwrap_or(1 << 20);
    let pause = Duration::from_millis(options.number("max-wait-ms")?.unwrap_or(1_000));
    let interval = Duration::from_millis(options.number("report-interval-ms")?.unwrap_or(30_000));
    let mut partitions = starts(&admin, &options).await?;
    let mut brokers: BTreeMap<NodeId, bool> =
        partitions.values().flat_map(|one| one.replicas.keys().map(|id| (*id, true))).collect();
    say("verification process is started");
    let mut reported = Instant::now();
    loop {
        for (broker, answered) in &mut brokers {
            let fetched = fetch(&admin, *broker, size, &mut partitions).await;
            if let (true, Err(error)) = (std::mem::replace(answered, fetched.is_ok()), fetched) {
                print_error(&format!(
                    "The replicas on broker {broker} are not verified for now: {error}"
                ));
            }
        }
        let mut moved = false;
        for (partition, progress) in &mut partitions {
            let before = progress.next;
            progress.compare(&mut |finding| say(&format!("partition {partition}{finding}")))?;
            moved |= before != progress.next;
        }
        if interval <= reported.elapsed() {
            report(&partitions);
            reported = Instant::now();
        }
        if !moved {
            tokio::time::sleep(pause).await;
        }
    }
}

fn say(text: &str) {
    print_line(&format!("{}: {text}", local(now(), "%Y-%m-%d %H:%M:%S,%3f")));
}

fn report(partitions: &Partitions) {
    let lags = partitions
        .iter()
        .map(|(name, one)| (one.high_watermark.0.saturating_sub(one.next.0), name, one.next));
    if let Some((lag, name, offset)) = lags.max() {
        say(&format!(
            "max lag is {lag} for partition {name} at offset {offset} among {} partitions",
            partitions.len()
        ));
    }
}

async fn starts(admin: &Admin, options: &Options) -> ToolResult<Partitions> {
    let wanted = IncludeList::new(options.one("topics-include")?.unwrap_or(".*"))?;
    let spec = match options.number("time")? {
        None | Some(-1) => OffsetSpec::Latest,
        Some(-2) => OffsetSpec::Earliest,
        Some(time) => OffsetSpec::At(Timestamp(time)),
    };
    let mut partitions = Partitions::new();
    for topic in admin
        .client()
        .metadata(None, false)
        .await?
        .topics
        .iter()
        .filter(|topic| wanted.allows(&topic.name))
    {
        let indexes: Vec<_> = topic.partitions.iter().map(|one| one.index).collect();
        let mut ends = admin.list_offsets(&topic.name, &indexes, OffsetSpec::Latest).await?;
        let mut starts = admin.list_offsets(&topic.name, &indexes, spec).await?;
        for one in &topic.partitions {
            let [end, start] =
                [&mut ends, &mut starts].map(|all| all.remove(&one.index).transpose());
            let high_watermark = end?.and_then(|at| at.offset).unwrap_or_default();
            let next = start?.and_then(|at| at.offset).unwrap_or(high_watermark);
            let replicas = one.replicas.iter().map(|id| (*id, Vec::new())).collect();
            partitions.insert(
                TopicPartition::new(&topic.name, one.index),
                Progress { next, high_watermark, replicas },
            );
        }
    }
    if partitions.is_empty() {
        return Err(EarlyExit::stderr(
            "No topics found: there is none, or none matches --topics-include.",
        ));
    }
    Ok(partitions)
}

/// Fetches as a consumer, which followers also serve (KIP-392). A replica that returns an error shows up as lag.
async fn fetch(
    admin: &Admin,
    broker: NodeId,
    size: i32,
    partitions: &mut Partitions,
) -> Result<(), ClientError> {
    let held = partitions.iter().filter(|(_, one)| one.replicas.contains_key(&broker));
    let topics = held.map(|(name, one)| FetchTopic {
        topic: name.topic.as_str().into(),
        partitions: [FetchPartition {
            partition: name.partition.to_wire(),
            fetch_offset: one.next.to_wire(),
            partition_max_bytes: size,
            ..Default::default()
        }]
        .into(),
        ..Default::default()
    });
    let request = FetchRequest { topics: topics.collect(), ..Default::default() };
    let timeout = admin.client().options().connection.request_timeout;
    let answer =
        admin.client().node(broker).await?.send_capped(&request, FETCH_BY_NAME, timeout).await?;
    for topic in &answer.responses {
        for data in &topic.partitions {
            let name = PartitionIndex::from_wire(data.partition_index)
                .map(|index| TopicPartition::new(topic.topic.as_str(), index));
            let Some(progress) = name.and_then(|name| partitions.get_mut(&name)) else { continue };
            progress.high_watermark = progress
                .high_watermark
                .max(Offset::from_wire(data.high_watermark).unwrap_or_default());
            let bytes = data
                .records
                .as_ref()
                .and_then(|records| records.as_bytes())
                .cloned()
                .unwrap_or_default();
            let batches = Batches::new(bytes).map_while(Result::ok);
            progress.replicas.insert(
                broker,
                batches.map(|batch| (batch.header().last_offset(), batch.header().crc)).collect(),
            );
        }
    }
    Ok(())
}

impl Progress {
    /// Compares the batches that all replicas have returned, and advances past them. Fails if batch boundaries differ,
    /// since nothing after that can be compared.
    fn compare(&mut self, tell: &mut dyn FnMut(String)) -> ToolResult<()> {
        let sent: Vec<_> =
            self.replicas.iter_mut().map(|(id, batches)| (*id, std::mem::take(batches))).collect();
        let Some(((first, own), others)) = sent.split_first() else { return Ok(()) };
        let common = sent.iter().map(|(_, batches)| batches.len()).min().unwrap_or(0);
        for (at, (offset, crc)) in own.iter().take(common).enumerate() {
            for (other, (its_offset, its_crc)) in
                others.iter().filter_map(|(id, batches)| Some((id, batches.get(at)?)))
            {
                if offset != its_offset {
                    tell(format!(
                        ": replica {first}'s offset {offset} doesn't match replica {other}'s offset {its_offset}"
                    ));
                    return Err(EarlyExit::stderr(""));
                }
                if crc != its_crc {
                    tell(format!(
                        " has unmatched checksum at offset {offset}; replica {first}'s checksum {crc}; replica {other}'s \
                         checksum {its_crc}"
                    ));
                }
            }
            self.next = Offset(offset.0 + 1);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_are_compared_as_far_as_all_have_come() {
        let check = |other: &[(u64, u32)]| {
            let batches = |all: &[(u64, u32)]| {
                all.iter().map(|(offset, crc)| (Offset(*offset), *crc)).collect()
            };
            let replicas =
                [(NodeId(1), batches(&[(4, 40), (9, 90)])), (NodeId(2), batches(other))].into();
            let mut progress = Progress { next: Offset(0), high_watermark: Offset(10), replicas };
            let mut told = String::new();
            let goes_on = progress.compare(&mut |finding| told += &finding).is_ok();
            format!("{goes_on} {}{told}", progress.next)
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
