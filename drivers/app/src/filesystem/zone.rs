//! Lends an image the rules of its application's time zone. Without them its programs would run in UTC, whatever `TZ` says.

use std::{fs, io, path::Path};

use scp_model::{
    app::order::EnsureInstance, database::settings::is_zone_name, settings::region::TIME_ZONE_VARIABLE,
};

use crate::tree::Tree;

pub(crate) const ZONES: &str = "usr/share/zoneinfo";

pub(super) fn lend(order: &EnsureInstance, root: &Tree) -> io::Result<()> {
    let Some(zone) = order.env.get(TIME_ZONE_VARIABLE).filter(|zone| is_zone_name(zone)) else {
        return Ok(());
    };
    let file = Path::new(ZONES).join(zone);
    if root.has(&file) {
        return Ok(());
    }

    // Members can set the variable, so only a file of time zone rules leaves the server.
    match fs::read(Path::new("/").join(&file)) {
        Ok(rules) if rules.starts_with(b"TZif") => root.write(&file, rules, 0o644),
        _ => Ok(()),
    }
}
