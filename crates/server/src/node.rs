//! `ottla server` and `ottla dev`: run a node until a signal stops it.

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use ottla_broker::{Node, StartOptions};
use ottla_cli::{DevArgs, DevFormat, Exit, Failure, ServerArgs, read_settings};

use crate::logging;
use crate::refusal::{Ports, not_started};
use crate::signals::Stop;

/// Shutdown timeout; connections that are still open after it are closed.
const PATIENCE: Duration = Duration::from_secs(30);

/// A warning is logged if the open-file limit is below this.
const FILES_FEW: u64 = 4096;

/// Runs a node until it receives a shutdown signal.
pub(crate) async fn server(args: ServerArgs) -> Result<Exit, Failure> {
    let levels = logging::start(args.log_format, "info");
    if let Some(parent) = args.parent {
        ottla_sys::end_with_parent(parent)
            .map_err(|error| Failure::new(Exit::Failed, format!("--parent {parent}: {error}")))?;
        std::thread::spawn(slow_disk);
    }
    let mut stop = Stop::new()?;
    let rules = args.metrics_rules.map(|file| format!("ottla.metrics.rules={file}"));
    let overrides: Vec<_> = args.overrides.into_iter().chain(rules).collect();
    let loaded = read_settings(args.file.as_deref(), &overrides, args.strict)?;
    for notice in &loaded.notices {
        tracing::warn!("{notice}");
    }
    let mut options = StartOptions::new(loaded);
    // Without a config file the user is trying Ottla out, so empty directories are formatted. A configured node must be
    // formatted explicitly.
    options.format = args.file.is_none();
    options.cluster_id = ottla_cli::given_cluster_id();
    options.formatting = crate::storage::format_arguments(&options.loaded.config)?;
    options.log_levels = Some(levels);
    let Some(node) = start(options, Ports::Configured, &mut stop).await? else {
        return Ok(Exit::Interrupted);
    };
    tell_systemd("STATUS=waiting for the controllers and loading logs");
    for (name, address) in node.addresses() {
        tracing::info!("listening on {address} ({name})");
    }
    tokio::select! {
        biased;
        () = stop.first() => return Ok(finish(node, stop).await),
        () = node.ready() => announce_ready(&node),
        reason = node.failed() => return Err(given_up(&reason)),
    }
    tokio::select! {
        () = stop.first() => Ok(finish(node, stop).await),
        reason = node.failed() => Err(given_up(&reason)),
    }
}

fn announce_ready(node: &Node) {
    tracing::info!(cluster_id = node.cluster_id(), "ready");
    // For programs that wait for a line in Kafka's log, such as Testcontainers. It is printed regardless of the log
    // level.
    if let Some(line) = std::env::var("OTTLA_READY_LINE").ok().filter(|line| !line.is_empty()) {
        let _ = writeln!(std::io::stdout(), "{line}");
    }
    tell_systemd("READY=1\nSTATUS=ready");
}

fn tell_systemd(state: &str) {
    if let Err(error) = ottla_sys::tell_service_manager(state) {
        tracing::warn!(%error, "failed to notify systemd of the node's state (NOTIFY_SOCKET)");
    }
}

/// Applies the fsync delays that `ottla dev` sends on standard input.
fn slow_disk() {
    ottla_devcluster::read_sync_delays(std::io::stdin().lock(), |delay| {
        let millis = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        tracing::info!(millis, "delaying each fsync");
        ottla_log::delay_syncs(delay);
    });
}

/// Runs a development cluster until it receives a shutdown signal.
pub(crate) async fn dev_cluster(args: DevArgs) -> Result<Exit, Failure> {
    let stop = Stop::new()?;
    let data = Data::new(args.data.clone())?;
    ottla_devcluster::run(&args, &data.path, stop.messages(), crate::storage::format_static).await
}

/// Runs a development node until it receives a shutdown signal.
pub(crate) async fn dev(args: DevArgs) -> Result<Exit, Failure> {
    let levels = logging::start(ottla_cli::LogFormat::Text, "warn");
    let mut stop = Stop::new()?;
    let data = Data::new(args.data)?;
    let mut overrides = vec![
        format!("listeners=PLAINTEXT://127.0.0.1:{},CONTROLLER://127.0.0.1:0", args.port),
        format!("log.dirs={}", data.path.display()),
        "group.initial.rebalance.delay.ms=0".to_owned(),
    ];
    overrides.extend(args.overrides);
    let loaded = read_settings(None, &overrides, false)?;
    let mut options = StartOptions::new(loaded);
    options.format = true;
    options.http_optional = true;
    options.log_levels = Some(levels);
    let Some(node) = start(options, Ports::Argument, &mut stop).await? else {
        return Ok(Exit::Interrupted);
    };
    tokio::select! {
        biased;
        () = stop.first() => return Ok(finish(node, stop).await),
        () = node.ready() => announce(&node, &data.path, args.format),
        reason = node.failed() => return Err(given_up(&reason)),
    }
    tokio::select! {
        () = stop.first() => Ok(finish(node, stop).await),
        reason = node.failed() => Err(given_up(&reason)),
    }
}

