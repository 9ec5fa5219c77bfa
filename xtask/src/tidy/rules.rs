//! Rules about one source file.

use super::Violation;
use crate::dag;
use crate::source::{Source, lines_containing};

/// Calls that a pure crate must not make, and what to do instead.
const IMPURE_CALLS: [(&str, &str); 9] = [
    ("Instant::now", "take `now: MonoTime` as an argument"),
    ("SystemTime::now", "take `WallTime` as an argument"),
    ("thread::spawn", "spawn the thread in the crate that drives this core"),
    ("thread::sleep", "return a deadline from poll_timeout"),
    ("std::net::Tcp", "sockets belong to `net`"),
    ("std::fs::", "use the trait `Storage` of crate `log`"),
    ("std::env::var", "take the value as an argument"),
    ("tokio::", "a core takes events and returns effects"),
    ("rand::", "take the random number as an argument"),
];

/// Paths that are exempt from an entry of [`IMPURE_CALLS`], each with the permitted call.
const PURITY_EXCEPTIONS: [(&str, &str); 3] = [
    ("crates/log/src/storage/", "std::fs::"),
    // An injected fault, for tests.
    ("crates/log/src/storage/fs.rs", "thread::sleep"),
    // `FileRange` only holds a file handle; the I/O happens in `net`.
    ("crates/codec/src/records.rs", "std::fs::"),
];

pub(super) fn check(source: &Source, violations: &mut Vec<Violation>) {
    check_module_comment(source, violations);
    check_unfinished_work(source, violations);
    check_tests_come_last(source, violations);
    if source.path.starts_with("crates/") || source.path.starts_with("benches/") {
        check_banned_test_calls(source, violations);
    }
    // The `types` crate is exempt: it matches on integers, which requires a catch-all arm.
    if source.path.ends_with("/src/error_code.rs") && !source.path.starts_with("crates/types/") {
        check_no_catch_all(source, violations);
    }
    check_core_purity(source, violations);
    check_unsafe_code(source, violations);
    check_file_length(source, violations);
    check_bare_integers(source, violations);
    check_vague_words(source, violations);
}

/// Maximum number of lines in a file, excluding tests, comments and blank lines.
/// Data tables (`table.rs` and `table/`) are exempt.
const FILE_LINES_MAX: usize = 600;

fn check_file_length(source: &Source, violations: &mut Vec<Violation>) {
    let is_table = source.path.contains("/table/") || source.path.ends_with("/table.rs");
    let lines = source.production_code_lines();
    if lines > FILE_LINES_MAX && !is_table {
        let problem = format!("{lines} lines of code exceed the limit of {FILE_LINES_MAX}");
        violations.push(violation(source, 0, problem, "split the file by responsibility"));
    }
}

/// Rejects `i64` in the public functions of core crates, because offsets, timestamps and producer ids are easy to mix
/// up. Sizes and counts are unsigned, so the rule does not affect them.
fn check_bare_integers(source: &Source, violations: &mut Vec<Violation>) {
    if source.is_test_file() || !crate_name(source).is_some_and(dag::requires_newtypes) {
        return;
    }
    let code = source.production_code();
    for (start, _) in code.match_indices("pub fn ") {
        let signature = code[start..].split(['{', ';']).next().unwrap_or_default();
        let is_conversion =
            ["fn from_", "fn to_", "fn as_"].iter().any(|it| signature.contains(it));
        if signature.contains("i64") && !is_conversion {
            let line = code[..start].matches('\n').count();
            violations.push(violation(
                source,
                line,
                "`i64` in a public function of a core",
                "use a newtype of crate `types`",
            ));
        }
    }
}

fn check_vague_words(source: &Source, violations: &mut Vec<Violation>) {
    const VAGUE: [&str; 5] = ["whoever", "somebody", "someone", "anybody", "nobody"];
    let lines = source.text.lines().zip(&source.comment).enumerate();
    for (at, (line, _)) in lines.filter(|(_, (_, is_comment))| **is_comment) {
        let mut words = line.split(|c: char| !c.is_alphanumeric() && c != '_');
        if let Some(word) = words.find(|word| VAGUE.iter().any(|it| word.eq_ignore_ascii_case(it)))
        {
            let advice = "name who acts: the leader, the client, the caller";
            violations.push(violation(source, at, format!("`{word}` in a comment"), advice));
        }
    }
}

fn crate_name(source: &Source) -> Option<&str> {
    source.path.strip_prefix("crates/")?.split('/').next()
}

/// Returns the marker of unfinished work in a line, if any.
fn find_unfinished_marker(line: &str) -> Option<&'static str> {
    // Split with `concat!`, so that this rule does not flag its own source.
    const MARKS: [&str; 4] =
        [concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X"), concat!("HA", "CK")];
    let is_word = |c: Option<char>| c.is_some_and(|c| c.is_alphanumeric() || c == '_');
    MARKS.into_iter().find(|mark| {
        line.match_indices(mark).any(|(at, _)| {
            !is_word(line[..at].chars().next_back())
                && !is_word(line[at + mark.len()..].chars().next())
        })
    })
}

