//! `ssl.principal.mapping.rules`: maps a client certificate's distinguished name to a principal name.

use super::java_regex::{Pattern, Replacement};
use super::{Case, InvalidRule, NoRule};

const KEY: &str = "ssl.principal.mapping.rules";

/// Mapping rules for names such as `CN=alice,OU=shop`. The first matching rule applies.
#[derive(Clone, Debug)]
pub struct TlsNameRules(Vec<Rule>);

#[derive(Clone, Debug)]
enum Rule {
    /// Leaves the name unchanged.
    Default,
    Replace {
        pattern: Pattern,
        replacement: Replacement,
        case: Case,
    },
}

/// The default leaves names unchanged.
impl Default for TlsNameRules {
    fn default() -> Self {
        Self(vec![Rule::Default])
    }
}

impl TlsNameRules {
    /// Parses a comma-separated list of rules. Each is `DEFAULT` or `RULE:pattern/replacement/`, optionally followed by
    /// `L` or `U`.
    ///
    /// # Errors
    ///
    /// Fails if a rule is malformed or its regular expression is invalid.
    pub fn parse(text: &str) -> Result<Self, InvalidRule> {
        let mut rules = Vec::new();
        let mut rest = text.trim();

        while !rest.is_empty() {
            let (rule, after) = if let Some(rule) = rest.strip_prefix("RULE:") {
                let (rule, after) =
                    parse_replace_rule(rule).map_err(|reason| InvalidRule::new(rest, reason))?;
                (Some(rule), after)
            } else if let Some(after) = rest.strip_prefix("DEFAULT") {
                (Some(Rule::Default), after)
            } else {
                (None, rest)
            };
            rules.extend(rule);

            let after = after.trim_start();
            rest = match after.strip_prefix(',') {
                Some(after) => after.trim_start(),
                None if after.is_empty() => after,
                None => {
                    let reason = "expected `DEFAULT` or `RULE:pattern/replacement/`, optionally followed by `L` or `U`";
                    return Err(InvalidRule::new(rest, reason));
                }
            };
        }

        Ok(Self(rules))
    }

    /// Maps `name` to a principal name.
    ///
    /// # Errors
    ///
    /// Fails if no rule matches.
    pub fn apply(&self, name: &str) -> Result<String, NoRule> {
        let no_rule = || NoRule { name: name.to_owned(), key: KEY };
        for rule in &self.0 {
            let Rule::Replace { pattern, replacement, case } = rule else {
                return Ok(name.to_owned());
            };
            if pattern.is_full_match(name).map_err(|_| no_rule())? {
                return Ok(
                    case.apply(pattern.replace_all(name, replacement).map_err(|_| no_rule())?)
                );
            }
        }
        Err(no_rule())
    }
}

/// Parses a rule after its `RULE:` prefix. Returns the rule and the remaining input.
fn parse_replace_rule(text: &str) -> Result<(Rule, &str), String> {
    let (pattern, rest) = split_at_slash(text).ok_or("the pattern does not end with `/`")?;
    let (replacement, rest) =
        split_at_slash(rest).ok_or("the replacement does not end with `/`")?;
    let suffix = rest.get(..1).filter(|suffix| ["L", "U"].contains(suffix));
    let rest = rest.get(suffix.map_or(0, str::len)..).unwrap_or_default();
    let pattern = Pattern::new(pattern)?;
    let replacement = Replacement::new(replacement, &pattern, true)?;
    Ok((Rule::Replace { pattern, replacement, case: Case::from_suffix(suffix) }, rest))
}

/// Splits `text` at the first unescaped slash.
fn split_at_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    let slash = text.char_indices().find(|&(_, ch)| {
        let is_end = ch == '/' && !is_escaped;
        is_escaped = ch == '\\' && !is_escaped;
        is_end
    });
    let (at, _) = slash?;
    Some((text.get(..at)?, text.get(at.saturating_add(1)..)?))
}

#[cfg(test)]
mod tests {
    use super::super::java_regex::NAME_MAX;
    use super::*;

    const DUKE: &str = "CN=Duke,OU=ServiceUsers,O=Org,C=US";

    /// Rules, an input name, and Kafka 4.3.1's result.
    const KAFKA_CASES: [(&str, &str, Option<&str>); 22] = [
        ("RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/", DUKE, Some("Duke")),
        ("RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/", "CN=Duke,OU=SME,O=Org", None),
        (
            "RULE:^CN=(.*?),OU=S.*$/$1/L, RULE:^CN=(.*?),O=(.*?)$/$1@$2/U,DEFAULT",
            DUKE,
            Some("duke"),
        ),
        (
            "RULE:^CN=(.*?),OU=S.*$/$1/L, RULE:^CN=(.*?),O=(.*?)$/$1@$2/U,DEFAULT",
            "CN=a,O=b",
            Some("A@B"),
        ),
        (
            "RULE:^CN=(.*?),OU=S.*$/$1/L, RULE:^CN=(.*?),O=(.*?)$/$1@$2/U,DEFAULT",
            "cn=a",
            Some("cn=a"),
        ),
        (r"RULE:^CN=(.*?),.*$/\$1x$10$2/", "CN=a,b", Some("$1xa0$2")),
        (r"RULE:^CN=(.*?),.*$/$0/", "CN=a,b", Some("CN=a,b")),
        (r"RULE:^CN=(.*?),.*$/a\/b$1/", "CN=c,d", Some("a/bc")),
        ("RULE:^CN=(?<who>.*?),.*$/${who}!/", "CN=c,d", Some("c!")),
        ("RULE:.*/fixed/", "CN=c", Some("fixedfixed")),
        ("RULE:(.*)/[$1]/", "CN=c", Some("[CN=c][]")),
        ("RULE:a,b/c/,DEFAULT", "a,b", Some("c")),
        ("RULE:^CN=(.*?),.*$/$1/L  ,  DEFAULT", "CN=A,B", Some("a")),
        ("DEFAULT,", "CN=A", Some("CN=A")),
        ("", "CN=A", None),
        ("rule", "", None),
        ("RULE:a/b/X", "", None),
        ("RULE:a/b/L trailing,DEFAULT", "a", None),
        ("DEFAULTX", "a", None),
        ("RULE:a/b/,c,DEFAULT", "a", None),
        ("RULE:CN=x/$1/", "CN=x", None),
        ("RULE:^CN=(.*)$/$x/", "CN=x", None),
    ];

