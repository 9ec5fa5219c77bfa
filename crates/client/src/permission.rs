//! Names the missing permission in an authorization error, because brokers return only the resource type.

use std::fmt;

use ottla_auth::Operation;
use ottla_types::ErrorCode;

use crate::error::BrokerError;

/// The resource on which a request needs a permission.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Resource<'a> {
    Topic(&'a str),
    /// A topic that the request creates if it is missing.
    NewTopic(&'a str),
    /// Topics that the response does not name, such as `the group's topics`.
    Topics(&'static str),
    Group(&'a str),
    TransactionalId(&'a str),
    Cluster,
}

impl Resource<'_> {
    fn error_code(self) -> ErrorCode {
        match self {
            Self::Topic(_) | Self::NewTopic(_) | Self::Topics(_) => {
                ErrorCode::TopicAuthorizationFailed
            }
            Self::Group(_) => ErrorCode::GroupAuthorizationFailed,
            Self::TransactionalId(_) => ErrorCode::TransactionalIdAuthorizationFailed,
            Self::Cluster => ErrorCode::ClusterAuthorizationFailed,
        }
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Topic(name) => write!(f, "topic {name}"),
            Self::NewTopic(name) => write!(f, "topic {name}, and Create if it does not exist"),
            Self::Topics(description) => f.write_str(description),
            Self::Group(id) => write!(f, "group {id}"),
            Self::TransactionalId(id) => write!(f, "transactional id {id}"),
            Self::Cluster => f.write_str("the cluster"),
        }
    }
}

pub(crate) const GROUP_TOPICS: Resource<'static> = Resource::Topics("the group's topics");

/// States the permissions of a request on the result of [`BrokerError::check`].
pub(crate) trait Requires {
    /// Adds the permission to the error if a resource of this type was denied.
    fn requires(self, operation: Operation, resource: Resource<'_>) -> Self;
}

impl Requires for Result<(), BrokerError> {
    fn requires(self, operation: Operation, resource: Resource<'_>) -> Self {
        self.map_err(|mut error| {
            // The message stays the broker's, which the Kafka tools print as Kafka's do.
            if error.code == resource.error_code() {
                error.what += &format!(" (requires {} on {resource})", operation.title());
            }
            error
        })
    }
}

/// How to grant the permission that an authorization error names.
pub(crate) fn grant_hint(code: ErrorCode) -> Option<&'static str> {
    Some(match code {
        ErrorCode::TopicAuthorizationFailed => {
            "An administrator grants it with `ottla acl grant USER OPERATION --topic NAME`. Consumers need Read and \
             producers Write; both include Describe. Creating a topic automatically needs Create. `ottla acl explain` \
             shows which rule denies a request."
        }
        ErrorCode::GroupAuthorizationFailed => {
            "An administrator grants it with `ottla acl grant USER OPERATION --group NAME`. Members need Read, which \
             includes Describe. `ottla acl explain` shows which rule denies a request."
        }
        ErrorCode::TransactionalIdAuthorizationFailed => {
            "An administrator grants it with `ottla acl grant USER OPERATION --transactional-id ID`. Producers need \
             Write, which includes Describe. `ottla acl explain` shows which rule denies a request."
        }
        ErrorCode::ClusterAuthorizationFailed => {
            "An administrator grants it with `ottla acl grant USER OPERATION --cluster`. `ottla acl explain` shows \
             which rule denies a request."
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_denied_resource_is_named() {
        for (code, expected) in [
            (ErrorCode::GroupAuthorizationFailed, "offsets (requires Delete on group g)"),
            (ErrorCode::TopicAuthorizationFailed, "offsets (requires Read on topic t)"),
            (ErrorCode::GroupIdNotFound, "offsets"),
        ] {
            let error = BrokerError::check(code.code(), Some("No."), || "offsets".to_owned())
                .requires(Operation::Delete, Resource::Group("g"))
                .requires(Operation::Read, Resource::Topic("t"))
                .unwrap_err();

            assert_eq!((error.what.as_str(), error.message.as_deref()), (expected, Some("No.")));
        }
    }
}
