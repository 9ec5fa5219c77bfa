//! `ottla acl`: lists, grants, revokes and explains ACLs.

mod explain;

use clap::{Args, Subcommand};
use ottla_admin::acls::AclRow;
use ottla_admin::{Exit, Failure};
use ottla_auth::{
    Acl, AclFilter, CLUSTER_NAME, Operation, PatternFilter, PatternType, Permission, Principal,
    ResourceType, WILDCARD,
};

use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::output::TableRow;
use crate::terminal::Terminal;

/// Commands of `ottla acl`.
#[derive(Debug, Subcommand)]
pub(crate) enum AclCommand {
    /// List all ACLs, or those that match a resource, including wildcard and prefixed ACLs
    List {
        #[command(flatten)]
        resource: ResourceArgs,
        /// Only list ACLs for exactly this principal, such as User:alice or User:*
        #[arg(long, value_name = "PRINCIPAL")]
        principal: Option<String>,
    },
    /// Add ACLs that allow or deny operations for a user
    Grant(AclArgs),
    /// Remove ACLs; takes the same arguments as the `ottla acl grant` command that added them
    Revoke(AclArgs),
    /// Show whether a user is authorized for an operation, which ACL or config decides that, and how to grant access
    ///
    /// Makes no changes and connects with your own credentials. Reading the ACLs requires describe on the cluster.
    /// Without describe-configs on the cluster, the command cannot read super.users or allow.everyone.if.no.acl.found;
    /// it then ignores those configs and prints a note if the result is a denial.
    Explain(explain::ExplainArgs),
}

/// Selects the resource of an ACL.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub(crate) struct ResourceArgs {
    /// Topic name, or * for the wildcard resource
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    /// Group ID, or * for the wildcard resource
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// Transactional ID, or * for the wildcard resource
    #[arg(long, value_name = "ID")]
    transactional_id: Option<String>,
    /// The cluster resource
    #[arg(long)]
    cluster: bool,
}

impl ResourceArgs {
    fn resource(&self) -> Option<(ResourceType, &str)> {
        let candidates = [
            (ResourceType::Topic, &self.topic),
            (ResourceType::Group, &self.group),
            (ResourceType::TransactionalId, &self.transactional_id),
        ];
        let found = candidates.into_iter().find_map(|(kind, name)| Some((kind, name.as_deref()?)));
        found.or_else(|| self.cluster.then_some((ResourceType::Cluster, CLUSTER_NAME)))
    }

    /// Returns the selected resource. If there is none, fails with a usage error that suggests `ottla acl {example}`.
    fn require_resource(&self, example: &str) -> Result<(ResourceType, &str), Failure> {
        self.resource().ok_or_else(|| {
            let message =
                "missing resource: specify --topic, --group, --transactional-id or --cluster";
            Failure::usage(message).with_hint(format!("For example: ottla acl {example}"))
        })
    }
}

/// Arguments of `ottla acl grant` and `revoke`; they describe one ACL per operation.
#[derive(Debug, Args)]
pub(crate) struct AclArgs {
    /// User, as alice or User:alice, or * for all users
    #[arg(value_name = "USER")]
    user: String,
    /// Operations: read, write, create, delete, alter, describe, all, ...
    #[arg(value_name = "OPERATION", required = true, value_parser = parse_operation)]
    operations: Vec<Operation>,
    #[command(flatten)]
    resource: ResourceArgs,
    /// Treat the resource name as a prefix
    #[arg(long, conflicts_with = "cluster")]
    prefixed: bool,
    /// Client IP address or subnet that the ACLs apply to
    #[arg(long, value_name = "ADDRESS", default_value = WILDCARD, hide_default_value = true)]
    host: String,
    /// Use the permission type DENY instead of ALLOW; a DENY ACL takes precedence over any ALLOW ACL
    #[arg(long)]
    deny: bool,
}

fn parse_operation(text: &str) -> Result<Operation, String> {
    let names = || Operation::ALL.iter().map(|op| op.title()).collect::<Vec<_>>().join(", ");
    let text = text.replace('-', "_");
    text.parse().map_err(|error| format!("{error}; valid operations: {}", names()))
}

/// Parses a principal; `alice` is short for `User:alice`.
fn parse_principal(user: &str) -> Principal {
    user.parse().unwrap_or_else(|_| Principal::user(user))
}

