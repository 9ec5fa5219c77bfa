//! Builds the tree for a metadata image, with the paths and contents of Kafka's shell. Unlike Kafka's shell, it redacts
//! passwords and keys.

use std::collections::BTreeMap;

use ottla_auth::{Operation, PatternType, Permission, ResourceType};
use ottla_cli_support::MetadataFiles;
use ottla_metadata::features::{METADATA_VERSION, VersionRange};
use ottla_metadata::{
    Acl, BrokerRegistration, ClusterImage, ConfigKind, ControllerRegistration, DelegationToken,
    Endpoint, LeaderRecovery, PartitionState, QuotaEntity, ScramMechanism, SecurityProtocol,
    TopicImage,
};
use ottla_types::{NodeId, ProducerId};

use crate::java::{format_double, format_list};
use crate::java_time::format_utc;

const REDACTED: &str = "[redacted]";

pub(super) enum Node {
    File(String),
    Directory(BTreeMap<String, Self>),
}

impl Node {
    pub(super) fn children(&self) -> impl Iterator<Item = (&str, &Self)> {
        let all = match self {
            Self::Directory(all) => Some(all),
            Self::File(_) => None,
        };
        all.into_iter().flatten().map(|(name, node)| (name.as_str(), node))
    }
}

fn file(text: impl ToString) -> Node {
    Node::File(text.to_string())
}

fn directory<N: ToString>(entries: impl IntoIterator<Item = (N, Node)>) -> Node {
    Node::Directory(entries.into_iter().map(|(name, node)| (name.to_string(), node)).collect())
}

pub(super) fn build_tree(files: &MetadataFiles) -> Node {
    let image = files.image.stable();
    let last_offset = image.end().to_wire() - 1;
    let epoch = image.epoch();
    let time = format_utc(files.last_timestamp.0);

    let brokers = image.brokers().iter().map(|(id, broker)| (id, broker_node(broker)));
    let controllers =
        image.controllers().iter().map(|(id, controller)| (id, controller_node(controller)));
    let cluster = [("brokers", directory(brokers)), ("controllers", directory(controllers))];

    let by_name = image.topics().values().map(|topic| (&topic.name, topic_node(topic)));
    let by_id = image.topics().values().map(|topic| (topic.id, topic_node(topic)));
    let topics = [("byName", directory(by_name)), ("byId", directory(by_id))];

    let quotas = image.quotas().iter().map(|(entity, values)| {
        let value_files = values.iter().map(|(key, value)| (key, file(format_double(*value))));
        (entity_name(entity), directory(value_files))
    });
    let next_producer_id = image.next_producer_id().map_or(-1, ProducerId::to_wire);
    let acls = image.acls().iter().map(|(id, acl)| (id, acl_node(acl)));
    let scram = [ScramMechanism::Sha256, ScramMechanism::Sha512]
        .map(|mechanism| (mechanism.name(), scram_users_node(image, mechanism)));
    let tokens =
        image.delegation_tokens().iter().map(|(id, token)| (id, delegation_token_node(token)));

    let parts = [
        ("provenance", file(format!("offset {last_offset}, epoch {epoch}, time {time}"))),
        ("features", features_node(image)),
        ("cluster", directory(cluster)),
        ("topics", directory(topics)),
        ("configs", configs_node(image)),
        ("clientQuotas", directory(quotas)),
        ("producerIds", directory([("nextProducerId", file(next_producer_id))])),
        ("acls", directory([("byId", directory(acls))])),
        ("scram", directory(scram)),
        ("delegationToken", directory(tokens)),
    ];

    let local = [
        ("version", file(crate::VERSION)),
        ("commitId", file(concat!("ottla-", env!("CARGO_PKG_VERSION")))),
    ];
    directory([("image", directory(parts)), ("local", directory(local))])
}

fn format_optional(value: Option<impl std::fmt::Display>) -> String {
    value.map_or_else(|| "Optional.empty".to_owned(), |value| format!("Optional[{value}]"))
}

fn features_node(image: &ClusterImage) -> Node {
    let others = image.features().iter().filter(|(name, _)| *name != METADATA_VERSION);
    let version = ("metadataVersion".to_owned(), file(format_optional(image.metadata_version())));
    directory(
        others.map(|(name, level)| (format!("finalized_{name}"), file(level))).chain([version]),
    )
}

fn configs_node(image: &ClusterImage) -> Node {
    directory(image.configs().iter().map(|(resource, all)| {
        let colon = if resource.name.is_empty() { "" } else { ":" };
        let is_secret =
            |key| resource.kind == ConfigKind::Broker && ottla_config::is_sensitive(key);
        let values = all
            .iter()
            .map(|(key, value)| (key, file(if is_secret(key) { REDACTED } else { value })));
        (format!("{}{colon}{}", resource.kind.name(), resource.name), directory(values))
    }))
}

fn entity_name(entity: &QuotaEntity) -> String {
    let parts = entity.0.iter().map(|(kind, name)| {
        let name = name
            .as_deref()
            .unwrap_or("<default>")
            .replace('\\', "\\\\")
            .replace('(', "\\(")
            .replace(')', "\\)");
        format!("{}({name})", kind.replace("client-id", "clientId"))
    });
    parts.collect::<Vec<_>>().join("_")
}