fn given_up(reason: &str) -> Failure {
    tracing::error!("{reason}; exiting");
    Failure::new(Exit::Failed, reason).with_hint(
        "Acknowledged records are on disk. Fix the cause, then restart the node. A failing disk can be removed \
         from log.dirs.",
    )
}

/// Starts a node. After a signal during startup, the node finishes starting and then shuts down cleanly. A second
/// signal aborts the startup, and `None` is returned.
async fn start(
    mut options: StartOptions,
    ports: Ports,
    stop: &mut Stop,
) -> Result<Option<Node>, Failure> {
    match ottla_sys::raise_open_files_max() {
        Ok(Some(max)) if max < FILES_FEW => tracing::warn!(
            max,
            "the open-file limit is low; connections and active partitions need file descriptors: raise the \
             limit (ulimit -n)"
        ),
        Ok(_) => {}
        Err(error) => tracing::warn!(%error, "failed to raise the open-file limit"),
    }
    options.lookup = std::sync::Arc::new(ottla_cli::SystemLookup);
    // A separate task, because log recovery does not yield.
    let mut starting = tokio::spawn(Node::start(options));
    let started = tokio::select! {
        biased;
        started = &mut starting => started,
        () = stop.first() => {
            tracing::info!("stopping once startup completes; a second signal exits immediately");
            let started = tokio::select! {
                biased;
                started = &mut starting => started,
                () = stop.second() => {
                    tracing::warn!("stopped during startup; the next startup will recover the logs");
                    return Ok(None);
                }
            };
            stop.again();
            started
        }
    };
    match started {
        Ok(started) => started.map(Some).map_err(|error| not_started(&error, ports)),
        Err(panicked) => Err(Failure::new(Exit::Failed, format!("startup failed: {panicked}"))),
    }
}

fn announce(node: &Node, data: &std::path::Path, format: DevFormat) {
    let bootstrap: Vec<String> =
        node.bootstrap_addresses().iter().map(ToString::to_string).collect();
    let bootstrap = bootstrap.join(",");
    let http = node.http_address().map(|address| address.to_string());
    match format {
        DevFormat::Json => {
            let line = serde_json::json!({
                "bootstrap": bootstrap,
                "cluster_id": node.cluster_id(),
                "http": http,
                "data": data.display().to_string(),
                "pid": std::process::id(),
            });
            println!("{line}");
        }
        DevFormat::Text => {
            println!("Ottla is ready.");
            println!("  bootstrap.servers  {bootstrap}");
            if let Some(http) = http {
                println!("  metrics            http://{http}/metrics");
            }
            println!("  data               {}", data.display());
            println!("Press Ctrl-C to stop.");
        }
    }
}

async fn finish(node: Node, mut stop: Stop) -> Exit {
    tell_systemd("STOPPING=1\nSTATUS=transferring leadership");
    tracing::info!("stopping; a second signal exits immediately");
    tokio::select! {
        () = node.shutdown(PATIENCE) => {
            tracing::info!("stopped");
            Exit::Ok
        }
        () = stop.second() => {
            tracing::warn!("stopped without a clean shutdown; the next startup will recover the logs");
            Exit::Interrupted
        }
    }
}

/// The data directory of a development node; a temporary directory is deleted on drop.
struct Data {
    path: PathBuf,
    temporary: bool,
}

impl Data {
    fn new(path: Option<PathBuf>) -> Result<Self, Failure> {
        if let Some(path) = path {
            return Ok(Self { path, temporary: false });
        }
        let name = format!("ottla-dev-{}", ottla_broker::storage::random_uuid());
        let path = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&path).map_err(|error| {
            let text = format!("failed to create directory {}: {error}", path.display());
            Failure::new(Exit::Failed, text)
                .with_hint("Use --data DIR to choose another directory.")
        })?;
        Ok(Self { path, temporary: true })
    }
}

impl Drop for Data {
    fn drop(&mut self) {
        if self.temporary
            && let Err(error) = std::fs::remove_dir_all(&self.path)
        {
            eprintln!("warning: failed to remove {}: {error}", self.path.display());
        }
    }
}
