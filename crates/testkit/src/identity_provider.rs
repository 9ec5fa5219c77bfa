//! A local identity provider for OAUTHBEARER authentication: it signs tokens and publishes its keys.
//!
//! It serves its JWKS at `GET /keys` and issues tokens to its clients at `POST /token`, and can simulate an outage.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, anyhow};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};

/// The audience of issued tokens.
const AUDIENCE: &str = "kafka";

/// An identity provider that stops when it is dropped.
#[derive(Debug)]
pub struct IdentityProvider {
    address: String,
    state: Arc<Mutex<ProviderState>>,
}

#[derive(Debug)]
struct ProviderState {
    key: EcdsaKeyPair,
    key_id: u32,
    /// Client secrets by client id.
    clients: BTreeMap<String, String>,
    is_down: bool,
    is_stopped: bool,
    /// Number of requests by path.
    requests: BTreeMap<String, usize>,
    token_lifetime: Duration,
}

impl IdentityProvider {
    /// Starts a provider that issues tokens to `clients`, which are pairs of client id and client secret.
    pub fn start(clients: &[(&str, &str)]) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?.to_string();
        let clients = clients.iter().map(|(name, secret)| ((*name).into(), (*secret).into()));
        let state = Arc::new(Mutex::new(ProviderState {
            key: new_key()?,
            key_id: 1,
            clients: clients.collect(),
            is_down: false,
            is_stopped: false,
            requests: BTreeMap::new(),
            token_lifetime: Duration::from_secs(3600),
        }));
        let server_state = Arc::clone(&state);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if lock_state(&server_state).is_stopped {
                    return;
                }
                // Errors such as a client disconnect are ignored.
                let _ = serve(stream, &server_state);
            }
        });
        Ok(Self { address, state })
    }

    /// The URL of the JWKS endpoint.
    pub fn keys_url(&self) -> String {
        format!("http://{}/keys", self.address)
    }

    /// The JWKS document.
    pub fn keys(&self) -> String {
        lock_state(&self.state).keys().to_string()
    }

    /// The URL of the token endpoint.
    pub fn token_url(&self) -> String {
        format!("http://{}/token", self.address)
    }

    /// Signs a token for this user; `claims` override or extend the default claims.
    pub fn token(&self, user: &str, claims: &Value) -> Result<String> {
        lock_state(&self.state).token(user, claims)
    }

    /// Rotates the signing key, and publishes only the new key.
    pub fn rotate_key(&self) -> Result<()> {
        let mut state = lock_state(&self.state);
        state.key = new_key()?;
        state.key_id += 1;
        Ok(())
    }

    /// While down, the provider closes connections without a response.
    pub fn set_down(&self, is_down: bool) {
        lock_state(&self.state).is_down = is_down;
    }

    /// Sets the lifetime of tokens issued from now on.
    pub fn set_token_lifetime(&self, token_lifetime: Duration) {
        lock_state(&self.state).token_lifetime = token_lifetime;
    }

    /// Number of requests so far for `/keys` or `/token`, including those that got no response.
    pub fn request_count(&self, path: &str) -> usize {
        lock_state(&self.state).requests.get(path).copied().unwrap_or(0)
    }
}

impl Drop for IdentityProvider {
    fn drop(&mut self) {
        lock_state(&self.state).is_stopped = true;
        // Wake the server thread so that it exits.
        drop(TcpStream::connect(&self.address));
    }
}

fn lock_state(state: &Mutex<ProviderState>) -> MutexGuard<'_, ProviderState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn new_key() -> Result<EcdsaKeyPair> {
    let random = SystemRandom::new();
    let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
    let pair = EcdsaKeyPair::generate_pkcs8(algorithm, &random);
    let pair = pair.map_err(|_| anyhow!("failed to generate a key"))?;
    EcdsaKeyPair::from_pkcs8(algorithm, pair.as_ref(), &random).map_err(|error| anyhow!("{error}"))
}

