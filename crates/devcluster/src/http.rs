//! The HTTP endpoint that accepts control commands and returns the cluster's state.

use std::io;

use axum::Router;
use axum::extract::State;
use axum::http::{Method, StatusCode, Uri, header};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

use crate::control_command::{ControlCommand, HELP};

/// A control command and the channel for its response.
pub(crate) type ControlRequest = (ControlCommand, oneshot::Sender<Result<Value, String>>);

/// Serves control commands over HTTP on a free loopback port, and returns the address.
pub(crate) async fn listen(commands: mpsc::Sender<ControlRequest>) -> io::Result<String> {
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", 0)).await?;
    let address = listener.local_addr()?.to_string();
    let routes = Router::new().fallback(respond).with_state(commands);
    tokio::spawn(async move {
        if let Err(error) = axum::serve(listener, routes).await {
            ottla_cli::write_stderr(&format!(
                "warning: the fault injection endpoint has stopped: {error}\n"
            ));
        }
    });
    Ok(address)
}

type HttpResponse = (StatusCode, [(header::HeaderName, &'static str); 1], String);

async fn respond(
    State(commands): State<mpsc::Sender<ControlRequest>>,
    method: Method,
    headers: header::HeaderMap,
    uri: Uri,
) -> HttpResponse {
    let text = |status, text: String| (status, [(header::CONTENT_TYPE, "text/plain")], text);
    if uri.path() == "/help" {
        return text(StatusCode::OK, HELP.to_owned());
    }

    let Some(command) = ControlCommand::parse(uri.path()) else {
        return text(StatusCode::NOT_FOUND, HELP.to_owned());
    };

    // Browsers send `Origin`. Reject such requests, so that a web page open on this machine cannot inject faults.
    let is_from_browser = headers.contains_key(header::ORIGIN);
    if command != ControlCommand::Show && (method != Method::POST || is_from_browser) {
        let advice = format!("curl -X POST {}\n", uri.path());
        return text(StatusCode::METHOD_NOT_ALLOWED, advice);
    }

    let (reply_tx, reply_rx) = oneshot::channel();
    let sent = commands.send((command, reply_tx)).await;
    match reply_rx.await {
        Ok(Ok(state)) if sent.is_ok() => {
            let json = [(header::CONTENT_TYPE, "application/json")];
            (StatusCode::OK, json, format!("{state}\n"))
        }
        Ok(Err(reason)) => text(StatusCode::CONFLICT, format!("{reason}\n")),
        _ => text(StatusCode::SERVICE_UNAVAILABLE, "the cluster is shutting down\n".to_owned()),
    }
}
