//! The object store of a run with tiered topics: a directory whose key prefix is a symbolic link, so that an outage
//! starts and ends atomically.

use std::path::{Path, PathBuf};

use anyhow::Result;

const PREFIX: &str = "cluster";

#[derive(Debug)]
pub(super) struct Store {
    dir: PathBuf,
}

impl Store {
    pub(super) fn create(parent: &Path) -> Result<Self> {
        let store = Self { dir: parent.join("store") };
        std::fs::create_dir_all(store.dir.join("objects"))?;
        std::fs::write(store.dir.join("not-a-directory"), "")?;
        store.set_available(true)?;
        Ok(store)
    }

    pub(super) fn set_available(&self, is_available: bool) -> Result<()> {
        let link = self.dir.join("new-link");
        std::os::unix::fs::symlink(
            if is_available { "objects" } else { "not-a-directory" },
            &link,
        )?;
        Ok(std::fs::rename(link, self.dir.join(PREFIX))?)
    }

    /// The lines for a node's `server.properties`.
    pub(super) fn properties(&self) -> String {
        format!(
            "remote.log.storage.system.enable=true
rsm.config.storage.backend.class=io.aiven.kafka.tieredstorage.storage.filesystem.FileSystemStorage
rsm.config.storage.root={}
rsm.config.key.prefix={PREFIX}/
rlmm.config.remote.log.metadata.topic.num.partitions=2
remote.log.manager.task.interval.ms=500
remote.log.manager.task.retry.backoff.max.ms=1000
ottla.tier.backup.interval.ms=1000
",
            self.dir.display()
        )
    }
}
