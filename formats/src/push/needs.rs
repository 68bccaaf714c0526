//! Provides what a package [certainly needs](crate::detect::needs), and says so. What the user has stated wins.

use scp_client::v1;
use scp_model::database::Engine;

use super::Plan;
use crate::{Finding, Topic, detect::Cause, texts};

const OLD_PHP: &str = "php7.4";

impl Plan {
    /// Selects PHP 7.4 for a new application, or for one that has it. An application that runs on PHP 8 never goes back.
    pub(super) fn select_old_php(&mut self, before: Option<&v1::App>) {
        let Some(evidence) = &self.needs.old_php else { return };
        let has_other_version = before.is_some_and(|app| app.program.root.as_deref() != Some(OLD_PHP));
        if self.is_version_stated || has_other_version {
            return;
        }

        self.program.root = Some(OLD_PHP.to_owned());
        self.changes.push(evidence.to_string());
        self.findings.retain(|finding| finding.cause != Some(Cause::OutdatedPhp));
    }

    /// Adds the extensions without which Composer refuses to build. A package that brings its `vendor/` may work without them,
    /// so it does not wait for the city to build a runtime, and only keeps those that the application has.
    pub(super) fn select_packages(&mut self, before: Option<&v1::App>, city: &v1::AppSettings) {
        let root = self.program.root.as_ref();
        if city.runtimes.iter().any(|runtime| runtime.added && Some(&runtime.name) == root) {
            return;
        }

        let is_stated = self.settings.packages.is_some();
        for package in &self.needs.php_packages {
            if self.settings.packages.as_ref().is_some_and(|packages| packages.contains(package)) {
                continue;
            }

            let is_present = before.is_some_and(|app| app.packages.contains(package));
            if !is_stated && (self.program.needs_build || is_present) {
                self.settings.packages.get_or_insert_default().push(package.clone());
                let reason = texts::requires_extension_so_runtime_gets(&package);
                self.changes.push(Finding::new(Topic::Dependencies, "composer.json", reason).to_string());
            } else {
                let reason =
                    texts::requires_extension_runtime_lacks().then(&texts::to_add_it_push_with(&package));
                self.findings.push(Finding::new(Topic::Warning, "composer.json", reason));
            }
        }
    }

    /// Prepares the databases whose engine the push states. One that is bound already, or named, keeps its `sql_mode`.
    pub(super) fn select_for_databases(&mut self, before: Option<&v1::App>) {
        for database in self.settings.databases.iter_mut().flatten() {
            let Some(engine) = database.engine else { continue };
            let is_bound =
                before.is_some_and(|app| app.databases.iter().any(|bound| bound.engine == engine.word()));

            match (engine, &self.needs.lenient_sql, &self.needs.postgis) {
                (Engine::Mysql, Some(evidence), _) if !is_bound && database.name.is_none() => {
                    database.stock.settings.push(("sql_mode".to_owned(), String::new()));
                    self.changes.push(evidence.to_string());
                }
                (Engine::Postgres, _, Some(evidence)) => {
                    database.stock.extension = Some("postgis".to_owned());
                    self.changes.push(evidence.to_string());
                }
                (Engine::Mysql | Engine::Postgres, ..) => {}
            }
        }
    }
}
