//! Converts images to and from snapshot records, in Kafka's order.
//!
//! Order: features (metadata.version first), brokers, controllers, topics (each followed by its partitions), configs,
//! client quotas, producer ids, ACLs, SCRAM credentials, delegation tokens. The quorum writes the snapshot file's
//! header and footer.

use ottla_types::{LeaderEpoch, Offset};

use super::error::ApplyError;
use super::{ClusterImage, QuotaEntity};
use crate::features::METADATA_VERSION;
use crate::generated::{
    ClientQuotaRecord, ConfigRecord, FeatureLevelRecord, ProducerIdsRecord, client_quota_record,
};
use crate::record::Record;

/// Loads a snapshot record by record.
#[derive(Debug)]
pub struct SnapshotLoader {
    image: ClusterImage,
    end: Offset,
    epoch: LeaderEpoch,
}

impl SnapshotLoader {
    /// Starts loading a snapshot that covers the log below `end` and whose last batch has `epoch`.
    pub fn new(end: Offset, epoch: LeaderEpoch) -> Self {
        Self { image: ClusterImage::new(), end, epoch }
    }

    /// Applies the next record.
    pub fn add(&mut self, record: &Record) -> Result<(), ApplyError> {
        // As in Kafka, brokers in a snapshot are treated as registered at its last offset.
        let last = Offset(self.end.0.saturating_sub(1));
        self.image.apply(record.message(), last)
    }

    /// Returns the image after the last record.
    pub fn finish(mut self) -> ClusterImage {
        self.image.advance(self.end, self.epoch);
        self.image
    }
}

impl ClusterImage {
    /// Passes every snapshot record of the stable image to `write`. Writes nothing until the bootstrap records have
    /// been applied.
    pub fn write_snapshot(&self, mut write: impl FnMut(Record)) {
        let image = self.stable();
        let Some(version) = image.metadata_version() else { return };
        image.write_features(&mut write);

        for broker in image.brokers.values() {
            write(broker.to_record(version));
        }
        if version.supports_controller_registration() {
            for controller in image.controllers.values() {
                write(controller.to_record());
            }
        }

        let elr_enabled = image.elr_enabled();
        for topic in image.topics.values() {
            write(topic.to_record());
            for (partition, state) in &topic.partitions {
                write(state.to_record(topic.id, *partition, version, elr_enabled));
            }
        }

        image.write_configs(&mut write);
        image.write_quotas(&mut write);

        if let Some(next) = image.next_producer_id {
            write(Record::new(ProducerIdsRecord {
                broker_id: -1,
                broker_epoch: -1,
                next_producer_id: next.to_wire(),
            }));
        }

        image.security.write_snapshot_records(version, &mut write);
    }

    /// The records of a snapshot.
    pub fn snapshot(&self) -> Vec<Record> {
        let mut records = Vec::new();
        self.write_snapshot(|record| records.push(record));
        records
    }

    /// Loads a snapshot that covers the log below `end`.
    pub fn from_snapshot<'a>(
        records: impl IntoIterator<Item = &'a Record>,
        end: Offset,
        epoch: LeaderEpoch,
    ) -> Result<Self, ApplyError> {
        let mut loader = SnapshotLoader::new(end, epoch);
        for record in records {
            loader.add(record)?;
        }
        Ok(loader.finish())
    }

    fn write_features(&self, write: &mut impl FnMut(Record)) {
        let others = self.features.iter().filter(|(name, _)| *name != METADATA_VERSION);
        let first = self.features.get_key_value(METADATA_VERSION);
        for (name, level) in first.into_iter().chain(others) {
            write(Record::new(FeatureLevelRecord {
                name: name.as_str().into(),
                feature_level: *level,
            }));
        }
    }

    fn write_configs(&self, write: &mut impl FnMut(Record)) {
        for (resource, configs) in &self.configs {
            for (name, value) in configs.iter() {
                write(Record::new(ConfigRecord {
                    resource_type: resource.kind.code(),
                    resource_name: resource.name.as_str().into(),
                    name: name.as_str().into(),
                    value: Some(value.as_str().into()),
                }));
            }
        }
    }

    fn write_quotas(&self, write: &mut impl FnMut(Record)) {
        for (entity, quotas) in &self.quotas {
            for (key, value) in quotas.iter() {
                write(Record::new(ClientQuotaRecord {
                    entity: entity.to_data(),
                    key: key.as_str().into(),
                    value: *value,
                    remove: false,
                }));
            }
        }
    }
}

impl QuotaEntity {
    /// Converts the entity to its record representation.
    pub(crate) fn to_data(&self) -> Vec<client_quota_record::EntityData> {
        let entries = self.0.iter();
        entries
            .map(|(kind, name)| client_quota_record::EntityData {
                entity_type: kind.as_str().into(),
                entity_name: name.as_deref().map(Into::into),
            })
            .collect()
    }
}
