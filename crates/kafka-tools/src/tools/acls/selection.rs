//! Builds the resource patterns and ACL entries that the `kafka-acls` options select.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ottla_auth::{
    Acl, CLUSTER_NAME, Operation, PatternFilter, PatternType, Permission, Principal, ResourceType,
    WILDCARD,
};

use crate::early_exit::{EarlyExit, ToolResult};
use crate::joptsimple::Options;

/// The resource pattern of an ACL or of an ACL filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ResourcePattern {
    pub(super) kind: ResourceType,
    pub(super) name: String,
    pub(super) filter: PatternFilter,
}

impl ResourcePattern {
    fn sort_key(&self) -> (ResourceType, &str, i8) {
        (self.kind, &self.name, self.filter.code())
    }
}

impl Ord for ResourcePattern {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.sort_key().cmp(&other.sort_key())
    }
}

impl PartialOrd for ResourcePattern {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for ResourcePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.kind;
        let name = &self.name;
        let filter = filter_name(self.filter);
        write!(f, "ResourcePattern(resourceType={kind}, name={name}, patternType={filter})")
    }
}

/// An access control entry: allows or denies an operation to a principal on a host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AclEntry {
    pub(super) principal: Principal,
    pub(super) host: String,
    pub(super) operation: Operation,
    pub(super) permission: Permission,
}

impl fmt::Display for AclEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { principal, host, operation, permission } = self;
        write!(f, "(principal={principal}, host={host}, operation={operation}, ")?;
        write!(f, "permissionType={permission})")
    }
}

pub(super) type AclEntries = BTreeSet<AclEntry>;

/// ACL entries by resource pattern. With `--remove`, an empty set selects all ACLs of that pattern.
pub(super) type AclsByResource = BTreeMap<ResourcePattern, AclEntries>;

/// Splits an ACL into its resource pattern and its entry.
pub(super) fn split_acl(acl: Acl) -> (ResourcePattern, AclEntry) {
    let filter = PatternFilter::Type(acl.pattern_type);
    let pattern = ResourcePattern { kind: acl.resource_type, name: acl.resource_name, filter };
    let Acl { principal, host, operation, permission, .. } = acl;
    (pattern, AclEntry { principal, host, operation, permission })
}

/// Kafka's name for a pattern type filter.
pub(super) fn filter_name(filter: PatternFilter) -> &'static str {
    match filter {
        PatternFilter::Any => "ANY",
        PatternFilter::Match => "MATCH",
        PatternFilter::Type(pattern) => pattern.name(),
    }
}

/// The value of `--resource-pattern-type`.
pub(super) fn pattern_filter(options: &Options) -> ToolResult<PatternFilter> {
    let literal = PatternFilter::Type(PatternType::Literal);
    let Some(text) = options.value("resource-pattern-type")? else { return Ok(literal) };
    let all = [PatternFilter::Any, PatternFilter::Match, literal]
        .into_iter()
        .chain([PatternFilter::Type(PatternType::Prefixed)]);
    let mut matching = all.filter(|filter| filter_name(*filter).eq_ignore_ascii_case(text));
    let unknown = || format!("Cannot parse argument '{text}' of option resource-pattern-type");
    Ok(matching.next().ok_or_else(unknown)?)
}

/// The resource patterns that the options select.
pub(super) fn patterns(options: &Options) -> ToolResult<BTreeSet<ResourcePattern>> {
    let filter = pattern_filter(options)?;
    let resource_options = [
        ("topic", ResourceType::Topic),
        ("group", ResourceType::Group),
        ("transactional-id", ResourceType::TransactionalId),
        ("delegation-token", ResourceType::DelegationToken),
        ("user-principal", ResourceType::User),
    ];

    let mut patterns = BTreeSet::new();
    for (option, kind) in resource_options {
        for name in options.values(option) {
            // A transactional id may begin or end with a space.
            let name = if kind == ResourceType::TransactionalId { name } else { name.trim() };
            patterns.insert(ResourcePattern { kind, name: name.to_owned(), filter });
        }
    }

    let is_literal = filter == PatternFilter::Type(PatternType::Literal);
    if is_literal && (options.has("cluster") || options.has("idempotent")) {
        patterns.insert(cluster_pattern());
    }
    Ok(patterns)
}

