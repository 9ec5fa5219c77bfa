//! Runs the commands from the introductory documents in a shell: `docs/five-minutes.md`, `docs/queues.md` and
//! `docs/running-a-cluster.md`. The output shown there must match the actual output.
//!
//! The output of Kafka's tools is in `readme/kafka.txt`. `UPDATE_EXPECT=1` rewrites that file and the pages. Values
//! that differ between runs (ids, times, free space) are replaced with placeholders. Only the ports differ from the
//! documents.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::{ensure_java, tool_class};
use ottla_testkit::{
    Folder, Java, Kind, Node, NodeOptions, Shell, answers_api_versions, free_port, note_skip,
    ottla_binary, wait_until,
};

const PAGE: &str = include_str!("../../../../docs/five-minutes.md");
const TOUR: &str = "## With Kafka's tools";
/// The page's earlier commands, which create the topics and groups that Kafka's tools show.
const BEFORE: [&str; 3] = [
    "ottla topic create orders --partitions 3",
    "printf 'k1:one\\nk2:two\\n' | ottla produce orders --key-separator :",
    "ottla consume orders --group readers --from-beginning --exit-at-end",
];
const LIMIT: Duration = Duration::from_secs(90);
/// Ottla's defaults, set explicitly so that the ports can be replaced with free ones.
const ONE_NODE: &[(&str, &str)] = &[
    ("KAFKA_LISTENERS", "PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093"),
    ("KAFKA_OTTLA_HTTP_LISTENER", "127.0.0.1:9404"),
];
const HEALTH: &str = "ottla cluster health";
/// The exit codes of [`HEALTH`] for an unhealthy cluster and for no reachable broker.
const NOT_YET: [Option<i32>; 2] = [Some(10), Some(4)];
/// The timeout for a cluster to reach the state that a page shows.
const PATIENCE: Duration = Duration::from_secs(40);

#[test]
fn the_tour_with_kafkas_tools() -> Result<()> {
    ensure_java!();
    let [running, stopped] = tour()?;
    let mut desk = Desk::beside_a_node()?;
    desk.shows(BEFORE)?;
    let mut seen = desk.shows(running)?;
    desk.stop_node()?;
    seen += &desk.shows(stopped)?;
    agrees_with(&seen, "tests/it/readme/kafka.txt")
}

#[test]
fn the_page_of_five_minutes_is_what_a_newcomer_sees() -> Result<()> {
    if let Err(why) = Command::new("curl").arg("--version").output() {
        note_skip("the five-minute guide", "curl", &why.to_string());
        return Ok(());
    }
    types_page("../../docs/five-minutes.md", Desk::empty(&[9092, 9093, 9404], ONE_NODE)?)
}

#[test]
fn the_page_of_queues_is_what_a_newcomer_sees() -> Result<()> {
    types_page("../../docs/queues.md", Desk::empty(&[9092, 9093, 9404], ONE_NODE)?)
}

#[test]
fn the_page_of_clusters_is_what_an_operator_sees() -> Result<()> {
    let ports = [9092, 9093, 9192, 9193, 9292, 9293, 9392, 9404, 9504, 9604, 9704];
    types_page("../../docs/running-a-cluster.md", Desk::empty(&ports, &[])?)
}

/// Runs the commands on a page and compares their output with the page.
fn types_page(path: &str, mut desk: Desk) -> Result<()> {
    let page = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path))?;
    let mut seen = String::new();
    let mut block = None;
    let mut properties = String::new();
    let mut lines = page.lines().peekable();
    while let Some(line) = lines.next() {
        match (block, line.strip_prefix("```")) {
            (None, Some(kind)) => block = Some(kind),
            (Some(kind), Some(_)) => {
                if let Some(file) = kind.strip_prefix("properties") {
                    let file = Some(file.trim()).filter(|file| !file.is_empty());
                    let path = desk.place.join(file.unwrap_or("server.properties"));
                    std::fs::write(path, desk.real(&std::mem::take(&mut properties)))?;
                }
                block = None;
            }
            (Some("console"), None) => {
                if let Some(command) = line.strip_prefix("$ ") {
                    let mut expected = String::new();
                    while let Some(line) = lines.next_if(|l| !l.starts_with(['$', '`'])) {
                        expected += &format!("{line}\n");
                    }
                    seen += &format!("{line}\n{}", desk.sees(command, &expected)?);
                }
                continue;
            }
            (Some(kind), None) if kind.starts_with("properties") => {
                properties += &format!("{line}\n");
            }
            (_, None) => {}
        }
        seen += &format!("{line}\n");
    }
    agrees_with(&seen, path)
}

