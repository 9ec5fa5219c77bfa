//! Scans Rust sources as text to find comments and test code.
//!
//! This is a heuristic lexer, not a parser: it blanks comments and literals so that braces can be counted.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// A source file with a classification of its lines.
pub(crate) struct Source {
    /// The path relative to the repository root.
    pub(crate) path: String,
    pub(crate) text: String,
    /// The text with comments and literals blanked out. Byte offsets and line numbers are preserved.
    pub(crate) code: String,
    /// For each line, whether it contains only a comment.
    pub(crate) comment: Vec<bool>,
    /// For each line, whether it belongs to a `#[cfg(test)]` item.
    pub(crate) test: Vec<bool>,
}

impl Source {
    pub(crate) fn parse(path: &str, text: String) -> Self {
        let blanked = strip_comments_and_literals(&text);
        let lines = text.lines().count();
        let mut source = Self {
            path: path.to_string(),
            text,
            code: blanked.code,
            comment: line_flags(lines, &blanked.comment),
            test: vec![false; lines],
        };
        source.mark_tests();
        source
    }

    /// Whether the whole file is test, bench, generated or other code that is not part of the product.
    pub(crate) fn is_test_file(&self) -> bool {
        is_test_path(&self.path)
    }

    /// Counts the production lines that are neither blank nor only a comment.
    pub(crate) fn production_code_lines(&self) -> usize {
        if self.is_test_file() {
            return 0;
        }

        let lines = self.text.lines().zip(&self.comment).zip(&self.test);
        let is_code = |((line, is_comment), is_test): &((&str, &bool), &bool)| {
            !line.trim().is_empty() && !**is_comment && !**is_test
        };
        lines.filter(is_code).count()
    }

    /// Returns the source without comments, literals and `#[cfg(test)]` items. Line numbers are preserved.
    pub(crate) fn production_code(&self) -> String {
        let lines =
            self.code.lines().enumerate().map(|(at, line)| {
                if self.test.get(at).copied().unwrap_or(false) { "" } else { line }
            });
        lines.collect::<Vec<_>>().join("\n")
    }

    fn mark_tests(&mut self) {
        let code = &self.code;
        for (start, _) in code.match_indices('#') {
            let item = &code[start..];
            if !item.starts_with("#[cfg(test)]") && !item.starts_with("#[cfg(all(test") {
                continue;
            }

            let Some(open) = item.find(['{', ';']) else { return };
            let end = if item[open..].starts_with('{') { matching_brace(item, open) } else { open };

            let lines = self.test.iter_mut().skip(count_newlines(&code[..start]));
            for is_test in lines.take(count_newlines(&item[..end]) + 1) {
                *is_test = true;
            }
        }
    }
}

/// Whether a path is test, bench, generated or other code that is not part of the product.
pub(crate) fn is_test_path(path: &str) -> bool {
    const TEST_DIRS: [&str; 8] =
        ["tests", "test", "benches", "fuzz", "examples", "testdata", "generated", "testkit"];
    let mut parts: Vec<&str> = path.split('/').collect();
    let file = parts.pop().unwrap_or_default();
    let stem = file.trim_end_matches(".rs");
    parts.iter().any(|p| TEST_DIRS.contains(p) || *p == "conformance" || *p == "sim")
        || stem == "tests"
        || stem == "generated"
        || stem.ends_with("_test")
        || stem.ends_with("_tests")
}

/// Returns the zero-based number of the line of each occurrence of `pattern`.
pub(crate) fn lines_containing(text: &str, pattern: &str) -> Vec<usize> {
    text.match_indices(pattern).map(|(at, _)| count_newlines(&text[..at])).collect()
}

/// Returns the sorted paths of all tracked and untracked, non-ignored files with this suffix.
pub(crate) fn list_files(root: &Path, suffix: &str) -> Result<Vec<PathBuf>> {
    let mut command = std::process::Command::new("git");
    command.current_dir(root).args(["ls-files", "--cached", "--others", "--exclude-standard"]);
    let listed = crate::process::capture_stdout(&mut command);
    let mut paths: Vec<PathBuf> = match listed {
        Ok(text) => text.lines().map(PathBuf::from).collect(),
        // A source archive is not a git repository, so this falls back to walking the directories.
        Err(_) => walk(root, Path::new("")).context("failed to list the source files")?,
    };
    paths.retain(|p| p.to_string_lossy().ends_with(suffix) && root.join(p).is_file());
    paths.sort();
    paths.dedup();
    Ok(paths)
}

/// Reads and parses every Rust source of the repository.
pub(crate) fn read_sources(root: &Path) -> Result<Vec<Source>> {
    let mut sources = Vec::new();
    for path in list_files(root, ".rs")? {
        let text = std::fs::read_to_string(root.join(&path))
            .with_context(|| path.display().to_string())?;
        sources.push(Source::parse(&path.to_string_lossy(), text));
    }
    Ok(sources)
}

fn walk(root: &Path, subdir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(root.join(subdir))? {
        let entry = entry?;
        let name = entry.file_name();
        let path = subdir.join(&name);
        if entry.file_type()?.is_dir() {
            if !matches!(name.to_str(), Some("target" | ".git" | "data" | "node_modules")) {
                found.extend(walk(root, &path)?);
            }
        } else {
            found.push(path);
        }
    }
    Ok(found)
}

struct StrippedSource {
    code: String,
    comment: Vec<usize>,
}

fn line_flags(lines: usize, set: &[usize]) -> Vec<bool> {
    let mut line_flags = vec![false; lines];
    for line in set {
        if let Some(flag) = line_flags.get_mut(*line) {
            *flag = true;
        }
    }
    line_flags
}

