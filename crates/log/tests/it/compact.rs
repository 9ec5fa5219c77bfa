//! Compaction test cases: a script that builds a log, and the expected content afterwards.

use std::sync::Arc;

use crate::common::scripted_log::{ScriptedLog, compaction_config, run_cleaner};
use crate::common::{apply_retention, file_names, reopen, try_open, wall_time};
use ottla_log::{CompactionError, LogConfig, MapSettings, OpenError};
use ottla_record::Compression;
use ottla_types::Offset;

/// Runs the script and compares the segments with `expected`.
fn assert_script_result(script: &str, expected: &str) {
    let mut scripted = ScriptedLog::new(compaction_config());
    scripted.run_script(script);
    assert_eq!(scripted.dump(), normalize_dump(expected), "{script}");
    // The result must be the same with every codec and after a restart.
    for codec in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
        let mut other = ScriptedLog::new(compaction_config());
        other.codec = codec;
        other.run_script(script);
        assert_eq!(other.dump(), normalize_dump(expected), "{codec:?}: {script}");
    }
    let end = scripted.log.end_offset();
    scripted.log.close().expect("closes");
    let config = scripted.log.config().clone();
    let (reopened, _) = reopen(&scripted.storage, &config, false, 0);
    assert_eq!(reopened.end_offset(), end);
    assert_eq!(scripted.dump(), normalize_dump(expected), "after recovery: {script}");
}

fn normalize_dump(text: &str) -> String {
    let text: Vec<_> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let line = |line: &&str| {
        let is_segment = line.starts_with("segment");
        format!("{}{line}\n", if is_segment { "" } else { "  " })
    };
    text.iter().map(line).collect()
}

#[test]
fn latest_record_of_each_key_is_retained() {
    assert_script_result(
        "a=1 b=1
         a=2
         c=1
         roll
         b=2 d=1
         roll
         a=9
         compact 10",
        "segment 0
           2..2 a=2
           3..3 c=1
           4..5 b=2 d=1
         segment 6
           6..6 a=9",
    );
}

#[test]
fn partly_cleaned_batch_keeps_its_offset_range() {
    assert_script_result(
        "a=1 b=1 a=2 c=1 b=2
         roll
         x=1
         compact 10",
        "segment 0
           0..4 a=2 c=1 b=2
         segment 5
           5..5 x=1",
    );
}

#[test]
fn active_segment_is_not_compacted() {
    assert_script_result(
        "a=1 a=2
         compact 10",
        "segment 0
           0..1 a=1 a=2",
    );
}

#[test]
fn records_without_a_key_are_removed() {
    assert_script_result(
        "a=1 ?x
         ?y
         b=1
         roll
         ?z
         compact 10",
        "segment 0
           0..1 a=1
           3..3 b=1
         segment 4
           4..4 ?z",
    );
}

#[test]
fn last_batch_of_a_pass_is_retained_even_if_empty() {
    assert_script_result(
        "a=1
         ?y
         roll
         b=1
         compact 10",
        "segment 0
           0..0 a=1
           1..1
         segment 2
           2..2 b=1",
    );
}

#[test]
fn tombstones_are_removed_after_the_delete_horizon() {
    let script = "a=1 b=1
         -a c=1
         roll
         x=1
         roll
         compact 1000";
    assert_script_result(
        script,
        "segment 0
           0..1 b=1
           2..3 -a c=1 until 1100
           4..4 x=1
         segment 5",
    );
    // Nothing is dirty, so this pass changes nothing.
    assert_script_result(
        &format!("{script}\ncompact 5000"),
        "segment 0
           0..1 b=1
           2..3 -a c=1 until 1100
           4..4 x=1
         segment 5",
    );
    assert_script_result(
        &format!("{script}\ny=1\nroll\ncompact 1099"),
        "segment 0
           0..1 b=1
           2..3 -a c=1 until 1100
           4..4 x=1
           5..5 y=1
         segment 6",
    );
    assert_script_result(
        &format!("{script}\ny=1\nroll\ncompact 1100"),
        "segment 0
           0..1 b=1
           2..3 c=1 until 1100
           4..4 x=1
           5..5 y=1
         segment 6",
    );
}

