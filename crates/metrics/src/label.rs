//! Label sets of Kafka's metrics: one type per set, with the label names in object name order.
//!
//! A set is generic over its value type: `&str` for a [`Registry`](crate::Registry), `Arc<str>` for a
//! [`Row`](crate::Row), `&dyn Display` for a [`LabelTable`](crate::LabelTable).

/// Declares a struct for each label set, with one field per label value. [`NAMES`](crate::label::Topic::NAMES) lists
/// the label names for a definition; [`pairs`](crate::label::Topic::pairs) returns the names and values for a series.
///
/// ```
/// ottla_metrics::labels! {
///     /// Identifies a mail queue.
///     pub struct Queue { region: "region", queue: "queue-name" }
/// }
/// assert_eq!(Queue::NAMES, ["region", "queue-name"]);
/// let mails = Queue { queue: "mails", region: "north" };
/// assert_eq!(mails.pairs(), [("region", "north"), ("queue-name", "mails")]);
/// ```
#[macro_export]
macro_rules! labels {
    ($($(#[$doc:meta])* $visible:vis struct $set:ident { $($field:ident: $name:literal),+ $(,)? })+) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug)]
        $visible struct $set<V> {
            $(#[doc = concat!("The label `", $name, "`.")] $visible $field: V,)+
        }

        impl $set<()> {
            /// The label names, in order.
            $visible const NAMES: &'static [&'static str] = &[$($name),+];
        }

        impl<V> $set<V> {
            /// The label names and values, in order.
            $visible fn pairs(self) -> [(&'static str, V); $set::NAMES.len()] {
                [$(($name, self.$field)),+]
            }
        }
    )+};
}

labels! {
    /// A broker ID.
    pub struct Broker { broker: "broker" }
    /// The acknowledgement type of a share consumer.
    pub struct AckType { kind: "ackType" }
    /// A share group.
    pub struct ShareGroup { group: "group" }
    /// A share-partition.
    pub struct SharePartition { group: "group", topic: "topic", partition: "partition" }
    /// This broker's ID and advertised address.
    pub struct BrokerAddress { address: "address", id: "id" }
    /// A client's software name and version, and the listener and network thread of its connection.
    pub struct ClientSoftware {
        name: "clientSoftwareName",
        version: "clientSoftwareVersion",
        listener: "listener",
        processor: "networkProcessor",
    }
    /// The commit ID of the build.
    pub struct Commit { commit: "commit" }
    /// A coordinator: group, share or transaction.
    pub struct Coordinator { kind: "coordinator" }
    /// The type of a delayed operation.
    pub struct DelayedOperation { operation: "delayedOperation" }
    /// A log directory.
    pub struct Directory { path: "logDirectory" }
    /// A finalized feature.
    pub struct Feature { feature: "featureName" }
    /// A feature that this node supports.
    pub struct KnownFeature { feature: "feature-name" }
    /// A fetcher that replicates from a leader, or that moves replicas between log directories.
    pub struct Fetcher { client: "clientId" }
    /// A replica fetcher and the leader it fetches from.
    pub struct FetcherLeader { client: "clientId", host: "brokerHost", port: "brokerPort" }
    /// A replica fetcher and one of its partitions.
    pub struct FetcherPartition { client: "clientId", topic: "topic", partition: "partition" }
    /// The source of a fetch: consumer or follower.
    pub struct FetcherType { kind: "fetcherType" }
    /// A group.
    pub struct Group { group: "consumergroup" }
    /// A group and a partition.
    pub struct GroupPartition { group: "consumergroup", topic: "topic", partition: "partition" }
    /// A group and a topic.
    pub struct GroupTopic { group: "consumergroup", topic: "topic" }
    /// A listener and a network thread.
    pub struct Listener { listener: "listener", processor: "networkProcessor" }
    /// A listener.
    pub struct ListenerName { listener: "listener" }
    /// A mirror.
    pub struct Mirror { mirror: "mirror" }
    /// A mirror and one of its partitions.
    pub struct MirrorPartition { mirror: "mirror", topic: "topic", partition: "partition" }
    /// A mirror and a state of its partitions.
    pub struct MirrorState { mirror: "mirror", state: "state" }
    /// A partition.
    pub struct Partition { topic: "topic", partition: "partition" }
    /// A request to the schema registry.
    pub struct RegistryRequest { operation: "operation", status: "status" }
    /// A network thread.
    pub struct Processor { processor: "networkProcessor" }
    /// A group protocol.
    pub struct Protocol { protocol: "protocol" }
    /// A quota entity: user and client ID.
    pub struct Quota { user: "user", client: "client-id" }
    /// A quota entity and the resource that the quota limits.
    pub struct QuotaLimit { resource: "resource", user: "user", client: "clientId" }
    /// A request type.
    pub struct Request { request: "request" }
    /// A request type and an error code.
    pub struct RequestError { request: "request", error: "error" }
    /// A request type and an API version.
    pub struct RequestVersion { request: "request", version: "version" }
    /// A state, such as that of a group or a coordinator partition.
    pub struct State { state: "state" }
    /// A kind of request to an object store, and its result.
    pub struct StoreRequest { operation: "operation", result: "result" }
    /// A topic.
    pub struct Topic { topic: "topic" }
}
