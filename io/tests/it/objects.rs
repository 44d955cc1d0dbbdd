//! Runs the object store conformance test on a folder, and on an S3 service if the `MINIO_*`
//! variables name one.

use std::env::var_os;

use bytes::Bytes;
use sprawl_io::archive::folder::Folder;
use sprawl_io::archive::objects::{ObjectError, ObjectStore as _, S3Keys, S3Options};
use sprawl_io::archive::s3::S3;
use sprawl_io::testing::object_store::check;

fn variable(name: &str) -> Option<String> {
    var_os(name).map(|value| value.into_string().expect("variable is UTF-8"))
}

#[tokio::test]
async fn folder_passes_object_store_conformance() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let store = Folder::open(folder.path()).expect("open folder");
    check(&store, "test/").await;
    // Simulate an unmounted disk: every operation must fail, rather than report a missing object.
    let path = folder.path().to_owned();
    folder.close().expect("delete folder");
    let name = "test/unknown";
    let failures = [
        store.put(name, Bytes::new()).await.err(),
        store.get(name, 0..1).await.err(),
        store.list("test/", "").await.err(),
        store.remove(name).await.err(),
    ];
    for failure in failures {
        assert!(matches!(&failure, Some(ObjectError::Failed(_))), "{failure:?}");
    }
    assert!(Folder::open(&path).is_err());
}

#[tokio::test]
async fn bucket_passes_object_store_conformance() {
    let Some(endpoint) = variable("MINIO_ENDPOINT") else {
        return println!("MINIO_ENDPOINT is not set: only the folder store is tested");
    };
    let text = |name, default: &str| variable(name).unwrap_or_else(|| default.to_owned());
    let keys = S3Keys {
        access_key: text("MINIO_ACCESS_KEY", "minioadmin"),
        secret_key: text("MINIO_SECRET_KEY", "minioadmin"),
    };
    let options = S3Options {
        bucket: text("SPRAWL_STORAGE_S3_BUCKET", "sprawl"),
        endpoint: Some(endpoint),
        region: text("MINIO_REGION", "us-east-1"),
        keys: Some(keys),
    };
    let store = S3::open(options).await;
    check(&store, &format!("test-{}/", std::process::id())).await;
}
