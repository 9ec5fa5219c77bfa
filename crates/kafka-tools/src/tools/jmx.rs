//! `kafka-jmx`. Ottla has no Java RMI, so MBeans are read from the node's `/jolokia/` endpoint.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ottla_net::Endpoint;
use serde_json::{Value, json};

use crate::early_exit::{EarlyExit, ToolResult};
use crate::handle_help_or_version;
use crate::java::{format_double, format_list};
use crate::java_time::{format_local, now, to_strftime};
use crate::joptsimple::{ArgumentKind, OptionSpec, Options, flag, option_with_argument};
use crate::output::print_bytes;

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument(
        "object-name",
        "name",
        "An MBean name or pattern; may be repeated. All MBeans by default.",
    ),
    option_with_argument("attributes", "name", "Comma-separated attributes to report."),
    option_with_argument(
        "reporting-interval",
        "ms",
        "The interval between reports; 2000 by default. With -1, report once.",
    ),
    OptionSpec {
        name: "one-time",
        argument: ArgumentKind::Optional("one-time"),
        about: "Report once.",
    },
    option_with_argument(
        "date-format",
        "format",
        "The timestamp format, as a Java SimpleDateFormat pattern.",
    ),
    option_with_argument(
        "jmx-url",
        "service-url",
        "The address of the node's ottla.http.listener, as a JMX or HTTP URL.",
    ),
    option_with_argument("report-format", "report-format", "original, properties, csv or tsv."),
    option_with_argument("jmx-auth-prop", "jmx-auth-prop", "USER=PASSWORD for the HTTP listener."),
    option_with_argument("jmx-ssl-enable", "ssl-enable", "true if the HTTP listener uses TLS."),
    flag("wait", "Wait up to ten seconds for the MBeans to appear."),
];

const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a Jolokia response; large enough for all MBeans of a node with 100,000 partitions.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

struct MBeanQuery<'a> {
    endpoint: Endpoint,
    authorization: Option<String>,
    objects: Vec<&'a str>,
    attributes: Option<&'a str>,
}

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments)?;
    handle_help_or_version(&options, "Dump JMX values to standard output.")?;
    let query = MBeanQuery::new(&options)?;
    let date_format = options.value("date-format")?.map(to_strftime).transpose()?;
    let format = options.value("report-format")?.unwrap_or_default().to_lowercase();
    // A negative interval means a single report.
    let interval = u64::try_from(options.number("reporting-interval")?.unwrap_or(2_000_i64)).ok();

    let mut values = query.read_initial_values(options.has("wait")).await?;
    // The columns stay fixed even if MBeans appear or disappear later.
    let keys: Vec<String> = ["time".to_owned()].into_iter().chain(values.keys().cloned()).collect();
    let mut header = format!("\"{}\"\n", keys.join("\",\""));

    loop {
        let time = match &date_format {
            Some(date_format) => format_local(now(), date_format),
            None => now().to_string(),
        };
        values.insert("time".to_owned(), time);

        let cells = keys.iter().map(|key| (key, values.get(key).map_or("", String::as_str)));
        let text: String = match format.as_str() {
            "properties" => cells.map(|(key, value)| format!("{key}={value}\n")).collect(),
            "csv" => cells.map(|(key, value)| format!("{key},\"{value}\"\n")).collect(),
            "tsv" => cells.map(|(key, value)| format!("{key}\t{value}\n")).collect(),
            _ => {
                // The header precedes only the first row.
                let header = std::mem::take(&mut header);
                let row: Vec<_> = cells.map(|(_, value)| value).collect();
                format!("{header}{}\n", row.join(","))
            }
        };

        let is_stdout_open = print_bytes(text.as_bytes());
        if !is_stdout_open || options.has("one-time") {
            return Ok(());
        }
        let Some(millis) = interval else { return Ok(()) };

        tokio::time::sleep(Duration::from_millis(millis)).await;
        (values, _) = query.read().await?;
    }
}