    #[test]
    fn names_are_mapped_as_in_kafka() {
        for (rules, name, expected) in KAFKA_CASES {
            let mapped = TlsNameRules::parse(rules).ok().and_then(|rules| rules.apply(name).ok());
            assert_eq!(mapped.as_deref(), expected, "{rules} applied to {name}");
        }
        assert_eq!(TlsNameRules::default().apply(DUKE).unwrap(), DUKE);
    }

    #[test]
    fn overlong_names_match_no_pattern() {
        let rules = TlsNameRules::parse("RULE:a+/b/,DEFAULT").unwrap();
        let name = |len| "a".repeat(len);
        assert_eq!(rules.apply(&name(NAME_MAX)), Ok("b".to_owned()));
        assert!(rules.apply(&name(NAME_MAX + 1)).is_ok_and(|mapped| mapped == name(NAME_MAX + 1)));
    }

    #[test]
    fn look_around_and_quoting_work_as_in_java() {
        let map = |rules: &str, name: &str| TlsNameRules::parse(rules).unwrap().apply(name).ok();
        let not_admin = "RULE:^CN=(?!admin)(.*?)(?<!-test),.*$/$1/,DEFAULT";
        assert_eq!(map(not_admin, DUKE).as_deref(), Some("Duke"));
        assert_eq!(map(not_admin, "CN=admin,O=a").as_deref(), Some("CN=admin,O=a"));
        let quoted = r"RULE:^CN=(\w+),\QO=a.b (c)\E\\Q?$/$1/";
        assert_eq!(map(quoted, r"CN=x,O=a.b (c)\").as_deref(), Some("x"));
        assert_eq!(map(quoted, r"CN=x,O=axb (c)\"), None);
        assert_eq!(
            map(r"RULE:(a|aa)+\1(?=b)/x/,DEFAULT", &"a".repeat(100)),
            None,
            "exceeds the backtrack limit"
        );
    }

    #[test]
    fn patterns_have_javas_meaning() {
        for (pattern, name, expected) in [
            (r"CN=([\w-.]+)", "CN=a-b.c", Some("a-b.c")),
            (r"CN=(\w+)", "CN=é", None),
            (r"(?!x)CN=(\w+)", "CN=é", None),
            (r"CN=(\d)", "CN=٣", None),
            (r"CN=(\p{Alpha}+)\<\h", "CN=a< ", Some("a")),
            (r"CN=([a-c&&[^b]]+)\b", "CN=ac", Some("ac")),
            (r"CN=(a*+)a", "CN=aa", None),
            (r"CN=(?>(a+))b", "CN=aab", Some("aa")),
            (r"CN=(.)\11", "CN=aa1", Some("a")),
            (r"(?i)cn=(?<first>.)\k<first>", "CN=aA", Some("a")),
            (r"(?i)CN=(\w+)", "CN=\u{212A}afka", None),
            (r"(?i)CN=(kafka|[a-z]+)", "CN=\u{212A}afka", None),
            (r"(?i)CN=(k[a-f]fka)", "cn=KAFKA", Some("KAFKA")),
            (r"(?iu)CN=(é)", "CN=É", Some("É")),
            (r"(?U)CN=(\p{Alpha}+).*", "CN=José,O=x", Some("José")),
            (r"CN=([[:alnum:]]+)", "CN=bob", None),
            (r"CN=([a\-z\&\&~~]+)", "CN=-&~", Some("-&~")),
            (r"(?x) CN= (a)", "CN=a", Some("a")),
        ] {
            let rules = TlsNameRules::parse(&format!("RULE:{pattern}/$1/")).unwrap();
            assert_eq!(rules.apply(name).ok().as_deref(), expected, "{pattern} applied to {name}");
        }
    }

    #[test]
    fn errors_name_the_invalid_rule_or_the_unmapped_name() {
        let error = TlsNameRules::parse("DEFAULT, RULE:(a/b/").unwrap_err();
        assert!(
            error.to_string().starts_with("invalid rule `RULE:(a/b/`: missing closing )"),
            "{error}"
        );
        let rules = TlsNameRules::parse("RULE:a/b/").unwrap();
        assert_eq!(
            rules.apply("CN=x").unwrap_err().to_string(),
            "no rule maps `CN=x` to a principal: add a rule to `ssl.principal.mapping.rules`, or append `DEFAULT`"
        );
    }
}
