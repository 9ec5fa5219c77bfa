//! A single rule: its pattern and the metric that it produces.

use ottla_pattern::Dialect;
use regex::bytes::{Captures, Regex, RegexBuilder};

use super::Bean;
use super::config::{Config, RuleConfig};
use super::naming::{sanitize, snake_case, strip_reserved_suffixes};
use crate::text::{FamilyKind, format_labels};

/// A compiled rule.
#[derive(Debug)]
pub(super) struct Rule {
    pattern: Pattern,
    name: Option<Template>,
    labels: Vec<(Template, Template)>,
    help: Option<Template>,
    value: Option<Template>,
    factor: f64,
    kind: FamilyKind,
    snake_case: bool,
    lowercase_name: bool,
    lowercase_labels: bool,
    infers_counters: bool,
}

/// The metric that a rule produces for an attribute.
#[derive(Debug)]
pub(super) struct Sample {
    /// The name without the `_total` suffix of counters.
    pub(super) name: Box<str>,
    /// Labels in braces, or empty.
    pub(super) labels: Box<str>,
    pub(super) kind: FamilyKind,
    /// The rule's help text, if it has one.
    pub(super) help: Option<Box<str>>,
    /// The value, if the rule overrides the attribute's value.
    pub(super) value: Option<f64>,
    pub(super) factor: f64,
}

impl Rule {
    /// # Errors
    /// Returns a message if the rule is invalid.
    pub(super) fn new(rule: RuleConfig, config: &Config) -> Result<Self, String> {
        if rule.name.is_none() && (rule.labels.is_some() || rule.help.is_some()) {
            return Err("labels and help require a name".to_owned());
        }
        if rule.pattern.is_none() && (rule.name.is_some() || rule.value.is_some()) {
            return Err("a name or value requires a pattern".to_owned());
        }

        // Ignore a `.*` pattern in a rule without a name or value. It matches everything anyway, but would count as
        // depending on the attribute's value, which prevents caching.
        let is_default = rule.name.is_none() && rule.value.is_none();
        let pattern = rule.pattern.filter(|pattern| !(is_default && pattern == ".*"));
        let pattern = Pattern::new(pattern.as_deref().unwrap_or_default())?;

        let template = |text: String| Template::new(&text, &pattern.full_regex);
        let factor = match rule.value_factor.map(|factor| factor.into_string()) {
            Some(text) => text.trim().parse().unwrap_or(1.0),
            None => 1.0,
        };
        let kind = match rule.kind.as_deref() {
            Some("COUNTER") => FamilyKind::Counter,
            Some("GAUGE") => FamilyKind::Gauge,
            _ => FamilyKind::Unknown,
        };
        let labels = rule.labels.unwrap_or_default().into_iter();

        Ok(Self {
            name: rule.name.map(template).transpose()?,
            labels: labels
                .map(|(name, value)| Ok((template(name)?, template(value)?)))
                .collect::<Result<_, String>>()?,
            help: rule.help.map(template).transpose()?,
            value: rule.value.map(|value| template(value.into_string())).transpose()?,
            factor,
            kind,
            snake_case: rule.attr_name_snake_case,
            lowercase_name: config.lowercase_output_name,
            lowercase_labels: config.lowercase_output_label_names,
            infers_counters: config.infer_counter_type_from_name,
            pattern,
        })
    }

    /// Whether the rule's result for this MBean may depend on the attribute's value.
    pub(super) fn may_read_value(&self, bean: &str) -> bool {
        self.pattern.may_read_value(bean)
    }

    /// Applies the rule. If it matches, later rules are not tried, even if it yields no sample.
    pub(super) fn apply(&self, bean: &Bean<'_>, attribute: &str, value: &str) -> RuleMatch {
        let attribute = match self.snake_case {
            true => snake_case(attribute),
            false => attribute.to_owned(),
        };
        let text = format!("{}{attribute}: {value}", bean.text);
        match self.pattern.full_regex.captures(text.as_bytes()) {
            Some(captures) => RuleMatch::Matched(self.build_sample(bean, &attribute, &captures)),
            None => RuleMatch::NoMatch,
        }
    }

