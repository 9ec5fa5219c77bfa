//! What a promotion, a failover and the way back guarantee.

use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_testkit::{Signal, wait_until};
use ottla_types::ProducerId;
use tokio::runtime::Runtime;

use super::logs::{Log, produce_as};
use super::{Clusters, TIMEOUT, advance, ensure_records, status, wait_until_healthy};
use crate::feature_pairs::isolation::begin_transaction;
use crate::support::{check_failure, run_kafka_tool, run_line};

#[test]
fn new_producer_is_not_mistaken_for_a_mirrored_one() -> Result<()> {
    simulated!();

    let mut clusters = Clusters::start()?;
    clusters.source.create_topic("t", 1)?;
    for id in 0..3 {
        produce_as(clusters.source.bootstrap(), "t", ProducerId(id))?;
    }
    clusters.create_mirror("-t t")?;
    clusters.target.ottla("mirror failover old --yes", "")?;

    let target = clusters.target.bootstrap().to_owned();
    ensure!(produce_as(&target, "t", ProducerId(0))? == 3);

    clusters.target.stop()?;
    clusters.target.restart()?;
    ensure!(produce_as(&target, "t", ProducerId(1))? == 4);

    // The state is rebuilt from the batches.
    clusters.target.kill9()?;
    let directory = clusters.target.data_dir().join("t-0");
    for snapshot in ottla_testkit::matching_files(&directory, ".snapshot")? {
        std::fs::remove_file(snapshot)?;
    }
    clusters.target.restart()?;
    ensure!(produce_as(&target, "t", ProducerId(2))? == 5);
    ensure!(produce_as(&target, "t", ProducerId(0))? == 3, "a retry is still deduplicated");
    Ok(())
}

#[test]
fn open_transaction_prevents_a_promotion_and_is_aborted_by_a_failover() -> Result<()> {
    simulated!();

    let clusters = Clusters::with_mirrored_topic("", "first\n")?;
    let runtime = Runtime::new()?;
    let _open = runtime.block_on(begin_transaction(&clusters.source, "t"))?;
    clusters.catch_up()?;

    let promote = "mirror promote old --yes --quiet-period 1s --max-wait 3s";
    clusters.expect_failure(promote, 7, "has an open transaction since offset 1")?;
    clusters.expect_failure("produce t", 1, "read-only mirror")?;

    clusters.target.ottla("mirror failover old --yes", "")?;
    let log = Log::read(clusters.target.bootstrap(), "t", 0)?;
    ensure!(log.last_stable == 3 && log.offsets == (0..3), "{log:?}");

    let mut same_id = runtime.block_on(begin_transaction(&clusters.target, "t"))?;
    runtime.block_on(same_id.commit())?;
    wait_until("the commit", TIMEOUT, || {
        ensure_records(&clusters.target, "t", "0:first 3:a").is_ok()
    })?;

    // It could still commit its records in other topics.
    let reverse = format!("mirror reverse back --source {} --yes", clusters.target.bootstrap());
    let refused = run_line(clusters.source.bootstrap(), &reverse, "")?;
    check_failure("reverse", &refused, 7, &["open transactions"])
}

#[test]
fn records_that_arrive_after_a_failover_are_not_appended() -> Result<()> {
    simulated!(only);

    let mut clusters = Clusters::with_mirrored_topic("", "a\n")?;

    // The target's fetch is waiting at the source.
    clusters.source.process()?.signal(Signal::STOP)?;
    clusters.target.ottla("mirror failover old --yes", "")?;
    clusters.source.process()?.signal(Signal::CONT)?;
    clusters.source.ottla("produce t", "late\n")?;

    advance(Duration::from_secs(40));
    ensure_records(&clusters.target, "t", "0:a")?;
    ensure!(status(clusters.target.bootstrap(), "old")?["sync"]["late_writes"][0]["offsets"] == 1);
    Ok(())
}

