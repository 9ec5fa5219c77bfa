//! Checks whether a node would start with a config file. Sends no request.

use std::path::Path;

use ottla_config::Loaded;
use serde::Serialize;

use super::directories::find_unwritable;
use crate::Failure;
use crate::settings::{StartupCheck, read_config_sources, validate_config};
use crate::tier::Store;

/// The result of [`check_config`].
#[derive(Debug, Serialize)]
pub struct ConfigReport {
    /// The file's path, as it was given.
    pub file: String,
    /// Why a node would not start. Empty if the config is valid.
    pub problems: Vec<String>,
    /// Remarks that do not make the config invalid.
    pub notices: Vec<String>,
}

/// Validates a node's config and its formatted log directories. With `strict`, unknown keys are problems.
///
/// # Errors
/// Fails if the file cannot be read or an override is not of the form `key=value`.
pub fn check_config(
    file: &Path,
    overrides: &[String],
    strict: bool,
    check_startup: StartupCheck,
) -> Result<ConfigReport, Failure> {
    let input = read_config_sources(Some(file), overrides, strict)?;
    let file = file.display().to_string();

    let loaded = match validate_config(&input) {
        Ok(loaded) => loaded,
        Err(rejected) => {
            let problems = to_strings(&rejected.problems);
            return Ok(ConfigReport { file, problems, notices: to_strings(&rejected.notices) });
        }
    };

    let mut report =
        ConfigReport { file, problems: Vec::new(), notices: to_strings(&loaded.notices) };
    match check_store_and_startup(&loaded, check_startup) {
        Ok(notices) => report.notices.extend(notices),
        Err(Failure { message, hint: Some(hint), .. }) => {
            report.problems.push(format!("{message}. {hint}"));
        }
        Err(failure) => report.problems.push(failure.message),
    }
    Ok(report)
}

/// Returns notices, or the failure that a start would report.
fn check_store_and_startup(
    loaded: &Loaded,
    check_startup: StartupCheck,
) -> Result<Vec<String>, Failure> {
    let _store = Store::open(&loaded.settings.texts())?;

    let mut notices = check_startup(loaded)?;
    notices.extend(describe_directories(&loaded.config.dirs.log_dirs));
    Ok(notices)
}

/// These are no problems of the config, which may be checked before formatting, or by another user.
fn describe_directories(log_dirs: &[String]) -> Vec<String> {
    let unwritable = log_dirs.iter().filter_map(|dir| find_unwritable(Path::new(dir)));
    let mut notes = Vec::from_iter(unwritable.map(|path| {
        format!("this user cannot write to {}, so a node of this user would fail", path.display())
    }));

    let is_unformatted =
        |dir: &String| Path::new(dir).join("meta.properties").try_exists().is_ok_and(|it| !it);
    if log_dirs.iter().all(is_unformatted) {
        notes.push("no log directory is formatted yet; see `ottla storage format`".to_owned());
    }
    notes
}

fn to_strings(items: &[impl ToString]) -> Vec<String> {
    items.iter().map(ToString::to_string).collect()
}
