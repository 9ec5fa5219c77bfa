//! Credentials and failures, against a mock of S3 and the instance metadata service on loopback.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::sync::mpsc;
use std::time::Duration;

use ottla_config::{AzureConfig, BucketConfig, GcsConfig, GcsCredentials, S3Config};
use ottla_testkit::TempDir;
use ottla_tier::{ObjectStore as _, StoreError, Upload as _};

use crate::Bucket;

const INSTANCE_CREDENTIALS: &str = r#"{"AccessKeyId": "instance", "SecretAccessKey": "s", "Token": "t", "Expiration": "2999-01-01T00:00:00Z"}"#;

/// Returns the mock's URL, and the head of each request for an object. Such a request gets `status` and `body`.
fn start_mock(status: u16, body: &'static str) -> (String, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (sender, receiver) = mpsc::channel();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten().take(20) {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n");
            let (status, body) = match head.split(' ').nth(1).unwrap_or_default() {
                "/latest/api/token" | "/latest/meta-data/iam/security-credentials/" => {
                    (200, "role")
                }
                "/latest/meta-data/iam/security-credentials/role" => (200, INSTANCE_CREDENTIALS),
                path if path.starts_with("/identity") => {
                    (200, r#"{"access_token": "managed", "expires_on": "32000000000"}"#)
                }
                _ => sender.send(head).map_or((500, ""), |()| (status, body)),
            };
            let headers =
                "connection: close\r\netag: \"e\"\r\nlast-modified: Wed, 21 Oct 2015 07:28:00 GMT";
            write!(
                stream,
                "HTTP/1.1 {status} X\r\n{headers}\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            )
            .unwrap();
        }
    });
    (url, receiver)
}

fn open(
    url: &str,
    variables: &[(&str, &str)],
    change: impl FnOnce(&mut S3Config),
) -> Result<Bucket, StoreError> {
    let mut config = S3Config::default();
    config.bucket = "b".to_owned();
    config.endpoint = Some(url.to_owned());
    config.connection.is_loopback_only = true;
    change(&mut config);
    let environment = |name: &str| match name {
        "AWS_EC2_METADATA_SERVICE_ENDPOINT" => Some(url.to_owned()),
        _ => variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned()),
    };
    Bucket::open(&BucketConfig::S3(Box::new(config)), &environment)
}

const KEYS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "environment"), ("AWS_SECRET_ACCESS_KEY", "s")];

#[tokio::test]
async fn first_source_of_credentials_is_used() {
    let dir = TempDir::new("credentials").unwrap();
    let (url, requests) = start_mock(200, "object");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let profiles = "\u{feff}[other]\r\naws_access_key_id=other\r\naws_secret_access_key=s\r\n\r\n[default]\r\naws_access_key_id = profile\r\naws_secret_access_key = s\r\n";
    std::fs::write(path("profiles"), profiles).unwrap();
    std::fs::write(
        path("plugin"),
        "rsm.config.storage.aws.access.key.id=file\naws.secret.access.key=s\n",
    )
    .unwrap();
    let profile = ("AWS_SHARED_CREDENTIALS_FILE", &*path("profiles"));
    let buckets = [
        ("file", open(&url, &KEYS, |config| config.credentials_file = Some(path("plugin")))),
        ("environment", open(&url, &[KEYS[0], KEYS[1], profile], |_| ())),
        ("profile", open(&url, &[profile], |_| ())),
        ("other", open(&url, &[profile, ("AWS_PROFILE", "other")], |_| ())),
        ("instance", open(&url, &[], |_| ())),
    ];
    for (key_id, bucket) in buckets {
        assert_eq!(bucket.unwrap().get("a b/c", None).await, Ok("object".into()));
        let head = requests.recv().unwrap();
        assert!(
            head.starts_with("GET /b/a%20b/c ") && head.contains(&format!("Credential={key_id}/")),
            "{head}"
        );
    }
    for variables in [
        &[("AWS_EC2_METADATA_DISABLED", "true")][..],
        &[KEYS[0]],
        &[profile, ("AWS_PROFILE", "unknown")],
    ] {
        assert!(open(&url, variables, |_| ()).is_err(), "{variables:?}");
    }
}

#[tokio::test]
async fn missing_bucket_is_not_a_missing_object() {
    let (url, _requests) = start_mock(404, "<Error><Code>NoSuchKey</Code></Error>");
    assert_eq!(
        open(&url, &KEYS, |_| ()).unwrap().get("k", None).await,
        Err(StoreError::NotFound("k".to_owned()))
    );
    let (url, _requests) = start_mock(404, "a proxy's page");
    assert!(matches!(
        open(&url, &KEYS, |_| ()).unwrap().get("k", None).await,
        Err(StoreError::Failed(_))
    ));
    let (url, _requests) = start_mock(404, "<Error><Code>NoSuchBucket</Code></Error>");
    let error = open(&url, &KEYS, |_| ()).unwrap().get("k", None).await.unwrap_err();
    assert!(
        matches!(&error, StoreError::Failed(text) if text.starts_with("NoSuchBucket")),
        "{error}"
    );
}

