//! The filter language of the record browser; `docs/develop/console.md` describes it.
//!
//! Anything that does not start with a field and an operator is plain text to search for, so that pasted text works.

use std::cmp::Ordering;

use ottla_client::ConsumedRecord;
use regex::bytes::{Regex, RegexBuilder};

use super::decode::{Decoded, Payload};
use super::json_path::{Step, any_value, unescape};

const FILTER_BYTES_MAX: usize = 1_000;
const TERMS_MAX: usize = 16;
/// Matching takes time in proportion to a pattern's compiled size.
const PATTERN_BYTES_MAX: usize = 32 << 10;
const TEXT_PATTERN_BYTES_MAX: usize = 1 << 20;
/// How much of a key or value a regular expression searches, because one match cannot be interrupted.
const REGEX_INPUT_MAX: usize = 1 << 20;
/// Opening and closing quotes, including those that word processors substitute.
const QUOTES: [(char, char); 4] = [('"', '"'), ('“', '”'), ('\'', '\''), ('‘', '’')];

/// Longer operators come before their prefixes.
const OPERATORS: [&str; 9] = ["==", "!=", "<=", ">=", "=", "<", ">", ":", "~"];

#[derive(Debug)]
pub(crate) struct Filter {
    expression: Expression,
    has_regex: bool,
}

#[derive(Debug)]
enum Expression {
    All(Vec<Self>),
    Any(Vec<Self>),
    Not(Box<Self>),
    Test(Field, Predicate),
}

#[derive(Debug)]
enum Field {
    /// The key, the value, and the headers' names and values.
    Anywhere,
    Key(Vec<Step>),
    Value(Vec<Step>),
    /// The headers with this name, or all.
    Header(Option<String>),
}

#[derive(Debug)]
enum Predicate {
    Contains(Regex),
    Matches(Regex),
    Compares(&'static [Ordering], Literal),
}

#[derive(Debug)]
struct Literal {
    text: String,
    /// A quoted literal is always text, never a number or null.
    is_quoted: bool,
}

impl Filter {
    /// Parses a filter; `None` if it is blank.
    pub(crate) fn parse(text: &str) -> Result<Option<Self>, String> {
        if text.len() > FILTER_BYTES_MAX {
            return Err(format!("the filter is longer than {FILTER_BYTES_MAX} bytes"));
        }
        let mut parser = Parser { rest: text.trim(), depth: 0, terms: 0, has_regex: false };
        let expression = (!parser.rest.is_empty()).then(|| parser.any()).transpose();
        expression
            .map(|it| it.map(|expression| Self { expression, has_regex: parser.has_regex }))
            .map_err(|reason| format!("invalid filter: {reason}"))
    }

    pub(super) fn matches(&self, record: &ConsumedRecord, decoded: &Decoded) -> bool {
        self.expression.matches(record, decoded)
    }

    /// Whether a regular expression does not see all of the record.
    pub(super) fn truncates(&self, decoded: &Decoded) -> bool {
        let mut contents = [&decoded.key, &decoded.value].into_iter().flat_map(|it| &it.content);
        self.has_regex && contents.any(|it| it.len() > REGEX_INPUT_MAX)
    }
}

impl Expression {
    fn matches(&self, record: &ConsumedRecord, decoded: &Decoded) -> bool {
        let (field, predicate) = match self {
            Self::All(all) => return all.iter().all(|it| it.matches(record, decoded)),
            Self::Any(any) => return any.iter().any(|it| it.matches(record, decoded)),
            Self::Not(inner) => return !inner.matches(record, decoded),
            Self::Test(field, predicate) => (field, predicate),
        };

        match field {
            Field::Key(path) => predicate.accepts_payload(&decoded.key, path),
            Field::Value(path) => predicate.accepts_payload(&decoded.value, path),
            Field::Header(None) => predicate.accepts_any_header(record),
            Field::Header(Some(wanted)) => record.headers.iter().any(|(name, value)| {
                name == wanted.as_bytes() && predicate.accepts(value.as_deref())
            }),
            Field::Anywhere => {
                predicate.accepts_payload(&decoded.key, &[])
                    || predicate.accepts_payload(&decoded.value, &[])
                    || predicate.accepts_any_header(record)
            }
        }
    }
}

impl Predicate {
    /// Tests the whole payload if `path` is empty, and otherwise the JSON values at `path`.
    fn accepts_payload(&self, payload: &Payload, path: &[Step]) -> bool {
        if path.is_empty() {
            return self.accepts(payload.content.as_deref());
        }

        let Some(json) = &payload.content else { return false };
        any_value(json, path, &|text| self.accepts(Some(text)))
    }