fn cluster_pattern() -> ResourcePattern {
    let filter = PatternFilter::Type(PatternType::Literal);
    ResourcePattern { kind: ResourceType::Cluster, name: CLUSTER_NAME.to_owned(), filter }
}

/// Parses the principals given with `option`.
pub(super) fn principals(options: &Options, option: &str) -> ToolResult<BTreeSet<Principal>> {
    let parse = |text: &str| {
        let text = text.trim();
        text.parse::<Principal>().map_err(|_| {
            EarlyExit::illegal_argument(format!(
                "expected a string in format principalType:principalName but got {text}"
            ))
        })
    };
    options.values(option).into_iter().map(parse).collect()
}

/// The ACLs to add or remove.
pub(super) fn requested_acls(options: &Options) -> ToolResult<AclsByResource> {
    let is_producer = options.has("producer");
    let is_consumer = options.has("consumer");
    if !is_producer && !is_consumer {
        return acls_for_operations(options);
    }

    let patterns = required_patterns(options)?;
    let mut requested_acls = AclsByResource::new();
    let mut add_entries = |kind, operations: &[Operation]| -> ToolResult<()> {
        let entries = requested_entries(options, operations)?;
        for pattern in patterns.iter().filter(|pattern| pattern.kind == kind) {
            requested_acls.entry(pattern.clone()).or_default().extend(entries.iter().cloned());
        }
        Ok(())
    };

    if is_producer {
        let topic_operations = [Operation::Write, Operation::Describe, Operation::Create];
        add_entries(ResourceType::Topic, &topic_operations)?;
        add_entries(ResourceType::TransactionalId, &[Operation::Write, Operation::Describe])?;
    }
    if is_consumer {
        add_entries(ResourceType::Topic, &[Operation::Read, Operation::Describe])?;
        add_entries(ResourceType::Group, &[Operation::Read])?;
    }
    if options.has("idempotent") {
        requested_acls
            .insert(cluster_pattern(), requested_entries(options, &[Operation::IdempotentWrite])?);
    }

    Ok(requested_acls)
}

/// The ACLs for `--operation`, when neither `--producer` nor `--consumer` is given.
fn acls_for_operations(options: &Options) -> ToolResult<AclsByResource> {
    let operations = operations(options);
    let valid_operations: Vec<Operation> = operations.iter().copied().flatten().collect();
    let entries = requested_entries(options, &valid_operations)?;
    let patterns = required_patterns(options)?;

    let has_principals = options.has("allow-principal") || options.has("deny-principal");
    let has_unknown_operation = valid_operations.len() < operations.len();
    if has_principals && has_unknown_operation {
        // No resource type supports an unknown operation.
        check_operations(&patterns, |_| false)?;
    }
    check_operations(&patterns, |kind| {
        entries.iter().all(|entry| is_supported(kind, entry.operation))
    })?;

    Ok(patterns.into_iter().map(|pattern| (pattern, entries.clone())).collect())
}

fn required_patterns(options: &Options) -> ToolResult<BTreeSet<ResourcePattern>> {
    let patterns = patterns(options)?;
    if patterns.is_empty() {
        return Err(EarlyExit::Usage(
            "You must provide at least one resource: --topic <topic> or --cluster or --group <group> \
             or --delegation-token <Delegation Token ID>"
                .to_owned(),
        ));
    }
    Ok(patterns)
}

/// The operations given with `--operation`, or `All` by default. An unrecognized name yields `None`.
fn operations(options: &Options) -> Vec<Option<Operation>> {
    match options.values("operation") {
        all if all.is_empty() => vec![Some(Operation::All)],
        all => all.into_iter().map(|text| text.trim().parse().ok()).collect(),
    }
}

fn requested_entries(options: &Options, operations: &[Operation]) -> ToolResult<AclEntries> {
    let mut entries = AclEntries::new();
    for (permission, principal, host) in [
        (Permission::Allow, "allow-principal", "allow-host"),
        (Permission::Deny, "deny-principal", "deny-host"),
    ] {
        let specified: Vec<&str> = options.values(host).into_iter().map(str::trim).collect();
        let hosts = if specified.is_empty() { vec![WILDCARD] } else { specified };
        for principal in principals(options, principal)? {
            for &operation in operations {
                entries.extend(hosts.iter().map(|host| AclEntry {
                    principal: principal.clone(),
                    host: (*host).to_owned(),
                    operation,
                    permission,
                }));
            }
        }
    }
    Ok(entries)
}

