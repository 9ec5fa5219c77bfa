//! Client libraries in other languages and other tools, fetched from their registries at locked versions and checksums.
//!
//! Each package set has its own subdirectory of the peers directory. A copy of the lock file there marks the download
//! as complete and records its versions.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail};

use super::FetchError;
use crate::process;
use crate::workspace::{self, Workspace};

const ATTEMPTS: u32 = 3;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(600);

/// A set of packages that share a lock file, and how to fetch them.
struct PackageSet {
    name: &'static str,
    /// The lock file's path in the repository.
    lock: &'static str,
    /// Fetches the packages into a directory. It is retried after a failure.
    fetch: fn(sources: &Path, folder: &Path) -> Result<()>,
}

/// Fetches confluent-kafka, kafka-python and aiokafka into a virtual environment.
pub(super) fn fetch_python_clients(workspace: &Workspace) -> Result<(), FetchError> {
    let fetch = |sources: &Path, dir: &Path| install_wheels(&sources.join("requirements.txt"), dir);
    let lock = "crates/conformance/clients/python/requirements.txt";
    PackageSet { name: "python", lock, fetch }.prepare(workspace)
}

/// Fetches an old librdkafka into a separate virtual environment.
pub(super) fn fetch_old_librdkafka(workspace: &Workspace) -> Result<(), FetchError> {
    let fetch = |sources: &Path, dir: &Path| install_wheels(&sources.join("old.txt"), dir);
    PackageSet { name: "python-old", lock: "crates/conformance/clients/python/old.txt", fetch }
        .prepare(workspace)
}

/// Fetches confluent-kafka with the dependencies of its serializers into a separate virtual environment.
pub(super) fn fetch_python_serializers(workspace: &Workspace) -> Result<(), FetchError> {
    let fetch = |sources: &Path, dir: &Path| install_wheels(&sources.join("requirements.txt"), dir);
    let lock = "crates/conformance/clients/sr-python/requirements.txt";
    PackageSet { name: "sr-python", lock, fetch }.prepare(workspace)
}

/// Fetches Quix Streams into its own virtual environment.
pub(super) fn fetch_quix_streams(workspace: &Workspace) -> Result<(), FetchError> {
    let fetch = |sources: &Path, dir: &Path| install_wheels(&sources.join("requirements.txt"), dir);
    let lock = "crates/conformance/clients/quix/requirements.txt";
    PackageSet { name: "quix", lock, fetch }.prepare(workspace)
}

fn install_wheels(lock: &Path, dir: &Path) -> Result<()> {
    run_fetch_command(Command::new("python3").args(["-m", "venv"]).arg(dir))?;
    let mut pip = Command::new(dir.join("bin/python"));
    pip.args(["-m", "pip", "install", "--disable-pip-version-check", "--quiet"]);
    run_fetch_command(pip.args(["--require-hashes", "--only-binary=:all:", "-r"]).arg(lock))
}

/// Fetches kafkajs and @platformatic/kafka, without running their install scripts.
pub(super) fn fetch_nodejs_clients(workspace: &Workspace) -> Result<(), FetchError> {
    let lock = "crates/conformance/clients/node/package-lock.json";
    PackageSet { name: "node", lock, fetch: install_npm_packages }.prepare(workspace)
}

/// Fetches oidc-provider, without running its install scripts.
pub(super) fn fetch_oidc_provider(workspace: &Workspace) -> Result<(), FetchError> {
    let lock = "crates/conformance/clients/identity/package-lock.json";
    PackageSet { name: "identity", lock, fetch: install_npm_packages }.prepare(workspace)
}

