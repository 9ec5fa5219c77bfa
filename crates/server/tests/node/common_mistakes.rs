//! Common mistakes of new users, and their error messages. Each situation is a failing command, whose complete standard
//! error and exit code are in `common_mistakes.txt`. `UPDATE_EXPECT=1` rewrites that file.
//!
//! Uppercase placeholders stand for values that differ between runs. A message is good if its reader knows what to do
//! next.

use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use ottla_testkit::{Node, NodeOptions, TempDir, run_with_timeout};

use crate::support::{command, formatted_node, run_ok, running_node};

/// Each entry is a situation and its command.
const SITUATIONS: &[(&str, &str)] = &[
    (
        "the port is in use",
        "server --override listeners=PLAINTEXT://TAKEN --override log.dirs=DIR/a --override ottla.http.listener=none",
    ),
    ("the port of a development node is in use", "dev --port TAKEN_PORT"),
    (
        "the metrics port is in use",
        "server --override ottla.http.listener=TAKEN --override listeners=PLAINTEXT://127.0.0.1:0 --override log.dirs=DIR/a",
    ),
    (
        "a listener on another machine's address",
        "server --override listeners=PLAINTEXT://192.0.2.1:9092 --override log.dirs=DIR/a --override ottla.http.listener=none",
    ),
    ("the configuration file does not exist", "server DIR/nowhere.properties"),
    ("a directory instead of a file", "server DIR"),
    (
        "the configuration file for storage format does not exist",
        "storage format -t AAAAAAAAQACAAAAAAAAAAw -c DIR/nowhere.properties",
    ),
    ("a file without the required configs", "server DIR/empty.properties"),
    ("a bad value", "server RUNNING --override num.partitions=many"),
    ("a value out of range", "server RUNNING --override log.segment.bytes=1"),
    ("a misspelled key", "server RUNNING --strict --override lsiteners=PLAINTEXT://:9092"),
    ("an override without a value", "server RUNNING --override num.partitions"),
    (
        "an advertised address that clients cannot connect to",
        "server RUNNING --override advertised.listeners=PLAINTEXT://0.0.0.0:9092",
    ),
    (
        "a second node on a directory in use",
        "server RUNNING --override listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
    ),
    ("formatting a directory in use", "storage format -t AAAAAAAAQACAAAAAAAAAAw -c RUNNING"),
    ("a directory that is not formatted", "server NEW"),
    (
        "a directory of another node",
        "server STOPPED --override node.id=4 --override controller.quorum.voters=4@127.0.0.1:9093",
    ),
    (
        "formatting with the id of another cluster",
        "storage format -t AAAAAAAAQACAAAAAAAAAAw -c STOPPED",
    ),
    ("formatting twice", "storage format -t b3R0bGEtdGVzdC1jbHVzdA -c STOPPED"),
    ("directories of two clusters", "server STOPPED --override log.dirs=STOPPED_DATA,DIR/foreign"),
    ("a disk that was added", "server STOPPED --override log.dirs=STOPPED_DATA,DIR/b"),
    (
        "a directory with unrelated files",
        "server --override log.dirs=DIR/photos --override listeners=PLAINTEXT://127.0.0.1:0",
    ),
    ("a directory whose meta.properties is lost", "server STOPPED --override log.dirs=DIR/lost"),
    ("a directory of a newer release", "server STOPPED --override log.dirs=DIR/newer"),
    ("a directory from a ZooKeeper cluster", "server STOPPED --override log.dirs=DIR/old"),
    ("an invalid cluster id", "storage format --cluster-id= -c NEW"),
    (
        "no initial voters",
        "storage format -t AAAAAAAAQACAAAAAAAAAAw -c NEW --override controller.quorum.bootstrap.servers=127.0.0.1:9093 --override controller.quorum.voters=",
    ),
    (
        "a file where a directory should be",
        "server STOPPED --override log.dirs=DIR/empty.properties",
    ),
    ("nothing listens on the address", "-b 127.0.0.1:1 --timeout 1 topic list"),
    ("a port without a host", "-b 9092 topic list"),
    ("a URL instead of an address", "-b http://localhost:9092/ topic list"),
    ("a server that does not respond", "-b TAKEN --timeout 1 topic list"),
    ("a controller's listener", "-b CONTROLLER topic list"),
    ("a misspelled topic", "-b NODE consume ordres --from-beginning --exit-at-end"),
    ("a topic that does not exist", "-b NODE topic describe payments"),
    (
        "a topic that does not exist and is not created automatically",
        "-b NODE --timeout 2 produce payments --file DIR/line",
    ),
    ("a partition that does not exist", "-b NODE produce orders --partition 7 --file DIR/line"),
    ("a record that is too large", "-b NODE produce orders --whole --file DIR/large"),
    ("an input file that does not exist", "-b NODE produce orders --file DIR/nowhere"),
    ("an invalid topic name", "-b NODE topic create my/topic"),
    ("a topic that already exists", "-b NODE topic create orders"),
    ("more replicas than brokers", "-b NODE topic create payments --replication-factor 3"),
    ("a misspelled config", "-b NODE config alter topic orders --set retention.mss=1"),
    ("a config with a bad value", "-b NODE topic create payments --config retention.ms=week"),
    ("a group that does not exist", "-b NODE group describe readers"),
    ("an unknown key", "config explain linger.ms"),
    (
        "a group on one broker with Kafka's default of three replicas",
        "-b THREE --timeout 2 consume orders --group readers --exit-at-end",
    ),
];

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn common_mistakes_have_helpful_errors() {
    let fixture = Fixture::new().unwrap();
    let mut actual = String::new();
    for (situation, line) in SITUATIONS {
        actual.push_str(&fixture.run_failing(situation, line).unwrap());
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/node/common_mistakes.txt");
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, &actual).unwrap();
    }
    let expected = std::fs::read_to_string(&path).unwrap_or_default();
    assert_eq!(actual, expected, "run with UPDATE_EXPECT=1 to rewrite {}", path.display());
}

