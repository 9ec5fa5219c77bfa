//! The topics to consume, by name or by pattern.

use ottla_admin::topics::require_topic;
use ottla_admin::{Exit, Failure};
use ottla_client::{Admin, Client, ClientError, TopicMetadata};
use ottla_pattern::Dialect;
use regex::Regex;

use super::ConsumeArgs;

pub(super) struct Subscription {
    /// The topics that exist when the command starts.
    pub(super) topics: Vec<TopicMetadata>,
    /// With `--regex`, the patterns as one expression that matches whole names.
    pub(super) pattern: Option<TopicPattern>,
}

pub(super) struct TopicPattern {
    /// In RE2's syntax, as a group coordinator expects it.
    pub(super) text: String,
    regex: Regex,
}

impl TopicPattern {
    fn new(text: String) -> Result<Self, Failure> {
        // Release 0.1.2 read the `regex` crate's syntax, which RE2 rejects in part.
        let regex =
            Dialect::Re2.compile(&text).or_else(|error| Regex::new(&text).map_err(|_| error));

        match regex {
            Ok(regex) => Ok(Self { text, regex }),
            Err(error) => Err(Failure::usage(format!("invalid topic pattern {text}: {error}"))),
        }
    }
}

impl Subscription {
    /// Fails if a named topic does not exist, or if no topic matches and the command does not wait for new ones.
    pub(super) async fn resolve(
        admin: &Admin,
        args: &ConsumeArgs,
        waits: bool,
    ) -> Result<Self, Failure> {
        let mut this = Self { topics: Vec::new(), pattern: None };
        if !args.regex {
            for name in &args.topics {
                let topic = require_topic(admin, name).await;
                this.topics.push(topic.map_err(|failure| with_regex_hint(name, failure))?);
            }
            return Ok(this);
        }

        // Each pattern must be valid on its own, not only once they are joined.
        for pattern in &args.topics {
            TopicPattern::new(pattern.clone())?;
        }

        this.pattern = Some(TopicPattern::new(format!("^(?:{})$", args.topics.join("|")))?);
        this.topics = this.matching_topics(admin.client()).await?;
        if this.topics.is_empty() && !waits {
            let message = format!("no topic matches {}", args.topics.join(" or "));
            return Err(Failure::new(Exit::NotFound, message).with_hint(
                "A pattern is a regular expression for the whole name, such as 'orders.*'.",
            ));
        }
        Ok(this)
    }

    /// The topics that now match the pattern or have one of the names. A pattern never matches internal topics.
    pub(super) async fn matching_topics(
        &self,
        client: &Client,
    ) -> Result<Vec<TopicMetadata>, ClientError> {
        let names: Vec<&str> = self.topics.iter().map(|topic| topic.name.as_str()).collect();
        let requested = self.pattern.is_none().then_some(names.as_slice());
        let mut topics = client.metadata(requested, false).await?.topics;
        topics.retain(|topic| match &self.pattern {
            Some(pattern) => !topic.internal && pattern.regex.is_match(&topic.name),
            None => !topic.partitions.is_empty(),
        });
        Ok(topics)
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.topics.iter().map(|topic| topic.name.clone()).collect()
    }
}

/// Suggests `--regex` if the name of a missing topic looks like a pattern.
fn with_regex_hint(name: &str, failure: Failure) -> Failure {
    if failure.exit == Exit::NotFound && name.contains(['*', '^', '|', '[']) {
        return failure.with_hint("Add --regex to consume the topics that match a pattern.");
    }
    failure
}
