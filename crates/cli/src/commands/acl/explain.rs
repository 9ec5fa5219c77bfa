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

use super::{ResourceArgs, Rule, operation, principal};
use crate::args::ConnectionArgs;
use crate::connect::admin;
use crate::exit::Failure;
use crate::output::{Render, TableRow, Text, quoted};
use crate::table::Table;
use crate::terminal::Terminal;

/// Arguments of `ottla acl explain`.
#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// User, as alice or User:alice
    #[arg(value_name = "USER")]
    user: String,
    /// Operation to check: read, write, create, delete, alter, describe, ...
    #[arg(value_name = "OPERATION", value_parser = operation)]
    operation: Operation,
    #[command(flatten)]
    resource: ResourceArgs,
    /// Client address; if omitted, only ACLs for all hosts are considered
    #[arg(long, value_name = "ADDRESS")]
    host: Option<IpAddr>,
}

const SUPER_USERS: &str = "super.users";
const ALLOWS_WITHOUT_ACL: &str = "allow.everyone.if.no.acl.found";

/// The access to check.
struct Question {
    principal: Principal,
    operation: Operation,
    resource_type: ResourceType,
    name: String,
    /// `*` means no specific host.
    host: String,
}

/// The ACLs and authorizer configs fetched from the brokers.
#[derive(Default)]
struct Facts {
    acls: Vec<Acl>,
    /// `None` if the caller is not allowed to read this config.
    super_users: Option<Vec<Principal>>,
    /// `None` if the caller is not allowed to read this config.
    allows_without_acl: Option<bool>,
}

/// The command's output.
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
    acls: Vec<Rule>,
    /// Commands that would allow the access.
    commands: Vec<String>,
    /// Caveats about what was not taken into account.
    notes: Vec<String>,
}

