//! A node and its S3 endpoint: health, redirects, proxies, certificates, checksums, addressing and
//! listings, against a mock on loopback.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use sprawl_io::archive::objects::{ObjectError, ObjectStore as _, S3Keys, S3Options};
use sprawl_io::archive::s3::S3;

use crate::http::get;
use crate::process::{Node, SPRAWL, SPRAWLCTL, command, eventually, reserve_port, run};

/// An S3 endpoint that records its requests.
struct Mock {
    url: String,
    heads: Arc<Mutex<Vec<String>>>,
}

impl Mock {
    /// Answers uploads with one status, and all other requests with one error.
    fn start(upload_status: u16, status: u16, code: &'static str) -> Self {
        Self::answering(move |head| {
            match if head.starts_with("PUT") { upload_status } else { status } {
                200 => (200, String::new()),
                status => (status, format!("<Error><Code>{code}</Code></Error>")),
            }
        })
    }

    fn answering(mut answer: impl FnMut(&str) -> (u16, String) + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let heads = Arc::new(Mutex::new(Vec::new()));
        let recorded = heads.clone();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let head = read_request(&stream);
                let (status, body) = answer(&head);
                recorded.lock().expect("the lock is not poisoned").push(head);
                // An error means that the node has disconnected.
                let _ = write!(
                    stream,
                    "HTTP/1.1 {status} Mock\r\nx-amz-bucket-region: eu-north-1\r\n\
                     connection: close\r\ncontent-length: {}\r\n\r\n{body}",
                    body.len()
                );
            }
        });
        Self { url, heads }
    }

    #[track_caller]
    fn request(&self, prefix: &str) -> String {
        eventually(prefix, || {
            let heads = self.heads.lock().expect("the lock is not poisoned");
            heads.iter().find(|head| head.starts_with(prefix)).cloned()
        })
    }
}

/// Reads one request, and returns its head.
fn read_request(stream: &TcpStream) -> String {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    // An error means that the node has disconnected.
    let _ = reader.read_exact(&mut vec![0; length.unwrap_or(0)]);
    head.join("\n")
}

fn node_command(folder: &Path, endpoint: &str, variables: &[(&str, &str)]) -> Command {
    let mut node = command(SPRAWL);
    node.args(["--http-port", "0", "--data-dir"]).arg(folder.join("data"));
    node.args(["--storage-type", "s3", "--s3-bucket", "bucket", "--s3-endpoint", endpoint]);
    node.args(["--s3-access-key", "somebody", "--s3-secret-key", "secret"]);
    node.env("AWS_EC2_METADATA_DISABLED", "true").envs(variables.iter().copied());
    node
}

/// Starts a node. Keep the folder for as long as the node runs.
fn start(endpoint: &str, variables: &[(&str, &str)]) -> (Node, tempfile::TempDir) {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = node_command(folder.path(), endpoint, variables);
    (Node::spawn(node, folder.path().join("log")), folder)
}

fn health(node: &Node) -> String {
    get(&node.address, "/health").json().to_string()
}

fn dead_endpoint(scheme: &str) -> String {
    format!("{scheme}://127.0.0.1:{}", reserve_port())
}

