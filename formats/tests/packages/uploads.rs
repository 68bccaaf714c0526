//! Archives that a node has received: the bounds of their workspace.

use std::sync::{Arc, atomic::Ordering};

use scp_formats::{Limits, Settings, Upload, Workspace, prepare_upload};

fn upload(names: impl IntoIterator<Item = String>) -> Upload {
    let mut archive = tar::Builder::new(tempfile::tempfile().expect("a temporary file"));
    for name in names {
        let mut header = tar::Header::new_gnu();
        header.set_size(2);
        header.set_mode(0o644);
        header.set_mtime(0);
        archive.append_data(&mut header, name, &b"hi"[..]).expect("it is written");
    }

    Upload { file: Arc::new(archive.into_inner().expect("it is written")), name: "Site_2.tar".into() }
}

#[test]
fn a_stopped_workspace_ends_reading_and_writing() {
    let (upload, workspace) = (upload(["index.html".to_owned()]), Workspace::default());
    let prepared = prepare_upload(&upload, Settings::default(), workspace.clone()).unwrap();
    assert_eq!(prepared.default_name.as_ref().unwrap().as_str(), "site");
    workspace.stop.store(true, Ordering::Relaxed);
    assert!(prepared.write(std::io::sink()).unwrap_err().message.contains("stopped"));
    assert!(prepare_upload(&upload, Settings::default(), workspace).unwrap_err().message.contains("stopped"));
}

#[test]
fn unpacked_bytes_and_the_memory_for_paths_are_bounded() {
    let small = Workspace { limits: Limits { bytes: 1, entries: 10 }, ..Workspace::default() };
    let error = prepare_upload(&upload(["index.html".to_owned()]), Settings::default(), small).unwrap_err();
    assert!(error.message.contains("MiB unpacked"), "{error}");
    assert_eq!(error.kind, scp_formats::ErrorKind::TooLarge);
    let deep = upload((0..120).map(|number| format!("{number}/{}f", "d/".repeat(500))));
    let error = prepare_upload(&deep, Settings::default(), Workspace::default()).unwrap_err();
    assert!(error.message.contains("the paths of the package exceed"), "{error}");
}

#[test]
fn a_dump_is_taken_out_of_its_archive() {
    let upload = upload(["index.php", "a/old.SQL.gz", "shop.sql", "vendor/schema.sql"].map(String::from));
    let mut package = prepare_upload(&upload, Settings::default(), Workspace::default()).unwrap().package;
    assert_eq!(package.dumps(), ["shop.sql", "a/old.SQL.gz"]);
    assert_eq!(std::io::read_to_string(package.take_dump("shop.sql").unwrap()).unwrap(), "hi");
    assert_eq!(package.file_count(), 3);
    assert!(package.take_dump("shop.sql").is_err());
}
