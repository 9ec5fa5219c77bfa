//! Replicated logs that shrank while their brokers were shut down.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{NodeOptions, NodeSet, run_ottla_at, wait_until};

use crate::brokers::{start_brokers, start_controllers};
use crate::support::{run_json, run_ok, run_ottla};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Two stopped brokers, each with a replica of a compacted topic that has not been cleaned yet.
struct StoppedCluster {
    brokers: NodeSet,
    _controllers: NodeSet,
}

impl StoppedCluster {
    fn new() -> Result<Self> {
        // A killed leader must stay the leader for a while, as after a power loss.
        let options = NodeOptions::default().with_property("ottla.crash.detection.enable", "false");
        let controllers = start_controllers(1, &options)?;
        let options = NodeOptions::default().with_property("log.cleaner.enable", "false");
        let mut brokers = start_brokers(2, &controllers[0], &options)?;
        let create = "topic create t -r 2 -c cleanup.policy=compact -c segment.bytes=1048576 -c min.insync.replicas=2";
        wait_until("both brokers", TIMEOUT, || brokers[0].ottla(create, "").is_ok())?;
        // Each segment gets a unique key and then a repeated key, so compaction leaves gaps between segments.
        for segment in 0..4 {
            for key in [segment.to_string(), "overwritten".to_owned()] {
                let record = format!("{key}:{}\n", "x".repeat(500_000));
                brokers[0].ottla("produce t --key-separator :", &record)?;
            }
        }
        brokers.stop_all()?;
        Ok(Self { brokers, _controllers: controllers })
    }

    fn directories(&self) -> Vec<String> {
        self.brokers.iter().map(|it| it.data_dir().join("t-0").display().to_string()).collect()
    }

    /// Takes a partition of another topic offline on each broker, so that later shutdowns write no clean-shutdown marker.
    fn add_offline_partitions(&mut self) -> Result<()> {
        self.brokers.start_all()?;
        self.brokers[0].ottla("topic create other -r 2", "")?;
        self.brokers[0].ottla("produce other", "record\n")?;
        self.brokers.stop_all()?;

        for broker in self.brokers.iter() {
            std::fs::write(broker.data_dir().join("other-0/partition.metadata"), "malformed")?;
        }

        self.start_and_read_offsets()?;
        self.brokers.stop_all()?;

        for broker in self.brokers.iter() {
            let has_marker = broker.data_dir().join(".kafka_cleanshutdown").exists();
            ensure!(!has_marker, "no partition was offline:\n{}", broker.output_tail());
        }
        Ok(())
    }

    fn start_and_read_offsets(&mut self) -> Result<String> {
        self.brokers.start_all()?;
        let consume = ["consume", "t", "--from-beginning", "--exit-at-end", "--format", "%o "];
        run_ottla_at(self.brokers[0].bootstrap(), &consume, "")
            .with_context(|| self.brokers[0].output_tail())
    }
}

#[test]
fn logs_that_were_compacted_offline_are_served() -> Result<()> {
    simulated!();

    let mut stopped = StoppedCluster::new()?;
    for directory in stopped.directories() {
        run_ok(&["log", "compact", &directory, "--segment-bytes", "1048576"], "")?;
    }
    let offsets = stopped.start_and_read_offsets()?;
    ensure!(offsets.starts_with("0 2 4 ") && offsets.ends_with("6 7 "), "{offsets}");
    Ok(())
}

#[test]
fn log_restored_from_an_incomplete_backup_is_re_replicated() -> Result<()> {
    simulated!();

    let mut stopped = StoppedCluster::new()?;
    // This broker was shut down last, so it is elected first.
    let broker = &mut stopped.brokers[1];
    let (directory, backup) = (broker.data_dir().join("t-0"), broker.dir().join("backup"));
    std::fs::rename(&directory, &backup)?;
    broker.restart()?;
    broker.wait_for_log("has lost records", 1)?;
    broker.stop()?;
    std::fs::remove_file(backup.join("00000000000000000002.log"))?;
    std::fs::rename(&backup, &directory)?;
    ensure!(stopped.start_and_read_offsets()? == "0 1 2 3 4 5 6 7 ");
    wait_until("the segment", TIMEOUT, || directory.join("00000000000000000002.log").exists())
}

