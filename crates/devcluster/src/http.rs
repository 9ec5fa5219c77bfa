//! The HTTP endpoint that accepts control commands and returns the cluster's state.

use std::io;

use axum::Router;
use axum::extract::State;
use axum::http::{Method, StatusCode, Uri, header};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

use crate::order::{HELP, Order};

/// A control command and the channel for its response.
pub(crate) type Request = (Order, oneshot::Sender<Result<Value, String>>);

/// Serves control commands over HTTP on a free loopback port, and returns the address.
pub(crate) async fn listen(orders: mpsc::Sender<Request>) -> io::Result<String> {
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", 0)).await?;
    let address = listener.local_addr()?.to_string();
    let routes = Router::new().fallback(answer).with_state(orders);
    tokio::spawn(async move {
        if let Err(error) = axum::serve(listener, routes).await {
            eprintln!("warning: the fault injection endpoint has stopped: {error}");
        }
    });
    Ok(address)
}

type Answer = (StatusCode, [(header::HeaderName, &'static str); 1], String);

async fn answer(
    State(orders): State<mpsc::Sender<Request>>,
    method: Method,
    headers: header::HeaderMap,
    uri: Uri,
) -> Answer {
    let text = |status, text: String| (status, [(header::CONTENT_TYPE, "text/plain")], text);
    if uri.path() == "/help" {
        return text(StatusCode::OK, HELP.to_owned());
    }
    let Some(order) = Order::parse(uri.path()) else {
        return text(StatusCode::NOT_FOUND, HELP.to_owned());
    };
    // Browsers set this header. A web page open on this machine must not be able to inject faults.
    let foreign = headers.contains_key(header::ORIGIN);
    if order != Order::Show && (method != Method::POST || foreign) {
        let advice = format!("curl -X POST {}\n", uri.path());
        return text(StatusCode::METHOD_NOT_ALLOWED, advice);
    }
    let (answer, answered) = oneshot::channel();
    let sent = orders.send((order, answer)).await;
    match answered.await {
        Ok(Ok(state)) if sent.is_ok() => {
            let json = [(header::CONTENT_TYPE, "application/json")];
            (StatusCode::OK, json, format!("{state}\n"))
        }
        Ok(Err(refused)) => text(StatusCode::CONFLICT, format!("{refused}\n")),
        _ => text(StatusCode::SERVICE_UNAVAILABLE, "the cluster is shutting down\n".to_owned()),
    }
}
