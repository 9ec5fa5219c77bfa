//! The profile store: a properties file per profile, and a file that names the current profile.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use ottla_admin::suggest::with_suggestion;
use ottla_admin::{Exit, Failure};
use ottla_cli_support::read_properties;
use ottla_config::properties;

use super::Properties;

/// The directory that holds a user's profiles.
pub(crate) struct Profiles {
    dir: PathBuf,
}

impl Profiles {
    /// `ottla/profiles` in `XDG_CONFIG_HOME`, or in `~/.config`.
    pub(crate) fn locate() -> Result<Self, Failure> {
        let path = |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
        let base = path("XDG_CONFIG_HOME").or_else(|| Some(path("HOME")?.join(".config")));
        let base = base.ok_or_else(|| {
            Failure::usage("there is no directory for profiles")
                .with_hint("Set HOME or XDG_CONFIG_HOME.")
        })?;
        Ok(Self { dir: base.join("ottla/profiles") })
    }

    /// The names of all profiles, sorted.
    pub(crate) fn names(&self) -> Result<Vec<String>, Failure> {
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.and_then(Iterator::collect::<io::Result<Vec<_>>>),
        };
        let entries = entries.map_err(|error| file_failure(&self.dir, &error))?;
        let name = |entry: &fs::DirEntry| {
            Some(entry.file_name().to_str()?.strip_suffix(".properties")?.to_owned())
        };
        let mut names: Vec<String> = entries.iter().filter_map(name).collect();
        names.sort();
        Ok(names)
    }

    /// The file of a profile, whether or not it exists.
    pub(crate) fn path(&self, name: &str) -> Result<PathBuf, Failure> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if name.is_empty() || name.starts_with('.') || !name.bytes().all(is_allowed) {
            // The argument is not shown, because it may be a KEY=VALUE pair with a password.
            return Err(Failure::usage("invalid profile name").with_hint(
                "A profile name consists of letters, digits, '.', '_' and '-', and does not start with '.'.",
            ));
        }
        Ok(self.dir.join(format!("{name}.properties")))
    }

    /// Like [`Self::path`], but fails if the profile does not exist.
    pub(crate) fn existing_path(&self, name: &str) -> Result<PathBuf, Failure> {
        let path = self.path(name)?;
        if path.exists() {
            return Ok(path);
        }
        let failure = Failure::new(Exit::NotFound, format!("profile {name} does not exist"))
            .with_hint(
                "`ottla profile list` shows the profiles, and `ottla profile use` selects one.",
            );
        Err(with_suggestion(name, self.names()?.iter().map(String::as_str), failure))
    }

    pub(crate) fn read(&self, name: &str) -> Result<Properties, Failure> {
        let path = self.existing_path(name)?;
        let text = read_properties(&path).map_err(|error| file_failure(&path, &error))?;
        let entries = properties::parse(&text).map_err(|error| file_failure(&path, &error))?;
        Ok(entries.into_iter().map(|entry| (entry.key, entry.value)).collect())
    }

    pub(crate) fn write(&self, name: &str, configs: &Properties) -> Result<(), Failure> {
        let lines = configs.iter().map(|(key, value)| properties::format_entry(key, value) + "\n");
        self.replace_file(&self.path(name)?, &lines.collect::<String>())
    }

    pub(crate) fn delete(&self, name: &str) -> Result<(), Failure> {
        let path = self.existing_path(name)?;
        if self.current()?.as_deref() == Some(name) {
            self.set_current(None)?;
        }
        fs::remove_file(&path).map_err(|error| file_failure(&path, &error))
    }

    /// The profile that applies if a command selects no cluster.
    pub(crate) fn current(&self) -> Result<Option<String>, Failure> {
        let path = self.dir.join(CURRENT_FILE);
        // An inaccessible home directory, as under `sudo -u`, has no profiles.
        if !path.exists() {
            return Ok(None);
        }
        let text = read_properties(&path).map_err(|error| file_failure(&path, &error))?;
        Ok(Some(text.trim().to_owned()).filter(|name| !name.is_empty()))
    }

    pub(crate) fn set_current(&self, name: Option<&str>) -> Result<(), Failure> {
        self.replace_file(&self.dir.join(CURRENT_FILE), &format!("{}\n", name.unwrap_or_default()))
    }

    /// Replaces a file atomically. Only its owner can read it, because profiles contain passwords.
    fn replace_file(&self, path: &Path, text: &str) -> Result<(), Failure> {
        let temporary = path.with_added_extension(format!("{}.tmp", std::process::id()));
        let write = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            let mut file = OpenOptions::new()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(&temporary)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            fs::rename(&temporary, path)
        };
        write().map_err(|error| {
            // The file may not have been created; the first error is the one to report.
            let _ = fs::remove_file(&temporary);
            file_failure(path, &error)
        })
    }

    /// Locks the directory until the result is dropped, so that concurrent updates do not overwrite each other.
    pub(crate) fn lock(&self) -> Result<fs::File, Failure> {
        let lock = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            let dir = fs::File::open(&self.dir)?;
            dir.lock().map(|()| dir)
        };
        lock().map_err(|error| file_failure(&self.dir, &error))
    }
}

pub(crate) fn file_failure(path: &Path, error: &dyn std::error::Error) -> Failure {
    Failure::new(Exit::Failed, format!("{}: {error}", path.display()))
}

const CURRENT_FILE: &str = "current";
