//! Cuts the power at every sync of a compaction and checks many possible disk states. Every key must keep its latest
//! value, and no record may appear that was never appended.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use crate::common::scripted_log::{ScriptedLog, compaction_config, data_records, run_cleaner};
use crate::common::{DIR, file_names, try_open};
use crate::crash::stride;
use ottla_log::storage::{CrashMode, Fault, SimStorage, StorageFile as _};
use ottla_log::{LogConfig, Storage};
use ottla_testkit::scaled;
use ottla_types::Offset;

/// Number of disk states per sync for each of the two seeded crash modes. More seeds have found nothing new.
const SEEDS: u64 = 24;

type Records = Vec<(u64, String, Option<String>)>;

/// With this segment size, the cleaner forms three groups of segments, one of which loses all its records.
fn config() -> LogConfig {
    LogConfig { segment_bytes: 300, ..compaction_config() }
}

fn scripted_log() -> ScriptedLog {
    let mut scripted_log = ScriptedLog::new(config());
    scripted_log.run_script(
        "a=1 b=1 c=1
         roll
         #4 a=2 d=1
         roll
         t5 a=3 e=1
         abort 5
         roll
         f=1 a=4
         f=2
         roll
         -b c=2
         t6 g=1 a=5
         commit 6
         roll
         f=3 c=3 g=2 d=2
         roll
         h=1",
    );
    scripted_log.log.flush().expect("flushes");
    scripted_log
}

/// Runs two cleaner passes; returns `None` if one fails.
fn compact(scripted: &mut ScriptedLog, end: Offset) -> Option<()> {
    for now in [1000, 2000] {
        run_cleaner(&mut scripted.log, None, end, now, 100, &mut Vec::new()).ok()?;
    }
    Some(())
}

fn latest_values(records: &Records) -> BTreeMap<String, String> {
    let mut latest_values = BTreeMap::new();
    for (_, key, value) in records {
        match value {
            Some(value) => latest_values.insert(key.clone(), value.clone()),
            None => latest_values.remove(key),
        };
    }
    latest_values
}

fn check_after_crash(disk: &SimStorage, before: &Records, end: Offset, context: &str) {
    let log_config = Arc::new(config());
    let (mut log, _) = try_open(disk, &log_config, false, end.0, false)
        .unwrap_or_else(|error| panic!("{error}: {context}"));
    assert_eq!(log.end_offset(), end, "{context}");
    let after = data_records(disk);
    // Ignore offsets 5 and 6, which belong to the aborted transaction.
    let committed = |records: &Records| {
        let is_committed =
            |&&(offset, ..): &&(u64, String, Option<String>)| !(5..7).contains(&offset);
        records.iter().filter(is_committed).cloned().collect::<Vec<_>>()
    };
    assert_eq!(latest_values(&committed(&after)), latest_values(&committed(before)), "{context}");
    assert!(
        after.iter().all(|record| before.contains(record)),
        "found a record that was never appended: {context}"
    );
    let offsets: Vec<_> = after.iter().map(|record| record.0).collect();
    assert!(offsets.is_sorted_by(|a, b| a < b), "{offsets:?}: {context}");
    let is_temporary =
        |name: &String| [".cleaned", ".swap", ".deleted"].iter().any(|s| name.ends_with(s));
    assert!(!file_names(disk).iter().any(is_temporary), "{:?}: {context}", file_names(disk));
    let read: Vec<_> =
        crate::common::read_records(&mut log).iter().map(|record| record.offset).collect();
    assert!(read.is_sorted(), "{read:?}: {context}");
    assert_eq!(log.describe_producers().len(), 3, "producers: {context}");
    // The recovered log can be used, and recovered again.
    log.flush().expect("flushes");
    run_cleaner(&mut log, None, end, 3000, 100, &mut Vec::new()).expect("compacts after recovery");
    log.flush().expect("flushes");
    let second_crash = disk.crash(CrashMode::Nothing);
    try_open(&second_crash, &log_config, false, end.0, false).expect("recovers a second time");
    assert_eq!(
        latest_values(&committed(&data_records(&second_crash))),
        latest_values(&committed(before)),
        "{context}"
    );
}

#[test]
fn crash_during_compaction_loses_no_value() {
    let baseline = scripted_log();
    let end = baseline.log.end_offset();
    let before = data_records(&baseline.storage);
    let mut images = 0;
    for number in 1.. {
        let mut scripted = scripted_log();
        scripted.storage.lose_power_at_sync(scripted.storage.syncs() + number);
        let done = compact(&mut scripted, end).is_some();
        let fixed_modes =
            [CrashMode::Nothing, CrashMode::Everything, CrashMode::Names, CrashMode::Content];
        let modes = fixed_modes
            .into_iter()
            .chain((0..scaled(SEEDS)).map(CrashMode::Prefix))
            .chain((0..scaled(SEEDS)).map(|seed| CrashMode::Blocks { seed, size: 512 }));
        for mode in modes {
            let found = scripted.storage.crash(mode);
            check_after_crash(
                &found,
                &before,
                end,
                &format!("power lost at sync {number}, {mode:?}"),
            );
            images += 1;
        }
        if done {
            assert!(number > 20, "too few syncs: {number}");
            break;
        }
    }
    assert!(images > scaled(500), "{images}");
}

