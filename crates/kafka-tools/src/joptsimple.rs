//! A joptsimple-compatible option parser: `--name value`, `--name=value` or `-name value`. An option's argument may
//! itself look like an option; positional arguments are ignored.
//!
//! Each tool defines the meaning of its options and their valid combinations. Abbreviations are not supported, since
//! none of the tools allows them.

use std::collections::HashMap;
use std::fmt::Write;

/// The kind of an option's argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ArgumentKind {
    None,
    /// A required argument, with its placeholder in the usage message.
    Required(&'static str),
    Optional(&'static str),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct OptionSpec {
    /// The option's name, without dashes.
    pub name: &'static str,
    pub argument: ArgumentKind,
    /// The help text.
    pub about: &'static str,
}

/// Defines an option that takes no argument.
pub(crate) const fn flag(name: &'static str, about: &'static str) -> OptionSpec {
    OptionSpec { name, argument: ArgumentKind::None, about }
}

/// Defines an option with a required argument.
pub(crate) const fn option_with_argument(
    name: &'static str,
    placeholder: &'static str,
    about: &'static str,
) -> OptionSpec {
    OptionSpec { name, argument: ArgumentKind::Required(placeholder), about }
}

/// A parsed command line.
#[derive(Debug, Default)]
pub(crate) struct Options {
    values: HashMap<&'static str, Vec<Option<String>>>,
    /// Names in the order of the command line, with repetitions.
    order: Vec<&'static str>,
    empty: bool,
}

const HELP: [OptionSpec; 2] =
    [flag("help", "Print usage information."), flag("version", "Display Kafka version.")];

impl Options {
    /// Parses a command line; error messages match joptsimple's.
    pub(crate) fn parse(specs: &[OptionSpec], arguments: &[String]) -> Result<Self, String> {
        let mut options = Self { empty: arguments.is_empty(), ..Self::default() };
        let mut remaining = arguments.iter();
        while let Some(arg) = remaining.next() {
            if arg == "--" {
                break;
            }

            let option = match arg.strip_prefix("--").or_else(|| arg.strip_prefix('-')) {
                // Positional arguments, including a lone `-`, are ignored.
                None | Some("") => continue,
                Some(option) => option,
            };
            let (name, inline) = match option.split_once('=') {
                Some((name, "")) => (name, None),
                Some((name, value)) => (name, Some(value)),
                None => (option, None),
            };

            let spec = specs.iter().chain(&HELP).find(|candidate| candidate.name == name);
            let Some(spec) = spec else {
                // After a single dash each letter is a separate option.
                let has_single_dash = !arg.starts_with("--");
                let name = if has_single_dash { name.get(..1).unwrap_or(name) } else { name };
                return Err(format!("{name} is not a recognized option"));
            };

            let value = match spec.argument {
                ArgumentKind::None => None,
                ArgumentKind::Required(_) => {
                    let value = inline.or_else(|| remaining.next().map(String::as_str));
                    let missing = || format!("Option {name} requires an argument");
                    Some(value.ok_or_else(missing)?.to_owned())
                }
                ArgumentKind::Optional(_) => {
                    let next_is_value =
                        remaining.as_slice().first().is_some_and(|next| !next.starts_with('-'));
                    match inline {
                        Some(value) => Some(value.to_owned()),
                        None if next_is_value => remaining.next().cloned(),
                        None => None,
                    }
                }
            };

            options.values.entry(spec.name).or_default().push(value);
            options.order.push(spec.name);
        }

        Ok(options)
    }

    /// Whether the command line was empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.empty
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// The argument of an option. Fails if the option is given more than once.
    pub(crate) fn value(&self, name: &str) -> Result<Option<&str>, String> {
        match self.values.get(name).map(Vec::as_slice) {
            None => Ok(None),
            Some([value]) => Ok(value.as_deref()),
            Some(_) => Err(format!(
                "Found multiple arguments for option {name}, but you asked for only one"
            )),
        }
    }

    /// Like [`Self::value`], as a number.
    pub(crate) fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, String> {
        let parse = |text: &str| {
            let failed = |_| format!("Cannot parse argument '{text}' of option {name}");
            text.parse().map_err(failed)
        };
        self.value(name)?.map(parse).transpose()
    }

    /// The arguments of an option that may be repeated.
    pub(crate) fn values(&self, name: &str) -> Vec<&str> {
        self.values.get(name).into_iter().flatten().flatten().map(String::as_str).collect()
    }

    /// The options among `names` that are present, in command-line order, with repetitions.
    pub(crate) fn present_in_order(&self, names: &[&str]) -> Vec<&'static str> {
        self.order.iter().copied().filter(|name| names.contains(name)).collect()
    }

    /// The first option in `names` that is present.
    pub(crate) fn first_present<'a>(&self, names: &[&'a str]) -> Option<&'a str> {
        names.iter().copied().find(|name| self.has(name))
    }

    /// How many of these options are present.
    pub(crate) fn count(&self, names: &[&str]) -> usize {
        names.iter().filter(|name| self.has(name)).count()
    }

    /// Fails if one of `required` is missing.
    pub(crate) fn require(&self, required: &[&str]) -> Result<(), String> {
        match required.iter().find(|name| !self.has(name)) {
            Some(name) => Err(format!("Missing required argument \"[{name}]\"")),
            None => Ok(()),
        }
    }

    /// Fails if `used` is given together with one of `others`.
    pub(crate) fn check_mutually_exclusive(
        &self,
        used: &str,
        others: &[&str],
    ) -> Result<(), String> {
        match self.first_present(others) {
            Some(other) if self.has(used) => {
                Err(format!("Option \"[{used}]\" can't be used with option \"[{other}]\""))
            }
            _ => Ok(()),
        }
    }

    /// Like [`Self::require`], but with the joptsimple parser's own message, and skipped with `--help` or `--version`.
    pub(crate) fn require_at_parse_time(&self, required: &[&str]) -> Result<(), String> {
        if self.has("help") || self.has("version") {
            return Ok(());
        }
        let missing: Vec<&str> = required.iter().copied().filter(|name| !self.has(name)).collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(format!("Missing required option(s) [{}]", missing.join(", ")))
    }
}

