//! Executes a request on a state: authorization first, then the endpoint.

mod authorization;
mod batch;
mod by_id;
mod compatibility;
mod delete;
mod draft;
mod lookup;
mod read;
mod register;
mod response;
mod settings;

use ottla_serdes::SchemaType;
use serde_json::{Value, json};

pub(crate) use self::by_id::is_quick_to_read;
use crate::config::Mode;
use crate::error::{ApiError, code, fail};
use crate::request::{Action, Query, SubjectAction};
use crate::{Access, Operation, Record, Request, Resource, SchemaCache, Settings, State, names};

/// The version of Confluent's API that is implemented.
const API_VERSION: &str = "8.3.0";

/// The result of a successful request.
///
/// If there are `records`, append them as one batch on condition that the log still ends where the state does, and
/// respond after they are committed. If the condition fails, execute the request again on a newer state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome {
    /// The body of the response, whose status is 200.
    pub body: String,
    /// Empty for a read, and for a write that changes nothing.
    pub records: Vec<Record>,
    /// Changes that are accepted but may be harmful. They are not in the body, where they would break clients.
    pub warnings: Vec<String>,
    /// What the records change, for the audit log.
    pub audit: Option<String>,
    /// Whether a [`ById`](crate::RequestKind::ById) request chose among contexts, so that a newer state might give
    /// another schema. If the state may be stale, execute the request again on a current one.
    pub is_provisional: bool,
}

/// Everything that one request can see.
struct Call<'a> {
    state: &'a State,
    cache: &'a SchemaCache,
    settings: &'a Settings,
    access: &'a dyn Access,
    query: &'a Query,
}

/// Executes `request` on `state`, which it does not change.
///
/// # Errors
/// Returns the error response.
pub fn execute(
    state: &State,
    cache: &SchemaCache,
    settings: &Settings,
    access: &dyn Access,
    request: &Request,
) -> Result<Outcome, ApiError> {
    let call = Call { state, cache, settings, access, query: &request.query };

    match &request.action {
        Action::Root => Ok(Outcome::json(&json!({}))),
        Action::Associations => Ok(Outcome::json(&json!([]))),
        Action::SchemaTypes => {
            Ok(Outcome::json(&SchemaType::ALL.iter().map(|it| it.name()).collect()))
        }
        Action::ClusterId => Ok(cluster_id(&settings.cluster_id)),
        Action::ServerVersion => {
            let build = concat!("ottla-", env!("CARGO_PKG_VERSION"));
            Ok(Outcome::json(&json!({"version": API_VERSION, "commitId": build})))
        }
        Action::ListSubjects => call.list_subjects(),
        Action::ListSchemas => call.list_schemas(),
        Action::ListContexts => call.list_contexts(),
        Action::DeleteContext(context) => call.delete_context(context),
        Action::Schema(key, view) => call.get_schema(*key, *view),
        Action::GuidIds(guid) => call.list_guid_ids(*guid),
        Action::Subject(subject, action) => call.execute_on_subject(subject, action),
        Action::Setting(scope, action) => call.execute_on_setting(scope, action),
    }
}

impl Call<'_> {
    fn execute_on_subject(&self, name: &str, action: &SubjectAction) -> Result<Outcome, ApiError> {
        let subject = match action {
            SubjectAction::Register(_) => self.authorize(Operation::Write, name)?,
            SubjectAction::Delete | SubjectAction::DeleteVersion(_) => {
                self.authorize(Operation::Delete, name)?
            }
            SubjectAction::GetVersion(number) | SubjectAction::GetText(number) => {
                self.search_contexts(self.authorize_version(name, *number)?)?
            }
            SubjectAction::Lookup(_) => {
                self.search_contexts(self.authorize(Operation::Describe, name)?)?
            }
            _ => self.authorize(Operation::Describe, name)?,
        };

        match action {
            SubjectAction::ListVersions => self.list_versions(&subject),
            SubjectAction::GetVersion(number) => self.get_version(&subject, *number),
            SubjectAction::GetText(number) => self.get_text(&subject, *number),
            SubjectAction::ListReferrers(number) => self.list_referrers(&subject, *number),
            SubjectAction::FindByMetadata => self.find_by_metadata(&subject),
            SubjectAction::Lookup(submission) => self.lookup(&subject, submission),
            SubjectAction::Register(submission) => self.register(&subject, submission),
            SubjectAction::Check(number, submission) => self.check(&subject, *number, submission),
            SubjectAction::Delete => self.delete_subject(&subject),
            SubjectAction::DeleteVersion(number) => self.delete_version(&subject, *number),
        }
    }

    /// Like Confluent, reads a subject from another context if the default context does not have it.
    fn search_contexts(&self, subject: String) -> Result<String, ApiError> {
        if !names::context_of(&subject).is_empty() || self.state.subject(&subject, true).is_some() {
            return Ok(subject);
        }

        let found =
            self.state.named_contexts().map(|context| format!("{context}{subject}")).find(|it| {
                self.state.subject(it, self.query.deleted).is_some() && self.can_describe(it)
            });
        let Some(found) = found else { return Ok(subject) };

        // The audit log must name the subject that is read.
        self.require(Operation::Describe, Resource::Subject(&found))?;
        Ok(found)
    }

    fn ensure_writable(&self, scope: &str) -> Result<(), ApiError> {
        let mode = self.state.effective_mode(scope);
        if matches!(mode, Mode::ReadWrite | Mode::Import) {
            return Ok(());
        }

        let message = format!("{} is in read-only mode ({})", names::describe(scope), mode.name());
        fail(code::NOT_PERMITTED, message)
    }
}

impl Outcome {
    fn text(body: String) -> Self {
        Self { body, ..Self::default() }
    }

    fn json(body: &Value) -> Self {
        Self::text(body.to_string())
    }
}

fn cluster_id(id: &str) -> Outcome {
    let clusters = json!({"kafka-cluster": id, "schema-registry-cluster": "schema-registry"});
    Outcome::json(&json!({"scope": {"path": [], "clusters": clusters}, "id": id}))
}
