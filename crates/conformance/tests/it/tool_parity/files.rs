//! Files that the command lines refer to: client configs, node configs and directories.
//!
//! Kafka's tools and ours each get their own `{dir}/{x}/name.properties`, because formatting modifies the directories.

use std::path::Path;

use anyhow::Result;

/// The node configs, as (name, lines added to [`BASE`], directories). A line `-key` removes that key instead.
const NODES: &[(&str, &[&str], &[&str])] = &[
    ("static", &[VOTERS], &["a"]),
    ("more", &[VOTERS], &["a", "b"]),
    ("dynamic", &[SERVERS], &["c", "d"]),
    ("joining", &[SERVERS], &["e"]),
    ("initial", &[SERVERS], &["f"]),
    ("others", &[SERVERS], &["g"]),
    ("two", &[VOTERS, "metadata.log.dir={dir}/i"], &["h"]),
    ("broker", &["process.roles=broker", "listeners=PLAINTEXT://127.0.0.1:29412", SERVERS], &["j"]),
    ("other-node", &[VOTERS, "node.id=2", "controller.quorum.voters=2@127.0.0.1:29413"], &["a"]),
    ("fresh", &[VOTERS], &["fresh"]),
    ("no-roles", &[VOTERS, "-process.roles"], &["fresh"]),
    ("no-id", &[VOTERS, "-node.id"], &["fresh"]),
    ("no-voters", &[], &["fresh"]),
    ("bad-value", &[VOTERS, "log.retention.hours=x"], &["fresh"]),
    ("file", &[VOTERS], &["file"]),
    ("unwritable", &[VOTERS, "log.dirs=/proc/none"], &["fresh"]),
    ("foreign", &[VOTERS], &["foreign"]),
    ("garbage", &[VOTERS], &["garbage"]),
];

const VOTERS: &str = "controller.quorum.voters=1@127.0.0.1:29413";
const SERVERS: &str = "controller.quorum.bootstrap.servers=127.0.0.1:29413";

const BASE: &[&str] = &[
    "node.id=1",
    "process.roles=broker,controller",
    "controller.listener.names=CONTROLLER",
    "listeners=PLAINTEXT://127.0.0.1:29412,CONTROLLER://127.0.0.1:29413",
    "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
];

/// A batch with the single record "one" at offset 1. Its max timestamp is at byte 35.
const BATCH: &str = "\
    00000000000000010000003b0000000002754e1245000000000000000001a2091ecdad000001a2091ecdad00000000000000\
    01000000000000000000011200000001066f6e6500";

/// Offset files for `kafka-consumer-groups`. `{x}` is replaced with the side's token.
const OFFSETS: &[(&str, &str)] = &[
    ("saved", "r-{x},0,1\n\n"),
    ("commas", "\"r-{x}\",0,2,\nr-{x},0,1,\n"),
    ("groups", "g-{x},r-{x},0,1\nnew-{x},r-{x},0,2\nother-{x},r-{x},0,3\n"),
    ("windows", "\u{feff}topic;partition;offset\r\n\r\nr-{x};0;1\r\n"),
    ("misspelt", "r-{x},0,1\nR-{x},0,1\n"),
    ("broken", "r-{x},0,1\nr-{x},0\n"),
];

pub(crate) fn write_offset_files(dir: &Path, sides: &[&str]) -> Result<()> {
    for side in sides {
        for (name, text) in OFFSETS {
            std::fs::write(dir.join(format!("{name}-{side}.csv")), text.replace("{x}", side))?;
        }
    }
    Ok(())
}

/// Writes all config files and auxiliary files to a directory.
pub(crate) fn write_all_files(dir: &Path, sides: &[&str]) -> Result<()> {
    // Without short timeouts, an unreachable address takes a minute to fail.
    let short_timeouts = "request.timeout.ms=500\ndefault.api.timeout.ms=1000\n";
    std::fs::write(dir.join("impatient.properties"), short_timeouts)?;
    std::fs::write(dir.join("topic.properties"), "retention.ms=2000\nsegment.ms = 5000\n")?;
    std::fs::write(dir.join("random-uuid.arguments"), "random-uuid\n--help\n")?;
    for side in sides {
        write_node_configs(&dir.join(side))?;
    }
    write_node_configs(&dir.join("both"))?;
    write_corrupt_logs(&dir.join("logs"))
}

/// Writes segments and indexes that are corrupt or inconsistent.
fn write_corrupt_logs(dir: &Path) -> Result<()> {
    std::fs::create_dir_all(dir)?;
    let digits = BATCH.as_bytes().chunks(2);
    let batch: Vec<u8> = digits
        .map(|pair| u8::from_str_radix(std::str::from_utf8(pair)?, 16).map_err(Into::into))
        .collect::<Result<_>>()?;
    let mut flipped = batch.clone();
    flipped[68] ^= 1;
    let name =
        |base_offset: u64, extension: &str| dir.join(format!("{base_offset:020}.{extension}"));
    let write = |base_offset, extension, parts: &[&[u8]]| {
        std::fs::write(name(base_offset, extension), parts.concat())
    };
    write(1, "log", &[&batch, b"8 bytes."])?;
    // Entries for offset 9 at position 0, and offset 1 at position 0.
    write(1, "index", &[&[0, 0, 0, 8, 0, 0, 0, 0], &[0; 8]])?;
    let time = &batch[35..43];
    // Three entries: a timestamp that is not in the batch, an offset that is not in the log, and relative offset 0.
    let entries: [&[u8]; 6] =
        [&[0, 0, 0, 0, 0, 0, 0, 5], &[0; 4], time, &[0, 0, 0, 3], time, &[0; 4]];
    write(1, "timeindex", &entries)?;
    write(2, "log", &[&flipped])?;
    write(3, "log", &[&batch, &[0; 100]])?;
    write(4, "log", &[&batch, &batch])?;
    write(5, "log", &[&[]])?;
    write(5, "index", &[&[]])?;
    write(5, "timeindex", &[&[]])?;
    write(5, "snapshot", &[&[0, 1, 0, 0, 0, 0, 0, 0, 0, 0]])?;
    let aborted: Vec<u8> =
        [7_i64, 1, 2, 3].iter().flat_map(|number| number.to_be_bytes()).collect();
    write(5, "txnindex", &[&[0, 0], &aborted])?;
    Ok(())
}

fn write_node_configs(dir: &Path) -> Result<()> {
    for (name, meta) in
        [("foreign", "version=1\ncluster.id=other\nnode.id=1\n"), ("garbage", "garbage\n")]
    {
        std::fs::create_dir_all(dir.join(name))?;
        std::fs::write(dir.join(name).join("meta.properties"), meta)?;
    }
    std::fs::write(dir.join("file"), "no directory")?;
    std::fs::write(dir.join("empty.properties"), "")?;
    let base_dir = dir.display().to_string();
    for (name, lines, directories) in NODES {
        let directories: Vec<String> =
            directories.iter().map(|d| format!("{base_dir}/{d}")).collect();
        let mut all: Vec<String> = BASE.iter().map(ToString::to_string).collect();
        all.push(format!("log.dirs={}", directories.join(",")));
        for line in *lines {
            let key = |line: &str| {
                line.trim_start_matches('-').split('=').next().unwrap_or_default().to_string()
            };
            all.retain(|other| key(other) != key(line));
            if !line.starts_with('-') {
                all.push(line.replace("{dir}", &base_dir));
            }
        }
        std::fs::write(dir.join(format!("{name}.properties")), all.join("\n"))?;
    }
    Ok(())
}
