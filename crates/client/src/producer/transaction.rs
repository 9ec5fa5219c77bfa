//! Producer ids and transactions, in both of Kafka's transaction protocols.
//!
//! With `transaction.version` 2 (KIP-890), leaders add their partitions to the transaction, and each transaction bumps
//! the epoch. With earlier versions the producer adds the partitions, and requests an epoch bump only after a failure
//! (KIP-360).

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_codec::Str;
use ottla_protocol::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use ottla_protocol::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use ottla_protocol::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest,
    TxnOffsetCommitRequest,
};
use ottla_types::{BoxFuture, ErrorCode, ProducerEpoch, ProducerId};

use super::batch::ProducerIdentity;
use super::{Producer, SharedProducer};
use crate::admin::duration_to_wire_ms;
use crate::client::CoordinatorType;
use crate::coordinator::Coordinator;
use crate::error::{BrokerError, ClientError};
use crate::group::{GroupPosition, group_offsets_by_topic};
use crate::permission::{Requires as _, Resource};
use crate::retry::MissingTopic;
use ottla_auth::Operation;

#[derive(Debug, Default)]
pub(super) struct Transaction {
    phase: TransactionPhase,
    /// The cached coordinator of the group in the last `send_offsets` call.
    group: Option<Coordinator>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum TransactionPhase {
    /// The coordinator has not assigned a producer id yet.
    #[default]
    Uninitialized,
    Empty,
    /// The transaction contains records or offsets.
    Ongoing,
    /// The coordinator may have received the EndTxn request, so the choice of commit or abort is final.
    Ending {
        is_commit: bool,
    },
}

impl Transaction {
    pub(super) fn is_open(&self) -> bool {
        matches!(self.phase, TransactionPhase::Empty | TransactionPhase::Ongoing)
    }

    pub(super) fn mark_ongoing(&mut self) {
        self.phase = TransactionPhase::Ongoing;
    }
}

impl Producer {
    /// Adds a group's offsets to the transaction, so that consuming and producing take effect atomically.
    ///
    /// # Errors
    /// Fails if the group has rebalanced in the meantime or its coordinator does not respond; the transaction must then
    /// be aborted.
    pub async fn send_offsets(&mut self, position: &GroupPosition) -> Result<(), ClientError> {
        self.shared.coordinator()?;
        self.ensure_transaction().await?;
        if position.offsets.is_empty() {
            return Ok(());
        }
        self.transaction.mark_ongoing();
        let group = &mut self.transaction.group;
        group.take_if(|cached| cached.key != position.group);
        let group = group.get_or_insert_with(|| {
            Coordinator::new(self.shared.client.clone(), CoordinatorType::Group, &position.group)
        });
        self.shared
            .commit_offsets(group, position)
            .await
            .map_err(|error| self.shared.record_abortable_error(error))
    }

    /// Commits everything sent since the last transaction ended. The next record begins a new transaction.
    ///
    /// # Errors
    /// After [`ClientError::MustAbort`], part of the transaction has failed: call [`Self::abort`]. After
    /// [`ClientError::TimedOut`], the outcome is unknown: call this method again. Any other error means that another
    /// producer has fenced this one, which is then unusable.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        self.commit_or_abort(true).await
    }

    /// Aborts everything sent since the last transaction ended.
    ///
    /// # Errors
    /// See [`Self::commit`].
    pub async fn abort(&mut self) -> Result<(), ClientError> {
        self.commit_or_abort(false).await
    }