#[test]
fn records_beyond_a_full_offset_map_are_retained() {
    let script = "a=1 b=1
         a=2 c=1
         roll
         a=3 b=3
         roll
         compact 10 map=2";
    assert_script_result(
        script,
        "segment 0
           0..1 a=1 b=1
           2..3 a=2 c=1
         segment 4
           4..5 a=3 b=3
         segment 6",
    );
    assert_script_result(
        &format!("{script}\ncompact 20 map=2"),
        "segment 0
           0..1 b=1
           2..3 a=2 c=1
         segment 4
           4..5 a=3 b=3
         segment 6",
    );
    assert_script_result(
        &format!("{script}\ncompact 20 map=2\ncompact 30 map=10"),
        "segment 0
           2..3 c=1
           4..5 a=3 b=3
         segment 6",
    );
}

#[test]
fn last_batch_of_a_producer_is_retained_even_if_empty() {
    assert_script_result(
        "#1 a=1
         #1 a=2
         #2 b=1
         a=3 b=3
         roll
         x=1
         compact 10",
        "segment 0
           1..1 #1/1
           2..2 #2/0
           3..4 a=3 b=3
         segment 5
           5..5 x=1",
    );
}

#[test]
fn aborted_records_are_removed_before_their_markers() {
    let script = "a=1
         t1 a=2 b=2
         t2 c=2
         abort 1
         commit 2
         roll
         x=1
         roll
         compact 1000";
    // The last batch of each producer is kept.
    assert_script_result(
        script,
        "segment 0
           0..0 a=1
           1..2 #1/0
           3..3 #2/0 c=2
           4..4 #1 Abort
           5..5 #2 Commit
           6..6 x=1
         aborted 1
         segment 7",
    );
    // The pass at time 2000 removes each transaction's last batch; the next pass sets the markers' delete horizon.
    let script = format!("{script}\n#1 y=1\n#2 c=3\nroll\ncompact 2000\nz=1\nroll");
    assert_script_result(
        &format!("{script}\ncompact 2100"),
        "segment 0
           0..0 a=1
           4..4 #1 Abort until 2200
           5..5 #2 Commit until 2200
           6..6 x=1
           7..7 #1/2 y=1
           8..8 #2/1 c=3
           9..9 z=1
         segment 10",
    );
    assert_script_result(
        &format!("{script}\ncompact 2100\nz=2\nroll\ncompact 2200"),
        "segment 0
           0..0 a=1
           6..6 x=1
           7..7 #1/2 y=1
           8..8 #2/1 c=3
           10..10 z=2
         segment 11",
    );
}

#[test]
fn compaction_stops_at_an_open_transaction() {
    assert_script_result(
        "a=1
         a=2
         roll
         t1 b=1
         roll
         a=3
         a=4
         roll
         compact 10",
        "segment 0
           1..1 a=2
         segment 2
           2..2 #1/0 b=1
         segment 3
           3..3 a=3
           4..4 a=4
         segment 5",
    );
}

#[test]
fn abort_marker_after_the_cleaned_range_is_honored() {
    assert_script_result(
        "a=1
         t1 a=2
         roll
         t3 q=1
         roll
         abort 1
         t2 q=1
         compact 10
         roll",
        "segment 0
           0..0 a=1
           1..1 #1/0
         segment 2
           2..2 #3/0 q=1
         segment 3
           3..3 #1 Abort
           4..4 #2/0 q=1
         aborted 1
         segment 5",
    );
}

#[test]
fn segments_are_merged_up_to_segment_bytes() {
    let config = LogConfig { segment_bytes: 240, ..compaction_config() };
    let mut scripted = ScriptedLog::new(config);
    scripted.run_script("a=1\nroll\nb=1\nroll\nc=1\nroll\nd=1\nroll\na=2\nroll\ne=1\ncompact 10");
    let expected = "segment 0
           1..1 b=1
           2..2 c=1
         segment 3
           3..3 d=1
           4..4 a=2
         segment 5
           5..5 e=1";
    assert_eq!(scripted.dump(), normalize_dump(expected));
    assert_eq!(scripted.log.segment_count(), 3);
    let offsets: Vec<_> =
        crate::common::read_records(&mut scripted.log).iter().map(|r| r.offset.0).collect();
    assert_eq!(offsets, [1, 2, 3, 4, 5], "reads skip offset gaps");
    let stats = scripted.stats.last().expect("a pass has run");
    assert_eq!((stats.read_records, stats.written_records, stats.indexed_records), (5, 4, 5));
    let leftover = file_names(&scripted.storage)
        .into_iter()
        .find(|name| [".cleaned", ".swap", ".deleted"].iter().any(|suffix| name.ends_with(suffix)));
    assert_eq!(leftover, None, "no temporary files remain");
}

