//! Client libraries in other languages and other tools, fetched from their registries at locked versions and checksums.
//!
//! Each set has its own subdirectory of the peers directory. A copy of the lock file there marks the download as
//! complete and records its versions.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail};

use super::Unavailable;
use crate::process;
use crate::workspace::{self, Workspace};

const ATTEMPTS: u32 = 3;
const ATTEMPT_LIMIT: Duration = Duration::from_secs(600);

/// A set of packages that share a lock file, and how to fetch them.
struct Language {
    name: &'static str,
    /// The lock file's path in the repository.
    lock: &'static str,
    /// Fetches the packages into a directory. It is retried after a failure.
    fetch: fn(sources: &Path, folder: &Path) -> Result<()>,
}

/// Fetches confluent-kafka, kafka-python and aiokafka into a virtual environment.
pub(super) fn python(workspace: &Workspace) -> Result<(), Unavailable> {
    let fetch = |sources: &Path, folder: &Path| wheels(&sources.join("requirements.txt"), folder);
    let lock = "crates/conformance/clients/python/requirements.txt";
    Language { name: "python", lock, fetch }.prepare(workspace)
}

/// Fetches an old librdkafka into a separate virtual environment.
pub(super) fn python_old(workspace: &Workspace) -> Result<(), Unavailable> {
    let fetch = |sources: &Path, folder: &Path| wheels(&sources.join("old.txt"), folder);
    Language { name: "python-old", lock: "crates/conformance/clients/python/old.txt", fetch }
        .prepare(workspace)
}

fn wheels(lock: &Path, folder: &Path) -> Result<()> {
    fetched(Command::new("python3").args(["-m", "venv"]).arg(folder))?;
    let mut pip = Command::new(folder.join("bin/python"));
    pip.args(["-m", "pip", "install", "--disable-pip-version-check", "--quiet"]);
    fetched(pip.args(["--require-hashes", "--only-binary=:all:", "-r"]).arg(lock))
}

/// Fetches kafkajs and @platformatic/kafka, without running their install scripts.
pub(super) fn node(workspace: &Workspace) -> Result<(), Unavailable> {
    let lock = "crates/conformance/clients/node/package-lock.json";
    Language { name: "node", lock, fetch: npm_packages }.prepare(workspace)
}

/// Fetches oidc-provider, without running its install scripts.
pub(super) fn identity(workspace: &Workspace) -> Result<(), Unavailable> {
    let lock = "crates/conformance/clients/identity/package-lock.json";
    Language { name: "identity", lock, fetch: npm_packages }.prepare(workspace)
}

