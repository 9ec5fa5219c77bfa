//! `cargo xtask embed`: checks that a crate is usable from its published package alone.
//!
//! Packages the crate and its dependencies as `cargo publish` would, and unpacks them outside the workspace. Then
//! builds and runs the README's example, with the dependencies that the README lists. This finds what a workspace build
//! hides: unpackaged files, paths outside the crate, and missing features. The example programs form a separate
//! workspace but use our target directory, so that shared third-party crates are compiled once. One more program
//! depends on `ottla-log` through git, as users of an unpublished crate do.

mod packages;
mod readme;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::workspace::{self, Package, Workspace};
use crate::{dag, process};
use packages::write_if_changed;
use readme::Readme;

const EXAMPLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The crate that is also tested as a git dependency.
const GIT_CRATE: &str = "log";

/// Gives `cc` the features that it has in our workspace. Otherwise cargo would compile OpenSSL a second time.
const BUILD_DEPENDENCIES: &str =
    "[build-dependencies]\ncc = { version = \"1\", features = [\"parallel\"] }\n";

/// Options of `cargo xtask embed`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Short names of the crates to check, for example `log`.
    crates: Vec<String>,
    /// Check every publishable crate; those in layers above the client are only packaged.
    #[arg(long)]
    all: bool,
    /// Type-check the examples instead of building and running them.
    #[arg(long)]
    check: bool,
}

impl Arguments {
    /// Returns the equivalent of `--all --check`. It suffices for suite `embedding`, which runs the same examples as
    /// doc tests.
    pub(crate) fn check_all_crates() -> Self {
        Self { crates: Vec::new(), all: true, check: true }
    }
}

/// Checks the named crates, or all of them.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let workspace = workspace::load()?;
    let selected: Vec<&Package> = workspace
        .packages
        .iter()
        .filter(|p| {
            if arguments.all { is_library(p) } else { arguments.crates.contains(&p.short_name) }
        })
        .collect();
    if selected.is_empty() {
        bail!("specify a crate or --all");
    }
    let dir = workspace.target.join("embed");
    let needed = packages::with_dependencies(&workspace, &selected);
    let patches = packages::unpack(&workspace, &needed, &dir.join("packages"))?;
    let manifest = std::fs::read_to_string(workspace.root.join("Cargo.toml"))?;
    let profile = dev_profile(&manifest, &needed)?;
    let programs = dir.join("programs");
    let mut members = Vec::new();
    for package in &selected {
        let readme = std::fs::read_to_string(package.dir.join("README.md"))
            .with_context(|| format!("{} has no README.md", package.name))?;
        let readme = Readme::parse(&readme, &package.name)
            .with_context(|| format!("README.md of {}", package.name))?;
        // Building the higher-level crates would double the time, and their examples already run as doc tests.
        if arguments.all && !dag::is_embeddable(&package.short_name) {
            println!("{} can be packaged", package.name);
            continue;
        }
        let name = format!("embeds-{}", package.short_name);
        write_program(&programs.join(&name), &name, &readme)?;
        members.push((*package, name, readme));
    }
    let names: Vec<&String> = members.iter().map(|(_, name, _)| name).collect();
    let root =
        format!("[workspace]\nresolver = \"3\"\nmembers = {names:?}\n\n{patches}\n{profile}");
    write_if_changed(&programs.join("Cargo.toml"), root.as_bytes())?;
    copy_lock_file(&workspace, &programs)?;
    for (package, name, readme) in &members {
        eprintln!("embedding {}", package.name);
        let (result, verdict) = if arguments.check {
            (compile(&workspace, &programs, name, "check"), "compiles")
        } else {
            (build_and_run(&workspace, &programs, name, readme), "works")
        };
        result.with_context(|| format!("{} does not work standalone", package.name))?;
        println!("{} {verdict} standalone", package.name);
    }
    if selected.iter().any(|package| package.short_name == GIT_CRATE) {
        check_git_dependency(&workspace, &dir.join("git"), &profile)?;
    }
    Ok(())
}

fn is_library(package: &Package) -> bool {
    package.is_publishable && package.dir.join("src/lib.rs").is_file()
}

fn write_program(dir: &Path, name: &str, readme: &Readme) -> Result<()> {
    std::fs::create_dir_all(dir.join("src"))?;
    let head = "version = \"0.0.0\"\nedition = \"2024\"\npublish = false\n";
    let manifest = format!(
        "[package]\nname = \"{name}\"\n{head}\n{BUILD_DEPENDENCIES}\n{}\n",
        readme.dependencies
    );
    write_if_changed(&dir.join("Cargo.toml"), manifest.as_bytes())?;
    write_if_changed(&dir.join("src/main.rs"), readme.program.as_bytes())
}

