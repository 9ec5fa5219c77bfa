//! Recovery rereads segments that compaction has thinned out, and must not derive other state from them.

use std::path::Path;

use ottla_log::Storage;
use ottla_record::{BatchBuilder, Compression};
use ottla_types::{LeaderEpoch, Offset, Timestamp};

use crate::common::scripted_log::{ScriptedLog, compaction_config};
use crate::common::{DIR, reopen, wall_time};

#[test]
fn transaction_whose_marker_was_removed_stays_complete() {
    for (marker, loses_newest_snapshot) in [("commit", false), ("abort", false), ("commit", true)] {
        // The large records keep the first two segments apart, so that the snapshot between them stays.
        let mut config = compaction_config();
        config.segment_bytes = 10_000;
        let large = "x".repeat(6000);

        let mut scripted = ScriptedLog::new(config);
        scripted.run_script(&format!("a={large}\nt1 k=1\nroll\nb={large}\n{marker} 1\nk=2"));
        scripted.log.expire_producers(wall_time(i64::MAX / 2));
        for now in [1000, 2000, 3000, 4000] {
            scripted.run_script(&format!("c=1\nroll\ncompact {now}"));
        }
        assert!(!scripted.dump().contains('#'), "the transaction has left a batch");

        let end = scripted.log.end_offset();
        let storage = scripted.storage.kill();
        if loses_newest_snapshot {
            storage
                .remove_file(&Path::new(DIR).join(format!("{:020}.snapshot", end.0)))
                .expect("exists");
        }

        let (log, _) = reopen(&storage, scripted.log.config(), false, end.0);
        assert_eq!(log.first_open_transaction(), None, "{marker}");
    }
}

#[test]
fn leader_epochs_keep_their_start_offsets() {
    let mut scripted = ScriptedLog::new(compaction_config());
    for (offset, (epoch, key)) in (0..).zip([(0, "a"), (1, "b"), (2, "b"), (2, "b")]) {
        let mut batch = BatchBuilder::new(Compression::None)
            .base_offset(Offset(offset))
            .leader_epoch(LeaderEpoch(epoch));
        batch.push_pair(Timestamp(1), Some(key.as_bytes()), Some(b"value"));
        scripted
            .log
            .append_with_offsets(batch.build().expect("builds"), wall_time(0))
            .expect("appends");
    }
    scripted.run_script("roll\ncompact 10");

    for recovery_point in [0, 4] {
        let (log, _) =
            reopen(&scripted.storage.kill(), scripted.log.config(), false, recovery_point);
        assert_eq!(log.leader_epochs(), scripted.log.leader_epochs());
    }
}
