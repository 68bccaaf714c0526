//! Tidiness checks: sizes, module docs, leftovers, purity, unused files.

use super::{
    Findings,
    rust::identifiers,
    tree::{File, Tree},
};

/// Maximum length of a function, in lines of code.
const FUNCTION_LINES_MAX: usize = 100;
/// Maximum length of a file, without blank lines and comments. Files longer than [`FILE_LINES_WARN`] get a warning.
const FILE_LINES_MAX: usize = 800;
const FILE_LINES_WARN: usize = 500;
/// The width of one level of indentation.
const INDENT: usize = 4;

/// Functions whose code (blank lines and comments do not count) is too long.
pub fn functions_are_short(tree: &Tree) -> Findings {
    let mut findings = Findings::new();
    for (path, file) in tree.rust() {
        for (line, name, length) in functions(file) {
            if length > FUNCTION_LINES_MAX {
                findings.push(format!(
                    "{path}:{line}: {name} has {length} lines, {FUNCTION_LINES_MAX} are allowed"
                ));
            }
        }
    }
    findings
}

/// Returns the line, name and length of each function. Relies on rustfmt's layout: a function ends at the
/// first closing brace with the indentation of its first line.
fn functions(file: &File) -> Vec<(usize, String, usize)> {
    let lines: Vec<_> = file.code.lines().collect();
    let mut found = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        let Some(name) = function_name(line) else { continue };
        let indent = indent_of(line);
        let ends = |line: &str| indent_of(line) == indent && line.trim_start().starts_with('}');

        // A signature without a body ends in a semicolon before any brace.
        let is_open = lines[at..]
            .iter()
            .take_while(|line| !line.trim_end().ends_with(';'))
            .any(|line| line.contains('{'));
        if is_open && !(line.contains('{') && line.trim_end().ends_with('}')) {
            let body = lines[at + 1..].iter().copied().take_while(|line| !ends(line));
            let body: Vec<&str> = body.filter(|line| !line.trim().is_empty()).collect();
            found.push((at + 1, name.to_string(), body_length(&body, indent + INDENT)));
        }
    }

    found
}

/// The length of a function's body, whose statements have the indentation `indent`. An exhaustive match at its end is
/// a table, which is read one arm at a time, so only the longest arm counts.
fn body_length(body: &[&str], indent: usize) -> usize {
    let Some((_closing_brace, lines)) = body.split_last() else { return 0 };
    let Some(start) = lines.iter().rposition(|line| indent_of(line) == indent) else { return body.len() };
    let arms = &lines[start + 1..];

    let is_arm = |line: &str| indent_of(line) == indent + INDENT;
    let has_catch_all = arms.iter().any(|line| is_arm(line) && line.trim_start().starts_with("_ =>"));
    if !lines[start].trim_start().starts_with("match ") || has_catch_all {
        return body.len();
    }

    let longest_arm = arms.split(|line| is_arm(line)).map(<[&str]>::len).max().unwrap_or(0);
    body.len() - arms.len() + longest_arm
}

