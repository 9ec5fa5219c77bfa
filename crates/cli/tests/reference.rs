//! Checks that `docs/reference/cli.md` matches the command-line definition; `UPDATE_EXPECT=1` regenerates it.
//!
//! The page has the same content and order as `--help`, and omits hidden commands and options.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::fmt::Write as _;
use std::path::Path;

use clap::{Arg, Command, CommandFactory as _};
use ottla_cli::Cli;

const HEAD: &str = "\
# Command line

`ottla` is a single binary: a node, and the tools for any cluster that speaks the Kafka protocol. The commands that read
metrics, such as `top`, need an Ottla node's HTTP listener. Without a command, `ottla` runs `ottla server`.
`ottla COMMAND --help` shows the same text as this page; for exit codes, see [exit-codes.md](exit-codes.md).

This page is generated from the command-line definition in the `cli` crate.
Regenerate it with `UPDATE_EXPECT=1 cargo test -p ottla-cli --test reference`.
";

#[test]
fn cli_reference_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/cli.md");
    let page = render_reference_page();
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    let committed = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        committed == page,
        "docs/reference/cli.md is out of date; run with UPDATE_EXPECT=1 to regenerate it"
    );
}

fn render_reference_page() -> String {
    let mut root = Cli::command();
    root.build();
    let mut page = HEAD.to_owned();
    page.push_str("\n| command | description |\n|---|---|\n");
    for command in visible_subcommands(&root) {
        let name = command.get_name();
        writeln!(page, "| [`{name}`](#ottla-{name}) | {} |", about(command)).unwrap();
    }
    page.push_str("\n## Global options\n");
    let global = root.get_arguments().filter(|arg| is_listed(arg));
    page.push_str(&arguments_table(global));
    for command in visible_subcommands(&root) {
        write_command_section(command, "##", &mut page);
    }
    page
}

fn write_command_section(command: &Command, level: &str, page: &mut String) {
    let name = command.get_bin_name().unwrap_or_else(|| command.get_name());
    write!(page, "\n{level} {name}\n\n{}\n", long_about(command)).unwrap();
    if command.has_subcommands() {
        visible_subcommands(command)
            .for_each(|sub| write_command_section(sub, &format!("{level}#"), page));
        return;
    }
    let usage = command.clone().render_usage().to_string();
    let usage = usage.trim_start_matches("Usage: ").lines().map(str::trim_start);
    let usage = usage.collect::<Vec<_>>().join("\n");
    write!(page, "\n```text\n{usage}\n```\n").unwrap();
    let is_local = |arg: &&Arg| !arg.is_global_set() && is_listed(arg);
    let positional = command.get_positionals().filter(is_local);
    let named = command.get_arguments().filter(|arg| !arg.is_positional()).filter(is_local);
    page.push_str(&arguments_table(positional.chain(named)));
}

fn visible_subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|sub| !sub.is_hide_set() && sub.get_name() != "help")
}

/// Whether to document an argument: hidden ones, `--help` and `--version` are omitted.
fn is_listed(arg: &Arg) -> bool {
    !arg.is_hide_set() && !["help", "version"].contains(&arg.get_id().as_str())
}

fn about(command: &Command) -> String {
    escape_table_cell(&command.get_about().map(ToString::to_string).unwrap_or_default())
}

/// A command's full description, with each paragraph ending in a full stop.
fn long_about(command: &Command) -> String {
    let text = command.get_long_about().or_else(|| command.get_about());
    let text = text.map(ToString::to_string).unwrap_or_default();
    let paragraphs = text.split("\n\n").map(|text| format!("{}.", text.trim_end_matches('.')));
    paragraphs.collect::<Vec<_>>().join("\n\n")
}

fn arguments_table<'a>(all: impl Iterator<Item = &'a Arg>) -> String {
    let mut rows = String::new();
    for arg in all {
        writeln!(
            rows,
            "| {} | {} |",
            escape_table_cell(&argument_syntax(arg)),
            escape_table_cell(&description(arg))
        )
        .unwrap();
    }
    match rows.as_str() {
        "" => rows,
        _ => format!("\n| argument | meaning |\n|---|---|\n{rows}"),
    }
}

/// An argument's names and value, such as `-b`, `--brokers HOST:PORT`.
fn argument_syntax(arg: &Arg) -> String {
    let takes_value = arg.is_positional() || arg.get_action().takes_values();
    let names = arg.get_value_names().unwrap_or_default();
    let names: Vec<&str> = names.iter().map(|name| name.as_str()).collect();
    let value = match names.is_empty() {
        true => arg.get_id().as_str().to_uppercase(),
        false => names.join(" "),
    };
    let long = arg.get_long().map(|long| format!("--{long}"));
    let aliases = arg.get_visible_aliases().unwrap_or_default();
    let aliases = aliases.into_iter().map(|alias| format!("--{alias}"));
    let shorts = arg.get_short_and_visible_aliases().unwrap_or_default();
    let shorts = shorts.into_iter().map(|short| format!("-{short}"));
    let mut names: Vec<String> = shorts.chain(aliases).chain(long).collect();
    match names.last_mut() {
        Some(last) if takes_value => last.push_str(&format!(" {value}")),
        Some(_) => {}
        None => names.push(value),
    }
    names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}

fn description(arg: &Arg) -> String {
    let help = arg.get_long_help().or_else(|| arg.get_help());
    let mut text = help.map(ToString::to_string).unwrap_or_default();
    let possible: Vec<_> = arg.get_possible_values();
    let possible = possible.iter().filter(|value| !value.is_hide_set());
    let possible: Vec<String> = possible.map(|value| format!("`{}`", value.get_name())).collect();
    // Flags take no value, so do not list possible values for them.
    if arg.get_action().takes_values() && !possible.is_empty() {
        text.push_str(&format!("; one of {}", possible.join(", ")));
    }
    let default = arg.get_default_values().first().filter(|_| !arg.is_hide_default_value_set());
    if let Some(default) = default.filter(|_| arg.get_action().takes_values()) {
        text.push_str(&format!("; `{}` by default", default.display()));
    }
    if let Some(variable) = arg.get_env() {
        text.push_str(&format!("; environment `{}`", variable.display()));
    }
    text
}

/// Escapes text for a Markdown table cell.
fn escape_table_cell(text: &str) -> String {
    text.replace('\n', " ").replace('|', "\\|")
}
