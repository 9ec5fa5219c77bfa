//! An argparse4j-compatible parser for the Kafka tools that have subcommands:
//! `tool --option value command --option value`. Long names may be abbreviated, and `-bvalue` means `-b value`.
//!
//! Each tool interprets its own arguments. The line wrapping and spacing of argparse4j's messages are not reproduced.

use std::collections::HashMap;
use std::fmt::Write;

use crate::early_exit::EarlyExit;

/// The type of an argument's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueType {
    /// No value: the argument is a flag.
    None,
    Text,
    /// A Java `Integer`.
    Number,
    /// One or more strings.
    Texts,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Argument {
    /// The argument's names, with dashes; the long name comes first.
    pub names: &'static [&'static str],
    pub value: ValueType,
    pub required: bool,
    /// The help text.
    pub about: &'static str,
}

/// Defines an optional string argument.
pub(crate) const fn string_argument(
    names: &'static [&'static str],
    about: &'static str,
) -> Argument {
    Argument { names, value: ValueType::Text, required: false, about }
}

/// Defines an argument that takes no value.
pub(crate) const fn flag(names: &'static [&'static str], about: &'static str) -> Argument {
    Argument { names, value: ValueType::None, required: false, about }
}

/// Defines an optional integer argument.
pub(crate) const fn integer_argument(
    names: &'static [&'static str],
    about: &'static str,
) -> Argument {
    Argument { names, value: ValueType::Number, required: false, about }
}

pub(crate) const fn required(argument: Argument) -> Argument {
    Argument { required: true, ..argument }
}

/// The definition of a subcommand, or of the tool itself. The tool's own arguments come before the subcommand name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandSpec {
    pub name: &'static str,
    /// The help text.
    pub about: &'static str,
    pub arguments: &'static [Argument],
    /// Long names of the mutually exclusive arguments.
    pub exclusive: &'static [&'static str],
    /// Whether one of the mutually exclusive arguments is required.
    pub one_required: bool,
}

/// The command-line syntax of a tool and its subcommands.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grammar {
    /// The top-level command.
    pub tool: CommandSpec,
    pub commands: &'static [CommandSpec],
}

/// Why parsing did not produce arguments to run with: a help request or a usage error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ParseError {
    /// The user requested help; holds the help text.
    Help(String),
    /// The command line is invalid.
    Invalid { usage: String, message: String },
}

#[derive(Debug, Default)]
pub(crate) struct ParsedArgs {
    pub command: &'static str,
    values: HashMap<&'static str, Vec<String>>,
}

impl ParsedArgs {
    /// Whether the argument with this long name is present.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// The argument's value; if it is repeated, the last value wins.
    pub(crate) fn value(&self, name: &str) -> Option<&str> {
        self.values.get(name)?.last().map(String::as_str)
    }

    /// All values of a repeated argument.
    pub(crate) fn values(&self, name: &str) -> Vec<&str> {
        self.values.get(name).into_iter().flatten().map(String::as_str).collect()
    }

    pub(crate) fn number(&self, name: &str) -> Option<i32> {
        self.value(name)?.parse().ok()
    }
}

impl Grammar {
    pub(crate) fn parse(&self, args: &[String]) -> Result<ParsedArgs, ParseError> {
        let mut parsed = ParsedArgs::default();
        let rest = self.parse_options(&self.tool, args, &mut parsed)?;

        if self.commands.is_empty() {
            if !rest.is_empty() {
                return Err(self.usage_error(unrecognized_arguments_message(rest)));
            }
        } else {
            self.parse_subcommand(rest, &mut parsed)?;
        }

        self.check_required(&self.tool, &parsed)?;
        Ok(parsed)
    }

