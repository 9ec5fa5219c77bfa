//! Ottla's replacements for Kafka's tools, run through symlinks with Kafka's script names. Each command line runs on
//! two sides, Kafka's Java tool and ours, against the same broker, and must give the same output and exit code.
//!
//! The command lines are in `names/*.txt`. A line `!what: reason` before a command allows a difference in `what` (see
//! [`Case::allowed`]). `{bs}` is the broker's address, `{bc}` the controller's, `{x}` a token that differs between the
//! two sides and is masked in the output, `{dir}` the test directory, and `{data}` the broker's data directory.

mod files;
mod group_types;
mod stateful_tools;
mod test_clients;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::{ToolRunner, ensure_java, link_tools, tool_class};
use ottla_testkit::{
    Java, Node, NodeKind, NodeOptions, Process, ProgramOutput, TempDir, ottla_binary,
    run_with_timeout, wait_until,
};

const CASES: &[(&str, &str)] = &[
    ("topics", include_str!("tool_parity/topics.txt")),
    ("offsets", include_str!("tool_parity/offsets.txt")),
    ("console", include_str!("tool_parity/console.txt")),
    ("groups", include_str!("tool_parity/groups.txt")),
    ("consumer groups", include_str!("tool_parity/consumer_groups.txt")),
    ("delete records", include_str!("tool_parity/delete_records.txt")),
    ("reassign", include_str!("tool_parity/reassign.txt")),
    ("brokers", include_str!("tool_parity/brokers.txt")),
    ("configs", include_str!("tool_parity/configs.txt")),
    ("cluster", include_str!("tool_parity/cluster.txt")),
    ("features", include_str!("tool_parity/features.txt")),
    ("quorum", include_str!("tool_parity/quorum.txt")),
    ("storage", include_str!("tool_parity/storage.txt")),
    ("tokens", include_str!("tool_parity/tokens.txt")),
    ("dump", include_str!("tool_parity/dump.txt")),
    ("client metrics", include_str!("tool_parity/client_metrics.txt")),
    ("streams reset", include_str!("tool_parity/streams_reset.txt")),
];

/// Text that our tools have from Kafka 4.4, and what Kafka 4.3's tools print in its place.
const ADDED_IN_4_4: [(&str, &str); 8] = [
    ("levels are from 7 to 33", "levels are from 7 to 31"),
    (", 4.4-IV0", ""),
    (", 4.4-IV1, 4.4-IV2", ""),
    ("SupportedMaxVersion: 4.4-IV2   ", "SupportedMaxVersion: UNKNOWN 33"),
    ("unregister-controller,", ""),
    ("'unregister-controller',", ""),
    ("--unregister", ""),
    ("--close-timeout", ""),
];

/// Each side's value of `{x}`, used in topic and group names. Both have the same length, so that columns stay aligned.
const SIDES: [&str; 2] = ["sidej", "sideo"];
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn tools_match_kafka() -> Result<()> {
    ensure_java!();
    let node = Node::start(NodeKind::under_test(), NodeOptions::default())?;
    let links = create_tool_links()?;
    files::write_all_files(links.path(), &SIDES)?;
    let mut tools = ToolRunner::start(links.path())?;
    let _members = start_members(&node, links.path())?;
    write_delete_records_files(links.path())?;
    write_reassignment_files(links.path())?;
    files::write_offset_files(links.path(), &SIDES)?;
    let only = std::env::var("OTTLA_NAMES").unwrap_or_default();
    let selected = CASES.iter().copied().filter(|(file, _)| only.is_empty() || only == *file);
    compare_tool_outputs(&node, &links, &mut tools, selected)
}

/// Creates a directory with a symlink for each tool.
fn create_tool_links() -> Result<TempDir> {
    let links = TempDir::new("links")?;
    link_tools(links.path())?;
    Ok(links)
}

