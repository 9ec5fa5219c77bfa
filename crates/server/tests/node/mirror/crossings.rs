//! Mirrors together with tiered storage, restores, quorum recovery and the way back to Kafka.

use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_sim_os::Control;
use ottla_testkit::{JsonClient, Node, TempDir, copy_tree, wait_until};
use serde_json::json;

use super::{Clusters, TIMEOUT, advance, ensure_records, records};
use crate::feature_pairs::tiering::{TIERED, tiering_options, wait_until_remote};
use crate::feature_pairs::{
    options, recover_quorum, restore_backup, start_cluster, stop_and_back_up,
};
use crate::support::{check_failure, run_line, running_node};

fn tiered_flags() -> String {
    Vec::from_iter(TIERED.split(' ').map(|it| format!("-c {it}"))).join(" ")
}

/// Both clusters have the records `a` and `b` only in their stores.
fn start_tiered(stores: &[TempDir; 2]) -> Result<Clusters> {
    let [source, target] = stores.each_ref().map(|store| tiering_options(store, ""));
    let clusters = Clusters::start_with(source, target)?;

    clusters.source.ottla(&format!("topic create t {}", tiered_flags()), "")?;
    for value in ["a\n", "b\n"] {
        clusters.source.ottla("produce t", value)?;
        wait_until_remote(&clusters.source, "t")?;
    }

    clusters.create_mirror(&format!("-t t {}", tiered_flags()))?;
    wait_until_remote(&clusters.target, "t")?;
    Ok(clusters)
}

#[test]
fn tiered_mirror_of_a_tiered_topic_continues_after_a_crash_and_a_promotion() -> Result<()> {
    simulated!();

    let stores = [TempDir::new("store")?, TempDir::new("store")?];
    let mut clusters = start_tiered(&stores)?;
    clusters.target.kill9()?;
    clusters.source.ottla("produce t", "c\n")?;
    clusters.target.restart()?;

    clusters.catch_up()?;
    clusters.target.ottla("mirror verify old", "")?;
    clusters.target.ottla("mirror promote old --quiet-period 1s --yes", "")?;

    clusters.target.ottla("produce t", "d\n")?;
    wait_until_remote(&clusters.target, "t")?;
    ensure_records(&clusters.target, "t", "0:a 1:b 2:c 3:d")
}

#[test]
fn remote_segments_that_a_cut_discards_are_not_served_again() -> Result<()> {
    simulated!();

    let stores = [TempDir::new("store")?, TempDir::new("store")?];
    let mut clusters = start_tiered(&stores)?;
    clusters.target.ottla("mirror failover old --yes", "")?;
    clusters.source.ottla("produce t", "lost\n")?;
    wait_until_remote(&clusters.source, "t")?;
    clusters.target.ottla("produce t", "c\n")?;

    let target = clusters.target.bootstrap();
    clusters.source.ottla(&format!("mirror reverse back --source {target} --yes --no-save"), "")?;
    super::wait_until_healthy(clusters.source.bootstrap(), "back")?;
    wait_until_remote(&clusters.source, "t")?;
    ensure_records(&clusters.source, "t", "0:a 1:b 2:c")?;

    clusters.source.kill9()?;
    clusters.source.restart()?;
    ensure_records(&clusters.source, "t", "0:a 1:b 2:c")
}

#[test]
fn tiered_log_that_starts_inside_a_batch_is_copied_again_after_a_cut() -> Result<()> {
    simulated!();

    let stores = [TempDir::new("store")?, TempDir::new("store")?];
    let clusters = start_tiered(&stores)?;
    let Clusters { source, target } = &clusters;
    source.ottla("produce t", "c\nd\n")?;
    clusters.catch_up()?;
    target.ottla("mirror failover old --yes", "")?;

    source.ottla("produce t", "lost\n")?;
    wait_until_remote(source, "t")?;
    source.ottla("topic trim t --before 3 --yes", "")?;

    let reverse = format!("mirror reverse back --source {} --yes --no-save", target.bootstrap());
    source.ottla(&reverse, "")?;
    super::wait_until_healthy(source.bootstrap(), "back")?;
    ensure_records(source, "t", "0:a 1:b 2:c 3:d")
}

