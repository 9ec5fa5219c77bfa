//! Exports the running totals as time series, by scrape or push. Metric names match k6's Prometheus remote write.

use std::sync::Arc;
use std::time::Duration;

use axum::http::header::CONTENT_TYPE;
use ottla_metrics::{Format, Point, collector_error, render_points, write_points};
use ottla_net::Endpoint;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{OutputFormat, REMOTE_WRITE_URL_ENV_VAR, otlp};
use crate::aggregate::Stat;
use crate::clock::unix_time;
use crate::measurements::{SeriesKey, Tags};
use crate::metric::MetricKind;
use crate::plan::Scenario;
use crate::summary::Summary;

/// The interval between metric pushes; the same as in k6.
const PUSH_INTERVAL: Duration = Duration::from_secs(5);
/// Environment variable for the `Authorization` header. A command-line option would expose the value to other users of
/// the machine.
const AUTHORIZATION_ENV_VAR: &str = "OTTLA_LOAD_AUTHORIZATION";

#[derive(Clone, Default)]
struct Snapshot {
    points: Arc<[Point]>,
    /// The totals as an OTLP request with k6's OpenTelemetry names.
    otlp: Arc<[u8]>,
    /// The Unix time at which the counters started from zero.
    since: Duration,
    is_last: bool,
}

pub(super) struct SeriesExporter {
    latest: watch::Sender<Snapshot>,
    xk6_names: bool,
    has_otlp: bool,
    listeners: JoinSet<std::io::Result<()>>,
    pushers: JoinSet<Result<(), String>>,
    warnings: Arc<Mutex<Vec<String>>>,
}

impl SeriesExporter {
    pub(super) fn new(xk6_names: bool) -> Self {
        Self {
            latest: watch::Sender::default(),
            xk6_names,
            has_otlp: false,
            listeners: JoinSet::new(),
            pushers: JoinSet::new(),
            warnings: Arc::default(),
        }
    }

    /// Serves `/metrics` at `address`. A bare port binds to the loopback interface.
    pub(super) async fn serve(&mut self, address: &str) -> Result<(), String> {
        let port = address.trim_start_matches(':').parse::<u16>();
        let address = port.map_or_else(|_| address.to_owned(), |port| format!("127.0.0.1:{port}"));
        let listener = tokio::net::TcpListener::bind(&address)
            .await
            .map_err(|error| format!("failed to listen on {address}: {error}"))?;
        let latest = self.latest.subscribe();
        let scrape = move || {
            let text = render_points(Format::Prometheus, [(&[][..], &*latest.borrow().points)]);
            std::future::ready(([(CONTENT_TYPE, ottla_metrics::CONTENT_TYPE)], text))
        };
        let routes = axum::Router::new().route("/metrics", axum::routing::get(scrape));
        self.listeners.spawn(axum::serve(listener, routes).into_future());
        Ok(())
    }

    /// Starts pushing to `url`. A failed push is not retried, because the next one also contains the totals.
    pub(super) fn push_to(&mut self, format: OutputFormat, url: &str) -> Result<(), String> {
        // `identity_provider_with_crls` works for any HTTP endpoint, despite its name. For `https` URLs it trusts the
        // system's CA certificates.
        let mut endpoint = ottla_client::identity_provider_with_crls(
            url,
            None,
            ottla_cli_support::is_revocation_check_enabled(),
        )
        .map_err(|error| error.to_string())?;
        endpoint.connect_timeout = PUSH_INTERVAL;
        endpoint.answer_timeout = PUSH_INTERVAL;

        self.has_otlp |= format != OutputFormat::RemoteWrite;
        self.warnings.lock().extend(unsupported_variables(format));

        let latest = self.latest.subscribe();
        let warnings = Arc::clone(&self.warnings);
        self.pushers
            .spawn(async move { push_until_last(format, &endpoint, latest, &warnings).await });
        Ok(())
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        std::mem::take(&mut self.warnings.lock())
    }

    pub(super) fn publish(&self, summary: &Summary) {
        if !self.latest.is_closed() {
            let since = summary.started + summary.totals.from;
            self.latest.send_replace(Snapshot {
                points: collect_points(summary, self.xk6_names).into(),
                otlp: if self.has_otlp {
                    otlp::encode(summary, self.xk6_names).into()
                } else {
                    Arc::default()
                },
                since,
                is_last: false,
            });
        }
    }

    /// Pushes the final values. Returns an error message for each push that failed.
    pub(super) async fn finish(&mut self, summary: &Summary) -> Vec<String> {
        self.publish(summary);
        self.latest.send_modify(|latest| latest.is_last = true);
        std::mem::take(&mut self.pushers)
            .join_all()
            .await
            .into_iter()
            .filter_map(Result::err)
            .collect()
    }
}

/// A warning for each environment variable that configures this output in k6 but not here.
fn unsupported_variables(format: OutputFormat) -> impl Iterator<Item = String> {
    let prefix = if format == OutputFormat::RemoteWrite { "K6_PROMETHEUS_RW_" } else { "K6_OTEL_" };
    let supported = [REMOTE_WRITE_URL_ENV_VAR, otlp::PREFIX_ENV_VAR, otlp::SERVICE_ENV_VAR];
    std::env::vars_os()
        .filter_map(|(name, _)| name.into_string().ok())
        .filter(move |name| name.starts_with(prefix) && !supported.contains(&name.as_str()))
        .map(|name| format!("the environment variable {name} is not supported and has no effect"))
}