#[test]
fn truncation_or_abort_cancels_a_running_pass() {
    type Change = fn(&mut crate::common::Log);
    let changes: [(&str, Change); 3] = [
        ("truncated", |log| {
            log.truncate_to(Offset(1)).expect("truncates");
        }),
        ("emptied", |log| log.truncate_fully(Offset(9), wall_time(1)).expect("empties")),
        ("ended", crate::common::Log::abort_compaction),
    ];
    for (label, change) in changes {
        let mut scripted = ScriptedLog::new(compaction_config());
        scripted.run_script("a=1 a=2\nroll\na=3\nroll\nb=1");
        scripted.log.flush().expect("flushes");
        let end = scripted.log.end_offset();
        let cleanable = scripted.log.cleanable(None, end, wall_time(5)).expect("decides");
        let mut job =
            scripted.log.prepare_compaction(cleanable, wall_time(5)).expect("fine").expect("dirty");
        assert!(
            scripted.log.prepare_compaction(cleanable, wall_time(5)).expect("fine").is_none(),
            "only one compaction job at a time"
        );
        let mut map = job.offset_map(MapSettings { memory: 2400, load: 0.9, seed: 0 });
        let mut pace = |_| std::ops::ControlFlow::Continue(());
        job.build_offset_map(&mut map, &mut pace).expect("indexes");
        let cleaned =
            job.clean_next(&map, &mut pace).expect("cleans").expect("at least one segment group");
        change(&mut scripted.log);
        assert!(!scripted.log.is_compacting(), "{label}");
        let got = scripted.log.complete_compaction(cleaned);
        assert!(matches!(got, Err(CompactionError::Aborted)), "{label}: {got:?}");
        let got = job.clean_next(&map, &mut pace);
        assert!(matches!(got, Err(CompactionError::Aborted) | Ok(None)), "{label}: {got:?}");
        assert!(
            file_names(&scripted.storage).iter().all(|name| !name.ends_with(".cleaned")),
            "{label}"
        );
        let end = scripted.log.end_offset();
        run_cleaner(&mut scripted.log, None, end, 6, 10, &mut Vec::new())
            .expect("the next pass succeeds");
    }
}

#[test]
fn unflushed_or_uncommitted_segments_are_not_cleanable() {
    let mut scripted = ScriptedLog::new(compaction_config());
    scripted.run_script("a=1\na=2\nroll\nb=1\nroll\nb=2");
    let end = scripted.log.end_offset();
    let until = |scripted: &mut ScriptedLog, high_watermark| {
        scripted.log.cleanable(None, high_watermark, wall_time(5)).expect("decides").until
    };
    assert_eq!(until(&mut scripted, end), Offset(0), "nothing is flushed");
    scripted.log.flush().expect("flushes");
    assert_eq!(until(&mut scripted, end), Offset(3));
    assert_eq!(until(&mut scripted, Offset(2)), Offset(2), "limited by the high watermark");
    assert_eq!(until(&mut scripted, Offset(1)), Offset(0), "whole segments only");
}

