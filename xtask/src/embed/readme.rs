//! Turns a README's dependencies and first example into a program.

use anyhow::{Result, bail};

/// The example extracted from a README.
pub(super) struct Readme {
    /// The first TOML block that has `[dependencies]`.
    pub(super) dependencies: String,
    /// The first Rust example, as a program.
    pub(super) program: String,
    /// False if the example needs an external service, such as a broker.
    pub(super) is_runnable: bool,
}

impl Readme {
    /// Parses a crate's README. If it has no example, the program only imports the crate.
    ///
    /// # Errors
    /// Fails on a relative link, which may point outside the package.
    pub(super) fn parse(text: &str, name: &str) -> Result<Self> {
        if let Some(link) = find_relative_link(text) {
            bail!("the relative link {link} is broken outside the repository");
        }
        let dependencies = code_blocks(text, "toml").map(|(_, block)| block);
        let dependencies = dependencies
            .into_iter()
            .find(|block| block.starts_with("[dependencies]"))
            .unwrap_or_else(|| {
                format!("[dependencies]\n{name} = \"{}\"\n", env!("CARGO_PKG_VERSION"))
            });
        let (fence, example) = code_blocks(text, "rust")
            .find(|(fence, _)| !fence.contains("ignore"))
            .unwrap_or_else(|| ("", format!("use {} as _;\n", name.replace('-', "_"))));
        Ok(Self {
            dependencies,
            program: wrap_in_main(&strip_hidden_line_markers(&example)),
            is_runnable: !fence.contains("no_run"),
        })
    }
}

/// Returns the code blocks in `language`, each with its opening fence.
fn code_blocks<'a>(text: &'a str, language: &str) -> impl Iterator<Item = (&'a str, String)> {
    let opening = format!("```{language}");
    let mut lines = text.lines();
    std::iter::from_fn(move || {
        let fence = lines.by_ref().find(|line| line.starts_with(&opening))?;
        let block = lines.by_ref().take_while(|line| !line.starts_with("```"));
        Some((fence, block.flat_map(|line| [line, "\n"]).collect()))
    })
}

fn find_relative_link(text: &str) -> Option<&str> {
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    targets.into_iter().find(|target| !target.starts_with("https://") && !target.starts_with('#'))
}

/// Strips rustdoc's hidden-line markers from an example.
fn strip_hidden_line_markers(example: &str) -> String {
    let lines = example.lines();
    let stripped = lines.map(|l| l.strip_prefix("# ").unwrap_or(if l == "#" { "" } else { l }));
    stripped.flat_map(|line| [line, "\n"]).collect()
}

fn wrap_in_main(example: &str) -> String {
    if example.contains("fn main(") {
        return example.to_string();
    }
    // Rustdoc lets an example use `?` if the example ends in `Ok::<..>`; a closure has the same effect here.
    if example.contains("Ok::<") {
        return format!(
            "fn main() {{\n    let result = (|| {{\n{example}    }})();\n    result.unwrap();\n}}\n"
        );
    }
    format!("fn main() {{\n{example}}}\n")
}

/// Rewrites the dependencies on our crates to use a git repository instead of a registry.
pub(super) fn to_git_dependencies(dependencies: &str, url: &str) -> String {
    let line = |line: &str| match line.split_once(" = ") {
        Some((name, _)) if name.starts_with("ottla-") => format!("{name} = {{ git = {url:?} }}\n"),
        _ => format!("{line}\n"),
    };
    dependencies.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_example_becomes_the_program() {
        let text = "# x\n\n```toml\n[a]\n```\n\n```toml\n[dependencies]\na = \"1\"\n```\n\n```rust,no_run\n# use a::b;\nlet c = 1;\n```\n";
        let readme = Readme::parse(text, "a").unwrap();
        assert_eq!(readme.dependencies, "[dependencies]\na = \"1\"\n");
        assert_eq!(readme.program, "fn main() {\nuse a::b;\nlet c = 1;\n}\n");
        assert!(!readme.is_runnable);
        let readme = Readme::parse("```rust,ignore\n```", "ottla-a").unwrap();
        assert_eq!(readme.program, "fn main() {\nuse ottla_a as _;\n}\n");
        assert!(readme.dependencies.starts_with("[dependencies]\nottla-a = \""));
        assert_eq!(wrap_in_main("fn main() {}"), "fn main() {}");
    }

    #[test]
    fn detects_relative_links() {
        assert_eq!(find_relative_link("[a](https://a.example) [b](../b.md)"), Some("../b.md"));
        assert_eq!(find_relative_link("[a](https://a.example) [b](#b)"), None);
    }

    #[test]
    fn rewrites_our_crates_as_git_dependencies() {
        let text = "[dependencies]\nbytes = \"1\"\nottla-log = \"0.1\"\n";
        let expected = "[dependencies]\nbytes = \"1\"\nottla-log = { git = \"file:///r\" }\n";
        assert_eq!(to_git_dependencies(text, "file:///r"), expected);
    }
}
