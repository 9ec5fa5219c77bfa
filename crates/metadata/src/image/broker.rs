//! Broker and controller registrations, as stored in the metadata log.
//!
//! Only the active controller knows whether a broker's session is alive.

use std::collections::BTreeMap;

use ottla_types::{BrokerEpoch, DirectoryId, IncarnationId, NodeId};

use super::error::ApplyError;
use crate::features::{MetadataVersion, VersionRange};
use crate::generated::{
    BrokerRegistrationChangeRecord, RegisterBrokerRecord, RegisterControllerRecord,
    register_broker_record, register_controller_record,
};
use crate::record::Record;

/// Security protocol of a listener; the discriminant is the code in records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(i16)]
pub enum SecurityProtocol {
    /// Neither encrypted nor authenticated.
    Plaintext = 0,
    /// TLS.
    Ssl = 1,
    /// Authenticated by SASL, not encrypted.
    SaslPlaintext = 2,
    /// Authenticated by SASL over TLS.
    SaslSsl = 3,
}

impl SecurityProtocol {
    /// The protocol with this code.
    pub fn from_code(code: i16) -> Option<Self> {
        match code {
            0 => Some(Self::Plaintext),
            1 => Some(Self::Ssl),
            2 => Some(Self::SaslPlaintext),
            3 => Some(Self::SaslSsl),
            _ => None,
        }
    }

    /// Code in records and requests.
    pub fn code(self) -> i16 {
        self as i16
    }
}

/// An endpoint of a node, for one listener name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Listener name, such as `PLAINTEXT`.
    pub name: String,
    /// Advertised host.
    pub host: String,
    /// Advertised port.
    pub port: u16,
    /// Security protocol.
    pub protocol: SecurityProtocol,
}

impl Endpoint {
    /// Creates an endpoint from a record; `None` if the security protocol is unknown.
    fn from_parts(name: &str, host: &str, port: u16, protocol: i16) -> Option<Self> {
        let protocol = SecurityProtocol::from_code(protocol)?;
        Some(Self { name: name.to_owned(), host: host.to_owned(), port, protocol })
    }
}

/// A registered broker. Source: Kafka's `BrokerRegistration`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerRegistration {
    /// Node id.
    pub id: NodeId,
    /// The broker epoch: the first offset of the controller operation that registered this incarnation.
    pub epoch: BrokerEpoch,
    /// Id of the process; changes on every start.
    pub incarnation: IncarnationId,
    /// Listeners in the order of registration.
    pub listeners: Vec<Endpoint>,
    /// Supported feature levels, by name.
    pub features: BTreeMap<String, VersionRange>,
    /// The broker's rack, if any.
    pub rack: Option<String>,
    /// Whether the broker is fenced, and so cannot lead partitions or be in sync.
    pub fenced: bool,
    /// Whether the broker is in controlled shutdown, and so cannot become a leader or join an ISR.
    pub in_controlled_shutdown: bool,
    /// Whether the broker was migrating from ZooKeeper mode; only in old logs.
    pub migrating_zk: bool,
    /// Online log directories, sorted; empty in records that predate directory assignment.
    pub directories: Vec<DirectoryId>,
    /// Cordoned directories, which get no new replicas; `None` if the broker has not reported any (before 4.3).
    pub cordoned: Option<Vec<DirectoryId>>,
}

impl BrokerRegistration {
    /// Converts from a record.
    pub fn from_record(record: &RegisterBrokerRecord) -> Result<Self, ApplyError> {
        let bad = |field| ApplyError::BadField { record: "RegisterBroker", field };
        let listeners = record.end_points.iter().map(|endpoint| {
            Endpoint::from_parts(
                &endpoint.name,
                &endpoint.host,
                endpoint.port,
                endpoint.security_protocol,
            )
            .ok_or_else(|| bad("SecurityProtocol"))
        });
        let listeners = listeners.collect::<Result<Vec<_>, _>>()?;

        let features = record.features.iter().map(|feature| {
            let min = feature.min_supported_version;
            let max = feature.max_supported_version;
            (feature.name.to_string(), VersionRange { min, max })
        });

        let mut directories = directory_ids(&record.log_dirs);
        directories.sort_unstable();

        Ok(Self {
            id: NodeId::from_wire(record.broker_id).ok_or_else(|| bad("BrokerId"))?,
            epoch: BrokerEpoch::from_wire(record.broker_epoch).ok_or_else(|| bad("BrokerEpoch"))?,
            incarnation: IncarnationId(record.incarnation_id),
            listeners,
            features: features.collect(),
            rack: record.rack.as_ref().map(ToString::to_string),
            fenced: record.fenced,
            in_controlled_shutdown: record.in_controlled_shutdown,
            migrating_zk: record.is_migrating_zk_broker,
            directories,
            cordoned: record.cordoned_log_dirs.as_deref().map(directory_ids),
        })
    }

    /// Converts to a snapshot record, omitting fields that the metadata version does not support.
    pub fn to_record(&self, version: MetadataVersion) -> Record {
        let with_directories = version.supports_directory_assignment();
        let with_cordoned = version.supports_cordoned_directories();
        let record = RegisterBrokerRecord {
            broker_id: self.id.to_wire(),
            is_migrating_zk_broker: self.migrating_zk,
            incarnation_id: self.incarnation.0,
            broker_epoch: self.epoch.to_wire(),
            end_points: self
                .listeners
                .iter()
                .map(|endpoint| register_broker_record::BrokerEndpoint {
                    name: endpoint.name.as_str().into(),
                    host: endpoint.host.as_str().into(),
                    port: endpoint.port,
                    security_protocol: endpoint.protocol.code(),
                })
                .collect(),
            features: self
                .features
                .iter()
                .map(|(name, range)| register_broker_record::BrokerFeature {
                    name: name.as_str().into(),
                    min_supported_version: range.min,
                    max_supported_version: range.max,
                })
                .collect(),
            rack: self.rack.as_deref().map(Into::into),
            fenced: self.fenced,
            in_controlled_shutdown: self.in_controlled_shutdown,
            log_dirs: if with_directories {
                self.directories.iter().map(|dir| dir.0).collect()
            } else {
                Vec::new()
            },
            cordoned_log_dirs: match &self.cordoned {
                Some(dirs) if with_cordoned => Some(dirs.iter().map(|dir| dir.0).collect()),
                _ => None,
            },
        };
        Record::versioned(record, version.register_broker_record_version())
    }