fn violation(
    source: &Source,
    line: usize,
    problem: impl Into<String>,
    advice: &'static str,
) -> Violation {
    Violation { location: format!("{}:{}", source.path, line + 1), problem: problem.into(), advice }
}

fn check_module_comment(source: &Source, violations: &mut Vec<Violation>) {
    let first = source.text.lines().find(|l| !l.trim().is_empty()).unwrap_or_default();
    let included = first.starts_with("#![doc = include_str!");
    if !first.starts_with("//!") && !included {
        violations.push(violation(
            source,
            0,
            "no `//!` comment",
            "start the file with a comment that states its purpose",
        ));
    }
}

fn check_unfinished_work(source: &Source, violations: &mut Vec<Violation>) {
    const MACROS: [&str; 3] = ["todo!", "unimplemented!", "dbg!"];
    for (at, line) in source.text.lines().enumerate().filter(|(_, line)| line.contains("//")) {
        if let Some(mark) = find_unfinished_marker(line) {
            violations.push(violation(
                source,
                at,
                format!("{mark} comment"),
                "do it now, or open an issue",
            ));
        }
    }

    for name in MACROS {
        for at in lines_containing(&source.code, name) {
            violations.push(violation(
                source,
                at,
                format!("`{name}`"),
                "finish the code, or return an error",
            ));
        }
    }
}

fn check_tests_come_last(source: &Source, violations: &mut Vec<Violation>) {
    let mut inside = false;
    for (at, line) in source.code.lines().enumerate() {
        let is_test = source.test.get(at).copied().unwrap_or(false);
        inside |= is_test && line.trim_start().starts_with("mod tests {");
        if inside && !is_test && !line.trim().is_empty() {
            violations.push(violation(
                source,
                at,
                "code after `mod tests`",
                "put the tests at the end of the file",
            ));
            return;
        }
    }
}

fn check_banned_test_calls(source: &Source, violations: &mut Vec<Violation>) {
    const BANNED: [(&str, &str); 4] = [
        ("#[ignore", "run the test or delete it; long runs are `cargo xtask` commands"),
        ("#[should_panic", "return an error and assert on it"),
        ("thread::sleep(", "wait for a condition with `ottla_testkit::wait_for`"),
        ("time::sleep(", "wait for a condition with `ottla_testkit::wait_for`"),
    ];
    // Benchmarks are exempt: they sleep for pacing, not to wait for a result.
    let whole_file = source.is_test_file() && !source.path.contains("/benches/");
    for (word, advice) in BANNED {
        for at in lines_containing(&source.code, word) {
            if whole_file || source.test.get(at) == Some(&true) {
                violations.push(violation(source, at, format!("`{word}` in a test"), advice));
            }
        }
    }
}

fn check_no_catch_all(source: &Source, violations: &mut Vec<Violation>) {
    for (at, line) in source.production_code().lines().enumerate() {
        if is_catch_all(line) {
            violations.push(violation(
                source,
                at,
                "a catch-all pattern in an error code mapping",
                "name every variant, so that a new one must be given its Kafka code",
            ));
        }
    }
}

/// Whether a line starts a `match` arm whose pattern is `_` or a bare binding.
fn is_catch_all(line: &str) -> bool {
    let Some((pattern, _)) = line.trim_start().split_once(" =>") else { return false };
    let is_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    !["true", "false"].contains(&pattern) && pattern.chars().all(is_name)
}

fn check_core_purity(source: &Source, violations: &mut Vec<Violation>) {
    if source.is_test_file()
        || !crate_name(source).is_some_and(|it| dag::pure_crates().contains(&it))
    {
        return;
    }

    let code = source.production_code();
    for (word, advice) in &IMPURE_CALLS {
        for at in lines_containing(&code, word) {
            let allowed = PURITY_EXCEPTIONS
                .iter()
                .any(|(path, allowed)| source.path.starts_with(path) && allowed == word);
            if !allowed {
                violations.push(violation(source, at, format!("`{word}` in a core"), advice));
            }
        }
    }
}

/// Reports exceptions that no code needs any more.
pub(super) fn check_unused_exceptions(sources: &[Source], violations: &mut Vec<Violation>) {
    let used = |path: &str, word: &str| {
        let mut matching = sources.iter().filter(|source| source.path.starts_with(path));
        matching.any(|source| source.production_code().contains(word))
    };
    let exceptions = PURITY_EXCEPTIONS.iter().copied();
    for (path, word) in exceptions.chain(UNSAFE_PATHS.map(|path| (path, "unsafe "))) {
        if !used(path, word) {
            violations.push(Violation {
                location: path.into(),
                problem: format!("the exception for `{word}` is unused"),
                advice: "remove it from xtask/src/tidy/rules.rs",
            });
        }
    }
}