#[test]
fn min_lag_delays_and_max_lag_forces_compaction() {
    use std::time::Duration;
    let scripted = |min, max: Option<u64>| {
        let config = LogConfig {
            compaction_lag_min: Duration::from_millis(min),
            compaction_lag_max: max.map(Duration::from_millis),
            ..compaction_config()
        };
        let mut scripted = ScriptedLog::new(config);
        // The timestamp of each record is its offset plus one.
        scripted.run_script("a=1\na=2\nroll\nb=1\nb=2\nroll\nb=3");
        scripted.log.flush().expect("flushes");
        scripted
    };
    let cleanable = |mut scripted: ScriptedLog, now| {
        scripted.log.cleanable(None, Offset(5), wall_time(now)).expect("decides")
    };
    assert_eq!(cleanable(scripted(10, None), 11).until, Offset(0));
    assert_eq!(cleanable(scripted(10, None), 12).until, Offset(2));
    assert_eq!(cleanable(scripted(10, None), 14).until, Offset(4));
    assert_eq!(cleanable(scripted(0, Some(10)), 11).delay, Duration::ZERO);
    assert_eq!(cleanable(scripted(0, Some(10)), 31).delay, Duration::from_millis(20));
    assert!(cleanable(scripted(0, Some(10)), 31).is_due(1.0));
    let config = scripted(0, None);
    assert_eq!(config.log.config().cleanable_ratio_min, 0.5);
}

#[test]
fn corrupt_batch_fails_the_pass_and_leaves_the_segment_unchanged() {
    use ottla_log::{Storage as _, StorageFile as _};
    let mut scripted = ScriptedLog::new(compaction_config());
    scripted.run_script("a=1\na=2\nroll\nb=1");
    scripted.log.flush().expect("flushes");
    let path = std::path::Path::new(crate::common::DIR).join("00000000000000000000.log");
    let file = scripted.storage.open(&path).expect("opens");
    file.write_at(&[b"?"], 70).expect("writes");
    let before = scripted.storage.read_small(&path).expect("reads");
    let got = run_cleaner(&mut scripted.log, None, Offset(3), 5, 10, &mut Vec::new());
    assert!(matches!(got, Err(CompactionError::Read(_))), "{got:?}");
    assert_eq!(scripted.storage.read_small(&path).expect("reads"), before);
    assert!(!scripted.log.is_failed() && !scripted.log.is_compacting());
}

#[test]
fn retention_is_paused_during_compaction() {
    let mut scripted = ScriptedLog::new(LogConfig {
        delete: true,
        retention: Some(std::time::Duration::from_millis(1)),
        ..compaction_config()
    });
    scripted.run_script("a=1\nroll\nb=1\nroll\nc=1");
    scripted.log.flush().expect("flushes");
    let end = scripted.log.end_offset();
    let cleanable = scripted.log.cleanable(None, end, wall_time(5)).expect("decides");
    let job =
        scripted.log.prepare_compaction(cleanable, wall_time(5)).expect("fine").expect("dirty");
    assert!(apply_retention(&mut scripted.log, 1000, end).is_none());
    drop(job);
    let deleted = apply_retention(&mut scripted.log, 1000, end).expect("expired");
    assert_eq!(deleted.segments.len(), 3);
    deleted.remove().expect("removes");
}

#[test]
fn offset_gaps_stay_valid_after_compaction_is_disabled() {
    let mut scripted = ScriptedLog::new(LogConfig { segment_bytes: 180, ..compaction_config() });
    scripted.run_script("a=1\nb=1\nb=2\nc=1\nd=1\ncompact 10");
    let segments = scripted.dump().lines().filter(|line| line.starts_with("segment")).count();
    assert_eq!(segments, 3, "{}", scripted.dump());
    let delete_only = Arc::new(LogConfig { compact: false, ..**scripted.log.config() });
    let end = scripted.log.end_offset();
    // The log opens if the recovery point is above the gaps, as it is after a cleaner pass. With a recovery point of 0,
    // the gaps look like lost writes.
    let (log, _) = reopen(&scripted.storage, &delete_only, false, end.0);
    assert_eq!(log.end_offset(), end);
    let rejected = try_open(&scripted.storage, &delete_only, false, 0, false).unwrap_err();
    assert!(matches!(rejected, OpenError::Corrupt { .. }), "{rejected}");
}

#[test]
fn open_transaction_does_not_start_before_the_log() {
    let mut scripted = ScriptedLog::new(compaction_config());
    scripted.run_script("t1 a=1\nb=1\nc=1");
    scripted.log.delete_records(Offset(2), Offset(3)).expect("deletes");

    assert_eq!(scripted.log.first_unstable_offset(Offset(3)), Some(Offset(2)));
}
