//! `kafka-acls`.
//!
//! Kafka's tool prints resources and ACLs in unspecified order; this one sorts them.

mod wanted;

use std::io::BufRead as _;

use ottla_auth::{Acl, AclFilter, PatternFilter, PatternType};
use ottla_client::{Admin, Refusal};

use crate::connect::{Properties, admin_of};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::help_or_version;
use crate::joptsimple::{Argument, OptionSpec, Options, flag, with_argument};
use crate::output::print_line;
use wanted::{Entries, Entry, Pattern, Wanted, patterns, principals, wanted};

/// The tool's options.
pub(super) const OPTIONS: &[OptionSpec] = &[
    with_argument("bootstrap-server", "server to connect to", "The brokers to connect to."),
    with_argument(
        "bootstrap-controller",
        "controller to connect to",
        "The controllers to connect to.",
    ),
    OptionSpec {
        name: "command-config",
        argument: Argument::Optional("command-config"),
        about: "A properties file with admin client configs.",
    },
    flag("add", "Add ACLs."),
    flag("remove", "Remove ACLs."),
    flag("list", "List the ACLs of the given resources, or of all resources."),
    with_argument("topic", "topic", "A topic; * means all topics."),
    flag("cluster", "The cluster resource."),
    with_argument("group", "group", "A consumer group; * means all groups."),
    with_argument(
        "transactional-id",
        "transactional-id",
        "A transactional id; * means all transactional ids.",
    ),
    with_argument(
        "delegation-token",
        "delegation-token",
        "A delegation token; * means all tokens.",
    ),
    with_argument(
        "user-principal",
        "user-principal",
        "A user on whose behalf others may create or describe delegation tokens.",
    ),
    with_argument(
        "resource-pattern-type",
        "ANY|MATCH|LITERAL|PREFIXED",
        "How resource names are matched. An ACL is LITERAL (the default) or PREFIXED. With --list and --remove, \
         ANY selects ACLs of either type with exactly this name, and MATCH selects every ACL that applies to the \
         resource: use it with care when removing.",
    ),
    with_argument(
        "operation",
        "String",
        "The operation to allow or deny: All (the default), Read, Write, Create, Delete, Alter, Describe, \
         ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite, CreateTokens, DescribeTokens.",
    ),
    with_argument(
        "allow-principal",
        "allow-principal",
        "The principal to allow, such as User:alice; User:* means all users.",
    ),
    with_argument(
        "deny-principal",
        "deny-principal",
        "The principal to deny. Deny takes precedence over allow.",
    ),
    with_argument(
        "allow-host",
        "allow-host",
        "The host from which access is allowed; all hosts by default.",
    ),
    with_argument(
        "deny-host",
        "deny-host",
        "The host from which access is denied; all hosts by default.",
    ),
    OptionSpec {
        name: "principal",
        argument: Argument::Optional("principal"),
        about: "List only the ACLs of this principal; may be repeated.",
    },
    flag("producer", "Shorthand for a producer's ACLs: Write, Describe and Create on the topic."),
    flag(
        "consumer",
        "Shorthand for a consumer's ACLs: Read and Describe on the topic, Read on the group.",
    ),
    flag("idempotent", "With --producer: also include IdempotentWrite on the cluster."),
    flag("force", "Remove ACLs without asking for confirmation."),
];

const ACTIONS: [&str; 3] = ["add", "remove", "list"];

/// Runs the tool.
pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments).map_err(EarlyExit::Usage)?;
    help_or_version(&options, "This tool helps to manage acls on kafka.")?;
    check(&options).map_err(EarlyExit::Usage)?;
    carry_out(&options).await.map_err(|exit| {
        exit.caught(|message, _| {
            EarlyExit::stdout(format!("Error while executing ACL command: {message}"))
        })
    })
}

/// Validates the combination of options.
fn check(options: &Options) -> Result<(), String> {
    let refuse = |refused: bool, text: &str| if refused { Err(text.to_owned()) } else { Ok(()) };
    let has = |name| options.has(name);
    refuse(
        has("bootstrap-server") && has("bootstrap-controller"),
        "Only one of --bootstrap-server or --bootstrap-controller must be specified",
    )?;
    refuse(
        !has("bootstrap-server") && !has("bootstrap-controller"),
        "One of --bootstrap-server or --bootstrap-controller must be specified",
    )?;
    refuse(
        options.count(&ACTIONS) != 1,
        "Command must include exactly one action: --list, --add, --remove. ",
    )?;
    let of_changes =
        ["producer", "consumer", "allow-host", "allow-principal", "deny-host", "deny-principal"];
    options.exclude("list", &of_changes)?;
    for role in ["producer", "consumer"] {
        options.exclude(role, &["operation", "deny-principal", "deny-host"])?;
    }
    refuse(
        has("principal") && !has("list"),
        "The --principal option is only available if --list is set",
    )?;
    refuse(has("producer") && !has("topic"), "With --producer you must specify a --topic")?;
    refuse(
        has("idempotent") && !has("producer"),
        "The --idempotent option is only available if --producer is set",
    )?;
    let of_producers = !has("producer") && (has("cluster") || has("transactional-id"));
    refuse(
        has("consumer") && (!has("topic") || !has("group") || of_producers),
        "With --consumer you must specify a --topic and a --group and no --cluster or \
         --transactional-id option should be specified.",
    )
}

async fn carry_out(options: &Options) -> ToolResult<()> {
    let properties = Properties::of_file(options.one("command-config")?)?;
    let controllers = options.has("bootstrap-controller");
    let brokers = options.one("bootstrap-server")?;
    let bootstrap = brokers.or(options.one("bootstrap-controller")?).unwrap_or_default();
    let admin = admin_of(bootstrap, controllers, &properties, "adminclient-1")?;
    match options.any_of(&ACTIONS) {
        Some("add") => add(&admin, options).await,
        Some("remove") => remove(&admin, options).await,
        _ => list(&admin, options).await,
    }
}

