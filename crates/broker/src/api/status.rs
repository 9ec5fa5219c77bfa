//! The `ottla.status.*` pseudo-configs, which give the web console data that Kafka has no API for.
//!
//! They are read with DescribeConfigs, so ACLs, quotas and the audit log apply, and a Kafka broker simply returns
//! nothing. `docs/formats/status.md` describes them.

use ottla_auth::{Operation, ResourceType};
use ottla_codec::Str;
use ottla_metadata::ConfigKind;
use ottla_mirroring::Mirroring;
use ottla_protocol::describe_configs_request::DescribeConfigsResource;
use ottla_protocol::describe_configs_response::DescribeConfigsResourceResult;
use ottla_registry_service::SchemaRegistry;
use ottla_telemetry::Telemetry;

use crate::request::RequestContext;

/// A string in the Kafka protocol has at most this many bytes.
const PART_MAX: usize = i16::MAX as usize;

/// Whether `resource` asks only for the schema registry's address, which like the brokers' needs no permission.
pub(super) fn is_public(resource: &DescribeConfigsResource) -> bool {
    resource.resource_type == ConfigKind::Broker.code()
        && matches!(resource.configuration_keys.as_deref(), Some([key]) if *key == "ottla.status.schema.registry")
}

/// Returns the status page that `resource` names as its only key, as JSON in several parts. Unless it is public, the caller
/// has authorized DescribeConfigs on the resource.
pub(super) fn describe(
    telemetry: &Telemetry,
    schemas: &SchemaRegistry,
    mirroring: &Mirroring,
    ctx: &RequestContext,
    resource: &DescribeConfigsResource,
) -> Option<Vec<DescribeConfigsResourceResult>> {
    let [key] = resource.configuration_keys.as_deref()? else { return None };
    let page = key.strip_prefix("ottla.status.")?;
    let kind = ConfigKind::from_code(resource.resource_type)?;
    let name = &*resource.resource_name;

    let may_describe = |group: &str| {
        ctx.permissions.allows_silently(Operation::Describe, ResourceType::Group, group)
    };
    let json = match (kind, page) {
        (ConfigKind::Group, "group.history") => {
            telemetry.group_history_status(|group| group == name && may_describe(group))
        }
        (ConfigKind::Group, "group.lag") if may_describe(name) => {
            telemetry.group_lag_status(name, |topic| {
                ctx.permissions.allows_silently(Operation::Describe, ResourceType::Topic, topic)
            })
        }
        _ if kind != ConfigKind::Broker || name != telemetry.node.id().to_string() => return None,
        (_, "group.history") => telemetry.group_history_status(may_describe),
        (_, "clients") => telemetry.clients_status(),
        (_, "fetch.errors") => telemetry.fetch_errors_status(),
        (_, "listeners") => telemetry.listeners_status(&ctx.listener),
        (_, "metadata.mirror.feature") => telemetry.quorum.status().replays_mirror_feature.into(),
        (_, "metadata.space") => telemetry.metadata_space_status(),
        (_, "mirrors") => mirroring.status_json(),
        (_, "problems") => telemetry.problems_status(),
        (_, "quotas") => telemetry.quotas_status(),
        (_, "schema.registry") => schemas.url().into(),
        (_, "strays") => telemetry.strays_status(),
        (_, "traffic") => telemetry.traffic_status(),
        _ => return None,
    };

    let text = json.to_string();
    let mut parts = Vec::new();
    let mut rest = text.as_str();
    while !rest.is_empty() {
        let (part, after) = rest.split_at(rest.floor_char_boundary(PART_MAX));
        parts.push(DescribeConfigsResourceResult {
            name: key.detached(),
            value: Some(Str::from(part)),
            read_only: true,
            config_source: ottla_config::Source::Default.code(),
            ..Default::default()
        });
        rest = after;
    }

    Some(parts)
}
