//! `ottla acl explain`: whether a user is authorized for an operation, by which rule, and how to allow it.
//!
//! Runs the brokers' authorizer (`ottla_auth::Authorizer`) locally on their ACLs and on the broker configs that the
//! caller is allowed to read.

use std::net::IpAddr;

use clap::Args;
use ottla_auth::{
    Acl, AclFilter, Action, Authorizer, CLUSTER_NAME, Client, Decision, Operation, PatternFilter,
    PatternType, Permission, Principal, ResourceType, WILDCARD, host_name,
};
use ottla_client::{Admin, ClientError, ConfigResource, ResourceType as ConfigType};
use ottla_types::{ErrorCode, Uuid};
use serde::Serialize;

use super::{AclRow, ResourceArgs, parse_operation, parse_principal};
use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::exit::Failure;
use crate::output::{Render, TableRow, Text, shell_quote};
use crate::table::Table;
use crate::terminal::Terminal;

/// Arguments of `ottla acl explain`.
#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// User, as alice or User:alice
    #[arg(value_name = "USER")]
    user: String,
    /// Operation to check: read, write, create, delete, alter, describe, ...
    #[arg(value_name = "OPERATION", value_parser = parse_operation)]
    operation: Operation,
    #[command(flatten)]
    resource: ResourceArgs,
    /// Client IP address; if omitted, host-specific ACLs are ignored
    #[arg(long, value_name = "ADDRESS")]
    host: Option<IpAddr>,
}

const SUPER_USERS: &str = "super.users";
const ALLOW_IF_NO_ACL: &str = "allow.everyone.if.no.acl.found";

/// The operation to authorize: who performs it, on which resource, and from which host.
struct AccessQuery {
    principal: Principal,
    operation: Operation,
    resource_type: ResourceType,
    name: String,
    /// The client's IP address, or `*` if `--host` was omitted.
    host: String,
}

/// The ACLs and authorizer configs fetched from the brokers.
#[derive(Default)]
struct AuthorizerState {
    acls: Vec<Acl>,
    /// `None` if the caller is not allowed to read this config.
    super_users: Option<Vec<Principal>>,
    /// `None` if the caller is not allowed to read this config.
    allows_without_acl: Option<bool>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Explanation {
    principal: String,
    operation: String,
    resource_type: &'static str,
    resource: String,
    host: String,
    allowed: bool,
    /// The kind of rule that determined the result.
    reason: &'static str,
    /// The deciding ACLs: one that allows the access, or all that deny it.
    acls: Vec<AclRow>,
    /// Commands that would allow the access.
    commands: Vec<String>,
    /// Notes about configs and ACLs that the decision ignored.
    notes: Vec<String>,
}

pub(super) async fn run(
    args: &ExplainArgs,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<(), Failure> {
    let (resource_type, name) =
        args.resource.require_resource("explain alice read --topic orders")?;
    let query = AccessQuery {
        principal: parse_principal(&args.user),
        operation: args.operation,
        resource_type,
        name: name.to_owned(),
        host: args.host.map_or_else(|| WILDCARD.to_owned(), host_name),
    };
    let admin = create_admin(connection)?;
    let explanation = match fetch_relevant_acls(&admin, &query).await {
        Ok(acls) => {
            let (super_users, allows_without_acl) = fetch_authorizer_configs(&admin).await?;
            query.explain(AuthorizerState { acls, super_users, allows_without_acl })
        }
        Err(error) if error.code() == Some(ErrorCode::SecurityDisabled) => {
            query.new_explanation(true, "no authorizer")
        }
        Err(error) => return Err(error.into()),
    };
    terminal.print(&explanation)
}

/// Fetches the ACLs that may affect the decision.
async fn fetch_relevant_acls(admin: &Admin, query: &AccessQuery) -> Result<Vec<Acl>, ClientError> {
    let mut found = Vec::new();
    for (resource_type, name) in query.resources() {
        let filter = AclFilter {
            resource_type: Some(resource_type),
            resource_name: name.map(str::to_owned),
            pattern: if name.is_some() { PatternFilter::Match } else { PatternFilter::Any },
            ..AclFilter::default()
        };
        found.extend(admin.describe_acls(&filter).await?);
    }
    Ok(found)
}

/// Fetches a broker's `super.users` and `allow.everyone.if.no.acl.found`; each is `None` if it cannot be read.
async fn fetch_authorizer_configs(
    admin: &Admin,
) -> Result<(Option<Vec<Principal>>, Option<bool>), Failure> {
    let metadata = admin.client().metadata(Some(&[]), false).await?;
    let Some(broker) = metadata.brokers.first() else { return Ok((None, None)) };
    let broker = ConfigResource::new(ConfigType::Broker, broker.id.to_string());
    let keys = [SUPER_USERS, ALLOW_IF_NO_ACL];
    let configs = match admin.describe_configs(&broker, Some(&keys), false).await {
        Ok(configs) => configs,
        Err(error) if error.code().is_some() => return Ok((None, None)),
        Err(error) => return Err(error.into()),
    };
    // An unset key is absent; a hidden key is present without a value.
    let value = |key: &str| match configs.iter().find(|config| config.name == key) {
        None => Some(String::new()),
        Some(config) => config.value.clone(),
    };
    let users = value(SUPER_USERS).and_then(|text| Principal::parse_list(&text).ok());
    let allows = value(ALLOW_IF_NO_ACL).map(|text| text.trim().eq_ignore_ascii_case("true"));
    Ok((users, allows))
}

impl AccessQuery {
    fn client(&self) -> Client<'_> {
        Client { principal: &self.principal, host: &self.host }
    }

    fn action(&self) -> Action<'_> {
        let Self { operation, resource_type, name, .. } = self;
        Action { operation: *operation, resource_type: *resource_type, name }
    }

