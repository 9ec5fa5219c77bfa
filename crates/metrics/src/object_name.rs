//! Object names and patterns, with the rules of `javax.management.ObjectName`.

/// `domain:key=value,...`. The domain and the values may contain wildcards, and a `*` property matches any additional
/// properties.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Name {
    domain: String,
    /// In their original order; values keep their quotes.
    properties: Vec<(String, String)>,
    /// Whether the name has a `*` property, which matches any additional properties.
    open: bool,
}

impl Name {
    /// # Errors
    /// Returns a message if the name is malformed.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let (domain, rest) = text.split_once(':').ok_or("Domain part must be specified")?;
        let mut name = Self { domain: domain.to_owned(), properties: Vec::new(), open: false };
        for part in split(rest) {
            if part == "*" {
                name.open = true;
                continue;
            }
            let (key, value) =
                part.split_once('=').ok_or_else(|| format!("Invalid key property: {part}"))?;
            name.properties.push((key.to_owned(), value.to_owned()));
        }
        if name.properties.is_empty() && !name.open {
            return Err("Key properties cannot be empty".to_owned());
        }
        Ok(name)
    }

    pub(crate) fn is_pattern(&self) -> bool {
        let wild = |text: &str| pieces(text).iter().any(|piece| !matches!(piece, Piece::Is(_)));
        self.open || wild(&self.domain) || self.properties.iter().any(|(_, value)| wild(value))
    }

    /// Whether `other`, which must not be a pattern, matches this name. Property order is ignored.
    pub(crate) fn matches(&self, other: &Self) -> bool {
        let same = self.properties.len() == other.properties.len();
        (same || (self.open && self.properties.len() < other.properties.len()))
            && fits(&self.domain, &other.domain)
            && self.properties.iter().all(|(key, value)| {
                other.properties.iter().any(|(other, found)| key == other && fits(value, found))
            })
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
        parts.extend(self.open.then(|| "*".to_owned()));
        parts.join(",")
    }

    /// The name as shown in Jolokia's responses, where patterns are in canonical order.
    pub(crate) fn text(&self) -> String {
        format!("{}:{}", self.domain, self.properties(self.is_pattern()))
    }
}

/// Splits a string at commas outside quotes.
fn split(text: &str) -> impl Iterator<Item = &str> {
    let (mut quoted, mut escaped) = (false, false);
    let parts = text.split(move |char| {
        let ends = char == ',' && !quoted;
        if char == '"' && !escaped {
            quoted = !quoted;
        }
        escaped = !escaped && char == '\\';
        ends
    });
    parts.filter(|part| !part.is_empty())
}

/// An element of a pattern.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Piece {
    Star,
    Any,
    Is(char),
}

/// Tokenizes a pattern. A backslash escapes the next character and is kept, because object names keep their
/// backslashes.
fn pieces(pattern: &str) -> Vec<Piece> {
    let mut escaped = false;
    let piece = |char| {
        let piece = match char {
            '*' if !escaped => Piece::Star,
            '?' if !escaped => Piece::Any,
            char => Piece::Is(char),
        };
        escaped = !escaped && char == '\\';
        piece
    };
    pattern.chars().map(piece).collect()
}

fn fits(pattern: &str, text: &str) -> bool {
    let (pattern, text) = (pieces(pattern), text.chars().collect::<Vec<_>>());
    let (mut at, mut seen) = (0, 0);
    // Backtracking point: where to resume if the last `*` has to match one more character.
    let mut again = None;
    while seen < text.len() {
        match (pattern.get(at), again) {
            (Some(Piece::Star), _) => {
                again = Some((at + 1, seen));
                at += 1;
            }
            (Some(piece), _) if [Piece::Any, Piece::Is(text[seen])].contains(piece) => {
                (at, seen) = (at + 1, seen + 1);
            }
            (_, Some((after, from))) => {
                again = Some((after, from + 1));
                (at, seen) = (after, from + 1);
            }
            (_, None) => return false,
        }
    }
    pattern[at..].iter().all(|piece| *piece == Piece::Star)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_fit_patterns() {
        let check = |pattern: &str, name: &str, expected: bool| {
            let (pattern, name) = (Name::parse(pattern).unwrap(), Name::parse(name).unwrap());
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
    fn patterns_are_known_and_shown_in_order() {
        let check = |text: &str, is_pattern: bool, shown: &str| {
            let name = Name::parse(text).unwrap();
            assert_eq!((name.is_pattern(), name.text().as_str()), (is_pattern, shown));
        };
        check("a:type=b,name=c", false, "a:type=b,name=c");
        check("a:type=b,name=*", true, "a:name=*,type=b");
        check("a:type=b,*", true, "a:type=b,*");
        check("a:x=\"a\\*\"", false, "a:x=\"a\\*\"");
        assert!(Name::parse("not a name").is_err());
        assert_eq!(Name::parse("a:").unwrap_err(), "Key properties cannot be empty");
    }
}