    /// Parses the subcommand's name and options, which must use up `args`.
    fn parse_subcommand(&self, args: &[String], parsed: &mut ParsedArgs) -> Result<(), ParseError> {
        let (name, rest) = match args {
            [name, rest @ ..] if name != "--" => (name, rest),
            [] | [_] => return Err(self.usage_error("too few arguments".to_owned())),
            [_dashes, rest @ ..] => {
                return Err(self.usage_error(unrecognized_arguments_message(rest)));
            }
        };

        let command = self.find_command(name)?;
        parsed.command = command.name;
        let rest = self.parse_options(command, rest, parsed)?;
        let rest = match rest.split_first() {
            Some((first, after)) if first == "--" => after,
            _ => rest,
        };

        if !rest.is_empty() {
            return Err(self.invalid_usage(command, unrecognized_arguments_message(rest)));
        }

        self.check_required(command, parsed)
    }

    /// Parses the command line of a tool that prints its help if it gets no arguments.
    pub(crate) fn parse_or_help(&self, args: &[String]) -> Result<ParsedArgs, EarlyExit> {
        let help = ["--help".to_owned()];
        self.parse(if args.is_empty() { &help } else { args }).map_err(|it| self.early_exit_for(it))
    }

    /// Exits with the usage and `message`.
    pub(crate) fn reject(&self, message: impl Into<String>) -> EarlyExit {
        self.early_exit_for(self.usage_error(message.into()))
    }

    /// Converts a parse error or help request to the output and exit code that most tools use.
    pub(crate) fn early_exit_for(&self, error: ParseError) -> EarlyExit {
        match error {
            ParseError::Help(text) => EarlyExit::success(text.trim_end()),
            ParseError::Invalid { usage, message } => EarlyExit::fail_with_stderr(format!(
                "{usage}\n{}: error: {message}",
                self.tool.name
            )),
        }
    }

    /// Builds a usage error that is not tied to a single argument.
    pub(crate) fn usage_error(&self, message: String) -> ParseError {
        self.invalid_usage(&self.tool, message)
    }

    fn find_command(&self, arg: &str) -> Result<&'static CommandSpec, ParseError> {
        let invalid = |message| Err(self.invalid_usage(&self.tool, message));
        if let Some(exact) = self.commands.iter().find(|command| command.name == arg) {
            return Ok(exact);
        }

        let matching = self.commands.iter().filter(|command| command.name.starts_with(arg));
        let mut matching: Vec<_> = matching.collect();
        matching.sort_by_key(|command| command.name);
        let names = |commands: &[&CommandSpec]| {
            let names: Vec<_> = commands.iter().map(|command| command.name).collect();
            names.join(", ")
        };