    /// The resources whose ACLs apply; a name of `None` means all resources of that type.
    fn resources(&self) -> Vec<(ResourceType, Option<&str>)> {
        let resource = (self.resource_type, Some(self.name.as_str()));
        match (self.operation, self.resource_type) {
            (Operation::Create, ResourceType::Topic) => {
                vec![resource, (ResourceType::Cluster, Some(CLUSTER_NAME))]
            }
            (Operation::IdempotentWrite, _) => vec![resource, (ResourceType::Topic, None)],
            _ => vec![resource],
        }
    }

    /// Authorizes the query as a broker does, including two implied permissions: Create on the cluster allows creating
    /// any topic, and Write on at least one topic allows IdempotentWrite.
    fn decide<'a>(&self, authorizer: &'a Authorizer) -> Decision<'a> {
        let direct = authorizer.authorize(self.client(), self.action());
        if direct.is_allowed() {
            return direct;
        }
        let implied = match (self.operation, self.resource_type) {
            (operation @ Operation::Create, ResourceType::Topic) => {
                let resource_type = ResourceType::Cluster;
                let action = Action { operation, resource_type, name: CLUSTER_NAME };
                authorizer.authorize(self.client(), action)
            }
            (Operation::IdempotentWrite, _) => {
                let write = Operation::Write;
                let topic = ResourceType::Topic;
                authorizer.authorize_by_resource_type(self.client(), write, topic)
            }
            _ => direct,
        };
        if implied.is_allowed() { implied } else { direct }
    }

    fn explain(&self, state: AuthorizerState) -> Explanation {
        let AuthorizerState { acls, super_users, allows_without_acl } = state;
        let hidden =
            [(super_users.is_none(), SUPER_USERS), (allows_without_acl.is_none(), ALLOW_IF_NO_ACL)];
        let has_host_acls = self.ignores_host_acls(&acls);

        let users = super_users.unwrap_or_default();
        let mut authorizer = Authorizer::new(users, allows_without_acl.unwrap_or_default());
        let numbered = (1..).zip(acls).map(|(id, acl)| (Uuid::from_parts(0, id), acl));
        authorizer.apply_changes([], numbered);

        let decision = self.decide(&authorizer);
        let reason = match decision {
            Decision::SuperUser => "super user",
            Decision::Allowed(_) => "allowed by ACL",
            Decision::Denied(_) => "denied by ACL",
            Decision::AllowedByDefault => "no ACL is for it",
            Decision::DeniedByDefault => "no ACL allows it",
        };

        let mut explanation = self.new_explanation(decision.is_allowed(), reason);
        if let Decision::Allowed(acl) = decision {
            explanation.acls.push(AclRow::new(acl));
        }

        if !decision.is_allowed() {
            let obstacles = authorizer.denial_reasons(self.client(), self.action());
            explanation.acls.extend(obstacles.denials.iter().map(|acl| AclRow::new(acl)));
            let revoked =
                obstacles.denials.into_iter().map(|acl| format_acl_command("revoke", acl));
            let granted = obstacles.missing.iter().map(|acl| format_acl_command("grant", acl));
            explanation.commands = revoked.chain(granted).collect();
            explanation.notes.extend(hidden_configs_note(&hidden));
        }

        if has_host_acls {
            let note = "Host-specific ACLs were ignored; use --host ADDRESS to include them.";
            explanation.notes.push(note.to_owned());
        }

        explanation
    }

    fn new_explanation(&self, allowed: bool, reason: &'static str) -> Explanation {
        Explanation {
            principal: self.principal.to_string(),
            operation: operation_name(self.operation),
            resource_type: self.resource_type.name(),
            resource: self.name.clone(),
            host: self.host.clone(),
            allowed,
            reason,
            acls: Vec::new(),
            commands: Vec::new(),
            notes: Vec::new(),
        }
    }

    /// Whether this user has host-specific ACLs that are ignored because no host was specified.
    fn ignores_host_acls(&self, acls: &[Acl]) -> bool {
        let applies_to_user =
            |acl: &&Acl| acl.principal == self.principal || acl.principal.is_everyone();
        self.host == WILDCARD && acls.iter().filter(applies_to_user).any(|acl| acl.host != WILDCARD)
    }
}