    /// Tests the name and the value of each header.
    fn accepts_any_header(&self, record: &ConsumedRecord) -> bool {
        record
            .headers
            .iter()
            .any(|(name, value)| self.accepts(Some(name)) || self.accepts(value.as_deref()))
    }

    fn accepts(&self, candidate: Option<&[u8]>) -> bool {
        match (self, candidate) {
            (Self::Contains(text), _) => candidate.is_some_and(|it| is_match(text, it)),
            (Self::Matches(pattern), _) => candidate
                .is_some_and(|it| is_match(pattern, it.get(..REGEX_INPUT_MAX).unwrap_or(it))),
            (Self::Compares(accepted, literal), None) => {
                !literal.is_quoted && literal.text == "null" && accepted.contains(&Ordering::Equal)
            }
            (Self::Compares(accepted, literal), Some(it)) => {
                literal.compare(it).is_some_and(|it| accepted.contains(&it))
            }
        }
    }
}

/// Searches the bytes as they are, and as the text that their JSON escapes stand for.
fn is_match(pattern: &Regex, bytes: &[u8]) -> bool {
    pattern.is_match(bytes) || unescape(bytes).is_some_and(|text| pattern.is_match(&text))
}

impl Literal {
    /// Rejects the notations of other tools, which would silently match something else.
    fn check(&self, operator: &str) -> Result<(), String> {
        let Self { text, is_quoted: false } = self else { return Ok(()) };
        let has_separator = text.contains(',') && text.replace(',', "").parse::<f64>().is_ok();
        if operator.starts_with(['<', '>']) && has_separator {
            return Err(format!("{text} is not a number; write numbers like 1000 or 0.5"));
        }
        if operator == "~" && text.len() > 2 && text.starts_with('/') && text.ends_with('/') {
            return Err(
                "write the regular expression without slashes, or in double quotes to match them"
                    .to_owned(),
            );
        }
        Ok(())
    }

    /// How `candidate` orders relative to this literal. A number compares only with numbers, and integers exactly.
    fn compare(&self, candidate: &[u8]) -> Option<Ordering> {
        let number = self.text.parse::<f64>().ok().filter(|it| it.is_finite() && !self.is_quoted);
        let Some(number) = number else { return Some(candidate.cmp(self.text.as_bytes())) };
        let candidate = std::str::from_utf8(candidate).ok()?.trim();
        match (candidate.parse::<i128>(), self.text.parse::<i128>()) {
            (Ok(candidate), Ok(literal)) => Some(candidate.cmp(&literal)),
            _ => candidate.parse::<f64>().ok()?.partial_cmp(&number),
        }
    }
}

struct Parser<'a> {
    /// The unparsed text, without leading whitespace.
    rest: &'a str,
    /// The number of open parentheses.
    depth: usize,
    terms: usize,
    has_regex: bool,
}

