//! Scans Rust sources as text to find comments, test code and function boundaries.
//!
//! This is a heuristic lexer, not a parser: it blanks comments and literals so that braces can be counted. `codestat`
//! and `tidy` share it, so that they agree on what a line of production code is.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// A source file with a classification of its lines.
pub(crate) struct Source {
    /// The path relative to the repository root.
    pub(crate) path: String,
    pub(crate) text: String,
    /// The text with comments and literals blanked out. Character and line positions are preserved.
    pub(crate) code: Vec<char>,
    /// For each line, whether it contains only a comment.
    pub(crate) comment: Vec<bool>,
    /// For each line, whether it is a doc comment.
    pub(crate) doc: Vec<bool>,
    /// For each line, whether it belongs to a `#[cfg(test)]` item.
    pub(crate) test: Vec<bool>,
}

pub(crate) struct Function {
    pub(crate) name: String,
    /// The number of lines from the signature to the closing brace.
    pub(crate) lines: usize,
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
            doc: line_flags(lines, &blanked.doc),
            test: vec![false; lines],
        };
        source.mark_tests();
        source
    }

    /// Whether the whole file is test, bench, generated or other code that is not part of the product.
    pub(crate) fn is_test_file(&self) -> bool {
        is_test_path(&self.path)
    }

    pub(crate) fn production_lines(&self) -> usize {
        if self.is_test_file() { 0 } else { self.test.iter().filter(|t| !**t).count() }
    }

    /// Returns the source without comments, literals and `#[cfg(test)]` items. Line numbers are preserved.
    pub(crate) fn production_code(&self) -> String {
        let code: String = self.code.iter().collect();
        let lines = code
            .lines()
            .enumerate()
            .map(|(at, line)| if self.test.get(at).copied().unwrap_or(false) { "" } else { line });
        lines.collect::<Vec<_>>().join("\n")
    }

    /// Returns the functions in production code that have a body.
    pub(crate) fn functions(&self) -> Vec<Function> {
        let code: Vec<char> = self.production_code().chars().collect();
        let mut found = Vec::new();
        let mut at = 0;
        while let Some(start) = find(&code, at, "fn ") {
            at = start + 3;
            let is_inside_token =
                start > 0 && !matches!(code[start - 1], ' ' | '\n' | '(' | ';' | '{' | '}');
            let name: String =
                code[at..].iter().take_while(|c| c.is_alphanumeric() || **c == '_').collect();
            if is_inside_token || name.is_empty() {
                continue;
            }
            let Some(open) = body_start(&code, at) else { continue };
            let close = matching_brace(&code, open);
            let lines = line_of(&code, close) - line_of(&code, start) + 1;
            found.push(Function { name, lines });
        }
        found
    }

    fn mark_tests(&mut self) {
        let mut at = 0;
        while let Some(start) =
            find(&self.code, at, "#[cfg(test)]").or_else(|| find(&self.code, at, "#[cfg(all(test"))
        {
            let open = (start..self.code.len()).find(|i| matches!(self.code[*i], '{' | ';'));
            let Some(open) = open else { return };
            let end = if self.code[open] == '{' { matching_brace(&self.code, open) } else { open };
            for line in line_of(&self.code, start)..=line_of(&self.code, end) {
                if let Some(flag) = self.test.get_mut(line) {
                    *flag = true;
                }
            }
            at = end + 1;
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
    code: Vec<char>,
    comment: Vec<usize>,
    doc: Vec<usize>,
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
    let input: Vec<char> = text.chars().collect();
    let mut out = StrippedSource {
        code: Vec::with_capacity(input.len()),
        comment: Vec::new(),
        doc: Vec::new(),
    };
    let mut at = 0;
    let mut line = 0;
    while at < input.len() {
        let end = literal_end(&input, at);
        let is_comment = matches_at(&input, at, "//") || matches_at(&input, at, "/*");
        if is_comment {
            record_comment(&input, at, end, line, &mut out);
        }
        if end == at {
            line += usize::from(input[at] == '\n');
            out.code.push(input[at]);
            at += 1;
            continue;
        }
        for c in &input[at..end] {
            line += usize::from(*c == '\n');
            out.code.push(if *c == '\n' { '\n' } else { ' ' });
        }
        at = end;
    }
    out
}

fn record_comment(input: &[char], at: usize, end: usize, line: usize, out: &mut StrippedSource) {
    let starts_line =
        input[..at].iter().rev().take_while(|c| **c != '\n').all(|c| c.is_whitespace());
    if !starts_line {
        return;
    }
    let newlines = input[at..end].iter().filter(|c| **c == '\n').count();
    let doc = ["//!", "/*!", "/**"].iter().any(|s| matches_at(input, at, s))
        || (matches_at(input, at, "///") && !matches_at(input, at, "////"));
    for covered in line..=line + newlines {
        out.comment.push(covered);
        if doc {
            out.doc.push(covered);
        }
    }
}

/// Returns the end of the comment or literal that starts at `at`, or `at` if there is none.
fn literal_end(input: &[char], at: usize) -> usize {
    if matches_at(input, at, "//") {
        return (at..input.len()).find(|i| input[*i] == '\n').unwrap_or(input.len());
    }
    if matches_at(input, at, "/*") {
        return block_comment_end(input, at);
    }
    let in_word = at > 0 && (input[at - 1].is_alphanumeric() || input[at - 1] == '_');
    match input[at] {
        'r' | 'b' if !in_word => raw_string_end(input, at).unwrap_or(at),
        '"' => {
            let mut end = at + 1;
            while end < input.len() && input[end] != '"' {
                end += if input[end] == '\\' { 2 } else { 1 };
            }
            (end + 1).min(input.len())
        }
        '\'' => char_end(input, at).unwrap_or(at),
        _ => at,
    }
}

fn block_comment_end(input: &[char], at: usize) -> usize {
    let mut depth = 1;
    let mut end = at + 2;
    while end < input.len() && depth > 0 {
        if matches_at(input, end, "/*") {
            depth += 1;
            end += 2;
        } else if matches_at(input, end, "*/") {
            depth -= 1;
            end += 2;
        } else {
            end += 1;
        }
    }
    end.min(input.len())
}

fn raw_string_end(input: &[char], at: usize) -> Option<usize> {
    let mut next = at + usize::from(input[at] == 'b');
    if input.get(next) != Some(&'r') {
        return None;
    }
    next += 1;
    let hashes = input[next..].iter().take_while(|c| **c == '#').count();
    next += hashes;
    if input.get(next) != Some(&'"') {
        return None;
    }
    let closing: String = std::iter::once('"').chain(std::iter::repeat_n('#', hashes)).collect();
    let end = find(input, next + 1, &closing)?;
    Some(end + closing.len())
}

/// Returns the end of a character literal, or `None` for a lifetime.
fn char_end(input: &[char], at: usize) -> Option<usize> {
    if input.get(at + 1) == Some(&'\\') {
        let end = (at + 3..(at + 13).min(input.len())).find(|i| input[*i] == '\'')?;
        return Some(end + 1);
    }
    (input.get(at + 2) == Some(&'\'')).then_some(at + 3)
}

fn matches_at(input: &[char], at: usize, pattern: &str) -> bool {
    pattern.chars().enumerate().all(|(i, c)| input.get(at + i) == Some(&c))
}

fn find(input: &[char], from: usize, pattern: &str) -> Option<usize> {
    (from..input.len()).find(|at| matches_at(input, *at, pattern))
}

fn line_of(code: &[char], at: usize) -> usize {
    code[..at.min(code.len())].iter().filter(|c| **c == '\n').count()
}

/// Finds the opening brace of the function whose name starts at `at`. Returns `None` if it has no body.
fn body_start(code: &[char], at: usize) -> Option<usize> {
    let mut depth = 0_i32;
    for (i, c) in code.iter().enumerate().skip(at) {
        match c {
            '(' | '[' => depth += 1,
            ')' | ']' => depth -= 1,
            '{' if depth == 0 => return Some(i),
            ';' if depth == 0 => return None,
            _ => {}
        }
    }
    None
}

/// Finds the closing brace that matches the one at `open`, or the last character if there is none.
fn matching_brace(code: &[char], open: usize) -> usize {
    let mut depth = 0_i32;
    for (i, c) in code.iter().enumerate().skip(open) {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return i;
        }
    }
    code.len().saturating_sub(1)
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
            "//! Head.\nfn one() {\n    let a = \"}\"; // }\n    let b = '}';\n    r#\"}\"#;\n}\nfn two() {}\n",
        );
        let functions = source.functions();
        let lengths: Vec<_> = functions.iter().map(|f| (f.name.as_str(), f.lines)).collect();
        assert_eq!(lengths, [("one", 5), ("two", 1)]);
        assert!(source.comment[0] && source.doc[0] && !source.comment[2]);
    }

    #[test]
    fn lifetimes_are_not_character_literals() {
        let source = parse("fn f<'a>(x: &'a str) -> &'a str {\n    x\n}\n");
        assert_eq!(source.functions()[0].lines, 3);
    }

    #[test]
    fn tests_are_not_production() {
        let source = parse("fn ships() {}\n#[cfg(test)]\nmod tests {\n    fn helper() {}\n}\n");
        assert_eq!(source.production_lines(), 1);
        assert_eq!(source.functions().len(), 1);
        assert!(
            is_test_path("crates/log/tests/crash.rs") && !is_test_path("crates/log/src/log.rs")
        );
    }
}
