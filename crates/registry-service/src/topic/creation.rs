//! Creates `_schemas` for the first write, so that a registry that is never used leaves no trace, or takes over a
//! promoted one.

use std::time::Duration;

use ottla_codec::Str;
use ottla_config::RegistryConfig;
use ottla_metadata::ConfigKind;
use ottla_protocol::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use ottla_protocol::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use ottla_protocol::{CreateTopicsRequest, IncrementalAlterConfigsRequest};
use ottla_registry::TOPIC;
use ottla_types::ErrorCode;

use super::{SchemasTopic, error_code};

const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(5);

/// Twice the limit on the records of one request.
const BATCH_BYTES_MAX: &str = "8388608";

impl SchemasTopic {
    /// Creates the topic, unless it exists. This broker's metadata shows it a moment later.
    pub(crate) async fn create(&self, replication_factor: u32) -> Result<(), String> {
        let min_isr = if replication_factor >= 3 { "2" } else { "1" };
        let configs = [
            ("cleanup.policy", "compact"),
            ("max.message.bytes", BATCH_BYTES_MAX),
            ("min.insync.replicas", min_isr),
            ("unclean.leader.election.enable", "false"),
            (RegistryConfig::MANAGED, "true"),
        ];
        let configs = configs.map(|(name, value)| CreatableTopicConfig {
            name: Str::from_static(name),
            value: Some(Str::from_static(value)),
        });

        let mut request = request(i16::try_from(replication_factor).unwrap_or(i16::MAX));
        request.topics.iter_mut().for_each(|topic| topic.configs = configs.to_vec());

        match self.send_to_controller(&request).await? {
            (ErrorCode::None, _) => tracing::info!("created {TOPIC} for the schema registry"),
            (ErrorCode::TopicAlreadyExists, _) => {}
            (ErrorCode::InvalidReplicationFactor, message) => {
                return Err(format!(
                    "failed to create {TOPIC}: {message} Start more brokers, or lower \
                     ottla.schema.registry.replication.factor"
                ));
            }
            (ErrorCode::InvalidConfig, message) if message.contains(RegistryConfig::MANAGED) => {
                return Err(format!(
                    "failed to create {TOPIC}, because the active controller runs Kafka or an older release of Ottla; \
                     finish the migration or upgrade first: {message}"
                ));
            }
            (code, message) => return Err(format!("failed to create {TOPIC}: {code}: {message}")),
        }
        Ok(())
    }

    /// Does what `ottla schema take-over` does. This broker's metadata shows it a moment later.
    pub(crate) async fn take_over(&self) -> Result<(), String> {
        let config = AlterableConfig {
            name: Str::from_static(RegistryConfig::MANAGED),
            value: Some(Str::from_static("true")),
            ..Default::default()
        };
        let resource = AlterConfigsResource {
            resource_type: ConfigKind::Topic.code(),
            resource_name: Str::from_static(TOPIC),
            configs: vec![config],
        };
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };

        let response = self.controller.send_with_timeout(&request, CONTROLLER_TIMEOUT).await;
        let response =
            response.map_err(|error| format!("failed to reach the controller: {error}"))?;
        let result = response.responses.first().ok_or("the controller's response is empty")?;

        match error_code(result.error_code) {
            ErrorCode::None => Ok(()),
            code => Err(format!("{code}: {}", result.error_message.as_deref().unwrap_or_default())),
        }
    }

    /// Whether the active controller knows the topic. This broker's metadata may lag behind another broker's first write.
    pub(super) async fn exists_on_controller(&self) -> Result<bool, String> {
        let request = CreateTopicsRequest { validate_only: true, ..request(1) };

        // The controller checks the name before it places replicas.
        match self.send_to_controller(&request).await? {
            (ErrorCode::TopicAlreadyExists, _) => Ok(true),
            (ErrorCode::None | ErrorCode::InvalidReplicationFactor, _) => Ok(false),
            (code, message) => Err(format!(
                "failed to ask the controller whether {TOPIC} exists: {code}: {message}"
            )),
        }
    }

    async fn send_to_controller(
        &self,
        request: &CreateTopicsRequest,
    ) -> Result<(ErrorCode, String), String> {
        let response = self.controller.send_with_timeout(request, CONTROLLER_TIMEOUT).await;
        let response =
            response.map_err(|error| format!("failed to reach the controller: {error}"))?;

        let result = response.topics.first().ok_or("the controller's response is empty")?;
        let message = result.error_message.as_deref().unwrap_or_default();
        Ok((error_code(result.error_code), message.to_owned()))
    }
}

fn request(replication_factor: i16) -> CreateTopicsRequest {
    let topic = CreatableTopic {
        name: Str::from_static(TOPIC),
        num_partitions: 1,
        replication_factor,
        ..Default::default()
    };
    let timeout_ms = i32::try_from(CONTROLLER_TIMEOUT.as_millis()).unwrap_or(i32::MAX);

    CreateTopicsRequest { topics: vec![topic], timeout_ms, ..Default::default() }
}
