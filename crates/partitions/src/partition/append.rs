//! Appends by producers and coordinators to a partition that this broker leads.

use std::sync::Arc;

use bytes::Bytes;
use ottla_codec::Few;
use ottla_log::{
    Admission, AppendError, AppendInfo, AppendOrigin, PreparedAppend, Priority, Storage,
    TransactionGuard, TransactionalWrite,
};
use ottla_record::Compression;
use ottla_replica::{Changes, Replica, TooFewInSync};
use ottla_types::{ErrorCode, Offset, Timestamp, WallTime};

use super::{Partition, State};
use crate::error_code;
use crate::refusal::Refusal;

/// When a producer gets its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// Never; there is no response.
    None,
    /// After the leader's write.
    Leader,
    /// After all in-sync replicas have the records.
    All,
}

impl Acks {
    /// Parses the wire values 0, 1 and -1.
    pub fn from_wire(raw: i16) -> Option<Self> {
        match raw {
            0 => Some(Self::None),
            1 => Some(Self::Leader),
            -1 => Some(Self::All),
            _ => None,
        }
    }
}

/// A client's batch for one partition.
#[derive(Debug)]
pub struct FromClient {
    /// The batch.
    pub records: Bytes,
    /// Version of the Produce request.
    pub version: i16,
    /// The producer's `acks` setting.
    pub acks: Acks,
    /// Whether the batch may start a transaction in this partition.
    pub admission: Admission,
}

/// A coordinator's batch.
#[derive(Debug)]
pub struct FromCoordinator {
    /// The batch.
    pub records: Bytes,
    /// The origin of the write, which determines how the log validates it.
    pub origin: AppendOrigin,
    /// Whether the batch may start a transaction in this partition.
    pub admission: Admission,
}

/// Result of an append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Offset of the first record.
    pub base_offset: Offset,
    /// Offset of the last record.
    pub last_offset: Offset,
    /// The log append time, or the null timestamp if the log did not set one.
    pub log_append_time: Timestamp,
    /// The log start offset.
    pub log_start_offset: Offset,
    /// Bytes written.
    pub(crate) bytes: usize,
    /// Whether the batch was a duplicate of an earlier one (idempotent retry).
    pub(crate) duplicate: bool,
    /// The partition's truncation count at the time of the append.
    pub(super) truncations: u64,
}

/// Which disk space an append may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Space {
    Free,
    /// Free space plus part of the directory's reserve: consumers need offset commits and transaction markers to make
    /// progress.
    Reserved,
}

impl<S: Storage> Partition<S> {
    /// Appends client batches and returns one result per batch. Consecutive batches are written together.
    ///
    /// The expensive checks (CRC, batch header) run before the lock is taken.
    pub fn append_from_client(
        self: &Arc<Self>,
        run: impl Iterator<Item = FromClient>,
        now: WallTime,
    ) -> Few<Result<Appended, Refusal>> {
        let config = self.config.load();
        let prepared = run.map(|FromClient { records, version, acks, admission }| {
            let prepared = config
                .log
                .prepare(records, AppendOrigin::Client, now)
                .map_err(|error| self.refusal(&error))?;
            if version < 7 && prepared.header().compression() == Ok(Compression::Zstd) {
                let text = "zstd requires Produce version 7 or later";
                return Err(Refusal::with_text(ErrorCode::UnsupportedCompressionType, text));
            }
            Ok((prepared.admitted(admission), acks))
        });
        self.append(prepared.collect(), Space::Free, now)
    }

    /// Checks whether the batch may be appended or must first be verified with the transaction coordinator; see
    /// [`PartitionLog::ask_transaction`](ottla_log::PartitionLog::ask_transaction).
    pub fn ask_transaction(
        &self,
        write: TransactionalWrite,
        bumps_epochs: bool,
        now: WallTime,
    ) -> Result<Option<TransactionGuard>, Refusal> {
        let mut state = self.state.lock();
        let leads = |replica: &&mut Replica<S>| replica.leader().is_some();
        let Some(replica) = state.replica.as_mut().filter(leads) else {
            return Err(ErrorCode::NotLeaderOrFollower.into());
        };
        let asked = replica.log_mut().ask_transaction(write, bumps_epochs, now);
        asked.map_err(|error| error_code::append_refusal(&error))
    }

    /// Appends a coordinator's batch.
    pub fn append_from_coordinator(
        self: &Arc<Self>,
        batch: FromCoordinator,
        now: WallTime,
    ) -> Result<Appended, Refusal> {
        let prepared = self
            .config
            .load()
            .log
            .prepare(batch.records, batch.origin, now)
            .map_err(|error| error_code::append_refusal(&error))?
            .admitted(batch.admission);
        let mut results =
            self.append(Few::from_buf([Ok((prepared, Acks::All))]), Space::Reserved, now);
        results.pop().unwrap_or_else(|| Err(ErrorCode::UnknownServerError.into()))
    }

