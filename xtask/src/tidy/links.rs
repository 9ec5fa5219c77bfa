//! Rules about the manual: links and the pages that code names must exist, and the index must list every page.

use std::path::Path;

use anyhow::Result;

use super::Violation;
use crate::source::{self, Source};

const INDEX: &str = "docs/README.md";
const INDEXED_DIRS: [&str; 6] =
    ["start", "concepts", "develop", "operate", "reference", "internals"];
/// These directories have an index of their own.
const SELF_INDEXED_DIRS: [&str; 2] = ["decisions", "formats"];

pub(super) fn check(
    root: &Path,
    sources: &[Source],
    violations: &mut Vec<Violation>,
) -> Result<()> {
    for page in source::list_files(root, ".md")? {
        check_links(root, &page, violations)?;
    }

    for source in sources {
        check_named_pages(root, source, violations);
    }

    check_index(root, violations)
}

fn check_links(root: &Path, page: &Path, violations: &mut Vec<Violation>) -> Result<()> {
    let path = root.join(page);
    let text = std::fs::read_to_string(&path)?;

    for (at, line) in prose_lines(&text) {
        let links = line.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));

        for link in links.filter(|link| !link.contains(':')) {
            if !link_resolves(&path, link) {
                violations.push(Violation {
                    location: format!("{}:{}", page.display(), at + 1),
                    problem: format!("the link to {link} is broken"),
                    advice: "link to an existing file and heading",
                });
            }
        }
    }
    Ok(())
}

fn link_resolves(page: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };

    if anchor.is_empty() {
        return target.exists();
    }

    let Ok(text) = std::fs::read_to_string(target) else { return false };
    prose_lines(&text).any(|(_, line)| heading_anchor(line).as_deref() == Some(anchor))
}

/// The lines outside code blocks, with their indexes.
fn prose_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_in_block = false;

    text.lines().enumerate().filter(move |(_, line)| {
        is_in_block ^= line.trim_start().starts_with("```");
        !is_in_block
    })
}

/// The anchor that GitHub gives a heading.
fn heading_anchor(line: &str) -> Option<String> {
    let title = line.strip_prefix('#')?.trim_start_matches('#').trim();

    let mut anchor = title.to_lowercase().replace(' ', "-");
    anchor.retain(|next| next.is_alphanumeric() || next == '-' || next == '_');
    Some(anchor)
}

/// Error messages and comments send their readers to pages.
fn check_named_pages(root: &Path, source: &Source, violations: &mut Vec<Violation>) {
    let is_in_path = |next: char| next.is_ascii_alphanumeric() || "/-_.".contains(next);
    let lines = source.text.lines().zip(&source.test).enumerate();

    for (at, (line, _)) in lines.filter(|(_, (_, is_test))| !**is_test) {
        for word in line.split(|next| !is_in_path(next)) {
            let name = word.trim_end_matches('.');

            if name.starts_with("docs/") && name.ends_with(".md") && !root.join(name).is_file() {
                violations.push(Violation {
                    location: format!("{}:{}", source.path, at + 1),
                    problem: format!("{name} does not exist"),
                    advice: "name an existing page",
                });
            }
        }
    }
}

fn check_index(root: &Path, violations: &mut Vec<Violation>) -> Result<()> {
    for page in source::list_files(&root.join("docs"), ".md")? {
        let Some((index, link)) = index_and_link(&page) else { continue };

        if !std::fs::read_to_string(root.join(&index))?.contains(&format!("]({link})")) {
            violations.push(Violation {
                location: index,
                problem: format!("{link} is not listed"),
                advice: "add it to its section",
            });
        }
    }
    Ok(())
}

/// The index that must list `page`, which is relative to docs/, and the link that it would use.
fn index_and_link(page: &Path) -> Option<(String, String)> {
    let dir = page.parent()?.to_str()?;
    let name = page.file_name()?.to_str()?;

    if INDEXED_DIRS.contains(&dir) {
        Some((INDEX.to_owned(), format!("{dir}/{name}")))
    } else if SELF_INDEXED_DIRS.contains(&dir) && name != "README.md" {
        Some((format!("docs/{dir}/README.md"), name.to_owned()))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use ottla_testkit::TempDir;

    use super::*;

    /// The violations of a manual with one page, to which `text` is appended, and of one source file.
    fn problems(index: &str, text: &str, code: &str) -> Result<Vec<String>> {
        let dir = TempDir::new("tidy")?;
        let root = dir.path();

        std::fs::create_dir_all(root.join("docs/start"))?;
        std::fs::write(root.join(INDEX), index)?;
        std::fs::write(root.join("docs/start/a.md"), format!("## Run `a.b`, now\n{text}"))?;

        let mut found = Vec::new();
        check(root, &[Source::parse("a.rs", code.to_owned())], &mut found)?;
        Ok(found.into_iter().map(|violation| violation.problem).collect())
    }

    #[test]
    fn design_decisions_are_listed_in_their_own_index() {
        let expected = ("docs/decisions/README.md".to_owned(), "a.md".to_owned());

        assert_eq!(index_and_link(Path::new("decisions/a.md")), Some(expected));
        assert_eq!(index_and_link(Path::new("decisions/README.md")), None);
    }

    #[test]
    fn broken_references_and_unlisted_pages_are_reported() -> Result<()> {
        let index = "[a](start/a.md)";
        let valid = "[b](../README.md) [c](#run-ab-now) [d](https://a.example)\n```\n[e](f)\n```";
        assert!(problems(index, valid, "// See docs/start/a.md.")?.is_empty());

        for (index, text, code, expected) in [
            (index, "[b](b.md)", "", "the link to b.md is broken"),
            (index, "[b](a.md#run)", "", "the link to a.md#run is broken"),
            (index, "", "// See docs/a.md.", "docs/a.md does not exist"),
            ("", "", "", "start/a.md is not listed"),
        ] {
            assert_eq!(problems(index, text, code)?, [expected]);
        }
        Ok(())
    }
}
