//! Runs the commands on the manual's tutorial pages in a shell. The output shown there must match the actual output.
//!
//! The output of Kafka's tools is in `readme/kafka.txt`. `UPDATE_EXPECT=1` rewrites that file and the pages. Values
//! that differ between runs (ids, times, free space) are replaced with placeholders. Only the ports differ from the
//! documents.

mod mirroring;

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::{ensure_java, tool_class};
use ottla_testkit::{
    Java, Node, NodeKind, NodeOptions, Shell, TempDir, free_port, ottla_binary, report_skip,
    responds_to_api_versions, wait_until,
};

const PAGE: &str = include_str!("../../../../docs/start/five-minutes.md");
const TOUR_HEADING: &str = "## With Kafka's tools";
/// The page's earlier commands, which create the topics and groups that Kafka's tools show.
const SETUP_COMMANDS: [&str; 3] = [
    "ottla topic create orders --partitions 3",
    "printf 'k1:one\\nk2:two\\n' | ottla produce orders --key-separator :",
    "ottla consume orders --group readers --from-beginning --exit-at-end",
];
const COMMAND_TIMEOUT: Duration = Duration::from_secs(90);
/// Ottla's defaults, set explicitly so that the ports can be replaced with free ones.
const ONE_NODE: &[(&str, &str)] = &[
    ("KAFKA_LISTENERS", "PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093"),
    ("KAFKA_OTTLA_HTTP_LISTENER", "127.0.0.1:9404"),
];
/// The schema registry's port on a node without a config file.
const REGISTRY_PORT: u16 = 8081;
const HEALTH: &str = "ottla cluster health";
/// Prefixes of the commands whose output depends on background work, such as an election, an upload or compaction.
const REPEATED_COMMANDS: [&str; 5] = [
    HEALTH,
    "ottla mirror status",
    "ottla tier status",
    "ottla tier check",
    "ottla consume prices",
];
/// The exit codes of [`HEALTH`] for an unhealthy cluster and for no reachable broker.
const UNHEALTHY_CODES: [Option<i32>; 2] = [Some(10), Some(4)];
/// The timeout for a cluster to reach the state that a page shows.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(40);

#[test]
fn kafka_tools_tour_matches_recorded_output() -> Result<()> {
    ensure_java!();
    let [running, stopped] = tour_commands()?;
    let mut terminal = Terminal::with_node()?;
    terminal.run_and_transcribe(SETUP_COMMANDS)?;
    let mut actual = terminal.run_and_transcribe(running)?;
    terminal.stop_node()?;
    actual += &terminal.run_and_transcribe(stopped)?;
    check_expected_file(&actual, "tests/it/tutorials/kafka.txt")
}

#[test]
fn five_minutes_page_matches_actual_output() -> Result<()> {
    if let Err(error) = Command::new("curl").arg("--version").output() {
        report_skip("the five-minute guide", "curl", &error.to_string());
        return Ok(());
    }
    check_page(
        "../../docs/start/five-minutes.md",
        Terminal::without_node(&[9092, 9093, 9404], ONE_NODE)?,
    )
}

#[test]
fn queues_page_matches_actual_output() -> Result<()> {
    check_page(
        "../../docs/develop/queues.md",
        Terminal::without_node(&[9092, 9093, 9404], ONE_NODE)?,
    )
}

#[test]
fn schema_registry_page_matches_actual_output() -> Result<()> {
    let programs = ottla_testkit::peer_path("sr-python/bin");
    if !programs.exists() {
        report_skip("the schema registry guide", "sr-python", "the client is not installed");
        return Ok(());
    }

    let path = format!("{}:$PATH", programs.display());
    let own = [("PATH", &*path)];
    let terminal = Terminal::without_node(&[9092, 9093, 9404], &[&own, ONE_NODE].concat())?;
    check_page("../../docs/develop/schema-registry.md", terminal)
}

