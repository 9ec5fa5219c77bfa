//! Deprecated names from earlier releases, kept so that existing programs still compile.

use std::collections::BTreeMap;

use ottla_codec::Str;
use ottla_types::Offset;

use crate::{
    AppendId, GroupError, GroupShard, Now, Request, RequestRejection, Response,
    ShareStatePartitions, Task, TaskRole, TopicView,
};

// Enum variants cannot be imported through a type alias, so this is a re-export, which causes no warning.
#[deprecated(since = "0.1.2", note = "renamed to `HeartbeatKind`")]
#[doc(hidden)]
pub use crate::HeartbeatKind as Beat;

/// Deprecated alias of [`RequestRejection`].
#[deprecated(since = "0.1.2", note = "renamed to `RequestRejection`")]
#[doc(hidden)]
pub type Refused = RequestRejection;

/// Deprecated alias of [`ShareStatePartitions`].
#[deprecated(since = "0.1.2", note = "renamed to `ShareStatePartitions`")]
#[doc(hidden)]
pub type StateWork = ShareStatePartitions;

impl TopicView {
    /// Deprecated alias of [`Self::is_authorized`].
    #[deprecated(since = "0.1.2", note = "renamed to `is_authorized`")]
    pub fn sees(&self, topic: &str) -> bool {
        self.is_authorized(topic)
    }
}

impl Request {
    /// Deprecated alias of [`Self::into_rejection_response`].
    #[deprecated(since = "0.1.2", note = "renamed to `into_rejection_response`")]
    pub fn refuse(self, error: GroupError) -> Response {
        self.into_rejection_response(error)
    }
}

impl GroupShard {
    /// Deprecated alias of [`Self::on_appended`].
    #[deprecated(since = "0.1.2", note = "renamed to `on_appended`")]
    pub fn appended(&mut self, now: Now, id: AppendId, end: Offset) {
        self.on_appended(now, id, end)
    }

    /// Deprecated alias of [`Self::on_high_watermark`].
    #[deprecated(since = "0.1.2", note = "renamed to `on_high_watermark`")]
    pub fn high_watermark(&mut self, now: Now, high_watermark: Offset) {
        self.on_high_watermark(now, high_watermark)
    }

    /// Deprecated alias of [`Self::on_loaded`].
    #[deprecated(since = "0.1.2", note = "renamed to `on_loaded`")]
    pub fn loaded(&mut self, now: Now, end: Offset) {
        self.on_loaded(now, end)
    }
}

impl TaskRole {
    /// Deprecated alias of [`Self::expand_to_tasks`].
    #[deprecated(since = "0.1.2", note = "renamed to `expand_to_tasks`")]
    pub fn of<'a>(
        self,
        subtopology: &'a Str,
        partitions: &'a [i32],
    ) -> impl Iterator<Item = (Self, Task)> + 'a {
        self.expand_to_tasks(subtopology, partitions)
    }

    /// Deprecated alias of [`Self::partitions_by_subtopology`].
    #[deprecated(since = "0.1.2", note = "renamed to `partitions_by_subtopology`")]
    pub fn among<'a>(
        self,
        tasks: impl IntoIterator<Item = &'a (Self, Task)>,
    ) -> BTreeMap<Str, Vec<i32>> {
        self.partitions_by_subtopology(tasks)
    }
}
