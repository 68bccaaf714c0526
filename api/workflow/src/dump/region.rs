//! Gives an empty database the sort order, the time zone and the settings of its dump, unless its owner has chosen them.

use scp_client::v1::{Database, DatabaseChange};
use scp_formats::dump::{Engine, Region, Report, SortOrder};
use scp_model::{database::locale::CODE_POINTS, texts::nothing_imported};
use serde::{Deserialize, Serialize};

use super::{Login, Purpose, send::Import};
use crate::{Host, Result};

/// Query for the ICU locale of the logical database, which is empty for the order of code points. PostgreSQL 17 has renamed the column.
const ICU_LOCALE: &str = "SELECT coalesce(to_jsonb(own) ->> 'datlocale', to_jsonb(own) ->> 'daticulocale')
    FROM pg_database own WHERE datname = current_database()";

/// What the dump says about the old server.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DumpRegion {
    pub time_zone: Option<String>,
    /// The locale, if the platform knows its language.
    pub locale: Option<String>,
    /// The dump is all that the managed database has, so a new time zone changes nothing else.
    pub is_only_contents: bool,
}

impl Import<'_> {
    fn wanted_sort_order<'r>(&self, region: &'r Region) -> Option<&'r SortOrder> {
        let login = self.target.login;
        if login.is_locale_stated {
            return None;
        }

        // An exported project keeps its order, and never takes that of the importing city.
        let is_restore = self.load.purpose == Purpose::Restore;
        match &region.sort_order {
            None if is_restore && login.engine == Engine::Postgres => Some(&SortOrder::CodePoints),
            stated => stated.as_ref(),
        }
    }

    /// The locale that a logical database of PostgreSQL should have, if it has another.
    fn missing_locale(&self, region: &Region) -> Result<Option<String>> {
        let wanted = match (self.target.login.engine, self.wanted_sort_order(region)) {
            (Engine::Postgres, Some(SortOrder::CodePoints)) => CODE_POINTS,
            (Engine::Postgres, Some(SortOrder::Locale(tag))) => tag.as_str(),
            (Engine::Postgres, Some(SortOrder::Collation(_)) | None) | (Engine::MariaDb, _) => {
                return Ok(None);
            }
        };

        let present = self.target.query(ICU_LOCALE).map_err(|error| error.because(nothing_imported()))?;
        let present = if present.is_empty() { CODE_POINTS } else { present.as_str() };
        Ok(if present.eq_ignore_ascii_case(wanted) { None } else { Some(wanted.to_owned()) })
    }

    /// The locale with which the platform should recreate the logical database before the import. Its users cannot do that.
    pub(super) fn needed_sort_order(&self, region: &Region) -> Result<Option<String>> {
        if self.load.has_requested_sort_order || !self.target.login.keeps_grants {
            return Ok(None);
        }
        let Some(locale) = self.missing_locale(region)? else { return Ok(None) };
        Ok(if self.target.has_contents()? { None } else { Some(locale) })
    }

    /// Sets the collation of a logical database of MariaDB without contents. Warns if either engine keeps another sort order.
    pub(super) fn adopt_sort_order(&self, region: &Region) -> Result<()> {
        let target = self.target;
        let login = target.login;
        let is_adopted = match self.wanted_sort_order(region) {
            None => true,
            Some(SortOrder::CodePoints | SortOrder::Locale(_)) => self.missing_locale(region)?.is_none(),
            Some(SortOrder::Collation(name)) => {
                // Clients of a database with another character set rely on that set.
                let has_other_charset = target.query("SELECT @@character_set_database")? != "utf8mb4";
                has_other_charset
                    || target.attempt(&format!("ALTER DATABASE `{}` COLLATE {name}", login.database))?
            }
        };

        if !is_adopted {
            target.context.say(&format!(
                "warning: {} cannot take the dump's sort order, and keeps its own",
                login.title()
            ));
        }
        Ok(())
    }

    /// Gives a PostgreSQL database the search path, the date style and the like that its application had.
    pub(super) fn adopt_settings(&self, report: &Report) -> Result<()> {
        let login = self.target.login;
        for (name, setting) in &report.settings {
            let is_set = super::load::set_default(self.target, setting)?;
            let message = if is_set {
                format!("  kept: the setting {name:?}")
            } else {
                format!("warning: {} cannot take the dump's setting {name:?}", login.title())
            };
            self.target.context.say(&message);
        }

        Ok(())
    }

    /// `was_empty` describes the logical database before the import.
    pub(super) fn dump_region(&self, region: &Region, was_empty: bool) -> Result<DumpRegion> {
        let locale = match &region.sort_order {
            Some(SortOrder::Locale(tag)) => scp_model::database::locale::parse(tag),
            Some(SortOrder::CodePoints | SortOrder::Collation(_)) | None => None,
        };

        let is_this = |login: &Login| login.database == self.target.login.database;
        let is_only_contents = was_empty
            && region.time_zone.is_some()
            && self.target.databases_with_contents()?.iter().all(is_this);
        Ok(DumpRegion { time_zone: region.time_zone.clone(), locale, is_only_contents })
    }
}

/// Has the primary recreate an empty logical database with this locale. The request is then withdrawn, so that it applies only once.
pub(super) async fn request_sort_order(login: &Login, locale: String, host: &dyn Host) -> Result<()> {
    let client = host.client().await?;
    for order in [Some(locale), None] {
        let sort_orders = [(login.database.clone(), order)].into();
        let change = DatabaseChange { sort_orders, ..DatabaseChange::default() };
        client.change_resource::<Database>(&login.id, None, &change).await?;
        crate::wait::ready_database(host, client, &login.id).await?;
    }

    Ok(())
}

pub(super) async fn adopt_time_zone(login: &Login, region: &DumpRegion, host: &dyn Host) -> Result<()> {
    let Some(zone) = &region.time_zone else { return Ok(()) };
    let client = host.client().await?;
    let database = client.get_resource::<Database>(&login.id, None).await?.spec;
    if database.stated_time_zone().or(database.default_time_zone.as_ref()) == Some(zone) {
        return Ok(());
    }

    if region.is_only_contents && database.stated_time_zone().is_none() {
        let settings = [("timezone".to_owned(), Some(zone.clone()))].into();
        let change = DatabaseChange { settings, ..DatabaseChange::default() };
        client.change_resource::<Database>(&login.id, None, &change).await?;
        crate::wait::ready_database(host, client, &login.id).await?;
        host.say(format!("{} has the dump's time zone, {zone}.", login.name));
    } else {
        let name = &login.name;
        host.say(format!(
            "{name} keeps its time zone. For that of the dump: scpctl db set {name} timezone={zone}"
        ));
    }
    Ok(())
}
