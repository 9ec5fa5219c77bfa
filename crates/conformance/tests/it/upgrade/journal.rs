//! `released/` holds, per release, the data directory of a node that was killed while its journal held records. The
//! test cuts those records from the segments, as a power failure would. The current binary must restore them.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{Node, NodeKind, NodeOptions, run_ottla_at};

use crate::released_interface::{recording_target, release_dirs};

const ARCHIVE: &str = "journal.tar.gz";
const PARTITIONS: usize = 8;
const ROUNDS: usize = 10;

fn prepare_node() -> Result<Node> {
    let options = NodeOptions::default()
        .with_property("log.retention.ms", "-1")
        .with_property("log.index.size.max.bytes", "4096");
    Node::prepare(options)
}

fn records(round: usize) -> impl Iterator<Item = String> {
    (0..5 * PARTITIONS).map(move |number| format!("{number}:{round}-{number}"))
}

#[test]
fn journals_of_every_release_are_replayed() -> Result<()> {
    if let Some((binary, dir)) = recording_target() {
        // Try up to 20 times, because the last records go through the journal only if the timing is right.
        let archive = dir.join(ARCHIVE);
        let attempt = || {
            record_journal_archive(binary.clone(), &archive)
                .and_then(|()| check_journal_is_replayed(&archive))
        };
        return (1..20).fold(attempt(), |result, _| result.or_else(|_| attempt()));
    }
    let archives = release_dirs()?.into_iter().map(|dir| dir.join(ARCHIVE));
    let archives: Vec<_> = archives.filter(|archive| archive.exists()).collect();
    ensure!(!archives.is_empty(), "no release has a recorded journal");
    archives.iter().try_for_each(|archive| {
        check_journal_is_replayed(archive).with_context(|| archive.display().to_string())
    })
}

fn check_journal_is_replayed(archive: &Path) -> Result<()> {
    let mut node = prepare_node()?;
    std::fs::create_dir_all(node.data_dir())?;
    ensure!(
        Command::new("tar")
            .arg("-xzf")
            .arg(archive)
            .current_dir(node.data_dir())
            .status()?
            .success()
    );
    let files = std::fs::read_dir(node.data_dir().join("ottla-journal"))?;
    let journal =
        files.map(|file| std::fs::read(file?.path())).collect::<Result<Vec<_>, _>>()?.concat();
    let mut removed = 0;
    for partition in 0..PARTITIONS {
        let path = node.data_dir().join(format!("t-{partition}/{:020}.log", 0));
        let segment = std::fs::read(&path)?;
        let mut batches: Vec<_> =
            ottla_record::Batches::new(segment.into()).collect::<Result<_, _>>()?;
        let is_journalled = |batch: &mut ottla_record::Batch| {
            journal.windows(batch.bytes().len()).any(|it| it == batch.bytes())
        };
        while batches.pop_if(is_journalled).is_some() {
            removed += 1;
        }
        std::fs::write(
            path,
            batches.iter().flat_map(|batch| batch.bytes().to_vec()).collect::<Vec<_>>(),
        )?;
    }
    ensure!(
        PARTITIONS <= removed,
        "only {removed} batches at the ends of segments are in the journal"
    );
    node.start_as(NodeKind::Ottla)?;
    let consume = ["consume", "t", "--from-beginning", "--exit-at-end", "--format", "%k:%v\\n"];
    let found = run_ottla_at(node.bootstrap(), &consume, "")?;
    let mut found: Vec<_> = found.lines().collect();
    let mut expected: Vec<_> = (0..ROUNDS).flat_map(records).collect();
    found.sort_unstable();
    expected.sort_unstable();
    assert_eq!(found, expected);
    node.stop().map(drop)
}

fn record_journal_archive(binary: PathBuf, archive: &Path) -> Result<()> {
    let mut node = prepare_node()?;
    node.use_program(Some(binary));
    node.format(NodeKind::Ottla)?;
    node.start_as(NodeKind::Ottla)?;
    run_ottla_at(
        node.bootstrap(),
        &["topic", "create", "t", "--partitions", &PARTITIONS.to_string()],
        "",
    )?;
    for round in 0..ROUNDS {
        let lines: String = records(round).map(|line| line + "\n").collect();
        run_ottla_at(node.bootstrap(), &["produce", "t", "--key-separator", ":"], &lines)?;
    }
    node.kill9()?;
    super::golden::pack_dir(&node.data_dir(), archive)
}
