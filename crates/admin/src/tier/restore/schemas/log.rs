//! The contents that a restore gives `_schemas`. They depend only on the copy, so a repeated command can continue.

use bytes::Bytes;
use ottla_registry::{IdComparison, State, TOPIC};
use ottla_tier::SchemasRecord;
use ottla_types::Offset;
use serde_json::Value;

use crate::{Exit, Failure};

/// The ids that are skipped, because the lost cluster may have assigned them after the copy. Running producers may still
/// have such an id, even if no restored record has.
const RESERVED_IDS: i32 = 10_000;
const RESERVED_IDS_WITHOUT_COPY: i32 = 1_000_000;

/// All registries ignore a tombstone with this key, and compaction removes it.
const FILLER_KEY: &[u8] = br#"{"keytype":"NOOP","magic":0}"#;
/// About 400 MB.
const FILLERS_MAX: u64 = 10_000_000;

pub(super) struct RestoredLog {
    /// At their new offsets; fillers take those in between. The last record reserves ids.
    records: Vec<SchemasRecord>,
    state: State,
    reserved_ids: i32,
}

/// How a topic relates to a [`RestoredLog`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// It has only the beginning, or nothing.
    Incomplete,
    Complete,
    /// It has other records.
    Diverged,
}

impl RestoredLog {
    pub(super) fn new(copy: Option<&[SchemasRecord]>) -> Result<Self, Failure> {
        let reserved_ids = if copy.is_some() { RESERVED_IDS } else { RESERVED_IDS_WITHOUT_COPY };

        let mut records = Vec::new();
        let mut next = Offset::ZERO;
        for saved in copy.unwrap_or_default() {
            let offset = if is_bound_to_offset(saved) { saved.offset } else { next };
            if offset.0.saturating_sub(records.len() as u64) > FILLERS_MAX {
                return Err(too_sparse_failure(offset));
            }

            records.push(SchemasRecord::new(offset, saved.key.clone(), saved.value.clone()));
            next = offset.next();
        }

        let mut state = replay(&records);
        let reserve = state.reserve_ids(reserved_ids);
        let reserve =
            SchemasRecord::new(next, Some(reserve.key.into()), reserve.value.map(Bytes::from));
        apply(&mut state, &reserve);
        records.push(reserve);

        Ok(Self { records, state, reserved_ids })
    }

    pub(super) fn reserved_ids(&self) -> i32 {
        self.reserved_ids
    }

    /// One record for each offset from `start` to the end.
    pub(super) fn records_from(&self, start: Offset) -> impl Iterator<Item = SchemasRecord> {
        (start.0..self.end().0).map(|offset| self.record_at(Offset(offset)))
    }

    /// `existing` are the records of a topic that ends at `end`. Compaction may have removed some.
    pub(super) fn progress(&self, existing: &[SchemasRecord], end: Offset) -> Progress {
        // Compaction never removes the last record of an unfinished restore; retention does.
        let has_last = existing.last().map_or(Offset::ZERO, |it| it.offset.next()) == end;
        let is_ours = has_last && existing.iter().all(|it| *it == self.record_at(it.offset));

        if !is_ours || end > self.end() {
            Progress::Diverged
        } else if end < self.end() {
            Progress::Incomplete
        } else {
            Progress::Complete
        }
    }

    /// Compares the ids of a registry that has the records `existing` with the restored ones.
    pub(super) fn compare_ids(&self, existing: &[SchemasRecord]) -> IdComparison {
        replay(existing).compare_ids(&self.state)
    }

    fn end(&self) -> Offset {
        self.records.last().map_or(Offset::ZERO, |it| it.offset.next())
    }

    fn record_at(&self, offset: Offset) -> SchemasRecord {
        let index = self.records.binary_search_by_key(&offset, |it| it.offset);
        let found = index.ok().and_then(|index| self.records.get(index)).cloned();

        found.unwrap_or_else(|| {
            SchemasRecord::new(offset, Some(Bytes::from_static(FILLER_KEY)), None)
        })
    }
}

/// Redpanda's records count only if the `seq` in their key equals their offset.
fn is_bound_to_offset(record: &SchemasRecord) -> bool {
    let key = serde_json::from_slice::<Value>(record.key.as_deref().unwrap_or_default());
    key.is_ok_and(|key| key.get("seq").is_some_and(Value::is_number))
}

fn too_sparse_failure(offset: Offset) -> Failure {
    let text = format!(
        "cannot restore {TOPIC}: Redpanda's record must keep offset {offset}, which takes more than {FILLERS_MAX} filler \
         records"
    );
    Failure::new(Exit::Failed, text).with_hint("Move the copy away to restore without schemas.")
}

pub(super) fn replay(records: &[SchemasRecord]) -> State {
    let mut state = State::default();
    records.iter().for_each(|record| apply(&mut state, record));
    state
}

fn apply(state: &mut State, record: &SchemasRecord) {
    // An unreadable record is restored as it is, and the registry reports it.
    drop(state.apply(record.offset, record.key.as_deref(), record.value.as_deref()));
}
