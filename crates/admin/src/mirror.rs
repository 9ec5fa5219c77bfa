//! Mirrors of other clusters: checking a source, defining a mirror, its status, and the ways to end or repair it.

mod batches;
mod check;
mod compare;
mod cut;
mod definition;
mod fence;
mod promote;
mod report;
mod reverse;
mod secrets;
mod topics;
mod verify;
mod wait;

pub use check::{CheckFinding, CheckLevel, CheckReport, check_source};
pub use cut::{CutPlan, CutReport, PartitionCut, RecordSink, ResyncOptions, UNDECIDED_HEADER};
pub use definition::{
    Definition, Settings, alter_mirror, create_mirror, delete_mirror, join_patterns,
    list_definitions, read_definition,
};
pub use promote::{PromoteOptions, PromotionReport, fail_over, promote, select_unpromoted};
pub use report::{MirrorReport, TopicReport, fetch_report, fetch_reports};
pub use reverse::ReversePlan;
pub use secrets::{SecretStorage, prepare_client_configs};
pub use topics::{TopicFilter, set_paused};
pub use verify::{VerifiedPartition, VerifyReport, verify};
pub use wait::{estimate_catch_up, wait_until_caught_up};

use futures_util::{StreamExt, stream};
use ottla_types::LocalBoxFuture;

/// The number of requests in flight.
const CONCURRENCY: usize = 64;

/// Runs `work` for each item, at most `limit` at a time, and returns the results in order.
async fn concurrently<'a, I, T>(
    items: impl IntoIterator<Item = I>,
    limit: usize,
    work: impl FnMut(I) -> LocalBoxFuture<'a, T>,
) -> Vec<T> {
    stream::iter(items.into_iter().map(work)).buffered(limit).collect().await
}
