//! Starts and stops mirroring, and reports its status.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_config::Lookup;
use ottla_mirror::{MirrorStatus, TopicStatus};
use ottla_partitions::ReplicaManager;
use parking_lot::Mutex;

use crate::context::{Context, Task};

/// How long a shutdown waits for an append. A hung disk may never finish it.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A broker's part in all mirrors.
pub struct Mirroring {
    context: Arc<Context>,
    supervisor: Mutex<Option<Task>>,
}

impl std::fmt::Debug for Mirroring {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mirroring").finish_non_exhaustive()
    }
}

impl Mirroring {
    /// Starts following the metadata, if the node is a broker. `lookup` reads the files with secrets.
    pub fn start(replicas: &Arc<ReplicaManager>, lookup: Arc<dyn Lookup + Send + Sync>) -> Self {
        let context = Context::new(replicas, lookup);
        let supervisor = context
            .node
            .is_broker()
            .then(|| Task::spawn("mirrors", crate::supervisor::run(context.clone())));

        Self { context, supervisor: Mutex::new(supervisor) }
    }

    /// This broker's part in each mirror, by name.
    pub fn status(&self) -> BTreeMap<String, MirrorStatus> {
        let mirrors = self.context.all_mirrors();
        let mut statuses: BTreeMap<_, _> =
            mirrors.iter().map(|it| (it.name.clone(), it.status(&self.context))).collect();

        let image = self.context.node.image.load();
        for (name, topic) in image.mirror_topics() {
            let mut status = TopicStatus::default();
            status.source_topic_id = topic.link.source_topic.to_string();
            status.since_ms = topic.link.time.as_millis();
            status.is_promoted = topic.is_promoted();
            status.is_paused = topic.is_paused;
            status.holds_producers = topic.holds_producers;

            let partitions = image.topic(name).into_iter().flat_map(|it| it.partitions.values());
            status.leader_epochs.extend(partitions.map(|state| state.leader_epoch.0));
            statuses.entry(topic.link.mirror).or_default().topics.insert(name.to_owned(), status);
        }

        statuses.values_mut().for_each(|status| status.metadata_offset = image.end().0);
        statuses
    }

    /// [`Self::status`] as the value of `ottla.status.mirrors`.
    pub fn status_json(&self) -> serde_json::Value {
        serde_json::to_value(self.status()).expect("all keys are strings")
    }

    /// Stops all tasks without waiting for any source. Afterwards, no log is changed any more.
    pub async fn stop(&self) {
        drop(self.supervisor.lock().take());

        match tokio::time::timeout(STOP_TIMEOUT, self.context.is_stopped.write()).await {
            Ok(mut is_stopped) => *is_stopped = true,
            Err(_) => tracing::warn!("timed out waiting for the append of mirrored records"),
        }
        self.context.mirrors.lock().clear();
    }
}