/// Copies the workspace's lock file, so that the versions are the same and cargo needs no registry.
fn copy_lock_file(workspace: &Workspace, dir: &Path) -> Result<()> {
    std::fs::copy(workspace.root.join("Cargo.lock"), dir.join("Cargo.lock"))?;
    Ok(())
}

/// Runs `cargo build` or `cargo check` on one program, with only the features that it enables.
fn compile(workspace: &Workspace, dir: &Path, name: &str, subcommand: &str) -> Result<()> {
    let mut command = process::cargo(dir, &[subcommand, "--quiet", "--package", name]);
    process::run(command.env("CARGO_TARGET_DIR", &workspace.target))
        .context("the README's [dependencies] must list every crate that its example uses")
}

/// Builds one program, and runs it unless the example is `no_run`.
fn build_and_run(workspace: &Workspace, dir: &Path, name: &str, readme: &Readme) -> Result<()> {
    compile(workspace, dir, name, "build")?;
    if !readme.is_runnable {
        return Ok(());
    }
    let mut example = std::process::Command::new(workspace.target.join("debug").join(name));
    let succeeded =
        process::run_with_time_limit(example.current_dir(dir), EXAMPLE_TIMEOUT, |_| ())?;
    ensure!(succeeded, "the README's example failed");
    Ok(())
}

/// Builds and runs the example with git dependencies. Uses the last commit, because cargo does not see uncommitted
/// files.
fn check_git_dependency(workspace: &Workspace, dir: &Path, profile: &str) -> Result<()> {
    let file = format!("HEAD:crates/{GIT_CRATE}/README.md");
    let mut command = std::process::Command::new("git");
    let Ok(text) =
        process::capture_stdout(command.args(["show", &file]).current_dir(&workspace.root))
    else {
        eprintln!("not a git repository; skipping the git dependency check");
        return Ok(());
    };
    let name = format!("fetches-{GIT_CRATE}");
    let url = format!("file://{}", workspace.root.display());
    let mut readme = Readme::parse(&text, &format!("ottla-{GIT_CRATE}"))?;
    readme.dependencies = readme::to_git_dependencies(&readme.dependencies, &url);
    readme.dependencies.push_str(&format!("\n[workspace]\n\n{profile}"));
    eprintln!("embedding ottla-{GIT_CRATE} from {url}");
    write_program(dir, &name, &readme)?;
    copy_lock_file(workspace, dir)?;
    build_and_run(workspace, dir, &name, &readme)
        .with_context(|| format!("ottla-{GIT_CRATE} does not work as a git dependency"))?;
    println!("ottla-{GIT_CRATE} works as a git dependency");
    Ok(())
}

/// Returns the workspace's dev profile, so that the example programs can reuse its compiled third-party crates. Ottla's
/// crates must be recompiled anyway, so they get `opt-level = 0`, which compiles fastest.
fn dev_profile(manifest: &str, needed: &[&Package]) -> Result<String> {
    let from = manifest.find("[profile.dev]\n").context("Cargo.toml has no [profile.dev]")?;
    let rest = &manifest[from..];
    let to = rest
        .find("\n[profile.release]")
        .context("Cargo.toml has no [profile.release] after [profile.dev]")?;
    let shared_lines = rest[..to].lines().filter(|line| !line.starts_with("ottla-"));
    let overrides = needed.iter().map(|package| format!("{} = {{ opt-level = 0 }}", package.name));
    let (mut text, mut overrides) = (String::new(), Some(overrides));
    for line in shared_lines {
        text.push_str(line);
        text.push('\n');
        if line == "[profile.dev.package]" {
            overrides.take().into_iter().flatten().for_each(|line| text.push_str(&(line + "\n")));
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profile_keeps_settings_of_third_party_crates() {
        let manifest = "[profile.dev]\nopt-level = 1\n\n[profile.dev.package]\nottla-log = { opt-level = 3 }\nsnap = { opt-level = 0 }\n\n[profile.release]\nx = 1\n";
        let log = Package {
            short_name: "log".into(),
            name: "ottla-log".into(),
            dir: "/r/crates/log".into(),
            is_publishable: true,
            dependencies: Vec::new(),
        };
        assert_eq!(
            dev_profile(manifest, &[&log]).unwrap(),
            "[profile.dev]\nopt-level = 1\n\n[profile.dev.package]\nottla-log = { opt-level = 0 }\nsnap = { opt-level = 0 }\n"
        );
    }
}