    fn commit_or_abort(&mut self, is_commit: bool) -> BoxFuture<'_, Result<(), ClientError>> {
        Box::pin(async move {
            let shared = Arc::clone(&self.shared);
            // This fails unless the producer is transactional.
            shared.coordinator()?;

            match self.transaction.phase {
                TransactionPhase::Uninitialized | TransactionPhase::Empty => return Ok(()),
                TransactionPhase::Ending { is_commit: pending_is_commit }
                    if pending_is_commit != is_commit =>
                {
                    return Err(unknown_outcome_error(pending_is_commit));
                }
                TransactionPhase::Ongoing | TransactionPhase::Ending { .. } => self.flush().await,
            }

            let failure = shared.state().send_state.failure.clone();
            if is_commit && let Some(failure) = failure {
                return Err(ClientError::MustAbort(failure));
            }

            // If this call fails or is cancelled, the phase stays `Ending`, which allows only the same call again.
            // The exception is a commit that must be followed by an abort.
            self.transaction.phase = TransactionPhase::Ending { is_commit };
            let identity = match shared.end_transaction(is_commit, failure.is_some()).await {
                Ok(identity) => identity,
                Err(error)
                    if is_commit && error.code() == Some(ErrorCode::TransactionAbortable) =>
                {
                    // The commit has certainly failed, so allow an abort.
                    self.transaction.phase = TransactionPhase::Ongoing;
                    return Err(shared.record_abortable_error(error));
                }
                Err(error) => return Err(error),
            };

            let mut state = shared.state();
            state.send_state.identity = Some(identity);
            state.send_state.failure = None;
            state.queues.iter_mut().for_each(|queue| queue.is_in_transaction = false);
            self.transaction.phase = TransactionPhase::Empty;
            Ok(())
        })
    }

    pub(super) async fn ensure_transaction(&mut self) -> Result<(), ClientError> {
        match self.transaction.phase {
            TransactionPhase::Ending { is_commit } => Err(unknown_outcome_error(is_commit)),
            TransactionPhase::Uninitialized if self.shared.coordinator.is_some() => {
                self.init_producer_id().await
            }
            _ => Ok(()),
        }
    }

    /// Obtains a producer id, if one is needed and no record has been sent yet.
    pub(super) fn init_producer_id(&mut self) -> BoxFuture<'_, Result<(), ClientError>> {
        Box::pin(async move {
            if !self.shared.options.idempotent
                || self.transaction.phase != TransactionPhase::Uninitialized
            {
                return Ok(());
            }
            let identity = self.shared.request_producer_id(None).await?;
            if let Some(coordinator) = &self.shared.coordinator {
                let connection = coordinator.get_or_connect().await?;
                let mut features = connection.api_versions().finalized_features.iter();
                self.shared.state().adds_partitions = !features
                    .any(|it| *it.name == *"transaction.version" && it.max_version_level >= 2);
            }
            self.shared.state().send_state.identity = Some(identity);
            self.transaction.phase = TransactionPhase::Empty;
            Ok(())
        })
    }
}

impl SharedProducer {
    fn coordinator(&self) -> Result<&Coordinator, ClientError> {
        let missing = || {
            ClientError::Invalid(
                "transactions require a producer with a transactional id".to_owned(),
            )
        };
        self.coordinator.as_ref().ok_or_else(missing)
    }

    fn record_abortable_error(&self, cause: ClientError) -> ClientError {
        ClientError::MustAbort(Arc::clone(
            self.state().send_state.failure.get_or_insert_with(|| Arc::new(cause)),
        ))
    }

    /// Returns the producer id and epoch of the open transaction, and the highest EndTxn and TxnOffsetCommit version
    /// that the cluster's `transaction.version` allows.
    fn identity_and_version(&self) -> (ProducerIdentity, i16) {
        let state = self.state();
        (
            state.send_state.identity.expect("an open transaction has a producer id"),
            if state.adds_partitions { TV1_REQUEST_VERSION } else { TV2_REQUEST_VERSION },
        )
    }

    pub(super) async fn request_producer_id(
        &self,
        old: Option<ProducerIdentity>,
    ) -> Result<ProducerIdentity, ClientError> {
        let request = InitProducerIdRequest {
            transactional_id: self.options.transactional_id.as_deref().map(Str::from),
            transaction_timeout_ms: duration_to_wire_ms(self.options.transaction_timeout),
            producer_id: ProducerId::option_to_wire(old.map(|old| old.id)),
            producer_epoch: ProducerEpoch::option_to_wire(old.map(|old| old.epoch)),
            ..InitProducerIdRequest::default()
        };

        let what = || "producer id".to_owned();
        // Without a transactional id there is no coordinator, and any broker assigns the id.
        let ask_any_broker = || async {
            let timeout = self.client.options().connection.request_timeout;
            let response = self
                .client
                .connect_to_any_broker()
                .await?
                .send_capped(&request, MAX_INIT_PRODUCER_ID_VERSION, timeout)
                .await?;
            BrokerError::check(response.error_code, None, what)
                .requires(Operation::IdempotentWrite, Resource::Cluster)?;
            Ok(response)
        };

        let response = match &self.coordinator {
            Some(coordinator) => {
                coordinator
                    .send_with_retries(&request, MAX_INIT_PRODUCER_ID_VERSION, |it| it.error_code)
                    .await?
            }
            None => {
                self.client
                    .retry("requesting a producer id", MissingTopic::Retry, ask_any_broker)
                    .await?
            }
        };

        let missing = || {
            BrokerError { what: what(), code: ErrorCode::InvalidProducerIdMapping, message: None }
                .into()
        };
        identity_from_wire(response.producer_id, response.producer_epoch).ok_or_else(missing)
    }

    pub(super) async fn add_partitions(
        &self,
        identity: ProducerIdentity,
        topics: BTreeMap<Arc<str>, Vec<i32>>,
    ) -> Result<(), ClientError> {
        let coordinator = self.coordinator()?;
        let topics = topics.into_iter().map(|(name, partitions)| AddPartitionsToTxnTopic {
            name: Str::from(&*name),
            partitions,
        });
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: Str::from(&*coordinator.key),
            v3_and_below_producer_id: identity.id.to_wire(),
            v3_and_below_producer_epoch: identity.epoch.to_wire(),
            v3_and_below_topics: topics.collect(),
            ..Default::default()
        };

