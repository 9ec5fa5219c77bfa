//! Object names and patterns, with the rules of `javax.management.ObjectName`.

use crate::definition::Definition;

/// A JMX object name: `domain:key=value,...`. The domain and the values may contain wildcards, and a `*` property
/// matches any additional properties.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ObjectName {
    domain: String,
    /// The key-value pairs in their original order; quoted values keep their quotes.
    properties: Vec<(String, String)>,
    /// Whether the name has a `*` property, which matches any additional properties.
    is_property_pattern: bool,
}

impl ObjectName {
    /// # Errors
    /// Returns a message if the name is malformed.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let (domain, rest) = text.split_once(':').ok_or("Domain part must be specified")?;
        let mut name =
            Self { domain: domain.to_owned(), properties: Vec::new(), is_property_pattern: false };
        for part in split_properties(rest) {
            if part == "*" {
                name.is_property_pattern = true;
                continue;
            }
            let (key, value) =
                part.split_once('=').ok_or_else(|| format!("Invalid key property: {part}"))?;
            name.properties.push((key.to_owned(), value.to_owned()));
        }
        if name.properties.is_empty() && !name.is_property_pattern {
            return Err("Key properties cannot be empty".to_owned());
        }
        Ok(name)
    }

    pub(crate) fn is_pattern(&self) -> bool {
        let has_wildcard =
            |text: &str| tokenize(text).iter().any(|token| !matches!(token, GlobToken::Literal(_)));
        self.is_property_pattern
            || has_wildcard(&self.domain)
            || self.properties.iter().any(|(_, value)| has_wildcard(value))
    }

    /// Whether `other`, which must not be a pattern, matches this name. Property order is ignored.
    pub(crate) fn matches(&self, other: &Self) -> bool {
        let same_count = self.properties.len() == other.properties.len();
        (same_count || (self.is_property_pattern && self.properties.len() < other.properties.len()))
            && glob_matches(&self.domain, &other.domain)
            && self.properties.iter().all(|(key, value)| {
                other
                    .properties
                    .iter()
                    .any(|(other, found)| key == other && glob_matches(value, found))
            })
    }

    /// Whether a series of this definition can match, whatever its labels.
    pub(crate) fn may_match(&self, definition: &Definition) -> bool {
        let may_have = |(key, value): &(String, String)| match key.as_str() {
            key if definition.tags.contains(&key) => true,
            "type" => glob_matches(value, definition.kind),
            "name" => !definition.is_attribute && glob_matches(value, definition.name),
            _ => false,
        };
        glob_matches(&self.domain, definition.domain) && self.properties.iter().all(may_have)
    }

    pub(crate) fn domain(&self) -> &str {
        &self.domain
    }

    /// The properties, in alphabetical order if `canonical`.
    pub(crate) fn properties(&self, canonical: bool) -> String {
        let mut parts: Vec<String> =
            self.properties.iter().map(|(key, value)| format!("{key}={value}")).collect();
        if canonical {
            parts.sort_unstable();
        }
        parts.extend(self.is_property_pattern.then(|| "*".to_owned()));
        parts.join(",")
    }

    /// The name as Jolokia prints it: a pattern's properties are sorted, and other names keep their original order.
    pub(crate) fn display_name(&self) -> String {
        format!("{}:{}", self.domain, self.properties(self.is_pattern()))
    }
}

/// Splits a string at commas outside quotes.
fn split_properties(text: &str) -> impl Iterator<Item = &str> {
    let mut quoted = false;
    let mut escaped = false;
    let parts = text.split(move |char| {
        let is_separator = char == ',' && !quoted;
        if char == '"' && !escaped {
            quoted = !quoted;
        }
        escaped = !escaped && char == '\\';
        is_separator
    });
    parts.filter(|part| !part.is_empty())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum GlobToken {
    Star,
    AnyChar,
    Literal(char),
}

/// Tokenizes a pattern. A backslash escapes the next character. It is also kept as a literal token, because the names
/// being matched still contain their backslashes.
fn tokenize(pattern: &str) -> Vec<GlobToken> {
    let mut escaped = false;
    let token = |char| {
        let token = match char {
            '*' if !escaped => GlobToken::Star,
            '?' if !escaped => GlobToken::AnyChar,
            char => GlobToken::Literal(char),
        };
        escaped = !escaped && char == '\\';
        token
    };
    pattern.chars().map(token).collect()
}

fn glob_matches(pattern: &str, text: &str) -> bool {
    if !pattern.contains(['*', '?']) {
        return pattern == text;
    }

    let pattern = tokenize(pattern);
    let text = text.chars().collect::<Vec<_>>();
    let mut pattern_pos = 0;
    let mut text_pos = 0;
    // The pattern position after the last `*`, and the text position up to which that `*` matches so far.
    let mut backtrack = None;

    while text_pos < text.len() {
        match (pattern.get(pattern_pos), backtrack) {
            (Some(GlobToken::Star), _) => {
                backtrack = Some((pattern_pos + 1, text_pos));
                pattern_pos += 1;
            }
            (Some(token), _)
                if [GlobToken::AnyChar, GlobToken::Literal(text[text_pos])].contains(token) =>
            {
                pattern_pos += 1;
                text_pos += 1;
            }
            // A mismatch: let the last `*` match one more character, and resume after it.
            (_, Some((after_star, star_end))) => {
                pattern_pos = after_star;
                text_pos = star_end + 1;
                backtrack = Some((pattern_pos, text_pos));
            }
            (_, None) => return false,
        }
    }

    pattern[pattern_pos..].iter().all(|token| *token == GlobToken::Star)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_object_names() {
        let check = |pattern: &str, name: &str, expected: bool| {
            let (pattern, name) =
                (ObjectName::parse(pattern).unwrap(), ObjectName::parse(name).unwrap());
            assert_eq!(pattern.matches(&name), expected, "{pattern:?} {name:?}");
        };
        check("a:x=1,y=2", "a:y=2,x=1", true);
        check("a:x=1", "a:x=1,y=2", false);
        check("a:x=1,*", "a:x=1,y=2", true);
        check("a:x=1,*", "a:x=1", true);
        check("a:*", "a:x=1,y=2", true);
        check("a*:x=?,*", "abc:y=2,x=1", true);
        check("a:x=*b*c", "a:x=abbcxc", true);
        check("a:x=*b*c", "a:x=abbcx", false);
        check("a:x=1,y=2", "a:x=1,y=3", false);
        check("a:x=\"/p,q\"", "a:x=\"/p,q\"", true);
        check("a:x=\"/*\"", "a:x=\"/p,q\"", true);
        check("a:x=\"a\\*\"", "a:x=\"ab\"", false);
        check("a:x=\"a\\*\"", "a:x=\"a\\*\"", true);
        check("a:x=b\\*", "a:x=b\\", false);
    }

    #[test]
    fn patterns_are_detected_and_printed_in_canonical_order() {
        let check = |text: &str, is_pattern: bool, expected_text: &str| {
            let name = ObjectName::parse(text).unwrap();
            assert_eq!(
                (name.is_pattern(), name.display_name().as_str()),
                (is_pattern, expected_text)
            );
        };
        check("a:type=b,name=c", false, "a:type=b,name=c");
        check("a:type=b,name=*", true, "a:name=*,type=b");
        check("a:type=b,*", true, "a:type=b,*");
        check("a:x=\"a\\*\"", false, "a:x=\"a\\*\"");
        assert!(ObjectName::parse("not a name").is_err());
        assert_eq!(ObjectName::parse("a:").unwrap_err(), "Key properties cannot be empty");
    }
}
