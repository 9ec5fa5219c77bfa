//! Turns the errors of `object_store` into short messages without secrets.

use object_store::path::Path;
use ottla_tier::StoreError;

/// How S3 and GCS, Azure, its batch responses and a file system report a missing object.
const MISSING_OBJECT: [&str; 4] =
    ["NoSuchKey", "BlobNotFound", "blob does not exist", "(os error 2)"];

/// Unlike `Path::from`, this does not escape any character, so that keys are the same as Kafka's.
pub(crate) fn parse_key(key: &str) -> Result<Path, StoreError> {
    let path = Path::parse(key).ok().filter(|path| path.as_ref() == key);
    path.ok_or_else(|| StoreError::Failed(format!("invalid object key {key:?}")))
}

pub(crate) fn to_store_error(key: &str, error: &object_store::Error) -> StoreError {
    let text = error.to_string();
    match error {
        // A missing bucket or a wrong endpoint has the same status, and must not pass for a completed deletion.
        object_store::Error::NotFound { .. }
            if MISSING_OBJECT.iter().any(|it| text.contains(it)) =>
        {
            StoreError::NotFound(key.to_owned())
        }
        _ => to_failure(error),
    }
}

/// For a request that names no existing object, so that a missing one means a wrong bucket or endpoint.
pub(crate) fn to_failure(error: &object_store::Error) -> StoreError {
    StoreError::Failed(redact(&error.to_string()))
}

/// Keeps only the code and the message of an XML response, because the rest may repeat the signed request with its
/// session token. Also drops query strings, which may hold a web identity token.
fn redact(text: &str) -> String {
    let (head, body) = text.split_at(text.find('<').unwrap_or(text.len()));
    let element = |name: &str| Some(body.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let words = head.split_whitespace().map(|word| match word.contains("://") {
        true => word.split('?').next().unwrap_or(word),
        false => word,
    });
    let details: Vec<_> = ["Code", "Message"].into_iter().filter_map(element).collect();
    let request = words.collect::<Vec<_>>().join(" ");

    let text = if details.is_empty() {
        request
    } else {
        format!("{} ({})", details.join(": "), request.trim_end_matches(':'))
    };
    text.chars().filter(|char| !char.is_control()).take(600).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_omits_the_signed_request_and_the_query() {
        let text = "Error performing PUT https://s3.test/b/k?WebIdentityToken=abc in 2ms - status 403: <?xml?>\n\
                    <Error><Code>SignatureDoesNotMatch</Code><Message>Check your key.</Message>\
                    <CanonicalRequest>x-amz-security-token:secret</CanonicalRequest></Error>";
        let expected = "SignatureDoesNotMatch: Check your key. (Error performing PUT https://s3.test/b/k in 2ms - status 403)";
        assert_eq!(redact(text), expected);
    }

    #[test]
    fn keys_that_the_library_would_change_are_rejected() {
        assert!(parse_key("a b/c%d-0/x.log").is_ok());
        for key in ["/a", "a//b", "a/../b", "a/"] {
            assert!(parse_key(key).is_err(), "{key}");
        }
    }
}