/// Runs the command lines of these files on both sides.
fn compare_tool_outputs<'a>(
    node: &Node,
    links: &TempDir,
    tools: &mut ToolRunner,
    files: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<()> {
    let mut mismatches = Vec::new();
    let mut count = 0;
    for (file, text) in files {
        for case in parse_cases(text)? {
            count += 1;
            let for_side = |side: &str| case.substitute(node, side, links.path());
            let (java, ottla) = (for_side(SIDES[0]), for_side(SIDES[1]));
            let mut kafka = normalize_output(&match test_clients::main_class(&java.tool) {
                Some(class) => test_clients::run_in_own_jvm(class, &java.args)?,
                None => tools.run(&java.tool, &java.args, &java.stdin)?,
            });
            let ottla = normalize_output(&run_tool_via_symlink(links.path(), &ottla)?);
            // Kafka's metadata shell may respond before it has read the whole log.
            let mut retries = 0..if java.tool == "kafka-metadata-shell" { 30 } else { 0 };
            while case.differences(&kafka, &ottla).is_some() && retries.next().is_some() {
                kafka = normalize_output(&tools.run(&java.tool, &java.args, &java.stdin)?);
            }
            mismatches
                .extend(case.differences(&kafka, &ottla).map(|text| format!("{file}: {text}")));
        }
    }
    ensure!(
        mismatches.is_empty(),
        "{} of {count} command lines differ\n{}",
        mismatches.len(),
        mismatches.join("\n")
    );
    Ok(())
}

