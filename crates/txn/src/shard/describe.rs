//! DescribeTransactions and ListTransactions.

use super::{RequestOutcome, TxnShard};
use crate::api::{DescribedTransaction, ListFilter, ListedTransaction, Response, TxnError};
use crate::shard::init::producer_id_and_epoch;
use crate::transaction::TransactionMetadata;
use crate::types::{Now, TransactionalId};

impl TxnShard {
    pub(super) fn describe(&self, id: &TransactionalId) -> Result<RequestOutcome, TxnError> {
        if id.is_empty() {
            return Err(TxnError::InvalidRequest);
        }
        let stage = self.ids.get(id).and_then(|entry| entry.stage.as_ref());
        let stage = stage.ok_or(TxnError::TransactionalIdNotFound)?;
        let described = DescribedTransaction {
            producer: producer_id_and_epoch(stage),
            status: stage.status(),
            timeout: stage.timeout(),
            started: stage.started(),
            partitions: stage.partitions().cloned().unwrap_or_default(),
        };
        Ok(RequestOutcome::Respond(Response::Describe(Ok(Box::new(described)))))
    }

    pub(super) fn list(&self, now: Now, filter: &ListFilter) -> RequestOutcome {
        let matches_filter = |stage: &TransactionMetadata| {
            let producer = stage.producer().id;
            let status = stage.status();
            let is_older_than = |longer_than| {
                // As in Kafka, an id with no transaction start time passes any duration filter.
                stage.started().is_none_or(|started| started.plus(longer_than) < now.wall)
            };
            (filter.producers.is_empty() || filter.producers.contains(&producer))
                && filter.states.as_ref().is_none_or(|states| states.contains(&status))
                && filter.longer_than.is_none_or(is_older_than)
        };
        let stages = self.ids.iter().filter_map(|(id, entry)| Some((id, entry.stage.as_ref()?)));
        let listed = stages.filter(|(_, stage)| matches_filter(stage)).map(|(id, stage)| {
            ListedTransaction {
                id: id.clone(),
                producer: stage.producer().id,
                status: stage.status(),
            }
        });
        RequestOutcome::Respond(Response::List(Ok(listed.collect())))
    }
}
