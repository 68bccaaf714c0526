//! Finds the files that an `include` of nginx names.
//!
//! The path is one of the old server, such as `/etc/nginx/snippets/staff.conf`. The package may have that file anywhere.

use std::collections::BTreeSet;

use regex::{Regex, escape};

use crate::{detect::index::is_foreign, path, private::is_in_library};

/// The endings of the paths that nginx's packages and Certbot install or include. None of those files restricts a request.
const STOCK: &str = "mime.types fastcgi_params fastcgi.conf proxy_params scgi_params uwsgi_params koi-utf koi-win win-utf \
    snippets/fastcgi-php.conf snippets/snakeoil.conf options-ssl-nginx.conf modules/*.conf modules-enabled/*.conf \
    conf.d/*.conf http.d/*.conf default.d/*.conf sites-enabled/*";

pub(super) fn is_stock(included: &str) -> bool {
    let included = format!("/{included}");
    STOCK.split_whitespace().any(|stock| included.ends_with(&format!("/{stock}")))
}

/// The package's files for a path that the configuration `main` includes. Empty if there are none.
pub(super) fn resolve<'a>(files: &'a BTreeSet<String>, main: &str, included: &str) -> Vec<&'a str> {
    let beside = match included.starts_with('/') {
        true => None,
        false => path::normalise(&path::join(path::parent(main), included)).ok(),
    };
    let beside = beside.map(|path| format!("^{}$", glob(&path)));

    // The longest ending of the path wins. A name with a wildcard needs its directory, or it would match unrelated files.
    let parts: Vec<&str> = included.split('/').filter(|part| !["", ".", ".."].contains(part)).collect();
    let endings = (0..parts.len()).map(|start| parts[start..].join("/"));
    let endings = endings.filter(|ending| ending.contains('/') || !ending.contains(['*', '?']));
    let anywhere = endings.map(|ending| format!("(^|/){}$", glob(&ending)));

    let matching = |pattern: Regex| -> Vec<&'a str> {
        let found = files.iter().map(String::as_str).filter(|file| pattern.is_match(file));
        found.filter(|file| !is_in_library(file) && !is_foreign(file)).collect()
    };
    let patterns = beside.into_iter().chain(anywhere).filter_map(|pattern| Regex::new(&pattern).ok());
    patterns.map(matching).find(|found| !found.is_empty()).unwrap_or_default()
}

fn glob(path: &str) -> String {
    escape(path).replace(r"\*", "[^/]*").replace(r"\?", "[^/]")
}
