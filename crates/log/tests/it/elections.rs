//! Three replicas with leaders elected at random from the ISR, record deletions, and disks that lose unsynced data.
//! Once all replicas have caught up, they must have the same batches, including every committed batch.
//!
//! The follower is as simple as possible: it acts only on the leader's Fetch responses.

#![allow(clippy::indexing_slicing, reason = "replicas are indexed by number")]

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use crate::common::{
    DIR, Log, apply_retention, client_batch, config, create, partition, truncation_offset,
    wall_time,
};
use bytes::Bytes;
use ottla_log::storage::{CrashMode, SimStorage};
use ottla_log::{
    AppendError, CorruptDetail, EpochEnd, LogConfig, OpenError, OpenInfo, UnrecoveredLog,
};
use ottla_record::Batches;
use ottla_testkit::{Random, ReplayHint, case_count, seed};
use ottla_types::{LeaderEpoch, Offset};

const REPLICAS: usize = 3;
const STEPS: usize = 120;

/// Identifies a batch by its offsets, epoch and checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Batch {
    base: Offset,
    next: Offset,
    epoch: Option<LeaderEpoch>,
    crc: u32,
}

#[derive(Debug)]
struct Replica {
    storage: Arc<SimStorage>,
    log: Log,
    high_watermark: Offset,
    // The values in the directory's checkpoints.
    recovery_point: Offset,
    log_start: Offset,
}

enum FetchResponse {
    Diverging(EpochEnd),
    OutOfRange { start: Offset, end: Offset },
    Records { records: Bytes, start: Offset, high_watermark: Offset },
}

impl Replica {
    fn new() -> Self {
        let (storage, log) = create(LogConfig { segment_bytes: 600, ..config() });
        let (high_watermark, recovery_point, log_start) = (Offset(0), Offset(0), Offset(0));
        Self { storage, log, high_watermark, recovery_point, log_start }
    }

    fn handle_fetch(
        &mut self,
        last_epoch: Option<LeaderEpoch>,
        from: Offset,
        max_bytes: usize,
    ) -> FetchResponse {
        let log = &mut self.log;
        let (start, end) = (log.log_start_offset(), log.end_offset());
        match last_epoch.map(|last_epoch| (last_epoch, log.end_offset_for_epoch(last_epoch))) {
            Some((_, None)) => return FetchResponse::OutOfRange { start, end },
            Some((last_epoch, Some(epoch_end)))
                if epoch_end.epoch < last_epoch || epoch_end.end_offset < from =>
            {
                return FetchResponse::Diverging(epoch_end);
            }
            _ => {}
        }
        if from < start || end < from {
            return FetchResponse::OutOfRange { start, end };
        }
        let records = log.read_bytes(from, max_bytes, end).expect("reads");
        FetchResponse::Records { records, start, high_watermark: self.high_watermark }
    }

    fn truncate(&mut self, to: Offset) {
        // Lower the recovery point first: otherwise a torn write after a power cut would be treated as corruption.
        self.recovery_point = self.recovery_point.min(to);
        self.log.truncate_to(to).expect("truncates");
        self.high_watermark = self.high_watermark.min(self.log.end_offset());
    }

    fn truncate_fully(&mut self, start: Offset) {
        self.recovery_point = Offset(0);
        self.log.truncate_fully(start, wall_time(5)).expect("truncates fully");
    }

    fn apply_response(&mut self, response: FetchResponse, epoch: LeaderEpoch) {
        match response {
            FetchResponse::Diverging(end) => self.truncate(truncation_offset(&self.log, end)),
            FetchResponse::OutOfRange { end, .. } if end < self.log.end_offset() => {
                self.truncate(end)
            }
            FetchResponse::OutOfRange { start, .. } => self.truncate_fully(start),
            FetchResponse::Records { records, start, high_watermark } => {
                let appended = self.log.append_as_follower(records.clone(), epoch, wall_time(5));
                if let Err(AppendError::UnexpectedOffset { first, .. }) = appended {
                    let empty = self.log.log_start_offset() == self.log.end_offset();
                    assert!(
                        empty || first < start,
                        "unexpected offset is only allowed if the log starts in the middle of a batch"
                    );
                    self.truncate_fully(first);
                    self.log
                        .append_as_follower(records, epoch, wall_time(5))
                        .expect("appends after full truncation");
                } else {
                    appended.expect("appends");
                }
                self.high_watermark = high_watermark.min(self.log.end_offset());
                if start <= self.high_watermark {
                    self.log.delete_records(start, self.high_watermark).expect("deletes");
                }
            }
        }
    }

