//! Errors that prevent a load test from running.

use ottla_client::ClientError;

/// An error that prevented a load test from starting.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoadError {
    /// A file or an option is invalid; nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// Setting up the topics or clients failed.
    #[error("setup failed: {0}")]
    Setup(#[from] ClientError),
    /// The topics and clients were not ready within the setup timeout.
    #[error("topics and clients were not ready after {0}; increase `setupTimeout` to wait longer")]
    SetupTimeout(String),
    /// The caller interrupted the run during setup.
    #[error("interrupted during setup")]
    Interrupted,
}

/// Builds the error message for an unknown name, with the closest match or the list of valid names.
pub(crate) fn unknown_name_error<'a>(
    kind: &str,
    input: &str,
    known: impl IntoIterator<Item = &'a str>,
) -> String {
    let known: Vec<&str> = known.into_iter().collect();
    let normalize = |text: &str| text.replace(['_', '-'], "").to_lowercase();
    let equivalent = known.iter().copied().find(|name| normalize(name) == normalize(input));
    match equivalent.or_else(|| ottla_config::nearest(input, known.iter().copied())) {
        Some(nearest) => format!("unknown {kind} `{input}`; did you mean `{nearest}`?"),
        None => format!("unknown {kind} `{input}`; expected one of: {}", known.join(", ")),
    }
}
