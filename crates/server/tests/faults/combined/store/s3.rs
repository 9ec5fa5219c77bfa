//! An S3 server with one bucket in memory. It checks no signature, and has no multipart uploads, which small segments do
//! not need.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use ottla_testkit::Random;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;

use super::StoreState;

/// Small, so that most listings have several pages.
const PAGE_KEYS: usize = 50;

/// Twice the nodes' request timeout.
const MAX_DELAY_MS: u64 = 3000;

pub(crate) type Objects = BTreeMap<String, Bytes>;

#[derive(Debug)]
pub(crate) struct S3Server {
    pub(super) address: SocketAddr,
    bucket: Arc<Mutex<Bucket>>,
    _runtime: Runtime,
}

#[derive(Debug)]
pub(crate) struct Bucket {
    pub(crate) objects: Objects,
    /// The keys that a rollback has forgotten, or a late request may have written after their deletion.
    pub(super) allowed_orphans: BTreeSet<String>,
    pub(super) overwritten_segment: Option<String>,
    pub(super) state: StoreState,
    random: Random,
}

struct Request {
    method: String,
    key: String,
    query: BTreeMap<String, String>,
    range: Option<String>,
    body: Bytes,
}

enum RequestFault {
    Error(u16, &'static str),
    /// The request takes effect after this delay, or once its client has timed out and closed the connection.
    Delay(Duration),
    /// The request takes effect, but the connection closes after this percentage of the response.
    Cut(usize),
    /// The last byte of a download is wrong.
    Corrupt,
}

impl S3Server {
    pub(super) fn start(seed: u64) -> Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
        let address = listener.local_addr()?;

        let bucket = Bucket {
            objects: Objects::new(),
            allowed_orphans: BTreeSet::new(),
            overwritten_segment: None,
            state: StoreState::Healthy,
            random: Random::new(seed),
        };
        let bucket = Arc::new(Mutex::new(bucket));

        let shared = bucket.clone();
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(BufReader::new(stream), shared.clone()));
            }
        });
        Ok(Self { address, bucket, _runtime: runtime })
    }

    pub(crate) fn bucket(&self) -> MutexGuard<'_, Bucket> {
        self.bucket.lock().unwrap()
    }
}

async fn serve(mut stream: BufReader<TcpStream>, bucket: Arc<Mutex<Bucket>>) -> Result<()> {
    loop {
        let request = read_request(&mut stream).await?;
        let fault = bucket.lock().unwrap().draw_fault(&request);

        if let Some(RequestFault::Delay(delay)) = fault {
            let _ = tokio::time::timeout(delay, stream.fill_buf()).await;

            if request.method == "PUT" {
                bucket.lock().unwrap().allowed_orphans.insert(request.key.clone());
            }
        }

        let mut response = match fault {
            Some(RequestFault::Error(status, code)) => request.error(status, code),
            _ => bucket.lock().unwrap().handle(&request)?,
        };

        if let (Some(RequestFault::Corrupt), Some(last)) = (&fault, response.last_mut()) {
            *last ^= 1;
        }
        if let Some(RequestFault::Cut(percent)) = fault {
            return Ok(stream.write_all(&response[..response.len() * percent / 100]).await?);
        }
        stream.write_all(&response).await?;
    }
}

async fn read_request(stream: &mut BufReader<TcpStream>) -> Result<Request> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        ensure!(stream.read_line(&mut head).await? > 0, "the connection is closed");
    }

    let mut headers = [httparse::EMPTY_HEADER; 32];
    let mut parsed = httparse::Request::new(&mut headers);
    parsed.parse(head.as_bytes())?;

    let header = |name: &str| {
        let found = parsed.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name))?;
        Some(String::from_utf8_lossy(found.value).into_owned())
    };
    let mut body = vec![0; header("content-length").map_or(Ok(0), |len| len.parse())?];
    stream.read_exact(&mut body).await?;

    let target = parsed.path.context("the request has no path")?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));

    Ok(Request {
        method: parsed.method.context("the request has no method")?.to_owned(),
        key: path.splitn(3, '/').nth(2).unwrap_or_default().to_owned(),
        query: form_urlencoded::parse(query.as_bytes()).into_owned().collect(),
        range: header("range"),
        body: body.into(),
    })
}

impl Request {
    fn response(&self, status: u16, headers: &str, body: &[u8]) -> Vec<u8> {
        let len = body.len();
        let head = format!(
            "HTTP/1.1 {status} -\r\nETag: \"{len}\"\r\nContent-Length: {len}\r\n{headers}\r\n"
        );

        if self.method == "HEAD" { head.into() } else { [head.as_bytes(), body].concat() }
    }

