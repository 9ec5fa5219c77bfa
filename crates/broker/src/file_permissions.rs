//! Prevents other users from reading metadata files created by Kafka or by an earlier release.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use ottla_log::storage::if_exists;
use ottla_partitions::METADATA_TOPIC;

use crate::storage::BOOTSTRAP_FILE;

/// Removes the "other" permission bits from the files in a metadata directory that may contain secrets.
pub(crate) fn restrict_metadata_files(root: &Path) {
    let log = if_exists(fs::read_dir(root.join(format!("{METADATA_TOPIC}-0"))));
    let restricted = log.and_then(|entries| {
        let extra_files =
            [BOOTSTRAP_FILE, ottla_metadata_service::quorum::WAL_FILE].map(|it| Ok(root.join(it)));
        let log = entries.into_iter().flatten().map(|entry| Ok(entry?.path()));
        log.chain(extra_files).try_for_each(|path: io::Result<_>| {
            if_exists(remove_other_permissions(&path?)).map(drop)
        })
    });
    if let Err(error) = restricted {
        tracing::warn!(dir = %root.display(), %error, "other users may be able to read the credentials in the metadata log; run chmod -R o-rwx on the directory");
    }
}

fn remove_other_permissions(path: &Path) -> io::Result<()> {
    match fs::metadata(path)?.permissions().mode() {
        mode if mode & 0o007 == 0 => Ok(()),
        mode => fs::set_permissions(path, Permissions::from_mode(mode & !0o007)),
    }
}
