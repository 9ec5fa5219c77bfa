//! Appending batches together with `append_batches` gives the same files and results as appending them one by one.

use std::path::Path;
use std::sync::Arc;

use crate::common::{DIR, config, create, reopen, wall_time};
use ottla_log::storage::SimStorage;
use ottla_log::{AppendError, AppendInfo, AppendOrigin, LogConfig, PreparedAppend, Storage};
use ottla_record::{BatchBuilder, Compression};
use ottla_types::{LeaderEpoch, ProducerEpoch, ProducerId, Sequence, Timestamp};
use proptest::prelude::*;

/// A client batch: producer id, epoch and sequence; record count and length; timestamp.
#[derive(Clone, Debug)]
struct BatchSpec {
    producer: Option<(u8, u8, u8)>,
    count: u8,
    len: u8,
    millis: i64,
}

fn batch_spec() -> impl Strategy<Value = BatchSpec> {
    // Few producers and small sequence numbers, to get a mix of in-order batches, duplicates and gaps.
    let producer = prop::option::of((0..2_u8, 0..2_u8, 0..6_u8));
    (producer, 1..4_u8, 0..120_u8, 0..40_i64).prop_map(|(producer, count, len, millis)| BatchSpec {
        producer,
        count,
        len,
        millis,
    })
}

/// In-sequence batches from one producer, as a correct client sends them.
fn sequential_batches() -> impl Strategy<Value = Vec<BatchSpec>> {
    (2..12_u8, 0..2_u8).prop_map(|(batches, producer)| {
        let spec = |number| BatchSpec {
            producer: (producer == 0).then_some((7, 0, number)),
            count: 1,
            len: 40,
            millis: 1,
        };
        (0..batches).map(spec).collect()
    })
}

fn prepare(config: &LogConfig, spec: &BatchSpec) -> PreparedAppend {
    let mut builder = BatchBuilder::new(Compression::None);
    if let Some((id, epoch, sequence)) = spec.producer {
        builder = builder.producer(
            ProducerId(id.into()),
            ProducerEpoch(epoch.into()),
            Sequence(sequence.into()),
        );
    }
    for _ in 0..spec.count {
        builder.push_pair(Timestamp(spec.millis), None, Some(&vec![7; spec.len.into()]));
    }
    let bytes = builder.build().expect("builds");
    config.prepare(bytes, AppendOrigin::Client, wall_time(5)).expect("acceptable")
}

fn files(storage: &SimStorage) -> Vec<(String, Option<Vec<u8>>)> {
    let entries = storage.list(Path::new(DIR)).expect("lists");
    let mut files: Vec<_> = entries
        .into_iter()
        .map(|entry| (entry.name, storage.read_small(&entry.path).expect("reads")))
        .collect();
    files.sort();
    files
}

fn format_results(results: &[Result<AppendInfo, AppendError>]) -> String {
    results.iter().map(|result| format!("{result:?}\n")).collect()
}

/// Segments roll after 600 bytes or 20 ms, and nearly every batch gets an index entry.
fn small_segment_config() -> Arc<LogConfig> {
    Arc::new(LogConfig {
        segment_bytes: 600,
        index_interval_bytes: 100,
        segment_age_max: std::time::Duration::from_millis(20),
        ..config()
    })
}

fn assert_matches_single_appends(input: &[BatchSpec], run_lengths: &[u8], capacity: Option<usize>) {
    let config = small_segment_config();
    let (one_by_one, mut first) = create(*config);
    let (together, mut second) = create(*config);
    one_by_one.set_capacity(capacity);
    together.set_capacity(capacity);
    let batches: Vec<_> = input.iter().map(|input| prepare(&config, input)).collect();
    let epoch = LeaderEpoch(0);
    let mut rest = &batches[..];
    for run_length in
        run_lengths.iter().map(|run_length| usize::from(*run_length)).chain([usize::MAX])
    {
        let (run, remaining) = rest.split_at(run_length.min(rest.len()));
        rest = remaining;
        let expected: Vec<_> = run.iter().map(|b| first.append(b, epoch, wall_time(5))).collect();
        assert_eq!(
            format_results(&second.append_batches(run, epoch, wall_time(5))),
            format_results(&expected)
        );
    }
    for (storage, log) in [(&one_by_one, &mut first), (&together, &mut second)] {
        storage.set_capacity(None);
        log.close().expect("closes");
    }
    assert_eq!(files(&together), files(&one_by_one));
}

proptest! {
    #[test]
    fn appending_arbitrary_batches_together_matches_single_appends(
        specs in prop::collection::vec(batch_spec(), 1..30),
        run_lengths in prop::collection::vec(1..9_u8, 0..10),
    ) {
        assert_matches_single_appends(&specs, &run_lengths, None);
    }

    #[test]
    fn appending_sequential_batches_together_matches_single_appends(
        specs in sequential_batches(),
        run_lengths in prop::collection::vec(1..9_u8, 0..10),
    ) {
        assert_matches_single_appends(&specs, &run_lengths, None);
    }

    #[test]
    fn appending_batches_together_on_a_full_disk_matches_single_appends(
        specs in prop_oneof![prop::collection::vec(batch_spec(), 1..20), sequential_batches()],
        run_lengths in prop::collection::vec(1..9_u8, 0..10),
        capacity in 100..2000_usize,
    ) {
        assert_matches_single_appends(&specs, &run_lengths, Some(capacity));
    }
}

/// The snapshot written at clean shutdown contains only a producer's last batch; the earlier batches are read from the
/// log.
#[test]
fn duplicates_are_detected_after_clean_shutdown() {
    let config = small_segment_config();
    let (storage, mut log) = create(*config);
    let epoch = LeaderEpoch(0);
    let batch =
        |sequence| BatchSpec { producer: Some((7, 0, sequence)), count: 1, len: 40, millis: 1 };
    for sequence in 0..9 {
        log.append(&prepare(&config, &batch(sequence)), epoch, wall_time(5)).expect("in order");
    }
    log.close().expect("closes");
    drop(log);
    let (mut log, _) = reopen(&storage, &config, true, 9);
    let mut send =
        |sequence| match log.append(&prepare(&config, &batch(sequence)), epoch, wall_time(5)) {
            Ok(info) => (info.duplicate, info.base_offset.0),
            Err(AppendError::OutOfOrderSequence { .. }) => (false, u64::MAX),
            Err(other) => panic!("{other}"),
        };
    assert_eq!(send(3), (false, u64::MAX), "older than the retained batches");
    for sequence in 5..9 {
        assert_eq!(send(sequence), (true, sequence.into()));
    }
    assert_eq!(send(9), (false, 9));
    assert_eq!(send(5), (true, 5));
}

#[test]
fn duplicates_are_detected_after_clean_shutdown_and_several_rolls() {
    let config = small_segment_config();
    let (storage, mut log) = create(*config);
    let batch = |sequence| {
        prepare(
            &config,
            &BatchSpec { producer: Some((7, 0, sequence)), count: 1, len: 40, millis: 1 },
        )
    };
    for sequence in 0..5 {
        log.append(&batch(sequence), LeaderEpoch(0), wall_time(5)).expect("in order");
        log.roll(wall_time(5)).expect("rolls");
    }
    log.close().expect("closes");
    drop(log);
    let (mut log, _) = reopen(&storage, &config, true, 5);
    for sequence in 0..5 {
        let info = log.append(&batch(sequence), LeaderEpoch(0), wall_time(5)).expect("a duplicate");
        assert_eq!((info.duplicate, info.base_offset.0), (true, sequence.into()));
    }
}
