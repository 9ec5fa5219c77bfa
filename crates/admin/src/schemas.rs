//! Manages a Confluent-compatible schema registry through its REST API, and the ownership of its topic.

mod compare;
mod definition;
mod deletion;
mod diff;
mod file;
mod import;
mod layout;
mod line_diff;
mod ownership;
mod registration;
mod requests;
mod scope;
mod snapshot;
mod spelling;
mod subjects;

pub use self::compare::{Comparison, Difference, DifferenceKind, compare_registries};
pub use self::definition::{Definition, Reference, SchemaVersion};
pub use self::deletion::Deletion;
pub use self::diff::{SchemaDiff, diff_file, diff_versions};
pub use self::file::{detect_schema_type, read_schema_text};
pub use self::import::{Import, ImportReport};
pub use self::line_diff::{DiffLine, Hunk, LineChange};
pub use self::ownership::{
    RegistryStatus, SCHEMAS_TOPIC, check_cluster, check_takeover, fetch_status, set_managed,
};
pub use self::registration::{
    CompatibilityReport, ImportTarget, Registration, check_compatibility, register,
};
pub use self::scope::{
    ConfigReport, ModeReport, Scope, describe_config, describe_mode, set_compatibility, set_mode,
};
pub use self::subjects::{
    SchemaReport, SubjectRow, VersionRow, describe_guid, describe_id, describe_version,
    list_subjects, list_versions, summarize_subjects,
};
