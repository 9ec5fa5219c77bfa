//! Checks a partition with payload validation, to which one producer at a time sends valid records.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_types::Offset;

use crate::combined::checker::CheckResult;
use crate::combined::violation::ViolationKind::{LostRecord, PhantomRecord, Reordering};

#[derive(Clone, Debug, Default)]
pub(crate) struct ValidatedRecords {
    /// The valid values, in send order.
    sent: Vec<Bytes>,
    /// By the index in `sent`.
    acknowledged: BTreeMap<usize, Offset>,
}

impl ValidatedRecords {
    /// The index of the next value.
    pub(crate) fn sent_count(&self) -> usize {
        self.sent.len()
    }

    pub(crate) fn register(&mut self, value: Bytes) {
        self.sent.push(value);
    }

    pub(crate) fn acknowledge(&mut self, index: usize, offset: Offset) {
        self.acknowledged.insert(index, offset);
    }

    /// `log` has the values of the whole partition.
    pub(crate) fn check(&self, log: &BTreeMap<Offset, Bytes>) -> CheckResult {
        if let Some(record) = log.iter().find(|(_, value)| !self.sent.contains(value)) {
            return Err(PhantomRecord.with_detail(format!("validation has accepted {record:?}")));
        }

        let mut previous = None;
        for (index, offset) in &self.acknowledged {
            let record = format!("the validated record {index} at offset {offset}");
            if log.get(offset) != Some(&self.sent[*index]) {
                return Err(LostRecord.with_detail(format!("{record} is missing")));
            }
            if previous.replace(offset) > Some(offset) {
                return Err(Reordering.with_detail(format!("{record} precedes an earlier one")));
            }
        }
        Ok(())
    }
}
