//! Validates alerts, the destinations of warnings.

use scp_model::{
    Rejection, control_character,
    health::alert::Alert,
    message,
    resource::{Of, Resource},
    tenancy::CityRole,
    texts,
};

use super::{Draft, invalid};
use crate::{
    State,
    limits::{ALERT_ADDRESS_BYTES_MAX, MESSAGE_BYTES_MAX, TOLD_MAX},
};

impl State {
    /// Whether a project's alert receives nothing, because the user who added it can no longer see the project.
    pub fn is_alert_paused(&self, resource: &Resource) -> bool {
        let added_by = Alert::of(&resource.spec).and_then(|alert| alert.added_by);
        let Some(project) = resource.project else { return false };
        let Some(user) = added_by else { return false };
        !self.tenancy.users.get(&user).is_some_and(|user| {
            user.enabled && (user.grants.contains_key(&project) || user.city_roles.contains(&CityRole::Admin))
        })
    }
}

/// Validates an alert. Its address cannot change, because the alert records which warnings were already sent to that address.
pub(super) fn alert(draft: &Draft<'_>, asked: Alert) -> Result<Alert, Rejection> {
    let is_sendable = asked.address.starts_with("mailto:") || asked.address.starts_with("http");
    if !is_sendable {
        return Err(invalid("address", texts::begins_with_neither_mailto_nor()));
    }
    if draft.project.is_some() && asked.relay.is_some() {
        return Err(message::project_alert_has_no_relay().invalid("relay"));
    }

    for (field, text) in [("address", Some(&asked.address)), ("relay", asked.relay.as_ref())] {
        let Some(text) = text else { continue };
        if text.len() > ALERT_ADDRESS_BYTES_MAX || control_character(text).is_some() {
            return Err(invalid(field, format!("is one line of at most {ALERT_ADDRESS_BYTES_MAX} bytes")));
        }
    }

    if draft.own::<Alert>().is_some_and(|before| before.address != asked.address) {
        return Err(invalid("address", "stays as it was made; add another alert instead"));
    }

    let is_long = |text: &str| text.len() > MESSAGE_BYTES_MAX;
    if asked.told.len() > TOLD_MAX || asked.told.iter().any(|(id, told)| is_long(id) || is_long(&told.text)) {
        return Err(invalid("told", format!("has at most {TOLD_MAX} warnings of {MESSAGE_BYTES_MAX} bytes")));
    }

    Ok(asked)
}
