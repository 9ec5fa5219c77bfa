//! `kafka-metadata-shell`: browses the metadata in a snapshot or log as a file tree. It is read-only and takes no lock.

mod tree;

use std::io::IsTerminal;
use std::path::Path;

use regex::Regex;

use self::tree::Node;
use crate::early_exit::{EarlyExit, ToolResult};
use crate::input::Lines;
use crate::output::{print_bytes, print_line};

const USAGE: &str = "usage: kafka-metadata-shell [-h] --snapshot SNAPSHOT [command [command ...]]";
const HELP: &str = "\
SNAPSHOT is a .checkpoint file, the first .log file, or the directory __cluster_metadata-0.
Without a command, commands are read from stdin. Paths may contain *, ? and {a,b}.

  cat PATH...   print files             cd [PATH]   change directory
  find [PATH]   list paths recursively  pwd         print the current directory
  ls [PATH]     list a directory        history     show the command history
  tree PATH...  print a subtree         exit        exit the shell";

pub(super) fn run(arguments: &[String]) -> ToolResult<()> {
    let mut args = arguments.iter().map(String::as_str);
    let mut path = None;
    let mut command = Vec::new();
    while let Some(arg) = args.next() {
        match arg {
            "-h" | "--help" => return Err(EarlyExit::success(format!("{USAGE}\n\n{HELP}"))),
            "-s" | "--snapshot" => path = args.next(),
            _ if arg.starts_with("--snapshot=") => path = arg.strip_prefix("--snapshot="),
            _ => command.push(arg),
        }
    }

    let missing =
        format!("{USAGE}\nkafka-metadata-shell: error: argument --snapshot/-s is required");
    let path = path.ok_or_else(|| EarlyExit::fail_with_stderr(missing))?;

    let files = ottla_cli_support::MetadataFiles::read(Path::new(path), None);
    let files = files.map_err(|error| EarlyExit::fail_with_stderr(format!("Error: {error}")))?;
    let root = tree::build_tree(&files);
    drop(files);
    let mut shell = Shell { root: &root, cwd: Vec::new() };

    if command.is_empty() {
        return run_interactively(&mut shell);
    }
    shell.execute(&command);
    Ok(())
}

/// Executes the commands on stdin, until `exit` or the end of the input.
fn run_interactively(shell: &mut Shell<'_>) -> ToolResult<()> {
    let mut lines = Lines::new(std::io::stdin().lock());
    let mut history = Vec::new();
    loop {
        if std::io::stdin().is_terminal() {
            print_bytes(b">> ");
        }

        let Some(line) = lines.next().transpose()? else { return Ok(()) };
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["exit"] => return Ok(()),
            ["history", ..] => print_line(&history.join("\n")),
            ref args => shell.execute(args),
        }
        history.push(format!("{:>4}  {line}", history.len()));
    }
}

/// The names and nodes on the path from the root (exclusive) to a node.
type NodePath<'a> = Vec<(&'a str, &'a Node)>;

struct Shell<'a> {
    root: &'a Node,
    cwd: NodePath<'a>,
}

impl<'a> Shell<'a> {
    fn execute(&mut self, args: &[&str]) {
        let Some((&command, paths)) = args.split_first() else { return };
        let paths_or_cwd = if paths.is_empty() { &["."] } else { paths };
        match command {
            "pwd" => print_line(&format!(
                "/{}",
                self.cwd.iter().map(|component| component.0).collect::<Vec<_>>().join("/")
            )),
            "help" | "man" => print_line(HELP),
            "ls" => self.list(paths_or_cwd),
            "cd" => self.change_directory(paths.first().unwrap_or(&"/")),
            "cat" | "tree" | "find" => {
                for path in paths_or_cwd {
                    self.print_matches(command, path);
                }
            }
            _ => {
                print_line(&format!("invalid choice: '{command}'; run `help` to list the commands"))
            }
        }
    }

    fn change_directory(&mut self, path: &str) {
        let Some(node_path) = self.resolve("cd", path).pop() else { return };
        match self.last_component(&node_path) {
            (_, Node::Directory(_)) => self.cwd = node_path,
            (_, Node::File(_)) => print_line(&format!("cd: {path}: not a directory.")),
        }
    }