fn indent_of(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

fn function_name(line: &str) -> Option<&str> {
    let (before, after) = line.split_once("fn ")?;
    let modifiers = ["pub", "async", "const", "unsafe", "extern", "default", "crate", "super", "in"];
    let is_signature = identifiers(before).all(|(_, word)| modifiers.contains(&word));
    let name = after.split(|c: char| !super::rust::is_word(c)).next()?;
    (is_signature && !name.is_empty()).then_some(name)
}

/// Functions with a tuple pattern as a parameter: callers cannot see what its parts are.
pub fn parameters_are_not_tuples(tree: &Tree) -> Findings {
    let mut findings = Findings::new();
    for (path, file) in tree.rust() {
        let mut rest = file.code.as_str();
        for (at, line) in file.code.split_inclusive('\n').enumerate() {
            if let Some(name) = function_name(line).filter(|_| has_tuple_pattern(rest)) {
                findings.push(format!(
                    "{path}:{}: {name} takes a tuple; use parameters or a named struct",
                    at + 1
                ));
            }
            rest = &rest[line.len()..];
        }
    }
    findings
}

/// Whether the function that starts in the first line of `code` has a parameter that starts with a parenthesis.
fn has_tuple_pattern(code: &str) -> bool {
    let signature = code.split_once("fn ").map_or("", |(_, signature)| signature);
    let (mut depth, mut previous, mut in_parameters) = (0, ' ', false);
    for c in signature.chars().filter(|c| !c.is_whitespace()) {
        match c {
            '(' if in_parameters && depth == 1 && matches!(previous, '(' | ',') => return true,
            '(' if depth == 0 => (depth, in_parameters) = (1, true),
            ')' if in_parameters && depth == 1 => break,
            '(' | '[' | '{' | '<' => depth += 1,
            '>' if previous == '-' => {}
            ')' | ']' | '}' | '>' => depth -= 1,
            _ => {}
        }
        previous = c;
    }

    false
}

fn is_written_by_hand(path: &str) -> bool {
    path.ends_with(".rs") || (path.ends_with(".md") && !path.starts_with("docs/reference/"))
}

/// Files that are too long.
pub fn files_are_short(tree: &Tree) -> Findings {
    long_files(tree, FILE_LINES_MAX)
}

/// Finds files that exceed the warning threshold, but not the maximum length.
pub fn files_that_grow(tree: &Tree) -> Findings {
    let mut findings = long_files(tree, FILE_LINES_WARN);
    let too_long = files_are_short(tree);
    findings
        .retain(|finding| !too_long.iter().any(|other| other.split(':').next() == finding.split(':').next()));
    findings
}

fn long_files(tree: &Tree, limit: usize) -> Findings {
    let lengths = tree.files.iter().filter(|(path, _)| is_written_by_hand(path));
    let lengths = lengths.map(|(path, file)| (path, file_length(path, file)));
    lengths
        .filter(|(_, length)| *length > limit)
        .map(|(path, length)| format!("{path}:1: {length} lines, more than {limit}"))
        .collect()
}

fn file_length(path: &str, file: &File) -> usize {
    let counted = if path.ends_with(".rs") { &file.code } else { &file.text };
    counted.lines().filter(|line| !line.trim().is_empty()).count()
}

/// Checks that every Rust file begins with a module comment.
pub fn modules_begin_with_their_doc(tree: &Tree) -> Findings {
    let undocumented = tree.rust().filter(|(_, file)| {
        let first = file.text.lines().find(|line| !line.is_empty() && !line.starts_with("#!["));
        !first.is_some_and(|line| line.starts_with("//!"))
    });
    undocumented.map(|(path, _)| format!("{path}:1: begins without a `//!` that says what it is")).collect()
}

/// Finds markers of unfinished code, such as `todo!` and ignored tests.
pub fn nothing_is_unfinished(tree: &Tree) -> Findings {
    let mut findings = Findings::new();
    for (path, file) in tree.rust() {
        for (at, line) in file.code.lines().enumerate() {
            for marker in ["todo!", "unimplemented!", "#[ignore", "dbg!("] {
                if line.contains(marker) {
                    findings.push(format!("{path}:{}: {marker} is not finished code", at + 1));
                }
            }
        }
    }
    findings
}

/// Checks that no file names a package registry, which each machine configures for itself.
pub fn no_registry_is_named(tree: &Tree) -> Findings {
    // Each name is split by a zero-width space, so that this file passes the check.
    let registries = ["crates.\u{200b}io", "npmjs.\u{200b}org", "pypi.\u{200b}org", "docker.\u{200b}io"];
    let registries = registries.map(|name| name.replace('\u{200b}', ""));
    let mut findings = Findings::new();
    for (path, file) in &tree.files {
        for (at, line) in file.text.lines().enumerate() {
            if let Some(name) = registries.iter().find(|name| line.contains(name.as_str())) {
                findings.push(format!("{path}:{}: names the registry {name}", at + 1));
            }
        }
    }

    findings
}

/// The crates without I/O, clock or randomness.
const PURE: [&str; 4] =
    ["control/model/src/", "control/state/src/", "control/scheduler/src/", "control/agent/src/"];

/// Identifiers that bring in time, randomness, I/O, or a nondeterministic order.
const IMPURE: [(&str, &str); 10] = [
    ("SystemTime", "time comes in with the proposal"),
    ("Instant", "time comes in with the proposal"),
    ("HashMap", "its order differs from run to run; use BTreeMap or OrdMap"),
    ("HashSet", "its order differs from run to run; use BTreeSet or OrdSet"),
    ("new_v4", "ids come in with the command"),
    ("now_v7", "ids come in with the command"),
    ("now_utc", "time comes in with the proposal"),
    ("File", "nothing is read or written here"),
    ("TcpStream", "nothing is sent from here"),
    ("thread", "nothing runs beside this"),
];

/// Checks that pure crates use none of the impure identifiers.
pub fn pure_crates_stay_pure(tree: &Tree) -> Findings {
    let mut findings = Findings::new();
    for (path, file) in tree.rust().filter(|(path, _)| PURE.iter().any(|pure| path.starts_with(pure))) {
        for (line, identifier) in identifiers(&file.code) {
            if let Some((_, why)) = IMPURE.iter().find(|(name, _)| *name == identifier) {
                findings.push(format!("{path}:{line}: {identifier} in a pure crate: {why}"));
            }
        }
    }
    findings
}

/// Finds Rust files that no `mod` declaration includes.
pub fn every_file_is_reached(tree: &Tree) -> Findings {
    let dead = tree.rust().filter(|(path, _)| !is_reached(tree, path));
    dead.map(|(path, _)| format!("{path}:1: no `mod` leads here")).collect()
}

fn is_reached(tree: &Tree, path: &str) -> bool {
    let Some((dir, file)) = path.rsplit_once('/') else { return false };
    let folder = dir.rsplit('/').next().unwrap_or_default();
    let is_root = matches!(file, "lib.rs" | "main.rs" | "build.rs");

    // Cargo compiles each of these files as a crate root.
    if is_root || (file != "mod.rs" && ["tests", "benches", "examples", "bin"].contains(&folder)) {
        return true;
    }

    // Crates of one top-level folder can share a test module through `#[path]`.
    let relative = format!("../{}\"]", path.split_once('/').map_or(path, |(_, rest)| rest));
    if dir.contains("/tests/") {
        let includes = |line: &str| line.starts_with("#[path") && line.ends_with(&relative);
        if file == "mod.rs" && tree.rust().any(|(_, other)| other.text.lines().any(includes)) {
            return true;
        }
    }

    let (name, parent) = match file.strip_suffix(".rs") {
        Some("mod") => (folder, dir.rsplit_once('/').map_or("", |(parent, _)| parent)),
        Some(name) => (name, dir),
        None => return false,
    };

    let declares = |file: &File| {
        let declaration = format!("mod {name};");
        file.code.lines().any(|line| line.trim_end().ends_with(&declaration))
            || file.text.contains(&format!("path = \"{}\"", path.rsplit('/').next().unwrap_or_default()))
    };

    let is_beside = |other: &str| {
        let in_parent = other.strip_prefix(parent).and_then(|rest| rest.strip_prefix('/'));
        let is_module_of_parent = other == format!("{parent}.rs");
        is_module_of_parent || in_parent.is_some_and(|rest| !rest.contains('/'))
    };
    tree.rust().any(|(other, file)| other != path && is_beside(other) && declares(file))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn function_of(lines: usize) -> String {
        format!(
            "//! Doc.\n\nimpl X {{\n    pub async fn long(&self) {{\n{}    }}\n}}\n",
            "        // Why.\n        x();\n\n".repeat(lines)
        )
    }

    #[test]
    fn a_tuple_pattern_is_found_among_parameters_only() {
        assert!(has_tuple_pattern("pub(crate) fn put(&self,\n (place, id): (u8, u8)) {"));
        assert!(has_tuple_pattern("fn put<F: Fn(u8) -> u8>((a, b): (F, F)) {"));
        assert!(!has_tuple_pattern(
            "fn get(map: Map<u8, (u8, u8)>, f: impl Fn((u8, u8))) -> ((u8, u8), u8) {"
        ));
    }

    #[test]
    fn a_function_may_have_a_hundred_lines_of_code() {
        assert_eq!(functions_are_short(&Tree::of(&[("a/src/lib.rs", &function_of(100))])), Findings::new());
        let long = functions_are_short(&Tree::of(&[("a/src/lib.rs", &function_of(101))]));
        assert_eq!(long, ["a/src/lib.rs:4: long has 101 lines, 100 are allowed"]);
    }

    #[test]
    fn an_exhaustive_match_counts_as_its_longest_arm() {
        let findings_with = |last_arm: &str| {
            let arms = "        A => 1,\n".repeat(150);
            let text = format!("fn table() {{\n    let x = y;\n    match x {{\n{arms}{last_arm}    }}\n}}\n");
            functions_are_short(&Tree::of(&[("a/src/lib.rs", &text)])).len()
        };

        assert_eq!(findings_with("        B => 2,\n"), 0);
        assert_eq!(findings_with("        _ => 2,\n"), 1);
        assert_eq!(
            findings_with(&format!("        B => {{\n{}        }}\n", "            x();\n".repeat(100))),
            1
        );
    }

    #[test]
    fn signatures_and_one_liners_are_no_long_functions() {
        let text = format!(
            "trait T {{\n    fn a(&self);\n    fn b() {{}}\n{}}}\n",
            "    const X: u8 = 1;\n".repeat(120)
        );
        assert_eq!(functions_are_short(&Tree::of(&[("a/src/lib.rs", &text)])), Findings::new());
    }

    #[test]
    fn a_file_may_have_eight_hundred_lines() {
        let spacious = Tree::of(&[("a.rs", &"// Why.\nx\n\n".repeat(500)), ("a.md", &"x\n\n".repeat(500))]);
        assert_eq!(files_that_grow(&spacious), Findings::new());
        assert_eq!(files_are_short(&spacious), Findings::new());

        let tree = Tree::of(&[("a.md", &"x\n".repeat(801)), ("b.md", &"x\n".repeat(501)), ("c.md", "x")]);
        assert_eq!(files_are_short(&tree), ["a.md:1: 801 lines, more than 800"]);
        assert_eq!(files_that_grow(&tree), ["b.md:1: 501 lines, more than 500"]);
    }

    #[test]
    fn a_module_without_doc_is_found() {
        let tree = Tree::of(&[("a/src/lib.rs", "#![x]\n//! Doc.\n"), ("a/src/b.rs", "// No doc.\n")]);
        assert_eq!(modules_begin_with_their_doc(&tree).len(), 1);
    }

    #[test]
    fn unfinished_code_is_found_and_talk_about_it_is_not() {
        let tree = Tree::of(&[("a/src/lib.rs", "// todo!()\nlet x = \"todo!\";\n#[ignore]\ntodo!()\n")]);
        assert_eq!(nothing_is_unfinished(&tree).len(), 2);
    }

    #[test]
    fn a_clock_in_a_pure_crate_is_found() {
        let text = "//! No Instant.\nuse std::time::Instant;\n";
        let tree = Tree::of(&[("control/state/src/lib.rs", text), ("raft/src/lib.rs", text)]);
        assert_eq!(pure_crates_stay_pure(&tree).len(), 1);
    }

    #[test]
    fn a_file_without_a_mod_is_dead() {
        let tree = Tree::of(&[
            ("a/src/lib.rs", "pub mod b;\nmod c;\n"),
            ("a/src/b.rs", ""),
            ("a/src/c/mod.rs", "pub(crate) mod d;\n// mod e;\n"),
            ("a/src/c/d.rs", ""),
            ("a/src/c/e.rs", ""),
            ("a/src/f.rs", ""),
            ("a/tests/g.rs", "mod h;\n"),
            ("a/tests/h/mod.rs", ""),
            ("a/tests/i/mod.rs", ""),
        ]);

        let dead: Vec<_> = every_file_is_reached(&tree);
        let paths: Vec<_> = dead.iter().filter_map(|finding| finding.split(':').next()).collect();
        assert_eq!(paths, ["a/src/c/e.rs", "a/src/f.rs", "a/tests/i/mod.rs"]);
    }
}
