//! `kafka-features`.

use ottla_client::{Admin, Connection, FeatureUpgrade};
use ottla_metadata::features::{Feature, METADATA_VERSION, MetadataVersion};
use ottla_protocol::ApiVersionsResponse;
use ottla_types::NodeId;

use crate::argparse4j::{Argument, Grammar, Level, Refused, Words, flag, number, required, text};
use crate::connect::{Properties, admin, described, nodes};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::feature_levels::{self, Unknown};
use crate::java::hash_order;
use crate::output::print_line;

const METADATA: Argument = text(&["--metadata"], "The metadata version; deprecated.");
const RELEASE: Argument = text(&["--release-version"], "Use the feature levels of this release.");
const FEATURE: Argument =
    text(&["--feature"], "A feature level, as feature=level; may be repeated.");
const DRY_RUN: Argument = flag(&["--dry-run"], "Validate the change without applying it.");
const UNSAFE: Argument = flag(&["--unsafe"], "Downgrade even if metadata may be lost.");

const fn command(name: &'static str, about: &'static str, arguments: &'static [Argument]) -> Level {
    Level { name, about, arguments, exclusive: &[], one_required: false }
}

const GRAMMAR: Grammar = Grammar {
    tool: Level {
        name: "kafka-features",
        about: "This tool manages feature flags in Kafka.",
        arguments: &[
            text(&["--bootstrap-server"], "The brokers to connect to."),
            text(&["--bootstrap-controller"], "The controllers to connect to."),
            text(&["--command-config"], "A properties file with admin client configs."),
        ],
        exclusive: &["bootstrap-server", "bootstrap-controller"],
        one_required: false,
    },
    commands: &[
        command(
            "describe",
            "Show the supported and finalized feature levels.",
            &[number(&["--node-id"], "The node to query.")],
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
            &[text(&["--feature"], "A feature to disable; may be repeated."), UNSAFE, DRY_RUN],
        ),
        command("version-mapping", "Show the feature levels of a release.", &[RELEASE]),
        command(
            "feature-dependencies",
            "Show the dependencies of feature levels.",
            &[required(FEATURE)],
        ),
    ],
};

/// Runs the tool.
pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    // Exceptions are printed without their class.
    carry_out(arguments).await.map_err(|exit| exit.caught(|message, _| EarlyExit::stderr(message)))
}

async fn carry_out(arguments: &[String]) -> ToolResult<()> {
    let words = GRAMMAR.parse(arguments).map_err(|refused| match refused {
        Refused::Help(text) => EarlyExit::success(text.trim_end()),
        Refused::Wrong { message, .. } => wrong(&message),
    })?;
    match words.command {
        "version-mapping" => {
            print_line(
                &feature_levels::mapping(words.one("release-version"))
                    .map_err(EarlyExit::stderr)?,
            );
            return Ok(());
        }
        "feature-dependencies" => return dependencies(&words),
        _ => {}
    }
    let properties = Properties::of_file(words.one("command-config"))?;
    let controllers = words.has("bootstrap-controller");
    let bootstrap = words.one("bootstrap-server").or_else(|| words.one("bootstrap-controller"));
    let bootstrap = bootstrap.ok_or_else(|| {
        wrong("You must specify either --bootstrap-controller or --bootstrap-server.")
    })?;
    let admin = admin(bootstrap, &properties, "adminclient-1")?;
    match words.command {
        "describe" => describe(&admin, &words, controllers).await,
        "disable" => {
            let mut updates = Updates::default();
            for feature in words.all("feature") {
                updates.add(feature, 0)?;
            }
            updates.carry_out(&admin, &words, controllers).await
        }
        _ => wanted(&words)?.carry_out(&admin, &words, controllers).await,
    }
}

fn wrong(message: &str) -> EarlyExit {
    EarlyExit::stderr(format!("Command line error: {message}. Type --help for help."))
}

fn dependencies(words: &Words) -> ToolResult<()> {
    for text in words.all("feature") {
        let (name, level) = feature_levels::name_and_level(text).map_err(EarlyExit::stderr)?;
        match feature_levels::needs(name, level) {
            Ok(text) => print_line(&text),
            Err(Unknown::Version) => {
                return Err(EarlyExit::stderr(format!("Unknown metadata.version {level}")));
            }
            Err(Unknown::Feature) => {
                return Err(EarlyExit::stderr(format!("Unknown feature: {name}")));
            }
            Err(Unknown::Level) => {
                return Err(EarlyExit::stderr(format!(
                    "No feature:{name} with feature level {level}"
                )));
            }
        }
    }
    Ok(())
}

async fn describe(admin: &Admin, words: &Words, controllers: bool) -> ToolResult<()> {
    let node = words.number("node-id");
    if let Some(id) = node.filter(|id| *id < 0) {
        return Err(EarlyExit::stderr(format!("Invalid node id {id}: must be non-negative.")));
    }
    let asked = connection(admin, node.and_then(NodeId::from_wire), controllers).await;
    let connection = asked.map_err(|exit| exit.caught(|_, full| EarlyExit::stderr(full)))?;
    print_line(&shown(connection.offered()));
    Ok(())
}