/// Compares the output with the committed file. `UPDATE_EXPECT=1` rewrites the file.
fn agrees_with(seen: &str, file: &str) -> Result<()> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, seen)?;
    }
    let expected = std::fs::read_to_string(&path).context(
        "run UPDATE_EXPECT=1 cargo test -p ottla-conformance --test it readme to create the file",
    )?;
    assert_eq!(seen, expected, "run with UPDATE_EXPECT=1 to rewrite {file}");
    Ok(())
}

/// Returns the commands that use Kafka's tools: those for a running node, and those for a stopped node.
fn tour() -> Result<[Vec<&'static str>; 2]> {
    let (_, tour) = PAGE.split_once(TOUR).context("the page has no section on Kafka's tools")?;
    let tour = tour.split("\n## ").next().unwrap_or_default();
    let blocks: Vec<Vec<&str>> = tour
        .split("```sh\n")
        .skip(1)
        .filter_map(|b| b.split("```").next())
        .map(|b| b.lines().collect())
        .collect();
    ensure!(blocks.iter().flatten().all(|command| is_kafkas(command)));
    <[Vec<&str>; 2]>::try_from(blocks)
        .ok()
        .context("expected two code blocks, for a running and a stopped node")
}

fn is_kafkas(command: &str) -> bool {
    command.contains("kafka-")
}

/// A shell in a working directory, with `ottla` and Kafka's scripts on its `PATH`.
struct Desk {
    shell: Shell,
    /// The shell's working directory.
    place: PathBuf,
    /// The ports in the documents, each with the free port that replaces it.
    ports: Vec<(u16, u16)>,
    programs: Folder,
    node: Option<Node>,
    _folder: Option<Folder>,
}

impl Desk {
    /// Starts a shell in the directory of a running node.
    fn beside_a_node() -> Result<Self> {
        let node = Node::start(Kind::Ottla, NodeOptions::default())?;
        let port = node.bootstrap().rsplit(':').next().context("port")?.parse()?;
        let mut desk = Self::start(node.folder().to_owned(), vec![(9092, port)], ONE_NODE)?;
        desk.node = Some(node);
        Ok(desk)
    }

    /// Starts a shell in an empty directory, without a node.
    fn empty(ports: &[u16], exports: &[(&str, &str)]) -> Result<Self> {
        let folder = Folder::new("desk")?;
        let ports = ports.iter().map(|port| free_port().map(|real| (*port, real)));
        let ports = ports.collect::<Result<_>>()?;
        let mut desk = Self::start(folder.path().to_owned(), ports, exports)?;
        desk._folder = Some(folder);
        Ok(desk)
    }

    fn start(place: PathBuf, ports: Vec<(u16, u16)>, exports: &[(&str, &str)]) -> Result<Self> {
        let programs = Folder::new("programs")?;
        std::os::unix::fs::symlink(ottla_binary()?, programs.path().join("ottla"))?;
        let path = std::env::var("PATH").unwrap_or_default();
        let mut sh = Command::new("sh");
        sh.current_dir(&place).env("PATH", format!("{}:{path}", programs.path().display()));
        let mut desk =
            Self { shell: Shell::start(sh)?, place, ports, programs, node: None, _folder: None };
        for (variable, value) in [("OTTLA_BROKERS", "localhost:9092")].iter().chain(exports) {
            let export = format!("export {variable}={}", desk.real(value));
            desk.shell.types(&export, LIMIT)?;
        }
        Ok(desk)
    }