pub(super) async fn run(
    args: &ExplainArgs,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<(), Failure> {
    let (resource_type, name) = args.resource.required("explain alice read --topic orders")?;
    let question = Question {
        principal: principal(&args.user),
        operation: args.operation,
        resource_type,
        name: name.to_owned(),
        host: args.host.map_or_else(|| WILDCARD.to_owned(), host_name),
    };
    let admin = admin(connection)?;
    let explanation = match acls(&admin, &question).await {
        Ok(acls) => {
            let (super_users, allows_without_acl) = settings(&admin).await?;
            question.explain(Facts { acls, super_users, allows_without_acl })
        }
        Err(error) if error.code() == Some(ErrorCode::SecurityDisabled) => {
            question.answer(true, "no authorizer")
        }
        Err(error) => return Err(error.into()),
    };
    terminal.print(&explanation)
}

/// Fetches the ACLs that may affect the decision.
async fn acls(admin: &Admin, question: &Question) -> Result<Vec<Acl>, ClientError> {
    let mut found = Vec::new();
    for (resource_type, name) in question.resources() {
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
async fn settings(admin: &Admin) -> Result<(Option<Vec<Principal>>, Option<bool>), Failure> {
    let metadata = admin.client().metadata(Some(&[]), false).await?;
    let Some(broker) = metadata.brokers.first() else { return Ok((None, None)) };
    let broker = ConfigResource::new(ConfigType::Broker, broker.id.to_string());
    let keys = [SUPER_USERS, ALLOWS_WITHOUT_ACL];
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
    let allows = value(ALLOWS_WITHOUT_ACL).map(|text| text.trim().eq_ignore_ascii_case("true"));
    Ok((users, allows))
}

impl Question {
    fn client(&self) -> Client<'_> {
        Client { principal: &self.principal, host: &self.host }
    }

    fn action(&self) -> Action<'_> {
        let Self { operation, resource_type, name, .. } = self;
        Action { operation: *operation, resource_type: *resource_type, name }
    }

    /// The resources whose ACLs apply; a name of `None` means all resources of that type.
    fn resources(&self) -> Vec<(ResourceType, Option<&str>)> {
        let own = (self.resource_type, Some(self.name.as_str()));
        match (self.operation, self.resource_type) {
            (Operation::Create, ResourceType::Topic) => {
                vec![own, (ResourceType::Cluster, Some(CLUSTER_NAME))]
            }
            (Operation::IdempotentWrite, _) => vec![own, (ResourceType::Topic, None)],
            _ => vec![own],
        }
    }

    /// Decides as brokers do: Create on the cluster allows creating any topic, and Write on any topic implies
    /// IdempotentWrite.
    fn decide<'a>(&self, authorizer: &'a Authorizer) -> Decision<'a> {
        let own = authorizer.authorize(self.client(), self.action());
        if own.is_allowed() {
            return own;
        }
        let wider = match (self.operation, self.resource_type) {
            (operation @ Operation::Create, ResourceType::Topic) => {
                let resource_type = ResourceType::Cluster;
                let action = Action { operation, resource_type, name: CLUSTER_NAME };
                authorizer.authorize(self.client(), action)
            }
            (Operation::IdempotentWrite, _) => {
                let (write, topic) = (Operation::Write, ResourceType::Topic);
                authorizer.authorize_by_resource_type(self.client(), write, topic)
            }
            _ => own,
        };
        if wider.is_allowed() { wider } else { own }
    }

    fn explain(&self, facts: Facts) -> Explanation {
        let Facts { acls, super_users, allows_without_acl } = facts;
        let hidden = [
            (super_users.is_none(), SUPER_USERS),
            (allows_without_acl.is_none(), ALLOWS_WITHOUT_ACL),
        ];
        let has_hosts = self.leaves_out(&acls);
        let users = super_users.unwrap_or_default();
        let mut authorizer = Authorizer::new(users, allows_without_acl.unwrap_or_default());
        let numbered = (1..).zip(acls).map(|(id, acl)| (Uuid::from_parts(0, id), acl));
        authorizer.change([], numbered);
        let decision = self.decide(&authorizer);
        let reason = match decision {
            Decision::SuperUser => "super user",
            Decision::Allowed(_) => "allowed by ACL",
            Decision::Denied(_) => "denied by ACL",
            Decision::AllowedByDefault => "no ACL is for it",
            Decision::DeniedByDefault => "no ACL allows it",
        };
        let mut explanation = self.answer(decision.is_allowed(), reason);
        if let Decision::Allowed(acl) = decision {
            explanation.acls.push(Rule::new(acl));
        }
        if !decision.is_allowed() {
            let obstacles = authorizer.obstacles(self.client(), self.action());
            explanation.acls.extend(obstacles.denials.iter().map(|acl| Rule::new(acl)));
            let revoked = obstacles.denials.into_iter().map(|acl| command("revoke", acl));
            let granted = obstacles.missing.iter().map(|acl| command("grant", acl));
            explanation.commands = revoked.chain(granted).collect();
            explanation.notes.extend(unseen(&hidden));
        }
        if has_hosts {
            let note = "Host-specific ACLs were ignored; use --host ADDRESS to include them.";
            explanation.notes.push(note.to_owned());
        }
        explanation
    }

    fn answer(&self, allowed: bool, reason: &'static str) -> Explanation {
        Explanation {
            principal: self.principal.to_string(),
            operation: word(self.operation),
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
    fn leaves_out(&self, acls: &[Acl]) -> bool {
        let is_own = |acl: &&Acl| acl.principal == self.principal || acl.principal.is_everyone();
        self.host == WILDCARD && acls.iter().filter(is_own).any(|acl| acl.host != WILDCARD)
    }
}

/// The note about config keys that the brokers hide from the caller.
fn unseen(keys: &[(bool, &str)]) -> Option<String> {
    let hidden: Vec<_> = keys.iter().filter(|(hidden, _)| *hidden).map(|(_, key)| *key).collect();
    (!hidden.is_empty()).then(|| {
        format!(
            "Access may still be allowed by {}, which the brokers do not expose to you: check their \
             server.properties. On Ottla, reading these configs requires describe-configs on the cluster.",
            hidden.join(" or ")
        )
    })
}

/// The command-line name of an operation, such as `describe-configs`.
fn word(operation: Operation) -> String {
    operation.name().to_lowercase().replace('_', "-")
}

/// The command line that grants or revokes an ACL.
fn command(verb: &str, acl: &Acl) -> String {
    let (kind, name) = (acl.principal.kind(), acl.principal.name());
    let is_plain = kind == Principal::USER_TYPE && !name.contains(':') && !name.starts_with('-');
    let user = quoted(if is_plain { name } else { acl.principal.as_str() });
    let resource = match acl.resource_type {
        ResourceType::Cluster => "--cluster".to_owned(),
        other => {
            let option = other.name().to_lowercase().replace('_', "-");
            // A name that starts with `-` would be parsed as an option.
            let gap = if acl.resource_name.starts_with('-') { '=' } else { ' ' };
            format!("--{option}{gap}{}", quoted(&acl.resource_name))
        }
    };
    let mut line = format!("ottla acl {verb} {user} {} {resource}", word(acl.operation));
    if acl.pattern_type == PatternType::Prefixed {
        line.push_str(" --prefixed");
    }
    if acl.host != WILDCARD {
        line.push_str(&format!(" --host {}", quoted(&acl.host)));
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
                format!("No ACL matches {resource}, and {ALLOWS_WITHOUT_ACL} is true.")
            }
            "no ACL allows it" => "No ACL allows it.".to_owned(),
            _ if self.allowed => "This ACL allows it:".to_owned(),
            _ if self.acls.len() == 1 => "This ACL denies it, overriding any ACL that allows it:".to_owned(),
            _ => "These ACLs deny it, overriding any ACL that allows it:".to_owned(),
        });
        if !self.acls.is_empty() {
            let mut table = Table::new(Rule::HEADER);
            self.acls.iter().for_each(|rule| table.row(rule.cells()));
            text.gap();
            text.table(&table);
        }
        if !self.commands.is_empty() {
            text.gap();
            text.line("To allow it:");
            self.commands.iter().for_each(|command| text.line(format!("  {command}")));
        }
        if !self.notes.is_empty() {
            text.gap();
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
    fn typed(line: &str) -> Acl {
        // Minimal shell word splitting, enough for these tests.
        let words = line.split(' ').map(|word| word.replace('\'', ""));
        match Cli::from_arguments(words).unwrap().command {
            Some(Command::Acl(AclCommand::Grant(args) | AclCommand::Revoke(args))) => {
                args.acls().unwrap().remove(0)
            }
            other => panic!("{line}: {other:?}"),
        }
    }

    fn explain(question: [&str; 4], acls: &[&str], told: bool) -> Explanation {
        let [user, operation, kind, name] = question;
        let question = Question {
            principal: principal(user),
            operation: operation.parse().unwrap(),
            resource_type: kind.parse().unwrap(),
            name: name.to_owned(),
            host: WILDCARD.to_owned(),
        };
        let acls = acls.iter().map(|line| typed(&format!("ottla acl grant {line}"))).collect();
        question.explain(Facts {
            acls,
            super_users: told.then(|| vec![Principal::user("root")]),
            allows_without_acl: told.then_some(false),
        })
    }

    #[test]
    fn a_refusal_says_what_to_type() {
        let acls = ["'*' all --topic ord --prefixed --deny", "ada write --topic orders --host ::1"];
        let refused = explain(["ada", "read", "topic", "orders"], &acls, false);
        assert_eq!(
            render(&refused, OutputFormat::Text, false).unwrap(),
            "\
Denied: User:ada, read on topic orders.
This ACL denies it, overriding any ACL that allows it:

PRINCIPAL  PERMISSION  OPERATION  RESOURCE  NAME  PATTERN   HOST
User:*     deny        all        topic     ord   prefixed  *

To allow it:
  ottla acl revoke '*' all --topic ord --prefixed --deny
  ottla acl grant ada read --topic orders

Access may still be allowed by super.users or allow.everyone.if.no.acl.found, which the brokers do not expose to you: check their server.properties. On Ottla, reading these configs requires describe-configs on the cluster.
Host-specific ACLs were ignored; use --host ADDRESS to include them.
"
        );
    }

    #[test]
    fn following_the_commands_allows_it() {
        for (question, acls) in [
            (["ada", "read", "topic", "orders"], &[][..]),
            (["ada", "describe", "group", "-g"], &["'*' describe --group '*' --deny"]),
            (
                ["ada", "create", "topic", "t"],
                &["ada create --cluster --deny", "ada all --topic t --deny"],
            ),
            (["CN=a:b", "alter_configs", "cluster", CLUSTER_NAME], &[]),
            (["x", "idempotent_write", "cluster", CLUSTER_NAME], &["x write --topic t --deny"]),
        ] {
            let refused = explain(question, acls, true);
            assert!(!refused.allowed && !refused.commands.is_empty(), "{question:?}");
            let mut then: Vec<String> = acls.iter().map(|line| (*line).to_owned()).collect();
            for command in &refused.commands {
                match command.strip_prefix("ottla acl grant ") {
                    Some(rule) => then.push(rule.to_owned()),
                    None => then
                        .retain(|rule| typed(&format!("ottla acl grant {rule}")) != typed(command)),
                }
            }
            let then: Vec<&str> = then.iter().map(String::as_str).collect();
            assert!(explain(question, &then, true).allowed, "{question:?}: {then:?}");
        }
    }

    #[test]
    fn what_allows_it_is_named() {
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
