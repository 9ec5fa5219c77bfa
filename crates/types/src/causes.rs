//! Error messages that include their causes.

/// Formats an error followed by its causes, skipping any cause that the message already contains.
pub fn format_with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source());
    causes.fold(error.to_string(), |message, cause| {
        let text = cause.to_string();
        if message.contains(&text) { message } else { format!("{message}: {text}") }
    })
}