    fn error(&self, status: u16, code: &str) -> Vec<u8> {
        self.response(status, "", format!("<Error><Code>{code}</Code></Error>").as_bytes())
    }
}

impl Bucket {
    /// Brings back the objects that were deleted after a backup. The later ones stay.
    pub(crate) fn undelete(&mut self, backup: Objects) {
        let later = self.objects.keys().filter(|key| !backup.contains_key(*key));
        self.allowed_orphans.extend(later.cloned());

        for (key, object) in backup {
            self.objects.entry(key).or_insert(object);
        }
    }

    fn draw_fault(&mut self, request: &Request) -> Option<RequestFault> {
        match self.state {
            StoreState::Down => Some(RequestFault::Error(503, "ServiceUnavailable")),
            StoreState::Rejecting(topic)
                if request.method == "PUT" && request.key.contains(topic) =>
            {
                Some(RequestFault::Error(403, "AccessDenied"))
            }
            StoreState::Healthy | StoreState::Rejecting(_) => None,
            StoreState::Unreliable => match self.random.below(10) {
                0 => Some(RequestFault::Error(500, "InternalError")),
                1 => Some(RequestFault::Error(403, "AccessDenied")),
                2 => Some(RequestFault::Delay(Duration::from_millis(
                    1 + self.random.below(MAX_DELAY_MS),
                ))),
                3 => Some(RequestFault::Cut(0)),
                4 => Some(RequestFault::Cut(self.random.index(100))),
                5 if request.method == "GET" && request.key.ends_with(".log") => {
                    Some(RequestFault::Corrupt)
                }
                _ => None,
            },
        }
    }

    fn handle(&mut self, request: &Request) -> Result<Vec<u8>> {
        let body = match request.method.as_str() {
            "GET" if request.key.is_empty() => self.list(&request.query)?,
            "GET" | "HEAD" => return self.get(request),
            "POST" if request.query.contains_key("delete") => {
                self.delete(str::from_utf8(&request.body)?)?
            }
            "PUT" if request.query.is_empty() => {
                let old = self.objects.insert(request.key.clone(), request.body.clone());
                if request.key.ends_with(".log") && old.is_some_and(|old| old != request.body) {
                    self.overwritten_segment = Some(request.key.clone());
                }
                String::new()
            }
            _ => return Ok(request.error(501, "NotImplemented")),
        };

        Ok(request.response(200, "", body.as_bytes()))
    }

    fn get(&self, request: &Request) -> Result<Vec<u8>> {
        let Some(object) = self.objects.get(&request.key) else {
            return Ok(request.error(404, "NoSuchKey"));
        };
        let Some(range) = &request.range else { return Ok(request.response(200, "", object)) };

        let (first, last) =
            range.trim_start_matches("bytes=").split_once('-').context("invalid range")?;
        let first: usize = first.parse()?;
        if first >= object.len() {
            return Ok(request.error(416, "InvalidRange"));
        }

        let last = last.parse().unwrap_or(usize::MAX).min(object.len() - 1);
        let header = format!("Content-Range: bytes {first}-{last}/{}\r\n", object.len());
        Ok(request.response(206, &header, &object[first..=last]))
    }

    fn list(&self, query: &BTreeMap<String, String>) -> Result<String> {
        let prefix = query.get("prefix").map_or("", String::as_str);
        let after = query.get("continuation-token").or_else(|| query.get("start-after"));
        let matching =
            self.objects.iter().filter(|(key, _)| key.starts_with(prefix) && Some(*key) > after);

        let mut xml = String::new();
        for (count, (key, object)) in (1..=PAGE_KEYS).zip(matching) {
            write!(
                xml,
                "<Contents><Key>{key}</Key><Size>{}</Size><LastModified>2030-01-01T00:00:00Z</LastModified></Contents>",
                object.len()
            )?;
            if count == PAGE_KEYS {
                write!(xml, "<NextContinuationToken>{key}</NextContinuationToken>")?;
            }
        }
        Ok(format!("<ListBucketResult>{xml}</ListBucketResult>"))
    }

    fn delete(&mut self, request: &str) -> Result<String> {
        let mut xml = String::new();

        for (key, _) in request.split("<Key>").filter_map(|rest| rest.split_once("</Key>")) {
            self.objects.remove(key);
            write!(xml, "<Deleted><Key>{key}</Key></Deleted>")?;
        }
        Ok(format!("<DeleteResult>{xml}</DeleteResult>"))
    }
}
