//! Appends to the page cache, without fsync.

use std::fs::File;
use std::os::unix::fs::FileExt;

use crate::fixtures::{EPOCH, NOW, batch, config, create_log, fill, prepare_append};
use crate::harness::{Harness, TempDir, timed};

/// Number of bytes that each contestant appends.
const TOTAL_BYTES: usize = 384 << 20;

pub(crate) fn run(harness: &mut Harness) {
    for (workload, size) in
        [("append 16 KiB", 16 << 10), ("append 64 KiB", 64 << 10), ("append 1 MiB", 1 << 20)]
    {
        let harness = &*harness;
        let batch = &batch(size);
        let count = (harness.scale.apply(TOTAL_BYTES) / batch.len()).max(1);
        let report = move |contestant, time| {
            harness.report_rate(workload, contestant, count * batch.len(), time);
        };
        let config = &config(1 << 30);
        let raw = move |dir: &TempDir| {
            let file = File::create(dir.path().join("raw")).unwrap();
            let write = |at: usize| file.write_all_at(batch, (at * batch.len()) as u64).unwrap();
            report("pwrite", timed(|| (0..count).for_each(write)).0);
        };
        let append = move |dir: &TempDir| {
            let mut log = create_log(dir.path(), 0, config);
            report("ottla", timed(|| fill(&mut log, batch, count * batch.len())).0);
        };
        let validate_and_append = move |dir: &TempDir| {
            let mut log = create_log(dir.path(), 0, config);
            let append = |_| {
                log.append(&prepare_append(config, batch), EPOCH, NOW).unwrap();
            };
            report("ottla, checked", timed(|| (0..count).for_each(append)).0);
        };
        harness.run_interleaved(vec![
            Box::new(raw),
            Box::new(append),
            Box::new(validate_and_append),
        ]);
    }
}