    fn build_sample(
        &self,
        bean: &Bean<'_>,
        attribute: &str,
        captures: &Captures<'_>,
    ) -> Option<Sample> {
        let value = match &self.value {
            // If the rule's `value` does not expand to a number, there is no sample. An empty `value` counts as unset.
            Some(value) if !value.0.is_empty() => Some(value.expand(captures).trim().parse().ok()?),
            _ => None,
        };

        let (name, pairs) = match &self.name {
            Some(name) => {
                let rule_labels = self
                    .labels
                    .iter()
                    .map(|(label, value)| (label.expand(captures), value.expand(captures)))
                    .filter(|(_, value)| !value.is_empty());
                (name.expand(captures), bean.labels.iter().cloned().chain(rule_labels).collect())
            }
            None => {
                let (name, mut pairs) = bean.default_name(attribute);
                pairs.extend(bean.labels.iter().cloned());
                (name, pairs)
            }
        };

        let name = lowercase_if(sanitize(&name), self.lowercase_name);
        if name.is_empty() {
            return None;
        }

        let is_counter = self.infers_counters && name.ends_with("_total");
        Some(Sample {
            name: strip_reserved_suffixes(&name).into(),
            labels: self.format_labels(pairs).into(),
            kind: if is_counter { FamilyKind::Counter } else { self.kind },
            help: self.help.as_ref().map(|help| help.expand(captures).into()),
            value,
            factor: self.factor,
        })
    }

    /// Sanitizes the labels and sorts them by name, as the Prometheus Java client does.
    fn format_labels(&self, pairs: Vec<(String, String)>) -> String {
        let sanitize_label = |(name, value): (String, String)| {
            (lowercase_if(sanitize(&name), self.lowercase_labels).replace(':', "_"), value)
        };
        let mut pairs: Vec<_> = pairs.into_iter().map(sanitize_label).collect();
        pairs.retain(|(name, _)| !name.is_empty());
        pairs.sort_by(|(one, _), (other, _)| one.cmp(other));
        // Duplicate labels would make the output invalid. (jmx_exporter fails the entire scrape instead.)
        pairs.dedup_by(|(one, _), (other, _)| one == other);
        format_labels(pairs.iter().map(|(name, value)| (name.as_str(), value.as_str())))
    }
}

#[derive(Debug)]
pub(super) enum RuleMatch {
    /// The rule does not match; the next rule is tried.
    NoMatch,
    Matched(Option<Sample>),
}

fn lowercase_if(name: String, lower: bool) -> String {
    if lower { name.to_lowercase() } else { name }
}

#[derive(Debug)]
struct Pattern {
    full_regex: Regex,
    /// The MBean part of the pattern, if it can be split off. If it does not match, the full pattern cannot match
    /// either.
    bean_regex: Option<Regex>,
    reads_value: bool,
}

impl Pattern {
    fn new(text: &str) -> Result<Self, String> {
        // Wrap the pattern as jmx_exporter does. The leading `.*` must stay greedy, or groups would capture other text.
        let full_regex = compile(&format!("^.*(?:{text}).*$"))?;
        let halves =
            text.rfind(ATTRIBUTE_SEPARATOR).map(|at| text.split_at(at + ATTRIBUTE_SEPARATOR.len()));
        match halves
            .filter(|(bean, attribute)| is_self_contained(bean) && is_self_contained(attribute))
        {
            Some((bean, attribute)) => {
                let reads_value = !cannot_match_value(attribute);
                Ok(Self { full_regex, bean_regex: Some(compile(bean)?), reads_value })
            }
            None => Ok(Self { full_regex, bean_regex: None, reads_value: !text.is_empty() }),
        }
    }

    fn may_read_value(&self, bean: &str) -> bool {
        let may_match = |bean_regex: &Regex| bean_regex.is_match(bean.as_bytes());
        self.reads_value && self.bean_regex.as_ref().is_none_or(may_match)
    }
}

