//! HTTP listener authentication, with the password or token configured in `ottla.http.*`.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ottla_auth::PlainMessage;
use ottla_config::{HttpConfig, SecretSource};
use ottla_types::Secret;

use super::{ConsoleMount, HttpError};

/// The credentials that clients must present.
#[derive(Debug)]
pub(super) struct HttpCredentials {
    user: String,
    password: Option<Secret>,
    token: Option<Secret>,
}

impl HttpCredentials {
    /// Loads the secrets; `None` if authentication is disabled.
    pub(super) fn read(config: &HttpConfig) -> Result<Option<Self>, HttpError> {
        let password = load_secret(config.password.as_ref(), "ottla.http.password.file")?;
        let token = load_secret(config.token.as_ref(), "ottla.http.token.file")?;
        let user = config.user.clone();
        Ok(config.has_login().then_some(Self { user, password, token }))
    }

    /// Whether this `Authorization` header value is valid.
    fn accepts(&self, provided: &str) -> bool {
        let (scheme, provided) = provided.trim().split_once(' ').unwrap_or_default();
        let (user, provided, expected) = match scheme.to_ascii_lowercase().as_str() {
            "basic" => {
                let decoded = STANDARD.decode(provided.trim()).unwrap_or_default();
                let Ok(text) = String::from_utf8(decoded) else { return false };
                let Some((user, password)) = text.split_once(':') else { return false };
                (user.to_owned(), Secret::from(password), &self.password)
            }
            "bearer" => (self.user.clone(), Secret::from(provided.trim()), &self.token),
            _ => return false,
        };

        // The comparison takes constant time, even for an unknown user or an unconfigured secret.
        let expected = if user == self.user { expected.as_ref() } else { None };
        PlainMessage::new(&user, provided).check(expected).is_ok()
    }

    /// The supported schemes, for the `WWW-Authenticate` header.
    fn schemes(&self) -> String {
        let basic = self.password.as_ref().map(|_| "Basic realm=\"ottla\"");
        let bearer = self.token.as_ref().map(|_| "Bearer realm=\"ottla\"");
        basic.into_iter().chain(bearer).collect::<Vec<_>>().join(", ")
    }
}

fn load_secret(
    source: Option<&SecretSource>,
    key: &'static str,
) -> Result<Option<Secret>, HttpError> {
    let path = match source {
        None => return Ok(None),
        Some(SecretSource::Given(secret)) => return Ok(Some(secret.clone())),
        Some(SecretSource::File(path)) => path,
    };
    let to_error = |reason: String| HttpError::Credentials { key, path: path.clone(), reason };
    let bytes = std::fs::read(path).map_err(|error| to_error(error.to_string()))?;
    match ottla_config::properties::decode(&bytes).trim() {
        "" => Err(to_error("the file is empty".to_owned())),
        secret => Ok(Some(secret.into())),
    }
}

/// Returns the console's routes. Its own sign-in replaces a token, which a browser cannot send. A password is meant for
/// people, so it is always required.
pub(super) fn protect_console(
    console: ConsoleMount,
    credentials: Option<Arc<HttpCredentials>>,
) -> Router {
    let ConsoleMount { routes, requires_sign_in } = console;
    let Some(credentials) = credentials else { return routes };

    routes.route_layer(middleware::from_fn(
        move |headers: HeaderMap, request: Request, next: Next| {
            let is_exempt = credentials.password.is_none() && requires_sign_in();
            let credentials = credentials.clone();

            async move {
                if is_exempt {
                    return next.run(request).await;
                }
                authenticate(State(credentials), headers, request, next).await
            }
        },
    ))
}

/// Middleware that rejects unauthenticated requests.
pub(super) async fn authenticate(
    State(credentials): State<Arc<HttpCredentials>>,
    headers: HeaderMap,
    request: Request,
    next: Next,
) -> Response {
    let provided = headers.get(header::AUTHORIZATION).and_then(|provided| provided.to_str().ok());
    if provided.is_some_and(|provided| credentials.accepts(provided)) {
        return next.run(request).await;
    }
    let text =
        "authenticate with the password or token set by ottla.http.* in the node's configuration\n";
    (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, credentials.schemes())], text)
        .into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_files_may_be_saved_by_windows() {
        let dir = ottla_testkit::TempDir::new("secret").unwrap();
        let path = dir.path().join("token");
        for content in [&b"ab\n"[..], b"\xEF\xBB\xBFab\r\n", b"\xFF\xFEa\0b\0\r\0\n\0"] {
            std::fs::write(&path, content).unwrap();
            let source = SecretSource::File(path.display().to_string());
            assert_eq!(load_secret(Some(&source), "key").unwrap(), Some(Secret::from("ab")));
        }
    }

    #[test]
    fn only_configured_credentials_are_accepted() {
        let credentials = |password: Option<&str>, token: Option<&str>| HttpCredentials {
            user: "ottla".to_owned(),
            password: password.map(Secret::from),
            token: token.map(Secret::from),
        };
        let basic = |text: &str| format!("Basic {}", STANDARD.encode(text));
        let both = credentials(Some("hu:sh"), Some("t0ken"));
        for (provided, is_accepted) in [
            (basic("ottla:hu:sh"), true),
            (basic("ottla:hu"), false),
            (basic("other:hu:sh"), false),
            (basic("ottla:"), false),
            (basic("ottla"), false),
            ("basic ???".to_owned(), false),
            ("Bearer t0ken".to_owned(), true),
            ("bearer  t0ken ".to_owned(), true),
            ("Bearer".to_owned(), false),
            ("Bearer ".to_owned(), false),
            ("Digest t0ken".to_owned(), false),
            (String::new(), false),
        ] {
            assert_eq!(both.accepts(&provided), is_accepted, "{provided}");
        }
        assert_eq!(both.schemes(), "Basic realm=\"ottla\", Bearer realm=\"ottla\"");
        let token = credentials(None, Some("t0ken"));
        assert!(!token.accepts(&basic("ottla:")) && !token.accepts(&basic("ottla:t0ken")));
        assert!(!format!("{both:?}").contains("t0ken"));
    }

    #[test]
    fn secret_file_is_trimmed_and_must_not_be_empty() {
        let path = std::env::temp_dir().join(format!("ottla-token-{}", std::process::id()));
        let read = |text: &str| {
            std::fs::write(&path, text).unwrap();
            let source = SecretSource::File(path.display().to_string());
            load_secret(Some(&source), "ottla.http.token.file")
        };
        assert_eq!(read("t0ken\n").unwrap(), Some("t0ken".into()));
        let message = read(" \n").unwrap_err().to_string();
        assert!(
            message.starts_with("ottla.http.token.file") && message.ends_with("is empty"),
            "{message}"
        );
        std::fs::remove_file(&path).unwrap();
    }
}
