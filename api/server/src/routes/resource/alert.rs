//! Routes for alerts: the destinations of warnings.

use std::collections::BTreeMap;

use axum::extract::Path;
use scp_model::{
    Kind,
    alert::Alert,
    login_url::LoginUrl,
    resource::{Of, Resource, Spec},
};
use scp_state::State;

use super::{Look, Made, Served};
use crate::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    input::alert,
    invalid::Invalid,
    v1::{self, NewResource, Problem},
};

impl Served for Alert {
    type View = v1::Alert;
    type Create = v1::AlertCreate;
    type Change = v1::NothingToChange;

    fn view(&self, _: &State, _: &Resource) -> Self::View {
        let is_mail = self.address.starts_with("mailto:");
        v1::Alert {
            address: if is_mail {
                self.address.clone()
            } else {
                LoginUrl::read(&self.address).masked_password()
            },
            relay: self.relay.as_deref().map(|url| LoginUrl::read(url).masked_password()),
            told: self.told.keys().cloned().collect(),
        }
    }

    fn changed(&self, _: &Look<'_>, _: &Self::Change, _: &mut Invalid) -> Option<Spec> {
        Some(Spec::Alert(self.clone()))
    }
}

impl Made for Alert {
    fn head(body: &Self::Create) -> NewResource<'_> {
        body.head()
    }

    fn asked(_: &Look<'_>, body: &Self::Create, invalid: &mut Invalid) -> Option<Spec> {
        let address = invalid.take("address", alert::read(&body.address));
        let relay = body.relay.as_deref().map(|text| invalid.take("relay", alert::relay(text)));
        if let (Some(alert::Destination::Hook(_)), Some(_)) = (&address, &relay) {
            invalid.add("relay", "is for mail; a webhook is called directly");
        }
        let address = match address? {
            alert::Destination::Mail(mail) => format!("mailto:{mail}"),
            alert::Destination::Hook(url) => url.to_string(),
        };
        Some(Spec::Alert(Self { address, relay: relay.flatten(), told: BTreeMap::new() }))
    }
}

/// Send a test warning from the node that receives the request.
#[utoipa::path(post, path = "/v1/alerts/{name}/test", tag = "resources",
    params(("name", description = "id or name")),
    responses(
        (status = 200, body = v1::AlertTest),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn test(call: Call, Path(name): Path<String>) -> Answer {
    let found = call.find_resource(Kind::Alert, &name, None)?;
    call.may(Action::AlertManage, Scope::City)?;
    let alert = Alert::of(&found.spec).expect("it was looked for among its kind");
    call.ok(&v1::AlertTest { failure: call.cluster().test_alert(alert).await.err() })
}