#[test]
fn gap_is_skipped_once_even_if_all_records_are_deleted() -> Result<()> {
    simulated!(only);

    let mut clusters = Clusters::with_mirrored_topic("", "a\n")?;
    clusters.source.kill9()?;
    clusters.target.ottla("mirror failover old --gap 100 --yes", "")?;

    clusters.target.ottla("topic trim t --before end --yes", "")?;
    clusters.target.ottla("produce t", "b\n")?;
    ensure_records(&clusters.target, "t", "101:b")?;

    advance(Duration::from_secs(30));
    clusters.target.ottla("topic trim t --before end --yes", "")?;
    clusters.target.stop()?;
    clusters.target.restart()?;
    clusters.target.ottla("produce t", "c\n")?;
    ensure_records(&clusters.target, "t", "102:c")
}

#[test]
fn group_that_has_moved_keeps_its_own_offsets() -> Result<()> {
    simulated!(only);

    let clusters = Clusters::with_mirrored_topic("", "a\nb\nc\n")?;
    let Clusters { source, target } = &clusters;
    source.ottla("group reset-offsets g -t t --to-offset 1 --yes", "")?;
    target.ottla("mirror status old --wait --group g", "")?;
    ensure!(target.ottla("consume t --group g --exit-at-end", "")? == "b\nc\n");

    source.ottla("group reset-offsets g -t t --to-offset 2 --yes", "")?;
    advance(Duration::from_secs(10));
    ensure!(status(target.bootstrap(), "old")?["sync"]["groups"]["g"]["state"] == "moved");
    ensure!(target.ottla("consume t --group g --exit-at-end", "")?.is_empty());
    Ok(())
}

#[test]
fn administrators_cannot_change_a_mirror_by_accident() -> Result<()> {
    simulated!();

    let clusters = Clusters::with_mirrored_topic("", "a\n")?;
    clusters.expect_failure("topic alter t --partitions 2", 1, "is a mirror")?;
    clusters.expect_failure("mirror delete old", 7, "still copies t")?;
    ensure!(clusters.target.ottla("topic trim t --before end --yes", "").is_err());

    let own_epoch =
        "--alter --entity-type topics --entity-name t --add-config ottla.mirror.own.epoch=1";
    ensure!(run_kafka_tool("kafka-configs.sh", clusters.target.bootstrap(), own_epoch).is_err());

    let itself = format!("mirror create own --source {} -t u", clusters.target.bootstrap());
    ensure!(clusters.target.ottla(&itself, "").is_err());

    clusters.expect_failure("produce t", 1, "read-only mirror")?;
    ensure_records(&clusters.target, "t", "0:a")
}

#[test]
fn reversal_saves_what_was_never_copied_and_asks_about_older_records() -> Result<()> {
    simulated!();

    let clusters = Clusters::with_mirrored_topic("", "a\nb\n")?;
    let Clusters { source, target } = &clusters;
    target.ottla("mirror failover old --yes", "")?;
    source.ottla("produce t", "lost\n")?;
    source.ottla("group reset-offsets g -t t --to-latest --yes", "")?;
    target.ottla("produce t", "c\nd\n")?;
    target.ottla("topic trim t --before 2 --yes", "")?;
    target.ottla("group reset-offsets g -t t --to-offset 4 --yes", "")?;

    let file = source.dir().join("saved.jsonl");
    let reverse = format!(
        "mirror reverse back --source {} --yes --save {}",
        target.bootstrap(),
        file.display()
    );
    check_failure("reverse", &run_line(source.bootstrap(), &reverse, "")?, 7, &["t-0 (2)"])?;
    source.ottla("produce t", "lost too\n")?;

    source.ottla(&format!("{reverse} --own-retention"), "")?;
    wait_until_healthy(source.bootstrap(), "back")?;
    ensure_records(source, "t", "0:a 1:b 2:c 3:d")?;
    ensure!(std::fs::read_to_string(file)?.matches("lost").count() == 2);

    source.ottla("mirror status back --wait --group g", "")?;
    ensure!(status(source.bootstrap(), "back")?["sync"]["groups"]["g"]["state"] == "synced");

    source.ottla("mirror promote back --quiet-period 1s --yes", "")?;
    source.ottla("produce t", "e\n")?;
    ensure!(source.ottla("consume t --group g --exit-at-end", "")? == "e\n");
    Ok(())
}
