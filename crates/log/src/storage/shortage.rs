//! Errors that indicate an exhausted resource rather than a failed disk.

use std::error::Error;
use std::{fmt, io};

/// A resource that has run out. The call that reported it may succeed later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Shortage {
    /// Blocks, inodes or a disk quota (`ENOSPC`, `EDQUOT`).
    Space,
    /// File descriptors of the process or the system (`EMFILE`, `ENFILE`).
    Descriptors,
    /// Kernel memory (`ENOMEM`).
    Memory,
}

// `io::ErrorKind` has no variants for these error numbers. They are the same on Linux, macOS and the BSDs.
const ENFILE: i32 = 23;
const EMFILE: i32 = 24;

impl Shortage {
    /// The shortage that caused an error, based on the first [`io::Error`] in its source chain.
    pub fn of(error: &(dyn Error + 'static)) -> Option<Self> {
        let mut causes = std::iter::successors(Some(error), |error| (*error).source());
        let error = causes.find_map(|cause| cause.downcast_ref::<io::Error>())?;
        match (error.kind(), error.raw_os_error()) {
            (io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded, _) => Some(Self::Space),
            (io::ErrorKind::OutOfMemory, _) => Some(Self::Memory),
            (_, Some(ENFILE | EMFILE)) => Some(Self::Descriptors),
            _ => None,
        }
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Space => "disk space",
            Self::Descriptors => "file descriptors",
            Self::Memory => "memory",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LogError;

    #[test]
    fn classifies_by_the_first_io_error() {
        let classify = |code| Shortage::of(&LogError::Disk(io::Error::from_raw_os_error(code)));
        assert_eq!(classify(28), Some(Shortage::Space));
        assert_eq!([classify(ENFILE), classify(EMFILE)], [Some(Shortage::Descriptors); 2]);
        assert_eq!(classify(5), None);
        let quota = io::Error::from(io::ErrorKind::QuotaExceeded);
        assert_eq!(Shortage::of(&quota), Some(Shortage::Space));
        assert_eq!(Shortage::of(&io::Error::other(quota)), None, "wrapping hides a shortage");
    }
}
