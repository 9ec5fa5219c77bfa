//! `kafka-features`.

use ottla_client::{Admin, Connection, FeatureUpgrade};
use ottla_metadata::features::{Feature, METADATA_VERSION, MetadataVersion};
use ottla_protocol::ApiVersionsResponse;
use ottla_types::NodeId;

use crate::argparse4j::{
    Argument, CommandSpec, Grammar, ParseError, ParsedArgs, flag, integer_argument, required,
    string_argument,
};
use crate::connect::{Properties, admin, describe_cluster, list_nodes};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::feature_levels::{self, UnknownDependency};
use crate::java::{HASH_MAP_CAPACITY, sort_in_hash_map_order};
use crate::output::print_line;

const METADATA: Argument = string_argument(&["--metadata"], "The metadata version; deprecated.");
const RELEASE: Argument =
    string_argument(&["--release-version"], "Use the feature levels of this release.");
const FEATURE: Argument =
    string_argument(&["--feature"], "A feature level, as feature=level; may be repeated.");
const DRY_RUN: Argument = flag(&["--dry-run"], "Validate the change without applying it.");
const UNSAFE: Argument = flag(&["--unsafe"], "Downgrade even if metadata may be lost.");

const fn command(
    name: &'static str,
    about: &'static str,
    arguments: &'static [Argument],
) -> CommandSpec {
    CommandSpec { name, about, arguments, exclusive: &[], one_required: false }
}

const GRAMMAR: Grammar = Grammar {
    tool: CommandSpec {
        name: "kafka-features",
        about: "This tool manages feature flags in Kafka.",
        arguments: &[
            string_argument(&["--bootstrap-server"], "The brokers to connect to."),
            string_argument(&["--bootstrap-controller"], "The controllers to connect to."),
            string_argument(&["--command-config"], "A properties file with admin client configs."),
        ],
        exclusive: &["bootstrap-server", "bootstrap-controller"],
        one_required: false,
    },
    commands: &[
        command(
            "describe",
            "Show the supported and finalized feature levels.",
            &[integer_argument(&["--node-id"], "The node to query.")],
        ),
        command("upgrade", "Upgrade feature levels.", &[METADATA, RELEASE, FEATURE, DRY_RUN]),
        command(
            "downgrade",
            "Downgrade feature levels.",
            &[METADATA, RELEASE, FEATURE, UNSAFE, DRY_RUN],
        ),
        command(
            "disable",
            "Disable features by downgrading them to level 0.",
            &[
                string_argument(&["--feature"], "A feature to disable; may be repeated."),
                UNSAFE,
                DRY_RUN,
            ],
        ),
        command("version-mapping", "Show the feature levels of a release.", &[RELEASE]),
        command(
            "feature-dependencies",
            "Show the dependencies of feature levels.",
            &[required(FEATURE)],
        ),
    ],
};

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    // Exceptions are printed without their class.
    execute(arguments)
        .await
        .map_err(|exit| exit.catch(|message, _| EarlyExit::fail_with_stderr(message)))
}

async fn execute(arguments: &[String]) -> ToolResult<()> {
    let args = GRAMMAR.parse(arguments).map_err(|error| match error {
        ParseError::Help(text) => EarlyExit::success(text.trim_end()),
        ParseError::Invalid { message, .. } => command_line_error(&message),
    })?;

    // These commands need no cluster.
    match args.command {
        "version-mapping" => {
            print_line(
                &feature_levels::version_mapping(args.value("release-version"))
                    .map_err(EarlyExit::fail_with_stderr)?,
            );
            return Ok(());
        }
        "feature-dependencies" => return print_dependencies(&args),
        _ => {}
    }

    let properties = Properties::load_optional(args.value("command-config"))?;
    let use_controllers = args.has("bootstrap-controller");
    let bootstrap = args.value("bootstrap-server").or_else(|| args.value("bootstrap-controller"));
    let bootstrap = bootstrap.ok_or_else(|| {
        command_line_error("You must specify either --bootstrap-controller or --bootstrap-server.")
    })?;
    let admin = admin(bootstrap, &properties, "adminclient-1")?;

    match args.command {
        "describe" => describe(&admin, &args, use_controllers).await,
        "disable" => {
            let mut updates = FeatureUpdates::default();
            for feature in args.values("feature") {
                updates.add(feature, 0)?;
            }
            updates.apply(&admin, &args, use_controllers).await
        }
        // The remaining commands are `upgrade` and `downgrade`.
        _ => requested_updates(&args)?.apply(&admin, &args, use_controllers).await,
    }
}