/// Builds a note that lists the configs that the caller may not read, or `None` if there are none. Each item of `keys`
/// is `(is_hidden, config name)`.
fn hidden_configs_note(keys: &[(bool, &str)]) -> Option<String> {
    let hidden: Vec<_> = keys.iter().filter(|(hidden, _)| *hidden).map(|(_, key)| *key).collect();
    (!hidden.is_empty()).then(|| {
        format!(
            "Access may still be allowed by {}, which you cannot read from the brokers; check their \
             server.properties. On Ottla, reading these configs requires describe-configs on the cluster.",
            hidden.join(" or ")
        )
    })
}

/// The command-line name of an operation, such as `describe-configs`.
fn operation_name(operation: Operation) -> String {
    operation.name().to_lowercase().replace('_', "-")
}

/// The command line that grants or revokes an ACL.
fn format_acl_command(verb: &str, acl: &Acl) -> String {
    let kind = acl.principal.kind();
    let name = acl.principal.name();
    let is_plain = kind == Principal::USER_TYPE && !name.contains(':') && !name.starts_with('-');
    let user = shell_quote(if is_plain { name } else { acl.principal.as_str() });
    let resource = match acl.resource_type {
        ResourceType::Cluster => "--cluster".to_owned(),
        other => {
            let option = other.name().to_lowercase().replace('_', "-");
            // A name that starts with `-` would be parsed as an option.
            let separator = if acl.resource_name.starts_with('-') { '=' } else { ' ' };
            format!("--{option}{separator}{}", shell_quote(&acl.resource_name))
        }
    };

    let mut line = format!("ottla acl {verb} {user} {} {resource}", operation_name(acl.operation));
    if acl.pattern_type == PatternType::Prefixed {
        line.push_str(" --prefixed");
    }
    if acl.host != WILDCARD {
        line.push_str(&format!(" --host {}", shell_quote(&acl.host)));
    }
    if acl.permission == Permission::Deny {
        line.push_str(" --deny");
    }
    line
}

