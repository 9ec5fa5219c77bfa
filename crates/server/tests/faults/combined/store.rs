//! The object store of a run with tiered topics, and its faults.

mod s3;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use openssl::pkey::PKey;
use openssl::rsa::Rsa;

use super::plan::Plan;
use super::violation::ViolationKind;
pub(super) use s3::Objects;
use s3::S3Server;

pub(super) const PREFIX: &str = "cluster";

const COMMON_PROPERTIES: &str = "\
rlmm.config.remote.log.metadata.topic.num.partitions=2
remote.log.manager.task.interval.ms=500
ottla.tier.backup.interval.ms=1000
ottla.tier.upload.timeout.ms=8000
";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StoreState {
    Healthy,
    Down,
    /// Requests fail, hang or complete late at random, and responses are lost, cut off or corrupt.
    Unreliable,
    /// Writes of this topic's objects are denied.
    Rejecting(&'static str),
}

#[derive(Debug)]
pub(super) enum Store {
    /// Its key prefix is a symbolic link, so that an outage starts and ends atomically.
    Directory(PathBuf),
    S3(S3Server),
}

impl Store {
    pub(super) fn create(plan: &Plan, parent: &Path) -> Result<Self> {
        if plan.uses_s3() {
            return Ok(Self::S3(S3Server::start(plan.seed)?));
        }

        let root = parent.join("store");
        std::fs::create_dir_all(root.join("objects"))?;
        std::fs::write(root.join("not-a-directory"), "")?;

        let store = Self::Directory(root);
        store.set_state(StoreState::Healthy)?;
        Ok(store)
    }

    pub(super) fn set_state(&self, state: StoreState) -> Result<()> {
        match self {
            Self::S3(server) => server.bucket().state = state,
            Self::Directory(root) => {
                let target =
                    if state == StoreState::Healthy { "objects" } else { "not-a-directory" };
                let link = root.join("new-link");

                std::os::unix::fs::symlink(target, &link)?;
                std::fs::rename(link, root.join(PREFIX))?;
            }
        }
        Ok(())
    }

    pub(super) fn keys(&self) -> BTreeSet<String> {
        match self {
            Self::S3(server) => server.bucket().objects.keys().cloned().collect(),
            Self::Directory(root) => ottla_testkit::files_below(&root.join("objects"))
                .map(|path| path.display().to_string())
                .collect(),
        }
    }

    pub(super) fn allowed_orphans(&self) -> BTreeSet<String> {
        match self {
            Self::S3(server) => server.bucket().allowed_orphans.clone(),
            Self::Directory(_) => BTreeSet::new(),
        }
    }

    pub(super) fn check_no_overwrites(&self) -> Result<()> {
        if let Self::S3(server) = self
            && let Some(key) = &server.bucket().overwritten_segment
        {
            bail!(ViolationKind::ChangedRecord.with_detail(format!("{key} was overwritten")));
        }
        Ok(())
    }

    /// The lines for a node's `server.properties`.
    pub(super) fn properties(&self) -> String {
        match self {
            Self::Directory(root) => format!(
                "remote.log.storage.system.enable=true
rsm.config.storage.backend.class=io.aiven.kafka.tieredstorage.storage.filesystem.FileSystemStorage
rsm.config.storage.root={}
rsm.config.key.prefix={PREFIX}/
{COMMON_PROPERTIES}",
                root.display()
            ),
            Self::S3(server) => format!(
                "ottla.tier.url=s3://bucket/{PREFIX}
rsm.config.storage.s3.endpoint.url=http://{}
rsm.config.storage.aws.access.key.id=test
rsm.config.storage.aws.secret.access.key=test
rsm.config.storage.s3.api.call.attempt.timeout=1500
rsm.config.storage.s3.api.call.timeout=3000
{COMMON_PROPERTIES}",
                server.address
            ),
        }
    }
}

/// The lines that enable encryption. The first call creates the key pair in `directory`.
pub(super) fn encryption_properties(directory: &Path) -> Result<String> {
    let public = directory.join("tier.pub");
    let private = directory.join("tier.key");

    if !private.exists() {
        let key = PKey::from_rsa(Rsa::generate(2048)?)?;
        std::fs::write(&public, key.public_key_to_pem()?)?;
        std::fs::write(&private, key.private_key_to_pem_pkcs8()?)?;
    }

    Ok(format!(
        "rsm.config.encryption.enabled=true
rsm.config.encryption.key.pair.id=test
rsm.config.encryption.key.pairs=test
rsm.config.encryption.key.pairs.test.public.key.file={}
rsm.config.encryption.key.pairs.test.private.key.file={}
",
        public.display(),
        private.display()
    ))
}
