//! The server's settings, and the compatibility levels.

use std::fmt;

/// What the server's operator decides. Start from [`Settings::default`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Settings {
    /// The level of subjects for which no config sets one.
    pub compatibility: Level,
    /// Whether a compatible but harmful change is rejected like an incompatible one.
    pub rejects_warnings: bool,
    /// The limit on [`Stats::text_bytes`](crate::Stats::text_bytes), above which new schemas are rejected.
    pub text_bytes_max: usize,
    /// The Kafka cluster's id, for `GET /v1/metadata/id`.
    pub cluster_id: String,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            compatibility: Level::default(),
            rejects_warnings: false,
            text_bytes_max: 256 << 20,
            cluster_id: String::new(),
        }
    }
}

/// Which earlier versions a new schema is compared with, and in which roles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Level {
    /// Nothing is compared.
    None,
    /// The new schema reads data of the latest version.
    #[default]
    Backward,
    /// The new schema reads data of all versions.
    BackwardTransitive,
    /// The latest version reads data of the new schema.
    Forward,
    /// All versions read data of the new schema.
    ForwardTransitive,
    /// Both backward and forward.
    Full,
    /// Both backward and forward, for all versions.
    FullTransitive,
}

impl Level {
    /// All levels.
    pub const ALL: &[Self] = &[
        Self::None,
        Self::Backward,
        Self::BackwardTransitive,
        Self::Forward,
        Self::ForwardTransitive,
        Self::Full,
        Self::FullTransitive,
    ];

    /// The level with this [name](Self::name), in any case.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|it| it.name().eq_ignore_ascii_case(name))
    }

    /// The name in the API, such as `FULL_TRANSITIVE`.
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "NONE",
            Self::Backward => "BACKWARD",
            Self::BackwardTransitive => "BACKWARD_TRANSITIVE",
            Self::Forward => "FORWARD",
            Self::ForwardTransitive => "FORWARD_TRANSITIVE",
            Self::Full => "FULL",
            Self::FullTransitive => "FULL_TRANSITIVE",
        }
    }

    pub(crate) fn is_backward(self) -> bool {
        !matches!(self, Self::None | Self::Forward | Self::ForwardTransitive)
    }

    pub(crate) fn is_forward(self) -> bool {
        !matches!(self, Self::None | Self::Backward | Self::BackwardTransitive)
    }

    pub(crate) fn is_transitive(self) -> bool {
        matches!(self, Self::BackwardTransitive | Self::ForwardTransitive | Self::FullTransitive)
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
