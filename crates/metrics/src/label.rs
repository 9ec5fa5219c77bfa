//! The labels of Kafka's metrics: a type for each set, with their names in the order of the object name.
//!
//! A set may hold any type of value: texts for [`Registry`](crate::Registry), `Arc<str>` for a [`Row`](crate::Row),
//! `&dyn Display` for a [`LabelTable`](crate::LabelTable).

/// Makes a type for each set of labels. Its fields are the values; [`NAMES`](crate::label::Topic::NAMES) has the names
/// for a definition, and [`pairs`](crate::label::Topic::pairs) both, for a series.
///
/// ```
/// ottla_metrics::labels! {
///     /// Of one queue.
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
            /// The names, in order.
            $visible const NAMES: &'static [&'static str] = &[$($name),+];
        }

        impl<V> $set<V> {
            /// Names and values, in order.
            $visible fn pairs(self) -> [(&'static str, V); $set::NAMES.len()] {
                [$(($name, self.$field)),+]
            }
        }
    )+};
}

labels! {
    /// Of a broker, by its id.
    pub struct Broker { broker: "broker" }
    /// Kind of an acknowledgement of a share group's member.
    pub struct AckType { kind: "ackType" }
    /// A share group.
    pub struct ShareGroup { group: "group" }
    /// A partition, as a share group reads it.
    pub struct SharePartition { group: "group", topic: "topic", partition: "partition" }
    /// Of this broker, and where clients reach it.
    pub struct BrokerAddress { address: "address", id: "id" }
    /// Of a client's software.
    pub struct ClientSoftware {
        name: "clientSoftwareName",
        version: "clientSoftwareVersion",
        listener: "listener",
        processor: "networkProcessor",
    }
    /// Of a build.
    pub struct Commit { commit: "commit" }
    /// Of requests that wait.
    pub struct DelayedOperation { operation: "delayedOperation" }
    /// Of a log directory.
    pub struct Directory { path: "logDirectory" }
    /// Of a feature, by the name of its finalized level.
    pub struct Feature { feature: "featureName" }
    /// Of a feature that this program knows.
    pub struct KnownFeature { feature: "feature-name" }
    /// Of a fetcher or a mover of replicas.
    pub struct Fetcher { client: "clientId" }
    /// Of a fetcher and its leader.
    pub struct FetcherLeader { client: "clientId", host: "brokerHost", port: "brokerPort" }
    /// Of a partition that a fetcher follows.
    pub struct FetcherPartition { client: "clientId", topic: "topic", partition: "partition" }
    /// Of consumers or followers.
    pub struct FetcherType { kind: "fetcherType" }
    /// Of a group.
    pub struct Group { group: "consumergroup" }
    /// Of a group's offset in a partition.
    pub struct GroupPartition { group: "consumergroup", topic: "topic", partition: "partition" }
    /// Of a group's offsets in a topic.
    pub struct GroupTopic { group: "consumergroup", topic: "topic" }
    /// Of a listener and its network thread.
    pub struct Listener { listener: "listener", processor: "networkProcessor" }
    /// Of a listener.
    pub struct ListenerName { listener: "listener" }
    /// Of a partition.
    pub struct Partition { topic: "topic", partition: "partition" }
    /// Of a network thread.
    pub struct Processor { processor: "networkProcessor" }
    /// Of a group protocol.
    pub struct Protocol { protocol: "protocol" }
    /// Of the clients that a quota is for.
    pub struct Quota { user: "user", client: "client-id" }
    /// Of a quota and what it limits.
    pub struct QuotaLimit { resource: "resource", user: "user", client: "clientId" }
    /// Of requests of one name.
    pub struct Request { request: "request" }
    /// Of requests of one name with the same error.
    pub struct RequestError { request: "request", error: "error" }
    /// Of requests of one name and version.
    pub struct RequestVersion { request: "request", version: "version" }
    /// Of what is in one state.
    pub struct State { state: "state" }
    /// Of a topic.
    pub struct Topic { topic: "topic" }
}
