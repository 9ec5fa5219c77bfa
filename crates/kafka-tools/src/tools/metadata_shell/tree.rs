//! Builds the tree for a metadata image, with the paths and contents of Kafka's shell. Unlike Kafka's shell, it redacts
//! passwords and keys.

use std::collections::BTreeMap;

use ottla_auth::{Operation, PatternType, Permission, ResourceType};
use ottla_console::MetadataFiles;
use ottla_metadata::features::{METADATA_VERSION, VersionRange};
use ottla_metadata::{
    Acl, BrokerRegistration, ClusterImage, ConfigKind, ControllerRegistration, DelegationToken,
    Endpoint, LeaderRecovery, PartitionState, QuotaEntity, ScramMechanism, SecurityProtocol,
    TopicImage,
};
use ottla_types::{NodeId, ProducerId};

use crate::java::{double, list};
use crate::java_time::utc;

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

pub(super) fn root(files: &MetadataFiles) -> Node {
    let image = files.image.stable();
    let (last, epoch, time) = (image.end().to_wire() - 1, image.epoch(), utc(files.written.0));
    let topics = || image.topics().values();
    let quotas = image.quotas().iter().map(|(entity, all)| {
        (entity_name(entity), directory(all.iter().map(|(key, value)| (key, file(double(*value))))))
    });
    let parts = [
        ("provenance", file(format!("offset {last}, epoch {epoch}, time {time}"))),
        ("features", features(image)),
        (
            "cluster",
            directory([
                ("brokers", directory(image.brokers().iter().map(|(id, one)| (id, broker(one))))),
                (
                    "controllers",
                    directory(image.controllers().iter().map(|(id, one)| (id, controller(one)))),
                ),
            ]),
        ),
        (
            "topics",
            directory([
                ("byName", directory(topics().map(|one| (&one.name, topic(one))))),
                ("byId", directory(topics().map(|one| (one.id, topic(one))))),
            ]),
        ),
        ("configs", configs(image)),
        ("clientQuotas", directory(quotas)),
        (
            "producerIds",
            directory([(
                "nextProducerId",
                file(image.next_producer_id().map_or(-1, ProducerId::to_wire)),
            )]),
        ),
        (
            "acls",
            directory([("byId", directory(image.acls().iter().map(|(id, one)| (id, acl(one)))))]),
        ),
        (
            "scram",
            directory(
                [ScramMechanism::Sha256, ScramMechanism::Sha512]
                    .map(|one| (one.name(), users(image, one))),
            ),
        ),
        (
            "delegationToken",
            directory(image.delegation_tokens().iter().map(|(id, one)| (id, token(one)))),
        ),
    ];
    let local = [
        ("version", file(crate::VERSION)),
        ("commitId", file(concat!("ottla-", env!("CARGO_PKG_VERSION")))),
    ];
    directory([("image", directory(parts)), ("local", directory(local))])
}

fn optional(value: Option<impl std::fmt::Display>) -> String {
    value.map_or_else(|| "Optional.empty".to_owned(), |value| format!("Optional[{value}]"))
}

fn features(image: &ClusterImage) -> Node {
    let others = image.features().iter().filter(|(name, _)| *name != METADATA_VERSION);
    let version = ("metadataVersion".to_owned(), file(optional(image.metadata_version())));
    directory(
        others.map(|(name, level)| (format!("finalized_{name}"), file(level))).chain([version]),
    )
}

