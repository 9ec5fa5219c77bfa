//! `sasl.kerberos.principal.to.local.rules`: maps a Kerberos principal to a short name.

use regex::Regex;

use super::java_regex::{BacktrackLimitExceeded, NAME_MAX, Pattern, Replacement};
use super::{Case, InvalidRule, NoRule};

const KEY: &str = "sasl.kerberos.principal.to.local.rules";

/// `RULE:[components:format](expression)s/pattern/replacement/g/L`. Everything after the square brackets is optional.
const RULE_SYNTAX: &str = r"\A(?:(DEFAULT)|RULE:\[(\d*):([^\]]*)\](?:\(([^)]*)\))?(?:s/([^/]*)/([^/]*)/(g)?)?/?([LU])?)\z";

/// Mapping rules for names such as `kafka/host@REALM`. The first matching rule applies.
#[derive(Clone, Debug)]
pub struct KerberosRules(Vec<Rule>);

#[derive(Clone, Debug)]
enum Rule {
    /// Maps a name in this realm to its first component.
    Default(String),
    Format(Format),
}

#[derive(Clone, Debug)]
struct Format {
    /// The number of components a name must have, excluding the realm.
    components: usize,
    /// The format split into pairs: literal text, then the `$N` that follows it, if any (`$0` is the realm).
    parts: Vec<(String, Option<usize>)>,
    filter: Option<Pattern>,
    substitution: Option<Substitution>,
    case: Case,
}

/// The `s/pattern/replacement/g` part of a rule.
#[derive(Clone, Debug)]
struct Substitution {
    pattern: Pattern,
    replacement: Replacement,
    is_global: bool,
}

impl KerberosRules {
    /// Parses the rules, which are comma-separated in the configuration. `realm` is the broker's default realm.
    ///
    /// # Errors
    ///
    /// Fails if a rule is malformed or its regular expression is invalid.
    pub fn parse<'a>(
        realm: &str,
        rules: impl IntoIterator<Item = &'a str>,
    ) -> Result<Self, InvalidRule> {
        let syntax = Regex::new(RULE_SYNTAX)
            .map_err(|error| InvalidRule::new(RULE_SYNTAX, error.to_string()))?;

        let rules = rules.into_iter().map(|rule| {
            Rule::parse(rule, &syntax, realm).map_err(|reason| InvalidRule::new(rule, reason))
        });
        Ok(Self(rules.collect::<Result<_, _>>()?))
    }

    /// Maps `name` to a principal name.
    ///
    /// # Errors
    ///
    /// Fails if no rule matches, or the result still contains `/` or `@`.
    pub fn apply(&self, name: &str) -> Result<String, NoRule> {
        let no_rule = || NoRule { name: name.to_owned(), key: KEY };
        let Some((components, realm)) = name.split_once('@') else { return Ok(name.to_owned()) };
        let parts: Vec<&str> = std::iter::once(realm).chain(components.split('/')).collect();
        if realm.contains(['/', '@']) || parts.len() > 3 {
            return Err(no_rule());
        }
        let mapped = self.0.iter().find_map(|rule| rule.apply(&parts).transpose());
        let (mapped, case) = mapped.and_then(Result::ok).ok_or_else(no_rule)?;
        if mapped.contains(['/', '@']) { Err(no_rule()) } else { Ok(case.apply(mapped)) }
    }
}

impl Rule {
    /// Parses one rule. `syntax` is the compiled [`RULE_SYNTAX`].
    fn parse(rule: &str, syntax: &Regex, realm: &str) -> Result<Self, String> {
        let captures = syntax.captures(rule).ok_or(
            "expected `DEFAULT` or `RULE:[1:$1@$0](expression)s/pattern/replacement/`, optionally followed \
             by `L` or `U`",
        )?;
        let [default, components, format, filter, pattern, replacement, global, case] =
            [1, 2, 3, 4, 5, 6, 7, 8].map(|group| captures.get(group).map(|found| found.as_str()));
        if default.is_some() {
            return Ok(Self::Default(realm.to_owned()));
        }

        let components = components
            .and_then(|count| count.parse().ok())
            .ok_or("the component count before the colon is missing")?;
        let substitution = match (pattern, replacement) {
            (Some(pattern), Some(replacement)) => {
                let pattern = Pattern::new(pattern)?;
                let replacement = Replacement::new(replacement, &pattern, false)?;
                Some(Substitution { pattern, replacement, is_global: global.is_some() })
            }
            _ => None,
        };

        Ok(Self::Format(Format {
            components,
            parts: split_format(format.unwrap_or_default(), components)?,
            filter: filter.map(Pattern::new).transpose()?,
            substitution,
            case: Case::from_suffix(case),
        }))
    }

