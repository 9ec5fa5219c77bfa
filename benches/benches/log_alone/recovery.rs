//! Log recovery after an unclean shutdown, compared with simply reading and checksumming the same files.

use std::fs::File;
use std::hint::black_box;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use ottla_log::{FsStorage, SegmentCheck};
use ottla_types::Offset;

use crate::fixtures::{batch, config, create_log, fill, open_log};
use crate::harness::{Harness, timed};

const TOTAL_BYTES: usize = 512 << 20;
const SEGMENT_BYTES: u64 = 64 << 20;
const CHUNK_BYTES: usize = 1 << 20;
const WORKLOAD: &str = "recovery";

pub(crate) fn run(harness: &mut Harness) {
    let temp_dir = harness.temp_dir();
    let config = config(SEGMENT_BYTES);
    let mut log = create_log(temp_dir.path(), 0, &config);
    fill(&mut log, &batch(16 << 10), harness.scale.apply(TOTAL_BYTES));
    let (dir, end, bytes) = (log.dir().to_path_buf(), log.end_offset(), log.size_bytes());
    drop(log);
    let harness = &*harness;
    let storage = &Arc::new(FsStorage::default());
    let recover = |contestant, run: &dyn Fn(&mut [SegmentCheck<FsStorage>])| {
        let log = open_log(storage, &dir, 0, &config, None);
        let (time, (log, report)) = timed(|| log.recover_with(run).unwrap());
        assert_eq!((log.end_offset(), report.checked_bytes), (end, bytes as u64));
        harness.report_rate(WORKLOAD, contestant, bytes, time);
    };
    let baseline = || {
        let (time, read) = timed(|| read_and_checksum(&dir));
        assert_eq!(read, bytes);
        harness.report_rate(WORKLOAD, "pread, CRC-32C", bytes, time);
    };
    baseline();
    recover("ottla", &|checks| checks.iter_mut().for_each(SegmentCheck::run));
    recover("ottla, two threads", &|checks| {
        let (left, right) = checks.split_at_mut(checks.len() / 2);
        std::thread::scope(|scope| {
            scope.spawn(|| left.iter_mut().for_each(SegmentCheck::run));
            right.iter_mut().for_each(SegmentCheck::run);
        });
    });
    assert!(end > Offset(0));
}

fn read_and_checksum(dir: &Path) -> usize {
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut sum = 0;
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_none_or(|suffix| suffix != "log") {
            continue;
        }
        let file = File::open(path).unwrap();
        let mut at = 0;
        loop {
            let bytes_read = file.read_at(&mut buffer, at).unwrap();
            let Some(read) = buffer.get(..bytes_read).filter(|read| !read.is_empty()) else {
                break;
            };
            black_box(ottla_record::crc32c(read));
            at += bytes_read as u64;
        }
        sum += usize::try_from(at).unwrap();
    }
    sum
}
