//! Finds the ids that a registry has used, but has no schema for. Records may still have them.

use std::collections::BTreeMap;

use ottla_transcoder::{RegistryClient, RegistryError};
use serde::Deserialize;

use crate::schemas::requests::{get, optional};
use crate::schemas::snapshot::{IdKey, Snapshot};

/// The highest id that each context has assigned or reserved, by the context's prefix.
pub(super) type HighestIds = BTreeMap<String, i32>;

#[derive(Deserialize)]
struct StatusResponse {
    /// By context name, such as `.` or `.eu`.
    highest_ids: Option<BTreeMap<String, i32>>,
}

#[derive(Deserialize)]
struct SchemaResponse {
    #[serde(rename = "maxId")]
    max_id: Option<i32>,
}

/// Only Ottla reports the highest id of a context that has no schema left.
pub(super) async fn fetch_highest_ids(
    registry: &RegistryClient,
    snapshot: &Snapshot,
) -> Result<HighestIds, RegistryError> {
    let status: Option<StatusResponse> = optional(get(registry, "ottla/status").await)?;
    if let Some(ids) = status.and_then(|it| it.highest_ids) {
        let prefix = |name: &str| if name == "." { String::new() } else { format!(":{name}:") };
        return Ok(ids.iter().map(|(name, id)| (prefix(name), *id)).collect());
    }

    let mut ids = HighestIds::new();
    for last in last_ids(snapshot) {
        ids.insert(last.context.clone(), fetch_max_id(registry, last).await?);
    }
    Ok(ids)
}

/// Warns about each context whose highest ids are hard-deleted, which the API cannot copy.
pub(super) async fn find_forgotten_ids(
    source: &RegistryClient,
    snapshot: &Snapshot,
) -> Result<Vec<String>, RegistryError> {
    let mut warnings = Vec::new();

    for last in last_ids(snapshot) {
        let max_id = fetch_max_id(source, last).await?;
        if max_id > last.id {
            warnings.push(format!(
                "the schemas after {last}, up to {max_id}, are hard-deleted or may not be read, so this registry may \
                 give their ids to other schemas"
            ));
        }
    }
    Ok(warnings)
}

/// The highest id of each context that names a schema.
fn last_ids(snapshot: &Snapshot) -> Vec<&IdKey> {
    let by_context = BTreeMap::from_iter(snapshot.by_id().into_keys().map(|it| (&it.context, it)));

    by_context.into_values().collect()
}

/// The highest id of the context of `known`; at least `known` itself.
async fn fetch_max_id(registry: &RegistryClient, known: &IdKey) -> Result<i32, RegistryError> {
    let path = format!("{}&fetchMaxId=true", known.lookup_path());
    let schema: Option<SchemaResponse> = optional(get(registry, &path).await)?;

    Ok(schema.and_then(|it| it.max_id).unwrap_or_default().max(known.id))
}
