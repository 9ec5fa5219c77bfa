//! Versions of Ottla's own file formats. Each must occur in a release's recorded (golden) data directory and in
//! docs/formats/versions.md. A node rejects files of a newer version and leaves them unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use ottla_conformance::RawClient;
use ottla_record::{Batches, crc32c};
use ottla_testkit::{
    Node, NodeKind, NodeOptions, files_below, ottla_binary, run_ottla_at, run_with_timeout,
    wait_until,
};

use super::golden::{archives, unpack};
use super::nodes::TIMEOUT;

/// Each format's name, its magic bytes, and the length of the version field that follows them.
const FORMATS: [(&str, &[u8], usize); 3] = [
    ("ottla-quorum.state", b"ottlaqst", 4),
    ("ottla-quorum.wal", b"ottlawal", 4),
    ("ottla-journal", b"OTLJ", 2),
];

fn read_all_files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    files_below(dir).filter_map(|path| Some((path.clone(), std::fs::read(path).ok()?))).collect()
}

fn format_versions(node: &Node) -> BTreeSet<(&'static str, u32)> {
    let files = read_all_files(&node.data_dir());
    let found = files.values().flat_map(|bytes| {
        FORMATS.map(|(name, magic, len)| {
            let digits = bytes.strip_prefix(magic)?.get(..len)?;
            Some((name, digits.iter().fold(0, |number, digit| number << 8 | u32::from(*digit))))
        })
    });
    found.flatten().collect()
}

/// Fails if a format version is bumped without adding a golden directory. The old directories must still open.
#[test]
fn every_written_format_version_has_a_golden_directory() -> Result<()> {
    let mut recorded = BTreeSet::new();
    for archive in archives()? {
        recorded.extend(unpack(&archive)?.all.iter().flat_map(format_versions));
    }
    let node = Node::start(NodeKind::Ottla, NodeOptions::default())?;
    run_ottla_at(node.bootstrap(), &["topic", "create", "t", "--partitions", "16"], "")?;
    let keyed: String = (0..200).map(|key| format!("{key}:v\n")).collect();
    wait_until("a group commit to create the journal", TIMEOUT, || {
        run_ottla_at(node.bootstrap(), &["produce", "t", "--key-separator", ":"], &keyed).is_ok()
            && format_versions(&node).len() == FORMATS.len()
    })?;
    let page = include_str!("../../../../../docs/formats/versions.md");
    for written @ (name, version) in format_versions(&node) {
        ensure!(
            recorded.contains(&written),
            "no release has {name} {version}: see docs/formats/versions.md"
        );
        ensure!(
            page.contains(&format!("| `{name}` | {version} |")),
            "{name} {version} is not in docs/formats/versions.md"
        );
    }
    Ok(())
}

/// Modifies a file of a stopped node, which must then refuse to start with this message and leave all files unchanged.
fn check_refuses_to_start(
    file: &str,
    message: &str,
    change: impl Fn(&mut Vec<u8>) -> Result<()>,
) -> Result<()> {
    let mut node = Node::start(NodeKind::Ottla, NodeOptions::default())?;
    node.stop()?;
    let path = node.data_dir().join(file);
    let mut bytes = std::fs::read(&path)?;
    change(&mut bytes)?;
    std::fs::write(&path, bytes)?;
    let before = read_all_files(&node.data_dir());
    let output = run_with_timeout(
        Command::new(ottla_binary()?).arg("server").arg(node.properties_file()),
        "",
        TIMEOUT,
    )?;
    ensure!(output.code == Some(1) && output.stderr.contains(message), "{output:?}");
    let after = read_all_files(&node.data_dir());
    let changed: Vec<_> = before
        .keys()
        .chain(after.keys())
        .filter(|path| before.get(*path) != after.get(*path))
        .collect();
    ensure!(changed.is_empty(), "{changed:?}");
    Ok(())
}

#[test]
fn files_of_a_newer_release_are_rejected() -> Result<()> {
    for (file, header) in [("ottla-quorum.state", usize::MAX), ("ottla-quorum.wal", 24)] {
        check_refuses_to_start(
            file,
            &format!("{file} has version 99, and this release reads up to"),
            |bytes| {
                let at = header.min(bytes.len()) - 4;
                bytes[11] = 99;
                let crc = crc32c(&bytes[..at]);
                bytes[at..at + 4].copy_from_slice(&crc.to_be_bytes());
                Ok(())
            },
        )?;
    }
    Ok(())
}

#[test]
fn unsupported_feature_level_is_reported_at_startup() -> Result<()> {
    for (feature, level, age) in [
        ("metadata.version", 99, "old"),
        ("metadata.version", 6, "new"),
        ("later.version", 1, "old"),
    ] {
        let message = format!(
            "error: this release is too {age} for the cluster: {feature} is at level {level},"
        );
        check_refuses_to_start("__cluster_metadata-0/00000000000000000000.log", &message, |log| {
            let last = Batches::new(log.clone().into()).last().context("no batch")??;
            // Append a FeatureLevelRecord. The base offset and leader epoch are patched below, which keeps the batch
            // valid because the checksum does not cover them.
            let record =
                [&[1, 12, 0, u8::try_from(feature.len() + 1)?], feature.as_bytes(), &[0, level, 0]]
                    .concat();
            let mut batch = ottla_conformance::produce_requests::batch(&record, 1)?.to_vec();
            batch[..8].copy_from_slice(&last.header().next_offset().0.to_be_bytes());
            batch[12..16].copy_from_slice(&last.bytes()[12..16]);
            log.extend(batch);
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn messages_of_a_newer_controller_are_rejected() -> Result<()> {
    let node = Node::start(NodeKind::Ottla, NodeOptions::default())?;
    // A request header without a body: length 10, API key 20000, version 3, correlation id 1, empty client id.
    RawClient::connect(node.controller_address())?
        .send_bytes(&[0, 0, 0, 10, 0x4e, 0x20, 0, 3, 0, 0, 0, 1, 0, 0], TIMEOUT);
    let message = "a controller sent a Raft message of version 3, but this release supports only versions up to 2";
    wait_until(message, TIMEOUT, || node.output_tail().contains(message))
        .with_context(|| node.output_tail())
}