fn serve(mut stream: TcpStream, state: &Mutex<ProviderState>) -> Result<()> {
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    let mut request = Vec::new();
    let mut buffer = [0; 4096];
    let (head, form) = loop {
        let read = stream.read(&mut buffer)?;
        request.extend_from_slice(
            buffer.get(..read).context("read more bytes than the buffer holds")?,
        );
        let text = String::from_utf8_lossy(&request).into_owned();
        let complete = text.split_once("\r\n\r\n").and_then(|(head, form)| {
            let length = header(head, "content-length").unwrap_or("0").parse().unwrap_or(0);
            (length <= form.len()).then(|| (head.to_owned(), form.to_owned()))
        });
        match complete {
            Some(complete) => break complete,
            None if read == 0 => return Ok(()),
            None => {}
        }
    };
    let path = head.split(' ').nth(1).unwrap_or_default().to_owned();
    let mut state = lock_state(state);
    *state.requests.entry(path.clone()).or_default() += 1;
    if state.is_down {
        return Ok(());
    }
    let (status, body) = match path.as_str() {
        "/keys" => ("200 OK", state.keys()),
        "/token" => state.handle_token_request(&head, &form)?,
        _ => ("404 Not Found", json!({})),
    };
    let body = body.to_string();
    write!(
        stream,
        "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    )?;
    Ok(())
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = head.lines().filter_map(|line| line.split_once(':'));
    pairs.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}

impl ProviderState {
    fn keys(&self) -> Value {
        let point = self.key.public_key().as_ref();
        let coordinate = |from: usize| URL_SAFE_NO_PAD.encode(&point[from..from + 32]);
        json!({"keys": [{
            "kty": "EC", "crv": "P-256", "use": "sig", "alg": "ES256",
            "kid": self.key_id.to_string(), "x": coordinate(1), "y": coordinate(33),
        }]})
    }

    fn token(&self, user: &str, claims: &Value) -> Result<String> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        let mut payload = json!({
            "sub": user, "aud": AUDIENCE, "iss": "test", "scope": "all",
            "iat": now, "exp": now + self.token_lifetime.as_secs(),
        });
        for (name, value) in claims.as_object().into_iter().flatten() {
            payload[name] = value.clone();
        }
        let header = json!({"alg": "ES256", "kid": self.key_id.to_string()});
        let encode = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
        let signing_input = format!("{}.{}", encode(&header), encode(&payload));
        let signature = self.key.sign(&SystemRandom::new(), signing_input.as_bytes());
        let signature = signature.map_err(|_| anyhow!("failed to sign the token"))?;
        Ok(format!("{signing_input}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    /// Handles a client credentials grant, and returns the response status and body.
    fn handle_token_request(&self, head: &str, form: &str) -> Result<(&'static str, Value)> {
        let basic = header(head, "authorization").and_then(|text| text.strip_prefix("Basic "));
        let pair = basic.and_then(|text| STANDARD.decode(text).ok());
        let pair = String::from_utf8(pair.unwrap_or_default())?;
        let user = pair.split_once(':').filter(|(user, password)| {
            self.clients.get(*user).is_some_and(|secret| secret == password)
        });
        let Some((user, _)) = user else {
            return Ok(("401 Unauthorized", json!({"error": "invalid_client"})));
        };
        if !form.split('&').any(|pair| pair == "grant_type=client_credentials") {
            return Ok(("400 Bad Request", json!({"error": "unsupported_grant_type"})));
        }
        let scope = form.split('&').find_map(|pair| pair.strip_prefix("scope="));
        let token = self.token(user, &json!({"scope": scope.unwrap_or("all")}))?;
        let token_lifetime = self.token_lifetime.as_secs();
        Ok((
            "200 OK",
            json!({"access_token": token, "token_type": "Bearer", "expires_in": token_lifetime}),
        ))
    }
}