/// Blanks out comments and literals, preserving newlines.
fn strip_comments_and_literals(text: &str) -> StrippedSource {
    let mut out = StrippedSource { code: String::with_capacity(text.len()), comment: Vec::new() };
    let bytes = text.as_bytes();
    let mut at = 0;
    let mut line = 0;

    while at < bytes.len() {
        let Some(length) = literal_length(text, at) else {
            line += usize::from(bytes[at] == b'\n');
            at += 1;
            continue;
        };

        let literal = &text[at..at + length];
        if literal.starts_with('/') {
            record_comment(&text[..at], literal, line, &mut out);
        }

        out.code += &text[out.code.len()..at];
        for (index, part) in literal.split('\n').enumerate() {
            if index > 0 {
                out.code.push('\n');
                line += 1;
            }
            out.code += &" ".repeat(part.len());
        }
        at += length;
    }

    out.code += &text[out.code.len()..];
    out
}

fn record_comment(before: &str, comment: &str, line: usize, out: &mut StrippedSource) {
    let indentation = before.rsplit('\n').next().unwrap_or_default();
    if !indentation.trim_end().is_empty() {
        return;
    }

    out.comment.extend(line..=line + count_newlines(comment));
}

/// Returns the length in bytes of the comment or literal that starts at `at`, if there is one.
///
/// This runs for every byte of the repository in an unoptimized build, so it tests the first byte before anything else.
fn literal_length(text: &str, at: usize) -> Option<usize> {
    let bytes = text.as_bytes();
    if !matches!(bytes[at], b'/' | b'"' | b'\'' | b'r' | b'b') {
        return None;
    }

    match &bytes[at..] {
        [b'/', b'/', ..] => text[at..].split('\n').next().map(str::len),
        rest @ [b'/', b'*', ..] => Some(block_comment_length(rest)),
        rest @ [b'"', ..] => Some(string_length(rest)),
        [b'\'', ..] => char_length(&text[at..]),
        [b'r', b'"' | b'#', ..] | [b'b', b'r', b'"' | b'#', ..]
            if !text[..at].ends_with(is_identifier_char) =>
        {
            raw_string_length(&text[at..])
        }
        _ => None,
    }
}

fn block_comment_length(input: &[u8]) -> usize {
    let mut depth = 1;
    let mut end = 2;
    while end < input.len() && depth > 0 {
        if input[end..].starts_with(b"/*") {
            depth += 1;
            end += 2;
        } else if input[end..].starts_with(b"*/") {
            depth -= 1;
            end += 2;
        } else {
            end += 1;
        }
    }
    end
}

fn string_length(input: &[u8]) -> usize {
    let mut end = 1;
    while end < input.len() && input[end] != b'"' {
        end += if input[end] == b'\\' { 2 } else { 1 };
    }
    (end + 1).min(input.len())
}

/// Returns `None` for a raw identifier.
fn raw_string_length(input: &str) -> Option<usize> {
    let (hashes, content) = input.trim_start_matches(['b', 'r']).split_once('"')?;
    if hashes.contains(|c| c != '#') {
        return None;
    }

    let (_, rest) = content.split_once(&format!("\"{hashes}"))?;
    Some(input.len() - rest.len())
}

/// Returns `None` for a lifetime.
fn char_length(input: &str) -> Option<usize> {
    let mut chars = input.char_indices().skip(1);
    let is_quote = |(_, c): &(usize, char)| *c == '\'';

    let (end, _) = match chars.next()? {
        // The escaped character may be a quote.
        (_, '\\') => chars.skip(1).find(is_quote)?,
        _ => chars.next().filter(is_quote)?,
    };
    Some(end + 1)
}

fn is_identifier_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn count_newlines(text: &str) -> usize {
    text.matches('\n').count()
}

/// Finds the closing brace that matches the one at `open`, or the end of the text if there is none.
fn matching_brace(code: &str, open: usize) -> usize {
    let mut depth = 0_i32;
    for (i, byte) in code[open..].bytes().enumerate() {
        match byte {
            b'{' => depth += 1,
            b'}' => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return open + i;
        }
    }
    code.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Source {
        Source::parse("crates/x/src/lib.rs", text.to_string())
    }

    #[test]
    fn braces_in_literals_and_comments_are_ignored() {
        let source = parse(
            "//! Head.\n#[cfg(test)]\nfn one() {\n    let a = \"}\"; // }\n    let b = '}';\n    r#\"}\"#;\n}\nfn two() {}\n",
        );
        assert_eq!(source.test, [false, true, true, true, true, true, true, false]);
        assert!(source.comment[0] && !source.comment[3]);
    }

    #[test]
    fn literals_and_comments_are_blanked_byte_for_byte() {
        for literal in ["'é'", r"'\''", r"'\u{e9}'", r#""é\"""#, "br#\"\"é\"#", "/* /* é */ */"]
        {
            let source = parse(&format!("é(r#type, {literal}) / 2"));
            assert_eq!(source.code, format!("é(r#type, {}) / 2", " ".repeat(literal.len())));
        }
    }

    #[test]
    fn lifetimes_are_not_character_literals() {
        let source = parse("fn f<'a>(x: &'a str) -> &'a str {\n    x\n}\n");
        assert_eq!(source.code, source.text);
    }

    #[test]
    fn tests_are_not_production() {
        let source = parse("fn ships() {}\n#[cfg(test)]\nmod tests {\n    fn helper() {}\n}\n");
        assert_eq!(source.production_code_lines(), 1);
        assert!(
            is_test_path("crates/log/tests/crash.rs") && !is_test_path("crates/log/src/log.rs")
        );
    }
}
