//! Command results: one value, rendered as text, JSON or YAML.
//!
//! JSON and YAML are the serialised value, so its field names are a public interface: fields may be added, but not
//! removed or renamed.

use clap::ValueEnum;
use ottla_admin::{Exit, Failure};
use serde::Serialize;

use crate::escape::{escape_controls, escape_json};
use crate::table::Table;

/// Output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Human-readable text
    #[default]
    Text,
    /// JSON
    Json,
    /// YAML
    Yaml,
}

/// A result with both a human-readable and a machine-readable form.
pub trait Render: Serialize {
    /// Writes the human-readable form.
    fn text(&self, text: &mut Text);
}

/// A table row. A `Vec` of rows implements [`Render`] as a single table.
pub trait TableRow: Serialize {
    /// The column names.
    const HEADER: &'static [&'static str];

    /// The text of each column.
    fn cells(&self) -> Vec<String>;
}

impl<R: TableRow> Render for Vec<R> {
    fn text(&self, text: &mut Text) {
        let mut table = Table::new(R::HEADER);
        self.iter().for_each(|row| table.row(row.cells()));
        text.table(&table);
    }
}

/// A builder for text output.
#[derive(Debug, Default)]
pub struct Text {
    out: String,
    no_header: bool,
}

impl Text {
    /// Returns the accumulated text.
    pub fn into_string(self) -> String {
        self.out
    }

    /// Adds a line, and escapes its control characters, including line feeds.
    pub fn line(&mut self, line: impl AsRef<str>) {
        self.styled_line(escape_controls(line.as_ref()));
    }

    /// Adds a line that may have colours.
    pub fn styled_line(&mut self, line: impl AsRef<str>) {
        self.out.push_str(line.as_ref());
        self.out.push('\n');
    }

    /// Adds a label and its value, padding the label to a fixed width.
    pub fn field(&mut self, label: &str, value: impl AsRef<str>) {
        self.line(format!("{label:<16}{}", value.as_ref()));
    }

    /// Adds a table.
    pub fn table(&mut self, table: &Table) {
        self.out.push_str(&table.render(!self.no_header));
    }

    /// Adds an empty line, unless it would be the first.
    pub fn blank_line(&mut self) {
        if !self.out.is_empty() {
            self.out.push('\n');
        }
    }
}

/// Renders a result in the given output format.
pub(crate) fn render(
    value: &impl Render,
    format: OutputFormat,
    no_header: bool,
) -> Result<String, Failure> {
    let to_failure = |error: String| Failure::new(Exit::Failed, error);
    match format {
        OutputFormat::Text => {
            let mut text = Text { out: String::new(), no_header };
            value.text(&mut text);
            Ok(text.into_string())
        }
        OutputFormat::Json => {
            let json =
                serde_json::to_string_pretty(value).map_err(|e| to_failure(e.to_string()))?;
            Ok(escape_json(&json) + "\n")
        }
        OutputFormat::Yaml => serde_norway::to_string(value).map_err(|e| to_failure(e.to_string())),
    }
}

/// Formats a list as `1,2,3`, or `-` if it is empty.
pub(crate) fn format_list<T: ToString>(items: &[T]) -> String {
    if items.is_empty() {
        return "-".to_owned();
    }
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// Formats an optional value, or `-` if it is `None`.
pub(crate) fn format_or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use ottla_admin::text::format_bytes;

    use super::*;

    #[derive(Serialize)]
    struct Sample {
        name: &'static str,
        size_bytes: u64,
        leader: Option<u32>,
    }

    impl Render for Sample {
        fn text(&self, text: &mut Text) {
            text.blank_line();
            text.field("name", self.name);
            let mut table = Table::new(&["size", "leader"]);
            table.row([format_bytes(self.size_bytes), format_or_dash(self.leader)]);
            text.table(&table);
        }
    }

    #[test]
    fn renders_as_text_json_and_yaml() {
        let sample = Sample { name: "a", size_bytes: 3_300, leader: None };
        assert_eq!(
            render(&sample, OutputFormat::Text, false).unwrap(),
            "name            a\nSIZE     LEADER\n3.2 KiB       -\n"
        );
        assert_eq!(
            render(&sample, OutputFormat::Json, false).unwrap(),
            "{\n  \"name\": \"a\",\n  \"size_bytes\": 3300,\n  \"leader\": null\n}\n"
        );
        assert_eq!(
            render(&sample, OutputFormat::Yaml, false).unwrap(),
            "name: a\nsize_bytes: 3300\nleader: null\n"
        );
        assert!(!render(&sample, OutputFormat::Text, true).unwrap().contains("SIZE"));
    }

    #[test]
    fn name_cannot_add_a_line_or_control_the_terminal() {
        let sample = Sample { name: "a\nb\u{1b}\u{9b}", size_bytes: 0, leader: None };
        let mut text = Text::default();

        text.line(format!("group {}", sample.name));
        assert_eq!(text.into_string(), "group a\\nb\\u{1b}\\u{9b}\n");

        for (format, lines) in
            [(OutputFormat::Text, 3), (OutputFormat::Json, 5), (OutputFormat::Yaml, 3)]
        {
            let output = render(&sample, format, false).unwrap();
            assert_eq!(output.matches(char::is_control).count(), lines, "{output}");
        }
    }
}
