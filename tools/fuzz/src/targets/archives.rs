//! The archives that tenants upload, and the container images in them.

use std::{
    fs,
    io::{self, Cursor, Write},
    sync::Arc,
};

use scp_formats::{
    Limits, Settings, Upload, Workspace, dockerfile::Recipe, prepare_upload, private, push::Plan,
};
use zip::CompressionMethod;

use super::{file_set::FileSet, temporary_file};
use crate::{Parser, Seeds, Target, seeds};

pub const TARGET: Target = Target {
    name: "archive",
    sources: &["formats/src/read", "formats/src/package.rs", "drivers/app/src/job/image.rs"],
    parsers: &[
        Parser::new("upload", push, archive_seeds).accepting(8),
        Parser::new(
            "served archive",
            |bytes| private::is_private_archive("a.zip", &mut Cursor::new(bytes.to_vec())),
            archive_seeds,
        ),
        Parser::new("image", image, || images().iter().map(FileSet::encode).collect()).accepting(2),
        Parser::new("image's user", account, account_seeds).accepting(3),
        Parser::new("Dockerfile", dockerfile, dockerfile_seeds).accepting(1),
    ],
};

/// Does what a node does with an uploaded package, and returns whether it could be deployed.
pub fn push(archive: &[u8]) -> bool {
    let upload =
        Upload { file: Arc::new(temporary_file(archive).reopen().expect("it is ours")), name: "p".into() };
    let workspace = Workspace { limits: Limits { bytes: 1 << 20, entries: 1000 }, ..Workspace::default() };
    let prepared = prepare_upload(&upload, Settings::default(), workspace);
    let Ok(prepared) = prepared.and_then(|prepared| prepared.with_compose(None)) else { return false };

    drop(prepared.analyse(None));
    Plan::new(&prepared, None).is_ok() && prepared.write(io::sink()).is_ok()
}

fn dockerfile(bytes: &[u8]) -> bool {
    Recipe { text: String::from_utf8_lossy(bytes).into_owned(), ..Recipe::default() }.plan().is_ok()
}

fn dockerfile_seeds() -> Seeds {
    let text = "ARG V=1\nFROM a:${V:-2} AS b\nRUN --mount=target=/c cat <<E \\\n >d\ne\nE\nFROM b\nENV F=\"$V\"\nCOPY --from=0 [\"g*\", \".\"]\n";
    vec![text.into()]
}

pub fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
    encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("memory can be written")
}

pub fn zstd(bytes: &[u8]) -> Vec<u8> {
    zstd::encode_all(bytes, 1).expect("memory can be written")
}

fn archive_seeds() -> Seeds {
    let site =
        FileSet::from_iter([("s/index.php", "<?php"), ("s/css/é.css", "b{}"), ("s/a.sql", "-- MySQL dump")]);
    let war = FileSet::from_iter([("WEB-INF/web.xml", seeds::text("examples/planning/web/WEB-INF/web.xml"))]);
    let jar = FileSet::from_iter([("META-INF/MANIFEST.MF", "Main-Class: a.B\n")]);
    let nested = FileSet::from_iter([("site.tar.gz", gzip(&site.tar()))]);

    let mut all = vec![site.zip(CompressionMethod::Deflated), gzip(&site.tar()), zstd(&site.tar())];
    for files in [site, war, jar, nested, FileSet::of_folder("examples/shop")].into_iter().chain(images()) {
        all.extend([files.tar(), files.zip(CompressionMethod::Stored)]);
    }
    all
}

/// An image as `docker save` writes it, and an OCI layout.
fn images() -> [FileSet; 2] {
    let config = r#"{"config":{"Cmd":["a"],"ExposedPorts":{"80/tcp":{}},"Volumes":{"/data":{}},"Healthcheck":{"Retries":1}}}"#;
    let saved =
        [("manifest.json", r#"[{"Config":"c.json","Layers":["l.tar"]}]"#), ("c.json", config), ("l.tar", "")];
    let layout = [
        ("oci-layout", r#"{"imageLayoutVersion":"1.0.0"}"#),
        ("index.json", r#"{"manifests":[{"digest":"sha256:a"}]}"#),
        ("blobs/sha256/a", r#"{"config":{"digest":"sha256:b"},"layers":[{"digest":"sha256:c"}]}"#),
        ("blobs/sha256/b", config),
    ];
    [FileSet::from_iter(saved), FileSet::from_iter(layout)]
}

fn image(bytes: &[u8]) -> bool {
    let dir = tempfile::tempdir().expect("a temporary directory is created");
    for (name, content) in FileSet::decode(bytes).0 {
        let path = dir.path().join(name);
        // A name can be too long, or lead through another file.
        drop(
            fs::create_dir_all(path.parent().unwrap_or(dir.path())).and_then(|()| fs::write(&path, content)),
        );
    }

    scp_app::fuzz::image_layout(dir.path())
}

/// The first line is the image's `USER`, and the rest is both its `/etc/passwd` and its `/etc/group`.
fn account(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    text.split_once('\n').is_some_and(|(user, rows)| scp_app::fuzz::account(user, rows, rows))
}

fn account_seeds() -> Seeds {
    let literals = seeds::text_literals("drivers/app/src/account.rs");
    let (rows, users): (Vec<_>, Vec<_>) = literals.into_iter().partition(|text| text.contains('\n'));
    users.iter().map(|user| format!("{user}\n{}", rows.join("\n")).into_bytes()).collect()
}
