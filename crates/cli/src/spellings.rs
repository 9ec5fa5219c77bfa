//! Names Ottla's equivalent when a command line fails because it has a spelling of kcat or rpk.
//!
//! These spellings are not aliases, because their defaults or values differ: `rpk topic consume`, for example, starts at
//! the beginning and prints JSON.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue};
use clap::{Command, ValueEnum as _};

use crate::output::OutputFormat;

/// The command, the spellings that it lacks, and their equivalent. `*` is any command.
const EQUIVALENTS: &[(&str, &str, &str)] = &[
    ("", "-C", "use `ottla consume TOPIC --from-beginning`"),
    ("", "-P", "use `ottla produce TOPIC`"),
    ("", "-G", "use `ottla consume TOPIC --group GROUP`"),
    ("", "-L", "use `ottla cluster info`, `ottla topic list` or `ottla topic describe TOPIC`"),
    (
        "",
        "-Q",
        "use `ottla topic describe TOPIC --offsets`, or `ottla consume TOPIC --offset @TIME -n 1`",
    ),
    ("", "-t", "use `ottla consume TOPIC` or `ottla produce TOPIC`"),
    ("*", "-J", "use --json"),
    ("*", "--user --password --sasl-mechanism", SASL),
    ("*", "--tls-enabled --tls-truststore --tls-cert --tls-key", TLS),
    ("*", "--no-confirm", "use --yes"),
    ("*", "--dry", "use --dry-run"),
    ("consume", "-t --topic", "name the topic without an option: `ottla consume TOPIC`"),
    ("consume", "-C", "omit it"),
    ("consume", "-G", "use --group"),
    ("consume", "-K", r"print keys with --format '%k:%v\n'"),
    ("consume", "-D", r"end the format with the delimiter, as in --format '%v;'"),
    (
        "consume",
        "-Z",
        "--json shows null keys and values, and %K and %V in --format are -1 for them",
    ),
    ("consume", "-u", "omit it; the output is not buffered"),
    ("consume", "--meta-only", r"use --format '%t %p %o %T\n'"),
    ("consume", "--pretty-print", "--json prints one record per line"),
    (
        "consume",
        "-s --use-schema-registry",
        "use --decode, --decode=key or --decode=value; --registry URL names another registry than the brokers' own",
    ),
    ("produce", "--schema-id", "use --value-schema, or --value-schema=SUBJECT:VERSION"),
    ("produce", "--schema-key-id", "use --key-schema, or --key-schema=SUBJECT:VERSION"),
    ("produce", "--schema-type", "use --message"),
    ("produce", "--schema-key-type", "use --key-message"),
    ("produce", "-t --topic", "name the topic without an option: `ottla produce TOPIC`"),
    ("produce", "-l", "use --file; each line is a record"),
    (
        "produce",
        "-f --format",
        "use -K SEPARATOR for keys, -D for another delimiter, or --input json",
    ),
    ("produce", "--tombstone", "use --null"),
    ("topic", "consume", "use `ottla consume TOPIC --from-beginning`"),
    ("topic", "produce", "use `ottla produce TOPIC`"),
    ("topic", "add-partitions", "use `ottla topic alter TOPIC --partitions TOTAL`"),
    ("topic", "alter-config", "use `ottla topic alter TOPIC --set KEY=VALUE`"),
    ("topic", "trim-prefix", "use `ottla topic trim TOPIC --before OFFSET`"),
    ("topic", "describe-storage", "use `ottla tier status TOPIC`"),
    (
        "topic describe",
        "-a -c --print-all --print-configs",
        "use `ottla config describe topic TOPIC --all`",
    ),
    (
        "topic describe",
        "-p --print-partitions",
        "partitions are always shown; --offsets adds their offsets",
    ),
    ("topic list", "-d --detailed", "use `ottla partition list`"),
    ("topic list", "-i", "use --internal"),
    ("topic trim", "--offset", "use --before"),
    ("topic alter", "--add-config", ONE_CONFIG),
    ("config alter", "--add-config", ONE_CONFIG),
    (
        "group",
        "seek",
        "use `ottla group reset-offsets GROUP` with --to-earliest, --to-latest or --to-timestamp",
    ),
    ("group", "offset-delete", "use `ottla group delete-offsets GROUP TOPIC`"),
    (
        "group reset-offsets",
        "--to",
        "use --to-earliest, --to-latest, --to-offset or --to-timestamp",
    ),
    ("group reset-offsets", "--to-file", "use --from-file, with lines of topic,partition,offset"),
    ("group reset-offsets", "--topics", "repeat --topic"),
    (
        "group reset-offsets",
        "--execute",
        "omit it; the offsets are reset unless you pass --dry-run",
    ),
    ("cluster", "metadata status", "use `ottla cluster info`"),
    ("cluster", "config", "use `ottla config describe broker` or `ottla config alter broker`"),
    ("cluster", "logdirs", "use `ottla cluster log-dirs`"),
    ("cluster", "partitions", "use `ottla partition list` or `ottla partition move`"),
    ("cluster", "maintenance", "use `ottla broker maintenance`"),
    ("cluster", "quotas", "use `ottla quota list` or `ottla quota alter`"),
    ("cluster", "txn", "use `ottla txn list`"),
    ("security", "acl", "use `ottla acl list`, `ottla acl grant` or `ottla acl revoke`"),
    ("security", "user", USERS),
    ("acl", "user", USERS),
    ("acl", "create", "use `ottla acl grant USER OPERATION --topic NAME`"),
    ("acl", "delete", "use `ottla acl revoke USER OPERATION --topic NAME`"),
    ("user", "create", "use `ottla user add USER`, with the password on stdin"),
    ("user", "update", "use `ottla user password USER`, with the password on stdin"),
    ("user add", "-p", "pass the new password on stdin"),
    ("profile", "create", "use `ottla profile set NAME -b HOST:PORT`"),
    ("profile", "print current", "use `ottla profile show`"),
];

