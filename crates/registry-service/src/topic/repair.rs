//! After a takeover, writes the records that keep the old registry's deletions and highest ids in effect. Compaction
//! could undo them before the first request writes.

use std::sync::Arc;
use std::time::Duration;

use ottla_metadata::ClusterImage;
use ottla_registry::Record;

use super::Snapshot;
use crate::context::Context;
use crate::service::is_managed;

const APPEND_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_BACKOFF: Duration = Duration::from_secs(5);

pub(crate) async fn repair(context: Arc<Context>) {
    let Context { node, topic, .. } = &*context;
    let mut metadata = node.published.subscribe();
    let mut snapshots = topic.published.subscribe();

    loop {
        // Neither can fail: the context owns the senders.
        let _ = tokio::select! {
            changed = metadata.changed() => changed,
            changed = snapshots.changed() => changed,
        };
        if due_records(&topic.snapshot(), &node.image.load()).is_empty() {
            continue;
        }

        let turn = topic.write_turn.lock().await;
        let snapshot = topic.snapshot();
        let records = due_records(&snapshot, &node.image.load());
        if !snapshot.is_loaded || records.is_empty() {
            continue;
        }

        // Whichever batch is appended, a new snapshot follows.
        let deadline = node.clock.now().after(APPEND_TIMEOUT);
        if let Err(error) = topic.append(&snapshot, records, deadline).await {
            drop(turn);
            tracing::warn!(?error, "failed to complete the takeover of _schemas; will retry");
            tokio::time::sleep(RETRY_BACKOFF).await;
            snapshots.mark_changed();
        }
    }
}

fn due_records(snapshot: &Snapshot, image: &ClusterImage) -> Vec<Record> {
    if !is_managed(image) {
        return Vec::new();
    }

    match snapshot.promotion_record(image) {
        Some(record) => vec![record],
        None => snapshot.state.repairs(),
    }
}