fn supported_operations(kind: ResourceType) -> &'static [Operation] {
    use Operation::{
        Alter, AlterConfigs, ClusterAction, Create, CreateTokens, Delete, Describe,
        DescribeConfigs, DescribeTokens, IdempotentWrite, Read, Write,
    };
    match kind {
        ResourceType::Topic => {
            &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs]
        }
        ResourceType::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
        ResourceType::Cluster => &[
            Create,
            Alter,
            Describe,
            ClusterAction,
            DescribeConfigs,
            AlterConfigs,
            IdempotentWrite,
        ],
        ResourceType::TransactionalId => &[Write, Describe],
        ResourceType::DelegationToken => &[Describe],
        ResourceType::User => &[CreateTokens, DescribeTokens],
    }
}

fn is_supported(kind: ResourceType, operation: Operation) -> bool {
    operation == Operation::All || supported_operations(kind).contains(&operation)
}

fn check_operations(
    patterns: &BTreeSet<ResourcePattern>,
    is_valid: impl Fn(ResourceType) -> bool,
) -> ToolResult<()> {
    let Some(pattern) = patterns.iter().find(|pattern| !is_valid(pattern.kind)) else {
        return Ok(());
    };
    let names = [Operation::All]
        .iter()
        .chain(supported_operations(pattern.kind))
        .map(|operation| operation.name());
    let names = names.collect::<Vec<_>>().join(", ");
    let kind = pattern.kind;
    Err(EarlyExit::Usage(format!("ResourceType {kind} only supports operations [{names}]")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, expected: &[&str]) {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let options = Options::parse(super::super::OPTIONS, &words).unwrap();
        let actual: Vec<String> = match requested_acls(&options) {
            Err(exit) => vec![exit.into_message()],
            Ok(acls) => acls
                .iter()
                .map(|(pattern, entries)| {
                    let entries = entries.iter().map(|entry| {
                        let AclEntry { principal, host, operation, permission } = entry;
                        format!(" {permission} {principal} {host} {operation}")
                    });
                    let filter = filter_name(pattern.filter);
                    let entries: String = entries.collect();
                    format!("{} {} {filter}{entries}", pattern.kind, pattern.name)
                })
                .collect(),
        };
        assert_eq!(actual, expected, "{line}");
    }

    #[test]
    fn options_expand_to_acls() {
        let ada = "--allow-principal User:ada";
        check(&format!("--topic a {ada}"), &["TOPIC a LITERAL ALLOW User:ada * ALL"]);
        check("--topic a --cluster", &["TOPIC a LITERAL", "CLUSTER kafka-cluster LITERAL"]);
        check(
            "--group g --resource-pattern-type prefixed --deny-principal User:b --deny-host h \
             --operation read",
            &["GROUP g PREFIXED DENY User:b h READ"],
        );
        check(
            &format!("--producer --idempotent --topic a {ada} --allow-host h"),
            &[
                "TOPIC a LITERAL ALLOW User:ada h WRITE ALLOW User:ada h CREATE ALLOW User:ada h DESCRIBE",
                "CLUSTER kafka-cluster LITERAL ALLOW User:ada h IDEMPOTENT_WRITE",
            ],
        );
        check(
            &format!("--consumer --topic a --group g {ada}"),
            &[
                "TOPIC a LITERAL ALLOW User:ada * READ ALLOW User:ada * DESCRIBE",
                "GROUP g LITERAL ALLOW User:ada * READ",
            ],
        );
    }

    #[test]
    fn invalid_options_are_rejected() {
        let bad_principal = "expected a string in format principalType:principalName but got ada";
        check("--topic a --allow-principal ada", &[bad_principal]);
        let bad_pattern_type = "Cannot parse argument 'nix' of option resource-pattern-type";
        check("--topic a --resource-pattern-type nix", &[bad_pattern_type]);
        let unsupported = "ResourceType DELEGATION_TOKEN only supports operations [ALL, DESCRIBE]";
        for operation in ["Read", "Juggle"] {
            let line = format!("--delegation-token t --operation {operation}");
            check(&format!("{line} --allow-principal User:a"), &[unsupported]);
            check(&line, &["DELEGATION_TOKEN t LITERAL"]);
        }
    }
}
