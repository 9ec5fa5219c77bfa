//! `kafka-acls`.
//!
//! Kafka's tool prints resources and ACLs in unspecified order; this one sorts them.

mod selection;

use std::io::BufRead as _;

use ottla_auth::{Acl, AclFilter, PatternFilter, PatternType};
use ottla_client::{Admin, BrokerError};

use crate::connect::{Properties, admin_for_brokers_or_controllers};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::handle_help_or_version;
use crate::joptsimple::{ArgumentKind, OptionSpec, Options, flag, option_with_argument};
use crate::output::print_line;
use selection::{
    AclEntries, AclEntry, AclsByResource, ResourcePattern, patterns, principals, requested_acls,
};

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument("bootstrap-server", "server to connect to", "The brokers to connect to."),
    option_with_argument(
        "bootstrap-controller",
        "controller to connect to",
        "The controllers to connect to.",
    ),
    OptionSpec {
        name: "command-config",
        argument: ArgumentKind::Optional("command-config"),
        about: "A properties file with admin client configs.",
    },
    flag("add", "Add ACLs."),
    flag("remove", "Remove ACLs."),
    flag("list", "List the ACLs of the given resources, or of all resources."),
    option_with_argument("topic", "topic", "A topic; * means all topics."),
    flag("cluster", "The cluster resource."),
    option_with_argument("group", "group", "A consumer group; * means all groups."),
    option_with_argument(
        "transactional-id",
        "transactional-id",
        "A transactional id; * means all transactional ids.",
    ),
    option_with_argument(
        "delegation-token",
        "delegation-token",
        "A delegation token; * means all tokens.",
    ),
    option_with_argument(
        "user-principal",
        "user-principal",
        "A user on whose behalf others may create or describe delegation tokens.",
    ),
    option_with_argument(
        "resource-pattern-type",
        "ANY|MATCH|LITERAL|PREFIXED",
        "How resource names are matched. An ACL is LITERAL (the default) or PREFIXED. With --list and --remove, \
         ANY selects ACLs of either type with exactly this name, and MATCH selects every ACL that applies to the \
         resource: use it with care when removing.",
    ),
    option_with_argument(
        "operation",
        "String",
        "The operation to allow or deny: All (the default), Read, Write, Create, Delete, Alter, Describe, \
         ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite, CreateTokens, DescribeTokens.",
    ),
    option_with_argument(
        "allow-principal",
        "allow-principal",
        "The principal to allow, such as User:alice; User:* means all users.",
    ),
    option_with_argument(
        "deny-principal",
        "deny-principal",
        "The principal to deny. Deny takes precedence over allow.",
    ),
    option_with_argument(
        "allow-host",
        "allow-host",
        "The host from which access is allowed; all hosts by default.",
    ),
    option_with_argument(
        "deny-host",
        "deny-host",
        "The host from which access is denied; all hosts by default.",
    ),
    OptionSpec {
        name: "principal",
        argument: ArgumentKind::Optional("principal"),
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

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments).map_err(EarlyExit::Usage)?;
    handle_help_or_version(&options, "This tool helps to manage acls on kafka.")?;
    check_options(&options).map_err(EarlyExit::Usage)?;
    execute(&options).await.map_err(|exit| {
        exit.catch(|message, _| {
            EarlyExit::fail_with_stdout(format!("Error while executing ACL command: {message}"))
        })
    })
}

fn check_options(options: &Options) -> Result<(), String> {
    let fail_if =
        |condition: bool, text: &str| if condition { Err(text.to_owned()) } else { Ok(()) };
    let has = |name| options.has(name);

    fail_if(
        has("bootstrap-server") && has("bootstrap-controller"),
        "Only one of --bootstrap-server or --bootstrap-controller must be specified",
    )?;
    fail_if(
        !has("bootstrap-server") && !has("bootstrap-controller"),
        "One of --bootstrap-server or --bootstrap-controller must be specified",
    )?;
    fail_if(
        options.count(&ACTIONS) != 1,
        "Command must include exactly one action: --list, --add, --remove. ",
    )?;

    let add_remove_options =
        ["producer", "consumer", "allow-host", "allow-principal", "deny-host", "deny-principal"];
    options.check_mutually_exclusive("list", &add_remove_options)?;
    for role in ["producer", "consumer"] {
        options.check_mutually_exclusive(role, &["operation", "deny-principal", "deny-host"])?;
    }

    fail_if(
        has("principal") && !has("list"),
        "The --principal option is only available if --list is set",
    )?;
    fail_if(has("producer") && !has("topic"), "With --producer you must specify a --topic")?;
    fail_if(
        has("idempotent") && !has("producer"),
        "The --idempotent option is only available if --producer is set",
    )?;

    let has_unused_producer_resources =
        !has("producer") && (has("cluster") || has("transactional-id"));
    fail_if(
        has("consumer") && (!has("topic") || !has("group") || has_unused_producer_resources),
        "With --consumer you must specify a --topic and a --group and no --cluster or \
         --transactional-id option should be specified.",
    )
}

async fn execute(options: &Options) -> ToolResult<()> {
    let properties = Properties::load_optional(options.value("command-config")?)?;
    let controllers = options.has("bootstrap-controller");
    let brokers = options.value("bootstrap-server")?;
    let bootstrap = brokers.or(options.value("bootstrap-controller")?).unwrap_or_default();
    let admin =
        admin_for_brokers_or_controllers(bootstrap, controllers, &properties, "adminclient-1")?;
    match options.first_present(&ACTIONS) {
        Some("add") => add(&admin, options).await,
        Some("remove") => remove(&admin, options).await,
        _ => list(&admin, options).await,
    }
}