fn command_line_error(message: &str) -> EarlyExit {
    EarlyExit::fail_with_stderr(format!("Command line error: {message}. Type --help for help."))
}

fn print_dependencies(args: &ParsedArgs) -> ToolResult<()> {
    for text in args.values("feature") {
        let (name, level) =
            feature_levels::parse_feature_level(text).map_err(EarlyExit::fail_with_stderr)?;
        match feature_levels::describe_dependencies(name, level) {
            Ok(text) => print_line(&text),
            Err(UnknownDependency::Version) => {
                return Err(EarlyExit::fail_with_stderr(format!(
                    "Unknown metadata.version {level}"
                )));
            }
            Err(UnknownDependency::Feature) => {
                return Err(EarlyExit::fail_with_stderr(format!("Unknown feature: {name}")));
            }
            Err(UnknownDependency::Level) => {
                return Err(EarlyExit::fail_with_stderr(format!(
                    "No feature:{name} with feature level {level}"
                )));
            }
        }
    }
    Ok(())
}

async fn describe(admin: &Admin, args: &ParsedArgs, controllers: bool) -> ToolResult<()> {
    let node = args.number("node-id");
    if let Some(id) = node.filter(|id| *id < 0) {
        return Err(EarlyExit::fail_with_stderr(format!(
            "Invalid node id {id}: must be non-negative."
        )));
    }
    let result = connect_to_node(admin, node.and_then(NodeId::from_wire), controllers).await;
    let connection =
        result.map_err(|exit| exit.catch(|_, full| EarlyExit::fail_with_stderr(full)))?;
    print_line(&format_features(connection.api_versions()));
    Ok(())
}

async fn connect_to_node(
    admin: &Admin,
    node: Option<NodeId>,
    controllers: bool,
) -> ToolResult<Connection> {
    let nodes = list_nodes(admin, controllers).await?;
    let client = admin.client();
    match node {
        None => Ok(client.connect_to_any_broker().await?),
        Some(id) if !controllers => Ok(client.connect_to_broker(id).await?),
        Some(id) => {
            let found = nodes.into_iter().find(|node| node.id == id).ok_or_else(|| {
                let class = "org.apache.kafka.common.errors.TimeoutException".to_owned();
                EarlyExit::Exception { class, message: format!("controller {id} not found") }
            })?;
            Ok(Connection::open(found.address, &client.options().connection).await?)
        }
    }
}

fn format_features(response: &ApiVersionsResponse) -> String {
    let epoch = response.finalized_features_epoch;
    let epoch = if epoch < 0 { "-".to_owned() } else { epoch.to_string() };

    let mut lines = Vec::new();
    for feature in &response.supported_features {
        let name = feature.name.as_str();
        let finalized = response.finalized_features.iter().find(|it| it.name == feature.name);
        let finalized = finalized.map_or(0, |it| it.max_version_level);
        let level = |level: i16| match MetadataVersion::from_level(level) {
            _ if name != METADATA_VERSION => level.to_string(),
            Some(version) => version.name().to_owned(),
            None => format!("UNKNOWN {level}"),
        };
        lines.push(format!(
            "Feature: {name:<40}  SupportedMinVersion: {:<15}  SupportedMaxVersion: {:<15}  \
             FinalizedVersionLevel: {:<15}  Epoch: {epoch}",
            level(feature.min_version),
            level(feature.max_version),
            level(finalized)
        ));
    }

    lines.sort();
    lines.join("\n")
}

#[derive(Debug, Default)]
struct FeatureUpdates(Vec<(String, i16)>);

impl FeatureUpdates {
    fn add(&mut self, name: &str, level: i16) -> ToolResult<()> {
        if self.0.iter().any(|(existing, _)| existing == name) {
            return Err(EarlyExit::fail_with_stderr(format!(
                "Feature {name} was specified more than once."
            )));
        }
        self.0.push((name.to_owned(), level));
        Ok(())
    }