pub(super) fn series_tags(scenario: &Scenario, key: SeriesKey) -> Tags {
    let mut tags = scenario.tags.clone();
    if let Some((tag, value)) = key.metric.specific_tag().zip(key.tag_value) {
        tags.insert(tag.to_owned(), value.to_owned());
    }
    tags
}

fn collect_points(summary: &Summary, xk6_names: bool) -> Vec<Point> {
    let mut points = Vec::new();
    for ((key, scenario), values) in &summary.totals.series {
        let tags = summary
            .plan
            .scenarios
            .get(*scenario)
            .map(|it| series_tags(it, *key))
            .unwrap_or_default();
        let labels: Tags = tags
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(tag, value)| (label_name(&tag), value))
            .collect();

        let stats = match values.kind {
            MetricKind::Counter | MetricKind::Data => vec![(Stat::Count, "_total".to_owned())],
            MetricKind::Gauge => vec![(Stat::Value, String::new())],
            kind => Stat::for_kind(kind)
                .iter()
                .map(|stat| (*stat, format!("_{stat}").replace(['(', ')', '.'], "")))
                .collect(),
        };
        // Prometheus expects durations in seconds.
        let scale = if values.kind == MetricKind::Trend { 1e3 } else { 1.0 };

        for (stat, suffix) in stats {
            let Some(value) = values.stat(stat, summary.totals.seconds()) else { continue };
            points.extend(key.metric.names(xk6_names).map(|name| Point {
                name: format!("k6_{name}{suffix}"),
                is_counter: stat == Stat::Count,
                labels: labels.clone(),
                value: value / scale,
            }));
        }
    }

    points.sort_by(|one, other| one.name.cmp(&other.name));
    points
}

fn label_name(tag: &str) -> String {
    let name = tag.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
    if name.starts_with(|first: char| first.is_ascii_alphabetic()) {
        name
    } else {
        format!("tag_{name}")
    }
}

/// Pushes the latest snapshot at every interval, and the last one at once. Only the push of the last one can fail the
/// output; of the earlier failures, the first becomes a warning.
async fn push_until_last(
    format: OutputFormat,
    endpoint: &Endpoint,
    mut latest: watch::Receiver<Snapshot>,
    warnings: &Mutex<Vec<String>>,
) -> Result<(), String> {
    let mut has_warned = false;
    loop {
        let _ = tokio::time::timeout(PUSH_INTERVAL, latest.wait_for(|it| it.is_last)).await;
        let snapshot = latest.borrow().clone();
        let pushed = push(format, endpoint, &snapshot).await;

        if snapshot.is_last {
            return pushed.map_err(|reason| {
                format!("failed to push the final metrics to {endpoint}: {reason}")
            });
        }
        if let Err(reason) = pushed
            && !has_warned
        {
            has_warned = true;
            warnings.lock().push(format!("{endpoint}: {reason}"));
        }
    }
}

async fn push(format: OutputFormat, endpoint: &Endpoint, latest: &Snapshot) -> Result<(), String> {
    let authorization = std::env::var(AUTHORIZATION_ENV_VAR).ok();
    let mut headers =
        vec![("content-type", "application/x-protobuf"), ("user-agent", "ottla-load")];
    headers.extend(authorization.as_deref().map(|it| ("authorization", it)));

    let body = match format {
        OutputFormat::RemoteWrite => {
            headers.extend([
                ("content-encoding", "snappy"),
                ("x-prometheus-remote-write-version", "0.1.0"),
            ]);
            snap::raw::Encoder::new()
                .compress_vec(&encode_remote_write(&latest.points))
                .map_err(|error| error.to_string())?
        }
        // Send the Prometheus names too, unless a prefix is set: with k6's usual `k6_`, the two sets would collide.
        OutputFormat::Otlp if std::env::var_os(otlp::PREFIX_ENV_VAR).is_none() => {
            let times = (latest.since, unix_time());
            let points = write_points(&latest.points, &[("service.name", "ottla-load")], times);
            // Concatenated protobuf messages decode as one merged message.
            [&latest.otlp[..], &points].concat()
        }
        _ => latest.otlp.to_vec(),
    };

    let response = endpoint
        .send(&headers, body.into())
        .await
        .map_err(|error| ottla_types::format_with_causes(&error))?;

    let is_success = (200..300).contains(&response.status);
    let error = match format {
        OutputFormat::RemoteWrite => None,
        _ => collector_error(is_success, &response.body),
    };
    match error {
        None if is_success => Ok(()),
        message => Err(format!("status {} {}", response.status, message.unwrap_or_default())),
    }
}

/// Encodes a remote write 1.0 request, which requires labels sorted by name.
fn encode_remote_write(points: &[Point]) -> Vec<u8> {
    let timestamp = unix_time().as_millis() as i64;
    let series = points.iter().map(|point| {
        let mut labels = point.labels.clone();
        labels.insert("__name__".to_owned(), point.name.clone());
        let labels = labels.into_iter().map(|(name, value)| Label { name, value }).collect();
        TimeSeries { labels, samples: vec![Sample { value: point.value, timestamp }] }
    });
    WriteRequest { series: series.collect() }.encode_to_vec()
}

#[derive(Message)]
struct WriteRequest {
    #[prost(message, repeated, tag = "1")]
    series: Vec<TimeSeries>,
}

#[derive(Message)]
struct TimeSeries {
    #[prost(message, repeated, tag = "1")]
    labels: Vec<Label>,
    #[prost(message, repeated, tag = "2")]
    samples: Vec<Sample>,
}

#[derive(Message)]
struct Label {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    value: String,
}

#[derive(Message)]
struct Sample {
    #[prost(double, tag = "1")]
    value: f64,
    #[prost(int64, tag = "2")]
    timestamp: i64,
}
