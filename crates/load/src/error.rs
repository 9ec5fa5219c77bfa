//! Why a load cannot run.

use ottla_client::ClientError;

/// Why a load has no results.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoadError {
    /// A file or an option is wrong; nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// Topics or clients could not be prepared.
    #[error("setup: {0}")]
    Setup(#[from] ClientError),
    /// They were not ready in time.
    #[error("topics and clients were not ready after {0}; `setupTimeout` waits longer")]
    SetupTimeout(String),
    /// The caller has ended the load before it began.
    #[error("interrupted during the setup")]
    Interrupted,
}

/// The text for a word that is not among the known ones.
pub(crate) fn unknown<'a>(
    what: &str,
    word: &str,
    known: impl IntoIterator<Item = &'a str>,
) -> String {
    let known: Vec<&str> = known.into_iter().collect();
    let plain = |text: &str| text.replace(['_', '-'], "").to_lowercase();
    let alike = known.iter().copied().find(|name| plain(name) == plain(word));
    match alike.or_else(|| ottla_config::nearest(word, known.iter().copied())) {
        Some(nearest) => format!("unknown {what} `{word}`; did you mean `{nearest}`?"),
        None => format!("unknown {what} `{word}`; here there are: {}", known.join(", ")),
    }
}
