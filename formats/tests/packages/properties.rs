//! Properties that hold for arbitrary inputs.

use std::path::{Component, Path};

use proptest::{collection::vec, prelude::*, sample::select};
use scp_formats::{
    ManifestQuery, Package, Settings, detect, parse_manifest, parse_procfile, parse_toml, path::normalise,
};

use crate::support::{Memory, Scratch, listing, written};

fn text_of(parts: &'static [&'static str], length: usize) -> impl Strategy<Value = String> {
    vec(select(parts), 0..length).prop_map(|parts| parts.concat())
}

const PATH_PARTS: &[&str] = &["a", "é", "C:", ".", "..", "/", "/", "\\", " ", "\0"];
const CODE_PARTS: &[&str] = &[
    "<?php ",
    "?>",
    "'",
    "\"",
    "\\",
    "/*",
    "*/",
    "//",
    "#",
    "<<<",
    "\n",
    "é",
    "each(",
    "class A {",
    "}",
    "function a(",
    "mkdir(",
    "../",
    "cache/",
    "MEDIA_ROOT = ",
    "__file__",
    ".parent",
    "app = Flask(",
    "name",
    ": ",
    " = ",
    "- ",
    "[",
    "]",
    "env",
    "<<",
    "&a ",
    "*a",
    "((",
    "))",
    "applications",
];

proptest! {
    #[test]
    fn normal_paths_stay_inside_and_are_stable(text in text_of(PATH_PARTS, 12)) {
        if let Ok(path) = normalise(&text) {
            prop_assert!(Path::new(&path).components().all(|part| matches!(part, Component::Normal(_))));
            prop_assert!(!path.contains(['\\', '\0']) && !path.contains("//") && !path.ends_with('/'));
            prop_assert_eq!(normalise(&path), Ok(path));
        }
    }

    #[test]
    fn path_is_refused_exactly_when_it_climbs_out(
        parts in vec(select(&["a", "b c", ".", ".."][..]), 0..10),
        separator in select(&["/", "\\", "//"][..]),
    ) {
        let depths: Vec<i32> = parts.iter().scan(0, |depth, part| {
            *depth += match *part { ".." => -1, "." => 0, _ => 1 };
            Some(*depth)
        }).collect();
        let depth = normalise(&parts.join(separator)).ok().map(|path| Path::new(&path).iter().count() as i32);
        let expected = depths.iter().all(|depth| *depth >= 0).then(|| depths.last().copied().unwrap_or(0));
        prop_assert_eq!(depth, expected);
    }

    #[test]
    fn no_text_panics_a_parser_or_yields_an_invalid_setting(text in text_of(CODE_PARTS, 24)) {
        let stated = [
            parse_toml("f", &text).map(|parsed| parsed.settings),
            parse_manifest("f", &text, &ManifestQuery::default()).map(|parsed| parsed.settings),
            parse_procfile(&text).map(|parsed| parsed.settings),
        ];
        let detected = ["index.php", "manage.py=django | wsgi.py | settings.py", "app.py"]
            .map(|files| detect(&Memory::new(&format!("{files}={text}")), &Settings::default()).map(|found| found.settings));
        for settings in stated.into_iter().chain(detected).flatten() {
            prop_assert_eq!(settings.clone().validated(), Ok(settings));
        }
    }
}

#[test]
fn truncated_archives_are_refused_or_complete() {
    let scratch = Scratch::new("site s; zip -qr a s; tar -czf b s; tar -b1 -cf c s");
    let expected = listing(&written(&Package::open(scratch.path("s")).unwrap()));
    for (name, step) in [("a.zip", 1), ("b", 1), ("c", 64)] {
        let bytes = std::fs::read(scratch.path(name)).unwrap();
        for length in (0..bytes.len()).step_by(step) {
            std::fs::write(scratch.path("p"), &bytes[..length]).unwrap();
            if let Ok(package) = scratch.open() {
                assert_eq!(listing(&written(&package)), expected, "{name} cut to {length} bytes");
            }
        }
    }
}