/// Formats the two-column option table.
pub(crate) fn usage(specs: &[OptionSpec]) -> String {
    let mut rows: Vec<(String, &str)> = specs
        .iter()
        .chain(&HELP)
        .map(|spec| {
            let left = match spec.argument {
                ArgumentKind::None => format!("--{}", spec.name),
                ArgumentKind::Required(placeholder) => format!("--{} <{placeholder}>", spec.name),
                ArgumentKind::Optional(placeholder) => format!("--{} [{placeholder}]", spec.name),
            };
            (left, spec.about)
        })
        .collect();
    rows.sort();

    let mut text = format!(
        "{:<OPTION_COLUMN_WIDTH$}Description\n{:<OPTION_COLUMN_WIDTH$}-----------\n",
        "Option", "------"
    );
    for (option, about) in rows {
        // The option is printed once: beside the first line of its description, or above it if it is too wide.
        let mut left = option.as_str();
        for line in wrap_lines(about, WIDTH - OPTION_COLUMN_WIDTH) {
            if left.len() >= OPTION_COLUMN_WIDTH {
                let _ = writeln!(text, "{left}");
                left = "";
            }
            let _ = writeln!(text, "{left:<OPTION_COLUMN_WIDTH$}{line}");
            left = "";
        }
    }
    text
}

fn wrap_lines(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split_whitespace() {
        let Some(line) = lines.last_mut() else { continue };
        if !line.is_empty() && width < line.len() + 1 + word.len() {
            lines.push(word.to_owned());
            continue;
        }
        if !line.is_empty() {
            line.push(' ');
        }
        line.push_str(word);
    }
    lines
}

const OPTION_COLUMN_WIDTH: usize = 41;
const WIDTH: usize = 80;

#[cfg(test)]
mod tests {
    use super::*;

    const OPTIONS: &[OptionSpec] = &[
        flag("list", "lists"),
        option_with_argument("topic", "name", "topic"),
        OptionSpec { name: "codec", argument: ArgumentKind::Optional("codec"), about: "codec" },
    ];

    fn check(line: &str, expected: &str) {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let found = match Options::parse(OPTIONS, &words) {
            Err(error) => error,
            Ok(options) => {
                let mut parts = Vec::new();
                for name in ["list", "topic", "codec"] {
                    if options.has(name) {
                        parts.push(format!("{name}={}", options.values(name).join("+")));
                    }
                }
                parts.join(" ")
            }
        };
        assert_eq!(found, expected, "{line}");
    }

    #[test]
    fn parses_command_lines() {
        check("--list --topic a", "list= topic=a");
        check("--topic=a", "topic=a");
        check("--topic=a=b", "topic=a=b");
        check("-topic a word", "topic=a");
        check("--topic --list", "topic=--list");
        check("--topic a --topic b", "topic=a+b");
        check("--codec --list", "list= codec=");
        check("--codec lz4", "codec=lz4");
        check("--codec=lz4", "codec=lz4");
        check("--topic", "Option topic requires an argument");
        check("--no", "no is not a recognized option");
        check("-no", "n is not a recognized option");
        check("-- --no", "");
    }

    #[test]
    fn errors_match_joptsimple() {
        let words = ["--topic", "a", "--topic", "b"].map(str::to_owned);
        let options = Options::parse(OPTIONS, &words).unwrap();
        assert_eq!(
            options.require(&["list"]),
            Err("Missing required argument \"[list]\"".to_owned())
        );
        assert!(options.value("topic").unwrap_err().starts_with("Found multiple arguments"));
        assert!(options.check_mutually_exclusive("topic", &["list"]).is_ok());
        assert!(options.require_at_parse_time(&["list"]).unwrap_err().ends_with("[list]"));
        assert!(usage(OPTIONS).lines().all(|line| line.len() <= WIDTH));
    }
}
