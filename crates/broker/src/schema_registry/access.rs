//! Maps the schema registry's permissions to Kafka's ACLs.
//!
//! Kafka has no resource type for subjects, and its tools would reject a new one. So subject `S` is the topic resource
//! `@S`, which is no valid topic name. The subjects `T-key` and `T-value` also take the ACLs of topic `T`.

use ottla_auth::{CLUSTER_NAME, Operation, Principal, ResourceType};
use ottla_registry_service::{self as registry, Access, Caller, Resource};
use ottla_types::TopicName;

use crate::authorization::{AUDIT_LOGGER, Permissions};

pub(super) struct RegistryCaller(pub(super) Permissions);

impl RegistryCaller {
    fn decide(
        &self,
        operation: registry::Operation,
        resource: Resource<'_>,
        is_audited: bool,
    ) -> bool {
        if !self.0.has_authorizer() {
            return true;
        }
        let Some(operation) = acl_operation(operation) else { return false };

        let (kind, name) = match resource {
            Resource::Cluster => (ResourceType::Cluster, CLUSTER_NAME.to_owned()),
            Resource::Subject(subject) => {
                (ResourceType::Topic, self.deciding_name(operation, subject))
            }
            _ => return false,
        };

        if is_audited {
            self.0.allows(operation, kind, &name)
        } else {
            self.0.allows_silently(operation, kind, &name)
        }
    }

    /// The name of the topic resource that decides on a subject.
    fn deciding_name(&self, operation: Operation, subject: &str) -> String {
        let own_name = format!("@{subject}");

        match topic_of(subject) {
            Some(topic) if self.0.overrules(operation, ResourceType::Topic, topic, &own_name) => {
                topic.to_owned()
            }
            _ => own_name,
        }
    }
}

impl Access for RegistryCaller {
    fn require(&self, operation: registry::Operation, resource: Resource<'_>) -> bool {
        self.decide(operation, resource, true)
    }

    fn allows(&self, operation: registry::Operation, resource: Resource<'_>) -> bool {
        self.decide(operation, resource, false)
    }
}

impl Caller for RegistryCaller {
    /// Changes are logged without an authorizer too, because nothing else records who has changed a schema.
    fn log_change(&self, change: &str) {
        let identity = &self.0.identity;
        let principal = &identity.principal;
        let host = &identity.host;
        tracing::info!(target: AUDIT_LOGGER, "Principal = {principal} from host = {host} {change} for request = {}", super::AUDIT_NAME);
    }

    fn is_anonymous(&self) -> bool {
        self.0.identity.principal == Principal::anonymous()
    }
}

fn acl_operation(operation: registry::Operation) -> Option<Operation> {
    Some(match operation {
        registry::Operation::Describe => Operation::Describe,
        registry::Operation::Write => Operation::Write,
        registry::Operation::Delete => Operation::Delete,
        registry::Operation::DescribeConfigs => Operation::DescribeConfigs,
        registry::Operation::AlterConfigs => Operation::AlterConfigs,
        _ => return None,
    })
}

/// A subject in another context than the default has a prefix with colons, and so no topic.
fn topic_of(subject: &str) -> Option<&str> {
    let topic = subject.strip_suffix("-key").or_else(|| subject.strip_suffix("-value"))?;
    TopicName::parse(topic).is_ok().then_some(topic)
}
