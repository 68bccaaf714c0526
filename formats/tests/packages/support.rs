//! Builds the packages of these tests.

use std::{collections::BTreeMap, io::Read, path::PathBuf, process::Command};

use scp_formats::{Files, Package};

/// Shell functions for the test scripts. `site` creates a small application. `pyzip` and `pytar` run Python
/// code with the archive `p` open as the variable `z` or `t`.
const PRELUDE: &str = r#"
site() { mkdir -p "$1/css"; printf '<?php' > "$1/index.php"; printf 'b{}' > "$1/css/é.css"; }
put() { mkdir -p "$(dirname "$1")"; printf '%b' "$2" > "$1"; }
pyzip() { python3 -SW ignore -c "import zipfile
z = zipfile.ZipFile('p', 'w', zipfile.ZIP_DEFLATED)
def add(name, data='', mode=0):
    i = zipfile.ZipInfo(name); i.compress_type = 8; i.external_attr = mode << 16; z.writestr(i, data)
$1
z.close()"; }
pytar() { python3 -S -c "import tarfile, io
t = tarfile.open('p', 'w')
def add(name, data=b'', type=b'0', link=''):
    i = tarfile.TarInfo(name); i.size = len(data); i.type = type; i.linkname = link; t.addfile(i, io.BytesIO(data))
$1
t.close()"; }
patch() { python3 -S -c "b = bytearray(open('p', 'rb').read())
$1
open('p', 'wb').write(b)"; }
zipped() { zip -qry p.zip "$@"; mv p.zip p; }
"#;

pub struct Scratch(tempfile::TempDir);

impl Scratch {
    /// Runs a script in a new directory. By convention it creates the package `p`.
    pub fn new(script: &str) -> Self {
        let scratch = Self(tempfile::tempdir().expect("a temporary directory"));
        scratch.run(script);
        scratch
    }

    pub fn run(&self, script: &str) -> String {
        let mut command = Command::new("sh");
        command
            .arg("-ec")
            .arg(format!("{PRELUDE}{script}"))
            .current_dir(self.0.path())
            .env("LC_ALL", "C.UTF-8");

        let output = command.output().expect("sh starts");
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn open(&self) -> scp_formats::Result<Package> {
        Package::open(self.path("p"))
    }
}

pub fn written(package: &Package) -> Vec<u8> {
    let mut bytes = Vec::new();
    package.write(&[], &mut bytes).expect("the package is written");
    bytes
}

/// The entries of a tar.zst on one line: `dir/ file=content script*=content link->target`.
pub fn listing(archive: &[u8]) -> String {
    let mut archive = tar::Archive::new(zstd::Decoder::new(archive).expect("it is zstd"));
    let describe = |entry: std::io::Result<tar::Entry<'_, _>>| {
        let mut entry = entry.expect("the entry is intact");
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let mut content = Vec::new();
        entry.read_to_end(&mut content).expect("the content is intact");

        let mark = if entry.header().mode().expect("it has a mode") == 0o755 { "*" } else { "" };
        match entry.link_name_bytes() {
            Some(target) => format!("{name}->{}", String::from_utf8_lossy(&target)),
            None if name.ends_with('/') || content.len() > 20 => name,
            None => format!("{name}{mark}={}", String::from_utf8_lossy(&content)),
        }
    };
    archive.entries().expect("it is tar").map(describe).collect::<Vec<_>>().join(" ")
}

pub struct Memory(pub BTreeMap<String, String>);

impl Memory {
    /// Builds the files from a list such as `name=content | name | directory/`.
    pub fn new(files: &str) -> Self {
        let file = |file: &str| {
            let (name, content) = file.split_once('=').unwrap_or((file, ""));
            (name.trim().to_owned(), content.to_owned())
        };
        Self(files.split(" | ").map(file).collect())
    }
}

impl Files for Memory {
    fn list(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    fn read(&self, path: &str) -> Option<Vec<u8>> {
        self.0.get(path).map(|text| text.clone().into_bytes())
    }
}

/// Checks that each row's outcome matches its expected text, and fails only after trying all rows. The
/// expected text consists of parts separated by ` & `; a part that starts with `!` must be absent.
pub fn check(rows: &[(&str, &str)], outcome: impl Fn(&str) -> String) {
    let failure = |row: &(&str, &str)| {
        let actual = outcome(row.0);
        let holds = |part: &str| match (part.strip_prefix('!'), part.strip_prefix('=')) {
            (Some(absent), _) => !actual.contains(absent),
            (_, Some(exact)) => actual == exact,
            _ => actual.contains(part),
        };
        (!row.1.split(" & ").all(holds))
            .then(|| format!("input: {}\nexpected: {}\nactual: {actual}\n", row.0, row.1))
    };

    let failures: Vec<String> = rows.iter().filter_map(failure).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