        match matching.as_slice() {
            [one] => Ok(one),
            [] => {
                let all: Vec<_> =
                    self.commands.iter().map(|command| format!("'{}'", command.name)).collect();
                invalid(format!("invalid choice: '{arg}' (choose from {})", all.join(", ")))
            }
            several => invalid(format!("ambiguous command: {arg} could match {}", names(several))),
        }
    }

    /// Parses the leading options of `args` into `parsed`. Returns the rest, starting at `--` or the first non-option.
    fn parse_options<'w>(
        &self,
        spec: &CommandSpec,
        args: &'w [String],
        parsed: &mut ParsedArgs,
    ) -> Result<&'w [String], ParseError> {
        let mut remaining = args;
        while let Some((arg, rest)) = remaining.split_first() {
            if arg == "--" || !is_option(arg) {
                break;
            }
            remaining = self.parse_option(spec, arg, rest, parsed)?;
        }
        Ok(remaining)
    }

    /// Parses the option `arg`, which may take its values from the start of `rest`. Returns what is left of `rest`.
    fn parse_option<'w>(
        &self,
        spec: &CommandSpec,
        arg: &str,
        rest: &'w [String],
        parsed: &mut ParsedArgs,
    ) -> Result<&'w [String], ParseError> {
        let invalid = |message| Err(self.invalid_usage(spec, message));
        let (name, inline) = match arg.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (arg, None),
        };

        let (argument, inline) = match find_option(spec, name) {
            OptionMatch::One(argument) => (argument, inline),
            OptionMatch::Ambiguous(names) => {
                let names = names.join(", ");
                return invalid(format!("ambiguous option: {name} could match {names}"));
            }
            // A short option, followed by its value or by more short options.
            OptionMatch::None if !arg.starts_with("--") && arg.is_char_boundary(2) => {
                let (letter, more) = arg.split_at(2);
                let OptionMatch::One(argument) = find_option(spec, letter) else {
                    return invalid(unrecognized_arguments_message(std::slice::from_ref(&arg)));
                };
                if argument.value == ValueType::None && !more.is_empty() {
                    self.store_value(spec, argument, "", parsed)?;
                    return self.parse_option(spec, &format!("-{more}"), rest, parsed);
                }
                (argument, Some(more).filter(|more| !more.is_empty()))
            }
            OptionMatch::None => {
                return invalid(unrecognized_arguments_message(std::slice::from_ref(&arg)));
            }
        };

        self.store_option(spec, argument, inline, rest, parsed)
    }

    /// Stores an option's values: `inline`, which was attached to its name, or else the start of `rest`. Returns what
    /// is left of `rest`.
    fn store_option<'w>(
        &self,
        spec: &CommandSpec,
        argument: &Argument,
        inline: Option<&str>,
        rest: &'w [String],
        parsed: &mut ParsedArgs,
    ) -> Result<&'w [String], ParseError> {
        let invalid = |message| Err(self.invalid_usage(spec, message));
        if argument.value == ValueType::None {
            if let Some(value) = inline {
                let names = display_name(argument);
                return invalid(format!("argument {names}: ignore implicit argument '{value}'"));
            }
            self.store_value(spec, argument, "", parsed)?;
            return Ok(rest);
        }

        let (value, rest) = match (inline, rest.split_first()) {
            (Some(value), _) => (value, rest),
            (None, Some((value, rest))) if !is_option(value) => (value.as_str(), rest),
            _ => {
                return invalid(format!(
                    "argument {}: expected one argument",
                    display_name(argument)
                ));
            }
        };
        self.store_value(spec, argument, value, parsed)?;
        if argument.value != ValueType::Texts {
            return Ok(rest);
        }

        // The option takes all arguments up to the next option.
        let count = rest.iter().take_while(|arg| !is_option(arg)).count();
        let (more_values, rest) = rest.split_at(count);
        for value in more_values {
            self.store_value(spec, argument, value, parsed)?;
        }
        Ok(rest)
    }

    /// Validates and stores one value; a flag has an empty one. `--help` ends parsing with [`ParseError::Help`].
    fn store_value(
        &self,
        spec: &CommandSpec,
        argument: &Argument,
        value: &str,
        parsed: &mut ParsedArgs,
    ) -> Result<(), ParseError> {
        let name = long_name(argument);
        if name == "help" {
            return Err(ParseError::Help(self.help(spec)));
        }

        let names = display_name(argument);
        if argument.value == ValueType::Number && value.parse::<i32>().is_err() {
            let text = format!(
                "argument {names}: could not convert '{value}' to Integer (For input string: \
                 \"{value}\")"
            );
            return Err(self.invalid_usage(spec, text));
        }

        if spec.exclusive.contains(&name) {
            let earlier = spec.exclusive.iter().find(|other| **other != name && parsed.has(other));
            if let Some(earlier) = earlier.and_then(|earlier| find_by_long_name(spec, earlier)) {
                let text = format!(
                    "argument {names}: not allowed with argument {}",
                    display_name(earlier)
                );
                return Err(self.invalid_usage(spec, text));
            }
        }

        parsed.values.entry(name).or_default().push(value.to_owned());
        Ok(())
    }

    fn check_required(&self, spec: &CommandSpec, parsed: &ParsedArgs) -> Result<(), ParseError> {
        let missing = |argument: &&Argument| argument.required && !parsed.has(long_name(argument));
        if let Some(argument) = spec.arguments.iter().find(missing) {
            return Err(self
                .invalid_usage(spec, format!("argument {} is required", display_name(argument))));
        }
        if spec.one_required && !spec.exclusive.iter().any(|name| parsed.has(name)) {
            let names = spec
                .exclusive
                .iter()
                .filter_map(|name| find_by_long_name(spec, name))
                .map(display_name);
            let names = names.collect::<Vec<_>>().join(" ");
            return Err(
                self.invalid_usage(spec, format!("one of the arguments {names} is required"))
            );
        }
        Ok(())
    }

    fn invalid_usage(&self, spec: &CommandSpec, message: String) -> ParseError {
        ParseError::Invalid { usage: self.usage(spec), message }
    }

    fn is_top_level_command(&self, spec: &CommandSpec) -> bool {
        spec.name == self.tool.name
    }

    fn usage(&self, spec: &CommandSpec) -> String {
        let mut line = format!("usage: {}", self.tool.name);
        if !self.is_top_level_command(spec) {
            // A subcommand's usage line shows the tool's required arguments before the subcommand name.
            if self.tool.one_required {
                let required: Vec<_> = self
                    .tool
                    .exclusive
                    .iter()
                    .filter_map(|name| find_by_long_name(&self.tool, name))
                    .map(argument_syntax)
                    .collect();
                if !required.is_empty() {
                    let _ = write!(line, " ({})", required.join(" | "));
                }
            }
            let _ = write!(line, " {}", spec.name);
        }

        line.push_str(" [-h]");
        for argument in spec.arguments {
            let text = argument_syntax(argument);
            let text = if argument.required { text } else { format!("[{text}]") };
            let _ = write!(line, " {text}");
        }

        if self.is_top_level_command(spec) && !self.commands.is_empty() {
            let names: Vec<_> = self.commands.iter().map(|command| command.name).collect();
            let _ = write!(line, " {{{}}} ...", names.join(","));
        }
        line
    }

    fn help(&self, spec: &CommandSpec) -> String {
        let mut text = format!("{}\n", self.usage(spec));
        if !spec.about.is_empty() {
            let _ = writeln!(text, "\n{}", spec.about);
        }

        let mut row = |syntax: &str, about: &str| {
            let _ = writeln!(text, "  {syntax:<42} {about}");
        };
        if self.is_top_level_command(spec) {
            for command in self.commands {
                row(command.name, command.about);
            }
        }
        row("-h, --help", HELP.about);
        for argument in spec.arguments {
            let mut names = argument_syntax(argument);
            for short in argument.names.iter().skip(1) {
                let _ = write!(names, ", {short}");
            }
            row(&names, argument.about);
        }
        text
    }
}