fn configs(image: &ClusterImage) -> Node {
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

fn topic(topic: &TopicImage) -> Node {
    let partitions =
        topic.partitions.iter().map(|(index, one)| (index.to_string(), partition(one)));
    directory(
        partitions
            .chain([("name".to_owned(), file(&topic.name)), ("id".to_owned(), file(topic.id))]),
    )
}

fn partition(one: &PartitionState) -> Node {
    let [replicas, isr, removing, adding, elr, last] =
        [&one.replicas, &one.isr, &one.removing, &one.adding, &one.elr, &one.last_known_elr]
            .map(list);
    let (directories, leader) = (list(&one.directories), NodeId::option_to_wire(one.leader));
    let recovery =
        if one.recovery == LeaderRecovery::Recovered { "RECOVERED" } else { "RECOVERING" };
    file(format!(
        "PartitionRegistration(replicas={replicas}, directories={directories}, isr={isr}, removingReplicas={removing}, \
         addingReplicas={adding}, elr={elr}, lastKnownElr={last}, leader={leader}, leaderRecoveryState={recovery}, \
         leaderEpoch={}, partitionEpoch={})",
        one.leader_epoch, one.partition_epoch
    ))
}

fn broker(one: &BrokerRegistration) -> Node {
    let BrokerRegistration {
        id,
        epoch,
        incarnation,
        fenced,
        in_controlled_shutdown,
        migrating_zk,
        ..
    } = one;
    let (offers, rack) = (offers(&one.listeners, &one.features), optional(one.rack.as_ref()));
    let cordoned = one.cordoned.as_ref().map_or_else(|| "null".to_owned(), list);
    file(format!(
        "BrokerRegistration(id={id}, epoch={epoch}, incarnationId={incarnation}, {offers}, rack={rack}, fenced={fenced}, \
         inControlledShutdown={in_controlled_shutdown}, isMigratingZkBroker={migrating_zk}, directories={}, \
         cordonedDirectories={cordoned})",
        list(&one.directories)
    ))
}

fn controller(one: &ControllerRegistration) -> Node {
    let ControllerRegistration { id, incarnation, zk_migration_ready, .. } = one;
    let offers = offers(&one.listeners, &one.features);
    file(format!(
        "ControllerRegistration(id={id}, incarnationId={incarnation}, zkMigrationReady={zk_migration_ready}, {offers})"
    ))
}

fn offers(listeners: &[Endpoint], features: &BTreeMap<String, VersionRange>) -> String {
    let listeners = listeners.iter().map(|Endpoint { name, host, port, protocol }| {
        let protocol = match protocol {
            SecurityProtocol::Plaintext => "PLAINTEXT",
            SecurityProtocol::Ssl => "SSL",
            SecurityProtocol::SaslPlaintext => "SASL_PLAINTEXT",
            SecurityProtocol::SaslSsl => "SASL_SSL",
        };
        (name, format!("Endpoint(listenerName='{name}', securityProtocol={protocol}, host='{host}', port={port})"))
    });
    let listeners = list(listeners.collect::<BTreeMap<_, _>>().values());
    let features: Vec<_> =
        features.iter().map(|(name, range)| format!("{name}: {range}")).collect();
    format!("listeners={listeners}, supportedFeatures={{{}}}", features.join(", "))
}

fn acl(one: &Acl) -> Node {
    let [kind, pattern, operation, permission] = [
        ResourceType::from_code(one.resource_type).map(ResourceType::name),
        PatternType::from_code(one.pattern_type).map(PatternType::name),
        Operation::from_code(one.operation).map(Operation::name),
        Permission::from_code(one.permission_type).map(Permission::name),
    ]
    .map(|name| name.unwrap_or("UNKNOWN"));
    let Acl { resource_name, principal, host, .. } = one;
    file(format!(
        "StandardAcl[resourceType={kind}, resourceName={resource_name}, patternType={pattern}, principal={principal}, \
         host={host}, operation={operation}, permissionType={permission}]"
    ))
}

fn users(image: &ClusterImage, mechanism: ScramMechanism) -> Node {
    let all = image.scram_credentials().iter().filter(|((its, _), _)| *its == mechanism);
    let hidden = format!("salt={REDACTED}, storedKey={REDACTED}, serverKey={REDACTED}");
    directory(all.map(|((_, user), one)| {
        (user, file(format!("ScramCredentialData({hidden}, iterations={})", one.iterations)))
    }))
}

fn token(one: &DelegationToken) -> Node {
    let [issued, max, expires] = [one.issued, one.max, one.expires].map(|time| time.as_millis());
    file(format!(
        "DelegationTokenData(owner={}, tokenRequester={}, renewers={}, issueTimestamp={issued}, maxTimestamp={max}, \
         expiryTimestamp={expires})",
        one.owner,
        one.requester,
        list(&one.renewers)
    ))
}
