//! Schema validation of produced batches, before they reach their partitions.
//!
//! A batch with known ids is checked on the request's thread, unless it is highly compressed. Any other waits for the
//! registry's threads, and so do the connection's later Produce requests, to keep their order.

use std::sync::Arc;

use ottla_codec::{InlineVec, Str};
use ottla_partitions::Rejection;
use ottla_registry_service::TopicValidator;
use ottla_types::ErrorCode;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::order::Turn;
use super::{PendingAppend, ProduceState};
use crate::parts::NodeParts;
use crate::request::RequestContext;

/// A request that waits for its validation, and for the connection's earlier requests.
pub(super) struct PendingValidation {
    turn: Turn,
    pub(super) request_bytes: usize,
    transactional_id: Option<Str>,
    /// Each with its validator, unless it is known to be valid.
    appends: Vec<(PendingAppend, Option<Arc<TopicValidator>>)>,
}

pub(super) enum Validation {
    /// These batches are valid, and may be appended now.
    Done(InlineVec<PendingAppend>),
    Pending(Box<PendingValidation>),
}

/// Whether a request must go through [`begin_validation`].
pub(super) fn is_needed(parts: &NodeParts) -> bool {
    parts.schemas.is_validating() || parts.produce_order.is_busy()
}

/// Validates what needs no wait, and records the rejections in `state`.
pub(super) fn begin_validation(
    parts: &NodeParts,
    ctx: &RequestContext,
    state: &mut ProduceState,
    appends: InlineVec<PendingAppend>,
    transactional_id: Option<&Str>,
) -> Validation {
    let mut remaining = InlineVec::<(PendingAppend, Option<_>)>::with_capacity(appends.len());

    for append in appends {
        let validator = parts.schemas.validator(append.partition.topic());
        match validator.as_ref().map_or(Some(Ok(())), |it| it.try_validate(&append.batch.records)) {
            Some(Ok(())) => remaining.push((append, None)),
            Some(Err(rejection)) => state.reject_append(parts, &append, rejection),
            None => remaining.push((append, validator)),
        }
    }

    if !parts.produce_order.is_busy() && remaining.iter().all(|(_, validator)| validator.is_none())
    {
        return Validation::Done(remaining.into_iter().map(|(append, _)| append).collect());
    }

    Validation::Pending(Box::new(PendingValidation {
        turn: parts.produce_order.enqueue(),
        request_bytes: usize::try_from(ctx.bytes).unwrap_or(usize::MAX),
        transactional_id: transactional_id.cloned(),
        appends: remaining.into_vec(),
    }))
}

impl PendingValidation {
    /// Appends the valid batches, or queues them for the verification of their transaction.
    pub(super) async fn validate_and_append(
        self,
        parts: &Arc<NodeParts>,
        state: &mut ProduceState,
    ) {
        let Self { mut turn, transactional_id, appends, .. } = self;
        let order = &parts.produce_order;
        let results = validate_all(&appends, &order.threads).await;

        turn.wait().await;
        let now = parts.node.clock.now();
        order.expire_gaps(now);

        let mut valid = InlineVec::new();
        for ((mut append, _), result) in appends.into_iter().zip(results) {
            // From here on, the request is handled alone, so its index is 0.
            append.request = 0;
            match order.keep_sequence_order(&append, result, now) {
                Ok(()) => valid.push(append),
                Err(rejection) => state.reject_append(parts, &append, rejection),
            }
        }

        let mut ready = state.admit_or_verify(parts, transactional_id.as_ref(), valid);
        super::append_all(
            parts,
            &mut ready,
            super::Syncer::FlusherAfterAppends,
            std::slice::from_mut(state),
        );
    }
}

/// Validates the batches concurrently, so that they share one timeout.
async fn validate_all(
    appends: &[(PendingAppend, Option<Arc<TopicValidator>>)],
    threads: &Arc<Semaphore>,
) -> Vec<Result<(), Rejection>> {
    let mut results = Vec::with_capacity(appends.len());
    let mut tasks = JoinSet::new();

    for (index, (append, validator)) in appends.iter().enumerate() {
        let Some(validator) = validator.clone() else {
            results.push(Ok(()));
            continue;
        };

        // It stays rejected if its task panics.
        results.push(Err(ErrorCode::UnknownServerError.into()));
        let validated = validator.validate(append.batch.records.clone(), threads.clone());
        tasks.spawn(async move { (index, validated.await) });
    }

    while let Some(joined) = tasks.join_next().await {
        if let Ok((index, result)) = joined
            && let Some(slot) = results.get_mut(index)
        {
            *slot = result;
        }
    }
    results
}