impl Parser<'_> {
    fn any(&mut self) -> Result<Expression, String> {
        let mut alternatives = vec![self.all()?];
        while self.keyword("or") || self.keyword("||") {
            alternatives.push(self.all()?);
        }
        Ok(Expression::Any(alternatives))
    }

    fn all(&mut self) -> Result<Expression, String> {
        let mut terms = vec![self.term()?];
        while !(self.rest.is_empty()
            || self.at_keyword("or")
            || self.at_keyword("||")
            || (self.depth > 0 && self.rest.starts_with(')')))
        {
            if !self.keyword("and") {
                self.keyword("&&");
            }
            terms.push(self.term()?);
        }
        Ok(Expression::All(terms))
    }

    fn term(&mut self) -> Result<Expression, String> {
        self.terms += 1;
        if self.terms > TERMS_MAX {
            return Err(format!(
                "it has more than {TERMS_MAX} terms; put a phrase in double quotes"
            ));
        }

        if self.keyword("not") {
            return Ok(Expression::Not(Box::new(self.term()?)));
        }
        if self.symbol("(") {
            self.depth += 1;
            let inner = self.any()?;
            self.depth -= 1;
            return if self.symbol(")") {
                Ok(inner)
            } else {
                Err("a ( has no ); to search for it, put the text in double quotes".to_owned())
            };
        }

        let (field, operator) = self.field_and_operator()?.unwrap_or((Field::Anywhere, ":"));
        let literal = self.literal()?;
        literal.check(operator)?;
        self.has_regex |= operator == "~";

        let predicate = match operator {
            ":" => Predicate::Contains(compile(
                RegexBuilder::new(&regex::escape(&literal.text)).case_insensitive(true),
                TEXT_PATTERN_BYTES_MAX,
            )?),
            "~" => Predicate::Matches(compile(
                RegexBuilder::new(&literal.text).unicode(false),
                PATTERN_BYTES_MAX,
            )?),
            "<" => Predicate::Compares(&[Ordering::Less], literal),
            ">" => Predicate::Compares(&[Ordering::Greater], literal),
            "<=" => Predicate::Compares(&[Ordering::Less, Ordering::Equal], literal),
            ">=" => Predicate::Compares(&[Ordering::Greater, Ordering::Equal], literal),
            // `=`, `==`, and `!=`, which is negated below.
            _ => Predicate::Compares(&[Ordering::Equal], literal),
        };

        let test = Expression::Test(field, predicate);
        Ok(if operator == "!=" { Expression::Not(Box::new(test)) } else { test })
    }

    /// Consumes a field name and its operator. Returns `None`, and consumes nothing, if this is text to search for.
    fn field_and_operator(&mut self) -> Result<Option<(Field, &'static str)>, String> {
        let (name, after_name) = self.rest.split_at(field_name_len(self.rest));
        let after = after_name.trim_start();
        let Some(operator) = OPERATORS.into_iter().find(|it| after.starts_with(it)) else {
            return Ok(None);
        };

        let (root, path) = name.split_at(name.find(['.', '[']).unwrap_or(name.len()));
        let field = match root {
            "key" => Field::Key(parse_path(path)?),
            "value" | "$" => Field::Value(parse_path(path)?),
            "header" | "headers" if path.is_empty() => Field::Header(None),
            "header" | "headers" => Field::Header(Some(
                path.trim_start_matches(['.', '[', '"']).trim_end_matches([']', '"']).to_owned(),
            )),
            // These cannot be filtered on, but `offset:5` and `offset=5` may be text to search for.
            "offset" | "partition" | "timestamp"
                if ![":", "="].contains(&operator) || after_name.starts_with(" =") =>
            {
                return Err(format!(
                    "select by {name} with Start and Partition, or did you mean value.{name}?"
                ));
            }
            // With spaces around it, the operator was not meant as text.
            _ if after_name.starts_with(' ') && operator != ":" => {
                return Err(format!("{name} is not a field; did you mean value.{name}?"));
            }
            _ => return Ok(None),
        };

        self.rest = after;
        self.symbol(operator);
        Ok(Some((field, operator)))
    }

    fn literal(&mut self) -> Result<Literal, String> {
        // An apostrophe without a partner is text.
        let quoted = QUOTES.into_iter().find_map(|(open, close)| {
            Some((
                self.rest.strip_prefix(open).filter(|it| close == '"' || it.contains(close))?,
                close,
            ))
        });
        let Some((quoted, close)) = quoted else {
            let end = self.rest.find(|c: char| c.is_whitespace() || (c == ')' && self.depth > 0));
            let (text, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
            self.rest = rest.trim_start();
            return match text {
                "" => Err("a value is missing".to_owned()),
                _ => Ok(Literal { text: text.to_owned(), is_quoted: false }),
            };
        };

        let mut text = String::new();
        let mut chars = quoted.chars();
        loop {
            match chars.next().ok_or_else(|| format!("a quote has no closing {close}"))? {
                next if next == close => break,
                '\\' if chars.as_str().starts_with([close, '\\']) => text.extend(chars.next()),
                other => text.push(other),
            }
        }

        self.rest = chars.as_str().trim_start();
        Ok(Literal { text, is_quoted: true })
    }

    /// A keyword at the end of the filter is text.
    fn at_keyword(&self, word: &str) -> bool {
        let split = self.rest.split_at_checked(word.len());
        split.is_some_and(|(start, after)| {
            start.eq_ignore_ascii_case(word) && after.starts_with([' ', '('])
        })
    }

    fn keyword(&mut self, word: &str) -> bool {
        let is_present = self.at_keyword(word);
        if is_present {
            self.rest = self.rest.split_at(word.len()).1.trim_start();
        }
        is_present
    }

    fn symbol(&mut self, symbol: &str) -> bool {
        self.rest.strip_prefix(symbol).map(|rest| self.rest = rest.trim_start()).is_some()
    }
}

