//! Tests of command-line parsing: defaults and usage errors.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use ottla_cli::{BinaryCommand, Cli};

fn parse(line: &str) -> Result<Cli, String> {
    Cli::from_arguments(std::iter::once("ottla").chain(line.split_whitespace()))
        .map_err(|error| error.to_string())
}

fn parse_server_args(line: &str) -> ottla_cli::ServerArgs {
    match parse(line).unwrap().binary_command() {
        Some(BinaryCommand::Server(args)) => args,
        other => panic!("{line:?} parsed as {other:?}"),
    }
}

#[test]
fn server_is_the_default_command() {
    assert!(parse_server_args("").file.is_none());
    assert_eq!(
        parse_server_args("server a.properties").file.unwrap().to_str(),
        Some("a.properties")
    );
    assert_eq!(parse_server_args("a.properties").file.unwrap().to_str(), Some("a.properties"));
    let args = parse_server_args("--override a=b --override c=d");
    assert_eq!(args.overrides, ["a=b", "c=d"]);
    assert!(parse_server_args("--strict a.properties").strict);
    assert_eq!(
        parse_server_args("--metrics-rules rules.yml").metrics_rules.as_deref(),
        Some("rules.yml")
    );
}

#[test]
fn dev_and_storage_format_are_binary_commands() {
    assert!(
        matches!(parse("dev --port 9092").unwrap().binary_command(), Some(BinaryCommand::Dev(dev)) if dev.port == 9092)
    );
    let line =
        "storage format -t abc -c x.properties --standalone --feature kraft.version=1 -f a=2";
    let Some(BinaryCommand::StorageFormat(format)) = parse(line).unwrap().binary_command() else {
        panic!("{line}");
    };
    assert!(format.standalone);
    let levels = format.feature_levels().unwrap();
    assert_eq!(levels, [("kraft.version".to_owned(), 1), ("a".to_owned(), 2)]);
    assert!(parse("storage random-uuid").unwrap().binary_command().is_none());
}

#[test]
fn typos_get_suggestions() {
    for (line, tip) in [
        ("tpoic list", "'topic'"),
        ("topic lst", "'list'"),
        ("topic create t --partition 3", "'--partitions'"),
    ] {
        let error = parse(line).err().unwrap();
        assert!(error.contains("tip:") && error.contains(tip), "{line}: {error}");
    }
}

#[test]
fn missing_invalid_or_conflicting_arguments_are_rejected() {
    for line in [
        "topic",
        "topic create",
        "topic create t -p 0",
        "topic create t -c novalue",
        "consume t --offset 3 --from-beginning",
        "consume t --group g --partition 1",
        "group reset-offsets g",
        "group reset-offsets g --to-timestamp=-3",
        "group reset-offsets g --to-earliest --to-latest",
        "storage format -t a -c x --standalone --no-initial-controllers",
        "storage format -c x",
    ] {
        assert!(parse(line).is_err(), "{line}");
    }
}
