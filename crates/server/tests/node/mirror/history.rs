//! A source that loses, deletes or compacts records that its mirror needs.

use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_client::Admin;
use ottla_testkit::{Node, wait_until};

use super::logs::{Log, block_on};
use super::{Clusters, TIMEOUT, advance, client, ensure_records, records};
use crate::feature_pairs::{restore_backup, stop_and_back_up};

/// Runs `resync`, and returns the values that it has saved.
fn resync(clusters: &Clusters) -> Result<Vec<String>> {
    let file = clusters.target.dir().join("saved.jsonl");
    clusters.target.ottla(&format!("mirror resync old --yes --save {}", file.display()), "")?;
    clusters.catch_up()?;
    clusters.target.ottla("mirror verify old", "")?;

    saved_values(&file)
}

fn saved_values(file: &Path) -> Result<Vec<String>> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let value = |line| {
        let json: serde_json::Value = serde_json::from_str(line)?;
        Ok(json["value"].as_str().unwrap_or_default().to_owned())
    };
    text.lines().map(value).collect()
}

/// The mirror has `a` and `b`, but the source is restored from a backup with only `a`.
fn lose_last_record() -> Result<Clusters> {
    let mut clusters = Clusters::with_mirrored_topic("", "a\n")?;
    let backup = stop_and_back_up(&mut clusters.source)?;
    clusters.source.restart()?;
    clusters.source.ottla("produce t", "b\n")?;
    clusters.catch_up()?;

    clusters.target.ottla("mirror pause old", "")?;
    clusters.source.stop()?;
    restore_backup(&backup, &clusters.source.data_dir())?;
    clusters.source.restart()?;
    Ok(clusters)
}

#[test]
fn shorter_source_stops_the_mirror_also_after_it_has_grown_again() -> Result<()> {
    simulated!(only);

    let mut clusters = lose_last_record()?;
    clusters.target.ottla("mirror resume old", "")?;
    clusters.wait_for_stop("truncated")?;
    clusters.expect_failure("mirror promote old --yes", 7, "stopped")?;

    // Nothing that could be compared is left, so only the stored reason keeps it stopped.
    advance(Duration::from_secs(3));
    clusters.target.kill9()?;
    clusters.source.ottla("produce t", "c\nd\ne\n")?;
    clusters.source.ottla("topic trim t --before 3 --yes", "")?;
    clusters.target.restart()?;

    advance(Duration::from_secs(20));
    clusters.wait_for_stop("truncated")?;
    ensure_records(&clusters.target, "t", "0:a 1:b")
}

#[test]
fn other_record_at_a_mirrored_offset_stops_the_mirror_until_a_resync() -> Result<()> {
    simulated!();

    let clusters = lose_last_record()?;
    clusters.source.ottla("produce t", "c\n")?;
    clusters.source.ottla("produce t", "d\n")?;
    clusters.target.ottla("mirror resume old", "")?;

    clusters.wait_for_stop("diverged")?;
    ensure_records(&clusters.target, "t", "0:a 1:b")?;

    ensure!(resync(&clusters)? == ["b"]);
    ensure_records(&clusters.target, "t", "0:a 1:c 2:d")
}

#[test]
fn new_copy_saves_diverged_records_that_the_mirror_has_not_noticed() -> Result<()> {
    simulated!();

    let clusters = lose_last_record()?;
    clusters.source.ottla("produce t", "c\n")?;

    let file = clusters.target.dir().join("saved.jsonl");
    let resync = format!("mirror resync old -t t --copy-again --yes --save {}", file.display());
    clusters.target.ottla(&resync, "")?;
    ensure!(saved_values(&file)? == ["b"]);

    clusters.target.ottla("mirror resume old", "")?;
    clusters.catch_up()?;
    ensure_records(&clusters.target, "t", "0:a 1:c")
}

#[test]
fn corrupt_log_is_replaced_only_with_no_save_and_by_a_readable_one() -> Result<()> {
    simulated!();

    let clusters = Clusters::start()?;
    let Clusters { source, target } = &clusters;
    for value in ["a\n", "b\n", "c\n"] {
        source.ottla("produce t", value)?;
    }
    source.ottla("topic trim t --before 1 --yes", "")?;
    clusters.create_mirror("-t t")?;
    target.ottla("group reset-offsets g -t t --to-latest --yes", "")?;
    corrupt_second_batch(target, 1)?;

    let resync = "mirror resync old -t t --copy-again --yes";
    clusters.expect_failure(resync, 1, "--no-save")?;
    target.ottla(&format!("{resync} --no-save"), "")?;
    clusters.catch_up()?;
    ensure_records(target, "t", "1:b 2:c")?;
    ensure_group_offset(target, "g", 1)?;

    corrupt_second_batch(source, 0)?;
    clusters.expect_failure(&format!("{resync} --no-save"), 1, "the source cannot replace")?;
    ensure_records(target, "t", "1:b 2:c")
}

#[test]
fn group_offset_before_the_start_of_a_new_copy_is_raised_to_it() -> Result<()> {
    simulated!();

    let clusters = Clusters::with_mirrored_topic("", "a\n")?;
    let Clusters { source, target } = &clusters;
    target.ottla("group reset-offsets g -t t --to-latest --yes", "")?;

    source.ottla("topic delete t --yes", "")?;
    source.ottla("produce t", "w\nx\ny\nz\n")?;
    source.ottla("topic trim t --before 3 --yes", "")?;
    clusters.wait_for_stop("recreated")?;
    target.ottla("mirror resync old --yes --no-save", "")?;

    ensure_group_offset(target, "g", 3)
}

