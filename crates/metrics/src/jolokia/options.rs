//! Jolokia's processing parameters, which limit and format values. They can be set in the query string of a GET or
//! POST, or per request in the body. The body takes precedence.
//!
//! `callback` (JSONP) is not supported, because it would let any web page read data that is meant only for this
//! machine.

use serde_json::{Map, Value, json};

use super::JavaException;

/// The supported parameters. A limit of 0 means unlimited.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Options {
    /// Whether an unknown attribute yields an error object as its value, instead of failing the request.
    pub(super) ignores_errors: bool,
    /// Whether object names list their properties in alphabetical order.
    pub(super) canonical: bool,
    pub(super) max_depth: usize,
    /// Maximum number of entries in a list or map.
    max_collection_size: usize,
    /// Maximum number of lists and maps.
    max_objects: usize,
    /// Whether integers are serialized as strings, for clients whose numbers have only 53 bits of precision.
    long_as_string: bool,
    includes_stack_trace: bool,
    serializes_exception: bool,
    omits_request: bool,
    /// Whether the response's content type is `text/plain`.
    is_text: bool,
}

impl Options {
    /// Applies the parameters of a query string.
    ///
    /// # Errors
    /// Returns a message if a value is invalid.
    pub(super) fn with_query(mut self, query: &[(String, String)]) -> Result<Self, String> {
        query.iter().try_for_each(|(name, value)| self.set(name, value))?;
        Ok(self)
    }

    /// Applies the parameters in a request's `config`.
    ///
    /// # Errors
    /// Returns a message if a value is invalid.
    pub(super) fn with_config(mut self, config: &Value) -> Result<Self, String> {
        for (name, value) in
            config.as_object().into_iter().flatten().filter(|(_, it)| !it.is_null())
        {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            self.set(name, &text)?;
        }
        Ok(self)
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let value = value.trim().to_lowercase();
        if value.is_empty() {
            return Ok(());
        }

        let invalid_value = || format!("Invalid value of {name} parameter");
        let flag = || match value.as_str() {
            "true" | "on" | "yes" | "y" | "1" => Ok(true),
            "false" | "off" | "no" | "n" | "0" => Ok(false),
            _ => Err(invalid_value()),
        };
        // As in Jolokia's agent, a negative limit is accepted and means unlimited.
        let limit = || {
            let limit = value.parse::<i32>().map_err(|_| invalid_value())?;
            Ok::<_, String>(usize::try_from(limit).unwrap_or_default())
        };

        match name {
            "ignoreErrors" => self.ignores_errors = flag()?,
            "canonicalNaming" => self.canonical = flag()?,
            "maxDepth" => self.max_depth = limit()?,
            "maxCollectionSize" => self.max_collection_size = limit()?,
            "maxObjects" => self.max_objects = limit()?,
            "serializeLong" => {
                self.long_as_string = match value.as_str() {
                    "string" => true,
                    "number" => false,
                    _ => return Err(invalid_value()),
                }
            }
            // `runtime` requests stack traces only for runtime exceptions, which never occur here.
            "includeStackTrace" => self.includes_stack_trace = value != "runtime" && flag()?,
            "serializeException" => self.serializes_exception = flag()?,
            "includeRequest" => self.omits_request = !flag()?,
            "mimeType" => {
                self.is_text = match value.as_str() {
                    "text/plain" => true,
                    "application/json" => false,
                    _ => return Err(invalid_value()),
                }
            }
            _ => {}
        }

        Ok(())
    }

    pub(super) fn content_type(&self) -> &'static str {
        if self.is_text { "text/plain; charset=utf-8" } else { "application/json; charset=utf-8" }
    }

    pub(super) fn includes_request(&self) -> bool {
        !self.omits_request
    }

    /// The error fields of a response. There is no Java stack, so the stack trace has only its first line.
    pub(super) fn error_fields(&self, failure: &JavaException) -> Map<String, Value> {
        let mut fields = failure.fields();
        if self.includes_stack_trace {
            let trace = format!("{}: {}\n", failure.kind, failure.message);
            fields.insert("stacktrace".into(), trace.into());
        }
        if self.serializes_exception {
            let message = &failure.message;
            let value = json!({"message": message, "localizedMessage": message, "cause": null, "suppressed": []});
            fields.insert("error_value".into(), value);
        }
        fields
    }

    /// Truncates a value to the maximum depth and size. Deeper lists and maps are converted to strings with
    /// `stringify`.
    pub(super) fn apply_limits(&self, value: Value, stringify: fn(&Value) -> String) -> Value {
        ValueTruncator { options: self, stringify, objects: 0 }.apply(value, 0)
    }
}

/// State for applying the limits to one value.
struct ValueTruncator<'a> {
    options: &'a Options,
    stringify: fn(&Value) -> String,
    /// Number of lists and maps visited so far.
    objects: usize,
}

impl ValueTruncator<'_> {
    fn apply(&mut self, value: Value, depth: usize) -> Value {
        let Options { max_depth, max_objects, max_collection_size, .. } = *self.options;
        if max_depth != 0 && max_depth <= depth && !value.is_null() {
            return match &value {
                Value::Object(_) | Value::Array(_) => (self.stringify)(&value).into(),
                _ => java_to_string(&value).into(),
            };
        }
        if max_objects != 0 && max_objects < self.objects {
            return "[Object limit exceeded]".into();
        }

        let max_entries = if max_collection_size == 0 { usize::MAX } else { max_collection_size };
        match value {
            Value::Object(fields) => {
                self.objects += 1;
                let entries = fields.into_iter().take(max_entries);
                entries.map(|(name, value)| (name, self.apply(value, depth + 1))).collect()
            }
            Value::Array(items) => {
                self.objects += 1;
                items
                    .into_iter()
                    .take(max_entries)
                    .map(|item| self.apply(item, depth + 1))
                    .collect()
            }
            Value::Number(number) if self.options.long_as_string && !number.is_f64() => {
                number.to_string().into()
            }
            other => other,
        }
    }
}

/// The result of Java's `toString` for a value.
pub(super) fn java_to_string(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => {
            format!("[{}]", items.iter().map(java_to_string).collect::<Vec<_>>().join(", "))
        }
        Value::Object(fields) => {
            let field =
                |(name, value): (&String, &Value)| format!("{name}={}", java_to_string(value));
            format!("{{{}}}", fields.iter().map(field).collect::<Vec<_>>().join(", "))
        }
        other => other.to_string(),
    }
}
