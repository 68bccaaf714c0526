//! What a package certainly needs of the city beyond its runtime. A push [provides it](crate::push::Plan::select_version).

use std::{collections::BTreeSet, sync::LazyLock};

use regex::Regex;
use scp_model::Text;
use serde_json::Value;

use super::{
    Finding, Topic,
    index::{Index, pattern},
    php::extensions::{self, Availability},
    source::{Source, Syntax},
};
use crate::texts;

/// An `INSERT` that leaves the id to the database by passing `''`, which strict mode refuses.
static EMPTY_ID: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"(?i)\bINSERT\s+INTO\s+[`\w.{}$]+\s*(?:\(\s*`?id`?\s*,[^()]*\)\s*|\s)VALUES\s*\(\s*''\s*,")
});
static EMPTY_SQL_MODE: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"(?m)^[ \t]*sql[-_]mode[ \t]*=[ \t]*(?:""|'')?[ \t\r]*$"#));
/// GeoDjango's database backend, whose `migrate` creates the extension.
static POSTGIS_BACKEND: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"django\.contrib\.gis\.db\.backends\.postgis"));
static POSTGIS_MIGRATION: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"(?im)^[ \t]*(?:CREATE\s+EXTENSION\s+(?:IF\s+NOT\s+EXISTS\s+)?"?|enable_extension[ (]+['":])postgis\b"#,
    )
});

/// Each finding has the evidence, and says what a push does about it.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Needs {
    pub(crate) old_php: Option<Finding>,
    pub lenient_sql: Option<Finding>,
    pub(crate) postgis: Option<Finding>,
    /// The Debian packages of the PHP extensions that `composer.json` requires, and that the runtimes lack.
    pub(crate) php_packages: BTreeSet<String>,
    /// The build runs Composer, which refuses to work without these extensions.
    pub(crate) runs_composer: bool,
}

impl Needs {
    pub(super) fn add_composer_file(&mut self, manifest: &Value) {
        let required = manifest["require"].as_object().into_iter().flat_map(|required| required.keys());
        for extension in required.filter_map(|name| name.strip_prefix("ext-")) {
            let is_waived = !manifest["config"]["platform"][format!("ext-{extension}")].is_null();
            if extensions::availability(extension) == Availability::Addable && !is_waived {
                self.php_packages.insert(extensions::package(extension));
            }
        }
    }

    pub(super) fn add_php_file(&mut self, file: &str, text: &str) {
        if self.lenient_sql.is_none() && EMPTY_ID.is_match(text) {
            let source = Source::new(file, Syntax::Php, text.to_owned());
            self.lenient_sql = find(&source, &EMPTY_ID, texts::empty_id_so_sql_mode_lenient);
        }
    }

    /// Reads the settings and migrations that show what the database needs.
    pub(super) fn add_database_files(&mut self, index: &Index<'_>) {
        let search = |files: Vec<&str>, syntax: Syntax, sign: &Regex, reason: fn() -> Text| {
            files.into_iter().find_map(|file| find(&Source::read(index, file, syntax), sign, reason))
        };

        if self.lenient_sql.is_none() {
            let files = index.own_with_extension(&["cnf"]);
            self.lenient_sql =
                search(files, Syntax::Plain, &EMPTY_SQL_MODE, texts::former_server_so_sql_mode_lenient);
        }

        let settings = index.own(|file| file.ends_with(".py") && file.contains("settings"));
        let migrations =
            index.own(|file| file.contains("migrat") && (file.ends_with(".sql") || file.ends_with(".rb")));
        let reason = texts::needs_postgis_so_database_gets;
        self.postgis = search(settings, Syntax::Python, &POSTGIS_BACKEND, reason)
            .or_else(|| search(migrations, Syntax::Plain, &POSTGIS_MIGRATION, reason));
    }
}

/// Finds the first sign outside comments.
fn find(source: &Source<'_>, sign: &Regex, reason: fn() -> Text) -> Option<Finding> {
    let offset = sign.find(&source.text)?.start();
    Some(Finding { line: source.line(offset), ..Finding::new(Topic::Dependencies, source.file, reason()) })
}