    /// Applies the rule to a name. `parts` is its realm followed by its components, so `$N` is `parts[N]`. Returns
    /// `None` if the rule does not match.
    fn apply(&self, parts: &[&str]) -> Result<Option<(String, Case)>, BacktrackLimitExceeded> {
        let format = match self {
            Self::Default(realm) => {
                if parts.first() != Some(&realm.as_str()) {
                    return Ok(None);
                }
                return Ok(parts.get(1).map(|&first| (first.to_owned(), Case::Unchanged)));
            }
            Self::Format(format) => format,
        };

        if parts.len() != format.components.saturating_add(1) {
            return Ok(None);
        }

        let mut name = String::new();
        for (literal, part_index) in &format.parts {
            name.push_str(literal);
            if let Some(part) = part_index.and_then(|index| parts.get(index)) {
                name.push_str(part);
            }
        }

        let is_match = match &format.filter {
            Some(filter) => filter.is_full_match(&name)?,
            None => true,
        };
        if name.len() > NAME_MAX || !is_match {
            return Ok(None);
        }

        let name = match &format.substitution {
            Some(Substitution { pattern, replacement, is_global: true }) => {
                pattern.replace_all(&name, replacement)?
            }
            Some(Substitution { pattern, replacement, is_global: false }) => {
                pattern.replace_first(&name, replacement)?
            }
            None => name,
        };
        Ok(Some((name, format.case)))
    }
}

/// Splits a format such as `$1@$0` at its component references.
fn split_format(format: &str, components: usize) -> Result<Vec<(String, Option<usize>)>, String> {
    let mut pieces = format.split('$');
    let mut parts = vec![(pieces.next().unwrap_or_default().to_owned(), None)];
    for piece in pieces {
        let text = piece.trim_start_matches(|ch: char| ch.is_ascii_digit());
        let number = piece.strip_suffix(text).unwrap_or_default();
        let number = number.parse().ok().filter(|&number: &usize| number <= components);
        let number = number.ok_or_else(|| {
            format!("`$` must be followed by a number no greater than {components}")
        })?;
        if let Some((_, part)) = parts.last_mut() {
            *part = Some(number);
        }
        parts.push((text.to_owned(), None));
    }
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rules, an input name, and Kafka 4.3.1's result with default realm `R.COM`.
    const KAFKA_CASES: [(&[&str], &str, Option<&str>); 24] = [
        (&["DEFAULT"], "alice@R.COM", Some("alice")),
        (&["DEFAULT"], "alice/host@R.COM", Some("alice")),
        (&["DEFAULT"], "alice@OTHER.COM", None),
        (&["DEFAULT"], "alice", Some("alice")),
        (&["DEFAULT"], "a/b/c@R.COM", None),
        (&["RULE:[1:$1@$0](.*@OTHER.COM)s/@.*//", "DEFAULT"], "Bob@OTHER.COM", Some("Bob")),
        (&["RULE:[1:$1@$0](.*@OTHER.COM)s/@.*//", "DEFAULT"], "alice@R.COM", Some("alice")),
        (&["RULE:[1:$1@$0](.*@OTHER.COM)s/@.*//", "DEFAULT"], "kafka/b1.x@OTHER.COM", None),
        (&["RULE:[2:$1](kafka)s/^.*$/broker/", "DEFAULT"], "kafka/b1.x@OTHER.COM", Some("broker")),
        (&["RULE:[2:$1](kafka)s/^.*$/broker/", "DEFAULT"], "alice/host@R.COM", Some("alice")),
        (&["RULE:[1:$1]/U"], "Bob@OTHER.COM", Some("BOB")),
        (&["RULE:[1:$1]L"], "Bob@OTHER.COM", Some("bob")),
        (&["RULE:[1:$1@$0]", "DEFAULT"], "alice@R.COM", None),
        (&["RULE:[1:$1](.*)s/[a-z]/x/g/U"], "Bob@OTHER.COM", Some("BXX")),
        (&["RULE:[1:$1](.*)s/(.)(.*)/$2$1/"], "alice@R.COM", Some("licea")),
        (&["RULE:[1:$1]s/a/b/L"], "alice@R.COM", Some("blice")),
        (&["RULE:[1:$3]"], "alice@R.COM", None),
        (&["RULE:[1:a$$1b$]"], "alice@R.COM", None),
        (&["nonsense"], "alice@R.COM", None),
        (&["DEFAULTx"], "alice@R.COM", None),
        (&["RULE:[1:$1]x"], "alice@R.COM", None),
        (&["RULE:[:$1]"], "alice@R.COM", None),
        (&["RULE:[1:$1](a.*)", "RULE:[1:x$1]"], "bob@R.COM", Some("xbob")),
        (&[], "alice@R.COM", None),
    ];

    #[test]
    fn names_are_mapped_as_in_kafka() {
        for (rules, name, expected) in KAFKA_CASES {
            let parsed = KerberosRules::parse("R.COM", rules.iter().copied());
            let mapped = parsed.ok().and_then(|rules| rules.apply(name).ok());
            assert_eq!(mapped.as_deref(), expected, "{rules:?} applied to {name}");
        }
    }

    #[test]
    fn overlong_names_match_no_pattern() {
        let rules = KerberosRules::parse("R", ["RULE:[2:$1$2]s/a*b|a/c/g"]).unwrap();
        let name = |len| format!("{}/a@R", "a".repeat(len - 1));
        assert!(rules.apply(&name(NAME_MAX)).is_ok_and(|name| name == "c".repeat(NAME_MAX)));
        assert!(rules.apply(&name(NAME_MAX + 1)).is_err());
    }
}
