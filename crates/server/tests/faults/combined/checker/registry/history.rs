//! The requests that clients have sent to the schema registry, and their responses.

use std::collections::BTreeSet;

use ottla_types::NodeId;

/// A logical time, which orders the starts and ends of all calls.
pub(super) type Tick = u64;

#[derive(Clone, Debug, Default)]
pub(crate) struct RegistryHistory {
    /// In the order of their starts.
    pub(super) calls: Vec<Call>,
    clock: Tick,
    schemas: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) broker: NodeId,
    pub(super) request: Request,
    pub(super) response: Response,
    pub(super) start: Tick,
    /// The maximum if there was no response. A write that is in doubt ends with its response: it may still take
    /// effect, but only before any other write.
    pub(super) end: Tick,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// Has the subject.
    Register(&'static str, Schema),
    Delete(Deletion),
    /// Has the context and the id.
    ReadId(&'static str, u64),
    /// Has the subject and the version.
    ReadVersion(&'static str, u64),
    /// Lists all versions, on a broker that reports a current state.
    List,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Deletion {
    pub(crate) subject: &'static str,
    /// `None` deletes all versions.
    pub(crate) number: Option<u64>,
    pub(crate) is_permanent: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    Version(Version),
    Schema(Schema),
    Listing(Listing),
    Deleted,
    NotFound,
    /// Another error after which nothing has changed, with its message.
    Rejected(String),
    /// An error after which a write may take effect.
    InDoubt(String),
    Missing,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Listing {
    pub(crate) live: BTreeSet<Version>,
    pub(crate) deleted: BTreeSet<Version>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    pub(crate) subject: &'static str,
    pub(crate) number: u64,
    pub(crate) id: u64,
    pub(crate) schema: Schema,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Schema {
    pub(crate) kind: SchemaKind,
    pub(crate) serial: u64,
}

/// Two schemas are compatible only if they are of the same kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SchemaKind {
    Long,
    Text,
    /// Only an import accepts it.
    Unparsable,
}

impl RegistryHistory {
    pub(crate) fn new_schema(&mut self, kind: SchemaKind) -> Schema {
        self.schemas += 1;
        Schema { kind, serial: self.schemas }
    }

    /// Adds a request before it is sent, and returns the argument for [`Self::finish`].
    pub(crate) fn start(&mut self, broker: NodeId, request: Request) -> usize {
        self.clock += 1;

        let start = self.clock;
        self.calls.push(Call {
            broker,
            request,
            response: Response::Missing,
            start,
            end: Tick::MAX,
        });
        self.calls.len() - 1
    }

    pub(crate) fn finish(&mut self, index: usize, response: Response) {
        self.clock += 1;

        if response != Response::Missing {
            self.calls[index].response = response;
            self.calls[index].end = self.clock;
        }
    }

    /// The results of the acknowledged registrations, from the newest.
    pub(crate) fn registered(&self) -> impl Iterator<Item = Version> {
        self.calls.iter().rev().filter_map(|call| match (call.request, &call.response) {
            (Request::Register(..), Response::Version(version)) => Some(*version),
            _ => None,
        })
    }

    pub(crate) fn last_acknowledged_deletion(&self) -> Option<Deletion> {
        self.calls.iter().rfind(|call| call.response == Response::Deleted)?.deletion()
    }
}

impl Call {
    pub(super) fn may_have_written(&self) -> bool {
        !matches!(self.response, Response::NotFound | Response::Rejected(_))
    }

    pub(super) fn deletion(&self) -> Option<Deletion> {
        match self.request {
            Request::Delete(deletion) => Some(deletion),
            _ => None,
        }
    }
}

impl Response {
    pub(super) fn versions(&self) -> Vec<&Version> {
        match self {
            Self::Version(version) => vec![version],
            Self::Listing(listing) => listing.live.iter().chain(&listing.deleted).collect(),
            _ => Vec::new(),
        }
    }
}

/// The prefix of a subject in a context, such as `:.team:`; empty in the default context.
pub(crate) fn context_of(subject: &str) -> &str {
    subject.rfind(':').map_or("", |end| &subject[..=end])
}
