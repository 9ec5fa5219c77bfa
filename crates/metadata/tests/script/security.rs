//! Script commands for ACLs, SCRAM credentials and delegation tokens, and their responses.
//!
//! An ACL or filter is one argument of slash-separated Kafka codes and names: resource type, pattern type, name,
//! principal, host, operation, permission type. An empty name matches any. A credential is
//! `+user/mechanism/iterations`, or `-user/mechanism` to delete it. A token is identified by its index among the
//! tokens, sorted by id.

use ottla_metadata::controller::*;
use ottla_metadata::*;
use ottla_types::*;

use super::parse::ScriptArgs;
use super::render::{error, outcome};

pub(super) fn token_rules() -> TokenRules {
    TokenRules {
        key: TokenKey::new(&Secret::from("a-secret")),
        max_lifetime: std::time::Duration::from_millis(10_000),
        renew_period: std::time::Duration::from_millis(3_000),
        check_interval: std::time::Duration::from_millis(5_000),
    }
}

pub(super) fn parse_security_request(
    verb: &str,
    name: &str,
    args: &ScriptArgs<'_>,
    image: &ClusterImage,
) -> Request {
    let all = || std::iter::once(name).chain(args.0.iter().copied()).filter(|w| !w.is_empty());
    match verb {
        "acls+" => Request::CreateAcls(all().map(parse_acl).collect()),
        "acls-" => Request::DeleteAcls(all().map(parse_acl_filter).collect()),
        "scram" => Request::AlterScram(parse_alter_scram(all())),
        "token+" => Request::CreateToken(CreateToken {
            requester: name.to_owned(),
            owner: args.get("owner").map(ToOwned::to_owned),
            renewers: args.get("renewer").map(ToOwned::to_owned).into_iter().collect(),
            max_lifetime_ms: args.number("life").unwrap_or(-1),
        }),
        _ => {
            let key = token_rules().key;
            let id = image.delegation_tokens().keys().nth(args.number("token").unwrap());
            let change = ChangeToken {
                principal: name.to_owned(),
                hmac: key.hmac(id.map_or("unknown", String::as_str)).0.to_vec().into(),
                period_ms: args.number("period").unwrap_or(-1),
            };
            if verb == "token=" {
                Request::RenewToken(change)
            } else {
                Request::ExpireToken(change)
            }
        }
    }
}

fn parse_acl(arg: &str) -> Acl {
    let filter = parse_acl_filter(arg);
    Acl {
        resource_type: filter.resource_type,
        resource_name: filter.resource_name.unwrap_or_default(),
        pattern_type: filter.pattern_type,
        principal: filter.principal.unwrap_or_default(),
        host: filter.host.unwrap_or_default(),
        operation: filter.operation,
        permission_type: filter.permission_type,
    }
}

fn parse_acl_filter(arg: &str) -> AclFilter {
    let parts: Vec<&str> = arg.split('/').collect();
    let [resource, pattern, name, principal, host, operation, permission] =
        parts.try_into().unwrap();
    let code = |text: &str| text.parse().unwrap();
    let text = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
    AclFilter {
        resource_type: code(resource),
        pattern_type: code(pattern),
        resource_name: text(name),
        principal: text(principal),
        host: text(host),
        operation: code(operation),
        permission_type: code(permission),
    }
}

fn parse_alter_scram<'a>(args: impl Iterator<Item = &'a str>) -> AlterScram {
    let mut request = AlterScram::default();
    for arg in args {
        let (sign, arg) = arg.split_at(1);
        let mut parts = arg.split('/');
        let user = parts.next().unwrap().to_owned();
        let mechanism = parts.next().unwrap().parse().unwrap();
        if sign == "-" {
            request.deletions.push((user, mechanism));
            continue;
        }
        let iterations = parts.next().unwrap().parse().unwrap();
        let salted = if parts.next().is_some() { "" } else { "salted" };
        request.upsertions.push(ScramUpsertion {
            user,
            mechanism,
            iterations,
            salt: "salt".into(),
            salted_password: salted.into(),
        });
    }
    request
}

/// Renders a security record; `None` for other records.
pub(super) fn render_record(message: &MetadataRecord) -> Option<String> {
    use MetadataRecord as M;
    Some(match message {
        M::AccessControlEntry(r) => format!(
            "AccessControlEntry {}/{}/{}/{}/{}/{}/{}",
            r.resource_type,
            r.pattern_type,
            r.resource_name,
            r.principal,
            r.host,
            r.operation,
            r.permission_type
        ),
        M::UserScramCredential(r) => {
            format!("UserScramCredential {}/{}/{}", r.name, r.mechanism, r.iterations)
        }
        M::RemoveUserScramCredential(r) => {
            format!("RemoveUserScramCredential {}/{}", r.name, r.mechanism)
        }
        M::DelegationToken(r) => format!(
            "DelegationToken owner={} requester={} renewers={:?} issued={} max={} expires={}",
            r.owner,
            r.requester,
            r.renewers.iter().map(|renewer| renewer.as_str()).collect::<Vec<_>>(),
            r.issue_timestamp,
            r.max_timestamp,
            r.expiration_timestamp
        ),
        _ => return None,
    })
}

/// Renders the parts of a response to a security request.
pub(super) fn render_response(response: &Response) -> Vec<String> {
    match response {
        Response::AclsCreated(results) => results.iter().map(outcome).collect(),
        Response::AclsDeleted(results) => results
            .iter()
            .map(|result| match result {
                Ok(acls) => {
                    let names =
                        acls.iter().map(|acl| format!("{}:{}", acl.principal, acl.operation));
                    // Sort the ACLs, because they are ordered by their random ids.
                    let mut names: Vec<String> = names.collect();
                    names.sort();
                    format!("{names:?}")
                }
                Err(rejected) => error(rejected),
            })
            .collect(),
        Response::ScramAltered(users) => {
            users.iter().map(|(user, result)| format!("'{user}' {}", outcome(result))).collect()
        }
        Response::TokenCreated(created) => {
            assert!(token_rules().key.verify(&created.id, &created.hmac.0));
            vec![format!(
                "token of {} until {}",
                created.token.owner,
                created.token.expires.as_millis()
            )]
        }
        Response::TokenExpires(at) => vec![format!("until {}", at.as_millis())],
        other => panic!("not a security response: {other:?}"),
    }
}