    fn checkpoint(&mut self) {
        self.recovery_point = self.log.flush().expect("flushes");
        self.log_start = self.log.log_start_offset();
    }

    fn lose_power(&mut self, mode: CrashMode) {
        let disk = Arc::new(self.storage.crash(mode));
        let recover = |accept_corruption| {
            let info = OpenInfo {
                partition: partition(),
                topic_id: None,
                clean: false,
                recovery_point: self.recovery_point,
                log_start: self.log_start,
                config: Arc::clone(self.log.config()),
                accept_damage: accept_corruption,
                now: wall_time(0),
            };
            let log = UnrecoveredLog::open(Arc::clone(&disk), PathBuf::from(DIR), info)?;
            Ok(log.recover()?.0)
        };
        let log = match recover(false) {
            // The segments reached the disk out of order. Other replicas have the records that are truncated.
            Err(OpenError::Corrupt { detail: CorruptDetail::SegmentsFollow, .. }) => recover(true),
            other => other,
        };
        *self = match log {
            Ok(log) => {
                let high_watermark = self.high_watermark.min(log.end_offset());
                Self { storage: disk, log, high_watermark, ..*self }
            }
            Err(error) => {
                assert_eq!(self.recovery_point, Offset(0), "{error}");
                assert!(
                    matches!(error, OpenError::Disk { .. }),
                    "expected a missing directory: {error}"
                );
                Self::new()
            }
        };
    }

    /// The batches starting at offset `from`.
    fn batches(&mut self, from: Offset) -> Vec<Batch> {
        let end = self.log.end_offset();
        let (mut from, mut batches) = (from.max(self.log.log_start_offset()), Vec::new());
        while from < end {
            for batch in Batches::new(self.log.read_bytes(from, 1 << 16, end).expect("reads")) {
                let header = *batch.expect("valid batch").header();
                let (base, next) = (header.base_offset, header.next_offset());
                batches.push(Batch { base, next, epoch: header.leader_epoch, crc: header.crc });
                from = next;
            }
        }
        batches
    }
}

