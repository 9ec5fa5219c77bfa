//! Parses an OpenTelemetry collector's response: how many items it rejected, or why it rejected the entire request.

use prost::Message;

/// Extracts the error message from a response body; `None` if there is none. `is_success` is whether the HTTP status
/// was 2xx.
pub fn collector_said(is_taken: bool, body: &[u8]) -> Option<String> {
    let text = if is_taken {
        let partial = Taken::decode(body).ok()?.partial_success?;
        let why = &partial.message;
        match partial.rejected {
            0 => why.clone(),
            rejected => format!("{rejected} items were rejected: {why}"),
        }
    } else {
        Refused::decode(body).ok()?.message
    };
    (!text.is_empty()).then_some(text)
}

/// `ExportMetricsServiceResponse` or `ExportTraceServiceResponse`.
#[derive(Clone, PartialEq, Message)]
struct Taken {
    #[prost(message, optional, tag = "1")]
    partial_success: Option<Partial>,
}

#[derive(Clone, PartialEq, Message)]
struct Partial {
    #[prost(int64, tag = "1")]
    rejected: i64,
    #[prost(string, tag = "2")]
    message: String,
}

/// `google.rpc.Status`.
#[derive(Clone, PartialEq, Message)]
struct Refused {
    #[prost(string, tag = "2")]
    message: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn complaints_are_heard() {
        let taken = |rejected, message: &str| {
            let partial_success = Some(Partial { rejected, message: message.to_owned() });
            collector_said(true, &Taken { partial_success }.encode_to_vec())
        };
        assert_eq!(taken(3, "too old").as_deref(), Some("3 items were rejected: too old"));
        assert_eq!(taken(0, "use gRPC").as_deref(), Some("use gRPC"));
        assert_eq!((taken(0, ""), collector_said(true, b"")), (None, None));
        let refused = Refused { message: "no tenant".to_owned() }.encode_to_vec();
        assert_eq!(collector_said(false, &refused).as_deref(), Some("no tenant"));
        assert_eq!(collector_said(false, b"<html>"), None);
    }
}
