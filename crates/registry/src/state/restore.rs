//! What the restore of a backup needs to keep an id from naming two schemas.

use std::collections::BTreeMap;

use super::State;
use crate::Record;
use crate::names::{self, DEFAULT_CONTEXT};

/// How a registry differs from a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct IdComparison {
    /// The backup's ids that name no schema in the registry.
    pub missing: usize,
    /// The backup's ids that name another schema in the registry.
    pub conflicting: usize,
    /// Whether the registry may still assign an id that the backup has used or reserved.
    pub may_reuse_ids: bool,
}

impl State {
    /// The record that makes the default context, and every other known one, skip its next `count` ids.
    pub fn reserve_ids(&self, count: i32) -> Record {
        let mut ids = BTreeMap::from([(names::context_name(DEFAULT_CONTEXT), count)]);

        for context in self.contexts.values() {
            let highest = context.highest_id.0.saturating_add(count);
            ids.insert(names::context_name(&context.prefix), highest);
        }
        Record::highest_ids(&ids)
    }

    /// Compares the ids of all contexts with those of `backup`.
    pub fn compare_ids(&self, backup: &Self) -> IdComparison {
        let mut comparison = IdComparison::default();

        for context in backup.contexts.values() {
            let highest = self.highest_id(&context.prefix).unwrap_or_default();
            comparison.may_reuse_ids |= highest < context.highest_id;

            for saved in context.schemas.values() {
                match self.schema(&context.prefix, saved.id) {
                    None => comparison.missing += 1,
                    Some(own) if own.content != saved.content => comparison.conflicting += 1,
                    Some(_) => {}
                }
            }
        }
        comparison
    }
}