#[test]
fn unusable_store_is_reported_before_anything_is_archived() {
    let missing = Mock::start(404, 404, "NoSuchBucket").url;
    let moved = Mock::start(301, 301, "PermanentRedirect").url;
    for (endpoint, cause) in [
        (missing, "NoSuchBucket"),
        (moved, "--s3-region eu-north-1"),
        (dead_endpoint("http"), "onnection refused"),
    ] {
        let (node, _folder) = start(&endpoint, &[]);
        let report = health(&node);
        assert!(report.contains(cause) && !report.contains(r#""ok""#), "{report}");
        let url = format!("http://{}", node.address);
        let output = run(command(SPRAWLCTL).args(["-n", &url, "diagnose"]));
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(!output.status.success() && printed.contains(cause), "{printed}");
    }
}

#[test]
fn read_only_bucket_is_reported_and_uploads_carry_content_md5() {
    let mock = Mock::start(403, 404, "NoSuchKey");
    let (node, _folder) = start(&mock.url, &[]);
    // The first upload is the store marker, whose content is fixed.
    let upload = mock.request("PUT /bucket/");
    assert!(upload.contains("content-md5: xWEDN4oDn+QchShPAt3SQA=="), "{upload}");
    eventually("a failed upload", || health(&node).contains("an upload failed").then_some(()));
}

#[test]
fn proxy_variables_are_honoured() {
    let proxy = Mock::start(200, 404, "NoSuchKey");
    let plain = dead_endpoint("http");
    let secure = dead_endpoint("https");
    let _plain = start(&plain, &[("HTTP_PROXY", &proxy.url)]);
    proxy.request(&format!("PUT {plain}/bucket/"));
    let _secure = start(&secure, &[("https_proxy", &proxy.url)]);
    proxy.request(&secure.replace("https://", "CONNECT "));

    let store = Mock::start(200, 404, "NoSuchKey");
    let _direct = start(&store.url, &[("HTTP_PROXY", &plain), ("NO_PROXY", "127.0.0.1")]);
    store.request("PUT /bucket/");
}

#[test]
fn unusable_ca_bundle_fails_startup() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let corrupt = folder.path().join("corrupt.pem");
    let text = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    std::fs::write(&corrupt, text).expect("a file");
    let missing = folder.path().join("missing.pem");
    for (path, cause) in [(corrupt, "no valid PEM certificate"), (missing, "cannot be read")] {
        let mut node = node_command(folder.path(), &dead_endpoint("https"), &[]);
        let output = run(node.env("AWS_CA_BUNDLE", path));
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert!(stderr.contains("AWS_CA_BUNDLE") && stderr.contains(cause), "{stderr}");
    }
}

#[test]
fn virtual_addressing_puts_the_bucket_in_the_host_and_the_prefix_in_the_path() {
    // The mock is the proxy, so that no name needs to be resolved.
    let proxy = Mock::start(200, 404, "NoSuchKey");
    let endpoint = proxy.url.replace("127.0.0.1", "localhost");
    let variables = [
        ("HTTP_PROXY", &proxy.url[..]),
        ("SPRAWL_STORAGE_S3_ADDRESSING", "virtual"),
        ("SPRAWL_STORAGE_S3_PREFIX", "/team/prod"),
    ];
    let _node = start(&endpoint, &variables);
    proxy.request(&format!("PUT {}/team/prod/", endpoint.replace("//", "//bucket.")));
}

/// Returns a page of a listing with one key, or none if `key` is empty.
fn page(key: &str, is_truncated: Option<bool>, token: Option<&str>) -> String {
    let parts = [
        (!key.is_empty()).then(|| format!("<Contents><Key>{key}</Key></Contents>")),
        is_truncated.map(|value| format!("<IsTruncated>{value}</IsTruncated>")),
        token.map(|token| format!("<NextContinuationToken>{token}</NextContinuationToken>")),
    ];
    format!(
        "<ListBucketResult>{}</ListBucketResult>",
        parts.map(Option::unwrap_or_default).concat()
    )
}

/// Lists the names in `a/` after `a/1`, from a store that answers with `pages` and then fails.
async fn list(pages: Vec<String>) -> Result<Vec<String>, ObjectError> {
    let mut pages = pages.into_iter();
    let mock =
        Mock::answering(move |_| pages.next().map_or((400, String::new()), |page| (200, page)));
    open_bucket(&mock).await.list("a/", "a/1").await
}

async fn open_bucket(mock: &Mock) -> S3 {
    let keys = Some(S3Keys { access_key: "somebody".to_owned(), secret_key: "secret".to_owned() });
    let bucket = "bucket".to_owned();
    let region = "us-east-1".to_owned();
    let options = S3Options { bucket, endpoint: Some(mock.url.clone()), region, keys };
    S3::open(options, Default::default(), &Default::default()).await
}

#[tokio::test]
async fn backup_bucket_is_used_in_its_own_region() {
    let mock = Mock::answering(|head| {
        if head.contains("/eu-north-1/s3/") {
            (200, String::new())
        } else {
            (400, "<Error><Code>AuthorizationHeaderMalformed</Code></Error>".to_owned())
        }
    });
    let other = open_bucket(&mock).await.other_bucket("off-site").expect("S3 has other buckets");
    for name in ["first", "second"] {
        other.put(name, "content".into()).await.expect("the upload is accepted");
    }
    let requests = mock.heads.lock().expect("the lock is not poisoned").len();
    assert_eq!(requests, 3, "the region is looked up once");
}

#[test]
fn backup_location_takes_its_endpoint_region_and_keys_from_its_profile() {
    let archive = Mock::start(200, 404, "NoSuchKey");
    let off_site = Mock::answering(|_| (200, page("", Some(false), None)));
    let file = tempfile::NamedTempFile::new().expect("create temp file");
    let profile = format!(
        "[profile vault]\nendpoint_url = {}\nregion = far-1\naws_access_key_id = keeper\n\
         aws_secret_access_key = hidden\n",
        off_site.url
    );
    std::fs::write(file.path(), profile).expect("write the profile");
    let variables = [
        ("AWS_CONFIG_FILE", file.path().to_str().expect("the path is UTF-8")),
        ("AWS_ENDPOINT_URL", archive.url.as_str()),
        ("AWS_ACCESS_KEY_ID", "somebody"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ];
    let (node, _folder) = start(&archive.url, &variables);
    let list = |profile: &str| {
        get(&node.address, &format!("/backups?location=s3://off-site%3Fprofile%3D{profile}"))
    };
    assert_eq!(list("vault").status, 200);
    let request = off_site.request("GET /off-site");
    assert!(request.contains("Credential=keeper/") && request.contains("/far-1/s3/"), "{request}");
    let refusal = list("missing").json().to_string();
    assert!(refusal.contains("has no AWS profile"), "{refusal}");
}

#[test]
fn roles_of_a_backup_profile_are_requested_from_its_own_endpoint() {
    let archive = Mock::start(200, 404, "NoSuchKey");
    let off_site = Mock::answering(|head| {
        if !head.starts_with("POST") {
            return (200, page("", Some(false), None));
        }
        // Only a request with a token has no signature.
        let is_signed = head.contains("Credential=");
        let action = if is_signed { "AssumeRole" } else { "AssumeRoleWithWebIdentity" };
        let body = format!(
            "<{action}Response><{action}Result><Credentials><AccessKeyId>{action}</AccessKeyId>\
             <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>\
             <Expiration>2099-01-01T00:00:00Z</Expiration></Credentials></{action}Result>\
             </{action}Response>"
        );
        (200, body)
    });
    let folder = tempfile::tempdir().expect("create temp dir");
    let token = folder.path().join("token");
    std::fs::write(&token, "token").expect("write the token");
    let config = folder.path().join("config");
    let profiles = format!(
        "[profile vault]\nendpoint_url = {}\nrole_arn = second\nsource_profile = pod\n\
         [profile pod]\nrole_arn = first\nweb_identity_token_file = {}\n\
         [profile a]\nrole_arn = a\nsource_profile = b\n\
         [profile b]\nrole_arn = b\nsource_profile = a\n",
        off_site.url,
        token.display()
    );
    std::fs::write(&config, profiles).expect("write the profiles");
    let variables = [
        ("AWS_CONFIG_FILE", config.to_str().expect("the path is UTF-8")),
        ("AWS_ENDPOINT_URL", archive.url.as_str()),
        ("AWS_ENDPOINT_URL_STS", archive.url.as_str()),
        ("AWS_USE_FIPS_ENDPOINT", "true"),
    ];
    let (node, _folder) = start(&archive.url, &variables);
    let list = |profile: &str| {
        get(&node.address, &format!("/backups?location=s3://off-site%3Fprofile%3D{profile}"))
    };
    assert_eq!(list("vault").status, 200);
    assert!(off_site.request("GET /off-site").contains("Credential=AssumeRole/"));
    let heads = off_site.heads.lock().expect("the lock is not poisoned").clone();
    assert!(heads[1].contains("Credential=AssumeRoleWithWebIdentity/"), "{heads:?}");
    let refusal = list("a").json().to_string();
    assert!(refusal.contains("form a loop"), "{refusal}");
}

#[tokio::test]
async fn denied_object_is_absent_only_if_a_listing_proves_it() {
    let denied = || (403, "<Error><Code>AccessDenied</Code></Error>".to_owned());
    for (listing, is_absent) in [
        ((200, page("", Some(false), None)), true),
        ((200, page("a/10", Some(false), None)), true),
        ((200, page("a/1", Some(false), None)), false),
        ((200, page("", Some(true), Some("x"))), false),
        (denied(), false),
    ] {
        let mock =
            Mock::answering(
                move |head| {
                    if head.contains("prefix=a%2F1") { listing.clone() } else { denied() }
                },
            );
        let error = open_bucket(&mock).await.get("a/1", 0..1).await.expect_err("no content");
        assert_eq!(error == ObjectError::Absent, is_absent, "{error}");
    }
}

#[tokio::test]
async fn listing_obeys_is_truncated_and_never_loops() {
    let more = |token| page("", Some(true), token);
    for (is_truncated, token) in [(Some(false), ""), (Some(false), "z"), (None, "")] {
        let pages = vec![
            page("a/2", None, Some("x")),
            more(Some("y")),
            page("a/3", is_truncated, Some(token)),
        ];
        assert_eq!(list(pages).await.expect("a listing"), ["a/2", "a/3"]);
    }
    for (pages, wanted) in [
        (vec![more(None)], "no continuation token"),
        (vec![more(Some(""))], "no continuation token"),
        (vec![more(Some("x")), more(Some("y")), more(Some("x"))], "repeats"),
        (vec![page("b/2", Some(false), None)], "ignores prefix"),
        (vec![page("a/0", Some(false), None)], "start-after"),
    ] {
        let error = list(pages).await.expect_err(wanted).to_string();
        assert!(error.contains(wanted), "{error}");
    }
}

#[test]
fn broken_listing_is_reported_until_it_works() {
    static IS_BROKEN: AtomicBool = AtomicBool::new(true);
    let mock = Mock::answering(|head| match head.contains("list-type=2") {
        true => (200, page("", Some(IS_BROKEN.load(Ordering::Relaxed)), None)),
        false => (200, String::new()),
    });
    let (node, _folder) = start(&mock.url, &[]);
    assert_eq!(get(&node.address, "/store/archives").status / 100, 5);
    let is_reported = || health(&node).contains("no continuation token");
    eventually("a finding", || is_reported().then_some(()));
    IS_BROKEN.store(false, Ordering::Relaxed);
    eventually("no finding", || (!is_reported()).then_some(()));
}