fn npm_packages(sources: &Path, folder: &Path) -> Result<()> {
    for file in ["package.json", "package-lock.json"] {
        std::fs::copy(sources.join(file), folder.join(file))?;
    }
    let mut npm = Command::new("npm");
    npm.args(["ci", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"]);
    fetched(npm.arg("--prefix").arg(folder))
}

/// Builds one program that contains franz-go, sarama and kafka-go.
pub(super) fn go(workspace: &Workspace) -> Result<(), Unavailable> {
    go_program(workspace, "go", "crates/conformance/clients/go/go.sum")
}

/// Fetches Helm, and builds a program that parses manifests with Kubernetes' own types.
pub(super) fn kubernetes(workspace: &Workspace) -> Result<(), Unavailable> {
    if !process::exists("micromamba") {
        return Err(Unavailable::Other(
            "not found in PATH: micromamba, which is needed to fetch Helm".to_owned(),
        ));
    }
    let fetch = |sources: &Path, folder: &Path| {
        let mut create = Command::new("micromamba");
        create
            .args(["create", "--yes", "--override-channels", "--channel=conda-forge", "--file"])
            .arg(sources.join("helm.txt"));
        fetched(create.arg("--prefix").arg(folder.join("conda")))
    };
    Language { name: "helm", lock: "crates/conformance/clients/kubernetes/helm.txt", fetch }
        .prepare(workspace)?;
    go_program(workspace, "kubernetes", "crates/conformance/clients/kubernetes/go.sum")
}

/// Builds the program in the directory of `lock`, using only the compiler from the machine's Go installation.
fn go_program(
    workspace: &Workspace,
    name: &'static str,
    lock: &'static str,
) -> Result<(), Unavailable> {
    fn command(sources: &Path, folder: &Path) -> Command {
        let mut command = Command::new("env");
        // An older compiler fetches the version that go.mod names. Without -modcacherw the module cache is read-only
        // and cannot be deleted.
        command.args(["GOTOOLCHAIN=auto", "GOFLAGS=-mod=readonly -modcacherw -buildvcs=false"]);
        command.args(["CGO_ENABLED=0", "GOWORK=off", "GOMODCACHE="]);
        // All programs share one build cache, so that Go's standard library is compiled once.
        for (name, path) in [
            ("GOPATH", folder.join("path")),
            ("GOCACHE", folder.with_file_name("go").join("cache")),
        ] {
            command.arg(format!("{name}={}", path.display()));
        }
        command.args(["go", "-C"]).arg(sources);
        command
    }
    let fetch =
        |sources: &Path, folder: &Path| fetched(command(sources, folder).args(["mod", "download"]));
    Language { name, lock, fetch }.prepare(workspace)?;
    let folder = workspace::peers_folder(workspace).join(name);
    let sources = workspace.root.join(lock).with_file_name("");
    // The driver's source is in this repository and may have changed since the last build.
    fetched(command(&sources, &folder).args(["build", "-o"]).arg(folder.join("driver")))
        .map_err(|error| Unavailable::Other(format!("go build: {error:#}")))
}

/// Fetches Debian's kcat.
pub(super) fn kcat(workspace: &Workspace) -> Result<(), Unavailable> {
    let lock = "crates/conformance/clients/kcat/packages.txt";
    Language { name: "kcat", lock, fetch: packages }.prepare(workspace)
}

/// Fetches Debian's Prometheus and promtool.
pub(super) fn prometheus(workspace: &Workspace) -> Result<(), Unavailable> {
    let lock = "crates/conformance/clients/prometheus/packages.txt";
    Language { name: "prometheus", lock, fetch: packages }.prepare(workspace)
}

/// Fetches Debian's MIT Kerberos KDC and library.
pub(super) fn kerberos(workspace: &Workspace) -> Result<(), Unavailable> {
    let lock = "crates/conformance/clients/kerberos/packages.txt";
    Language { name: "kerberos", lock, fetch: packages }.prepare(workspace)
}

/// Fetches `mkfs.xfs`, for the full-disk and power failure tests.
pub(super) fn xfs(workspace: &Workspace) -> Result<(), Unavailable> {
    let lock = "crates/conformance/clients/xfs/packages.txt";
    Language { name: "xfs", lock, fetch: packages }.prepare(workspace)
}

/// Fetches the tools that validate and run the container image, and the image's base packages.
pub(super) fn containers(workspace: &Workspace) -> Result<(), Unavailable> {
    let lock = "crates/conformance/clients/containers/packages.txt";
    Language { name: "containers", lock, fetch: packages }.prepare(workspace)?;
    image_base(workspace, if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" })
}

/// Fetches the container image's libraries and shells.
pub(super) fn image_base(workspace: &Workspace, processor: &str) -> Result<(), Unavailable> {
    let lock = "packaging/image/packages.txt";
    let base = match processor {
        "arm64" => Language {
            name: "image-arm64",
            lock,
            fetch: |from, to| packages_for(Some("arm64"), from, to),
        },
        _ => Language {
            name: "image-amd64",
            lock,
            fetch: |from, to| packages_for(Some("amd64"), from, to),
        },
    };
    base.prepare(workspace)
}

/// Fetches zig, which can link against any glibc version, and cargo-zigbuild.
pub(super) fn linker(workspace: &Workspace) -> Result<(), Unavailable> {
    let fetch = |sources: &Path, folder: &Path| wheels(&sources.join("linker.txt"), folder);
    Language { name: "linker", lock: "packaging/linker.txt", fetch }.prepare(workspace)
}

fn packages(sources: &Path, folder: &Path) -> Result<()> {
    packages_for(None, sources, folder)
}

/// Unpacks Debian packages without installing them, so root is not needed. apt-get verifies the signatures, using
/// package lists in a private directory.
fn packages_for(processor: Option<&str>, sources: &Path, folder: &Path) -> Result<()> {
    let lock = std::fs::read_to_string(sources.join("packages.txt"))?;
    let apt = folder.join("apt");
    for below in ["lists/partial", "cache/archives/partial"] {
        std::fs::create_dir_all(apt.join(below))?;
    }
    let apt_get = |arguments: &[&str]| {
        let mut command = Command::new("env");
        command.arg("-C").arg(&apt).args(["apt-get", "--quiet", "-oDebug::NoLocking=1"]);
        command.args(["-oAPT::Sandbox::User=", "-oAcquire::Retries=2"]);
        if let Some(name) = processor {
            command.args([
                format!("-oAPT::Architecture={name}"),
                format!("-oAPT::Architectures={name}"),
            ]);
        }
        for (name, below) in [("State::lists", "lists"), ("Cache", "cache")] {
            command.arg(format!("-oDir::{name}={}", apt.join(below).display()));
        }
        fetched(command.args(arguments))
    };
    apt_get(&["update", "--error-on=any"])?;
    let packages: Vec<&str> = ["download"].into_iter().chain(lock.split_whitespace()).collect();
    apt_get(&packages)?;
    for entry in std::fs::read_dir(&apt)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "deb") {
            fetched(Command::new("dpkg-deb").arg("--extract").args([&path, folder]))?;
        }
    }
    std::fs::remove_dir_all(&apt)?;
    Ok(())
}

impl Language {
    fn prepare(&self, workspace: &Workspace) -> Result<(), Unavailable> {
        let other = |error: std::io::Error| Unavailable::Other(error.to_string());
        let folder = workspace::peers_folder(workspace).join(self.name);
        let lock_path = workspace.root.join(self.lock);
        let lock = std::fs::read_to_string(&lock_path).map_err(other)?;
        let taken: PathBuf = folder.join("fetched.lock");
        if std::fs::read_to_string(&taken).is_ok_and(|old| old == lock) {
            return Ok(());
        }
        if folder.is_dir() {
            std::fs::remove_dir_all(&folder).map_err(other)?;
        }
        std::fs::create_dir_all(&folder).map_err(other)?;
        let sources = lock_path.parent().unwrap_or(&workspace.root);
        let mut last = String::new();
        for attempt in 1..=ATTEMPTS {
            eprintln!("fetching clients for {}, attempt {attempt} of {ATTEMPTS}", self.name);
            match (self.fetch)(sources, &folder) {
                Ok(()) => return std::fs::write(&taken, &lock).map_err(other),
                Err(error) => last = format!("{error:#}"),
            }
        }
        Err(unavailable(last))
    }
}

/// Classifies a fetch error. A checksum mismatch is always fatal; other failures may be transient.
fn unavailable(why: String) -> Unavailable {
    let wrong = ["DO NOT MATCH THE HASHES", "EINTEGRITY", "SECURITY ERROR"];
    if wrong.iter().any(|word| why.contains(word)) {
        Unavailable::Wrong(why)
    } else if why.contains("(from versions: ") && !why.contains("(from versions: none)")
        || why.contains("was not found") && why.contains("E: Version")
    {
        // `from versions: none` means that the index was unreachable.
        Unavailable::Other(format!("the locked version is not published for this platform: {why}"))
    } else {
        Unavailable::Registry(why)
    }
}

fn fetched(command: &mut Command) -> Result<()> {
    let mut last = Vec::new();
    let mut with_errors = Command::new("sh");
    // Errors go to stderr, but `run_bounded` reads only stdout.
    with_errors.args(["-c", "exec \"$@\" 2>&1", "sh"]).arg(command.get_program());
    with_errors.args(command.get_args());
    let ended = process::run_bounded(&mut with_errors, ATTEMPT_LIMIT, |line| {
        last.push(line.to_string());
    })?;
    let from = last.len().saturating_sub(10);
    if ended { Ok(()) } else { bail!("{}", last.split_off(from).join("; ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_checksum_is_no_bad_day_of_the_registry() {
        let wrong = "ERROR: THESE PACKAGES DO NOT MATCH THE HASHES FROM THE REQUIREMENTS FILE.";
        assert!(matches!(unavailable(wrong.into()), Unavailable::Wrong(_)));
        let wrong =
            "verifying x@v1: checksum mismatch; ; SECURITY ERROR; This download does NOT match";
        assert!(matches!(unavailable(wrong.into()), Unavailable::Wrong(_)));
        let versions = |found| format!("no version satisfies a==1 (from versions: {found})");
        assert!(matches!(unavailable(versions("2, 3")), Unavailable::Other(_)));
        assert!(matches!(unavailable(versions("none")), Unavailable::Registry(_)));
        let package = "E: Version '1' for 'kcat' was not found";
        assert!(matches!(unavailable(package.into()), Unavailable::Other(_)));
        assert!(matches!(unavailable("Connection refused".into()), Unavailable::Registry(_)));
    }

    #[test]
    fn what_failed_is_told() {
        assert!(fetched(Command::new("sh").args(["-c", "true"])).is_ok());
        let failed = fetched(Command::new("sh").args(["-c", "echo one; echo two >&2; exit 1"]));
        assert_eq!(failed.unwrap_err().to_string(), "one; two");
    }
}
