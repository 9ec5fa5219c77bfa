//! Parses an OpenTelemetry collector's response: how many items it rejected, or why it rejected the entire request.

use prost::Message;

/// Extracts the error message from a response body; `None` if there is none. `is_success` is whether the HTTP status
/// was 2xx.
pub fn collector_error(is_success: bool, body: &[u8]) -> Option<String> {
    let text = if is_success {
        let partial = ExportResponse::decode(body).ok()?.partial_success?;
        let reason = &partial.message;
        match partial.rejected {
            0 => reason.clone(),
            rejected => format!("{rejected} items were rejected: {reason}"),
        }
    } else {
        RpcStatus::decode(body).ok()?.message
    };
    (!text.is_empty()).then_some(text)
}

/// `ExportMetricsServiceResponse` or `ExportTraceServiceResponse`.
#[derive(Clone, PartialEq, Message)]
struct ExportResponse {
    #[prost(message, optional, tag = "1")]
    partial_success: Option<PartialSuccess>,
}

#[derive(Clone, PartialEq, Message)]
struct PartialSuccess {
    #[prost(int64, tag = "1")]
    rejected: i64,
    #[prost(string, tag = "2")]
    message: String,
}

/// `google.rpc.Status`.
#[derive(Clone, PartialEq, Message)]
struct RpcStatus {
    #[prost(string, tag = "2")]
    message: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collector_errors_are_extracted() {
        let parse_partial = |rejected, message: &str| {
            let partial_success = Some(PartialSuccess { rejected, message: message.to_owned() });
            collector_error(true, &ExportResponse { partial_success }.encode_to_vec())
        };
        assert_eq!(parse_partial(3, "too old").as_deref(), Some("3 items were rejected: too old"));
        assert_eq!(parse_partial(0, "use gRPC").as_deref(), Some("use gRPC"));
        assert_eq!((parse_partial(0, ""), collector_error(true, b"")), (None, None));
        let status = RpcStatus { message: "no tenant".to_owned() }.encode_to_vec();
        assert_eq!(collector_error(false, &status).as_deref(), Some("no tenant"));
        assert_eq!(collector_error(false, b"<html>"), None);
    }
}
