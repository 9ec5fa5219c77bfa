//! Selects the ACLs to restore.

use std::collections::{BTreeSet, HashSet};

use ottla_auth::{Acl, AclFilter, Operation, PatternType, Permission, ResourceType};
use ottla_client::Admin;
use ottla_tier::{AclBackup, Backup};
use ottla_types::ErrorCode;

use super::plan::TopicPlan;
use super::{RestoreAction, RestoreOptions};
use crate::{Exit, Failure, Reporter};

/// Returns the ACLs that this cluster lacks: all for a whole cluster, and otherwise those of the topics.
pub(super) async fn select(
    admin: &Admin,
    backup: &Backup,
    topics: &[TopicPlan],
    options: &RestoreOptions,
    reporter: &dyn Reporter,
) -> Result<Vec<Acl>, Failure> {
    let all: Vec<_> = backup.acls.iter().map(decode).collect::<Option<_>>().ok_or_else(|| {
        Failure::new(Exit::Failed, "the backup has an ACL that this release does not know")
            .with_hint("Use a newer release, or --skip-acls.")
    })?;

    // A topic that is skipped may be unrelated to the source's.
    let names: BTreeSet<_> = topics
        .iter()
        .filter(|it| it.action != RestoreAction::Skip)
        .map(|it| it.new.name.as_str())
        .collect();
    let has_topics = !names.is_empty();
    let is_whole_cluster = has_topics && options.topics.is_empty() && !options.read_only;
    let has_other_acls = all.iter().any(|acl| acl.resource_type != ResourceType::Topic);
    if has_topics && !is_whole_cluster && has_other_acls {
        reporter.info("only the ACLs on these topics are restored, not those on groups, transactional ids or the cluster");
    }

    // The warnings need the narrowed ACLs for a whole cluster too.
    let narrowed = narrow_all(&all, &names);
    let mut selected = if is_whole_cluster { all } else { narrowed.clone() };

    let current: HashSet<_> = match admin.describe_acls(&AclFilter::default()).await {
        Ok(current) => current.into_iter().collect(),
        Err(error) if error.code() == Some(ErrorCode::SecurityDisabled) => {
            return if selected.is_empty() { Ok(selected) } else { Err(no_authorizer_failure()) };
        }
        Err(error) => return Err(error.into()),
    };

    let narrowed: HashSet<_> = narrowed.into_iter().collect();
    warn_of_unknown_acls(&current, &narrowed, &names, reporter);
    warn_of_narrowed_copies(&current, &narrowed, &selected, reporter);

    selected.retain(|acl| !current.contains(acl));
    Ok(selected)
}

fn no_authorizer_failure() -> Failure {
    let text = "the backup has ACLs, but this cluster has no authorizer, so any client could read the topics";
    Failure::new(Exit::Conflict, text).with_hint("Set authorizer.class.name, or use --skip-acls.")
}

/// Warns of this cluster's ACLs on the topics in `names` that are not in the backup. An earlier command may have copied
/// them. They are not deleted, because they may also be this cluster's own.
fn warn_of_unknown_acls(
    current: &HashSet<Acl>,
    narrowed: &HashSet<Acl>,
    names: &BTreeSet<&str>,
    reporter: &dyn Reporter,
) {
    let is_on_topic = |acl: &&Acl| {
        (acl.resource_type, acl.pattern_type) == (ResourceType::Topic, PatternType::Literal)
            && names.contains(acl.resource_name.as_str())
    };
    let unknown: BTreeSet<_> = current
        .difference(narrowed)
        .filter(is_on_topic)
        .map(|acl| (&acl.resource_name, acl.principal.to_string()))
        .collect();

    for (topic, principal) in unknown {
        reporter.warn(&format!("{principal} has an ACL on topic {topic} that is not in the backup; revoke it if the other cluster has done so"));
    }
}