    fn append(
        self: &Arc<Self>,
        run: Few<Result<(PreparedAppend, Acks), Refusal>>,
        space: Space,
        now: WallTime,
    ) -> Few<Result<Appended, Refusal>> {
        let full = !self.admits_records(space == Space::Reserved);
        let mut state = self.state.lock();
        let Some(replica) = &mut state.replica else {
            return refuse_all(run, ErrorCode::UnknownTopicOrPartition);
        };
        let min_isr = replica.check_min_isr();
        let (mut admitted, mut awaited, mut early) = (Few::with_capacity(run.len()), false, false);
        let verdicts: Few<Result<(), Refusal>> = run
            .into_iter()
            .map(|one| {
                let (prepared, acks) = one?;
                if acks == Acks::All {
                    min_isr.map_err(|found| self.too_few_in_sync(found))?;
                    awaited = true;
                } else {
                    early = true;
                }
                admitted.push(prepared);
                Ok(())
            })
            .collect();
        let before = replica.log().end_offset();
        let Some((outcomes, changes)) = self.write(replica, &admitted, (space, full), now) else {
            return refuse_all(verdicts, ErrorCode::NotLeaderOrFollower);
        };
        let (log_start, flush) = (replica.log().log_start_offset(), replica.syncs_at_once());
        let end = replica.log().end_offset();
        let mut outcomes = outcomes.into_iter();
        let results = verdicts.into_iter().map(|verdict| {
            verdict?;
            match outcomes.next().unwrap_or(Err(AppendError::Failed)) {
                Ok(info) => Ok(appended(&info, state.truncations)),
                Err(error) => {
                    let mut refusal = error_code::append_refusal(&error);
                    if error_code::tells_log_start(&error) {
                        refusal.log_start_offset = Some(log_start);
                    }
                    self.note_failed_append(&mut state, &error);
                    Err(refusal)
                }
            }
        });
        let results = results.collect();
        if changes.grown {
            self.tell(&mut state.waiting, &changes);
            tell_followers(&mut state, before);
        }
        if changes.grown && early {
            state.acknowledged_early = end;
        }
        let awaited = awaited || state.waiting.anybody();
        self.note_use(state, changes.grown);
        if changes.grown && flush {
            self.request_flush(awaited);
        }
        results
    }

    /// Appends as the leader, unless the disk is known to be full. Returns `None` if this broker is not the leader.
    fn write(
        &self,
        replica: &mut Replica<S>,
        run: &[PreparedAppend],
        (space, full): (Space, bool),
        now: WallTime,
    ) -> Option<(Few<Result<AppendInfo, AppendError>>, Changes)> {
        if full {
            let end = replica.leader().map(|_| replica.log().end_offset())?;
            return Some((
                run.iter().map(|_| Err(Self::disk_full(end))).collect(),
                Changes::default(),
            ));
        }
        let mut attempt = 0;
        loop {
            let written = replica.append(run, now)?;
            match written.0.as_slice() {
                [Err(error)]
                    if space == Space::Reserved
                        && self.release_for(error, Priority::InternalTopic, attempt) => {}
                _ => return Some(written),
            }
            attempt += 1;
        }
    }

    fn too_few_in_sync(&self, found: TooFewInSync) -> Refusal {
        let TooFewInSync { in_sync, needed } = found;
        let (topic, partition) = (&self.topic_partition.topic, self.topic_partition.partition);
        let text = format!(
            "{in_sync} replicas of {topic}-{partition} are in sync, min.insync.replicas is {needed}"
        );
        Refusal::with_string(ErrorCode::NotEnoughReplicas, text)
    }

    /// The error for a batch that failed validation before the append.
    fn refusal(&self, error: &AppendError) -> Refusal {
        let mut refusal = error_code::append_refusal(error);
        if error_code::tells_log_start(error) {
            refusal.log_start_offset = self.log_start_offset();
        }
        refusal
    }
}

/// Rejects all batches with this code. Batches that were already rejected keep their own error.
fn refuse_all<T>(run: Few<Result<T, Refusal>>, code: ErrorCode) -> Few<Result<Appended, Refusal>> {
    run.into_iter().map(|one| one.and_then(|_| Err(code.into()))).collect()
}

fn appended(info: &AppendInfo, truncations: u64) -> Appended {
    Appended {
        base_offset: info.base_offset,
        last_offset: info.last_offset,
        log_append_time: info.log_append_time.unwrap_or_default(),
        log_start_offset: info.log_start_offset,
        bytes: info.bytes,
        duplicate: info.duplicate,
        truncations,
    }
}

/// Notifies followers of new records. `before` is the log end offset before the append.
fn tell_followers<S: Storage>(state: &mut State<S>, before: Offset) {
    let State { replica, waiting, .. } = state;
    waiting.replicas.wake(|follower, asked| {
        if let Some(replica) = replica {
            replica.kept_up(follower, before, asked);
        }
    });
}