#[test]
fn tiered_storage_page_matches_actual_output() -> Result<()> {
    let programs = ottla_testkit::peer_path("minio/conda/bin");
    if !programs.exists() {
        report_skip("the tiered storage guide", "minio", "the server is not installed");
        return Ok(());
    }
    let path = format!("$PATH:{}", programs.display());
    let offline =
        ["MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"].map(|name| (name, "off"));
    let exports = [
        &[("PATH", path.as_str()), ("KAFKA_OTTLA_TIER_LOOPBACK_ONLY", "true")],
        ONE_NODE,
        &offline,
    ]
    .concat();
    check_page(
        "../../docs/operate/tiered-storage.md",
        Terminal::without_node(&[9092, 9093, 9404, 9000], &exports)?,
    )
}

#[test]
fn cluster_page_matches_actual_output() -> Result<()> {
    let ports = [9092, 9093, 9192, 9193, 9292, 9293, 9392, 9404, 9504, 9604, 9704];
    check_page("../../docs/operate/running-a-cluster.md", Terminal::without_node(&ports, &[])?)
}

#[test]
fn basics_page_matches_actual_output() -> Result<()> {
    let terminal = Terminal::without_node(&[9092, 9093, 9404], ONE_NODE)?;
    check_page("../../docs/concepts/basics.md", terminal)
}

#[test]
fn retention_page_matches_actual_output() -> Result<()> {
    let mut terminal = Terminal::without_node(&[9092, 9093, 9404], ONE_NODE)?;
    terminal.run("ottla server --override log.cleaner.backoff.ms=100 > node.log 2>&1 &")?;
    check_page("../../docs/operate/retention.md", terminal)
}

#[test]
fn racks_page_matches_actual_output() -> Result<()> {
    const PATH: &str = "../../docs/operate/racks.md";
    let ports = [9092, 9093, 9192, 9193, 9292, 9293, 9392, 9404, 9504, 9604, 9704];
    let mut terminal = Terminal::without_node(&ports, &[])?;
    start_cluster_in_zones(&mut terminal, &read_page(PATH)?)?;
    terminal.run_and_transcribe([
        "ottla topic create orders --partitions 2",
        "ottla partition move orders --to 1,4,2",
        "ottla partition elect",
    ])?;

    check_page_in(PATH, &mut terminal)?;

    // Broker 3, the only one in the consumer's zone, is a follower of both partitions.
    let metric = terminal
        .run("ottla metrics get bytesout_total orders --no-header --http 127.0.0.1:9604")?;
    let bytes: u64 = metric.split_whitespace().last().context("no such metric")?.parse()?;
    ensure!(bytes > 0, "the follower served no records");

    // Writes continue without zone-a, which has both leaders.
    terminal.run("kill -9 $node1 $node4; wait $node1 $node4")?;
    terminal.run("seq 100 | ottla produce orders -b 127.0.0.1:9192")?;
    let count = "ottla consume orders -b 127.0.0.1:9192 --from-beginning --count 200 | wc -l";
    assert_eq!(terminal.run(count)?.trim(), "200");
    Ok(())
}

/// Starts a combined node in each of three zones and a second broker in the first, with the configs on the page.
fn start_cluster_in_zones(terminal: &mut Terminal, page: &str) -> Result<()> {
    let (_, block) = page.split_once("```properties zone.properties\n").context("no configs")?;
    let (configs, _) = block.split_once("```").context("unterminated code block")?;
    terminal.run("id=$(ottla storage random-uuid)")?;

    for (id, zone) in (1..).zip(["zone-a", "zone-b", "zone-c", "zone-a"]) {
        let [client, controller, http] = [8992, 8993, 9304].map(|base| base + 100 * id);
        let (roles, controller) = match id {
            4 => ("broker", String::new()),
            _ => ("broker,controller", format!(",CONTROLLER://127.0.0.1:{controller}")),
        };
        let properties = format!(
            "node.id={id}\n\
             process.roles={roles}\n\
             listeners=PLAINTEXT://127.0.0.1:{client}{controller}\n\
             log.dirs=node-{id}\n\
             ottla.http.listener=127.0.0.1:{http}\n\
             controller.listener.names=CONTROLLER\n\
             controller.quorum.voters=1@127.0.0.1:9093,2@127.0.0.1:9193,3@127.0.0.1:9293\n\
             {}",
            configs.replace("zone-a", zone)
        );
        let file = format!("node-{id}.properties");
        std::fs::write(terminal.work_dir.join(&file), terminal.to_real_ports(&properties))?;
        terminal.run(&format!("ottla storage format -c {file} -t $id"))?;
        terminal.run(&format!("ottla server {file} > node-{id}.log 2>&1 & node{id}=$!"))?;
    }

    let healthy = "healthy: 4 brokers, 0 topics, 0 partitions\n";
    assert_eq!(terminal.run_until_expected(HEALTH, healthy)?, healthy);
    Ok(())
}

