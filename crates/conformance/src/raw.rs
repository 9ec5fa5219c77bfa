//! A connection that sends exactly the bytes it is given. Used for malformed input and for sending the same request to
//! two brokers.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use ottla_codec::{Message, decode_exact, encode_to_bytes};
use ottla_protocol::{
    ApiKey, RequestHeader, ResponseHeader, SaslAuthenticateRequest, SaslAuthenticateResponse,
    SaslHandshakeRequest, SaslHandshakeResponse,
};

const IO_TIMEOUT: Duration = Duration::from_secs(40);

/// A single connection to a broker.
#[derive(Debug)]
pub struct RawClient {
    stream: TcpStream,
    correlation_id: i32,
}

impl RawClient {
    /// Connects to `address`.
    pub fn connect(address: &str) -> Result<Self> {
        let stream = TcpStream::connect(address).with_context(|| address.to_string())?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(IO_TIMEOUT))?;
        stream.set_write_timeout(Some(IO_TIMEOUT))?;
        Ok(Self { stream, correlation_id: 0 })
    }

    /// Authenticates with SASL/PLAIN.
    pub fn authenticate(&mut self, user: &str, password: &str) -> Result<()> {
        let request = SaslHandshakeRequest { mechanism: "PLAIN".into() };
        let handshake: SaslHandshakeResponse = self.call(ApiKey::SaslHandshake, 1, &request)?;
        ensure!(handshake.error_code == 0, "the PLAIN mechanism is not enabled: {handshake:?}");
        let request =
            SaslAuthenticateRequest { auth_bytes: format!("\0{user}\0{password}").into() };
        let response: SaslAuthenticateResponse =
            self.call(ApiKey::SaslAuthenticate, 2, &request)?;
        ensure!(response.error_code == 0, "{user} failed authentication: {response:?}");
        Ok(())
    }

    /// Returns the underlying TCP stream.
    pub fn into_stream(self) -> TcpStream {
        self.stream
    }

    /// Sends a request and decodes its response.
    pub fn call<Q: Message, A: Message>(
        &mut self,
        api: ApiKey,
        version: i16,
        request: &Q,
    ) -> Result<A> {
        let body = encode_to_bytes(request, version)?;
        let response = self.exchange(api, version, &body)?;
        decode_exact(response, version).with_context(|| format!("{} version {version}", A::NAME))
    }

    /// Sends a request body and returns the response body.
    pub fn exchange(&mut self, api: ApiKey, version: i16, body: &[u8]) -> Result<Bytes> {
        self.correlation_id += 1;
        self.stream.write_all(&encode_frame(api, version, self.correlation_id, body)?)?;
        let mut length = [0; 4];
        self.stream
            .read_exact(&mut length)
            .with_context(|| format!("no response to {api} version {version}"))?;
        let length = usize::try_from(i32::from_be_bytes(length))?;
        let mut response = vec![0; length];
        self.stream.read_exact(&mut response)?;
        let header_version = api.response_header_version(version);
        let header_length = if header_version == 0 { 4 } else { 5 };
        let response = Bytes::from(response);
        ensure!(response.len() >= header_length, "the response has only {length} bytes");
        let header: ResponseHeader = decode_exact(response.slice(..header_length), header_version)?;
        ensure!(
            header.correlation_id == self.correlation_id,
            "the response has the wrong correlation id"
        );
        Ok(response.slice(header_length..))
    }

    /// Sends arbitrary bytes, shuts down the write half, and reads responses until the broker closes the connection or
    /// `timeout` elapses. Returns the number of complete responses.
    pub fn send_bytes(mut self, bytes: &[u8], timeout: Duration) -> u32 {
        self.stream.set_read_timeout(Some(timeout)).ok();
        if self.stream.write_all(bytes).is_err() || self.stream.shutdown(Shutdown::Write).is_err() {
            return 0;
        }
        let mut responses = 0;
        let mut length = [0; 4];
        while self.stream.read_exact(&mut length).is_ok() {
            let body = u64::from(u32::from_be_bytes(length));
            match std::io::copy(&mut (&self.stream).take(body), &mut std::io::sink()) {
                Ok(read) if read == body => responses += 1,
                _ => break,
            }
        }
        responses
    }
}

/// Encodes a request frame: length prefix, header and body.
pub fn encode_frame(
    api: ApiKey,
    version: i16,
    correlation_id: i32,
    body: &[u8],
) -> Result<Vec<u8>> {
    let header = RequestHeader {
        request_api_key: api.key(),
        request_api_version: version,
        correlation_id,
        client_id: Some("raw".into()),
    };
    let header = encode_to_bytes(&header, api.request_header_version(version))?;
    let length = i32::try_from(header.len() + body.len())?;
    let mut frame = length.to_be_bytes().to_vec();
    frame.extend_from_slice(&header);
    frame.extend_from_slice(body);
    Ok(frame)
}
