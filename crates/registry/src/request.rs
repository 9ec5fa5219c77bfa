//! A parsed request of the REST API.

mod body;
mod query;
mod route;

use serde_json::{Map, Value};

pub(crate) use self::body::Submission;
pub(crate) use self::query::Query;
use crate::config::Mode;
use crate::error::{ApiError, code, fail};
use crate::execute::is_quick_to_read;
use crate::limits::BODY_BYTES_MAX;
use crate::{Guid, SchemaKey, State};

/// A request that can be [executed](crate::execute) any number of times.
#[derive(Debug)]
pub struct Request {
    pub(crate) action: Action,
    pub(crate) query: Query,
}

/// Which state a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RequestKind {
    /// Any state, even an empty one.
    Static,
    /// A stale state will do if the outcome is a success and not [provisional](crate::Outcome::is_provisional).
    ById,
    /// A current state.
    Read,
    /// A current state. The outcome may have records.
    Write,
}

#[derive(Debug)]
pub(crate) enum Action {
    Root,
    SchemaTypes,
    ClusterId,
    ServerVersion,
    Associations,
    ListSubjects,
    ListSchemas,
    ListContexts,
    DeleteContext(String),
    Schema(SchemaKey, SchemaView),
    GuidIds(Guid),
    Subject(String, SubjectAction),
    /// On the config or mode of a subject or context.
    Setting(String, SettingAction),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SchemaView {
    Object,
    Text,
    Subjects,
    Versions,
}

/// Version numbers may be [`LATEST`](crate::schema::LATEST).
#[derive(Debug)]
pub(crate) enum SubjectAction {
    ListVersions,
    GetVersion(i32),
    GetText(i32),
    ListReferrers(i32),
    FindByMetadata,
    Lookup(Submission),
    Register(Submission),
    /// Against one version, or those that the level selects.
    Check(Option<i32>, Submission),
    Delete,
    DeleteVersion(i32),
}

#[derive(Debug)]
pub(crate) enum SettingAction {
    GetConfig,
    UpdateConfig(Map<String, Value>),
    DeleteConfig,
    GetMode,
    /// `None` removes the mode.
    UpdateMode(Option<Mode>),
    DeleteMode,
}

impl Request {
    /// All values of [`Request::name`].
    pub const NAMES: &[&str] = &[
        "server_info",
        "list_associations",
        "list_subjects",
        "list_schemas",
        "list_contexts",
        "delete_context",
        "get_schema",
        "list_schema_uses",
        "list_versions",
        "get_version",
        "list_referrers",
        "lookup",
        "register",
        "check_compatibility",
        "delete_subject",
        "delete_version",
        "get_config",
        "update_config",
        "delete_config",
        "get_mode",
        "update_mode",
        "delete_mode",
    ];

    /// Parses a request, but no schema in it. `path` and `query` are still percent-encoded, and `query` has no `?`.
    /// The time is proportional to the size of the body.
    ///
    /// # Errors
    /// Fails if there is no such endpoint, or a parameter or the body is malformed.
    pub fn parse(method: &str, path: &str, query: &str, body: &[u8]) -> Result<Self, ApiError> {
        if body.len() > BODY_BYTES_MAX {
            let message =
                format!("the body has {} bytes; the limit is {BODY_BYTES_MAX}", body.len());
            return fail(code::TOO_LARGE, message);
        }

        route::parse(method, path, query, body)
    }

    /// Which state the request needs.
    pub fn kind(&self) -> RequestKind {
        match &self.action {
            Action::Root
            | Action::SchemaTypes
            | Action::ClusterId
            | Action::ServerVersion
            | Action::Associations => RequestKind::Static,
            Action::Schema(_, SchemaView::Object | SchemaView::Text)
                if !self.query.fetch_max_id =>
            {
                RequestKind::ById
            }
            Action::DeleteContext(_) => RequestKind::Write,
            Action::Subject(
                _,
                SubjectAction::Register(_)
                | SubjectAction::Delete
                | SubjectAction::DeleteVersion(_),
            ) => RequestKind::Write,
            Action::Setting(_, action) if action.is_write() => RequestKind::Write,
            _ => RequestKind::Read,
        }
    }

    /// The name for metrics and logs, such as `register`.
    pub fn name(&self) -> &'static str {
        match &self.action {
            Action::Root | Action::SchemaTypes | Action::ClusterId | Action::ServerVersion => {
                "server_info"
            }
            Action::Associations => "list_associations",
            Action::ListSubjects => "list_subjects",
            Action::ListSchemas => "list_schemas",
            Action::ListContexts => "list_contexts",
            Action::DeleteContext(_) => "delete_context",
            Action::Schema(_, SchemaView::Object | SchemaView::Text) => "get_schema",
            Action::Schema(..) | Action::GuidIds(_) => "list_schema_uses",
            Action::Subject(_, action) => action.name(),
            Action::Setting(_, action) => action.name(),
        }
    }

    /// Whether executing the request can parse a schema, which can take seconds and needs a
    /// [large stack](ottla_serdes::limits::STACK_BYTES_MIN).
    pub fn may_parse_schemas(&self) -> bool {
        let has_schema = matches!(
            self.action,
            Action::Subject(
                _,
                SubjectAction::Lookup(_) | SubjectAction::Register(_) | SubjectAction::Check(..)
            )
        );

        has_schema || !self.query.format.is_empty()
    }

    /// Whether executing the request on `state` is so little work that a thread which serves connections can do it.
    /// Otherwise even a read by id may ask [`Access`](crate::Access) about every subject.
    pub fn is_quick(&self, state: &State) -> bool {
        if self.may_parse_schemas() {
            return false;
        }

        match (self.kind(), &self.action) {
            (RequestKind::ById, Action::Schema(key, _)) => {
                is_quick_to_read(state, *key, &self.query)
            }
            (kind, _) => kind == RequestKind::Static,
        }
    }
}

impl SubjectAction {
    fn name(&self) -> &'static str {
        match self {
            Self::ListVersions => "list_versions",
            Self::GetVersion(_) | Self::GetText(_) | Self::FindByMetadata => "get_version",
            Self::ListReferrers(_) => "list_referrers",
            Self::Lookup(_) => "lookup",
            Self::Register(_) => "register",
            Self::Check(..) => "check_compatibility",
            Self::Delete => "delete_subject",
            Self::DeleteVersion(_) => "delete_version",
        }
    }
}

impl SettingAction {
    pub(crate) fn is_write(&self) -> bool {
        !matches!(self, Self::GetConfig | Self::GetMode)
    }

    fn name(&self) -> &'static str {
        match self {
            Self::GetConfig => "get_config",
            Self::UpdateConfig(_) => "update_config",
            Self::DeleteConfig => "delete_config",
            Self::GetMode => "get_mode",
            Self::UpdateMode(_) => "update_mode",
            Self::DeleteMode => "delete_mode",
        }
    }
}
