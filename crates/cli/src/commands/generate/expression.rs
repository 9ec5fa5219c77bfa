//! PromQL templates that refer to the metrics table, so that metric names cannot be misspelt or outdated.

use ottla_metrics::Definition;

/// A PromQL template in which each `%` is a placeholder for the next metric in `metrics`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expression {
    pub(super) text: &'static str,
    pub(super) metrics: &'static [&'static Definition],
}

impl Expression {
    /// Renders the expression without a label filter.
    pub(super) fn render(&self) -> String {
        self.render_with_labels("")
    }

    /// Renders the expression, adding `labels` (such as `a='b',c='d'`) to the selector of every metric.
    pub(super) fn render_with_labels(&self, labels: &str) -> String {
        let mut parts = self.text.split('%');
        let mut out = parts.next().unwrap_or_default().to_owned();
        for (metric, part) in self.metrics.iter().zip(parts) {
            // A suffix after the placeholder, as in `%_count` or `%_sum`, belongs to the metric name.
            let suffix = part.find(|char: char| char != '_' && !char.is_ascii_alphabetic());
            let (suffix, rest) = part.split_at(suffix.unwrap_or(part.len()));
            out += &metric.prometheus_name();
            out += suffix;
            match rest.strip_prefix('{') {
                _ if labels.is_empty() => out += rest,
                Some(other_labels) => out += &format!("{{{labels},{other_labels}"),
                None => out += &format!("{{{labels}}}{rest}"),
            }
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use ottla_metrics::table::{BYTES_IN, TOTAL_TIME};

    use super::*;

    static RATE: Expression = Expression { text: "rate(%{topic=''}[1m])", metrics: &[&BYTES_IN] };
    static MEAN: Expression =
        Expression { text: "%_sum / %_count", metrics: &[&TOTAL_TIME, &TOTAL_TIME] };

    #[test]
    fn placeholders_are_replaced_by_metric_names() {
        let check = |expression: &Expression, unfiltered: &str, labelled: &str| {
            assert_eq!(expression.render(), unfiltered);
            assert_eq!(expression.render_with_labels("job='a'"), labelled);
        };
        check(
            &RATE,
            "rate(kafka_server_brokertopicmetrics_bytesin_total{topic=''}[1m])",
            "rate(kafka_server_brokertopicmetrics_bytesin_total{job='a',topic=''}[1m])",
        );
        check(
            &MEAN,
            "kafka_network_requestmetrics_totaltimems_sum / \
             kafka_network_requestmetrics_totaltimems_count",
            "kafka_network_requestmetrics_totaltimems_sum{job='a'} / \
             kafka_network_requestmetrics_totaltimems_count{job='a'}",
        );
    }
}