impl<'a> MBeanQuery<'a> {
    fn new(options: &'a Options) -> ToolResult<Self> {
        let url = options.value("jmx-url")?.unwrap_or("127.0.0.1:9404");
        let encrypted = url.starts_with("https:")
            || options
                .value("jmx-ssl-enable")?
                .is_some_and(|text| text.eq_ignore_ascii_case("true"));
        let address =
            url.rsplit("://").next().and_then(|rest| rest.split('/').next()).unwrap_or_default();
        let host = if address.starts_with(':') { "localhost" } else { "" };
        let scheme = if encrypted { "https" } else { "http" };
        // `canonicalNaming=false` stops the keys in MBean names from being sorted, so names match Kafka's output.
        let url = format!("{scheme}://{host}{address}/jolokia/?canonicalNaming=false");

        let endpoint = ottla_client::identity_provider_with_crls(
            &url,
            None,
            ottla_cli_support::is_revocation_check_enabled(),
        );
        let mut endpoint =
            endpoint.map_err(|error| EarlyExit::fail_with_stderr(format!("--jmx-url: {error}")))?;
        endpoint.answer_max = MAX_RESPONSE_BYTES;

        let authorization = options
            .value("jmx-auth-prop")?
            .map(|pair| format!("Basic {}", STANDARD.encode(pair.replacen('=', ":", 1))));
        let objects =
            if options.has("object-name") { options.values("object-name") } else { vec!["*:*"] };
        Ok(Self { endpoint, authorization, objects, attributes: options.value("attributes")? })
    }

    async fn read_initial_values(&self, wait: bool) -> ToolResult<BTreeMap<String, String>> {
        let start = Instant::now();
        loop {
            let failure = match self.read().await {
                Ok((_, missing)) if wait && !missing.is_empty() => {
                    EarlyExit::fail_with_stderr(format!(
                        "Could not find all requested object names after {} ms. Missing {}",
                        WAIT_TIMEOUT.as_millis(),
                        missing.join(",")
                    ))
                }
                Ok((values, _)) if values.is_empty() => EarlyExit::fail_with_stderr(format!(
                    "No matched attributes for the queried objects {}.",
                    format_list(&self.objects)
                )),
                Ok((values, _)) => return Ok(values),
                Err(failure) => failure,
            };
            if !wait || start.elapsed() >= WAIT_TIMEOUT {
                return Err(failure);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Returns the attribute values, keyed by `MBEAN:ATTRIBUTE`, and the object names that match no MBean.
    async fn read(&self) -> ToolResult<(BTreeMap<String, String>, Vec<&'a str>)> {
        let read_error = |reason: String| {
            EarlyExit::fail_with_stderr(format!(
                "Could not read MBeans at {}: {reason}. The host and port in --jmx-url must match the node's ottla.http.listener.",
                self.endpoint
            ))
        };

        let reads: Value =
            self.objects.iter().map(|name| json!({"type": "read", "mbean": name})).collect();
        let response =
            self.endpoint.post_form(self.authorization.as_deref(), reads.to_string()).await;
        let response =
            response.map_err(|error| read_error(ottla_types::format_with_causes(&error)))?;
        if response.status == 401 {
            return Err(EarlyExit::fail_with_stderr(
                "Authentication failed. Pass the node's ottla.http.user and password as --jmx-auth-prop USER=PASSWORD",
            ));
        }

        let responses: Vec<Value> = serde_json::from_slice(&response.body)
            .map_err(|_| read_error(format!("status {}", response.status)))?;

        let mut values = BTreeMap::new();
        let mut missing = Vec::new();
        for (name, response) in self.objects.iter().zip(&responses) {
            match response.get("value") {
                // The value for a pattern has an entry for each matching MBean.
                Some(Value::Object(beans)) if name.contains(['*', '?']) => {
                    for (bean_name, bean) in beans {
                        self.collect_attributes(bean_name, bean, &mut values);
                    }
                }
                Some(bean) => self.collect_attributes(name, bean, &mut values),
                None => missing.push(*name),
            }
        }

        Ok((values, missing))
    }

    fn collect_attributes(&self, name: &str, bean: &Value, values: &mut BTreeMap<String, String>) {
        for (attribute, value) in bean.as_object().into_iter().flatten() {
            if self
                .attributes
                .is_none_or(|names| names.split(',').any(|wanted| wanted == attribute))
            {
                let text = match value.as_f64() {
                    Some(number) if value.is_f64() => format_double(number),
                    _ => value.as_str().map_or_else(|| value.to_string(), str::to_owned),
                };
                values.insert(format!("{name}:{attribute}"), text);
            }
        }
    }
}