/// Recovery completes a swap, and the next pass begins before anything else has synced the directory.
#[test]
fn power_loss_in_the_pass_after_a_recovered_swap_loses_no_value() {
    let baseline = scripted_log();
    let (end, before) = (baseline.log.end_offset(), data_records(&baseline.storage));
    let mut swaps = 0;
    for number in 1.. {
        let mut scripted = scripted_log();
        scripted.storage.lose_power_at_sync(scripted.storage.syncs() + number);
        if compact(&mut scripted, end).is_some() {
            break;
        }
        let killed = scripted.storage.crash(CrashMode::Everything);
        if !file_names(&killed).iter().any(|name| name.ends_with(".swap")) {
            continue;
        }
        swaps += 1;
        for sync in 1..=2 {
            let disk = killed.crash(CrashMode::Everything);
            let (mut log, _) =
                try_open(&disk, &Arc::new(config()), false, end.0, false).expect("opens");
            disk.lose_power_at_sync(disk.syncs() + sync);
            assert!(run_cleaner(&mut log, None, end, 3000, 100, &mut Vec::new()).is_err());
            for mode in (0..scaled(SEEDS)).map(|seed| CrashMode::Blocks { seed, size: 512 }) {
                check_after_crash(
                    &disk.crash(mode),
                    &before,
                    end,
                    &format!("syncs {number} and {sync}, {mode:?}"),
                );
            }
        }
    }
    assert!(swaps > 3, "{swaps}");
}

#[test]
fn compaction_survives_any_io_error() {
    let baseline = scripted_log();
    let end = baseline.log.end_offset();
    let before = data_records(&baseline.storage);
    let (mut images, mut failed_sites) = (0, BTreeSet::new());
    for full in [false, true] {
        for call in (1..).step_by(stride()) {
            let mut scripted = scripted_log();
            scripted.storage.record_sites();
            let fault = Fault::any().nth(call);
            scripted.storage.inject(if full { fault.disk_full() } else { fault });
            let _ = compact(&mut scripted, end);
            let sites = scripted.storage.sites();
            let Some(failed_site) = sites.iter().find_map(|(site, hit)| hit.then_some(*site))
            else {
                break;
            };
            failed_sites.insert(failed_site);
            scripted.storage.clear_faults();
            for mode in [CrashMode::Everything, CrashMode::Nothing, CrashMode::Prefix(call as u64)]
            {
                let found = scripted.storage.crash(mode);
                check_after_crash(
                    &found,
                    &before,
                    end,
                    &format!("call {call}, {failed_site:?}, {mode:?}"),
                );
                images += 1;
            }
        }
    }
    assert!(
        images > scaled(500) && failed_sites.len() > scaled(15),
        "{images} images, {} fault sites",
        failed_sites.len()
    );
}

/// Files left by a crash are handled as in Kafka's `LogLoader`.
#[test]
fn interrupted_swap_is_completed_or_rolled_back() {
    let check = |leftovers: &[(&str, &str)], expected: &[&str]| {
        let mut scripted = ScriptedLog::new(compaction_config());
        scripted.run_script("a=1\na=2\nroll\na=3\nroll\nb=1");
        scripted.log.close().expect("closes");
        let path = |name: &str| Path::new(DIR).join(name);
        for (from, to) in leftovers {
            let content =
                scripted.storage.read_small(&path(from)).expect("reads").expect("file exists");
            let file = scripted.storage.create(&path(to)).expect("creates");
            file.write_at(&[&content], 0).expect("writes");
        }
        let (log, _) = try_open(&scripted.storage, &Arc::new(compaction_config()), true, 4, false)
            .expect("opens");
        let found = file_names(&scripted.storage);
        let logs: Vec<_> =
            found.iter().filter(|name| name.starts_with('0') && !name.ends_with("index")).collect();
        assert_eq!(logs, expected, "{leftovers:?}");
        assert_eq!(log.end_offset(), Offset(4), "{leftovers:?}");
    };
    let (zero, two, three) =
        ("00000000000000000000.log", "00000000000000000002.log", "00000000000000000003.log");
    let snapshot = |offset: u64| format!("{offset:020}.snapshot");
    let (at_two, at_three, at_four) = (snapshot(2), snapshot(3), snapshot(4));
    let all = [zero, two, at_two.as_str(), three, at_three.as_str(), at_four.as_str()];
    check(&[(zero, "00000000000000000000.log.cleaned")], &all);
    check(&[(zero, "00000000000000000000.log.deleted")], &all);
    // A `.swap` file that replaces only the first segment.
    check(&[(zero, "00000000000000000000.log.swap")], &all);
    // A `.cleaned` file remains at the first offset, so both `.swap` files are discarded.
    let undone = [
        (zero, "00000000000000000000.log.cleaned"),
        (zero, "00000000000000000000.log.swap"),
        (two, "00000000000000000002.log.swap"),
    ];
    check(&undone, &all);
    // The `.swap` file covers only offsets 2..3, so it replaces the second segment and its snapshot, not the first.
    check(
        &[(two, "00000000000000000002.log.swap")],
        &[zero, two, three, at_three.as_str(), at_four.as_str()],
    );
}
