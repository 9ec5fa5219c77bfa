//! `ottla acl explain`: whether a user is authorized for an operation, by which rule, and how to allow it.

use std::net::IpAddr;

use clap::Args;
use ottla_admin::Failure;
use ottla_admin::acls::{
    ALLOW_IF_NO_ACL, AccessQuery, AclRow, Explanation, Reason, explain_access,
};
use ottla_auth::{Operation, WILDCARD, host_name};

use super::{ResourceArgs, parse_operation, parse_principal};
use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::output::{Render, TableRow, Text};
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

    let explanation = explain_access(&create_admin(connection)?, &query).await?;
    terminal.print(&explanation)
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
            Reason::SuperUser => "The user is listed in the brokers' super.users.".to_owned(),
            Reason::NoAuthorizer => {
                "The brokers have no authorizer (authorizer.class.name), so all operations are allowed.".to_owned()
            }
            Reason::AllowedByDefault => {
                format!("No ACL matches {resource}, and {ALLOW_IF_NO_ACL} is true.")
            }
            Reason::DeniedByDefault => "No ACL allows it.".to_owned(),
            Reason::AllowedByAcl => "This ACL allows it:".to_owned(),
            Reason::DeniedByAcl if self.acls.len() == 1 => "This ACL denies it, overriding any ACL that allows it:".to_owned(),
            Reason::DeniedByAcl => "These ACLs deny it, overriding any ACL that allows it:".to_owned(),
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
    use ottla_admin::acls::AuthorizerState;
    use ottla_auth::{Acl, CLUSTER_NAME, Principal};

    use super::*;
    use crate::cli::Cli;
    use crate::cli::Command;
    use crate::commands::acl::AclCommand;
    use crate::output::OutputFormat;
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
        assert_eq!((allowed.allowed, allowed.reason), (true, Reason::AllowedByAcl));
        assert_eq!(allowed.acls[0].resource, "*");
        assert_eq!(explain(["root", "all", "topic", "t"], &[], true).reason, Reason::SuperUser);
        let create = explain(["ada", "create", "topic", "t"], &["ada create --cluster"], true);
        assert_eq!((create.allowed, create.acls[0].resource_type), (true, "CLUSTER"));
        let write = ["ada", "idempotent_write", "cluster", CLUSTER_NAME];
        assert!(explain(write, &["ada write --topic t"], true).allowed);
    }
}