const HELP: Argument = flag(&["--help", "-h"], "show this help and exit");

enum OptionMatch<'a> {
    None,
    One(&'a Argument),
    Ambiguous(Vec<&'static str>),
}

fn find_option<'a>(spec: &'a CommandSpec, name: &str) -> OptionMatch<'a> {
    let all = || spec.arguments.iter().chain(std::iter::once(&HELP));
    if let Some(exact) = all().find(|argument| argument.names.contains(&name)) {
        return OptionMatch::One(exact);
    }
    if !name.starts_with("--") {
        return OptionMatch::None;
    }
    let has_prefix = |argument: &&Argument| argument.names.iter().any(|one| one.starts_with(name));
    let matching: Vec<&Argument> = all().filter(has_prefix).collect();
    match matching.as_slice() {
        [] => OptionMatch::None,
        [one] => OptionMatch::One(one),
        several => {
            let mut names: Vec<_> =
                several.iter().filter_map(|argument| argument.names.first().copied()).collect();
            names.sort_unstable();
            OptionMatch::Ambiguous(names)
        }
    }
}

fn find_by_long_name<'a>(spec: &'a CommandSpec, name: &str) -> Option<&'a Argument> {
    spec.arguments.iter().find(|argument| long_name(argument) == name)
}

/// The long name without dashes.
fn long_name(argument: &Argument) -> &'static str {
    argument.names.first().map_or("", |name| name.trim_start_matches('-'))
}

fn display_name(argument: &Argument) -> String {
    argument.names.join("/")
}

