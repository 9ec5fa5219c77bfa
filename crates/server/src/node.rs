//! `ottla server` and `ottla dev`: run a node until a signal stops it.

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use ottla_broker::{Node, StartError, StartOptions};
use ottla_cli::{
    DevArgs, DevFormat, Exit, Failure, ServerArgs, Terminal, Text, read_settings, write_stderr,
};
use ottla_config::ThreadConfig;

use crate::restart::{RETRY_BACKOFF, StartRetries, StoppingMarker};
use crate::runtime::block_on;
use crate::signals::ShutdownSignals;
use crate::startup_error::{PortSource, node_failure};
use crate::{console, logging};

/// Shutdown timeout; connections that are still open after it are closed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// A warning is logged if the open-file limit is below this.
const LOW_OPEN_FILE_LIMIT: u64 = 4096;

/// Runs a node until it receives a shutdown signal.
pub(crate) fn run_server(args: &ServerArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let levels = logging::init(args.log_format, "info", terminal.colors_stderr());
    if let Some(parent) = args.parent {
        ottla_sys::kill_on_parent_exit(parent)
            .map_err(|error| Failure::new(Exit::Failed, format!("--parent {parent}: {error}")))?;
        std::thread::spawn(apply_sync_delays);
    }
    let rules = args.metrics_rules.as_ref().map(|file| format!("ottla.metrics.rules={file}"));
    let overrides: Vec<_> = args.overrides.iter().cloned().chain(rules).collect();
    let loaded = read_settings(args.file.as_deref(), &overrides, args.strict)?;
    let mut options = StartOptions::new(loaded);
    options.log_levels = Some(levels);
    // Without a config file the user is only trying Ottla out, so empty directories are formatted automatically. With a
    // config file, formatting must be requested explicitly.
    options.format = args.file.is_none();
    block_on(worker_threads(&options), serve(options))?
}

fn worker_threads(options: &StartOptions) -> Option<usize> {
    ThreadConfig::read(&options.loaded.settings.texts()).workers
}

async fn serve(mut options: StartOptions) -> Result<Exit, Failure> {
    let mut signals = ShutdownSignals::new()?;
    for notice in &options.loaded.notices {
        tracing::warn!("{notice}");
    }

    options.cluster_id = ottla_cli::cluster_id_from_env();
    options.formatting = crate::storage::format_options_from_env(&options.loaded.config)?;
    if let (Some(formatting), Some(id)) = (&options.formatting, &options.cluster_id)
        && let Some(warning) =
            crate::storage::check_standalone(&options.loaded, formatting, id).await?
    {
        tracing::warn!("{warning}");
    }

    let marker = StoppingMarker::new(&options.loaded.config);
    let console_scheme = console::node_scheme(&options.loaded);
    let Some(node) = start_node(options, PortSource::ListenersConfig, &mut signals).await? else {
        return Ok(Exit::Interrupted);
    };

    notify_systemd("STATUS=waiting for the controllers and loading logs");
    for (name, address) in node.addresses() {
        tracing::info!("listening on {address} ({name})");
    }

    tokio::select! {
        biased;
        () = signals.wait_for_first_signal() => return Ok(shut_down(node, &marker, signals).await),
        () = node.ready() => announce_ready(&node, console_scheme),
        reason = node.failed() => return Err(fatal_failure(&reason)),
    }

    tokio::select! {
        () = signals.wait_for_first_signal() => Ok(shut_down(node, &marker, signals).await),
        reason = node.failed() => Err(fatal_failure(&reason)),
    }
}

fn announce_ready(node: &Node, console_scheme: Option<&str>) {
    if let Some((scheme, address)) = console_scheme.zip(node.http_address()) {
        tracing::info!("web console at {}", console::url(scheme, address));
    }
    if let Some(url) = node.schema_registry_url() {
        tracing::info!("schema registry at {url}");
    }
    let worker_threads = tokio::runtime::Handle::current().metrics().num_workers();
    tracing::info!(cluster_id = node.cluster_id(), worker_threads, "ready");
    // Tools such as Testcontainers wait for a specific line in Kafka's log. `OTTLA_READY_LINE` sets that line, which is
    // printed regardless of the log level.
    if let Some(line) = std::env::var("OTTLA_READY_LINE").ok().filter(|line| !line.is_empty()) {
        let _ = writeln!(std::io::stdout(), "{line}");
    }
    notify_systemd("READY=1\nSTATUS=ready");
}

fn notify_systemd(state: &str) {
    if let Err(error) = ottla_sys::tell_service_manager(state) {
        tracing::warn!(%error, "failed to notify systemd of the node's state (NOTIFY_SOCKET)");
    }
}

/// Applies the fsync delays that `ottla dev` sends on standard input.
fn apply_sync_delays() {
    ottla_devcluster::read_sync_delays(std::io::stdin().lock(), |delay| {
        let millis = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        tracing::info!(millis, "delaying each fsync");
        ottla_log::delay_syncs(delay);
    });
}