#[test]
fn cut_that_would_delete_older_remote_records_needs_consent_and_saves_them() -> Result<()> {
    simulated!();

    let stores = [TempDir::new("store")?, TempDir::new("store")?];
    let Clusters { source, target } = &start_tiered(&stores)?;
    target.ottla("mirror failover old --yes", "")?;
    target.ottla("topic trim t --before 1 --yes", "")?;
    source.ottla("produce t", "lost\n")?;
    wait_until_remote(source, "t")?;

    let file = source.dir().join("saved.jsonl");
    let reverse = format!(
        "mirror reverse back --source {} --own-retention --yes --save {}",
        target.bootstrap(),
        file.display()
    );
    check_failure(
        "reverse",
        &run_line(source.bootstrap(), &reverse, "")?,
        7,
        &["--discard-older"],
    )?;
    ensure_records(source, "t", "0:a 1:b 2:lost")?;

    source.ottla(&format!("{reverse} --discard-older"), "")?;
    let saved = std::fs::read_to_string(file)?;
    ensure!(saved.contains("\"a\"") && saved.contains("\"lost\""), "{saved}");
    Ok(())
}

#[test]
fn tiered_mirror_follows_a_recreated_topic_after_a_resync() -> Result<()> {
    simulated!();

    let stores = [TempDir::new("store")?, TempDir::new("store")?];
    let mut clusters = start_tiered(&stores)?;
    clusters.source.ottla("topic delete t --yes", "")?;
    clusters.source.ottla("produce t", "x\ny\nz\n")?;
    clusters.wait_for_stop("recreated")?;

    clusters.target.ottla("mirror resync old --yes --no-save", "")?;
    clusters.catch_up()?;
    wait_until_remote(&clusters.target, "t")?;
    ensure_records(&clusters.target, "t", "0:x 1:y 2:z")?;

    clusters.target.kill9()?;
    clusters.target.restart()?;
    ensure_records(&clusters.target, "t", "0:x 1:y 2:z")
}

#[test]
fn mirror_without_local_records_notices_a_source_that_was_restored() -> Result<()> {
    simulated!(only);

    let store = TempDir::new("store")?;
    let mut clusters = Clusters::start_with(options(""), tiering_options(&store, ""))?;
    clusters.source.ottla("produce t", "a\n")?;
    clusters.create_mirror(&format!("-t t {}", tiered_flags()))?;

    let backup = stop_and_back_up(&mut clusters.source)?;
    clusters.source.restart()?;
    clusters.source.ottla("produce t", "b\n")?;
    clusters.catch_up()?;
    wait_until_remote(&clusters.target, "t")?;
    advance(Duration::from_secs(10));
    clusters.target.kill9()?;

    // The source uses the same leader epoch for other records.
    clusters.source.stop()?;
    restore_backup(&backup, &clusters.source.data_dir())?;
    clusters.source.restart()?;
    clusters.source.ottla("produce t", "c\n")?;
    clusters.source.ottla("produce t", "d\n")?;

    clusters.target.restart()?;
    clusters.wait_for_stop("diverged")?;
    ensure_records(&clusters.target, "t", "0:a 1:b")
}

#[test]
fn empty_follower_that_misses_a_cut_gets_all_records() -> Result<()> {
    simulated!();

    // The follower's log ends before, at and after the leader's.
    [2, 4, 6].into_iter().try_for_each(check_follower_that_is_empty_at)
}

fn check_follower_that_is_empty_at(offset: usize) -> Result<()> {
    let (_controller, clusters, mut follower) = cut_without_follower_that_is_empty_at(offset)?;

    follower.restart()?;
    clusters.target.ottla("partition move t --to 12", "")?;
    ensure_records(&follower, "t", "0:w 1:x 2:y 3:z")
}

const GAP: &str = "the copy starts at offset 2, but the source at 0";

#[test]
fn gap_of_a_leader_that_has_missed_a_cut_blocks_a_promotion_until_it_is_repaired() -> Result<()> {
    simulated!();

    let (_controller, clusters) = elect_empty_replica_that_has_missed_a_cut()?;
    clusters.expect_failure("mirror promote old --yes", 7, GAP)?;
    for command in ["status", "verify"] {
        let output = run_line(clusters.target.bootstrap(), &format!("mirror {command} old"), "")?;
        ensure!(output.code == Some(10) && output.stdout.contains(GAP), "{output:?}");
    }

    clusters.target.ottla("mirror resync old --yes", "")?;
    clusters.catch_up()?;
    clusters.target.ottla("mirror promote old --yes", "")?;
    ensure_records(&clusters.target, "t", "0:w 1:x 2:y 3:z")
}

