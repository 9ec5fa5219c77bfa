//! Controllers that lose their disks, repaired by following the steps in `docs/quorum.md`.

use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Kind, NodeOptions, wait_until};

use crate::brokers::{broker, controllers, create, leader};
use crate::controllers::{CLUSTER_ID, Dynamic, damage, initial_voters, wait_for_voters};
use crate::support::{properties, succeeds};

const LIMIT: Duration = Duration::from_secs(60);

/// The files that must be removed before a voter starts from scratch, according to `docs/quorum.md`.
const OWN: [&str; 5] = [
    "__cluster_metadata-0",
    "ottla-quorum.state",
    "ottla-quorum.wal",
    "meta.properties",
    "bootstrap.checkpoint",
];

/// Follows the documented repair of one corrupt disk in a dynamic quorum.
fn begin_anew(cluster: &mut Dynamic, at: usize, servers: &str) -> Result<()> {
    let data = cluster.nodes[at].data();
    let away = cluster.nodes[at].folder().join("away");
    std::fs::create_dir(&away)?;
    for name in OWN.iter().filter(|name| data.join(name).exists()) {
        std::fs::rename(data.join(name), away.join(name))?;
    }
    cluster.format(at, &["--no-initial-controllers"])?;
    cluster.nodes[at].start_as(Kind::Ottla)?;
    succeeds(&["-b", servers, "quorum", "remove", &(at + 1).to_string()], "")?;
    succeeds(&["-b", servers, "quorum", "add", &cluster.file(at)], "")?;
    Ok(())
}

/// J26 on two of five controllers: both refuse to start with corrupt files, the others continue, and each rejoins with
/// an empty disk.
#[test]
fn two_of_five_controllers_are_damaged_and_begin_anew() -> Result<()> {
    let mut cluster = initial_voters(5, &[])?;
    let observer = cluster.broker(11)?;
    for number in 0..5 {
        create(&observer, &format!("before-{number}"), "20")?;
    }
    let led = leader(&observer).context("no leader")? - 1;
    let damaged = [(led, "ottla-quorum.wal"), ((led + 1) % 5, "ottla-quorum.state")];
    for (at, _) in damaged {
        cluster.nodes[at].kill9()?;
    }
    for (at, file) in damaged {
        damage(&cluster.nodes[at].data().join(file))?;
        let refused = cluster.nodes[at].start_as(Kind::Ottla).err();
        let said = format!(
            "{:#}",
            refused.with_context(|| format!("the node started with a corrupt {file}"))?
        );
        ensure!(said.contains("metadata"), "{file}: {said}");
    }
    create(&observer, "meanwhile", "1")?;
    for (at, _) in damaged {
        begin_anew(&mut cluster, at, observer.bootstrap())?;
        wait_for_voters(&observer, &[1, 2, 3, 4, 5])?;
    }
    // Check that the repaired controllers vote: with two others stopped, they are needed for a majority.
    for at in [(led + 2) % 5, (led + 3) % 5] {
        cluster.nodes[at].kill9()?;
    }
    create(&observer, "after", "1")?;
    let topics = succeeds(&["-b", observer.bootstrap(), "topic", "list"], "")?;
    ensure!(topics.matches("before-").count() == 5 && topics.contains("meanwhile"), "{topics}");
    Ok(())
}

/// The documented recovery from permanently losing a majority: two of three disks are lost. The last controller
/// continues alone, and new controllers are added later.
#[test]
fn a_static_quorum_goes_on_from_its_last_disk() -> Result<()> {
    let mut all = controllers(3, &NodeOptions::default())?;
    let mut member = broker(11, &all, NodeOptions::default())?;
    member.start_as(Kind::Ottla)?;
    create(&member, "kept", "3")?;
    let lines: String = (0..100).map(|at| format!("{at}\n")).collect();
    succeeds(&["-b", member.bootstrap(), "produce", "kept"], &lines)?;
    for lost in &mut all[1..] {
        lost.kill9()?;
        std::fs::remove_dir_all(lost.data())?;
    }
    // All nodes are stopped.
    member.stop()?;
    all[0].stop()?;
    let last = |text: &str| -> Result<()> {
        let mut file = std::fs::OpenOptions::new().append(true).open(all[0].properties_file())?;
        Ok(writeln!(file, "{text}")?)
    };
    last(&format!("controller.quorum.voters=1@{}", all[0].controller()))?;
    all[0].start_as(Kind::Ottla)?;
    member.start_as(Kind::Ottla)?;
    let servers = member.bootstrap().to_owned();
    let read = ["-b", &servers, "consume", "kept", "--from-beginning", "--exit-at-end"];
    ensure!(succeeds(&read, "")? == lines, "records were lost");
    create(&member, "alone", "1")?;

    // From here on controllers can be added.
    let upgrade = ["-b", &servers, "cluster", "features", "--upgrade", "kraft.version=1"];
    wait_until("the voter to report its endpoints", LIMIT, || succeeds(&upgrade, "").is_ok())?;
    let first = all[0].controller().to_owned();
    for joiner in &mut all[1..] {
        let file = joiner.properties_file();
        let text = std::fs::read_to_string(&file)?;
        let kept = text.lines().filter(|line| !line.starts_with("controller.quorum.voters"));
        let kept: String = kept.map(|line| format!("{line}\n")).collect();
        std::fs::write(&file, format!("{kept}controller.quorum.bootstrap.servers={first}\n"))?;
        let file = properties(joiner);
        let format = ["storage", "format", "--cluster-id", CLUSTER_ID, "--config", &file];
        succeeds(&[&format[..], &["--no-initial-controllers"]].concat(), "")?;
        joiner.start_as(Kind::Ottla)?;
        succeeds(&["-b", &servers, "quorum", "add", &file], "")?;
    }
    wait_for_voters(&member, &[1, 2, 3])?;
    all[0].kill9()?;
    wait_until("another leader", LIMIT, || leader(&member).is_some_and(|now| now != 1))?;
    create(&member, "together", "1")
}
