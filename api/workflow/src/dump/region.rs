//! Gives an empty database the sort order, the time zone and the settings of its dump, unless its owner has chosen them.

use scp_client::v1::{Database, DatabaseChange};
use scp_package::dump::{Engine, Region, Report, SortOrder};
use serde::{Deserialize, Serialize};

use super::{Login, Purpose, send::Import};
use crate::{Host, Result};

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
    /// Sets the sort order of a logical database without contents.
    pub(super) fn adopt_sort_order(&self, region: &Region) -> Result<()> {
        let (target, login) = (self.target, self.target.login);
        // An exported project keeps its order, and never takes that of the importing city.
        let is_restore = self.load.purpose == Purpose::Restore;
        let unstated = (is_restore && login.engine == Engine::Postgres).then_some(&SortOrder::CodePoints);
        let Some(order) = region.sort_order.as_ref().or(unstated).filter(|_| !login.is_locale_stated) else {
            return Ok(());
        };

        let statement = match order {
            SortOrder::CodePoints => "SELECT pg_catalog.scp_set_locale(NULL)".to_owned(),
            SortOrder::Locale(tag) => format!("SELECT pg_catalog.scp_set_locale('{tag}')"),
            // Clients of a database with another character set rely on that set.
            SortOrder::Collation(_) if target.query("SELECT @@character_set_database")? != "utf8mb4" => {
                return Ok(());
            }
            SortOrder::Collation(name) => format!("ALTER DATABASE `{}` COLLATE {name}", login.database),
        };
        if !target.attempt(&statement)? {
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
            let is_set =
                self.target.attempt(&format!("ALTER DATABASE \"{}\" SET {setting}", login.database))?;
            self.target.context.say(&match is_set {
                true => format!("  kept: the setting {name:?}"),
                false => format!("warning: {} cannot take the dump's setting {name:?}", login.title()),
            });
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
        crate::wait::database(host, client, &login.id).await?;
        host.say(format!("{} has the dump's time zone, {zone}.", login.name));
    } else {
        let name = &login.name;
        host.say(format!(
            "{name} keeps its time zone. For that of the dump: scpctl db set {name} timezone={zone}"
        ));
    }
    Ok(())
}
