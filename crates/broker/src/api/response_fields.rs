//! Error fields shared by the responses of share groups and streams groups.

use std::time::Duration;

use ottla_codec::Str;
use ottla_partitions::Rejection;

/// Converts a result to the error code and message fields of a response.
pub(super) fn error_fields<T>(result: &Result<T, Rejection>) -> (i16, Option<Str>) {
    match result {
        Ok(_) => (0, None),
        Err(it) => {
            (it.code.code(), Some(Str::from(it.message().unwrap_or_else(|| it.code.message()))))
        }
    }
}

pub(super) fn to_wire_millis(time: Duration) -> i32 {
    i32::try_from(time.as_millis()).unwrap_or(i32::MAX)
}

/// Builds a response that contains only an error.
macro_rules! error_response {
    ($response:ident, $rejection:expr) => {{
        let (error_code, error_message) =
            $crate::api::response_fields::error_fields::<()>(&Err($rejection));
        $response { error_code, error_message, ..Default::default() }
    }};
}
pub(super) use error_response;