/// What cannot be translated, such as `(?x)`, is read in the syntax of the `regex` crate, as in release 0.1.2.
fn compile(text: &str) -> Result<Regex, String> {
    match Dialect::Java.translate(text) {
        Ok(translated) => Regex::new(&translated).map_err(|error| error.to_string()),
        // `\w` and `\d` match only ASCII in Java.
        Err(error) => RegexBuilder::new(text).unicode(false).build().map_err(|_| error.to_string()),
    }
}

/// Separates the MBean name from the attribute in the text that rules match. It cannot occur in a numeric value.
const ATTRIBUTE_SEPARATOR: &str = "><>";

/// Whether part of a regex is valid on its own: its brackets are balanced, and it has no top-level alternation.
fn is_self_contained(part: &str) -> bool {
    let mut depth = 0_usize;
    let mut escaped = false;
    for char in part.chars() {
        match char {
            _ if escaped => {}
            '(' | '[' => depth += 1,
            ')' | ']' if depth == 0 => return false,
            ')' | ']' => depth -= 1,
            '|' if depth == 0 => return false,
            _ => {}
        }
        escaped = char == '\\' && !escaped;
    }
    depth == 0
}

/// Whether `tail`, the attribute part of a regex, can never match past the attribute name into the value.
fn cannot_match_value(tail: &str) -> bool {
    let tail = tail.replace("\\d", "").replace("\\w", "").replace("(?:", "(");
    tail.chars().all(|char| char.is_ascii_alphanumeric() || "_-()[]|+*?".contains(char))
}

/// A replacement string with capture group references, in the syntax of `java.util.regex.Matcher`.
#[derive(Debug)]
struct Template(Vec<TemplatePart>);

#[derive(Debug)]
enum TemplatePart {
    Text(String),
    Group(usize),
}

impl Template {
    fn new(text: &str, pattern: &Regex) -> Result<Self, String> {
        let mut pieces = Vec::new();
        let mut literal = String::new();
        let mut rest = text;
        while let Some(char) = rest.chars().next() {
            rest = &rest[char.len_utf8()..];
            match char {
                '$' => {
                    let (group, length) = parse_group_reference(rest, pattern)
                        .ok_or_else(|| format!("`{text}` refers to a group that does not exist"))?;
                    pieces.push(TemplatePart::Text(std::mem::take(&mut literal)));
                    pieces.push(TemplatePart::Group(group));
                    rest = &rest[length..];
                }
                '\\' => {
                    let escaped = rest.chars().next();
                    literal.extend(escaped);
                    rest = &rest[escaped.map_or(0, char::len_utf8)..];
                }
                other => literal.push(other),
            }
        }

        pieces.push(TemplatePart::Text(literal));
        pieces.retain(|piece| !matches!(piece, TemplatePart::Text(text) if text.is_empty()));
        Ok(Self(pieces))
    }

    fn expand<'a>(&'a self, captures: &'a Captures<'_>) -> String {
        let text = |piece: &'a TemplatePart| match piece {
            TemplatePart::Text(text) => text.into(),
            TemplatePart::Group(group) => {
                let bytes = captures.get(*group).map_or(&[][..], |group| group.as_bytes());
                String::from_utf8_lossy(bytes)
            }
        };
        self.0.iter().map(text).collect()
    }
}

/// Parses the group reference that follows a `$`. Returns the group index and the length of the reference.
fn parse_group_reference(text: &str, pattern: &Regex) -> Option<(usize, usize)> {
    if let Some((name, _)) = text.strip_prefix('{').and_then(|text| text.split_once('}')) {
        let group = pattern.capture_names().position(|known| known == Some(name))?;
        return Some((group, name.len() + 2));
    }
    // Consume only as many digits as form an existing group number: with nine groups, `$10` is `$1` followed by `0`.
    let digits = text.len() - text.trim_start_matches(|char: char| char.is_ascii_digit()).len();
    let numbers = (1..=digits).filter_map(|length| Some((text[..length].parse().ok()?, length)));
    numbers.take_while(|(group, _)| *group < pattern.captures_len()).last()
}