#[test]
fn gap_of_a_leader_that_has_missed_a_cut_is_reported_when_it_is_accepted() -> Result<()> {
    simulated!();

    for command in ["promote old --skip-earlier", "failover old"] {
        let (_controller, clusters) = elect_empty_replica_that_has_missed_a_cut()?;

        let output = clusters.target.ottla(&format!("mirror {command} --yes"), "")?;
        ensure!(output.contains(GAP), "{output}");
    }
    Ok(())
}

#[test]
fn gap_of_a_leader_that_has_missed_a_cut_ends_when_the_source_deletes_it() -> Result<()> {
    simulated!();

    let (_controller, clusters) = elect_empty_replica_that_has_missed_a_cut()?;
    clusters.source.ottla("topic trim t --before 2 --yes", "")?;
    clusters.catch_up()?;

    clusters.target.ottla("mirror promote old --yes", "")?;
    ensure_records(&clusters.target, "t", "2:y 3:z")
}

#[test]
fn gap_of_a_leader_that_has_missed_a_cut_is_repaired_with_a_later_divergence() -> Result<()> {
    simulated!();

    let (_controller, mut clusters) = elect_empty_replica_that_has_missed_a_cut()?;
    let backup = stop_and_back_up(&mut clusters.source)?;
    clusters.source.restart()?;
    clusters.source.ottla("produce t", "lost\n")?;
    clusters.catch_up()?;

    clusters.source.stop()?;
    restore_backup(&backup, &clusters.source.data_dir())?;
    clusters.source.restart()?;
    clusters.wait_for_stop("truncated")?;

    clusters.target.ottla("mirror resync old --yes --no-save", "")?;
    clusters.catch_up()?;
    ensure_records(&clusters.target, "t", "0:w 1:x 2:y 3:z")
}

#[test]
fn cut_before_a_promotion_does_not_make_a_later_start_a_gap() -> Result<()> {
    simulated!();

    let clusters = Clusters::with_mirrored_topic("", "a\nb\n")?;
    let Clusters { source, target } = &clusters;
    target.ottla("mirror resync old -t t --copy-again --yes", "")?;
    clusters.catch_up()?;
    target.ottla("mirror promote old --quiet-period 1s --yes", "")?;

    let reverse = |name: &str, node: &Node, source: &Node| {
        node.ottla(&format!("mirror reverse {name} --source {} --yes", source.bootstrap()), "")?;
        node.ottla(&format!("mirror promote {name} --quiet-period 1s --yes"), "")
    };
    reverse("back", source, target)?;
    target.ottla("topic trim t --before 1 --yes", "")?;
    reverse("old", target, source)?;
    ensure_records(target, "t", "1:b")
}

/// Returns the controller and the clusters.
fn elect_empty_replica_that_has_missed_a_cut() -> Result<(Node, Clusters)> {
    let (controller, mut clusters, mut follower) = cut_without_follower_that_is_empty_at(2)?;
    clusters.target.ottla("topic alter t -c unclean.leader.election.enable=true", "")?;
    clusters.target.stop()?;

    follower.restart()?;
    clusters.target = follower;

    wait_until("the copy of the last records", TIMEOUT, || {
        records(&clusters.target, "t").is_ok_and(|it| it == "2:y 3:z")
    })?;
    Ok((controller, clusters))
}

#[test]
fn empty_partition_keeps_its_end_after_a_cut_a_restart_and_a_failover() -> Result<()> {
    simulated!();

    let mut clusters = Clusters::with_mirrored_topic("", "a\nb\n")?;
    clusters.target.ottla("mirror resync old -t t --copy-again --yes", "")?;
    clusters.catch_up()?;
    clusters.source.ottla("topic trim t --before end --yes", "")?;
    wait_until("the mirror is empty", TIMEOUT, || {
        records(&clusters.target, "t").is_ok_and(|it| it.is_empty())
    })?;

    clusters.source.stop()?;
    clusters.target.stop()?;
    clusters.target.restart()?;
    clusters.target.ottla("mirror failover old --yes", "")?;
    clusters.target.ottla("produce t", "own\n")?;
    ensure_records(&clusters.target, "t", "2:own")
}

