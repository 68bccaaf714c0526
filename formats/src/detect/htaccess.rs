//! What Apache's rewrite rules expect of the server.

use std::sync::LazyLock;

use regex::Regex;

use super::{
    Detection, Topic,
    index::{Index, pattern},
};
use crate::{config, path, texts};

static TESTS_TLS: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?i)^(RewriteCond\s+(expr\s.*)?|<(Else)?If\s.*)\x22?%\{(HTTPS|SERVER_PORT|REQUEST_SCHEME)\}|^SSLRequireSSL",
    )
});
static BASE: LazyLock<Regex> = LazyLock::new(|| pattern(r#"(?i)^RewriteBase\s+["']?([^\s"']+)"#));

pub(super) fn inspect(index: &Index<'_>, root: &str, found: &mut Detection) {
    for file in index.own_named(".htaccess").into_iter().filter(|file| path::is_within(file, root)) {
        let text = index.text(file);
        let lines: Vec<(usize, &str)> =
            (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.starts_with('#')).collect();
        let knows_proxies =
            lines.iter().any(|(_, line)| line.to_lowercase().replace('_', "-").contains("x-forwarded-proto"));
        if let Some((number, _)) = lines.iter().find(|(_, line)| TESTS_TLS.is_match(line))
            && !knows_proxies
            && found.settings.inner_tls.is_none()
        {
            found.settings.inner_tls = Some(true);
            let reason = texts::rule_tests_for_https_without_x();
            found.note_at(Topic::InnerTls, file, *number, reason);
        }

        // Apache uses the last `RewriteBase`.
        let base =
            lines.iter().rev().find_map(|(number, line)| Some((*number, BASE.captures(line)?.get(1)?)));
        if let Some((number, base)) = base && path::parent(file) == root
            && let Ok(prefix) = config::prefix(base.as_str())
            && !prefix.is_empty()
            // A `RewriteBase` that names one of the package's own directories only forwards to it, and is not
            // a URL prefix.
            && !index.directories.contains(&path::join(root, &prefix[1..]))
        {
            found.note_at(Topic::Prefix, file, number, texts::rewritebase_shows_served_below(&prefix));
            found.settings.prefix = Some(prefix);
        }
    }
}