fn argument_syntax(argument: &Argument) -> String {
    let name = long_name(argument);
    match argument.value {
        ValueType::None => format!("--{name}"),
        _ => format!("--{name} {}", name.replace('-', "_").to_uppercase()),
    }
}

fn unrecognized_arguments_message(args: &[impl AsRef<str>]) -> String {
    let args: Vec<&str> = args.iter().map(AsRef::as_ref).collect();
    format!("unrecognized arguments: '{}'", args.join(" "))
}

/// Whether an argument is an option. A single dash and negative numbers are values.
fn is_option(arg: &str) -> bool {
    arg.strip_prefix('-').is_some_and(|rest| {
        !rest.is_empty() && !rest.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.')
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRAMMAR: Grammar = Grammar {
        tool: CommandSpec {
            name: "tool",
            about: "A tool.",
            arguments: &[string_argument(&["--file"], "A file.")],
            exclusive: &[],
            one_required: false,
        },
        commands: &[
            CommandSpec {
                name: "begin",
                about: "Begins.",
                arguments: &[
                    string_argument(&["--server", "-s"], "Where."),
                    string_argument(&["--service", "-S"], "Where else."),
                    required(integer_argument(&["--id", "-i"], "Which.")),
                    flag(&["--dry-run", "-d"], "Only looks."),
                ],
                exclusive: &["server", "service"],
                one_required: true,
            },
            CommandSpec {
                name: "bend",
                about: "Bends.",
                arguments: &[string_argument(&["--feature", "-f"], "What.")],
                exclusive: &[],
                one_required: false,
            },
        ],
    };

    fn check(line: &str, expected: &str) {
        let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let found = match GRAMMAR.parse(&args) {
            Err(ParseError::Help(text)) => text.lines().next().unwrap_or_default().to_owned(),
            Err(ParseError::Invalid { message, .. }) => message,
            Ok(args) => {
                let mut text = args.command.to_owned();
                for name in ["file", "server", "service", "id", "dry-run", "feature"] {
                    if args.has(name) {
                        let _ = write!(text, " {name}={}", args.values(name).join("+"));
                    }
                }
                text
            }
        };
        assert_eq!(found, expected, "{line}");
    }

    #[test]
    fn parses_command_lines() {
        check("begin --server a --id 1", "begin server=a id=1");
        check("--file=f begin -sa -i=-1 -d", "begin file=f server=a id=-1 dry-run=");
        check("begin -di 7 --serv a", "ambiguous option: --serv could match --server, --service");
        check("begin -di 7 --service=a", "begin service=a id=7 dry-run=");
        check("ben --feature a -f b", "bend feature=a+b");
        check("bend --", "bend");
        check("bend -f -", "bend feature=-");
        check("bend -h --nonsense", "usage: tool bend [-h] [--feature FEATURE]");
        check("--help", "usage: tool [-h] [--file FILE] {begin,bend} ...");
    }

    #[test]
    fn errors_match_argparse4j() {
        check("", "too few arguments");
        check("be", "ambiguous command: be could match begin, bend");
        check("none", "invalid choice: 'none' (choose from 'begin', 'bend')");
        check("-- bend", "unrecognized arguments: 'bend'");
        check("bend a --feature b", "unrecognized arguments: 'a --feature b'");
        check("bend --no", "unrecognized arguments: '--no'");
        check("bend -no", "unrecognized arguments: '-no'");
        check("bend --file f", "unrecognized arguments: '--file'");
        check("bend -f", "argument --feature/-f: expected one argument");
        check("bend -f -x", "argument --feature/-f: expected one argument");
        check("begin -s a", "argument --id/-i is required");
        check("begin -i 1", "one of the arguments --server/-s --service/-S is required");
        check("begin -s a -S b", "argument --service/-S: not allowed with argument --server/-s");
        check("begin --dry-run=1", "argument --dry-run/-d: ignore implicit argument '1'");
        check(
            "begin -i x",
            "argument --id/-i: could not convert 'x' to Integer (For input string: \"x\")",
        );
    }
}