fn write_delete_records_files(dir: &Path) -> Result<()> {
    let write = |name: &str, text: &str| std::fs::write(dir.join(format!("{name}.json")), text);
    write("nothing", "{")?;
    write("version", r#"{"partitions": [], "version": 2}"#)?;
    write("no-topic", r#"{"partitions": [{"partition": 0, "offset": 1}]}"#)?;
    write("no-number", r#"{"partitions": [{"topic": "t", "partition": "x", "offset": 1}]}"#)?;
    write("no-list", r#"{"partitions": {}}"#)?;
    let entry = r#"{"topic": "t", "partition": 0, "offset": 1}"#;
    write("twice", &format!(r#"{{"partitions": [{entry}, {entry}], "version": 1}}"#))?;
    for side in SIDES {
        for (name, offset) in [("records", 2), ("beyond", 99), ("all", -1)] {
            let entry =
                format!(r#"{{"topic": "records-{side}", "partition": 0, "offset": {offset}}}"#);
            write(
                &format!("{name}-{side}"),
                &format!(r#"{{"partitions": [{entry}], "version": 1}}"#),
            )?;
        }
    }
    Ok(())
}

/// Writes the input files for `kafka-reassign-partitions` and `kafka-leader-election`.
fn write_reassignment_files(target_dir: &Path) -> Result<()> {
    let write = |name: &str, partitions: &[String]| {
        let text = format!(r#"{{"partitions": [{}], "version": 1}}"#, partitions.join(", "));
        std::fs::write(target_dir.join(format!("move-{name}.json")), text)
    };
    let entry = |topic: &str, partition: i32, replicas: &str| {
        format!(r#"{{"topic": "{topic}", "partition": {partition}, "replicas": [{replicas}]}}"#)
    };
    write("empty", &[])?;
    write("no-topic", &[r#"{"partition": 0, "replicas": [1]}"#.to_owned()])?;
    write("twice", &[entry("t", 0, "1"), entry("t", 0, "1")])?;
    write("brokers-twice", &[entry("t", 0, "1, 1"), entry("t", 1, "2")])?;
    for side in SIDES {
        let topic = format!("move-{side}");
        write(side, &[entry(&topic, 1, "1"), entry(&topic, 0, "1")])?;
        write(&format!("far-{side}"), &[entry(&topic, 0, "1, 9")])?;
        write(&format!("partition-{side}"), &[entry(&topic, 5, "1")])?;
        let dir = entry(&topic, 0, "1").replace('}', r#", "log_dirs": ["/nowhere"]}"#);
        write(&format!("dir-{side}"), &[dir])?;
        let topics = format!(r#"{{"topics": [{{"topic": "{topic}"}}], "version": 1}}"#);
        std::fs::write(target_dir.join(format!("move-topics-{side}.json")), topics)?;
    }
    Ok(())
}

/// Starts one member per group protocol, each of which consumes its own topic throughout the test.
fn start_members(node: &Node, links: &Path) -> Result<[Process; 2]> {
    let log = |name: &str| links.join(format!("{name}.log"));
    let ottla = |arguments: &[&str]| -> Result<ProgramOutput> {
        let mut command = Command::new(ottla_binary()?);
        run_with_timeout(command.args(["-b", node.bootstrap()]).args(arguments), "", TIMEOUT)
    };
    let consumer_args = |topic: &'static str| {
        ["--bootstrap-server", node.bootstrap(), "--topic", topic, "--group", topic]
            .map(str::to_owned)
    };
    for topic in ["busy", "modern"] {
        let created = ottla(&["topic", "create", topic, "--partitions", "2"])?;
        ensure!(created.code == Some(0), "{}", created.stderr);
        // The members commit no offsets, so that both sides see the same committed offsets.
        let reset = ["group", "reset-offsets", topic, "-t", topic, "--to-earliest", "--yes"];
        let commit = || ottla(&reset);
        wait_until("the offset reset", TIMEOUT, || {
            commit().is_ok_and(|output| output.code == Some(0))
        })
        .with_context(|| format!("{:?}", commit()))?;
    }
    let no_commits = ["--command-property", "enable.auto.commit=false"];
    let mut classic = Command::new(links.join("kafka-console-consumer.sh"));
    let classic =
        Process::start(classic.args(consumer_args("busy")).args(no_commits), &log("busy"))?;
    let class = tool_class("kafka-console-consumer")?;
    let java = Java::find()?.with_flags(&["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]);
    let mut modern = java.command(&[], class);
    modern.args(consumer_args("modern")).args(no_commits);
    modern.args(["--command-property", "group.protocol=consumer"]);
    let modern = Process::start(&mut modern, &log("modern"))?;
    for group in ["busy", "modern"] {
        let is_stable = || {
            let described = ottla(&["group", "describe", group]).map(|output| output.stdout);
            described.is_ok_and(|text| {
                text.contains("Stable") && text.matches("          0    0    0").count() == 2
            })
        };
        wait_until("the group to stabilize", TIMEOUT, is_stable)
            .with_context(|| format!("{:?}", ottla(&["group", "describe", group])))?;
    }
    Ok([classic, modern])
}

#[test]
fn link_tools_is_idempotent_and_never_overwrites_files() -> Result<()> {
    let dir = TempDir::new("links")?;
    let link = |extra_args: &[&str]| {
        let mut command = Command::new(ottla_binary()?);
        run_with_timeout(
            command.arg("link-tools").arg(dir.path().join("bin")).args(extra_args),
            "",
            TIMEOUT,
        )
    };
    let first = dir.path().join("bin/kafka-topics.sh");
    let dry = link(&["--dry-run"])?;
    ensure!(dry.code == Some(0) && dry.stdout.contains("would make") && !first.exists());
    let created = link(&[])?;
    ensure!(created.code == Some(0) && first.is_symlink(), "{}{}", created.stdout, created.stderr);
    let again = link(&[])?;
    ensure!(again.code == Some(0) && again.stdout.contains("is there"), "{}", again.stdout);
    std::fs::remove_file(&first)?;
    std::fs::write(&first, "mine")?;
    let rejected = link(&[])?;
    ensure!(rejected.code == Some(7), "{:?}", rejected.code);
    ensure!(std::fs::read_to_string(&first)? == "mine");
    Ok(())
}

/// A command line and its allowed differences.
#[derive(Clone, Debug, Default)]
struct Case {
    tool: String,
    args: Vec<String>,
    stdin: String,
    /// What may differ: `stdout`, `stderr`, `code`, `usage`, or `order` (the order of the lines on stdout).
    allowed: Vec<String>,
}

fn parse_cases(text: &str) -> Result<Vec<Case>> {
    let mut cases = Vec::new();
    let mut allowed = Vec::new();
    for line in text.lines().map(str::trim).filter(|l| !l.is_empty() && !l.starts_with('#')) {
        if let Some(difference) = line.strip_prefix('!') {
            let (aspect, reason) =
                difference.split_once(": ").context("the allowed difference has no reason")?;
            ensure!(!reason.is_empty(), "{line}");
            allowed.extend(aspect.split(',').map(str::to_string));
            continue;
        }
        let (line, stdin) = line.split_once(" <<< ").unwrap_or((line, ""));
        let mut args = split_args(line).into_iter();
        cases.push(Case {
            tool: args.next().context("the line names no tool")?,
            args: args.collect(),
            stdin: stdin.replace("\\n", "\n").replace("\\t", "\t"),
            allowed: std::mem::take(&mut allowed),
        });
    }
    Ok(cases)
}

/// Splits a line into arguments. Single quotes enclose arguments that are empty or contain spaces.
fn split_args(line: &str) -> Vec<String> {
    let mut args = Vec::new();
    for (index, part) in line.split('\'').enumerate() {
        if index % 2 == 1 {
            args.push(part.to_string());
        } else {
            args.extend(part.split_whitespace().map(str::to_string));
        }
    }
    args
}

impl Case {
    fn substitute(&self, node: &Node, side: &str, dir: &Path) -> Self {
        let dir = dir.display().to_string();
        let (bootstrap, controller) = (node.bootstrap(), node.controller_address());
        let data = node.data_dir().display().to_string();
        let replace = |text: &String| {
            text.replace("{bs}", bootstrap)
                .replace("{bc}", controller)
                .replace("{x}", side)
                .replace("{dir}", &dir)
                .replace("{data}", &data)
        };
        let args = self.args.iter().map(replace).collect();
        Self { args, stdin: replace(&self.stdin), ..self.clone() }
    }

    fn differences(&self, kafka: &NormalizedOutput, ottla: &NormalizedOutput) -> Option<String> {
        let mut text = String::new();
        let mut compare = |aspect: &str, kafka: &str, ottla: &str| {
            if kafka != ottla && !self.allowed.iter().any(|a| a == aspect) {
                text.push_str(&format!("  {aspect}\n    Kafka {kafka:?}\n    ours  {ottla:?}\n"));
            }
        };
        compare("code", &format!("{:?}", kafka.code), &format!("{:?}", ottla.code));
        let ordered = |text: &str| {
            let mut lines: Vec<&str> = text.lines().collect();
            lines.sort_unstable();
            lines.join("\n")
        };
        if self.allowed.iter().any(|a| a == "order") {
            compare("stdout", &ordered(&kafka.stdout), &ordered(&ottla.stdout));
        } else {
            compare("stdout", &kafka.stdout, &ottla.stdout);
        }
        compare("stderr", &kafka.stderr, &ottla.stderr);
        compare("usage", &kafka.usage.join(" "), &ottla.usage.join(" "));
        let line = format!("{} {}", self.tool, self.args.join(" "));
        (!text.is_empty()).then(|| format!("{line}\n{text}"))
    }
}

/// A tool's output without the parts that differ between runs.
#[derive(Debug)]
struct NormalizedOutput {
    code: Option<i32>,
    stdout: String,
    stderr: String,
    /// The options that the usage text lists. The rest of that text is not compared, because we word it differently.
    usage: Vec<String>,
}

fn normalize_output(output: &ProgramOutput) -> NormalizedOutput {
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|text| {
        ADDED_IN_4_4.iter().fold(text.clone(), |text, (new, old)| text.replace(new, old))
    });
    let output = &ProgramOutput { code: output.code, stdout, stderr };
    // Mask both sides' tokens, because a listing of topics or groups includes those of the other side.
    let mask_side = |text: &str| text.replace(SIDES[0], "{side}").replace(SIDES[1], "{side}");
    if let Some(normalized) = normalize_argparse_output(output) {
        return normalized;
    }
    let mut usage = Vec::new();
    let mut stderr = Vec::new();
    let mut in_usage = false;
    for line in output.stderr.lines() {
        in_usage |= line.starts_with("Option ") && line.trim_end().ends_with("Description");
        if in_usage {
            // Kafka's option parser, joptsimple, marks required options with `* `.
            let line = line.strip_prefix("* ").unwrap_or(line);
            let is_option = |word: &&str| line.starts_with("--") && !word.ends_with('-');
            let option = line.split_whitespace().next().filter(is_option);
            usage.extend(option.map(mask_side));
        } else if !is_stack_trace(line) && !is_ottla_only(line) {
            stderr.push(strip_position(&mask_side(line)).to_string());
        }
    }
    usage.sort();
    let stdout = output.stdout.lines().filter(|line| !is_stack_trace(line));
    let stdout: Vec<String> =
        stdout.map(|line| mask_ids(strip_position(&mask_side(line)))).collect();
    let text = |lines: Vec<String>| lines.join("\n").trim_end().to_string();
    NormalizedOutput { code: output.code, stdout: text(stdout), stderr: text(stderr), usage }
}

/// Parses argparse4j output: `usage:` with arguments and commands, help, and an error line. argparse4j pads and wraps
/// lines, so only the words are compared.
fn normalize_argparse_output(output: &ProgramOutput) -> Option<NormalizedOutput> {
    let is_on_stderr = output.stderr.starts_with("usage: ");
    let text = if is_on_stderr { &output.stderr } else { &output.stdout };
    let tool = text.strip_prefix("usage: ")?.split_whitespace().next()?;
    let (usage, error) = text.split_once(&format!("\n{tool}:")).unwrap_or((text, ""));
    let words = usage.split(|ch: char| ch.is_whitespace() || "[](){},|`".contains(ch));
    let mut options: Vec<String> = words
        .filter(|word| word.starts_with("--") && !word.ends_with('-'))
        .map(|word| word.trim_end_matches('.').to_string())
        .collect();
    let commands = usage.split_once('{').and_then(|(_, rest)| rest.split_once('}'));
    options.extend(commands.map(|(commands, _)| commands.to_string()));
    options.sort();
    options.dedup();
    let error = error.split_whitespace().collect();
    let (stdout, stderr) =
        if is_on_stderr { (output.stdout.clone(), error) } else { (error, output.stderr.clone()) };
    Some(NormalizedOutput { code: output.code, stdout, stderr, usage: options })
}

/// Returns whether only our tools print this line: a progress note while waiting, or a hint about a similar topic name.
fn is_ottla_only(line: &str) -> bool {
    line.starts_with("still ") || line.starts_with("Hint: ")
}

/// Removes the file position from an error message, since Kafka's messages have none.
fn strip_position(line: &str) -> &str {
    match line.rsplit_once(" (") {
        Some((message, position)) if position.contains(" line ") && position.ends_with(')') => {
            message
        }
        _ => line,
    }
}

fn is_stack_trace(line: &str) -> bool {
    let head = line.split([':', ' ']).next().unwrap_or_default();
    let is_class = head.contains('.') && (head.ends_with("Exception") || head.ends_with("Error"));
    line.starts_with("\tat ")
        || line.starts_with("\t... ")
        || line.starts_with("\tSuppressed: ")
        || line.starts_with("Caused by: ")
        || is_class
}

/// Masks topic and directory ids, which are random, and removes the features epoch, which is an offset in the growing
/// metadata log.
fn mask_ids(line: &str) -> String {
    if let Some((feature, _)) = line.split_once("  Epoch: ") {
        return feature.to_string();
    }
    if let Some((before, id)) = line.split_once("directory.id=") {
        let after = id.find([',', '}']).map_or("", |end| &id[end..]);
        return format!("{before}directory.id={{id}}{after}");
    }
    if line.starts_with("HighWatermark:") {
        return "HighWatermark: {offset}".to_string();
    }
    let row: Vec<&str> = line.split('\t').collect();
    if let [node, directory, end, lag, fetched, caught_up, role, ""] = row[..]
        && end.trim().parse::<u64>().is_ok()
    {
        let widths = [end, fetched, caught_up].map(str::len);
        let units = [fetched, caught_up].map(|time| time.contains(" ms ago"));
        return format!("{node}|{directory}|{widths:?}|{lag}|{units:?}|{role}");
    }
    let fields = line.split('\t').map(|field| match field.split_once(": ") {
        Some(("TopicId", _)) => "TopicId: {id}",
        _ => field,
    });
    fields.collect::<Vec<_>>().join("\t")
}

fn run_tool_via_symlink(dir: &Path, case: &Case) -> Result<ProgramOutput> {
    let link = dir.join(format!("{}.sh", case.tool));
    run_with_timeout(Command::new(link).args(&case.args), &case.stdin, TIMEOUT)
}