/// Where unsafe code is allowed. The testkit needs it for a counting allocator and an ioctl that simulates power loss,
/// and the simulated kernel to start its first process.
const UNSAFE_PATHS: [&str; 4] = [
    "crates/sys/",
    "crates/sim-os/src/supervisor/sandbox.rs",
    "crates/testkit/src/memory.rs",
    "crates/testkit/src/power_cut_disk.rs",
];

fn check_unsafe_code(source: &Source, violations: &mut Vec<Violation>) {
    if !source.code.contains("unsafe ")
        || UNSAFE_PATHS.iter().any(|path| source.path.starts_with(path))
    {
        return;
    }
    for (at, line) in source.production_code().lines().enumerate() {
        if line.contains("unsafe {") || line.contains("unsafe fn") || line.contains("unsafe impl") {
            violations.push(violation(
                source,
                at,
                "unsafe outside crate `sys`",
                "offer a safe function in `sys`, and justify it in docs/decisions",
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CORE: &str = "crates/log/src/a.rs";
    const SHELL: &str = "crates/broker/src/a.rs";
    const TEST: &str = "crates/log/tests/a.rs";

    /// The violations of a file with a module comment and this body.
    fn problems(path: &str, body: &str) -> Vec<String> {
        let mut found = Vec::new();
        check(&Source::parse(path, format!("//! A file.\n{body}\n")), &mut found);
        found.into_iter().map(|it| it.problem).collect()
    }

    #[test]
    fn each_rule_reports_a_planted_violation_only_where_it_applies() {
        let long = "/// A function.\nfn f() {}\n\n".repeat(FILE_LINES_MAX + 1);
        let catch_all = "match x {\n    true => 1,\n    other => 2,\n}";
        for (path, exempt_path, body, expected) in [
            (CORE, Some(SHELL), "fn f() { Instant::now(); }", "`Instant::now` in a core"),
            (
                CORE,
                Some("crates/log/src/storage/fs.rs"),
                "fn f() { std::fs::read(p); }",
                "in a core",
            ),
            (CORE, Some(SHELL), "pub fn end(&self) -> i64 {}", "`i64` in a public function"),
            (SHELL, Some("crates/sys/src/a.rs"), "unsafe fn f() {}", "unsafe outside"),
            (SHELL, Some("crates/config/src/table/a.rs"), &long, "601 lines"),
            ("crates/broker/src/error_code.rs", Some(SHELL), catch_all, "catch-all"),
            (TEST, None, "#[ignore]\nfn t() {}", "in a test"),
            (TEST, None, "#[should_panic]\nfn t() {}", "in a test"),
            (TEST, Some(SHELL), "fn t() { std::thread::sleep(d); }", "in a test"),
            (TEST, Some(SHELL), "fn t() { time::sleep(d); }", "in a test"),
            (SHELL, None, "fn f() { todo!() }", "`todo!`"),
            (SHELL, None, concat!("// TO", "DO: later"), "comment"),
            (SHELL, None, "/// Somebody waits.", "`Somebody` in a comment"),
            (SHELL, None, "#[cfg(test)]\nmod tests {\n}\nfn late() {}", "code after `mod tests`"),
        ] {
            let found = problems(path, body);
            assert!(matches!(&found[..], [only] if only.contains(expected)), "{body}: {found:?}");
            assert!(exempt_path.is_none_or(|path| problems(path, body).is_empty()), "{body}");
        }
    }

    #[test]
    fn conversions_identifiers_and_test_modules_are_exempt() {
        for body in [
            "pub fn from_wire(raw: i64) -> Self {}\nfn private(raw: i64) {}",
            concat!("fn nobody_waits() {} // XX", "XL"),
            "#[cfg(test)]\nmod tests {\n    fn g() { Instant::now(); }\n}",
        ] {
            assert!(problems(CORE, body).is_empty(), "{body}");
        }
    }

    #[test]
    fn a_missing_module_comment_is_reported() {
        let mut found = Vec::new();
        check(&Source::parse(CORE, "fn f() {}\n".to_owned()), &mut found);
        assert!(matches!(&found[..], [only] if only.location == format!("{CORE}:1")));
    }

    #[test]
    fn an_exception_is_reported_until_it_is_used() {
        let is_reported = |sources: &[Source]| {
            let mut found = Vec::new();
            check_unused_exceptions(sources, &mut found);
            found.iter().any(|it| it.location == "crates/sys/")
        };
        let user = Source::parse("crates/sys/src/a.rs", "unsafe fn f() {}\n".to_owned());
        assert!(is_reported(&[]) && !is_reported(&[user]));
    }
}