impl Render for Explanation {
    fn text(&self, text: &mut Text) {
        let Self { principal, operation, resource, .. } = self;
        let verdict = if self.allowed { "Allowed" } else { "Denied" };
        let resource = match self.resource_type {
            "CLUSTER" => "the cluster".to_owned(),
            kind => format!("{} {resource}", kind.to_lowercase().replace('_', " ")),
        };
        let from =
            if self.host == WILDCARD { String::new() } else { format!(" from {}", self.host) };
        text.line(format!("{verdict}: {principal}, {operation} on {resource}{from}."));

        text.line(match self.reason {
            "super user" => "The user is listed in the brokers' super.users.".to_owned(),
            "no authorizer" => {
                "The brokers have no authorizer (authorizer.class.name), so all operations are allowed.".to_owned()
            }
            "no ACL is for it" => {
                format!("No ACL matches {resource}, and {ALLOW_IF_NO_ACL} is true.")
            }
            "no ACL allows it" => "No ACL allows it.".to_owned(),
            _ if self.allowed => "This ACL allows it:".to_owned(),
            _ if self.acls.len() == 1 => "This ACL denies it, overriding any ACL that allows it:".to_owned(),
            _ => "These ACLs deny it, overriding any ACL that allows it:".to_owned(),
        });

        if !self.acls.is_empty() {
            let mut table = Table::new(AclRow::HEADER);
            self.acls.iter().for_each(|rule| table.row(rule.cells()));
            text.blank_line();
            text.table(&table);
        }

        if !self.commands.is_empty() {
            text.blank_line();
            text.line("To allow it:");
            self.commands.iter().for_each(|command| text.line(format!("  {command}")));
        }

        if !self.notes.is_empty() {
            text.blank_line();
            self.notes.iter().for_each(|note| text.line(note));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Cli, Command, OutputFormat};
    use crate::commands::acl::AclCommand;
    use crate::output::render;

    /// Parses a `grant` or `revoke` command line into its ACL.
    fn parse_acl(line: &str) -> Acl {
        // Minimal shell word splitting, enough for these tests.
        let words = line.split(' ').map(|word| word.replace('\'', ""));
        match Cli::from_arguments(words).unwrap().command {
            Some(Command::Acl(AclCommand::Grant(args) | AclCommand::Revoke(args))) => {
                args.acls().unwrap().remove(0)
            }
            other => panic!("{line}: {other:?}"),
        }
    }

    fn explain(query: [&str; 4], acls: &[&str], configs_visible: bool) -> Explanation {
        let [user, operation, kind, name] = query;
        let query = AccessQuery {
            principal: parse_principal(user),
            operation: operation.parse().unwrap(),
            resource_type: kind.parse().unwrap(),
            name: name.to_owned(),
            host: WILDCARD.to_owned(),
        };
        let acls = acls.iter().map(|line| parse_acl(&format!("ottla acl grant {line}"))).collect();
        query.explain(AuthorizerState {
            acls,
            super_users: configs_visible.then(|| vec![Principal::user("root")]),
            allows_without_acl: configs_visible.then_some(false),
        })
    }

    #[test]
    fn denial_suggests_commands() {
        let acls = ["'*' all --topic ord --prefixed --deny", "ada write --topic orders --host ::1"];
        let denied = explain(["ada", "read", "topic", "orders"], &acls, false);
        assert_eq!(
            render(&denied, OutputFormat::Text, false).unwrap(),
            "\
Denied: User:ada, read on topic orders.
This ACL denies it, overriding any ACL that allows it:

PRINCIPAL  PERMISSION  OPERATION  RESOURCE  NAME  PATTERN   HOST
User:*     deny        all        topic     ord   prefixed  *

To allow it:
  ottla acl revoke '*' all --topic ord --prefixed --deny
  ottla acl grant ada read --topic orders

Access may still be allowed by super.users or allow.everyone.if.no.acl.found, which you cannot read from the brokers; check their server.properties. On Ottla, reading these configs requires describe-configs on the cluster.
Host-specific ACLs were ignored; use --host ADDRESS to include them.
"
        );
    }

    #[test]
    fn suggested_commands_allow_access() {
        for (query, acls) in [
            (["ada", "read", "topic", "orders"], &[][..]),
            (["ada", "describe", "group", "-g"], &["'*' describe --group '*' --deny"]),
            (
                ["ada", "create", "topic", "t"],
                &["ada create --cluster --deny", "ada all --topic t --deny"],
            ),
            (["CN=a:b", "alter_configs", "cluster", CLUSTER_NAME], &[]),
            (["x", "idempotent_write", "cluster", CLUSTER_NAME], &["x write --topic t --deny"]),
        ] {
            let denied = explain(query, acls, true);
            assert!(!denied.allowed && !denied.commands.is_empty(), "{query:?}");
            let mut updated: Vec<String> = acls.iter().map(|line| (*line).to_owned()).collect();
            for command in &denied.commands {
                match command.strip_prefix("ottla acl grant ") {
                    Some(rule) => updated.push(rule.to_owned()),
                    None => updated.retain(|rule| {
                        parse_acl(&format!("ottla acl grant {rule}")) != parse_acl(command)
                    }),
                }
            }
            let updated: Vec<&str> = updated.iter().map(String::as_str).collect();
            assert!(explain(query, &updated, true).allowed, "{query:?}: {updated:?}");
        }
    }

    #[test]
    fn allowed_access_reports_deciding_rule() {
        let read = ["ada", "describe", "topic", "orders"];
        let allowed = explain(read, &["ada read --topic '*'"], true);
        assert_eq!((allowed.allowed, allowed.reason), (true, "allowed by ACL"));
        assert_eq!(allowed.acls[0].resource, "*");
        assert_eq!(explain(["root", "all", "topic", "t"], &[], true).reason, "super user");
        let create = explain(["ada", "create", "topic", "t"], &["ada create --cluster"], true);
        assert_eq!((create.allowed, create.acls[0].resource_type), (true, "CLUSTER"));
        let write = ["ada", "idempotent_write", "cluster", CLUSTER_NAME];
        assert!(explain(write, &["ada write --topic t"], true).allowed);
    }
}
