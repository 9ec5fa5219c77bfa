//! Stops and starts nodes for a migration's hook, which asks for that through files.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use ottla_testkit::{NodeKind, Process, wait_until};

use super::nodes::{TIMEOUT, UpgradeCluster};

/// `sh node.sh stop`, `sh node.sh ottla` and `sh node.sh kafka` act on `$OTTLA_NODE_ID`, and wait for the result.
const SCRIPT: &str = r#"cd "$(dirname "$0")"
echo "$OTTLA_NODE_ID $1" > note && mv note request
for attempt in $(seq 6000); do
  if [ -e response ]; then code=$(cat response); rm response; exit "$code"; fi
  sleep 0.02
done
exit 1
"#;

/// What the hook has asked for: the node's id, and the program to start, or `None` to stop it.
pub(super) type Request = (usize, Option<NodeKind>);

pub(super) struct Operator {
    pub(super) nodes: UpgradeCluster,
    /// The jars of the Kafka release, unless it is the default one.
    pub(super) kafka: Option<PathBuf>,
}

impl Operator {
    pub(super) fn new(nodes: UpgradeCluster, kafka: Option<PathBuf>) -> Result<Self> {
        std::fs::write(nodes.dir.path().join("node.sh"), SCRIPT)?;
        Ok(Self { nodes, kafka })
    }

    /// Waits for the hook's next request. Returns `None` once `tool` has exited.
    pub(super) fn next_request(&self, tool: &mut Process) -> Result<Option<Request>> {
        let path = self.nodes.dir.path().join("request");
        let waited =
            wait_until("the hook", TIMEOUT, || path.exists() || tool.exit_status().is_some());
        waited.with_context(|| tool.output_tail() + &self.nodes.all.log_tails())?;
        let Ok(text) = std::fs::read_to_string(&path) else { return Ok(None) };
        std::fs::remove_file(path)?;
        let (id, action) = text.trim().split_once(' ').context("the request")?;
        let kind = match action {
            "stop" => None,
            "ottla" => Some(NodeKind::Ottla),
            "kafka" => Some(NodeKind::Kafka),
            other => bail!("unknown action {other}"),
        };
        Ok(Some((id.parse()?, kind)))
    }

    pub(super) fn execute(&mut self, (id, kind): Request) -> Result<()> {
        let node = &mut self.nodes.all[id - 1];
        let done = match kind {
            None if node.pid().is_err() => Ok(()),
            None => node.stop_with_timeout(TIMEOUT).map(drop),
            Some(kind) => {
                node.use_program(self.kafka.clone().filter(|_| kind == NodeKind::Kafka));
                node.start_with_timeout(kind, TIMEOUT).map(drop)
            }
        };
        done.with_context(|| self.nodes.all.log_tails())
    }

    /// Lets the hook's call of the script exit with `code`.
    pub(super) fn respond(&self, code: u8) -> Result<()> {
        let dir = self.nodes.dir.path();
        std::fs::write(dir.join("code"), code.to_string())?;
        Ok(std::fs::rename(dir.join("code"), dir.join("response"))?)
    }

    pub(super) fn kinds(&self) -> Vec<NodeKind> {
        self.nodes.all.iter().map(ottla_testkit::Node::kind).collect()
    }
}
