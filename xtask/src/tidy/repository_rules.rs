//! Rules about the whole repository: required documentation, and forbidden files.

use std::path::Path;

use anyhow::{Context, Result};

use super::Violation;
use crate::dag;
use crate::source::{self, Source};
use crate::workspace::Workspace;

pub(super) fn check(
    workspace: &Workspace,
    sources: &[Source],
    violations: &mut Vec<Violation>,
) -> Result<()> {
    check_crates_described(workspace, violations)?;
    check_unit_tests_enabled(workspace, sources, violations)?;
    check_dependencies_explained(&workspace.root, violations)?;
    check_unsafe_justified(&workspace.root, sources, violations)?;
    check_clippy_configs_linked(&workspace.root, violations);
    check_no_scripts(&workspace.root, violations)?;
    check_no_machine_paths(&workspace.root, violations)
}

fn read(root: &Path, name: &str) -> Result<String> {
    std::fs::read_to_string(root.join(name)).with_context(|| format!("cannot read {name}"))
}

fn check_crates_described(workspace: &Workspace, violations: &mut Vec<Violation>) -> Result<()> {
    let overview = read(&workspace.root, "crates/README.md")?;
    let words: Vec<&str> =
        overview.split(|c: char| !c.is_alphanumeric() && c != '_' && c != '-').collect();
    for package in &workspace.packages {
        if !words.contains(&package.short_name.as_str()) {
            violations.push(Violation {
                location: "crates/README.md".into(),
                problem: format!("crate `{}` is missing", package.short_name),
                advice: "add it to its layer",
            });
        }
        if package.is_publishable && !package.dir.join("README.md").is_file() {
            violations.push(Violation {
                location: package.dir.display().to_string(),
                problem: "no README.md".into(),
                advice: "add one with an example, or set publish = false",
            });
        }
    }
    Ok(())
}

/// A library without unit tests sets `test = false` to save a compilation. A test that is added later would never run.
fn check_unit_tests_enabled(
    workspace: &Workspace,
    sources: &[Source],
    violations: &mut Vec<Violation>,
) -> Result<()> {
    for package in &workspace.packages {
        if !read(&package.dir, "Cargo.toml")?.contains("[lib]\ntest = false") {
            continue;
        }

        let dir = package.dir.join("src");
        for source in sources {
            if workspace.root.join(&source.path).starts_with(&dir)
                && source.text.contains("cfg(test)")
            {
                violations.push(Violation {
                    location: source.path.clone(),
                    problem: "its unit tests never run".into(),
                    advice: "remove `test = false` from the crate's manifest",
                });
            }
        }
    }
    Ok(())
}

/// Every external crate in `[workspace.dependencies]` needs a row in docs/decisions/dependencies.md.
fn check_dependencies_explained(root: &Path, violations: &mut Vec<Violation>) -> Result<()> {
    let page = read(root, "docs/decisions/dependencies.md")?;
    for name in external_crates(&read(root, "Cargo.toml")?) {
        if !page.contains(&format!("| `{name}` |")) {
            violations.push(Violation {
                location: "docs/decisions/dependencies.md".into(),
                problem: format!("external crate `{name}` has no row"),
                advice: "state its purpose, its maintainer and its cost",
            });
        }
    }
    Ok(())
}

fn external_crates(manifest: &str) -> Vec<String> {
    let section = manifest.split("[workspace.dependencies]").nth(1).unwrap_or_default();
    let section = section.split("\n[").next().unwrap_or_default();
    let names = section.lines().filter_map(|l| l.split_once(" =")).map(|(name, _)| name.trim());
    names.filter(|n| !n.starts_with("ottla-") && !n.starts_with('#')).map(String::from).collect()
}

/// The target of the link `clippy.toml` in each pure crate.
const CORE_CLIPPY_CONFIG: &str = "../clippy-core.toml";

/// Clippy reads only the nearest `clippy.toml`, so each pure crate needs a link to the purity rules.
fn check_clippy_configs_linked(root: &Path, violations: &mut Vec<Violation>) {
    for core in dag::pure_crates() {
        let location = format!("crates/{core}/clippy.toml");
        let link = root.join(&location);
        let has_target =
            std::fs::read_link(&link).is_ok_and(|target| target == Path::new(CORE_CLIPPY_CONFIG));

        if !has_target || !link.is_file() {
            violations.push(Violation {
                location,
                problem: "not a link to the purity rules".into(),
                advice: "make it a symbolic link to ../clippy-core.toml",
            });
        }
    }
}

