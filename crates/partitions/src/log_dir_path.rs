//! The path by which clients know a log directory.

use std::path::{Path, PathBuf};

/// Resolves `path` against the working directory, and removes redundant separators and `.` components. As in Kafka, it
/// keeps symlinks and `..`, so it needs no disk access.
pub fn absolute_log_dir(path: &str) -> PathBuf {
    // It fails for an empty path, or if the working directory has been deleted.
    let absolute = std::path::absolute(path);
    absolute.as_deref().unwrap_or_else(|_| Path::new(path)).components().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_a_directory_give_the_same_text() {
        let expected = std::env::current_dir().unwrap().join("disk").join("data");

        for path in ["disk/data", "./disk/data/", "disk//data/.", expected.to_str().unwrap()] {
            assert_eq!(absolute_log_dir(path).as_os_str(), expected.as_os_str(), "{path}");
        }
    }

    #[test]
    fn empty_path_is_not_the_working_directory() {
        assert_ne!(absolute_log_dir(""), absolute_log_dir("."));
    }
}