    /// Sends all updates in one request, so they share one outcome, and prints it for each feature.
    async fn apply(
        mut self,
        admin: &Admin,
        args: &ParsedArgs,
        use_controllers: bool,
    ) -> ToolResult<()> {
        let operation = args.command;
        let dry_run = args.has("dry-run");
        let updates = &mut self.0;
        if updates.is_empty() {
            let text = format!("You must specify at least one feature to {operation}");
            return Err(EarlyExit::fail_with_stderr(text));
        }
        if updates.iter().any(|(name, _)| name.trim().is_empty()) {
            return Err(EarlyExit::fail_with_stderr("Provided feature can not be empty."));
        }

        // Use the same order as Kafka's tool, since the broker reports only the first error.
        sort_in_hash_map_order(updates, HASH_MAP_CAPACITY, |(name, _)| name);
        let levels: Vec<_> = updates.iter().map(|(name, level)| (name.as_str(), *level)).collect();
        let upgrade_type = match operation {
            "upgrade" => FeatureUpgrade::Upgrade,
            _ if args.has("unsafe") => FeatureUpgrade::UnsafeDowngrade,
            _ => FeatureUpgrade::SafeDowngrade,
        };

        let result = match describe_cluster(admin, use_controllers).await {
            Ok(_) => {
                admin.update_features(&levels, upgrade_type, dry_run).await.map_err(EarlyExit::from)
            }
            Err(exit) => Err(exit),
        };
        let failure = match result {
            Ok(()) => None,
            Err(EarlyExit::Exception { message, .. }) => Some(message),
            Err(EarlyExit::Exit { err, .. }) => Some(err),
            Err(EarlyExit::Usage(_)) => return Ok(()),
        };

        updates.sort();
        for (name, level) in &*updates {
            print_line(&format_outcome(operation, dry_run, name, *level, failure.as_deref()));
        }

        match failure {
            None => Ok(()),
            Some(_) => {
                let count = updates.len();
                Err(EarlyExit::fail_with_stderr(format!(
                    "{count} out of {count} operation(s) failed."
                )))
            }
        }
    }
}

fn format_outcome(
    operation: &str,
    dry_run: bool,
    name: &str,
    level: i16,
    failure: Option<&str>,
) -> String {
    let level = if operation == "disable" { String::new() } else { format!(" to {level}") };
    match failure {
        Some(error) => {
            let prefix = if dry_run { "Can not" } else { "Could not" };
            format!("{prefix} {operation} {name}{level}. {error}")
        }
        None => {
            let verb = if dry_run { "can be" } else { "was" };
            let stem = operation.trim_end_matches('e');
            format!("{name} {verb} {stem}ed{level}.")
        }
    }
}

/// Collects the feature updates from the options of `upgrade` or `downgrade`.
fn requested_updates(args: &ParsedArgs) -> ToolResult<FeatureUpdates> {
    let metadata = args.value("metadata");
    let features = args.values("feature");
    let upgrade = args.command == "upgrade";
    let mut updates = FeatureUpdates::default();

    if let Some(text) = args.value("release-version") {
        if metadata.is_some() || !features.is_empty() {
            return Err(EarlyExit::fail_with_stderr(
                "Can not specify `release-version` with other feature flags.",
            ));
        }
        let version = feature_levels::parse_release(text).map_err(EarlyExit::fail_with_stderr)?;
        updates.add(METADATA_VERSION, version.level())?;
        for feature in Feature::ALL {
            let level = feature.default_level(version);
            // When upgrading, skip features whose default level is 0: a feature cannot be upgraded to level 0.
            if !upgrade || level > 0 {
                updates.add(feature.name(), level)?;
            }
        }
        return Ok(updates);
    }

    if let Some(text) = metadata {
        print_line(" `metadata` flag is deprecated and may be removed in a future release.");
        let version = feature_levels::parse_release(text).map_err(EarlyExit::fail_with_stderr)?;
        updates.add(METADATA_VERSION, MetadataVersion::level(version))?;
    }

    for text in features {
        let (name, level) =
            feature_levels::parse_feature_level(text).map_err(EarlyExit::fail_with_stderr)?;
        if upgrade && level == 0 {
            return Err(EarlyExit::fail_with_stderr(
                "The upgradeType flag should be set to SAFE_DOWNGRADE or UNSAFE_DOWNGRADE when the \
                 provided maxVersionLevel:0 is < 1.",
            ));
        }
        if level < 0 {
            return Err(EarlyExit::fail_with_stderr("Cannot specify a negative version level."));
        }
        updates.add(name, level)?;
    }

    Ok(updates)
}
