//! Checks that every acknowledged record is there: once, and in the order of its connection.

use std::collections::HashMap;

use anyhow::{Context, Result, ensure};
use ottla_conformance::RawClient;
use serde_json::{Value, json};

use super::crowd::{Acknowledged, KINDS, Outcome};
use crate::client::{LogEnd, fetch, for_each_value, offset};

/// Reads all partitions and checks them.
pub(crate) fn all(bootstrap: &str, outcomes: &[&Outcome], probes: u64) -> Result<Value> {
    let mut client = RawClient::connect(bootstrap)?;
    let members = || outcomes.iter().flat_map(|outcome| &outcome.members);
    let (mut there, mut expired) = (0, 0);
    for (kind, (topic, partitions, _)) in KINDS.into_iter().enumerate() {
        let mut next: HashMap<u64, Option<u64>> = HashMap::new();
        for partition in 0..partitions {
            let partition = i32::try_from(partition)?;
            let read = read(&mut client, (topic, partition), &mut next)?;
            there += read.records;
            expired += read.start;
            ensure!(
                read.start == 0 || topic == "large",
                "{topic}-{partition} has lost its beginning"
            );
        }
        for member in members().filter(|member| member.kind == kind) {
            check(member, next.get(&member.id).copied().flatten())
                .with_context(|| format!("connection {:x} to {topic}", member.id))?;
        }
    }
    let probed = offset(&mut client, ("probe", 0), LogEnd::End)?;
    ensure!(u64::try_from(probed)? == probes, "{probed} of {probes} probes are there");
    let acknowledged: u64 = members().map(|member| member.acknowledged).sum();
    Ok(json!({
        "acknowledged": acknowledged + probes,
        "read_back": there + u64::try_from(probed)?,
        "expired_by_retention": expired,
        "lost": 0,
        "duplicated": 0,
        "reordered": 0,
    }))
}

/// Checks one connection. `next` is the number after its last record that was read; `None` if retention has deleted
/// all.
fn check(member: &Acknowledged, next: Option<u64>) -> Result<()> {
    let Some(next) = next else {
        let expires = KINDS.get(member.kind).is_some_and(|(topic, ..)| *topic == "large");
        ensure!(expires || member.acknowledged == 0, "nothing of it is there");
        return Ok(());
    };
    ensure!(
        (member.acknowledged..=member.sent).contains(&next),
        "{} were acknowledged of {}, {next} are there",
        member.acknowledged,
        member.sent
    );
    Ok(())
}

struct Partition {
    start: u64,
    records: u64,
}

/// Reads a partition; the numbers of each connection must follow each other.
fn read(
    client: &mut RawClient,
    place: (&str, i32),
    next: &mut HashMap<u64, Option<u64>>,
) -> Result<Partition> {
    let (start, end) = (offset(client, place, LogEnd::Start)?, offset(client, place, LogEnd::End)?);
    let mut at = start;
    while at < end {
        let before = at;
        at = for_each_value(fetch(client, place, at, 8 << 20)?, at, |value| {
            let (id, rest) = value.split_first_chunk().context("a short record")?;
            let number = u64::from_be_bytes(*rest.first_chunk().context("a short record")?);
            let id = u64::from_be_bytes(*id);
            let known = next.entry(id).or_default();
            // Retention deletes from the start of a partition, so the first record that is left may have any number.
            let expected = known.unwrap_or(if start == 0 { 0 } else { number });
            ensure!(number == expected, "record {number} of {id:x}, not {expected}");
            *known = Some(number + 1);
            Ok(())
        })?;
        ensure!(before < at, "nothing came at {at} of {end}");
    }
    Ok(Partition { start: u64::try_from(start)?, records: u64::try_from(end - start)? })
}
