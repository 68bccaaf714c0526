//! The restrictions in `.htaccess` files that Apache does not read here: those of an application with a server of its own,
//! as under Passenger, and those in static directories.

use std::sync::LazyLock;

use regex::Regex;
use scp_model::app::{Program, Runtime};

use super::{Restriction, apache};
use crate::{
    detect::index::{Index, pattern},
    path,
};

/// The directories whose `.htaccess` governs a whole application.
const TOP_DIRECTORIES: [&str; 3] = ["", "public", "public_html"];

/// A file that admits nobody only hides the sources from Apache, and does not describe the application's visitors.
static ADMITS_SOME: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"(?im)^\s*(?:Require\s+(?:valid-user|user|group|ip|host|local|ldap)|Allow\s+from\s+[^a\s])")
});

pub(crate) fn find_unread(index: &Index<'_>, program: &Program) -> Vec<Restriction> {
    let has_apache = matches!(program.runtime, Runtime::Php | Runtime::Static) && program.command.is_none();

    let mut found = Vec::new();
    for file in index.own_named(".htaccess") {
        let text = index.text(file);
        let directory = path::parent(file);
        let served = program.static_dirs.iter().filter(|(_, top)| path::is_within(directory, top));
        let mut urls: Vec<String> =
            served.map(|(url, top)| format!("{url}{}", &directory[top.len()..])).collect();
        if !has_apache && TOP_DIRECTORIES.contains(&directory) && ADMITS_SOME.is_match(&text) {
            urls.push("/".to_owned());
        }

        for url in urls {
            for (line, scope) in apache::read(&format!("<Location {url}>\n{text}")) {
                found.push(Restriction { file: file.to_owned(), line: line.map(|line| line - 1), scope });
            }
        }
    }
    found
}
