//! Collects the records of one write.

use serde_json::Value;

use super::Outcome;
use crate::error::{ApiError, code, fail};
use crate::limits::{BATCH_BYTES_MAX, INDEX_BYTES_MAX};
use crate::record::{EntryKey, EntryKind};
use crate::{Record, State};

/// More than a record's framing in a Kafka batch.
const RECORD_OVERHEAD_BYTES: usize = 32;

pub(super) struct Batch<'a> {
    state: &'a State,
    scope: &'a str,
    records: Vec<Record>,
    bytes: usize,
    removes_version: bool,
}

impl<'a> Batch<'a> {
    /// A batch that changes the subject or context `scope`.
    pub(super) fn new(state: &'a State, scope: &'a str) -> Self {
        Self { state, scope, records: Vec::new(), bytes: 0, removes_version: false }
    }

    /// Adds a record that creates an entry.
    pub(super) fn create(&mut self, record: Record) -> Result<(), ApiError> {
        if self.state.index_bytes() >= INDEX_BYTES_MAX {
            let message = "the registry has too many versions and configs; delete some permanently";
            return fail(code::TOO_LARGE, message);
        }

        self.push(record)
    }

    pub(super) fn push(&mut self, record: Record) -> Result<(), ApiError> {
        let value_bytes = record.value.as_ref().map_or(0, Vec::len);
        self.bytes += record.key.len() + value_bytes + RECORD_OVERHEAD_BYTES;

        if self.bytes > BATCH_BYTES_MAX {
            let message = format!(
                "the change needs more than {BATCH_BYTES_MAX} bytes of records; use a smaller schema, \
                 or delete versions one at a time"
            );
            return fail(code::TOO_LARGE, message);
        }

        self.records.push(record);
        Ok(())
    }

    pub(super) fn remove(&mut self, scope: &str, kind: EntryKind) -> Result<(), ApiError> {
        self.removes_version |= matches!(kind, EntryKind::Version(_));

        let tombstones = self.state.tombstones(&EntryKey::new(scope, kind));
        tombstones.into_iter().try_for_each(|record| self.push(record))
    }

    pub(super) fn finish(mut self, body: &Value, audit: String) -> Result<Outcome, ApiError> {
        if self.records.is_empty() {
            return Ok(Outcome::json(body));
        }

        let changes = std::mem::take(&mut self.records);
        for record in self.state.repairs_before(Some(self.scope), self.removes_version) {
            self.push(record)?;
        }
        self.records.extend(changes);

        Ok(Outcome { records: self.records, audit: Some(audit), ..Outcome::json(body) })
    }
}
