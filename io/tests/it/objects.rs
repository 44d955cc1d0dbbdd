//! Runs the object store conformance test on a folder. `server/tests/it/s3.rs` runs it on S3.

use bytes::Bytes;
use sprawl_io::archive::folder::Folder;
use sprawl_io::archive::objects::{ObjectError, ObjectStore as _};
use sprawl_io::testing::object_store::check;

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
