//! Compares the mirror with its source, with its own earlier states, and with its other replicas.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use ottla_client::Admin;
use ottla_types::{Offset, ProducerId};

use super::cluster::Cluster;
use super::load::ABORTED;
use super::{PARTITIONS, TOPICS};
use crate::mirror::logs::{Log, Records, committed_records, produce_as, retry, stored_batches};
use crate::mirror::{client, status};
use crate::support::run_line;

fn partitions() -> impl Iterator<Item = (&'static str, u32)> {
    TOPICS.into_iter().flat_map(|topic| (0..PARTITIONS).map(move |index| (topic, index)))
}

/// What the mirror has served before its promotion.
#[derive(Default)]
pub(super) struct Observer {
    /// The checksums of `volatile`, by partition.
    volatile: BTreeMap<u32, Vec<(u64, u32)>>,
    events: Records,
}

impl Observer {
    pub(super) fn observe(&mut self, target: &Cluster) -> Result<()> {
        let brokers = target.brokers();
        self.volatile = self.read_volatile(&brokers)?;
        self.events.extend(committed_records(&brokers, "events")?);

        let written = run_line(&brokers, "--timeout 3 produce events", "own\n")?;
        ensure!(written.code != Some(0), "the mirror has accepted a record");
        Ok(())
    }

    /// The mirror discards nothing, whatever its source has lost.
    fn read_volatile(&self, brokers: &str) -> Result<BTreeMap<u32, Vec<(u64, u32)>>> {
        let read = |index| {
            let before = self.volatile.get(&index).cloned().unwrap_or_default();

            // A new leader's high watermark may lag for a moment.
            retry("the batches that volatile had", || {
                let log = Log::read(brokers, "volatile", index)?;
                let now = log.checksums(&log.offsets);
                ensure!(
                    now.starts_with(&before),
                    "volatile-{index} had {before:?}, but has {now:?}"
                );
                Ok((index, now))
            })
        };
        (0..PARTITIONS).map(read).collect()
    }

    pub(super) fn forget_volatile(&mut self) {
        self.volatile.clear();
    }
}

/// Nothing has been written to the target since its promotion or failover.
pub(super) fn check_promoted(
    source: &Cluster,
    target: &Cluster,
    observer: &Observer,
    is_complete: bool,
) -> Result<()> {
    let source = &source.brokers();
    let target = &target.brokers();
    observer.read_volatile(target)?;

    for (topic, index) in partitions() {
        check_batches(source, target, topic, index, is_complete)
            .with_context(|| format!("{topic}-{index}"))?;
    }
    for topic in TOPICS {
        let mut served = committed_records(target, topic)?;
        if topic == "events" && !is_complete {
            served.extend(observer.events.clone());
        }
        check_records(source, topic, &served, is_complete).context(topic)?;
    }
    check_group_offsets(source, target, is_complete)
}

fn promotion_offset(target: &str, topic: &str, index: u32) -> Result<u64> {
    retry("the promotion offset", || {
        let status = status(target, "old")?;
        let topics = status["topics"].as_array().context("no topics")?;
        let topic = topics.iter().find(|it| it["topic"] == topic).context("no such topic")?;

        topic["partitions"][index as usize]["promotion_offset"].as_u64().context("it is unknown")
    })
}

fn check_batches(
    source: &str,
    target: &str,
    topic: &str,
    index: u32,
    is_complete: bool,
) -> Result<()> {
    let promoted_at = promotion_offset(target, topic, index)?;
    let theirs = Log::read(source, topic, index)?;
    let ours = retry("the abort of all transactions", || {
        let log = Log::read(target, topic, index)?;
        ensure!(log.last_stable == log.offsets.end && promoted_at <= log.offsets.end, "{log:?}");
        Ok(log)
    })?;

    let mut own = ours.batches.iter().filter(|it| promoted_at <= it.base_offset.0);
    ensure!(own.all(|it| it.attributes.is_control()), "records follow offset {promoted_at}");
    ensure!(
        !is_complete || promoted_at == theirs.offsets.end,
        "promoted at {promoted_at}: {theirs:?}"
    );
    ensure!(ours.offsets.start <= theirs.offsets.start, "it starts at {}", ours.offsets.start);

    let common = theirs.offsets.start..promoted_at;
    let copied = ours.checksums(&common);
    let original = theirs.checksums(&common);
    match topic {
        "table" => {}
        // A mirror that has continued after the first difference ends with one of the source's batches.
        "volatile" if !is_complete => {
            let equal =
                copied.iter().zip(&original).take_while(|(one, other)| one == other).count();
            let continued = copied[equal..].iter().find(|it| original.contains(it));
            ensure!(continued.is_none(), "it has continued with {continued:?} after a divergence");
        }
        _ => ensure!(copied == original, "it has {copied:?}, but the source {original:?}"),
    }
    Ok(())
}

