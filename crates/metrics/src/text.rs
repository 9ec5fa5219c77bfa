//! Writes the text exposition formats: Prometheus 0.0.4 and OpenMetrics 1.0.
//!
//! Callers provide the families and series; this module formats the lines. A series has the same name in both formats,
//! so that queries work with either.

use std::fmt::Write;

/// A text format for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// Prometheus text 0.0.4, which every client supports.
    #[default]
    Prometheus,
    /// OpenMetrics text 1.0.0.
    OpenMetrics,
}

impl Format {
    /// Chooses the format from an Accept header. Defaults to Prometheus if the header names neither format.
    pub fn negotiate(accept: &str) -> Self {
        let mut best = Self::default();
        let mut best_quality = 0.0;
        for range in accept.split(',') {
            let mut parts = range.split(';').map(str::trim);
            let media = parts.next().unwrap_or_default().to_ascii_lowercase();

            let mut quality = 1.0;
            let mut version = "1.0.0";
            for (name, value) in parts.filter_map(|part| part.split_once('=')) {
                match name.trim().to_ascii_lowercase().as_str() {
                    "q" => quality = value.trim().parse().unwrap_or(0.0),
                    "version" => version = value.trim().trim_matches('"'),
                    _ => {}
                }
            }

            let format = match media.as_str() {
                "application/openmetrics-text" if version == "1.0.0" => Self::OpenMetrics,
                "text/plain" | "text/*" | "*/*" => Self::Prometheus,
                _ => continue,
            };
            if best_quality < quality {
                best = format;
                best_quality = quality;
            }
        }

        best
    }

    /// The Content-Type header value for this format.
    pub const fn content_type(self) -> &'static str {
        match self {
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// The type of a family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FamilyKind {
    Counter,
    Gauge,
    Summary,
    Unknown,
}

/// The output buffer. Writing to a String cannot fail.
#[derive(Debug)]
pub(crate) struct TextWriter {
    out: String,
    format: Format,
}

impl TextWriter {
    pub(crate) fn new(format: Format) -> Self {
        Self { out: String::new(), format }
    }

    /// Writes a family's HELP and TYPE lines. `name` is the series name, including any `_total` suffix.
    pub(crate) fn write_family_header(&mut self, name: &str, kind: FamilyKind, help: &str) {
        let mut help = help.replace('\\', "\\\\").replace('\n', "\\n");
        let (name, kind) = match (self.format, kind) {
            (Format::Prometheus, FamilyKind::Counter) => (name, "counter"),
            (Format::OpenMetrics, FamilyKind::Counter) => match name.strip_suffix("_total") {
                Some(family) => (family, "counter"),
                // OpenMetrics requires counter series to end in `_total`. Use the type `unknown`, so that this series
                // keeps its name.
                None => (name, "unknown"),
            },
            (_, FamilyKind::Gauge) => (name, "gauge"),
            (_, FamilyKind::Summary) => (name, "summary"),
            (Format::Prometheus, FamilyKind::Unknown) => (name, "untyped"),
            (Format::OpenMetrics, FamilyKind::Unknown) => (name, "unknown"),
        };
        if self.format == Format::OpenMetrics {
            help = help.replace('"', "\\\"");
        }
        let _ = writeln!(self.out, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    /// Writes one series. `labels` is already formatted as `{name="value",...}`, or is empty.
    pub(crate) fn write_series(&mut self, name: &str, labels: &str, value: f64) {
        self.out.push_str(name);
        self.out.push_str(labels);
        let _ = match value {
            // Most values are integers, which are faster to format.
            value if value as i64 as f64 == value && value.abs() < 1e15 => {
                self.out.push(' ');
                self.out.push_str(itoa::Buffer::new().format(value as i64));
                self.out.push('\n');
                Ok(())
            }
            value if value.is_nan() => writeln!(self.out, " NaN"),
            value if value.is_infinite() && value > 0.0 => writeln!(self.out, " +Inf"),
            value if value.is_infinite() => writeln!(self.out, " -Inf"),
            value if value.fract() == 0.0 => writeln!(self.out, " {value}"),
            // Round, because scale factors such as 0.001 introduce floating-point noise.
            value => writeln!(self.out, " {}", (value * 1e6).round() / 1e6),
        };
    }

    pub(crate) fn len(&self) -> usize {
        self.out.len()
    }

    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.out.reserve(bytes);
    }

    /// Takes the buffered text; writing can continue afterwards.
    pub(crate) fn take(&mut self) -> String {
        std::mem::take(&mut self.out)
    }

    /// Writes the `# EOF` line that OpenMetrics requires; the Prometheus format has none.
    pub(crate) fn write_eof(&mut self) {
        if self.format == Format::OpenMetrics {
            self.out.push_str("# EOF\n");
        }
    }
}

/// Formats labels in braces; returns an empty string if there are none.
pub(crate) fn format_labels<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let mut out = String::new();
    write_labels(&mut out, pairs);
    out
}

/// Like [`format_labels`], but appends to `out`.
pub(crate) fn write_labels<'a>(
    out: &mut String,
    pairs: impl IntoIterator<Item = (&'a str, &'a str)>,
) {
    let start = out.len();
    for (name, value) in pairs {
        out.push(if out.len() == start { '{' } else { ',' });
        if name.contains('-') {
            out.push_str(&name.replace('-', "_"));
        } else {
            out.push_str(name);
        }

        out.push_str("=\"");
        write_label_value(out, value);
        out.push('"');
    }

    if start < out.len() {
        out.push('}');
    }
}

/// Appends `value`, with backslashes, quotes and line breaks escaped.
fn write_label_value(out: &mut String, value: &str) {
    if !value.contains(['\\', '"', '\n']) {
        out.push_str(value);
        return;
    }

    for char in value.chars() {
        match char {
            '\\' => out.push_str("\\\\"),
            '"' => out.push_str("\\\""),
            '\n' => out.push_str("\\n"),
            other => out.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_follows_accept_header() {
        let check = |accept: &str, expected: Format| {
            assert_eq!(Format::negotiate(accept), expected, "{accept}");
        };
        check("", Format::Prometheus);
        check("*/*", Format::Prometheus);
        check("text/html, application/json", Format::Prometheus);
        check("text/plain;version=0.0.4", Format::Prometheus);
        check("application/openmetrics-text; version=1.0.0", Format::OpenMetrics);
        check("application/openmetrics-text;version=0.0.1;q=0.9,*/*;q=0.1", Format::Prometheus);
        check("application/openmetrics-text;version=1.0.0;q=0", Format::Prometheus);
        check(
            "text/plain;q=0.2, Application/OpenMetrics-Text;Version=\"1.0.0\"",
            Format::OpenMetrics,
        );
        // The Accept headers of Prometheus 2 and 3.
        check(
            "application/openmetrics-text;version=1.0.0;q=0.5,application/openmetrics-text;version=0.0.1;q=0.4,\
             text/plain;version=0.0.4;q=0.3,*/*;q=0.2",
            Format::OpenMetrics,
        );
        check(
            "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,text/plain;version=1.0.0;q=0.4",
            Format::OpenMetrics,
        );
    }
}