fn topic_node(topic: &TopicImage) -> Node {
    let partitions =
        topic.partitions.iter().map(|(index, state)| (index.to_string(), partition_node(state)));
    directory(
        partitions
            .chain([("name".to_owned(), file(&topic.name)), ("id".to_owned(), file(topic.id))]),
    )
}

fn partition_node(state: &PartitionState) -> Node {
    let [replicas, isr, removing, adding, elr, last_known] = [
        &state.replicas,
        &state.isr,
        &state.removing,
        &state.adding,
        &state.elr,
        &state.last_known_elr,
    ]
    .map(format_list);
    let directories = format_list(&state.directories);
    let leader = NodeId::option_to_wire(state.leader);
    let recovery =
        if state.recovery == LeaderRecovery::Recovered { "RECOVERED" } else { "RECOVERING" };
    file(format!(
        "PartitionRegistration(replicas={replicas}, directories={directories}, isr={isr}, removingReplicas={removing}, \
         addingReplicas={adding}, elr={elr}, lastKnownElr={last_known}, leader={leader}, leaderRecoveryState={recovery}, \
         leaderEpoch={}, partitionEpoch={})",
        state.leader_epoch, state.partition_epoch
    ))
}

fn broker_node(registration: &BrokerRegistration) -> Node {
    let BrokerRegistration {
        id,
        epoch,
        incarnation,
        fenced,
        in_controlled_shutdown,
        migrating_zk,
        ..
    } = registration;
    let listeners_and_features =
        format_listeners_and_features(&registration.listeners, &registration.features);
    let rack = format_optional(registration.rack.as_ref());
    let cordoned = registration.cordoned.as_ref().map_or_else(|| "null".to_owned(), format_list);
    file(format!(
        "BrokerRegistration(id={id}, epoch={epoch}, incarnationId={incarnation}, {listeners_and_features}, rack={rack}, fenced={fenced}, \
         inControlledShutdown={in_controlled_shutdown}, isMigratingZkBroker={migrating_zk}, directories={}, \
         cordonedDirectories={cordoned})",
        format_list(&registration.directories)
    ))
}

fn controller_node(registration: &ControllerRegistration) -> Node {
    let ControllerRegistration { id, incarnation, zk_migration_ready, .. } = registration;
    let listeners_and_features =
        format_listeners_and_features(&registration.listeners, &registration.features);
    file(format!(
        "ControllerRegistration(id={id}, incarnationId={incarnation}, zkMigrationReady={zk_migration_ready}, {listeners_and_features})"
    ))
}

fn format_listeners_and_features(
    listeners: &[Endpoint],
    features: &BTreeMap<String, VersionRange>,
) -> String {
    let listeners = listeners.iter().map(|Endpoint { name, host, port, protocol }| {
        let protocol = match protocol {
            SecurityProtocol::Plaintext => "PLAINTEXT",
            SecurityProtocol::Ssl => "SSL",
            SecurityProtocol::SaslPlaintext => "SASL_PLAINTEXT",
            SecurityProtocol::SaslSsl => "SASL_SSL",
        };
        (name, format!("Endpoint(listenerName='{name}', securityProtocol={protocol}, host='{host}', port={port})"))
    });
    let listeners = format_list(listeners.collect::<BTreeMap<_, _>>().values());
    let features: Vec<_> =
        features.iter().map(|(name, range)| format!("{name}: {range}")).collect();
    format!("listeners={listeners}, supportedFeatures={{{}}}", features.join(", "))
}

fn acl_node(entry: &Acl) -> Node {
    let [kind, pattern, operation, permission] = [
        ResourceType::from_code(entry.resource_type).map(ResourceType::name),
        PatternType::from_code(entry.pattern_type).map(PatternType::name),
        Operation::from_code(entry.operation).map(Operation::name),
        Permission::from_code(entry.permission_type).map(Permission::name),
    ]
    .map(|name| name.unwrap_or("UNKNOWN"));
    let Acl { resource_name, principal, host, .. } = entry;
    file(format!(
        "StandardAcl[resourceType={kind}, resourceName={resource_name}, patternType={pattern}, principal={principal}, \
         host={host}, operation={operation}, permissionType={permission}]"
    ))
}

fn scram_users_node(image: &ClusterImage, mechanism: ScramMechanism) -> Node {
    let all = image
        .scram_credentials()
        .iter()
        .filter(|((key_mechanism, _), _)| *key_mechanism == mechanism);
    let hidden = format!("salt={REDACTED}, storedKey={REDACTED}, serverKey={REDACTED}");
    directory(all.map(|((_, user), credential)| {
        (user, file(format!("ScramCredentialData({hidden}, iterations={})", credential.iterations)))
    }))
}

fn delegation_token_node(data: &DelegationToken) -> Node {
    let [issued, max, expires] = [data.issued, data.max, data.expires].map(|time| time.as_millis());
    file(format!(
        "DelegationTokenData(owner={}, tokenRequester={}, renewers={}, issueTimestamp={issued}, maxTimestamp={max}, \
         expiryTimestamp={expires})",
        data.owner,
        data.requester,
        format_list(&data.renewers)
    ))
}