const SASL: &str = "authenticate with -X security.protocol=SASL_SSL (or SASL_PLAINTEXT) -X sasl.mechanism=NAME \
                    -X sasl.username=USER -X sasl.password=PASSWORD";
const TLS: &str = "use -X security.protocol=SSL (or SASL_SSL), with -X ssl.ca.location, ssl.certificate.location \
                   and ssl.key.location";
const ONE_CONFIG: &str = "use --set KEY=VALUE, once for each config";
const USERS: &str = "use `ottla user list`, `ottla user add` or `ottla user delete`";

/// Replaces the parser's guesses in `error` with the equivalents of the foreign spellings in `arguments`, if any.
pub(crate) fn add_equivalents(
    mut error: clap::Error,
    mut root: Command,
    arguments: &[OsString],
) -> clap::Error {
    // Help and the version are errors too.
    if !error.use_stderr() {
        return error;
    }

    root.build();
    let words = arguments.iter().skip(1).filter_map(|word| word.to_str());
    let tips = find_tips(&root, &Vec::from_iter(words.take_while(|word| *word != "--")));

    if !tips.is_empty() {
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(tips.into_iter().map(Into::into).collect()),
        );
    }
    error
}

fn find_tips(root: &Command, words: &[&str]) -> Vec<String> {
    let (command, path) = find_command(root, words);
    let mut tips = Vec::new();

    for (_, spellings, equivalent) in
        EQUIVALENTS.iter().filter(|(name, ..)| *name == path || *name == "*")
    {
        let is_used = |spelling: &&str| words.iter().any(|word| is_spelled(word, spelling));
        let found =
            spellings.split(' ').filter(is_used).find(|spelling| !has_option(command, spelling));
        tips.extend(found.map(|spelling| format!("instead of '{spelling}', {equivalent}")));
    }

    if has_offset_as_output(words) {
        match path.as_str() {
            "" | "consume" => {
                tips.push("-o is the output format; use --offset for the position".to_owned())
            }
            "topic trim" => {
                tips.push("-o is the output format; use --before for the offset".to_owned())
            }
            _ => {}
        }
    }
    tips
}

/// The innermost command that the words name, and its names joined by spaces.
fn find_command<'a>(root: &'a Command, words: &[&str]) -> (&'a Command, String) {
    let mut command = root;
    let mut path = Vec::new();
    let mut words = words.iter();

    while let Some(word) = words.next() {
        if let Some(inner) = command.find_subcommand(word) {
            command = inner;
            path.push(inner.get_name());
            continue;
        }

        // After an unknown option, a word may be its value, as in `-t topic`.
        let name = if word.starts_with("--") { word.split('=').next() } else { word.get(..2) };
        let Some(option) = name.and_then(|name| find_option(command, name)) else { break };

        if name == Some(word) && option.get_action().takes_values() {
            words.next();
        }
    }
    (command, path.join(" "))
}

fn find_option<'a>(command: &'a Command, spelling: &str) -> Option<&'a clap::Arg> {
    command.get_arguments().find(|option| {
        let longs = option.get_long_and_visible_aliases().unwrap_or_default();
        longs.iter().any(|long| spelling.strip_prefix("--") == Some(long))
            || option.get_short().is_some_and(|short| format!("-{short}") == spelling)
    })
}

fn has_option(command: &Command, spelling: &str) -> bool {
    find_option(command, spelling).is_some()
}

/// Whether the word is this spelling, possibly with an attached value.
fn is_spelled(word: &str, spelling: &str) -> bool {
    let is_short = spelling.len() == 2;
    word.strip_prefix(spelling)
        .is_some_and(|rest| is_short || rest.is_empty() || rest.starts_with('='))
}

fn has_offset_as_output(words: &[&str]) -> bool {
    let mut values =
        words.iter().enumerate().filter_map(|(at, word)| match word.strip_prefix("-o")? {
            "" => words.get(at + 1).copied(),
            attached => Some(attached.trim_start_matches('=')),
        });
    values.any(|value| OutputFormat::from_str(value, true).is_err())
}