/// The nodes and files that the situations need.
struct Fixture {
    /// Values of the uppercase placeholders, longest placeholder first.
    placeholders: Vec<(&'static str, String)>,
    _dir: TempDir,
    _taken: TcpListener,
    _nodes: [Node; 4],
}

impl Fixture {
    fn new() -> Result<Self> {
        let dir = TempDir::new("common-mistakes")?;
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text);
        write("empty.properties", "# nothing yet\n")?;
        write("line", "one\n")?;
        write("large", &"x".repeat(2_000_000))?;
        let other_cluster = dir.path().join("foreign");
        std::fs::create_dir(&other_cluster)?;
        let meta = "version=1\ncluster.id=AAAAAAAAQACAAAAAAAAAAw\nnode.id=1\ndirectory.id=BBBBBBBBQBCBBBBBBBBBBw\n";
        std::fs::write(other_cluster.join("meta.properties"), meta)?;
        for (directory, file, text) in [
            ("photos", "holiday.jpg", ""),
            ("lost/orders-0", "partition.metadata", "version: 0\n"),
            (
                "newer",
                "meta.properties",
                "version=2\ncluster.id=AAAAAAAAQACAAAAAAAAAAw\nnode.id=1\n",
            ),
            (
                "old",
                "meta.properties",
                "version=0\ncluster.id=AAAAAAAAQACAAAAAAAAAAw\nbroker.id=1\n",
            ),
        ] {
            let directory = dir.path().join(directory);
            std::fs::create_dir_all(&directory)?;
            std::fs::write(directory.join(file), text)?;
        }
        let taken = TcpListener::bind("127.0.0.1:0")?;
        let node = running_node(
            NodeOptions::default().with_property("auto.create.topics.enable", "false"),
        )?;
        let three = running_node(
            NodeOptions::default().with_property("offsets.topic.replication.factor", "3"),
        )?;
        for bootstrap in [node.bootstrap(), three.bootstrap()] {
            run_ok(&["-b", bootstrap, "topic", "create", "orders", "-p", "1"], "")?;
        }
        let stopped = formatted_node(NodeOptions::default())?;
        let new = Node::prepare(NodeOptions::default())?;
        let file = |node: &Node| node.properties_file().display().to_string();
        let placeholders = vec![
            ("STOPPED_DATA", stopped.data_dir().display().to_string()),
            ("TAKEN_PORT", taken.local_addr()?.port().to_string()),
            ("RUNNING_DATA", node.data_dir().display().to_string()),
            ("NEW_DATA", new.data_dir().display().to_string()),
            ("CONTROLLER", node.controller_address().to_owned()),
            ("RUNNING", file(&node)),
            ("STOPPED", file(&stopped)),
            ("THREE", three.bootstrap().to_owned()),
            ("TAKEN", taken.local_addr()?.to_string()),
            ("NODE", node.bootstrap().to_owned()),
            ("DIR", dir.path().display().to_string()),
            ("NEW", file(&new)),
        ];
        let nodes = [node, three, stopped, new];
        Ok(Self { placeholders, _dir: dir, _taken: taken, _nodes: nodes })
    }

    /// Runs a command, which must fail, and returns its output.
    fn run_failing(&self, situation: &str, line: &str) -> Result<String> {
        let arguments: Vec<String> =
            line.split(' ').map(|argument| self.expand_placeholders(argument)).collect();
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let mut command = command(&arguments);
        command.env("OTTLA_LOG", "off").env("NO_COLOR", "1");
        let result = run_with_timeout(&mut command, "", TIMEOUT)?;
        let code = result.code.with_context(|| format!("{situation}: killed"))?;
        anyhow::ensure!(
            code != 0,
            "{situation}: the command succeeded: {}{}",
            result.stdout,
            result.stderr
        );
        // Drop the messages about waiting, whose number depends on the machine's load.
        let output = result
            .stderr
            .split_inclusive('\n')
            .filter(|line| !line.starts_with("still ") && !line.contains("; waiting up to "));
        let output =
            self.insert_placeholders(&format!("{}{}", result.stdout, output.collect::<String>()));
        Ok(format!("# {situation}\n$ ottla {line}\n{output}exit code {code}\n\n"))
    }

    fn expand_placeholders(&self, argument: &str) -> String {
        let mut argument = argument.to_owned();
        // A name followed by `:` is a listener name, as in `CONTROLLER://`, and not a placeholder.
        for (name, value) in &self.placeholders {
            if !argument.contains(&format!("{name}:")) {
                argument = argument.replace(name, value);
            }
        }
        argument
    }

    fn insert_placeholders(&self, text: &str) -> String {
        let mut text = text.to_owned();
        let mut values: Vec<_> = self.placeholders.iter().collect();
        values.sort_by_key(|(_, value)| std::cmp::Reverse(value.len()));
        for (name, value) in values {
            text = text.replace(value, name);
        }
        // A "port in use" error names the process that holds the port. That is this test, whose pid varies.
        let (before, after) = text.split_once("Process ").unwrap_or((&text, ""));
        match after.split_once(')') {
            Some((_, after)) => format!("{before}Process PID (NAME){after}"),
            None => text,
        }
    }
}