fn ensure_group_offset(node: &Node, group: &str, expected: u64) -> Result<()> {
    let admin = Admin::new(client(node.bootstrap())?);
    let offsets = block_on(async { Ok(admin.group_offsets(group).await?) })?;

    ensure!(Vec::from_iter(offsets.values().map(|it| it.offset.0)) == [expected], "{offsets:?}");
    Ok(())
}

/// Changes a byte of the second batch in a segment of `t-0`, whose batches have the same size.
fn corrupt_second_batch(node: &Node, base_offset: u64) -> Result<()> {
    let path = node.data_dir().join(format!("t-0/{base_offset:020}.log"));
    let batch_len = ottla_record::batch_len(&std::fs::read(&path)?)?;

    let segment = std::fs::OpenOptions::new().write(true).open(path)?;
    Ok(segment.write_all_at(b"x", u64::try_from(2 * batch_len - 2)?)?)
}

#[test]
fn deleted_and_recreated_topic_keeps_its_copy_until_a_resync() -> Result<()> {
    simulated!();

    let clusters = Clusters::with_mirrored_topic("", "a\n")?;
    clusters.source.ottla("topic delete t --yes", "")?;
    clusters.wait_for_stop("deleted")?;

    clusters.source.ottla("produce t", "b\nc\n")?;
    clusters.wait_for_stop("recreated")?;
    ensure_records(&clusters.target, "t", "0:a")?;

    ensure!(resync(&clusters)? == ["a"]);
    ensure_records(&clusters.target, "t", "0:b 1:c")
}

#[test]
fn retention_that_overtakes_the_mirror_is_counted_or_stops_it() -> Result<()> {
    simulated!();

    let clusters = Clusters::with_mirrored_topic("", "a\n")?;
    clusters.target.ottla("mirror alter old --own-retention", "")?;
    clusters.target.ottla("mirror pause old", "")?;
    clusters.source.ottla("produce t", "b\nc\nd\n")?;
    clusters.source.ottla("topic trim t --before 3 --yes", "")?;

    clusters.target.ottla("mirror resume old", "")?;
    clusters.wait_for_stop("overtaken")?;
    ensure_records(&clusters.target, "t", "0:a")?;

    clusters.target.ottla("mirror alter old --own-retention=false", "")?;
    clusters.wait_for_partition("two lost offsets", |it| it["lost_offsets"] == 2)?;
    clusters.catch_up()?;
    ensure_records(&clusters.target, "t", "3:d")
}

/// Writes until the cleaner has removed every record with the key `key`.
fn compact_away(node: &Node) -> Result<()> {
    wait_until("the compaction", TIMEOUT, || {
        node.ottla("produce t -k other", "x\n").is_ok()
            && node
                .ottla("consume t --from-beginning --exit-at-end --json", "")
                .is_ok_and(|it| !it.contains("\"key\":\"key\""))
    })
}

#[test]
fn missed_tombstone_makes_the_partition_stale() -> Result<()> {
    simulated!(only);

    let configs = "-c cleanup.policy=compact -c delete.retention.ms=5000 -c segment.ms=100 \
                   -c min.cleanable.dirty.ratio=0";
    let mut clusters = Clusters::with_mirrored_topic(configs, "a\n")?;
    clusters.target.ottla("mirror pause old", "")?;
    clusters.source.ottla("produce t -k key --null", "\n")?;
    compact_away(&clusters.source)?;

    clusters.target.ottla("mirror resume old", "")?;
    clusters.wait_for_stop("stale")?;

    // That brings no tombstone back.
    clusters.source.ottla("topic alter t -c delete.retention.ms=86400000", "")?;
    advance(Duration::from_secs(45));
    clusters.target.kill9()?;
    clusters.target.restart()?;
    clusters.wait_for_stop("stale")?;
    ensure_records(&clusters.target, "t", "0:a")?;

    resync(&clusters)?;
    ensure!(!records(&clusters.target, "t")?.contains(":a"));
    Ok(())
}

#[test]
fn tombstone_that_is_missed_because_of_a_changed_config_makes_the_partition_stale() -> Result<()> {
    simulated!(only);

    let clusters =
        Clusters::with_mirrored_topic("-c segment.ms=100 -c min.cleanable.dirty.ratio=0", "a\n")?;
    clusters.target.ottla("mirror pause old", "")?;
    clusters
        .source
        .ottla("topic alter t -c cleanup.policy=compact -c delete.retention.ms=2000", "")?;
    clusters.source.ottla("produce t -k key --null", "\n")?;
    compact_away(&clusters.source)?;

    clusters.target.ottla("mirror resume old", "")?;
    clusters.wait_for_stop("stale")
}

#[test]
fn corrupt_batch_stops_the_partition_after_the_intact_ones() -> Result<()> {
    simulated!();

    let clusters = Clusters::start()?;
    for value in ["a\n", "b\n", "c\n"] {
        clusters.source.ottla("produce t", value)?;
    }
    corrupt_second_batch(&clusters.source, 0)?;

    let source = clusters.source.bootstrap();
    clusters.target.ottla(&format!("mirror create old --source {source} -t t"), "")?;
    clusters.wait_for_stop("corrupt")?;
    ensure!(Log::read(clusters.target.bootstrap(), "t", 0)?.offsets == (0..1));
    Ok(())
}

#[test]
fn batch_larger_than_a_fetch_is_copied() -> Result<()> {
    let clusters = Clusters::with_mirrored_topic("-c max.message.bytes=30000000", "a\n")?;
    clusters.target.ottla("topic alter t -c max.message.bytes=1000", "")?;
    let produce = "produce t -X max.request.size=30000000";
    clusters.source.ottla(produce, &("x".repeat(22 << 20) + "\n"))?;

    clusters.catch_up()?;
    clusters.target.ottla("mirror verify old", "").map(drop)
}
