//! Routes for the city's settings and its maintenance switch.

use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::Invalid,
};
use scp_formats::time_zone;
use scp_model::{
    Command, Subject, command::SettingsChange, database::locale, settings::region::RegionSettings,
};

use crate::{body::Body, v1};

pub(crate) async fn show_city_settings(call: Call) -> Answer {
    call.may(Action::NodeRead, Scope::City)?;
    respond(&call)
}

pub(crate) async fn change_city_settings(mut call: Call, Body(body): Body<v1::SettingsChange>) -> Answer {
    call.may(Action::NodeManage, Scope::City)?;
    if body.requires_second_factor.is_some() {
        call.may(Action::UserManage, Scope::City)?;
        call.has_fresh_proof()?;
    }

    let mut invalid = Invalid::default();
    let time_zone = body.time_zone.as_deref().and_then(|name| match name {
        "" => Some(String::new()),
        name => invalid.take("time_zone", time_zone::checked(name)),
    });
    let locale = body.locale.as_deref().and_then(|text| match text {
        "" => Some(String::new()),
        text => invalid.take("locale", locale::checked(text)),
    });

    let change = SettingsChange {
        evacuation_delay_s: body.evacuation_delay_s,
        rebuild_delay_s: body.rebuild_delay_s,
        background_mib_s: body.background_mib_s,
        shutdown_timeout_s: body.shutdown_timeout_s,
        maintenance_s: body.maintenance_s,
        requires_second_factor: body.requires_second_factor,
        update_hour: body.update_hour,
        update_window_h: body.update_window_h,
        updates_now: body.updates_now,
        restricts_hosts: body.restricts_hosts,
        time_zone,
        locale,
    };

    for (field, value, range) in change.values() {
        invalid.within(field, value.into(), (*range.start()).into()..=(*range.end()).into());
    }
    invalid.finish()?;
    call.commit(Command::ChangeSettings(change)).await?;
    respond(&call)
}

fn respond(call: &Call) -> Answer {
    let settings = call.state.settings;
    let now = call.cluster().now();
    let RegionSettings { time_zone, locale } = call.state.region();
    let view = v1::CitySettings {
        evacuation_delay_s: settings.evacuation_delay_s,
        rebuild_delay_s: settings.rebuild_delay_s,
        background_mib_s: settings.background_mib_s,
        shutdown_timeout_s: settings.shutdown_timeout_s,
        maintenance_until: settings.maintenance_until.filter(|end| now < *end).map(Into::into),
        requires_second_factor: settings.requires_second_factor,
        update_hour: settings.update_hour,
        update_window_h: settings.update_window_h,
        restricts_hosts: settings.restricts_hosts,
        time_zone,
        locale,
    };

    call.one(Subject::City, &view)
}