/// Builds one filter per entry for this pattern, or a single filter for all its ACLs if `entries` is empty.
fn filters(pattern: &Pattern, entries: &Entries) -> Vec<AclFilter> {
    let all = AclFilter {
        resource_type: Some(pattern.kind),
        resource_name: Some(pattern.name.clone()),
        pattern: pattern.filter,
        ..AclFilter::default()
    };
    if entries.is_empty() {
        return vec![all];
    }
    let one = |entry: &Entry| AclFilter {
        principal: Some(entry.principal.to_string()),
        host: Some(entry.host.clone()),
        operation: Some(entry.operation),
        permission: Some(entry.permission),
        ..all.clone()
    };
    entries.iter().map(one).collect()
}

async fn add(admin: &Admin, options: &Options) -> ToolResult<()> {
    let PatternFilter::Type(pattern_type) = wanted::pattern_filter(options)? else {
        let given = wanted::pattern_filter(options)?;
        return Err(EarlyExit::Usage(format!(
            "A '--resource-pattern-type' value of '{}' is not valid when adding acls.",
            wanted::filter_name(given)
        )));
    };
    let wanted = wanted(options)?;
    if wanted.values().any(Entries::is_empty) {
        let text =
            "You must specify one of: --allow-principal, --deny-principal when trying to add ACLs.";
        return Err(EarlyExit::Usage(text.to_owned()));
    }
    for (pattern, entries) in wanted {
        add_to(admin, &pattern, pattern_type, entries).await?;
    }
    Ok(())
}

async fn add_to(
    admin: &Admin,
    pattern: &Pattern,
    pattern_type: PatternType,
    entries: Entries,
) -> ToolResult<()> {
    let mut there = Vec::new();
    for filter in filters(pattern, &Entries::new()) {
        there.extend(admin.describe_acls(&filter).await.map_err(EarlyExit::of_future)?);
    }
    let mut missing = Vec::new();
    for entry in entries {
        let acl = Acl {
            resource_type: pattern.kind,
            resource_name: pattern.name.clone(),
            pattern_type,
            principal: entry.principal.clone(),
            host: entry.host.clone(),
            operation: entry.operation,
            permission: entry.permission,
        };
        if there.contains(&acl) {
            print_line(&format!("Acl (pattern={pattern}, entry={entry}) already exists."));
        } else {
            missing.push((entry, acl));
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let lines = lines(missing.iter().map(|(entry, _)| entry));
    print_line(&format!("Adding ACLs for resource `{pattern}`: \n {lines}\n"));
    let acls: Vec<Acl> = missing.into_iter().map(|(_, acl)| acl).collect();
    let created = admin.create_acls(&acls).await.map_err(EarlyExit::of_future)?;
    all_done(created)
}

/// Fails with the first error among `results`, if any.
fn all_done<T>(results: Vec<Result<T, Refusal>>) -> ToolResult<()> {
    let failed = results.into_iter().find_map(Result::err);
    failed.map_or(Ok(()), |refusal| Err(EarlyExit::from(refusal).in_future()))
}

fn lines<'a>(entries: impl Iterator<Item = &'a Entry>) -> String {
    entries.map(|entry| format!("\t{entry}")).collect::<Vec<_>>().join("\n")
}

async fn remove(admin: &Admin, options: &Options) -> ToolResult<()> {
    for (pattern, entries) in wanted(options)? {
        let question = match entries.is_empty() {
            true => format!(
                "Are you sure you want to delete all ACLs for resource filter `{pattern}`? (y/n)"
            ),
            false => format!(
                "Are you sure you want to remove ACLs: \n {}\n from resource filter `{pattern}`? (y/n)",
                lines(entries.iter())
            ),
        };
        if options.has("force") || confirmed(&question)? {
            let deleted = admin.delete_acls(&filters(&pattern, &entries)).await;
            all_done(deleted.map_err(EarlyExit::of_future)?)?;
        }
    }
    Ok(())
}

/// Prompts for confirmation on the terminal. Anything but `y` means no.
fn confirmed(question: &str) -> ToolResult<bool> {
    print_line(question);
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer)?;
    Ok(answer.trim_end_matches(['\r', '\n']).eq_ignore_ascii_case("y"))
}

async fn list(admin: &Admin, options: &Options) -> ToolResult<()> {
    let patterns = patterns(options)?;
    let principals = principals(options, "principal")?;
    let mut wanted: Vec<AclFilter> =
        patterns.iter().flat_map(|pattern| filters(pattern, &Entries::new())).collect();
    if wanted.is_empty() {
        wanted.push(AclFilter::default());
    }
    let mut found = Wanted::new();
    for filter in wanted {
        for acl in admin.describe_acls(&filter).await.map_err(EarlyExit::of_future)? {
            let (pattern, entry) = wanted::parts(acl);
            found.entry(pattern).or_default().insert(entry);
        }
    }
    if principals.is_empty() {
        print_found(&found, |_| true);
    }
    for principal in &principals {
        print_line(&format!("ACLs for principal `{principal}`"));
        print_found(&found, |entry| entry.principal == *principal);
    }
    Ok(())
}

fn print_found(found: &Wanted, shown: impl Fn(&Entry) -> bool) {
    for (pattern, entries) in found {
        let lines = lines(entries.iter().filter(|entry| shown(entry)));
        if !lines.is_empty() {
            print_line(&format!("Current ACLs for resource `{pattern}`:\n{lines}\n"));
        }
    }
}