    fn stop_node(&mut self) -> Result<()> {
        self.node.as_mut().context("no node is running")?.stop()?;
        Ok(())
    }

    /// Runs commands and returns a transcript of them and their output.
    fn shows(&mut self, commands: impl IntoIterator<Item = impl AsRef<str>>) -> Result<String> {
        let mut seen = String::new();
        for command in commands {
            let command = command.as_ref();
            seen += &format!("$ {command}\n{}\n", self.types(command)?);
        }
        Ok(seen)
    }

    /// Like [`Self::types`], but repeats a cluster health check until it prints the expected output, as a user would.
    fn sees(&mut self, command: &str, expected: &str) -> Result<String> {
        let mut seen = self.types(command)?;
        if command == HEALTH && seen != expected {
            let again = || {
                seen = self.types(command).unwrap_or_else(|error| error.to_string());
                seen == expected
            };
            // On a timeout, the comparison with the page fails later.
            let _ = wait_until("the expected cluster health", PATIENCE, again);
        }
        Ok(seen)
    }

    /// Runs a command, which must succeed, and returns its normalized output.
    fn types(&mut self, command: &str) -> Result<String> {
        for word in command.split_whitespace().filter(|w| w.ends_with(".sh") && !w.contains('/')) {
            self.provide(word)?;
        }
        let mut line = self.real(command);
        if command.contains("--config") {
            // With the documented ports, `OTTLA_BROKERS` would not be set and the address would come from the config
            // file.
            line = line.replace("ottla doctor", "env -u OTTLA_BROKERS ottla doctor");
        }
        let ran = self.shell.types(&line, LIMIT)?;
        ensure!(
            ran.code == Some(0) || command == HEALTH && NOT_YET.contains(&ran.code),
            "{command}\nexited with {:?}\n{}{}\n{}",
            ran.code,
            ran.stdout,
            ran.stderr,
            self.node.as_ref().map(Node::tail).unwrap_or_default()
        );
        self.gives_time(command)?;
        // Kafka's tools log to stderr.
        let complaints = if is_kafkas(command) { "" } else { &ran.stderr };
        // Progress notes while waiting appear only on a slow machine.
        let complaints =
            complaints.split_inclusive('\n').filter(|line| !line.starts_with("still "));
        let output = self.written(&format!("{}{}", ran.stdout, complaints.collect::<String>()));
        let mut lines = with_room(output.lines().map(steady));
        if command.contains("consume") && !command.contains("consumer-groups") {
            // The order of partitions is undefined.
            lines.sort();
        }
        Ok(lines.iter().map(|line| format!("{}\n", line.trim_end())).collect())
    }

    /// Waits until a started node responds or a killed node has exited, which takes less time than a user needs to
    /// type.
    fn gives_time(&mut self, command: &str) -> Result<()> {
        if command.ends_with('&') {
            let port = self.ports.first().context("port")?.1;
            let answers = || answers_api_versions(&format!("127.0.0.1:{port}"), LIMIT);
            wait_until("the node to respond", LIMIT, answers)?;
        }
        if let Some(how) = command.strip_prefix("kill ") {
            let (process, expected) = match how.strip_prefix("-9 ") {
                Some(process) => (process, 137),
                None => (how, 0),
            };
            let ended = self.shell.types(&format!("wait {process}"), LIMIT)?;
            ensure!(
                ended.code == Some(expected),
                "{command}: the process exited with {:?}",
                ended.code
            );
        }
        Ok(())
    }

    /// Replaces the documented ports with the free ones.
    fn real(&self, text: &str) -> String {
        self.ports.iter().fold(text.to_owned(), |text, (written, real)| {
            text.replace(&format!(":{written}"), &format!(":{real}"))
        })
    }

    /// Replaces the free ports with the documented ones.
    fn written(&self, text: &str) -> String {
        let text = self.ports.iter().fold(text.to_owned(), |text, (written, real)| {
            text.replace(&format!(":{real}"), &format!(":{written}"))
        });
        text.replace(&self.place.display().to_string(), "FOLDER")
    }