#[test]
fn missing_segment_is_re_replicated_although_another_partition_was_offline() -> Result<()> {
    simulated!();

    let mut stopped = StoppedCluster::new()?;
    stopped.add_offline_partitions()?;

    for (changes, name) in [(1, "00000000000000000002.log"), (2, "00000000000000000006.log")] {
        // This broker was shut down last, so it is elected first.
        let segment = stopped.brokers[1].data_dir().join("t-0").join(name);
        std::fs::remove_file(&segment)?;

        let offsets = stopped.start_and_read_offsets()?;
        ensure!(offsets == "0 1 2 3 4 5 6 7 ", "without {name}: {offsets}");
        wait_until("the segment", TIMEOUT, || segment.exists())?;

        wait_until("the ISR", TIMEOUT, || {
            let described =
                run_json(&["-b", stopped.brokers[0].bootstrap(), "topic", "describe", "t"]);
            described
                .is_ok_and(|it| it.get(0).unwrap_or(&it)["partitions"][0]["isr"][1].is_number())
        })?;
        stopped.brokers.stop_all()?;

        for (broker, expected) in stopped.brokers.iter().zip([0, changes]) {
            let log = std::fs::read_to_string(broker.dir().join("log"))?;
            ensure!(log.matches("the log has changed since").count() == expected, "{log}");
        }
    }

    let log = std::fs::read_to_string(stopped.brokers[1].dir().join("log"))?;
    ensure!(log.contains("no segment has offsets 2 to 3"), "{log}");
    Ok(())
}

#[test]
fn logs_with_a_missing_segment_are_kept_through_a_reboot_until_the_loss_is_accepted() -> Result<()>
{
    simulated!();

    let mut stopped = StoppedCluster::new()?;
    for directory in stopped.directories() {
        std::fs::remove_file(PathBuf::from(directory).join("00000000000000000002.log"))?;
    }
    for boot in ["first", "second"] {
        stopped.brokers.start_all()?;
        for broker in stopped.brokers.iter() {
            broker.wait_for_log("the partition is offline", 1 + usize::from(boot == "second"))?;
        }
        for broker in stopped.brokers.iter_mut() {
            broker.stop()?;
            // Neither replica may be elected, even briefly, or the other would truncate its log to follow it.
            let log = std::fs::read_to_string(broker.dir().join("log"))?;
            ensure!(!log.contains("quarantined"), "{log}");
            std::fs::write(broker.data_dir().join("ottla-boot-id"), boot)?;
        }
    }
    for directory in stopped.directories() {
        let verified = run_ottla(&["log", "verify", &directory])?;
        ensure!(verified.code == Some(10) && verified.stdout.contains("smaller"), "{verified:?}");

        for command in
            [&["log", "repair"][..], &["log", "repair", "--dry-run"], &["log", "compact"]]
        {
            let ran = run_ottla(&[command, &[&directory]].concat())?;
            ensure!(ran.code == Some(10) && ran.stderr.contains("--accept-damage"), "{ran:?}");
        }
        run_ok(&["log", "repair", "--accept-damage", &directory], "")?;
    }
    let offsets = stopped.start_and_read_offsets()?;
    ensure!(offsets == "0 1 4 5 6 7 ", "{offsets}");
    Ok(())
}

#[test]
fn a_corrupt_replica_is_not_truncated_while_its_leader_is_dead() -> Result<()> {
    simulated!();

    let mut stopped = StoppedCluster::new()?;
    stopped.start_and_read_offsets()?;
    let [leader, follower] = &mut stopped.brokers[..] else { unreachable!("two brokers") };
    follower.stop()?;
    let segment = follower.data_dir().join("t-0/00000000000000000002.log");
    let later_segment = segment.with_file_name("00000000000000000004.log");
    std::fs::remove_file(&segment)?;
    let leader_id = |bootstrap: &str| {
        let described = run_json(&["-b", bootstrap, "topic", "describe", "t"]).ok()?;
        Some(described.get(0).unwrap_or(&described)["partitions"][0]["leader"].as_u64())
    };
    wait_until("the other broker to lead", TIMEOUT, || {
        leader_id(leader.bootstrap()) == Some(Some(11))
    })?;
    // The metadata names the dead broker as leader until its session expires.
    leader.kill9()?;
    follower.restart()?;
    wait_until("the session to expire", TIMEOUT, || leader_id(follower.bootstrap()) == Some(None))?;
    ensure!(later_segment.exists(), "intact records were removed:\n{}", follower.output_tail());
    let warning = "the repair of a corrupt replica is waiting for the leader";
    ensure!(follower.output_tail().contains(warning), "no warning:\n{}", follower.output_tail());
    leader.restart()?;
    wait_until("the repair", TIMEOUT, || segment.exists() && later_segment.exists())
}
