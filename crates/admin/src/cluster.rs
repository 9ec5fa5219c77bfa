//! The nodes of a cluster, restarting them without downtime, and upgrading their features.

pub(crate) mod nodes;
pub(crate) mod restart;
mod roll;
pub(crate) mod safety;
mod upgrade;

pub use self::roll::{RestartRow, RollingRestart};
pub use self::upgrade::{LevelChange, NodeStatus, UpgradeStatus, format_level};

fn comma_separated<T: ToString>(items: &[T]) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}