/// The equivalent of a key of rpk's `-X`.
pub(crate) fn equivalent_of_rpk_key(key: &str) -> Option<&'static str> {
    Some(match key {
        "brokers" => "-b or bootstrap.servers",
        "user" => "sasl.username, with security.protocol and sasl.mechanism",
        "pass" => "sasl.password, with security.protocol and sasl.mechanism",
        "tls.enabled" => "security.protocol=SSL or SASL_SSL",
        "tls.ca" => "ssl.ca.location",
        "tls.cert" => "ssl.certificate.location",
        "tls.key" => "ssl.key.location",
        "tls.insecure_skip_verify" => "ssl.ca.location; certificates are always verified",
        _ => return None,
    })
}

/// A warning if `consume --format` would print literally what is a keyword in rpk.
pub(crate) fn format_warning(format: &str) -> Option<String> {
    if ["json", "yaml"].contains(&format) {
        return Some(format!(
            "--format {format} prints the word {format} for each record; use --output {format}"
        ));
    }

    let modifiers = ["{hex}", "{base64}", "{json}", "{go[", "{strftime[", "{unpack["];
    let has_modifier = format
        .split('%')
        .skip(1)
        .filter_map(|rest| rest.get(1..))
        .any(|rest| modifiers.iter().any(|modifier| rest.starts_with(modifier)));
    has_modifier.then(|| {
        "--format prints modifiers such as {hex} literally; --json shows binary data in base64"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    fn parse(line: &str) -> Result<Cli, String> {
        let words = ["ottla"].into_iter().chain(line.split_whitespace());
        Cli::from_arguments(words).map_err(|error| error.to_string())
    }

    #[test]
    fn every_spelling_gets_its_tip_and_every_tip_names_a_command() {
        let mut root = Cli::command();
        root.build();

        for (command, spellings, equivalent) in EQUIVALENTS {
            for spelling in spellings.split(' ') {
                let line = format!("{} {spelling}", command.replace('*', "topic list"));
                let error = parse(&line).unwrap_err();
                assert!(error.contains(equivalent), "{line}: {error}");
            }

            for example in equivalent.split('`').filter_map(|it| it.strip_prefix("ottla ")) {
                let words = Vec::from_iter(example.split(' '));
                let (command, _) = find_command(&root, &words);
                let mut options = words.iter().filter(|word| word.starts_with("--"));

                assert!(!command.has_subcommands(), "{example}");
                assert!(options.all(|option| has_option(command, option)), "{example}");
            }
        }
    }

    #[test]
    fn whole_command_lines_get_a_tip_for_each_foreign_word() {
        for (line, expected) in [
            ("consume t -o beginning", &["use --offset"][..]),
            ("consume t -o -10 -e", &["use --offset"]),
            ("-b a:1 consume -t t -oend -J -K:", &["use --offset", "'-t'", "--json", "%k"]),
            ("-b a:1 -C -t topic", &["ottla consume TOPIC --from-beginning"]),
            ("--profile topic group seek g --to start", &["group reset-offsets"]),
            ("topic list --password=hunter2", &["sasl.password"]),
            ("-b a:1", &["ottla topic list", "ottla server"]),
            ("-F client.properties", &["ottla topic list"]),
        ] {
            let error = parse(line).unwrap_err();
            assert!(expected.iter().all(|tip| error.contains(tip)), "{line}: {error}");
            assert!(!error.contains("hunter2"), "{error}");
        }

        assert!(!parse("quota alter --user a --bad").unwrap_err().contains("sasl"));
        assert!(!parse("consume -o json").unwrap_err().contains("tip"));
    }

    #[test]
    fn spellings_with_the_same_meaning_are_accepted() {
        for (line, canonical) in [
            ("consume t -p 0,1", "consume t -p 0 -p 1"),
            ("consume t --partitions 0,1", "consume t -p 0 -p 1"),
            ("topic trim t --before 1 --partitions 0,1", "topic trim t --before 1 -p 0 -p 1"),
            ("partition move t -p 0,1 --to 1", "partition move t -p 0 -p 1 --to 1"),
            ("topic alter t --set a=1 -s b=2 --delete c", "topic alter t -c a=1 -c b=2 -d c"),
            (
                "topic create t --replicas 3 --topic-config a=1 --set b=2",
                "topic create t -r 3 -c a=1 -c b=2",
            ),
            (
                "config alter topic t -c a=1 --config b=2 --delete-config c",
                "config alter topic t -s a=1 -s b=2 -d c",
            ),
            ("topic ls", "topic list"),
            ("group ls", "group list"),
        ] {
            let [actual, expected] =
                [line, canonical].map(|it| format!("{:?}", parse(it).unwrap().command));
            assert_eq!(actual, expected);
        }
    }

    #[test]
    fn format_keywords_get_a_warning() {
        assert!(format_warning("json").unwrap().contains("--output json"));
        assert!(format_warning(r"%k %v{hex}\n").is_some());
        assert_eq!(format_warning(r#"{"json":%v}\n"#), None);
    }
}
