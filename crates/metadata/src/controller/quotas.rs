//! Client quotas and producer id blocks.
//!
//! This module only stores and returns quotas. Brokers resolve a client's quota and measure its usage; the controller
//! only enforces the [`Allowance`] that it is given. Source: Kafka's `ClientQuotaControlManager`,
//! `ControllerMutationQuotaManager` and `ProducerIdControlManager`.

use std::collections::BTreeMap;

use ottla_types::{BrokerEpoch, ErrorCode, NodeId, ProducerId};

use super::op::ControllerOperation;
use super::request::{AlterQuotas, ApiError, Outcome, Response};
use crate::generated::{ClientQuotaRecord, ProducerIdsRecord};
use crate::image::QuotaEntity;
use crate::record::Record;

/// Number of ids in one block.
const PRODUCER_ID_BLOCK: u32 = 1_000;

/// The controller mutation quota (KIP-599): how many partitions a client may create and delete now. Unlimited by
/// default.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Allowance {
    /// The quota before this request. It can be negative, because an earlier request may have overdrawn it.
    pub left: f64,
    /// Number of partitions charged for this request.
    pub taken: usize,
    /// Whether a request is rejected once the quota is exhausted. Older clients are only throttled.
    pub strict: bool,
    /// Whether part of the request was rejected.
    pub refused: bool,
}

impl Default for Allowance {
    fn default() -> Self {
        Self { left: f64::INFINITY, taken: 0, strict: false, refused: false }
    }
}

impl Allowance {
    pub(super) fn charge(&mut self, partitions: usize) -> Outcome {
        if self.strict && self.left < self.taken as f64 {
            self.refused = true;
            return Err(ErrorCode::ThrottlingQuotaExceeded.into());
        }
        self.taken += partitions;
        Ok(())
    }
}

#[derive(Clone, Copy)]
enum QuotaType {
    Double,
    Int,
    Long,
}

impl ControllerOperation<'_> {
    pub(super) fn alter_quotas(&mut self, request: &AlterQuotas) -> Result<Response, ApiError> {
        let mut results: BTreeMap<QuotaEntity, Outcome> = BTreeMap::new();
        let mut records = Vec::new();
        let invalid = |text: String| Err(ApiError::new(ErrorCode::InvalidRequest, text));

        for change in &request.entries {
            let entity = QuotaEntity(change.entity.iter().cloned().collect());
            let mut keys: Vec<&String> = change.ops.iter().map(|(key, _)| key).collect();
            keys.sort_unstable();
            let has_duplicate_key = keys.windows(2).any(|pair| pair[0] == pair[1]);
            // A duplicate key gets the "duplicate entity" message too, because Kafka overwrites its more specific
            // message.
            let outcome = if results.contains_key(&entity) || has_duplicate_key {
                invalid(format!("Ignoring duplicate entity {entity}"))
            } else {
                self.quota_records(&entity, &change.ops).map(|new| records.extend(new))
            };
            results.insert(entity, outcome);
        }

        if !request.validate_only {
            for record in records {
                self.push(record);
            }
        }
        Ok(Response::QuotasAltered(results.into_iter().collect()))
    }

    fn quota_records(
        &self,
        entity: &QuotaEntity,
        ops: &[(String, Option<f64>)],
    ) -> Result<Vec<Record>, ApiError> {
        check_entity(entity)?;
        let current = self.image.quotas().get(entity).cloned().unwrap_or_default();
        let is_ip = entity.0.contains_key("ip");
        let mut records = Vec::new();

        for (key, value) in ops {
            let record = |value: f64, remove| {
                Record::new(ClientQuotaRecord {
                    entity: entity.to_data(),
                    key: key.as_str().into(),
                    value,
                    remove,
                })
            };
            match value {
                None if current.contains_key(key) => records.push(record(0.0, true)),
                None => {}
                Some(value) => {
                    check_quota(is_ip, key, *value)?;
                    if current.get(key) != Some(value) {
                        records.push(record(*value, false));
                    }
                }
            }
        }

        Ok(records)
    }

    pub(super) fn allocate_producer_ids(
        &mut self,
        broker: NodeId,
        epoch: BrokerEpoch,
    ) -> Result<Response, ApiError> {
        self.check_broker_epoch(broker, epoch)?;
        let first = self.image.next_producer_id().unwrap_or_default();
        let next = first.0 + u64::from(PRODUCER_ID_BLOCK);
        if i64::try_from(next).is_err() {
            let text = "Exhausted all producerIds as the next block's end producerId has exceeded \
                        the int64 type limit";
            return Err(ApiError::new(ErrorCode::UnknownServerError, text));
        }
        self.push_v0(ProducerIdsRecord {
            broker_id: broker.to_wire(),
            broker_epoch: epoch.to_wire(),
            next_producer_id: ProducerId(next).to_wire(),
        });
        Ok(Response::ProducerIds { first, len: PRODUCER_ID_BLOCK })
    }
}

fn check_entity(entity: &QuotaEntity) -> Outcome {
    let invalid = |text: String| Err(ApiError::new(ErrorCode::InvalidRequest, text));
    if entity.0.is_empty() {
        return invalid("Invalid empty client quota entity".to_owned());
    }

    for (kind, name) in &entity.0 {
        if !["user", "client-id", "ip"].contains(&kind.as_str()) {
            return invalid(format!("Unhandled client quota entity type: {kind}"));
        }
        if name.as_deref() == Some("") {
            return invalid(format!("Empty {kind} not supported"));
        }
    }

    if let Some(ip) = entity.0.get("ip") {
        if entity.0.len() > 1 {
            let text = "Invalid quota entity combination, IP entity shouldnot be combined with \
                        User or ClientId";
            return invalid(text.to_owned());
        }
        // Host names are not resolved, because the controller does no I/O; only addresses are accepted.
        if let Some(ip) = ip.as_ref().filter(|ip| ip.parse::<std::net::IpAddr>().is_err()) {
            return invalid(format!("{ip} is not a valid IP or resolvable host."));
        }
    }

    Ok(())
}

fn check_quota(is_ip: bool, key: &str, value: f64) -> Outcome {
    let invalid = |text: String| Err(ApiError::new(ErrorCode::InvalidRequest, text));
    let kind = match (is_ip, key) {
        (false, "producer_byte_rate" | "consumer_byte_rate") => QuotaType::Long,
        (false, "request_percentage" | "controller_mutation_rate") => QuotaType::Double,
        (true, "connection_creation_rate") => QuotaType::Int,
        _ => return invalid(format!("Invalid configuration key {key}")),
    };

    if value <= 0.0 {
        return invalid(format!("Quota {key} must be greater than 0"));
    }

    let (max, name) = match kind {
        QuotaType::Double => return Ok(()),
        QuotaType::Int => (f64::from(i32::MAX), "an INT"),
        // The largest 64-bit integer has no exact `f64`; Kafka also compares with the rounded value.
        QuotaType::Long => (9_223_372_036_854_775_807.0, "a LONG"),
    };
    if value > max {
        return invalid(format!("Proposed value for {key} is too large for {name}."));
    }
    if (value % 1.0).abs() > 1e-6 {
        return invalid(format!("{key} cannot be a fractional value."));
    }

    Ok(())
}