/// Fetches the web console's packages, and links them into its sources, where Node's tools look for them.
pub(super) fn fetch_console_packages(workspace: &Workspace) -> Result<(), FetchError> {
    let (name, lock) = (crate::console::PEER, "crates/console/ui/package-lock.json");
    PackageSet { name, lock, fetch: install_npm_packages }.prepare(workspace)?;
    let link = workspace.root.join(crate::console::SOURCES).join("node_modules");
    let target = workspace::peers_dir(workspace).join(name).join("node_modules");
    let linked = match std::fs::read_link(&link) {
        Ok(current) if current == target => Ok(()),
        Ok(_) => std::fs::remove_file(&link).and_then(|()| symlink(target, &link)),
        // A developer has run `npm install`.
        Err(_) if link.is_dir() => Ok(()),
        Err(_) => symlink(target, &link),
    };
    linked.map_err(|error| FetchError::Other(format!("{}: {error}", link.display())))
}

/// Fetches Debian's Chromium and the libraries that this machine lacks, unless Chromium is installed. The version is not
/// locked, because Debian replaces it every few weeks.
pub(super) fn fetch_chromium(workspace: &Workspace) -> Result<(), FetchError> {
    if process::is_on_path("chromium") {
        return Ok(());
    }
    if !process::is_on_path("apt-get") {
        return Err(FetchError::Other(
            "not found in PATH: chromium, or apt-get to fetch it".to_owned(),
        ));
    }
    let fetch = |sources: &Path, dir: &Path| {
        let download = ["install", "--download-only", "--yes", "--no-install-recommends"];
        unpack_debs_with(&download, None, sources, dir)
    };
    PackageSet { name: "chromium", lock: "crates/conformance/clients/chromium/packages.txt", fetch }
        .prepare(workspace)
}

pub(super) fn fetch_minio(workspace: &Workspace) -> Result<(), FetchError> {
    let fetch =
        |sources: &Path, dir: &Path| install_conda_packages(&sources.join("packages.txt"), dir);
    require_micromamba("MinIO")?;
    PackageSet { name: "minio", lock: "crates/conformance/clients/minio/packages.txt", fetch }
        .prepare(workspace)
}

pub(super) fn fetch_seaweedfs(workspace: &Workspace) -> Result<(), FetchError> {
    let fetch =
        |sources: &Path, dir: &Path| install_conda_packages(&sources.join("packages.txt"), dir);
    require_micromamba("SeaweedFS")?;
    PackageSet {
        name: "seaweedfs",
        lock: "crates/conformance/clients/seaweedfs/packages.txt",
        fetch,
    }
    .prepare(workspace)
}

pub(super) fn fetch_azurite(workspace: &Workspace) -> Result<(), FetchError> {
    let lock = "crates/conformance/clients/azurite/package-lock.json";
    PackageSet { name: "azurite", lock, fetch: install_npm_packages }.prepare(workspace)
}

fn require_micromamba(program: &str) -> Result<(), FetchError> {
    let missing = || {
        FetchError::Other(format!(
            "not found in PATH: micromamba, which is needed to fetch {program}"
        ))
    };
    process::is_on_path("micromamba").then_some(()).ok_or_else(missing)
}

fn install_conda_packages(list: &Path, dir: &Path) -> Result<()> {
    let mut create = Command::new("micromamba");
    create
        .args(["create", "--yes", "--override-channels", "--channel=conda-forge", "--file"])
        .arg(list);
    run_fetch_command(create.arg("--prefix").arg(dir.join("conda")))
}