fn check_unsafe_justified(
    root: &Path,
    sources: &[Source],
    violations: &mut Vec<Violation>,
) -> Result<()> {
    let pages = source::list_files(root, ".md")?;
    let decisions: Vec<String> = pages
        .iter()
        .filter(|p| p.starts_with("docs/decisions"))
        .map(|p| std::fs::read_to_string(root.join(p)))
        .collect::<Result<_, _>>()?;
    for source in sources {
        if source.code.contains("unsafe {") && !decisions.iter().any(|d| d.contains(&source.path)) {
            violations.push(Violation {
                location: source.path.clone(),
                problem: "unsafe code without a decision page".into(),
                advice: "explain in docs/decisions why it is needed and why it is sound",
            });
        }
    }
    Ok(())
}

fn check_no_scripts(root: &Path, violations: &mut Vec<Violation>) -> Result<()> {
    for ending in [".sh", ".bash", ".py", "Makefile"] {
        for path in source::list_files(root, ending)? {
            // Exempt: the test driver for a third-party client must be written in that client's language.
            if path.starts_with("crates/conformance/clients") {
                continue;
            }
            violations.push(Violation {
                location: path.display().to_string(),
                problem: "a script outside xtask".into(),
                advice: "make it a command of `cargo xtask`, so that it runs wherever cargo does",
            });
        }
    }
    Ok(())
}

/// Rejects absolute paths from a developer's machine.
fn check_no_machine_paths(root: &Path, violations: &mut Vec<Violation>) -> Result<()> {
    // Split with `concat!`, so that this rule does not flag its own source.
    const HOMES: [&str; 3] = [concat!("/ho", "me/"), concat!("/ro", "ot/"), concat!("/wo", "rk/")];
    for ending in [".rs", ".md", ".toml", ".java", ".xml", ".txt", ".py", ".go", ".mjs"] {
        for path in source::list_files(root, ending)? {
            let Ok(text) = std::fs::read_to_string(root.join(&path)) else { continue };
            for home in HOMES {
                for at in source::lines_containing(&text, home) {
                    violations.push(Violation {
                        location: format!("{}:{}", path.display(), at + 1),
                        problem: "a machine-specific path".into(),
                        advice: "name a path inside the repository",
                    });
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ottla_testkit::TempDir;

    use super::*;
    use crate::workspace::Package;

    /// Creates a valid repository, writes `content` to `path` (or deletes it if `None`), and returns the violations.
    fn problems(path: &str, content: Option<&str>) -> Result<Vec<String>> {
        let dir = TempDir::new("tidy")?;
        let root = dir.path();
        let write = |path: &str, content: &str| {
            std::fs::create_dir_all(root.join(path).parent().unwrap_or(root))?;
            std::fs::write(root.join(path), content)
        };
        write(
            "Cargo.toml",
            "[workspace.dependencies]\nottla-log = {}\n# a = b\nbytes = \"1\"\n[lints]\nx = 1",
        )?;
        write("crates/README.md", "`log`")?;
        write("docs/decisions/dependencies.md", "| `bytes` |")?;
        write("crates/log/README.md", "")?;
        write("crates/log/Cargo.toml", "[lib]\ntest = false")?;
        write("crates/clippy-core.toml", "")?;
        for core in dag::pure_crates() {
            let crate_dir = root.join("crates").join(core);
            std::fs::create_dir_all(&crate_dir)?;
            std::os::unix::fs::symlink(CORE_CLIPPY_CONFIG, crate_dir.join("clippy.toml"))?;
        }
        content.map_or_else(|| std::fs::remove_file(root.join(path)), |it| write(path, it))?;
        let log = Package {
            short_name: "log".into(),
            name: "ottla-log".into(),
            dir: root.join("crates/log"),
            is_publishable: true,
            dependencies: Vec::new(),
        };
        let workspace =
            Workspace { root: root.into(), target: root.join("target"), packages: vec![log] };
        let mut found = Vec::new();
        check(&workspace, &source::read_sources(root)?, &mut found)?;
        Ok(found.into_iter().map(|it| it.problem).collect())
    }

    #[test]
    fn each_rule_reports_a_planted_violation() -> Result<()> {
        assert!(problems("crates/conformance/clients/a.py", Some(""))?.is_empty());
        for (path, content, expected) in [
            ("crates/README.md", Some("a catalog"), "crate `log` is missing"),
            ("crates/log/README.md", None, "no README.md"),
            ("docs/decisions/dependencies.md", Some(""), "`bytes` has no row"),
            ("crates/txn/clippy.toml", None, "not a link"),
            ("crates/sys/src/a.rs", Some("fn f() { unsafe { g() } }"), "without a decision page"),
            ("crates/log/src/a.rs", Some("#[cfg(test)] mod tests {}"), "never run"),
            ("build.sh", Some(""), "a script"),
            ("docs/a.md", Some(concat!("/ho", "me/ada")), "machine-specific"),
        ] {
            let found = problems(path, content)?;
            assert!(matches!(&found[..], [only] if only.contains(expected)), "{path}: {found:?}");
        }
        Ok(())
    }
}
