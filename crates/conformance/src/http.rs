//! An HTTP helper that does not treat an error status as a failure.

use anyhow::Result;

/// Sends a request and returns the response body, regardless of the status code.
///
/// # Errors
/// Fails if the connection fails or the response times out.
pub fn http_request(address: &str, method: &str, path: &str, form: &str) -> Result<String> {
    Ok(ottla_testkit::http_exchange(address, method, path, form)?.1)
}