impl AclArgs {
    fn acls(&self) -> Result<Vec<Acl>, Failure> {
        let example = "grant alice read describe --topic orders";
        let (resource_type, name) = self.resource.require_resource(example)?;
        let principal = parse_principal(&self.user);
        let acl = |operation: &Operation| Acl {
            resource_type,
            resource_name: name.to_owned(),
            pattern_type: if self.prefixed { PatternType::Prefixed } else { PatternType::Literal },
            principal: principal.clone(),
            host: self.host.clone(),
            operation: *operation,
            permission: if self.deny { Permission::Deny } else { Permission::Allow },
        };
        Ok(self.operations.iter().map(acl).collect())
    }
}

impl TableRow for AclRow {
    const HEADER: &'static [&'static str] =
        &["principal", "permission", "operation", "resource", "name", "pattern", "host"];

    fn cells(&self) -> Vec<String> {
        let [permission, operation, kind, pattern] =
            [self.permission, self.operation, self.resource_type, self.pattern_type]
                .map(str::to_lowercase);
        let principal = &self.principal;
        let name = &self.resource;
        let host = &self.host;
        vec![principal.clone(), permission, operation, kind, name.clone(), pattern, host.clone()]
    }
}

pub(crate) async fn run(
    command: AclCommand,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    match command {
        AclCommand::List { resource, principal } => {
            list(&resource, principal, connection, terminal).await?
        }
        AclCommand::Grant(args) => grant(&args, connection, terminal).await?,
        AclCommand::Revoke(args) => revoke(&args, connection, terminal).await?,
        AclCommand::Explain(args) => explain::run(&args, connection, terminal).await?,
    }
    Ok(Exit::Ok)
}

async fn list(
    resource: &ResourceArgs,
    principal: Option<String>,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<(), Failure> {
    let resource = resource.resource();
    let filter = AclFilter {
        resource_type: resource.map(|(kind, _)| kind),
        resource_name: resource.map(|(_, name)| name.to_owned()),
        pattern: PatternFilter::Match,
        principal,
        ..AclFilter::default()
    };

    let mut acls = create_admin(connection)?.describe_acls(&filter).await?;
    acls.sort();
    terminal.print_rows(acls.iter().map(AclRow::from).collect::<Vec<_>>(), "No ACLs.")?;
    Ok(())
}

async fn grant(
    args: &AclArgs,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<(), Failure> {
    let acls = args.acls()?;
    let created = create_admin(connection)?.create_acls(&acls).await?;

    for (acl, result) in acls.iter().zip(created) {
        result?;
        terminal.info(format!("ACL added: {}", describe(acl)));
    }
    Ok(())
}

async fn revoke(
    args: &AclArgs,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<(), Failure> {
    let acls = args.acls()?;
    let filters: Vec<AclFilter> = acls.iter().map(exact_filter).collect();
    let deleted = create_admin(connection)?.delete_acls(&filters).await?;
    let deleted = deleted.into_iter().collect::<Result<Vec<_>, _>>()?;

    for acl in deleted.iter().flatten() {
        terminal.info(format!("ACL removed: {}", describe(acl)));
    }

    if let Some((acl, _)) = acls.iter().zip(&deleted).find(|(_, removed)| removed.is_empty()) {
        let operation = acl.operation.name().to_lowercase();
        let message =
            format!("no matching ACL for principal {} and operation {operation}", acl.principal);
        let hint = "Run `ottla acl list` to see the existing ACLs.";
        return Err(Failure::new(Exit::NotFound, message).with_hint(hint));
    }
    Ok(())
}

/// An ACL as a phrase, such as `allow User:ada Read on topic orders`.
fn describe(acl: &Acl) -> String {
    let permission = acl.permission.name().to_lowercase();
    let kind = acl.resource_type.name().to_lowercase().replace('_', " ");
    let resource = match (acl.resource_type, acl.pattern_type) {
        (ResourceType::Cluster, _) => "the cluster".to_owned(),
        (_, PatternType::Prefixed) => format!("{kind} prefix {}", acl.resource_name),
        _ => format!("{kind} {}", acl.resource_name),
    };
    let host = if acl.host == WILDCARD { String::new() } else { format!(" from {}", acl.host) };

    format!("{permission} {} {} on {resource}{host}", acl.principal, acl.operation.title())
}

/// A filter that matches only this ACL.
fn exact_filter(acl: &Acl) -> AclFilter {
    AclFilter {
        resource_type: Some(acl.resource_type),
        resource_name: Some(acl.resource_name.clone()),
        pattern: PatternFilter::Type(acl.pattern_type),
        principal: Some(acl.principal.to_string()),
        host: Some(acl.host.clone()),
        operation: Some(acl.operation),
        permission: Some(acl.permission),
    }
}