fn check_records(source: &str, topic: &str, served: &Records, is_complete: bool) -> Result<()> {
    let aborted = served.iter().find(|(_, it)| it.value.starts_with(ABORTED));
    ensure!(aborted.is_none(), "an aborted record is visible: {aborted:?}");

    let committed = committed_records(source, topic)?;
    if topic == "table" {
        let latest = |records: &Records| {
            let mut values = BTreeMap::from_iter(
                records.iter().map(|((index, _), it)| ((*index, it.key.clone()), it.value.clone())),
            );
            values.retain(|_, value| !value.is_empty());
            values
        };
        ensure!(!is_complete || latest(served) == latest(&committed), "{served:?}\n{committed:?}");
        return Ok(());
    }
    if topic == "volatile" {
        return Ok(());
    }

    let starts = (0..PARTITIONS).map(|it| Ok(Log::read(source, topic, it)?.offsets.start));
    let starts = starts.collect::<Result<Vec<_>>>()?;
    for (position @ (index, offset), record) in served {
        let is_deleted = *offset < starts[usize::try_from(*index)?];
        ensure!(
            is_deleted || committed.get(position) == Some(record),
            "{record:?} is not committed"
        );
    }

    let missing = committed.iter().find(|(position, _)| !served.contains_key(position));
    ensure!(!is_complete || missing.is_none(), "the promotion has lost {missing:?}");
    Ok(())
}

fn check_group_offsets(source: &str, target: &str, is_complete: bool) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let read = |brokers: &str, group: &str| {
        let offsets = retry(group, || {
            runtime.block_on(async { Ok(Admin::new(client(brokers)?).group_offsets(group).await?) })
        })?;
        anyhow::Ok(BTreeMap::from_iter(offsets.into_iter().map(|(name, it)| (name, it.offset.0))))
    };

    for group in ["to-mid", "to-out"] {
        let copied = read(target, group)?;
        ensure!(!is_complete || copied == read(source, group)?, "{group} has {copied:?}");

        for ((topic, index), offset) in copied {
            let end = promotion_offset(target, &topic, index.0)?;
            ensure!(offset <= end, "{group} is at {offset} in {topic}-{index}, beyond {end}");
        }
    }
    Ok(())
}

/// The first batch of a producer is appended, although the source has had a producer with its id.
pub(super) fn check_new_producers(target: &Cluster) -> Result<()> {
    let brokers = target.brokers();
    let log = Log::read(&brokers, "in", 0)?;
    let ids = log.batches.iter().filter_map(|it| it.producer_id);

    for id in std::collections::BTreeSet::<ProducerId>::from_iter(ids) {
        let offset = produce_as(&brokers, "in", id)?;
        ensure!(log.offsets.end <= offset, "producer {id} got the mirrored offset {offset}");
    }
    Ok(())
}

/// Stops the cluster, and compares the files of each partition that is not compacted.
pub(super) fn check_replicas(cluster: &mut Cluster) -> Result<()> {
    cluster.heal()?;
    cluster.nodes.iter_mut().rev().try_for_each(|node| node.stop().map(drop))?;

    for (topic, index) in partitions().filter(|(topic, _)| *topic != "table") {
        let read = |node: usize| {
            stored_batches(&cluster.nodes[node].data_dir().join(format!("{topic}-{index}")))
        };
        let mut one = read(1)?;
        let mut other = read(2)?;

        // Each replica deletes its segments by itself, after a trim or a copy to the store.
        if topic == "events" || cluster.is_tiered() {
            let first = |it: &BTreeMap<_, _>| it.keys().next().copied().unwrap_or(Offset(u64::MAX));
            let start = first(&one).max(first(&other));
            one = one.split_off(&start);
            other = other.split_off(&start);
        }
        ensure!(one == other, "the replicas of {topic}-{index} differ:\n{one:?}\n{other:?}");
    }
    Ok(())
}