/// The other tests start nodes with these configs, but do not use each feature.
#[test]
fn printed_configs_support_groups_transactions_share_groups_and_topic_creation() -> Result<()> {
    const DEFAULT_FACTORS: [(&str, usize); 4] = [
        ("offsets.topic.replication.factor", 3),
        ("transaction.state.log.replication.factor", 3),
        ("share.coordinator.state.topic.replication.factor", 3),
        ("default.replication.factor", 1),
    ];
    let mut checked = 0;

    let mut paths = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs")];
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            for entry in std::fs::read_dir(&path)? {
                paths.push(entry?.path());
            }
        }
        if path.extension().is_none_or(|it| it != "md") {
            continue;
        }

        for block in std::fs::read_to_string(&path)?.split("```").skip(1).step_by(2) {
            let value = |key: &str| {
                block.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='))
            };
            let controllers = value("controller.quorum.bootstrap.servers")
                .or_else(|| value("controller.quorum.voters"));
            let Some(controllers) = value("process.roles").and(controllers) else { continue };

            // The manual's controllers are also brokers.
            let brokers = controllers.split(',').count();
            for (key, default) in DEFAULT_FACTORS {
                let replicas = value(key).map_or(Ok(default), str::parse)?;
                ensure!(
                    replicas <= brokers,
                    "{}: {key} is {replicas} with {brokers} brokers",
                    path.display()
                );
            }
            checked += 1;
        }
    }

    ensure!(checked >= 7, "found only {checked} configs");
    Ok(())
}

/// Runs the commands on a page and compares their output with the page.
fn check_page(path: &str, mut terminal: Terminal) -> Result<()> {
    check_page_in(path, &mut terminal)
}

fn read_page(path: &str) -> Result<String> {
    Ok(std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path))?)
}

/// Like [`check_page`], but leaves the terminal and its nodes running for further checks.
fn check_page_in(path: &str, terminal: &mut Terminal) -> Result<()> {
    let page = read_page(path)?;
    let mut actual = String::new();
    let mut block = None;
    let mut file_text = String::new();
    let mut lines = page.lines().peekable();
    while let Some(line) = lines.next() {
        match (block, line.strip_prefix("```")) {
            (None, Some(kind)) => block = Some(kind),
            (Some(kind), Some(_)) => {
                if let Some(file) = file_of_block(kind) {
                    let text = terminal.to_real_ports(&std::mem::take(&mut file_text));
                    std::fs::write(terminal.work_dir.join(file), text)?;
                }
                block = None;
            }
            (Some("console"), None) => {
                if let Some(command) = line.strip_prefix("$ ") {
                    let mut expected = String::new();
                    while let Some(line) = lines.next_if(|l| !l.starts_with(['$', '`'])) {
                        expected += &format!("{line}\n");
                    }
                    actual +=
                        &format!("{line}\n{}", terminal.run_until_expected(command, &expected)?);
                }
                continue;
            }
            (Some(kind), None) if file_of_block(kind).is_some() => {
                file_text += &format!("{line}\n");
            }
            (_, None) => {}
        }
        actual += &format!("{line}\n");
    }
    check_expected_file(&actual, path)
}

/// The file that a code block stands for: its name follows the language.
fn file_of_block(kind: &str) -> Option<&str> {
    match kind.split_once(' ') {
        Some((_, file)) => Some(file),
        None => (kind == "properties").then_some("server.properties"),
    }
}