async fn connection(
    admin: &Admin,
    node: Option<NodeId>,
    controllers: bool,
) -> ToolResult<Connection> {
    let nodes = nodes(admin, controllers).await?;
    let client = admin.client();
    match node {
        None => Ok(client.bootstrap().await?),
        Some(id) if !controllers => Ok(client.node(id).await?),
        Some(id) => {
            let found = nodes.into_iter().find(|node| node.id == id).ok_or_else(|| {
                let class = "org.apache.kafka.common.errors.TimeoutException".to_owned();
                EarlyExit::Exception { class, message: format!("there is no controller {id}") }
            })?;
            Ok(Connection::open(found.address, &client.options().connection).await?)
        }
    }
}

fn shown(offered: &ApiVersionsResponse) -> String {
    let epoch = offered.finalized_features_epoch;
    let epoch = if epoch < 0 { "-".to_owned() } else { epoch.to_string() };
    let mut lines = Vec::new();
    for feature in &offered.supported_features {
        let name = feature.name.as_str();
        let finalized = offered.finalized_features.iter().find(|one| one.name == feature.name);
        let finalized = finalized.map_or(0, |one| one.max_version_level);
        let level = |level: i16| match feature_levels::of_level(level) {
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

/// The requested feature levels, by feature name.
#[derive(Debug, Default)]
struct Updates(Vec<(String, i16)>);

impl Updates {
    fn add(&mut self, name: &str, level: i16) -> ToolResult<()> {
        if self.0.iter().any(|(known, _)| known == name) {
            return Err(EarlyExit::stderr(format!("Feature {name} was specified more than once.")));
        }
        self.0.push((name.to_owned(), level));
        Ok(())
    }

    async fn carry_out(
        mut self,
        admin: &Admin,
        words: &Words,
        controllers: bool,
    ) -> ToolResult<()> {
        let (operation, dry) = (words.command, words.has("dry-run"));
        let updates = &mut self.0;
        if updates.is_empty() {
            let text = format!("You must specify at least one feature to {operation}");
            return Err(EarlyExit::stderr(text));
        }
        if updates.iter().any(|(name, _)| name.trim().is_empty()) {
            return Err(EarlyExit::stderr("Provided feature can not be empty."));
        }
        // Use the same order as Kafka's tool, since the broker reports only the first error.
        hash_order(updates, 16, |(name, _)| name);
        let levels: Vec<_> = updates.iter().map(|(name, level)| (name.as_str(), *level)).collect();
        let how = match operation {
            "upgrade" => FeatureUpgrade::Upgrade,
            _ if words.has("unsafe") => FeatureUpgrade::UnsafeDowngrade,
            _ => FeatureUpgrade::SafeDowngrade,
        };
        let done = async {
            described(admin, controllers).await?;
            Ok(admin.update_features(&levels, how, dry).await?)
        };
        let done: ToolResult<()> = done.await;
        let mut failed = None;
        if let Err(exit) = done {
            let EarlyExit::Exit { err, .. } = exit.caught(|message, _| EarlyExit::stderr(message))
            else {
                return Ok(());
            };
            failed = Some(err);
        }
        updates.sort();
        for (name, level) in &*updates {
            print_line(&outcome(operation, dry, name, *level, failed.as_deref()));
        }
        match failed {
            None => Ok(()),
            Some(_) => {
                let all = updates.len();
                Err(EarlyExit::stderr(format!("{all} out of {all} operation(s) failed.")))
            }
        }
    }
}

fn outcome(operation: &str, dry: bool, name: &str, level: i16, failed: Option<&str>) -> String {
    let level = if operation == "disable" { String::new() } else { format!(" to {level}") };
    match failed {
        Some(error) => {
            let helper = if dry { "Can not" } else { "Could not" };
            format!("{helper} {operation} {name}{level}. {error}")
        }
        None => {
            let verb = if dry { "can be" } else { "was" };
            let done = operation.trim_end_matches('e');
            format!("{name} {verb} {done}ed{level}.")
        }
    }
}

/// Collects the feature updates from the options of `upgrade` or `downgrade`.
fn wanted(words: &Words) -> ToolResult<Updates> {
    let (metadata, features) = (words.one("metadata"), words.all("feature"));
    let upgrade = words.command == "upgrade";
    let mut updates = Updates::default();
    if let Some(text) = words.one("release-version") {
        if metadata.is_some() || !features.is_empty() {
            return Err(EarlyExit::stderr(
                "Can not specify `release-version` with other feature flags.",
            ));
        }
        let version = feature_levels::release(text, true).map_err(EarlyExit::stderr)?;
        updates.add(METADATA_VERSION, version.level())?;
        for feature in Feature::ALL {
            let level = feature.default_level(version);
            // An upgrade to level 0 is not possible.
            if !upgrade || 0 < level {
                updates.add(feature.name(), level)?;
            }
        }
        return Ok(updates);
    }
    if let Some(text) = metadata {
        print_line(" `metadata` flag is deprecated and may be removed in a future release.");
        let version = feature_levels::release(text, true).map_err(EarlyExit::stderr)?;
        updates.add(METADATA_VERSION, MetadataVersion::level(version))?;
    }
    for text in features {
        let (name, level) = feature_levels::name_and_level(text).map_err(EarlyExit::stderr)?;
        if upgrade && level == 0 {
            return Err(EarlyExit::stderr(
                "The upgradeType flag should be set to SAFE_DOWNGRADE or UNSAFE_DOWNGRADE when the \
                 provided maxVersionLevel:0 is < 1.",
            ));
        }
        if level < 0 {
            return Err(EarlyExit::stderr("Cannot specify a negative version level."));
        }
        updates.add(name, level)?;
    }
    Ok(updates)
}