    /// Writes a stand-in for one of Kafka's scripts, which runs its main class with the downloaded jars.
    fn provide(&self, script: &str) -> Result<()> {
        let class = tool_class(script.trim_end_matches(".sh"))?;
        let jars = Java::find()?.class_path(&[]);
        let text =
            format!("#!/bin/sh\nexec java -XX:TieredStopAtLevel=1 -cp '{jars}' {class} \"$@\"\n");
        let path = self.programs.path().join(script);
        std::fs::write(&path, text)?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))?;
        Ok(())
    }
}

/// Rewrites the doctor's low-disk-space warning to its OK line, so that the documents do not depend on the test
/// machine's disk.
fn with_room(lines: impl Iterator<Item = String>) -> Vec<String> {
    const LITTLE: &str = "warning log directories ";
    let mut kept = Vec::new();
    let mut advice_follows = false;
    for line in lines {
        if !std::mem::replace(&mut advice_follows, line.starts_with(LITTLE)) {
            kept.push(line.replacen(LITTLE, "ok      log directories ", 1));
        } else {
            assert!(line.trim_start().starts_with("A full disk refuses records"), "{line}");
        }
    }
    kept
}

#[test]
fn a_disk_with_little_room_reads_like_one_with_room() {
    let lines = |text: &str| with_room(text.lines().map(str::to_owned));
    let roomy = "ok      clock a\nok      log directories       d: NUMBER GiB free\nhealthy";
    let little = "ok      clock a\nwarning log directories       d: NUMBER GiB free\n  \
                  A full disk refuses records: free space\nhealthy";
    assert_eq!(lines(little), lines(roomy));
    assert_eq!(lines(roomy).join("\n"), roomy);
}

/// Replaces the parts of a line that differ between runs with placeholders.
fn steady(line: &str) -> String {
    let words: Vec<&str> = line.split_inclusive([' ', '\t', ',']).collect();
    let mut steady = String::new();
    for (at, word) in words.iter().enumerate() {
        let bare = word.trim_end_matches([' ', '\t', ',']);
        let number = !bare.is_empty() && bare.bytes().all(|b| b.is_ascii_digit() || b == b'.');
        let unit = words.get(at + 1).is_some_and(|next| next.starts_with("GiB"));
        let before = ["crc: ", "offers ", "process ", "(ottla): ", "NUMBER of "];
        let counted = unit || before.iter().any(|before| steady.ends_with(before));
        let name = match bare {
            _ if number && bare.len() == 13 => "TIME",
            _ if number && counted => "NUMBER",
            _ if is_id(bare) => "ID",
            _ => bare,
        };
        steady.push_str(name);
        steady.push_str(&word[bare.len()..]);
    }
    steady
}

/// Returns whether a word is a random UUID in Kafka's format.
fn is_id(word: &str) -> bool {
    word.len() == 22
        && word.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_' || b == b'-')
        && word.bytes().any(|b| b.is_ascii_uppercase())
        && word.bytes().any(|b| b.is_ascii_lowercase())
        && word != "b3R0bGEtdGVzdC1jbHVzdA"
}

#[test]
fn what_differs_from_run_to_run_has_a_name() {
    for (line, expected) in [
        ("id  ninytPyqTAexef4quf1I_g", "id  ID"),
        ("TopicId: ninytPyqTAexef4quf1I_g\tPartitionCount: 3", "TopicId: ID\tPartitionCount: 3"),
        ("CreateTime: 1795413795474 size: 73", "CreateTime: TIME size: 73"),
        ("broker 1 ./data: 56.7 GiB free", "broker 1 ./data: NUMBER GiB free"),
        ("process 4711 (ottla): 19 of 20000", "process NUMBER (ottla): NUMBER of NUMBER"),
        ("environment KAFKA_OTTLA_DURABILITY", "environment KAFKA_OTTLA_DURABILITY"),
        ("count: 1 crc: 1294664420 isvalid: true", "count: 1 crc: NUMBER isvalid: true"),
    ] {
        assert_eq!(steady(line), expected);
    }
}
