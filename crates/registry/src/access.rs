//! The authorization decisions that requests need from the embedding server.

/// Decides what the caller of one request may do.
pub trait Access {
    /// Decides whether the request may proceed. The decision belongs in the audit log.
    fn require(&self, operation: Operation, resource: Resource<'_>) -> bool;

    /// Makes the same decision silently, to filter a list.
    fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool;
}

/// The Kafka ACL operations that the registry uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// Read, look up, or test compatibility.
    Describe,
    /// Register a schema.
    Write,
    /// Delete a subject or a version.
    Delete,
    /// Read a config or a mode.
    DescribeConfigs,
    /// Change a config or a mode, or register with `force=true`. On the cluster, also import schemas.
    AlterConfigs,
}

/// What an operation applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Resource<'a> {
    /// A subject, qualified as `:.context:name` unless it is in the default context.
    Subject(&'a str),
    /// The whole registry, or a context.
    Cluster,
}

/// Allows everything.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct AllowAll;

impl Access for AllowAll {
    fn require(&self, _: Operation, _: Resource<'_>) -> bool {
        true
    }

    fn allows(&self, _: Operation, _: Resource<'_>) -> bool {
        true
    }
}
