//! Fields that the responses of share and streams groups have in common.

use std::time::Duration;

use ottla_codec::Str;
use ottla_partitions::Refusal;

/// Error code and message of a result.
pub(super) fn told<T>(result: &Result<T, Refusal>) -> (i16, Option<Str>) {
    match result {
        Ok(_) => (0, None),
        Err(it) => {
            (it.code.code(), Some(Str::from(it.text().unwrap_or_else(|| it.code.message()))))
        }
    }
}

pub(super) fn millis(time: Duration) -> i32 {
    i32::try_from(time.as_millis()).unwrap_or(i32::MAX)
}

/// A response that has only an error.
macro_rules! refused {
    ($response:ident, $refusal:expr) => {{
        let (error_code, error_message) = $crate::api::outcome::told::<()>(&Err($refusal));
        $response { error_code, error_message, ..Default::default() }
    }};
}
pub(super) use refused;