#[tokio::test]
async fn silent_store_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let bucket =
        open(&url, &KEYS, |config| config.request_timeout = Some(Duration::from_millis(20)))
            .unwrap();
    let error = bucket.get("k", None).await.unwrap_err().to_string();
    assert!(error.contains("no response within 20 ms"), "{error}");
}

#[test]
fn host_is_sent_as_it_is_signed() {
    for (url, expected) in [
        ("https://S3.Corp:443/b/k", "https://s3.corp"),
        ("http://store:80/b", "http://store"),
        ("http://[::1]:443/b", "http://[::1]:443"),
    ] {
        assert_eq!(crate::connector::origin(&url.parse().unwrap()), expected);
    }
}

#[tokio::test]
async fn replaced_directory_is_neither_written_nor_taken_for_empty() {
    let dir = TempDir::new("bucket").unwrap();
    let root = dir.path().join("root");
    let unmounted = dir.path().join("unmounted");
    std::fs::create_dir(&root).unwrap();
    let bucket =
        Bucket::open(&BucketConfig::Directory(root.display().to_string()), &|_| None).unwrap();
    std::fs::write(root.join("k#1"), "an interrupted upload").unwrap();
    std::fs::rename(&root, &unmounted).unwrap();
    std::fs::create_dir(&root).unwrap();
    assert!(bucket.start_upload("k").finish().await.is_err());
    assert!(bucket.delete(vec!["k".to_owned()]).await.is_err());
    std::fs::rename(&unmounted, &root).unwrap();
    bucket.delete(vec!["k".to_owned()]).await.unwrap();
    assert_eq!(std::fs::read_dir(&root).unwrap().count(), 0);
}

#[tokio::test]
async fn gcs_and_azure_send_their_credentials_and_never_show_them() {
    let dir = TempDir::new("credentials").unwrap();
    let (url, requests) = start_mock(200, "object");
    let gcs = |credentials| {
        let mut config = GcsConfig::default();
        config.bucket = "b".to_owned();
        config.endpoint = Some(url.clone());
        config.credentials = credentials;
        config.connection.is_loopback_only = true;
        Bucket::open(&BucketConfig::Gcs(Box::new(config)), &|_| None)
    };
    let azure = |key: Option<&str>, token: Option<&str>| {
        let mut config = AzureConfig::default();
        config.container = "b".to_owned();
        config.account = Some("a".to_owned());
        config.endpoint = Some(url.clone());
        config.key = key.map(|it| it.to_owned().into());
        config.sas_token = token.map(|it| it.to_owned().into());
        config.connection.is_loopback_only = true;
        let identity =
            |name: &str| (name == "IDENTITY_ENDPOINT").then(|| format!("{url}/identity"));
        Bucket::open(&BucketConfig::Azure(Box::new(config)), &identity)
    };
    let file = dir.path().join("token.json");
    std::fs::write(&file, "\u{feff}{\"access_token\": \"from-file\"}\r\n").unwrap();
    let key = serde_json::json!({"private_key": include_str!("../../tls/tests/stores/certificates/accept-rsa.pem"), "private_key_id": "1", "client_email": "a@b"});
    for (bucket, expected) in [
        (gcs(GcsCredentials::File(file.display().to_string())), "Bearer from-file"),
        (gcs(GcsCredentials::Json(key.to_string().into())), "Bearer ey"),
        (azure(Some("aHVudGVyMg=="), None), "SharedKey a:"),
        (azure(None, Some("?sv=1&sig=hunter2")), "/b/k?sv=1&sig=hunter2 "),
        (azure(None, None), "Bearer managed"),
    ] {
        let bucket = bucket.unwrap();
        assert_eq!(bucket.get("k", None).await, Ok("object".into()));
        let head = requests.recv().unwrap();
        assert!(head.contains(expected) && !format!("{bucket:?}").contains("hunter2"), "{head}");
    }
    for rejected in
        [gcs(GcsCredentials::Json("\"hunter2\"".to_owned().into())), azure(Some("hunter2!"), None)]
    {
        assert!(!rejected.unwrap_err().to_string().contains("hunter2"));
    }
}

#[tokio::test]
async fn listing_does_not_enter_lost_and_found() {
    let dir = TempDir::new("bucket").unwrap();
    for name in ["lost+found", "topic"] {
        std::fs::create_dir(dir.path().join(name)).unwrap();
        std::fs::write(dir.path().join(name).join("k"), "").unwrap();
    }

    let bucket =
        Bucket::open(&BucketConfig::Directory(dir.path().display().to_string()), &|_| None)
            .unwrap();
    let mut keys = Vec::new();
    bucket.list("", |key| keys.push(key)).await.unwrap();
    assert_eq!(keys, ["topic/k"]);
}