    /// The endpoint for a listener name.
    pub fn endpoint(&self, listener: &str) -> Option<&Endpoint> {
        self.listeners.iter().find(|endpoint| endpoint.name == listener)
    }

    /// Whether replicas in this directory are available: an unassigned directory counts as online,
    /// a lost one does not (KIP-858).
    pub fn has_online_dir(&self, dir: DirectoryId) -> bool {
        match dir {
            DirectoryId::UNASSIGNED | DirectoryId::MIGRATING => true,
            DirectoryId::LOST => false,
            dir => self.directories.is_empty() || self.directories.binary_search(&dir).is_ok(),
        }
    }

    /// Whether the broker can host new replicas (KIP-1066).
    pub fn has_uncordoned_dirs(&self) -> bool {
        let Some(cordoned) = &self.cordoned else { return true };
        self.directories.is_empty() || self.directories.iter().any(|dir| !cordoned.contains(dir))
    }

    /// The directory assigned to a new replica until the broker reports the actual one.
    pub fn default_dir(&self) -> DirectoryId {
        match self.directories.as_slice() {
            [] => DirectoryId::MIGRATING,
            [only] => *only,
            _ => DirectoryId::UNASSIGNED,
        }
    }

    /// Whether the broker can lead partitions and be in sync.
    pub fn is_active(&self) -> bool {
        !self.fenced && !self.in_controlled_shutdown
    }

    pub(super) fn with_change(
        &self,
        record: &BrokerRegistrationChangeRecord,
    ) -> Result<Self, ApplyError> {
        let bad = |field| ApplyError::BadField { record: "BrokerRegistrationChange", field };
        let mut next = self.clone();

        match record.fenced {
            1 => next.fenced = true,
            -1 => next.fenced = false,
            0 => {}
            _ => return Err(bad("Fenced")),
        }
        match record.in_controlled_shutdown {
            1 => next.in_controlled_shutdown = true,
            0 => {}
            _ => return Err(bad("InControlledShutdown")),
        }

        if !record.log_dirs.is_empty() {
            next.directories = directory_ids(&record.log_dirs);
            next.directories.sort_unstable();
        }
        if let Some(cordoned) = &record.cordoned_log_dirs {
            next.cordoned = Some(directory_ids(cordoned));
        }

        Ok(next)
    }
}

/// A registered controller (KIP-919). Source: Kafka's `ControllerRegistration`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerRegistration {
    /// Node id.
    pub id: NodeId,
    /// Id of the process; changes on every start.
    pub incarnation: IncarnationId,
    /// Whether the controller was ready to migrate from ZooKeeper; only in old logs.
    pub zk_migration_ready: bool,
    /// Listeners in the order of registration.
    pub listeners: Vec<Endpoint>,
    /// Supported feature levels, by name.
    pub features: BTreeMap<String, VersionRange>,
}

impl ControllerRegistration {
    /// Converts from a record.
    pub fn from_record(record: &RegisterControllerRecord) -> Result<Self, ApplyError> {
        let bad = |field| ApplyError::BadField { record: "RegisterController", field };
        let listeners = record.end_points.iter().map(|endpoint| {
            Endpoint::from_parts(
                &endpoint.name,
                &endpoint.host,
                endpoint.port,
                endpoint.security_protocol,
            )
            .ok_or_else(|| bad("SecurityProtocol"))
        });
        let listeners = listeners.collect::<Result<Vec<_>, _>>()?;

        let features = record.features.iter().map(|feature| {
            let min = feature.min_supported_version;
            let max = feature.max_supported_version;
            (feature.name.to_string(), VersionRange { min, max })
        });

        Ok(Self {
            id: NodeId::from_wire(record.controller_id).ok_or_else(|| bad("ControllerId"))?,
            incarnation: IncarnationId(record.incarnation_id),
            zk_migration_ready: record.zk_migration_ready,
            listeners,
            features: features.collect(),
        })
    }

    /// Converts to a record.
    pub fn to_record(&self) -> Record {
        Record::new(RegisterControllerRecord {
            controller_id: self.id.to_wire(),
            incarnation_id: self.incarnation.0,
            zk_migration_ready: self.zk_migration_ready,
            end_points: self
                .listeners
                .iter()
                .map(|endpoint| register_controller_record::ControllerEndpoint {
                    name: endpoint.name.as_str().into(),
                    host: endpoint.host.as_str().into(),
                    port: endpoint.port,
                    security_protocol: endpoint.protocol.code(),
                })
                .collect(),
            features: self
                .features
                .iter()
                .map(|(name, range)| register_controller_record::ControllerFeature {
                    name: name.as_str().into(),
                    min_supported_version: range.min,
                    max_supported_version: range.max,
                })
                .collect(),
        })
    }
}

fn directory_ids(raw: &[ottla_types::Uuid]) -> Vec<DirectoryId> {
    raw.iter().copied().map(DirectoryId).collect()
}