/// Compares the output with the committed file. `UPDATE_EXPECT=1` rewrites the file.
fn check_expected_file(actual: &str, file: &str) -> Result<()> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, actual)?;
    }
    let expected = std::fs::read_to_string(&path).context(
        "run UPDATE_EXPECT=1 cargo test -p ottla-conformance --test it tutorials to create the file",
    )?;
    assert_eq!(actual, expected, "run with UPDATE_EXPECT=1 to rewrite {file}");
    Ok(())
}

/// Returns the commands that use Kafka's tools: those for a running node, and those for a stopped node.
fn tour_commands() -> Result<[Vec<&'static str>; 2]> {
    let (_, section) =
        PAGE.split_once(TOUR_HEADING).context("the page has no section on Kafka's tools")?;
    let section = section.split("\n## ").next().unwrap_or_default();
    let blocks: Vec<Vec<&str>> = section
        .split("```sh\n")
        .skip(1)
        .filter_map(|b| b.split("```").next())
        .map(|b| b.lines().collect())
        .collect();
    ensure!(blocks.iter().flatten().all(|command| is_kafka_tool(command)));
    <[Vec<&str>; 2]>::try_from(blocks)
        .ok()
        .context("expected two code blocks, for a running and a stopped node")
}

fn is_kafka_tool(command: &str) -> bool {
    command.contains("kafka-")
}

/// Spells out the registry's default address, so that its port can be replaced. An exported variable would also enable
/// the registry of nodes with a config file.
fn with_explicit_registry(command: &str) -> String {
    let arguments = command.strip_prefix("ottla server ");
    if !arguments.is_some_and(|it| it.starts_with(['>', '-'])) {
        return command.to_owned();
    }
    format!("KAFKA_OTTLA_SCHEMA_REGISTRY_LISTENER=127.0.0.1:{REGISTRY_PORT} {command}")
}

/// A shell in a working directory, with `ottla` and Kafka's scripts on its `PATH`.
struct Terminal {
    shell: Shell,
    work_dir: PathBuf,
    /// The ports in the documents, each with the free port that replaces it.
    ports: Vec<(u16, u16)>,
    programs: TempDir,
    node: Option<Node>,
    _dir: Option<TempDir>,
}

impl Terminal {
    /// Starts a shell in the directory of a running node.
    fn with_node() -> Result<Self> {
        let node = Node::start(NodeKind::Ottla, NodeOptions::default())?;
        let port = node.bootstrap().rsplit(':').next().context("port")?.parse()?;
        let mut terminal = Self::start(node.dir().to_owned(), vec![(9092, port)], ONE_NODE)?;
        terminal.node = Some(node);
        Ok(terminal)
    }

    /// Starts a shell in an empty directory, without a node.
    fn without_node(ports: &[u16], exports: &[(&str, &str)]) -> Result<Self> {
        let dir = TempDir::on_empty_disk("tutorial")?;
        let ports = ports.iter().chain(&[REGISTRY_PORT]);
        let ports = ports.map(|port| free_port().map(|real| (*port, real)));
        let ports = ports.collect::<Result<_>>()?;
        let mut terminal = Self::start(dir.path().to_owned(), ports, exports)?;
        terminal._dir = Some(dir);
        Ok(terminal)
    }

    fn start(work_dir: PathBuf, ports: Vec<(u16, u16)>, exports: &[(&str, &str)]) -> Result<Self> {
        let programs = TempDir::new("programs")?;
        std::os::unix::fs::symlink(ottla_binary()?, programs.path().join("ottla"))?;
        let path = std::env::var("PATH").unwrap_or_default();
        let mut sh = Command::new("sh");
        sh.current_dir(&work_dir).env("PATH", format!("{}:{path}", programs.path().display()));
        let mut terminal =
            Self { shell: Shell::start(sh)?, work_dir, ports, programs, node: None, _dir: None };
        for (variable, value) in [("OTTLA_BROKERS", "localhost:9092")].iter().chain(exports) {
            let export = format!("export {variable}={}", terminal.to_real_ports(value));
            terminal.shell.run(&export, COMMAND_TIMEOUT)?;
        }
        Ok(terminal)
    }

    fn stop_node(&mut self) -> Result<()> {
        self.node.as_mut().context("no node is running")?.stop()?;
        Ok(())
    }

