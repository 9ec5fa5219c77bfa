//! Marks the segments that a rollback to a backup has discarded.
//!
//! The restored cluster reuses their offsets and leader epochs, so an import cannot recognize them by their manifests.
//! They are not deleted, because they may be the only copy of records that the operator still wants.

use std::collections::BTreeSet;

use crate::import::ManifestKey;
use crate::planner::contiguous_end;
use crate::segments::PartitionSegments;

const SUFFIX: &str = ".superseded";

/// If `key` is that of a marker, the key of the manifest that it marks.
pub fn superseded_manifest(key: &str) -> Option<&str> {
    key.strip_suffix(SUFFIX)
}

/// The markers to write and to delete in the directory of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MarkerChanges {
    /// Keys of new markers.
    pub write: Vec<String>,
    /// Keys of markers whose segments belong to the log again.
    pub delete: Vec<String>,
}

impl MarkerChanges {
    /// Compares the directory's `keys` with a catalog that has caught up since they were listed. Unknown segments before
    /// a gap in the known ones are not marked: the catalog may have lost them, and nothing has replaced them.
    pub fn find(keys: &[String], known: &PartitionSegments) -> Self {
        let mut changes = Self::default();
        let ends = known.iter().filter(|it| it.is_finished()).map(|it| it.offsets.end);
        let Some(end) = ends.max() else { return changes };
        let is_replaced = |start| end <= start || contiguous_end(known, start) == end;

        let ids: BTreeSet<_> = known.iter().map(|it| it.id).collect();
        let marked: BTreeSet<_> = keys.iter().filter_map(|key| superseded_manifest(key)).collect();

        for key in keys {
            let Some(manifest) = ManifestKey::parse(key) else { continue };
            match (ids.contains(&manifest.id), marked.contains(key.as_str())) {
                (true, true) => changes.delete.push(format!("{key}{SUFFIX}")),
                (false, false) if is_replaced(manifest.start) => {
                    changes.write.push(format!("{key}{SUFFIX}"))
                }
                _ => {}
            }
        }

        changes
    }
}
