//! Opens a directory of arbitrary files, verifies it, reads from it and appends to it. Each step may fail, but must not
//! panic or use much memory.
//!
//! The input is a list of files. Random mutations never produce a valid checksum, so file content can also be a valid
//! batch, for which the input selects the offset and the bytes to overwrite.
#![no_main]

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use libfuzzer_sys::fuzz_target;
use ottla_log::storage::SimStorage;
use ottla_log::{
    AppendOrigin, LogConfig, OpenInfo, Storage, StorageFile, UnrecoveredLog, verify,
};
use ottla_record::{BatchBuilder, Compression};
use ottla_types::{LeaderEpoch, Offset, Timestamp, TopicPartition, WallTime};

const DIR: &str = "disk/orders-0";
const SUFFIXES: [&str; 16] = [
    ".log", ".index", ".timeindex", ".txnindex", ".snapshot", ".log.swap", ".index.swap", ".timeindex.swap",
    ".log.cleaned", ".txnindex.cleaned", ".log.deleted", ".snapshot.deleted", ".log.tmp", "-7.quarantine", ".txnindex.swap",
    ".log.swap.swap",
];

/// Reads bytes from the front of the input; returns zeros after its end.
struct Input<'a>(&'a [u8]);

impl Input<'_> {
    fn byte(&mut self) -> u8 {
        let Some((first, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        *first
    }

    fn bytes(&mut self, len: usize) -> Vec<u8> {
        let (taken, rest) = self.0.split_at(len.min(self.0.len()));
        self.0 = rest;
        taken.to_vec()
    }
}

fn arbitrary_file_name(input: &mut Input<'_>) -> String {
    match input.byte() {
        250.. => "leader-epoch-checkpoint".to_owned(),
        240..250 => "partition.metadata".to_owned(),
        other => {
            let suffix = SUFFIXES[usize::from(other) % SUFFIXES.len()];
            format!("{:020}{suffix}", input.byte() % 40)
        }
    }
}

fn arbitrary_file_content(input: &mut Input<'_>) -> Vec<u8> {
    let mut content = Vec::new();
    for _ in 0..input.byte() % 6 {
        let kind = input.byte();
        if kind < 160 {
            content.extend(batch(1 + kind % 3, input.byte()));
        } else {
            let len = input.byte();
            content.extend(input.bytes(len.into()));
        }
    }
    for _ in 0..input.byte() % 3 {
        let at = input.byte();
let byte = input.byte();
        if let Some(place) = content.get_mut(usize::from(at)) {
            *place = byte;
        }
    }
    content
}

fn batch(records: u8, offset: u8) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Compression::None).base_offset(Offset(offset.into()));
    for record in 0..records {
        builder.push_pair(Timestamp(record.into()), None, Some(&[record]));
    }
    builder.build().expect("builds").to_vec()
}

fuzz_target!(|input: &[u8]| {
    let mut input = Input(input);
    let flags = input.byte();
let point = input.byte();
let start = input.byte();
    let storage = Arc::new(SimStorage::new());
    storage.create_dir(Path::new("disk")).expect("creates");
    storage.create_dir(Path::new(DIR)).expect("creates");
    while !input.0.is_empty() {
        let path = Path::new(DIR).join(name(&mut input));
        let content = content(&mut input);
        storage.create(&path).and_then(|file| file.write_at(&[&content], 0)).expect("no disk fault is injected");
    }
    verify(&*storage, Path::new(DIR), &mut |_| ControlFlow::Continue(())).expect("no disk fault is injected");
    let info = OpenInfo {
        partition: TopicPartition::parse("orders-0").expect("valid partition name"),
        topic_id: None,
        clean: flags & 1 != 0,
        recovery_point: Offset((point % 40).into()),
        log_start: Offset((start % 40).into()),
        config: Arc::new(LogConfig { segment_bytes: 1000, ..LogConfig::default() }),
        accept_damage: flags & 2 != 0,
        now: WallTime::from_millis(1),
    };
    let opened = UnrecoveredLog::open(storage, Path::new(DIR).to_path_buf(), info);
    let Ok((mut log, _)) = opened.and_then(UnrecoveredLog::recover) else { return };
    let mut from = log.log_start_offset();
let end = log.end_offset();
    assert!(from <= end);
    while from < end {
        match log.read(from, 1 << 16, end, true) {
            Ok(slice) if from < slice.next_offset => from = slice.next_offset,
            _ => break,
        }
    }
    let after = batch(1, 0).into();
    let prepared = log.config().prepare(after, AppendOrigin::Client, WallTime::from_millis(2)).expect("fine");
    // After a clean shutdown the recorded log end offset is trusted; only the first append checks it.
    if let Ok(info) = log.append(&prepared, LeaderEpoch(1000), WallTime::from_millis(2)) {
        assert_eq!(info.base_offset, end);
        log.flush().expect("no disk fault is injected");
    }
});
