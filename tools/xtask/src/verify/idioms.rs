//! Idioms that make product code hard to read. Tests and tools may use them.

use super::{
    Findings,
    tree::{File, Tree},
};

/// An idiom, and what to write instead.
const REFUSED: [(&str, &str); 3] = [
    (".filter(|_|", "write `if` or an early return"),
    ("|it|", "name the argument for what it is"),
    ("match ()", "write `if` and `else if`, or early returns"),
];

/// Top-level folders that contain no product code.
const EXEMPT: [&str; 3] = ["tools/", "sim/", "chaos/"];

const TEST_ATTRIBUTE: &str = "#[cfg(test)]";

/// Finds refused idioms in the product's sources, outside their test modules.
pub fn product_code_is_plain(tree: &Tree) -> Findings {
    let test_modules: Vec<_> = tree.rust().flat_map(|(path, file)| test_modules(path, file)).collect();
    let is_test = |path: &str| {
        let mut endings = test_modules.iter().filter_map(|module| path.strip_prefix(module.as_str()));
        endings.any(|ending| ending == ".rs" || ending.starts_with('/'))
    };

    let mut findings = Findings::new();
    for (path, file) in tree.rust() {
        if !path.contains("/src/") || EXEMPT.iter().any(|folder| path.starts_with(folder)) || is_test(path) {
            continue;
        }
        for (number, line) in product_lines(file) {
            for (idiom, instead) in REFUSED {
                if line.contains(idiom) {
                    findings.push(format!("{path}:{number}: `{idiom}`: {instead}"));
                }
            }
        }
    }

    findings
}

/// The paths, without an extension, of the test modules that a file declares with `mod name;`.
fn test_modules(path: &str, file: &File) -> Vec<String> {
    let endings = ["/mod.rs", "/lib.rs", "/main.rs", ".rs"];
    let folder = endings.into_iter().find_map(|ending| path.strip_suffix(ending)).unwrap_or(path);

    let mut modules = Vec::new();
    for (previous, line) in file.code.lines().zip(file.code.lines().skip(1)) {
        if previous == TEST_ATTRIBUTE
            && let Some((_, declared)) = line.split_once("mod ")
            && let Some(name) = declared.strip_suffix(';')
        {
            modules.push(format!("{folder}/{name}"));
        }
    }
    modules
}

/// The lines of code outside inline test modules, with their numbers. Relies on rustfmt's layout: a module ends at the
/// first closing brace that is not indented.
fn product_lines(file: &File) -> Vec<(usize, &str)> {
    let mut lines = Vec::new();
    let mut previous = "";
    let mut is_in_tests = false;
    for (at, line) in file.code.lines().enumerate() {
        if is_in_tests {
            is_in_tests = line != "}";
        } else if previous == TEST_ATTRIBUTE && line.contains("mod ") && line.ends_with('{') {
            is_in_tests = true;
        } else {
            lines.push((at + 1, line));
        }
        previous = line;
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACKED: &str = "a.filter(|_| b);\na.map(|it| it.0);\nmatch () {}\n";

    #[test]
    fn each_idiom_is_refused_with_its_replacement() {
        assert_eq!(
            product_code_is_plain(&Tree::of(&[("a/src/lib.rs", PACKED)])),
            [
                "a/src/lib.rs:1: `.filter(|_|`: write `if` or an early return",
                "a/src/lib.rs:2: `|it|`: name the argument for what it is",
                "a/src/lib.rs:3: `match ()`: write `if` and `else if`, or early returns",
            ]
        );
    }

    #[test]
    fn only_product_code_is_checked() {
        let inline = "// |it|\n#[cfg(test)]\nmod tests {\n    a.map(|it| it);\n}\na.map(|it| it);\n";
        let tree = Tree::of(&[
            ("a/src/lib.rs", "#[cfg(test)]\npub(crate) mod golden;\nmod golden_rule;\n"),
            ("a/src/golden.rs", PACKED),
            ("a/src/golden/more.rs", PACKED),
            ("a/src/golden_rule.rs", inline),
            ("a/tests/b.rs", PACKED),
            ("tools/c/src/main.rs", PACKED),
        ]);

        assert_eq!(
            product_code_is_plain(&tree),
            ["a/src/golden_rule.rs:6: `|it|`: name the argument for what it is"]
        );
    }
}