struct Cluster {
    replicas: Vec<Replica>,
    leader: usize,
    epoch: u32,
    epoch_start: Offset,
    isr: BTreeSet<usize>,
    /// Each follower's log end offset, as known to the leader in this epoch.
    follower_ends: [Option<Offset>; REPLICAS],
    committed: BTreeSet<Batch>,
    serial: u64,
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self {
            replicas: (0..REPLICAS).map(|_| Replica::new()).collect(),
            leader: 0,
            epoch: 0,
            epoch_start: Offset(0),
            isr: (0..REPLICAS).collect(),
            follower_ends: [None; REPLICAS],
            committed: BTreeSet::new(),
            serial: 0,
        };
        cluster.elect(0);
        cluster
    }

    fn elect(&mut self, leader: usize) {
        let log = &mut self.replicas[leader].log;
        self.epoch += 1;
        log.start_epoch(LeaderEpoch(self.epoch));
        (self.leader, self.epoch_start, self.follower_ends) =
            (leader, log.end_offset(), [None; REPLICAS]);
        let leader_batches: BTreeSet<_> =
            self.replicas[leader].batches(Offset(0)).into_iter().collect();
        let start = self.replicas[leader].log.log_start_offset();
        let lost =
            self.committed.iter().find(|one| start < one.next && !leader_batches.contains(one));
        assert_eq!(
            lost, None,
            "a committed batch is missing on the leader of epoch {}",
            self.epoch
        );
    }

    fn append(&mut self, count: u64) {
        let values: Vec<_> = (0..count).map(|index| format!("{} {index}", self.serial)).collect();
        let values: Vec<_> = values.iter().map(String::as_str).collect();
        self.serial += 1;
        let log = &mut self.replicas[self.leader].log;
        log.append(&client_batch(log, &values), LeaderEpoch(self.epoch), wall_time(5))
            .expect("appends");
    }

    fn fetch(&mut self, follower: usize, max_bytes: usize) {
        if follower == self.leader {
            return;
        }
        let log = &self.replicas[follower].log;
        let (last_epoch, from) = (log.latest_epoch(), log.end_offset());
        let response = self.replicas[self.leader].handle_fetch(last_epoch, from, max_bytes);
        if let FetchResponse::Records { .. } = response {
            self.follower_ends[follower] = Some(from);
            let committed = self.replicas[self.leader].high_watermark;
            if committed <= from && self.epoch_start <= from {
                self.isr.insert(follower);
            }
        }
        self.replicas[follower].apply_response(response, LeaderEpoch(self.epoch));
        self.advance_high_watermark();
    }

    fn advance_high_watermark(&mut self) {
        let leader = &mut self.replicas[self.leader];
        let end = leader.log.end_offset();
        let followers = self.isr.iter().filter(|one| **one != self.leader);
        let Some(followers) =
            followers.map(|one| self.follower_ends[*one]).collect::<Option<Vec<_>>>()
        else {
            return;
        };
        let to = followers.into_iter().fold(end, Offset::min);
        let before = leader.high_watermark;
        if before < to {
            leader.high_watermark = to;
            self.committed.extend(leader.batches(before).into_iter().filter(|one| one.next <= to));
        }
    }

    /// Removes a replica from the ISR, electing another leader if necessary. Returns false for the last ISR member.
    fn remove_from_isr(&mut self, replica: usize, random: &mut Random) -> bool {
        let others: Vec<_> = self.isr.iter().copied().filter(|one| *one != replica).collect();
        if others.is_empty() {
            return false;
        }
        if replica == self.leader {
            self.elect(*random.choose(&others));
        }
        self.follower_ends[replica] = None;
        self.isr.remove(&replica);
        true
    }

    fn step(&mut self, random: &mut Random) {
        let replica = random.index(REPLICAS);
        match random.below(20) {
            0..=4 => self.append(1 + random.below(4)),
            5..=12 => self.fetch(replica, 1 + random.index(400)),
            13 | 14 if self.isr.contains(&replica) => self.elect(replica),
            15 => self.replicas[replica].checkpoint(),
            16 if self.remove_from_isr(replica, random) => {
                let modes = [
                    CrashMode::Nothing,
                    CrashMode::Everything,
                    CrashMode::Prefix(random.next_u64()),
                ];
                self.replicas[replica].lose_power(*random.choose(&modes));
            }
            17 => {
                let leader = &mut self.replicas[self.leader];
                let (start, upper) = (leader.log.log_start_offset(), leader.high_watermark);
                let to = Offset(start.0 + random.below(upper.0.max(start.0) - start.0 + 1));
                leader.log.delete_records(to, upper.max(to)).expect("deletes");
            }
            18 => {
                let Replica { log, high_watermark, .. } = &mut self.replicas[replica];
                let deleted = apply_retention(log, 5, *high_watermark);
                deleted.map_or(Ok(()), |deleted| deleted.remove()).expect("removes");
            }
            _ => self.append(1),
        }
    }

    fn catch_up(&mut self) {
        for _ in 0..1000 {
            (0..REPLICAS).for_each(|follower| self.fetch(follower, 1 << 16));
            let end = self.replicas[self.leader].log.end_offset();
            if self
                .follower_ends
                .iter()
                .flatten()
                .filter(|follower_end| **follower_end == end)
                .count()
                == REPLICAS - 1
            {
                return;
            }
        }
        panic!("the followers did not catch up: {:?}", self.follower_ends);
    }

    fn assert_replicas_match(&mut self) {
        let starts = self.replicas.iter().map(|one| one.log.log_start_offset());
        let from = starts.max().expect("three");
        let leader = self.replicas[self.leader].batches(from);
        for (index, replica) in self.replicas.iter_mut().enumerate() {
            assert_eq!(replica.batches(from), leader, "replica {index}");
            for batch in leader.iter().filter(|batch| from <= batch.base) {
                assert_eq!(replica.log.epoch_at(batch.base), batch.epoch, "replica {index}");
            }
        }
        let lost = self.committed.iter().find(|one| from < one.next && !leader.contains(one));
        assert_eq!(lost, None, "a committed batch is missing");
    }
}

#[test]
fn caught_up_replicas_have_identical_logs() {
    let first = seed(1);
    let mut committed = 0;
    for seed in first..first + case_count(400) {
        let replay =
            format!("OTTLA_CASES=1 OTTLA_SEED={seed} cargo test -p ottla-log --test it elections");
        let replay = ReplayHint::new(replay);
        let mut random = Random::new(seed);
        let mut cluster = Cluster::new();
        for _ in 0..3 {
            (0..STEPS).for_each(|_| cluster.step(&mut random));
            cluster.catch_up();
            cluster.assert_replicas_match();
        }
        committed += cluster.committed.len();
        drop(replay);
    }
    assert!(committed > 0, "nothing was ever committed");
}