/// Runs a development cluster until it receives a shutdown signal.
pub(crate) async fn run_dev_cluster(args: DevArgs) -> Result<Exit, Failure> {
    let signals = ShutdownSignals::new()?;
    let data = DataDir::new(args.data.clone())?;
    ottla_devcluster::run(
        &args,
        &data.path,
        signals.into_channel(),
        crate::storage::format_for_static_quorum,
    )
    .await
}

/// Runs a development node until it receives a shutdown signal.
pub(crate) fn run_dev_node(args: DevArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let levels = logging::init(ottla_cli::LogFormat::Text, "warn", terminal.colors_stderr());
    let data = DataDir::new(args.data)?;
    let mut overrides = vec![
        format!("listeners=PLAINTEXT://127.0.0.1:{},CONTROLLER://127.0.0.1:0", args.port),
        format!("log.dirs={}", data.path.display()),
        "group.initial.rebalance.delay.ms=0".to_owned(),
    ];
    overrides.extend(args.overrides);
    let loaded = read_settings(None, &overrides, false)?;
    loaded.notices.iter().for_each(|notice| tracing::warn!("{notice}"));
    let mut options = StartOptions::new(loaded);
    options.format = true;
    options.http_optional = true;
    options.log_levels = Some(levels);
    block_on(worker_threads(&options), serve_dev_node(options, &data, args.format, terminal))?
}

async fn serve_dev_node(
    options: StartOptions,
    data: &DataDir,
    format: DevFormat,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mut signals = ShutdownSignals::new()?;
    let marker = StoppingMarker::new(&options.loaded.config);
    let http_scheme = console::http_scheme(&options.loaded);
    let console_scheme = console::node_scheme(&options.loaded);
    let Some(node) = start_node(options, PortSource::PortFlag, &mut signals).await? else {
        return Ok(Exit::Interrupted);
    };

    tokio::select! {
        biased;
        () = signals.wait_for_first_signal() => return Ok(shut_down(node, &marker, signals).await),
        () = node.ready() => {
            print_dev_endpoints(&node, http_scheme, console_scheme, &data.path, format, terminal);
        }
        reason = node.failed() => return Err(fatal_failure(&reason)),
    }
    tokio::select! {
        () = signals.wait_for_first_signal() => Ok(shut_down(node, &marker, signals).await),
        reason = node.failed() => Err(fatal_failure(&reason)),
    }
}

/// Exits without a shutdown, which would wait for the dead thread and could write inconsistent state.
pub(crate) fn exit_after_panic(name: &str) {
    tracing::error!(
        name,
        "an essential thread or task has panicked; exiting. Restart the node, and report this bug"
    );
    std::process::exit(Exit::Failed.code().into());
}

fn fatal_failure(reason: &str) -> Failure {
    tracing::error!("{reason}; exiting");
    let disk_hint = match reason.contains("log director") {
        true => {
            " The first error above has the cause. A failing disk can be removed from log.dirs."
        }
        false => "",
    };
    Failure::new(Exit::Failed, reason).with_hint(format!(
        "Acknowledged records are on disk. Fix the cause, then restart the node.{disk_hint}"
    ))
}

/// Starts a node. After a signal during startup, the node finishes starting and then shuts down cleanly. A second
/// signal aborts the startup, and `None` is returned.
async fn start_node(
    mut options: StartOptions,
    ports: PortSource,
    signals: &mut ShutdownSignals,
) -> Result<Option<Node>, Failure> {
    match ottla_sys::raise_open_files_max() {
        Ok(Some(max)) if max < LOW_OPEN_FILE_LIMIT => tracing::warn!(
            max,
            "the open-file limit is low; connections and active partitions need file descriptors: raise the \
             limit (ulimit -n)"
        ),
        Ok(_) => {}
        Err(error) => tracing::warn!(%error, "failed to raise the open-file limit"),
    }

    options.lookup = std::sync::Arc::new(ottla_cli::SystemLookup);
    options.console = Some(console::node_routes(&options.loaded)?);

    let marker = StoppingMarker::new(&options.loaded.config);
    let mut retries = StartRetries::new(marker.clone());
    loop {
        match try_start(options.clone(), signals).await? {
            StartAttempt::Aborted => return Ok(None),
            StartAttempt::Started(node) => {
                // The previous process may have been killed during its shutdown.
                marker.remove();
                return Ok(Some(*node));
            }
            StartAttempt::Failed(error) if retries.should_retry(&error) => {}
            StartAttempt::Failed(error) => {
                return Err(node_failure(&error, &options.loaded.config, ports));
            }
        }

        // Back off before the next attempt. No node is running, so one signal is enough to stop.
        let is_signaled =
            tokio::time::timeout(RETRY_BACKOFF, signals.wait_for_first_signal()).await.is_ok();
        if is_signaled {
            return Ok(None);
        }
    }
}

