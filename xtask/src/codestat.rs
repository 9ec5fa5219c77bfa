//! `cargo xtask codestat`: prints source code statistics.
//!
//! The numbers are heuristic: ignore differences below 10%.

use std::collections::BTreeMap;

use anyhow::Result;

use crate::source::{self, Source};
use crate::workspace;

/// Options of `cargo xtask codestat`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Count only files under these directories; by default, report each crate and the total.
    prefixes: Vec<String>,
}

/// Prints a table of all statistics.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let sources = source::read_sources(&workspace::root())?;
    let mut groups: BTreeMap<String, Vec<&Source>> = BTreeMap::new();
    for source in &sources {
        if arguments.prefixes.is_empty() {
            groups.entry(crate_of(&source.path)).or_default().push(source);
            groups.entry("all".into()).or_default().push(source);
        }
        for prefix in arguments.prefixes.iter().filter(|p| source.path.starts_with(p.as_str())) {
            groups.entry(prefix.clone()).or_default().push(source);
        }
    }
    println!(
        "{:<14}{:>6}{:>8}{:>7}{:>6}{:>6}{:>7}{:>7}{:>6}{:>6}{:>6}{:>7}{:>9}{:>5}{:>6}{:>9}{:>10}{:>9}{:>7}{:>8}",
        "crate",
        "files",
        "lines",
        "f.med",
        "p90",
        "max",
        "fns",
        "fn.med",
        "p90",
        "p99",
        "max",
        "%<=70",
        "%comment",
        "%doc",
        "%head",
        "unwrap/k",
        "assert/fn",
        "unsafe/k",
        "todo/k",
        "t:p"
    );
    for (label, members) in &groups {
        println!("{}", CodeStats::from_sources(members).format_row(label));
    }
    for (label, members) in &groups {
        let stats = CodeStats::from_sources(members);
        println!(
            "{label}: biggest file {}, biggest function {}",
            stats.biggest_file, stats.biggest_function
        );
    }
    Ok(())
}

fn crate_of(path: &str) -> String {
    let mut parts = path.split('/');
    match (parts.next(), parts.next()) {
        (Some("crates"), Some(name)) => name.to_string(),
        (Some(first), _) => first.to_string(),
        _ => "?".to_string(),
    }
}

#[derive(Default)]
struct CodeStats {
    files: Vec<usize>,
    functions: Vec<usize>,
    code: usize,
    comment: usize,
    doc: usize,
    module_docs: usize,
    unwraps: usize,
    asserts: usize,
    unsafes: usize,
    todos: usize,
    test_lines: usize,
    biggest_file: String,
    biggest_function: String,
}

impl CodeStats {
    fn from_sources(sources: &[&Source]) -> Self {
        let mut stats = Self::default();
        for source in sources {
            stats.add(source);
        }
        stats.files.sort_unstable();
        stats.functions.sort_unstable();
        stats
    }

    fn add(&mut self, source: &Source) {
        let all = source.text.lines().count();
        let lines = source.production_lines();
        self.test_lines += all - lines;
        if source.is_test_file() {
            return;
        }
        if self.files.iter().all(|f| *f < lines) {
            self.biggest_file = format!("{} ({lines})", source.path);
        }
        self.files.push(lines);
        self.module_docs += usize::from(source.text.trim_start().starts_with("//!"));
        self.add_lines(source);
        let code = source.production_code();
        self.unwraps += count_matches(&code, &[".unwrap(", ".expect("]);
        self.asserts +=
            count_matches(&code, &["assert!", "assert_eq!", "assert_ne!", "unreachable!"]);
        self.unsafes += count_matches(&code, &["unsafe {", "unsafe fn", "unsafe impl"]);
        for function in source.functions() {
            if self.functions.iter().all(|f| *f < function.lines) {
                self.biggest_function =
                    format!("{} in {} ({})", function.name, source.path, function.lines);
            }
            self.functions.push(function.lines);
        }
    }

    fn add_lines(&mut self, source: &Source) {
        for (at, line) in source.text.lines().enumerate() {
            if source.test[at] {
                continue;
            }
            self.todos += usize::from(crate::tidy::find_unfinished_marker(line).is_some());
            if source.comment[at] {
                self.comment += 1;
                self.doc += usize::from(source.doc[at]);
            } else if !line.trim().is_empty() {
                self.code += 1;
            }
        }
    }

    fn format_row(&self, label: &str) -> String {
        let lines: usize = self.files.iter().sum();
        let short = self.functions.iter().filter(|f| **f <= 70).count();
        let total = self.code + self.comment;
        format!(
            "{label:<14}{:>6}{lines:>8}{:>7}{:>6}{:>6}{:>7}{:>7}{:>6}{:>6}{:>6}{:>7}{:>9}{:>5}{:>6}{:>9}{:>10}{:>9}{:>7}{:>8}",
            self.files.len(),
            quantile(&self.files, 50),
            quantile(&self.files, 90),
            quantile(&self.files, 100),
            self.functions.len(),
            quantile(&self.functions, 50),
            quantile(&self.functions, 90),
            quantile(&self.functions, 99),
            quantile(&self.functions, 100),
            format_ratio(100 * short, self.functions.len(), 1),
            format_ratio(100 * self.comment, total, 0),
            format_ratio(100 * self.doc, total, 0),
            format_ratio(100 * self.module_docs, self.files.len(), 0),
            format_ratio(1000 * self.unwraps, self.code, 1),
            format_ratio(self.asserts, self.functions.len(), 2),
            format_ratio(1000 * self.unsafes, self.code, 1),
            format_ratio(1000 * self.todos, self.code, 1),
            format_ratio(self.test_lines, lines, 2),
        )
    }
}

fn count_matches(code: &str, patterns: &[&str]) -> usize {
    patterns.iter().map(|w| code.matches(w).count()).sum()
}

fn quantile(sorted: &[usize], percent: usize) -> usize {
    let at = (sorted.len() * percent / 100).min(sorted.len().saturating_sub(1));
    sorted.get(at).copied().unwrap_or(0)
}

/// Formats a ratio with `decimals` decimal places, using integer arithmetic to avoid float rounding errors.
fn format_ratio(numerator: usize, denominator: usize, decimals: u32) -> String {
    let scale = 10_usize.pow(decimals);
    let scaled = (numerator * scale + denominator / 2) / denominator.max(1);
    if decimals == 0 {
        return scaled.to_string();
    }
    format!("{}.{:0width$}", scaled / scale, scaled % scale, width = decimals as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_lines_functions_and_asserts() {
        let text =
            "//! Head.\n\n/// Doc.\nfn f() {\n    assert!(true);\n}\n#[cfg(test)]\nmod tests {}\n";
        let source = Source::parse("crates/x/src/lib.rs", text.into());
        let stats = CodeStats::from_sources(&[&source]);
        assert_eq!(
            (stats.files.as_slice(), stats.functions.as_slice()),
            ([6].as_slice(), [3].as_slice())
        );
        assert_eq!((stats.code, stats.comment, stats.doc), (3, 2, 2));
        assert_eq!((stats.asserts, stats.module_docs, stats.test_lines), (1, 1, 2));
    }

    #[test]
    fn ratios_round_to_nearest() {
        assert_eq!(format_ratio(1, 3, 2), "0.33");
        assert_eq!(format_ratio(2, 3, 1), "0.7");
        assert_eq!(format_ratio(5, 0, 0), "5");
    }
}