        // Use at most version 3: later versions of AddPartitionsToTxn are for brokers only.
        let added = coordinator.send_with_retries(&request, 3, |response| {
            let all = response
                .results_by_topic_v3_and_below
                .iter()
                .flat_map(|it| &it.results_by_partition);
            root_cause_code(all.map(|it| it.partition_error_code))
        });
        added.await.map(drop)
    }

    async fn commit_offsets(
        &self,
        group: &Coordinator,
        position: &GroupPosition,
    ) -> Result<(), ClientError> {
        let coordinator = self.coordinator()?;
        let (identity, version) = self.identity_and_version();

        let add_offsets = AddOffsetsToTxnRequest {
            transactional_id: Str::from(&*coordinator.key),
            producer_id: identity.id.to_wire(),
            producer_epoch: identity.epoch.to_wire(),
            group_id: Str::from(&*group.key),
        };
        // With transaction version 2, the commit itself adds the group to the transaction (KIP-890).
        if version == TV1_REQUEST_VERSION {
            coordinator.send_with_retries(&add_offsets, i16::MAX, |it| it.error_code).await?;
        }

        let topics = group_offsets_by_topic(
            &position.offsets,
            |partition_index, committed_offset, committed_leader_epoch| {
                TxnOffsetCommitRequestPartition {
                    partition_index,
                    committed_offset,
                    committed_leader_epoch,
                    ..Default::default()
                }
            },
        );
        let topics = topics.map(|(name, partitions)| TxnOffsetCommitRequestTopic {
            name,
            partitions,
            ..Default::default()
        });
        // Both requests carry the same ids, whether or not the first was sent.
        let request = TxnOffsetCommitRequest {
            transactional_id: add_offsets.transactional_id,
            group_id: add_offsets.group_id,
            producer_id: add_offsets.producer_id,
            producer_epoch: add_offsets.producer_epoch,
            generation_id_or_member_epoch: position.generation,
            member_id: position.member_id.clone(),
            group_instance_id: position.instance_id.clone(),
            topics: topics.collect(),
        };

        let committed = group.send_with_retries(&request, version, |response| {
            root_cause_code(
                response.topics.iter().flat_map(|it| &it.partitions).map(|it| it.error_code),
            )
        });
        committed.await.map(drop)
    }

    /// Sends EndTxn, and returns the producer id and epoch for the next transaction.
    async fn end_transaction(
        &self,
        committed: bool,
        has_failed: bool,
    ) -> Result<ProducerIdentity, ClientError> {
        let coordinator = self.coordinator()?;
        let (old, version) = self.identity_and_version();
        let request = EndTxnRequest {
            transactional_id: Str::from(&*coordinator.key),
            producer_id: old.id.to_wire(),
            producer_epoch: old.epoch.to_wire(),
            committed,
        };
        let ended = coordinator.send_with_retries(&request, version, |it| it.error_code).await;
        if !has_failed || version == TV2_REQUEST_VERSION {
            return ended
                .map(|it| identity_from_wire(it.producer_id, it.producer_epoch).unwrap_or(old));
        }
        match ended {
            // INVALID_TXN_STATE is harmless here: if adding the first partition failed, the transaction never began.
            Err(error) if error.code() != Some(ErrorCode::InvalidTxnState) => Err(error),
            _ => self.request_producer_id(Some(old)).await,
        }
    }
}

fn identity_from_wire(id: i64, epoch: i16) -> Option<ProducerIdentity> {
    Some(ProducerIdentity {
        id: ProducerId::from_wire(id)?,
        epoch: ProducerEpoch::from_wire(epoch)?,
    })
}

/// Picks an error code, preferring any other to OPERATION_NOT_ATTEMPTED, which is only a consequence; 0 if none.
fn root_cause_code(codes: impl Iterator<Item = i16>) -> i16 {
    let failed = codes.filter(|code| *code != 0);
    failed.min_by_key(|code| *code == ErrorCode::OperationNotAttempted.code()).unwrap_or_default()
}

fn unknown_outcome_error(is_commit: bool) -> ClientError {
    let call = if is_commit { "commit" } else { "abort" };
    ClientError::Invalid(format!("the outcome of the last {call} is unknown; call {call} again"))
}

/// InitProducerId v6 adds two-phase commit (KIP-939) and is not stable yet.
const MAX_INIT_PRODUCER_ID_VERSION: i16 = 5;
const TV1_REQUEST_VERSION: i16 = 4;
const TV2_REQUEST_VERSION: i16 = 5;