enum StartAttempt {
    Started(Box<Node>),
    Failed(StartError),
    /// A second signal arrived.
    Aborted,
}

/// Makes one attempt to start. Returns an error only if the startup task panicked or was cancelled.
async fn try_start(
    options: StartOptions,
    signals: &mut ShutdownSignals,
) -> Result<StartAttempt, Failure> {
    // Start in a separate task: log recovery blocks without yielding, and signals must be handled meanwhile.
    let mut starting = tokio::spawn(Node::start(options));
    let started = tokio::select! {
        biased;
        started = &mut starting => started,
        () = signals.wait_for_first_signal() => {
            tracing::info!("stopping once startup completes; a second signal exits immediately");
            let started = tokio::select! {
                biased;
                started = &mut starting => started,
                () = signals.wait_for_second_signal() => {
                    tracing::warn!("stopped during startup; the next startup will recover the logs");
                    return Ok(StartAttempt::Aborted);
                }
            };
            signals.set_pending();
            started
        }
    };

    match started {
        Ok(Ok(node)) => Ok(StartAttempt::Started(Box::new(node))),
        Ok(Err(error)) => Ok(StartAttempt::Failed(error)),
        Err(join_error) => Err(Failure::new(Exit::Failed, format!("startup failed: {join_error}"))),
    }
}

fn print_dev_endpoints(
    node: &Node,
    http_scheme: &str,
    console_scheme: Option<&str>,
    data: &std::path::Path,
    format: DevFormat,
    terminal: Terminal,
) {
    let bootstrap: Vec<String> =
        node.bootstrap_addresses().iter().map(ToString::to_string).collect();
    let bootstrap = bootstrap.join(",");
    let http = node.http_address().map(|address| address.to_string());
    let console =
        console_scheme.zip(node.http_address()).map(|(scheme, at)| console::url(scheme, at));

    let mut text = Text::default();
    match format {
        DevFormat::Json => {
            let line = serde_json::json!({
                "bootstrap": bootstrap,
                "cluster_id": node.cluster_id(),
                "http": http,
                "console": console,
                "schema_registry": node.schema_registry_url(),
                "data": data.display().to_string(),
                "pid": std::process::id(),
            });
            text.line(line.to_string());
        }
        DevFormat::Text => {
            text.line("Ottla is ready.");
            text.line(format!("  bootstrap.servers  {bootstrap}"));
            if let Some(url) = console {
                text.line(format!("  console            {url}"));
            }
            if let Some(url) = node.schema_registry_url() {
                text.line(format!("  schema registry    {url}"));
            }
            if let Some(http) = http {
                text.line(format!("  metrics            {http_scheme}://{http}/metrics"));
            }
            text.line(format!("  data               {}", data.display()));
            text.line("Press Ctrl-C to stop.");
        }
    }

    if let Err(failure) = terminal.write_raw(text.into_string().as_bytes()) {
        terminal
            .warn(format!("the node is ready at {bootstrap}, but printing that failed: {failure}"));
    }
}

async fn shut_down(node: Node, marker: &StoppingMarker, mut signals: ShutdownSignals) -> Exit {
    notify_systemd("STOPPING=1\nSTATUS=transferring leadership");
    tracing::info!("stopping; a second signal exits immediately");
    tokio::select! {
        is_clean = marker.keep_during(node.shutdown(SHUTDOWN_TIMEOUT)) => {
            if !is_clean {
                tracing::error!("shutdown did not complete cleanly; the next startup will recover the logs");
                return Exit::Failed;
            }
            tracing::info!("stopped");
            Exit::Ok
        }
        () = signals.wait_for_second_signal() => {
            tracing::warn!("stopped without a clean shutdown; the next startup will recover the logs");
            Exit::Interrupted
        }
    }
}

/// The data directory of a development node; a temporary directory is deleted on drop.
struct DataDir {
    path: PathBuf,
    is_temporary: bool,
}

impl DataDir {
    fn new(path: Option<PathBuf>) -> Result<Self, Failure> {
        if let Some(path) = path {
            return Ok(Self { path, is_temporary: false });
        }
        let name = format!("ottla-dev-{}", ottla_broker::storage::random_uuid());
        let path = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&path).map_err(|error| {
            let text = format!("failed to create directory {}: {error}", path.display());
            Failure::new(Exit::Failed, text)
                .with_hint("Use --data DIR to choose another directory.")
        })?;
        Ok(Self { path, is_temporary: true })
    }
}

impl Drop for DataDir {
    fn drop(&mut self) {
        if self.is_temporary
            && let Err(error) = std::fs::remove_dir_all(&self.path)
        {
            write_stderr(&format!("warning: failed to remove {}: {error}\n", self.path.display()));
        }
    }
}