    /// Runs commands and returns a transcript of them and their output.
    fn run_and_transcribe(
        &mut self,
        commands: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<String> {
        let mut actual = String::new();
        for command in commands {
            let command = command.as_ref();
            actual += &format!("$ {command}\n{}\n", self.run(command)?);
        }
        Ok(actual)
    }

    /// Like [`Self::run`], but repeats one of [`REPEATED_COMMANDS`] until it prints the expected output, as a user would.
    fn run_until_expected(&mut self, command: &str, expected: &str) -> Result<String> {
        let mut actual = self.run(command)?;
        if REPEATED_COMMANDS.iter().any(|it| command.starts_with(it)) && actual != expected {
            let retry = || {
                actual = self.run(command).unwrap_or_else(|error| error.to_string());
                actual == expected
            };
            // Ignore a timeout here: the caller's comparison with the page will report the wrong output.
            let _ = wait_until("the expected output", HEALTH_TIMEOUT, retry);
        }
        Ok(actual)
    }

    /// Runs a command, which must succeed, and returns its normalized output.
    fn run(&mut self, command: &str) -> Result<String> {
        for word in command.split_whitespace().filter(|w| w.ends_with(".sh") && !w.contains('/')) {
            self.install_script(word)?;
        }
        let mut line = self.to_real_ports(&with_explicit_registry(command));
        if command.contains("--config") {
            // Unset `OTTLA_BROKERS`, as in a reader's shell, so that `ottla doctor` takes the address from the config
            // file.
            line = line.replace("ottla doctor", "env -u OTTLA_BROKERS ottla doctor");
        }
        let result = self.shell.run(&line, COMMAND_TIMEOUT)?;
        // A `kill -9` command line ends with `wait`, which returns 137, the status of the killed process.
        let is_killed = command.starts_with("kill -9 ");
        ensure!(
            result.code == Some(if is_killed { 137 } else { 0 })
                || command == HEALTH && UNHEALTHY_CODES.contains(&result.code),
            "{command}\nexited with {:?}\n{}{}\n{}",
            result.code,
            result.stdout,
            result.stderr,
            self.node.as_ref().map(Node::output_tail).unwrap_or_default()
        );
        self.wait_for_node(command)?;
        // Ignore stderr where it varies: Kafka's tools log to it, and each shell reports a killed job differently.
        let stderr = if is_kafka_tool(command) || is_killed { "" } else { &result.stderr };
        // Progress notes while waiting appear only on a slow machine.
        let stderr = stderr.split_inclusive('\n').filter(|line| !line.starts_with("still "));
        let output =
            self.to_documented_ports(&format!("{}{}", result.stdout, stderr.collect::<String>()));
        let mut lines = mask_disk_warning(output.lines().map(mask_variable_values));
        if command.starts_with("ottla mirror") {
            lines = lines.iter().map(|line| mirroring::mask_seconds(line)).collect();
        }
        if command.contains("consume") && !command.contains("consumer-groups") {
            // The order of partitions is undefined.
            lines.sort();
        }
        Ok(lines.iter().map(|line| format!("{}\n", line.trim_end())).collect())
    }

    /// If the command started a node in the background, waits until it responds before the next command runs.
    fn wait_for_node(&mut self, command: &str) -> Result<()> {
        if command.ends_with('&') && !command.contains("minio") {
            let port = self.ports.first().context("port")?.1;
            let responds =
                || responds_to_api_versions(&format!("127.0.0.1:{port}"), COMMAND_TIMEOUT);
            wait_until("the node to respond", COMMAND_TIMEOUT, responds)?;
        }
        Ok(())
    }

    /// Replaces the documented ports with the free ones.
    fn to_real_ports(&self, text: &str) -> String {
        self.ports.iter().fold(text.to_owned(), |text, (written, real)| {
            text.replace(&format!(":{written}"), &format!(":{real}"))
        })
    }

    /// Replaces the free ports with the documented ones.
    fn to_documented_ports(&self, text: &str) -> String {
        let text = self.ports.iter().fold(text.to_owned(), |text, (written, real)| {
            text.replace(&format!(":{real}"), &format!(":{written}"))
        });
        text.replace(&self.work_dir.display().to_string(), "WORK_DIR")
    }

    /// Writes a stand-in for one of Kafka's scripts, which runs its main class with the downloaded jars.
    fn install_script(&self, script: &str) -> Result<()> {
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

/// Replaces the doctor's low-disk-space warning with its OK line, so that the output does not depend on this machine.
fn mask_disk_warning(lines: impl Iterator<Item = String>) -> Vec<String> {
    const LOW_SPACE_WARNING: &str = "warning log directories ";
    let mut masked = Vec::new();
    let mut advice_follows = false;
    for line in lines {
        if !std::mem::replace(&mut advice_follows, line.starts_with(LOW_SPACE_WARNING)) {
            masked.push(line.replacen(LOW_SPACE_WARNING, "ok      log directories ", 1));
        } else {
            assert!(line.trim_start().starts_with("Writes fail when the disk is full"), "{line}");
        }
    }
    masked
}

#[test]
fn low_disk_space_warning_is_masked() {
    let lines = |text: &str| mask_disk_warning(text.lines().map(str::to_owned));
    let enough_space = "ok      clock a\nok      log directories       d: NUMBER GiB free\nhealthy";
    let low_space = "ok      clock a\nwarning log directories       d: NUMBER GiB free\n  \
                  Writes fail when the disk is full: free space\nhealthy";
    assert_eq!(lines(low_space), lines(enough_space));
    assert_eq!(lines(enough_space).join("\n"), enough_space);
}

/// Replaces the parts of a line that differ between runs with placeholders.
fn mask_variable_values(line: &str) -> String {
    let words: Vec<&str> = line.split_inclusive([' ', '\t', ',']).collect();
    let mut normalized = String::new();
    for (at, word) in words.iter().enumerate() {
        let bare = word.trim_end_matches([' ', '\t', ',']);
        let number = !bare.is_empty() && bare.bytes().all(|b| b.is_ascii_digit() || b == b'.');
        let unit = words.get(at + 1).is_some_and(|next| next.starts_with("GiB"));
        let before = ["crc: ", "offers ", "process ", "(ottla): ", "NUMBER of "];
        let is_variable = unit || before.iter().any(|before| normalized.ends_with(before));
        let name = match bare {
            _ if number && bare.len() == 13 => "TIME",
            _ if bare.len() >= 20
                && bare.contains('T')
                && bare.ends_with('Z')
                && bare.starts_with("20") =>
            {
                "TIME"
            }
            _ if number && is_variable => "NUMBER",
            _ if is_random_uuid(bare) => "ID",
            _ => bare,
        };
        normalized.push_str(name);
        normalized.push_str(&word[bare.len()..]);
    }
    normalized
}

/// Returns whether a word is a random UUID in Kafka's format.
fn is_random_uuid(word: &str) -> bool {
    word.len() == 22
        && word.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_' || b == b'-')
        && word.bytes().any(|b| b.is_ascii_uppercase())
        && word.bytes().any(|b| b.is_ascii_lowercase())
        && word != "b3R0bGEtdGVzdC1jbHVzdA"
}

#[test]
fn variable_values_become_placeholders() {
    for (line, expected) in [
        ("id  ninytPyqTAexef4quf1I_g", "id  ID"),
        ("TopicId: ninytPyqTAexef4quf1I_g\tPartitionCount: 3", "TopicId: ID\tPartitionCount: 3"),
        ("CreateTime: 1795413795474 size: 73", "CreateTime: TIME size: 73"),
        ("broker 1 ./data: 56.7 GiB free", "broker 1 ./data: NUMBER GiB free"),
        ("process 4711 (ottla): 19 of 20000", "process NUMBER (ottla): NUMBER of NUMBER"),
        ("environment KAFKA_OTTLA_DURABILITY", "environment KAFKA_OTTLA_DURABILITY"),
        ("count: 1 crc: 1294664420 isvalid: true", "count: 1 crc: NUMBER isvalid: true"),
    ] {
        assert_eq!(mask_variable_values(line), expected);
    }
}