fn install_npm_packages(sources: &Path, dir: &Path) -> Result<()> {
    for file in ["package.json", "package-lock.json"] {
        std::fs::copy(sources.join(file), dir.join(file))?;
    }
    let mut npm = Command::new("npm");
    npm.args(["ci", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"]);
    run_fetch_command(npm.arg("--prefix").arg(dir))
}

/// Builds one program that contains franz-go, sarama and kafka-go.
pub(super) fn build_go_clients(workspace: &Workspace) -> Result<(), FetchError> {
    build_go_program(workspace, "go", "crates/conformance/clients/go/go.sum")
}

/// Builds a program that contains franz-go's schema registry client.
pub(super) fn build_go_registry_client(workspace: &Workspace) -> Result<(), FetchError> {
    build_go_program(workspace, "sr-go", "crates/conformance/clients/sr-go/go.sum")
}

/// Fetches Helm, and builds a program that parses manifests with Kubernetes' own types.
pub(super) fn fetch_kubernetes_tools(workspace: &Workspace) -> Result<(), FetchError> {
    let fetch = |sources: &Path, dir: &Path| install_conda_packages(&sources.join("helm.txt"), dir);
    require_micromamba("Helm")?;
    PackageSet { name: "helm", lock: "crates/conformance/clients/kubernetes/helm.txt", fetch }
        .prepare(workspace)?;
    build_go_program(workspace, "kubernetes", "crates/conformance/clients/kubernetes/go.sum")
}

/// Builds the Go program whose `go.sum` is `lock`. Modules and build caches go to the peers directory.
fn build_go_program(
    workspace: &Workspace,
    name: &'static str,
    lock: &'static str,
) -> Result<(), FetchError> {
    fn command(sources: &Path, dir: &Path) -> Command {
        let mut command = Command::new("env");
        // GOTOOLCHAIN=auto lets an older Go fetch the toolchain that go.mod names. Without -modcacherw the module cache
        // is read-only and cannot be deleted.
        command.args(["GOTOOLCHAIN=auto", "GOFLAGS=-mod=readonly -modcacherw -buildvcs=false"]);
        command.args(["CGO_ENABLED=0", "GOWORK=off", "GOMODCACHE="]);
        // All programs share one build cache, so that Go's standard library is compiled once.
        for (name, path) in
            [("GOPATH", dir.join("path")), ("GOCACHE", dir.with_file_name("go").join("cache"))]
        {
            command.arg(format!("{name}={}", path.display()));
        }
        command.args(["go", "-C"]).arg(sources);
        command
    }
    let fetch = |sources: &Path, dir: &Path| {
        run_fetch_command(command(sources, dir).args(["mod", "download"]))
    };
    PackageSet { name, lock, fetch }.prepare(workspace)?;
    let dir = workspace::peers_dir(workspace).join(name);
    let sources = workspace.root.join(lock).with_file_name("");
    // Always rebuild: the program's source is in this repository and can change while `go.sum` does not.
    run_fetch_command(command(&sources, &dir).args(["build", "-o"]).arg(dir.join("driver")))
        .map_err(|error| FetchError::Other(format!("go build: {error:#}")))
}

/// Fetches Debian's kcat.
pub(super) fn fetch_kcat(workspace: &Workspace) -> Result<(), FetchError> {
    let lock = "crates/conformance/clients/kcat/packages.txt";
    PackageSet { name: "kcat", lock, fetch: unpack_debs }.prepare(workspace)
}

/// Fetches Debian's Prometheus and promtool.
pub(super) fn fetch_prometheus(workspace: &Workspace) -> Result<(), FetchError> {
    let lock = "crates/conformance/clients/prometheus/packages.txt";
    PackageSet { name: "prometheus", lock, fetch: unpack_debs }.prepare(workspace)
}

/// Fetches Debian's MIT Kerberos KDC and library.
pub(super) fn fetch_kerberos(workspace: &Workspace) -> Result<(), FetchError> {
    let lock = "crates/conformance/clients/kerberos/packages.txt";
    PackageSet { name: "kerberos", lock, fetch: unpack_debs }.prepare(workspace)
}

/// Fetches Debian's PostgreSQL server and client.
pub(super) fn fetch_postgresql(workspace: &Workspace) -> Result<(), FetchError> {
    let lock = "crates/conformance/clients/postgresql/packages.txt";
    PackageSet { name: "postgresql", lock, fetch: unpack_debs }.prepare(workspace)
}

/// Fetches `mkfs.xfs`, for the full-disk and power failure tests.
pub(super) fn fetch_xfs_tools(workspace: &Workspace) -> Result<(), FetchError> {
    if process::is_on_path("mkfs.xfs") {
        return Ok(());
    }
    let lock = "crates/conformance/clients/xfs/packages.txt";
    PackageSet { name: "xfs", lock, fetch: unpack_debs }.prepare(workspace)
}

/// Fetches the tools that validate and run the container image, and the image's base packages.
pub(super) fn fetch_container_tools(workspace: &Workspace) -> Result<(), FetchError> {
    let lock = "crates/conformance/clients/containers/packages.txt";
    PackageSet { name: "containers", lock, fetch: unpack_debs }.prepare(workspace)?;
    fetch_image_base(workspace, if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" })
}

/// Fetches lintian, which checks the Debian package, and the Perl modules that it loads.
pub(super) fn fetch_lintian(workspace: &Workspace) -> Result<(), FetchError> {
    let lock = "crates/conformance/clients/lintian/packages.txt";
    PackageSet { name: "lintian", lock, fetch: unpack_debs }.prepare(workspace)
}

/// Fetches the container image's libraries and shells.
pub(super) fn fetch_image_base(
    workspace: &Workspace,
    architecture: &str,
) -> Result<(), FetchError> {
    let lock = "packaging/image/packages.txt";
    let base = match architecture {
        "arm64" => PackageSet {
            name: "image-arm64",
            lock,
            fetch: |from, to| unpack_debs_for(Some("arm64"), from, to),
        },
        _ => PackageSet {
            name: "image-amd64",
            lock,
            fetch: |from, to| unpack_debs_for(Some("amd64"), from, to),
        },
    };
    base.prepare(workspace)
}

/// Fetches zig, which can link against any glibc version, and cargo-zigbuild.
pub(super) fn fetch_linker(workspace: &Workspace) -> Result<(), FetchError> {
    let fetch = |sources: &Path, dir: &Path| install_wheels(&sources.join("linker.txt"), dir);
    PackageSet { name: "linker", lock: "packaging/linker.txt", fetch }.prepare(workspace)
}

/// Fetches Debian's build of the LLVM release that the Rust toolchain uses.
pub(super) fn fetch_llvm(workspace: &Workspace) -> Result<(), FetchError> {
    PackageSet { name: "llvm", lock: "packaging/llvm/packages.txt", fetch: unpack_debs }
        .prepare(workspace)
}

fn unpack_debs(sources: &Path, dir: &Path) -> Result<()> {
    unpack_debs_for(None, sources, dir)
}

fn unpack_debs_for(architecture: Option<&str>, sources: &Path, dir: &Path) -> Result<()> {
    unpack_debs_with(&["download"], architecture, sources, dir)
}

/// Unpacks Debian packages without installing them, so root is not needed. `download` is the apt-get command that fetches
/// them. apt-get verifies the signatures, using package lists in a private directory.
fn unpack_debs_with(
    download: &[&str],
    architecture: Option<&str>,
    sources: &Path,
    dir: &Path,
) -> Result<()> {
    let lock = std::fs::read_to_string(sources.join("packages.txt"))?;
    let apt = dir.join("apt");
    for subdir in ["lists/partial", "cache/archives/partial"] {
        std::fs::create_dir_all(apt.join(subdir))?;
    }
    let apt_get = |arguments: &[&str]| {
        let mut command = Command::new("env");
        command.arg("-C").arg(&apt).args(["apt-get", "--quiet", "-oDebug::NoLocking=1"]);
        command.args(["-oAPT::Sandbox::User=", "-oAcquire::Retries=2"]);
        if let Some(name) = architecture {
            command.args([
                format!("-oAPT::Architecture={name}"),
                format!("-oAPT::Architectures={name}"),
            ]);
        }
        for (name, subdir) in [("State::lists", "lists"), ("Cache", "cache")] {
            command.arg(format!("-oDir::{name}={}", apt.join(subdir).display()));
        }
        run_fetch_command(command.args(arguments))
    };
    apt_get(&["update", "--error-on=any"])?;
    let download_arguments: Vec<&str> =
        download.iter().copied().chain(lock.split_whitespace()).collect();
    apt_get(&download_arguments)?;
    for entry in std::fs::read_dir(&apt)?.chain(std::fs::read_dir(apt.join("cache/archives"))?) {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "deb") {
            run_fetch_command(Command::new("dpkg-deb").arg("--extract").args([&path, dir]))?;
        }
    }
    std::fs::remove_dir_all(&apt)?;
    Ok(())
}

impl PackageSet {
    fn prepare(&self, workspace: &Workspace) -> Result<(), FetchError> {
        let other = |error: std::io::Error| FetchError::Other(error.to_string());
        let dir = workspace::peers_dir(workspace).join(self.name);
        let lock_path = workspace.root.join(self.lock);
        let lock = std::fs::read_to_string(&lock_path).map_err(other)?;
        let lock_copy: PathBuf = dir.join("fetched.lock");
        if std::fs::read_to_string(&lock_copy).is_ok_and(|old| old == lock) {
            return Ok(());
        }
        if dir.is_dir() {
            std::fs::remove_dir_all(&dir).map_err(other)?;
        }
        std::fs::create_dir_all(&dir).map_err(other)?;
        let sources = lock_path.parent().unwrap_or(&workspace.root);
        let mut last_error = String::new();
        for attempt in 1..=ATTEMPTS {
            eprintln!("fetching clients for {}, attempt {attempt} of {ATTEMPTS}", self.name);
            match (self.fetch)(sources, &dir) {
                Ok(()) => return std::fs::write(&lock_copy, &lock).map_err(other),
                Err(error) => last_error = format!("{error:#}"),
            }
        }
        Err(classify_error(last_error))
    }
}

/// Classifies a fetch error. A checksum mismatch is always fatal; other failures may be transient.
fn classify_error(message: String) -> FetchError {
    let mismatch_markers = ["DO NOT MATCH THE HASHES", "EINTEGRITY", "SECURITY ERROR"];
    if mismatch_markers.iter().any(|marker| message.contains(marker)) {
        FetchError::ChecksumMismatch(message)
    } else if message.contains("(from versions: ") && !message.contains("(from versions: none)")
        || message.contains("was not found") && message.contains("E: Version")
    {
        // The registry responded but lacks this version. (pip prints `from versions: none` if it is unreachable.)
        FetchError::Other(format!(
            "the locked version is not published for this platform: {message}"
        ))
    } else {
        FetchError::Registry(message)
    }
}

fn run_fetch_command(command: &mut Command) -> Result<()> {
    let mut lines = Vec::new();
    let mut with_stderr = Command::new("sh");
    // Redirect stderr to stdout, because `run_with_time_limit` captures only stdout.
    with_stderr.args(["-c", "exec \"$@\" 2>&1", "sh"]).arg(command.get_program());
    with_stderr.args(command.get_args());
    let succeeded = process::run_with_time_limit(&mut with_stderr, ATTEMPT_TIMEOUT, |line| {
        lines.push(line.to_string());
    })?;
    let from = lines.len().saturating_sub(10);
    if succeeded { Ok(()) } else { bail!("{}", lines.split_off(from).join("; ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_mismatch_is_not_a_registry_error() {
        let mismatch = "ERROR: THESE PACKAGES DO NOT MATCH THE HASHES FROM THE REQUIREMENTS FILE.";
        assert!(matches!(classify_error(mismatch.into()), FetchError::ChecksumMismatch(_)));
        let mismatch =
            "verifying x@v1: checksum mismatch; ; SECURITY ERROR; This download does NOT match";
        assert!(matches!(classify_error(mismatch.into()), FetchError::ChecksumMismatch(_)));
        let versions = |found| format!("no version satisfies a==1 (from versions: {found})");
        assert!(matches!(classify_error(versions("2, 3")), FetchError::Other(_)));
        assert!(matches!(classify_error(versions("none")), FetchError::Registry(_)));
        let package = "E: Version '1' for 'kcat' was not found";
        assert!(matches!(classify_error(package.into()), FetchError::Other(_)));
        assert!(matches!(classify_error("Connection refused".into()), FetchError::Registry(_)));
    }

    #[test]
    fn failed_command_reports_its_output() {
        assert!(run_fetch_command(Command::new("sh").args(["-c", "true"])).is_ok());
        let failed =
            run_fetch_command(Command::new("sh").args(["-c", "echo one; echo two >&2; exit 1"]));
        assert_eq!(failed.unwrap_err().to_string(), "one; two");
    }
}