/// The length of `text` up to the first space, operator or parenthesis outside double quotes.
fn field_name_len(text: &str) -> usize {
    let mut is_quoted = false;
    for (at, c) in text.char_indices() {
        if c == '"' {
            is_quoted = !is_quoted;
        } else if !is_quoted && (c.is_whitespace() || "=!<>:~()".contains(c)) {
            return at;
        }
    }
    text.len()
}

fn compile(builder: &mut RegexBuilder, size_max: usize) -> Result<Regex, String> {
    builder.size_limit(size_max).build().map_err(|error| {
        error
            .to_string()
            .lines()
            .last()
            .unwrap_or_default()
            .replace("error: ", "in the regular expression: ")
    })
}

/// Parses steps such as `.name`, `[0]`, `[*]` and `["a name"]`.
pub(super) fn parse_path(path: &str) -> Result<Vec<Step>, String> {
    let invalid = || format!("the path {path} must consist of .name, [0] and [\"name\"]");
    let mut steps = Vec::new();
    let mut rest = path;
    while !rest.is_empty() {
        let (step, after) = if let Some(quoted) = rest.strip_prefix("[\"") {
            quoted
                .split_once("\"]")
                .map(|(name, after)| (Some(Step::Field(name.to_owned())), after))
        } else if let Some(after) = rest.strip_prefix("[*]") {
            Some((None, after))
        } else if let Some(index) = rest.strip_prefix('[') {
            index
                .split_once(']')
                .and_then(|(index, after)| Some((Some(Step::Index(index.parse().ok()?)), after)))
        } else {
            let split = rest
                .strip_prefix('.')
                .map(|it| it.split_at(it.find(['.', '[']).unwrap_or(it.len())));
            split
                .filter(|(name, _)| !name.is_empty())
                .map(|(name, after)| (Some(Step::Field(name.to_owned())), after))
        }
        .ok_or_else(invalid)?;
        steps.extend(step);
        rest = after;
    }
    Ok(steps)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ottla_testkit::{Random, case_count};
    use ottla_types::{Offset, PartitionIndex};

    use super::*;

    const VALUE: &str = r#"{"id":9007199254740993,"total":12.5,"user":{"name":"Zoë","url":"http://a/b"},
        "items":[{"sku":"a-1"},{"sku":"b-2"}],"a b":true,"note":null,"zip":"00501"}"#;

    fn matches(filter: &str, value: Option<&'static str>) -> Result<bool, String> {
        let mut record = ConsumedRecord::new("t", PartitionIndex(0), Offset(0));
        record.headers =
            vec![(Bytes::from("trace.id"), Some(Bytes::from("abc"))), (Bytes::from("empty"), None)];
        let decoded = Decoded {
            key: Payload::raw(Some(Bytes::from("user:42"))),
            value: Payload::raw(value.map(Bytes::from)),
        };
        Ok(Filter::parse(filter)?.is_none_or(|it| it.matches(&record, &decoded)))
    }

    #[test]
    fn filters_select_by_text_field_and_path() {
        let accepted = r#" |ZOË|user:42|http://a/b|trace.id|abc zoë|"a b"|"sku":"a-1"|{"sku":"b-2"}|key:USER|key = user:42
            |value.id = 9007199254740993|$.total>12|value.total <= 12.50|value.user.name == Zoë|value.user:zoë
            |value.items.sku = b-2|value.items[*].sku = b-2|value.items[0].sku = a-1|value["a b"] = true|value.note = null
            |value.missing != 1|value.zip = 501|value.zip = "00501"|header.trace.id = abc|header.empty = null|headers:trace
            |key ~ ^user:\d+$|key ~ "(a|r):"|nothing or zoë|not nothing|zoë and (nothing OR not(key:x))|not"#;
        let rejected = r#"nothing|key:zoë|value:42"x|zoë nothing|value.id = 9007199254740992|value.total > 12.5
            |value.items[1].sku = a-1|value.user.name = zoë|value.user.name > 1|value.zip = "501"|value = null
            |header.trace = abc|key.id = 42|not zoë|nothing and zoë or nothing|value.name = Zoë"#;
        for (filters, expected) in [(accepted, true), (rejected, false)] {
            for filter in filters.replace("(a|r)", "(a¦r)").split('|') {
                assert_eq!(
                    matches(&filter.replace('¦', "|"), Some(VALUE)),
                    Ok(expected),
                    "{filter}"
                );
            }
        }
        for filter in ["key = 'user:42' && zoë", "nothing || value.user.name = “Zoë”", "not 'tis"]
        {
            assert_eq!(matches(filter, Some(VALUE)), Ok(true), "{filter}");
        }
        assert_eq!(matches("value = null", None), Ok(true));
        assert_eq!(matches("value = \"null\" or value.a = null", None), Ok(false));
    }

    #[test]
    fn text_is_found_in_json_that_escapes_it() {
        const ESCAPED: &str =
            r#"{"a":"M\u00fcller \ud83d\ude00 a\/b say \"hi\"","b":"\\u00e9 \ud83d \u12"}"#;

        for filter in
            ["MÜLLER", "value:Müller", "😀", "a/b", r#""say \"hi\"""#, "u00fc", "value ~ a/b"]
        {
            assert_eq!(matches(filter, Some(ESCAPED)), Ok(true), "{filter}");
        }
        assert_eq!(matches("é", Some(ESCAPED)), Ok(false));
    }

    #[test]
    fn invalid_filters_are_explained() {
        for (filter, expected) in [
            ("(a or b", "a ( has no )"),
            ("\"a", "has no closing"),
            ("value.total > 1,000", "1,000 is not a number"),
            ("key ~ /a+/", "without slashes"),
            ("offset>5", "select by offset with Start"),
            ("key =", "a value is missing"),
            ("total > 5", "did you mean value.total?"),
            ("value..a = 1", "the path ..a must consist"),
            ("key ~ [a", "in the regular expression: unclosed character class"),
            ("key ~ (a{1000}){1000}", "exceeds size limit"),
            (&"(".repeat(1_000), "more than 16 terms"),
            (&"a".repeat(1_001), "longer than 1000 bytes"),
        ] {
            let message = matches(filter, None).unwrap_err();
            assert!(message.contains(expected), "{filter}: {message}");
        }
    }

    #[test]
    fn no_filter_or_value_causes_a_panic() {
        const PARTS: [&str; 20] = [
            "key", "value", "header", ".", "[", "]", "\"", "\\", "(", ")", " ", " or ", "not ",
            "=", ":", "~", "é", "0", "*", "$",
        ];
        let mut random = Random::new(ottla_testkit::seed(1));
        let filters = (0..case_count(3_000))
            .map(|_| String::from_iter((0..random.below(10)).map(|_| *random.choose(&PARTS))));
        assert!(0 < filters.filter(|filter| matches(filter, Some(VALUE)).is_ok()).count());
        assert_eq!(matches("value.a = 1", Some("[".repeat(1_000_000).leak())), Ok(false));
    }
}
