//! Selects the language version for a push.
//!
//! A version that the user has stated wins. Otherwise the package's version requirement selects the first version that meets it: the
//! application's current one, the city's default, then the others from the newest on. Without a requirement, only code that
//! certainly needs PHP 7.4 selects a version.

use scp_client::v1;

use super::{Plan, Refusal};
use crate::{Finding, Topic, detect::requirement::Requirement, texts};

/// Extracts the version series from a runtime's name, such as `8.4` from `php8.4`.
fn series<'a>(language: &str, name: &'a str) -> Option<&'a str> {
    name.strip_prefix(language)
        .filter(|rest| !rest.is_empty() && rest.chars().all(|c| c.is_ascii_digit() || c == '.'))
}

impl Plan {
    /// Selects the language version, or refuses the push if the city cannot provide a version that the package accepts.
    /// Also selects the packages, database settings and extensions that the package certainly needs.
    pub fn select_version(
        &mut self,
        before: Option<&v1::App>,
        city: &v1::AppSettings,
    ) -> Result<(), Refusal> {
        self.check_builds(city)?;
        self.select_database_logins(city);
        self.select_for_databases(before);
        if before.is_none() {
            self.select_database_versions(city);
        }

        let language = self.program.runtime.clone();
        let default = city
            .runtimes
            .iter()
            .find(|runtime| runtime.default && series(&language, &runtime.name).is_some());
        check_runtime(&self.program, city)?;
        let Some(default) = default else { return Ok(()) };
        self.select_old_php(before, city);
        self.select_packages(before, city, &default.name);

        let Some(required) = self.requirement.clone() else { return Ok(()) };

        let current = before
            .filter(|before| before.program.runtime == language)
            .and_then(|before| before.runtime_version.as_deref());
        let kept = self.program.root.clone().or(current.map(str::to_owned));

        let is_admitted = |name: &str| series(&language, name).is_none_or(|series| required.admits(series));
        let needs_later =
            |name: &str| series(&language, name).is_some_and(|series| required.needs_later(series));
        match kept {
            Some(kept) if is_admitted(&kept) => {
                self.program.root =
                    self.program.root.take().or(before.and_then(|before| before.program.root.clone()))
            }
            Some(kept) if self.is_version_stated || !needs_later(&kept) => {
                let reason = texts::requires_version_stays_change_runtime(&required.constraint, &kept);
                self.findings.push(Finding::new(Topic::Warning, &required.file, reason));
            }
            kept => {
                let name = select(&language, &required, city)?;
                if kept.is_some() || name != default.name {
                    let reason = texts::requires_version_so_runtime(&required.constraint, &name);
                    self.findings.push(Finding::new(Topic::Runtime, &required.file, reason));
                    self.program.root = Some(name.to_owned());
                }
            }
        }

        Ok(())
    }
}

fn select<'a>(language: &str, required: &Requirement, city: &'a v1::AppSettings) -> Result<&'a str, Refusal> {
    let offered =
        city.runtimes.iter().filter_map(|runtime| Some((runtime, series(language, &runtime.name)?)));
    let mut offered: Vec<(&v1::AppRuntime, &str)> = offered.collect();
    let numbers =
        |series: &str| series.split('.').map(|part| part.parse().unwrap_or(0)).collect::<Vec<u32>>();
    offered.sort_by_key(|(runtime, series)| std::cmp::Reverse((runtime.default, numbers(series))));

    if let Some((found, _)) = offered.iter().find(|(_, series)| required.admits(series)) {
        return Ok(&found.name);
    }

    let names: Vec<&str> = offered.iter().map(|(runtime, _)| runtime.name.as_str()).collect();
    let newest = offered
        .iter()
        .max_by_key(|(_, series)| numbers(series))
        .map_or(language, |(runtime, _)| &runtime.name);
    Err(Refusal {
        what: texts::requires_city_has(&required.file, &language, &required.constraint, &names.join(", "))
            .into(),
        remedy: texts::run_on_another_version_all(&newest).colon(&"scpctl app runtime add --help").into(),
    })
}

/// Checks that the runtime exists. The city would reject a missing one too, but only after the upload and the
/// creation of the database.
pub fn check_runtime(program: &v1::AppProgram, city: &v1::AppSettings) -> Result<(), Refusal> {
    match &program.root {
        Some(root) if !city.runtimes.iter().any(|runtime| runtime.name == *root) => Err(Refusal {
            what: texts::city_has_no_runtime(&root).into(),
            remedy: format!(
                "see those that it has: scpctl app runtime list. An administrator adds it: scpctl app runtime add {root}"
            ),
        }),
        _ => Ok(()),
    }
}
