//! The rules with which Apache and Tomcat deny private files. They apply to existing files only, so a front controller still
//! gets a URL such as `/export/report.sql`.

use scp_model::app::{
    CODE_DIR,
    serving::{Serving, name_pattern},
};

/// Converts a directory's path to the form that [`Serving`] uses: relative if it is in the package, and otherwise absolute.
pub(crate) fn in_package(directory: &str) -> &str {
    match directory.strip_prefix(CODE_DIR) {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => rest.trim_start_matches('/'),
        _ => directory,
    }
}

/// Regular expressions for paths relative to a served directory. A file is denied if one of `private` matches all of its path,
/// and none of `allowed` does.
struct Patterns {
    private: Vec<String>,
    allowed: Vec<String>,
}

impl Patterns {
    fn new(serving: &Serving, directory: &str, escape: fn(&str) -> String) -> Self {
        let below = |path: &String| match directory {
            "" => (!path.starts_with('/')).then(|| escape(path)),
            _ => Some(escape(path.strip_prefix(directory)?.strip_prefix('/')?)),
        };

        let login = serving.login_file.as_ref().and_then(below);
        let unless_login = login.as_ref().map(|login| format!("(?!{login}$)")).unwrap_or_default();
        let allowance = |allowed: &String| {
            let is_around = || format!("{directory}/").starts_with(&format!("{allowed}/"));
            let pattern = match allowed.strip_prefix('*') {
                Some(end) => format!(".*{}", escape(end)),
                None if is_around() || allowed == "." && !directory.starts_with('/') => ".*".to_owned(),
                None => format!("{}(?:/.*)?", below(allowed)?),
            };
            Some(format!("{unless_login}{pattern}"))
        };

        let allowed = serving.allowed.iter().filter_map(allowance).collect();
        let private = serving.denied.iter().filter_map(below).chain(login).chain([name_pattern()]).collect();
        Self { private, allowed }
    }
}

/// Generates the rules for a directory that Apache reaches at the path `served`.
///
/// An `.htaccess` can override every `Require`, with `Satisfy any` or its own `<If>`. It cannot grant what
/// `Redirect` refuses.
pub(super) fn apache(serving: &Serving, served: &str, directory: &str) -> String {
    fn escape(text: &str) -> String {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'/';
        text.bytes()
            .map(|byte| if is_plain(byte) { char::from(byte).to_string() } else { format!(r"\x{byte:02x}") })
            .collect()
    }

    let Patterns { private, allowed } = Patterns::new(serving, in_package(directory), escape);
    let test = |pattern: &String| format!("%{{REQUEST_FILENAME}} =~ m#(?s)^{}/{pattern}$#", escape(served));
    let is_private = private.iter().map(test).collect::<Vec<_>>().join(" || ");
    let is_not_allowed: String = allowed.iter().map(|path| format!(" && !({})", test(path))).collect();
    format!("<If \"({is_private}){is_not_allowed} && -f %{{REQUEST_FILENAME}}\">\n  Redirect 403\n</If>\n")
}

/// Generates Tomcat's `rewrite.config`.
pub(super) fn tomcat(serving: &Serving) -> String {
    fn escape(text: &str) -> String {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '/';
        text.chars()
            .map(|c| if is_plain(c) { c.to_string() } else { format!(r"\x{{{:x}}}", u32::from(c)) })
            .collect()
    }

    let Patterns { private, allowed } = Patterns::new(serving, "", escape);
    let mut text = format!("RewriteCond %{{SERVLET_PATH}} ^/(?:{})$\n", private.join("|"));
    text.extend(allowed.iter().map(|pattern| format!("RewriteCond %{{SERVLET_PATH}} !^/{pattern}$\n")));
    text + "RewriteCond %{SERVLET_PATH} -f\nRewriteRule (?s).* - [F]\n"
}
