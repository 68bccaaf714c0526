//! Several files as one input, in a form that survives the fuzzer's changes: `NAME=CONTENT`, with a separator between files.

use std::{
    collections::BTreeMap,
    io::{Cursor, Write},
};

use scp_formats::{Files, path::normalise};

use crate::seeds;

/// ASCII's record separator.
const SEPARATOR: u8 = 0x1e;
const PACKAGE_TESTS: &str = "formats/tests/packages";

/// Files by their normalised paths.
#[derive(Default)]
pub struct FileSet(pub BTreeMap<String, Vec<u8>>);

impl<Name: AsRef<str>, Content: AsRef<[u8]>> FromIterator<(Name, Content)> for FileSet {
    fn from_iter<All: IntoIterator<Item = (Name, Content)>>(files: All) -> Self {
        let valid = files.into_iter().filter_map(|(name, content)| {
            let name = normalise(name.as_ref()).ok().filter(|name| !name.is_empty())?;
            Some((name, content.as_ref().to_vec()))
        });
        Self(valid.collect())
    }
}

impl Files for FileSet {
    fn list(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    fn read(&self, path: &str) -> Option<Vec<u8>> {
        self.0.get(path).cloned()
    }
}

impl FileSet {
    pub fn decode(bytes: &[u8]) -> Self {
        let files = bytes.split(|byte| *byte == SEPARATOR).filter_map(|file| {
            let equals = file.iter().position(|byte| *byte == b'=')?;
            Some((str::from_utf8(&file[..equals]).ok()?, &file[equals + 1..]))
        });
        files.collect()
    }

    pub fn encode(&self) -> Vec<u8> {
        let files = self.0.iter().map(|(name, content)| [name.as_bytes(), b"=", content].concat());
        files.collect::<Vec<_>>().join(&SEPARATOR)
    }

    pub fn tar(&self) -> Vec<u8> {
        let mut archive = tar::Builder::new(Vec::new());
        for (name, content) in &self.0 {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o644);
            header.set_mtime(0);
            // A name that tar cannot hold is left out.
            drop(archive.append_data(&mut header, name, &content[..]));
        }

        archive.into_inner().expect("memory can be written")
    }

    pub fn zip(&self, method: zip::CompressionMethod) -> Vec<u8> {
        let mut archive = zip::ZipWriter::new(Cursor::new(Vec::new()));
        let options = zip::write::SimpleFileOptions::default().compression_method(method);
        for (name, content) in &self.0 {
            archive.start_file(name, options).expect("the names are unique");
            archive.write_all(content).expect("memory can be written");
        }
        archive.finish().expect("memory can be written").into_inner()
    }

    /// The files below a folder of the repository.
    pub fn of_folder(folder: &str) -> Self {
        let root = seeds::path(folder);
        let names = seeds::paths(folder).into_iter().map(|path| {
            path.strip_prefix(&root).expect("it is in the folder").to_string_lossy().into_owned()
        });
        names.zip(seeds::files(folder)).collect()
    }

    /// The packages in one file of the tests of `formats`, in each of the notations that those tests have.
    pub fn of_tests(file: &str) -> Vec<Self> {
        let literals = seeds::text_literals(&format!("{PACKAGE_TESTS}/{file}"));
        let pairs = literals.windows(2).filter(|pair| is_file_name(&pair[0]) && !is_file_name(&pair[1]));
        let pairs = pairs.map(|pair| Self::from_iter([(&pair[0], &pair[1])]));

        // ` & ` joins the parts of an expected outcome.
        let rows = literals.iter().filter(|literal| !literal.contains(" & "));
        let sets = rows.map(|row| Self::of_script(row).unwrap_or_else(|| Self::of_list(row)));
        sets.chain(pairs).filter(|set| !set.0.is_empty()).collect()
    }

    /// The files that a test's shell script writes with its functions `site`, `put` and `web`. The script does not run.
    fn of_script(script: &str) -> Option<Self> {
        let words = shlex::split(script)?;
        let argument = |at: usize| {
            let word = words.get(at).map_or("", |word| word.strip_suffix(';').unwrap_or(word));
            word.replace("\\n", "\n").replace("\\\\", "\\")
        };

        let file = |at: usize| match words[at].as_str() {
            "site" => Some(("index.php".to_owned(), "<?php".to_owned())),
            "put" => Some((argument(at + 1).strip_prefix("p/")?.to_owned(), argument(at + 2))),
            "web" => {
                let service =
                    format!("services:\n web:\n  image: w\n  ports: [80]\n  {}\n", argument(at + 1));
                Some(("compose.yaml".to_owned(), service))
            }
            _ => None,
        };
        Some((0..words.len()).filter_map(file).collect::<Self>()).filter(|set| !set.0.is_empty())
    }

    /// The files of a list such as `name=content | name`. A statement without a name is PHP.
    fn of_list(list: &str) -> Self {
        let file = |part: &str| match part.split_once('=').unwrap_or((part, "")) {
            (name, content) if is_file_name(name) => Some((name.to_owned(), content.to_owned())),
            _ => part.contains([';', '{']).then(|| ("index.php".to_owned(), format!("<?php {part}"))),
        };
        list.split(" | ").filter_map(file).collect()
    }
}

fn is_file_name(text: &str) -> bool {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"./-_".contains(&byte));
    is_plain && (text.contains('.') || text.ends_with("file"))
}