/// Warns of this cluster's ACLs that match the backup only in its narrowed form, which is not what is being restored.
fn warn_of_narrowed_copies(
    current: &HashSet<Acl>,
    narrowed: &HashSet<Acl>,
    selected: &[Acl],
    reporter: &dyn Reporter,
) {
    let restored: HashSet<_> = selected.iter().collect();
    let copies = current.intersection(narrowed).filter(|acl| !restored.contains(acl));
    let copies: BTreeSet<_> =
        copies.map(|acl| (&acl.resource_name, acl.principal.to_string())).collect();

    for (topic, principal) in copies {
        reporter.warn(&format!("{principal} has an ACL on topic {topic} that repeats a prefixed or wildcard one; revoke it, or it stays in force when that one is revoked"));
    }
}

fn decode(saved: &AclBackup) -> Option<Acl> {
    Some(Acl {
        resource_type: ResourceType::from_code(saved.resource_type).ok()?,
        resource_name: saved.resource_name.clone(),
        pattern_type: PatternType::from_code(saved.pattern_type).ok()?,
        principal: saved.principal.parse().ok()?,
        host: saved.host.clone(),
        operation: Operation::from_code(saved.operation).ok()?,
        permission: Permission::from_code(saved.permission_type).ok()?,
    })
}

/// The ACLs on `topics`, and the DENY ACLs on their subjects, to which a topic's ALLOW ACLs extend.
fn narrow_all(acls: &[Acl], topics: &BTreeSet<&str>) -> Vec<Acl> {
    let subjects =
        Vec::from_iter(topics.iter().flat_map(|it| [format!("@{it}-key"), format!("@{it}-value")]));
    let subjects = BTreeSet::from_iter(subjects.iter().map(String::as_str));

    let mut narrowed = Vec::new();
    for acl in acls {
        narrowed.extend(narrow(acl, topics));

        if acl.permission == Permission::Deny && acl.resource_name.starts_with('@') {
            narrowed.extend(narrow(acl, &subjects));
        }
    }
    narrowed
}

/// One literal ACL for each of the topics to which `acl` applies, so that it grants nothing on any other topic.
fn narrow(acl: &Acl, topics: &BTreeSet<&str>) -> Vec<Acl> {
    let start = if acl.is_for_all_names() { "" } else { acl.resource_name.as_str() };
    let is_prefix = acl.pattern_type == PatternType::Prefixed || start.is_empty();
    let applies = |name: &&&str| {
        acl.resource_type == ResourceType::Topic
            && (**name == start || is_prefix && name.starts_with(start))
    };
    let narrowed = |name: &&str| Acl {
        resource_name: (*name).to_owned(),
        pattern_type: PatternType::Literal,
        ..acl.clone()
    };
    topics.range(start..).take_while(applies).map(narrowed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_topics_keep_the_denials_on_their_subjects() {
        let acl = |permission, pattern_type, name: &str| Acl {
            resource_type: ResourceType::Topic,
            resource_name: name.to_owned(),
            pattern_type,
            principal: "User:ada".parse().unwrap(),
            host: "*".to_owned(),
            operation: Operation::Write,
            permission,
        };

        for (permission, pattern, name, expected) in [
            (Permission::Deny, PatternType::Literal, "@orders-value", &["@orders-value"][..]),
            (Permission::Deny, PatternType::Prefixed, "@", &["@orders-key", "@orders-value"]),
            (Permission::Deny, PatternType::Literal, "@other-value", &[]),
            (Permission::Deny, PatternType::Literal, "*", &["orders"]),
            (Permission::Allow, PatternType::Prefixed, "@", &[]),
        ] {
            let narrowed =
                narrow_all(&[acl(permission, pattern, name)], &BTreeSet::from(["orders"]));
            let expected = expected.iter().map(|it| acl(permission, PatternType::Literal, it));

            assert_eq!(narrowed, Vec::from_iter(expected), "{name}");
        }
    }
}