    /// Runs `cat`, `tree` or `find` on each node that matches `path`.
    fn print_matches(&self, command: &str, path: &str) {
        for node_path in self.resolve(command, path) {
            let (_, node) = self.last_component(&node_path);
            match (command, node) {
                ("find", _) => print_paths(path, node),
                ("cat", Node::Directory(_)) => print_line(&format!("cat: {path}: Is a directory")),
                _ => print_tree("", node),
            }
        }
    }

    fn list(&self, paths: &[&str]) {
        let found: Vec<_> = paths
            .iter()
            .flat_map(|path| self.resolve("ls", path))
            .map(|node_path| self.last_component(&node_path))
            .collect();
        let files = found.iter().filter(|(_, node)| matches!(node, Node::File(_)));
        let mut blocks = vec![files.map(|(name, _)| format!("{name}\n")).collect::<String>()];
        for (name, node) in found.iter().filter(|(_, node)| node.children().next().is_some()) {
            let header = if found.len() == 1 { String::new() } else { format!("{name}:\n") };
            blocks.push(node.children().fold(header, |block, (name, _)| block + name + "\n"));
        }
        blocks.retain(|block| !block.is_empty());
        print_bytes(blocks.join("\n").as_bytes());
    }

    fn last_component(&self, node_path: &NodePath<'a>) -> (&'a str, &'a Node) {
        node_path.last().copied().unwrap_or(("/", self.root))
    }

    /// Resolves a path with globs to all matching nodes; prints an error if there are none.
    fn resolve(&self, command: &str, path: &str) -> Vec<NodePath<'a>> {
        let mut start = if path.starts_with('/') { Vec::new() } else { self.cwd.clone() };
        // As in Kafka, `..` is resolved before globbing: it removes the preceding component, even if that is a glob.
        let mut parts = Vec::new();
        for part in path.split('/').filter(|part| !["", "."].contains(part)) {
            if part != ".." {
                parts.push(part);
            } else if parts.pop().is_none() {
                start.pop();
            }
        }

        let mut found = vec![start];
        for part in parts {
            found = self.matching_children(&found, part);
        }

        if found.is_empty() {
            let text = match command {
                "cat" | "tree" => "No such file or directory",
                "cd" => "no such directory",
                _ => "no such file or directory",
            };
            print_line(&format!("{command}: {path}: {text}."));
        }
        found
    }

    /// The children of `parents` whose name equals or matches `glob`.
    fn matching_children(&self, parents: &[NodePath<'a>], glob: &str) -> Vec<NodePath<'a>> {
        let pattern = glob_to_regex(glob);
        let mut found = Vec::new();
        for parent in parents {
            let (_, node) = self.last_component(parent);
            for (name, child) in node.children() {
                if name == glob || pattern.as_ref().is_some_and(|pattern| pattern.is_match(name)) {
                    let mut node_path = parent.clone();
                    node_path.push((name, child));
                    found.push(node_path);
                }
            }
        }
        found
    }
}

fn glob_to_regex(pattern: &str) -> Option<Regex> {
    let parts = pattern.chars().map(|letter| match letter {
        '*' => ".*".to_owned(),
        '?' => ".".to_owned(),
        '{' => "(".to_owned(),
        '}' => ")".to_owned(),
        ',' if pattern.contains('{') => "|".to_owned(),
        other => regex::escape(&other.to_string()),
    });
    Regex::new(&format!("^({})$", parts.collect::<String>())).ok()
}

fn print_paths(path: &str, node: &Node) {
    print_line(path);
    let parent = if path == "/" { "" } else { path };
    node.children().for_each(|(name, child)| print_paths(&format!("{parent}/{name}"), child));
}

fn print_tree(indent: &str, node: &Node) {
    if let Node::File(text) = node {
        print_line(&format!("{indent}{text}"));
    }
    for (name, child) in node.children() {
        print_line(&format!("{indent}{name}:"));
        print_tree(&format!("{indent}  "), child);
    }
}
