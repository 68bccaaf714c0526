//! Finds the former database server to which an unchanged application would still connect.

use std::{collections::BTreeMap, sync::LazyLock};

use regex::Regex;

use super::{Scope, logins};
use crate::{
    Files, Settings,
    detect::{
        index::{Index, pattern},
        source::Source,
    },
};

/// Code that takes its database's address from the platform's variables.
static READS_BINDING: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"DATABASE_URL|VCAP_SERVICES|(?i:env)\w*(?:\.get|\.fetch)?\W{1,3}DB_HOST"));

pub(crate) struct FormerServer {
    /// A host name or an IP address.
    pub host: String,
    pub file: String,
}

/// Returns the server only if the package knows no other database. An application that also connects to the bound
/// database, or to a second server, may need this one for other data.
pub(crate) fn former_server(files: &dyn Files, settings: &Settings) -> Option<FormerServer> {
    if settings.env.values().any(|value| value.contains("localhost") || value.contains("127.0.0.1")) {
        return None;
    }

    let runtime = settings.runtime.as_ref().map(|choice| choice.runtime);
    let (scope, sources) = Scope::with_sources(Index::new(files), runtime);
    let mut files_by_host = BTreeMap::new();
    for (file, syntax) in sources.iter().filter(|(file, _)| logins::is_read(&scope, file)) {
        let source = Source::read(&scope.index, file, *syntax);
        if READS_BINDING.is_match(&source.text) {
            return None;
        }
        for host in logins::database_hosts(&source) {
            files_by_host.entry(host).or_insert_with(|| file.clone());
        }
    }

    let (host, file) = files_by_host.pop_first()?;
    let is_in_city = logins::is_local(&host)
        || host.ends_with(".db")
        || host.contains(".db.") && host.ends_with(".internal");
    (files_by_host.is_empty() && !is_in_city).then_some(FormerServer { host, file })
}