/// Returns the controller, the clusters and the stopped follower.
fn cut_without_follower_that_is_empty_at(offset: usize) -> Result<(Node, Clusters, Node)> {
    let source = running_node(options("").for_other_cluster())?;
    source.ottla("produce t", &"a\n".repeat(offset))?;
    source.ottla("topic trim t --before end --yes", "")?;

    let (controller, mut brokers) = start_cluster(2, &options("default.replication.factor=2"))?;
    let mut follower = brokers.remove(1);
    let clusters = Clusters { source, target: brokers.remove(0) };
    clusters.create_mirror("-t t")?;
    follower.stop()?;

    clusters.source.ottla("topic delete t --yes", "")?;
    for value in ["w\n", "x\n", "y\n", "z\n"] {
        clusters.source.ottla("produce t", value)?;
    }
    clusters.wait_for_stop("recreated")?;
    clusters.target.ottla("mirror resync old --yes", "")?;
    clusters.catch_up()?;
    Ok((controller, clusters, follower))
}

#[test]
fn target_that_is_restored_from_a_backup_copies_the_rest_again() -> Result<()> {
    simulated!();

    let mut clusters = Clusters::with_mirrored_topic("", "a\n")?;
    let backup = stop_and_back_up(&mut clusters.target)?;
    clusters.source.ottla("produce t", "b\n")?;
    clusters.target.restart()?;
    clusters.catch_up()?;

    clusters.target.stop()?;
    restore_backup(&backup, &clusters.target.data_dir())?;
    clusters.target.restart()?;
    clusters.catch_up()?;
    ensure_records(&clusters.target, "t", "0:a 1:b")
}

#[test]
fn quorum_recovery_that_forgets_a_promotion_loses_no_record() -> Result<()> {
    simulated!(only);

    let metadata = TempDir::new("metadata")?;
    let own = metadata.path().join("own");
    let backup = metadata.path().join("backup");
    let target = options(&format!("metadata.log.dir={}", own.display()));
    let mut clusters = Clusters::start_with(options(""), target)?;
    clusters.source.ottla("produce t", "a\n")?;
    clusters.create_mirror("-t t")?;

    clusters.target.stop()?;
    copy_tree(&own, &backup)?;
    clusters.target.restart()?;
    clusters.target.ottla("mirror failover old --yes", "")?;
    clusters.target.ottla("produce t", "own\n")?;
    clusters.source.ottla("produce t", "late\n")?;
    clusters.source.ottla("produce t", "later\n")?;

    clusters.target.stop()?;
    restore_backup(&backup, &own)?;
    recover_quorum(&mut clusters.target, None)?;

    clusters.wait_for_stop("diverged")?;
    advance(Duration::from_secs(10));
    clusters.target.ottla("mirror failover old --yes", "")?;
    clusters.target.ottla("produce t", "next\n")?;
    ensure_records(&clusters.target, "t", "0:a 1:own 2:next")
}

/// Whether Kafka's controller would fail to start from the node's metadata.
fn replays_feature(node: &Node) -> Result<bool> {
    let keys = ["ottla.status.metadata.mirror.feature"];
    let resource = json!({"resourceType": 4, "resourceName": "1", "configurationKeys": keys});
    let request = json!({"resources": [resource]});

    let response = JsonClient::connect(node.bootstrap())?.call(("DescribeConfigs", 1), &request)?;
    Ok(response["results"][0]["configs"][0]["value"].as_str().unwrap_or_default().parse()?)
}

#[test]
fn feature_is_lowered_only_after_the_mirrored_producers_have_expired() -> Result<()> {
    simulated!(only);

    let mut clusters = Clusters::start_with(options(""), options(""))?;
    clusters.source.ottla("produce t", "a\n")?;
    clusters.create_mirror("-t t")?;

    let lower = "cluster features --downgrade ottla.mirror.version=0";
    let rejection =
        |clusters: &Clusters| run_line(clusters.target.bootstrap(), lower, "").map(|it| it.stderr);
    ensure!(rejection(&clusters)?.contains("Mirror old exists"), "{:?}", rejection(&clusters));

    clusters.target.ottla("mirror failover old --yes", "")?;
    clusters.target.ottla("mirror delete old", "")?;
    ensure!(rejection(&clusters)?.contains("producer.id.expiration.ms"));
    ensure!(replays_feature(&clusters.target)?);

    Control::StepWallClock(Duration::from_secs(25 * 3600)).apply()?;
    clusters.target.ottla(lower, "")?;

    wait_until("a snapshot", TIMEOUT, || replays_feature(&clusters.target).is_ok_and(|it| !it))?;

    clusters.target.kill9()?;
    clusters.target.restart()?;
    clusters.target.ottla("produce t", "b\n")?;
    ensure_records(&clusters.target, "t", "0:a 1:b")
}