/// Builds one filter per entry for this pattern, or a single filter for all its ACLs if `entries` is empty.
fn filters(pattern: &ResourcePattern, entries: &AclEntries) -> Vec<AclFilter> {
    let pattern_filter = AclFilter {
        resource_type: Some(pattern.kind),
        resource_name: Some(pattern.name.clone()),
        pattern: pattern.filter,
        ..AclFilter::default()
    };
    if entries.is_empty() {
        return vec![pattern_filter];
    }
    let entry_filter = |entry: &AclEntry| AclFilter {
        principal: Some(entry.principal.to_string()),
        host: Some(entry.host.clone()),
        operation: Some(entry.operation),
        permission: Some(entry.permission),
        ..pattern_filter.clone()
    };
    entries.iter().map(entry_filter).collect()
}

async fn add(admin: &Admin, options: &Options) -> ToolResult<()> {
    let PatternFilter::Type(pattern_type) = selection::pattern_filter(options)? else {
        let filter = selection::pattern_filter(options)?;
        return Err(EarlyExit::Usage(format!(
            "A '--resource-pattern-type' value of '{}' is not valid when adding acls.",
            selection::filter_name(filter)
        )));
    };
    let acls = requested_acls(options)?;
    if acls.values().any(AclEntries::is_empty) {
        let text =
            "You must specify one of: --allow-principal, --deny-principal when trying to add ACLs.";
        return Err(EarlyExit::Usage(text.to_owned()));
    }
    for (pattern, entries) in acls {
        add_acls_for_pattern(admin, &pattern, pattern_type, entries).await?;
    }
    Ok(())
}

async fn add_acls_for_pattern(
    admin: &Admin,
    pattern: &ResourcePattern,
    pattern_type: PatternType,
    entries: AclEntries,
) -> ToolResult<()> {
    let mut existing = Vec::new();
    for filter in filters(pattern, &AclEntries::new()) {
        existing
            .extend(admin.describe_acls(&filter).await.map_err(EarlyExit::execution_exception)?);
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
        if existing.contains(&acl) {
            print_line(&format!("Acl (pattern={pattern}, entry={entry}) already exists."));
        } else {
            missing.push((entry, acl));
        }
    }

    if missing.is_empty() {
        return Ok(());
    }

    let lines = format_entries(missing.iter().map(|(entry, _)| entry));
    print_line(&format!("Adding ACLs for resource `{pattern}`: \n {lines}\n"));
    let acls: Vec<Acl> = missing.into_iter().map(|(_, acl)| acl).collect();
    let created = admin.create_acls(&acls).await.map_err(EarlyExit::execution_exception)?;
    check_results(created)
}

/// Fails with the first error among `results`, if any.
fn check_results<T>(results: Vec<Result<T, BrokerError>>) -> ToolResult<()> {
    let failed = results.into_iter().find_map(Result::err);
    failed.map_or(Ok(()), |rejection| Err(EarlyExit::from(rejection).wrap_in_execution_exception()))
}

fn format_entries<'a>(entries: impl Iterator<Item = &'a AclEntry>) -> String {
    entries.map(|entry| format!("\t{entry}")).collect::<Vec<_>>().join("\n")
}

async fn remove(admin: &Admin, options: &Options) -> ToolResult<()> {
    for (pattern, entries) in requested_acls(options)? {
        let question = match entries.is_empty() {
            true => format!(
                "Are you sure you want to delete all ACLs for resource filter `{pattern}`? (y/n)"
            ),
            false => format!(
                "Are you sure you want to remove ACLs: \n {}\n from resource filter `{pattern}`? (y/n)",
                format_entries(entries.iter())
            ),
        };
        if options.has("force") || confirm(&question)? {
            let deleted = admin.delete_acls(&filters(&pattern, &entries)).await;
            check_results(deleted.map_err(EarlyExit::execution_exception)?)?;
        }
    }
    Ok(())
}

/// Prompts for confirmation on the terminal. Anything but `y` means no.
fn confirm(question: &str) -> ToolResult<bool> {
    print_line(question);
    let mut reply = String::new();
    std::io::stdin().lock().read_line(&mut reply)?;
    Ok(reply.trim_end_matches(['\r', '\n']).eq_ignore_ascii_case("y"))
}

async fn list(admin: &Admin, options: &Options) -> ToolResult<()> {
    let patterns = patterns(options)?;
    let principals = principals(options, "principal")?;

    let mut acl_filters: Vec<AclFilter> =
        patterns.iter().flat_map(|pattern| filters(pattern, &AclEntries::new())).collect();
    if acl_filters.is_empty() {
        acl_filters.push(AclFilter::default());
    }

    let mut acls = AclsByResource::new();
    for filter in acl_filters {
        for acl in admin.describe_acls(&filter).await.map_err(EarlyExit::execution_exception)? {
            let (pattern, entry) = selection::split_acl(acl);
            acls.entry(pattern).or_default().insert(entry);
        }
    }

    if principals.is_empty() {
        print_acls(&acls, |_| true);
    }
    for principal in &principals {
        print_line(&format!("ACLs for principal `{principal}`"));
        print_acls(&acls, |entry| entry.principal == *principal);
    }

    Ok(())
}

fn print_acls(acls: &AclsByResource, include: impl Fn(&AclEntry) -> bool) {
    for (pattern, entries) in acls {
        let lines = format_entries(entries.iter().filter(|entry| include(entry)));
        if !lines.is_empty() {
            print_line(&format!("Current ACLs for resource `{pattern}`:\n{lines}\n"));
        }
    }
}
