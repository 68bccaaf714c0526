//! Turns a push into the push to a rehearsal's copy.

use std::collections::BTreeMap;

use scp_client::v1::{self, AppChange};
use scp_model::Kind;

use super::{AppPush, ProjectData};
use crate::{Host, Result};

impl AppPush {
    /// The push with the names that it would really use. Fails as the push would if it must not reach the application `id`.
    pub async fn settled(&self, id: &str, host: &dyn Host) -> Result<Self> {
        let app = host.client().await?.get_resource::<v1::App>(id, None).await?;
        self.check_target(Some(&app))?;

        let data = ProjectData::fetch(&self.name, self.project.as_deref(), host).await?;
        Ok(self.claim(Some(&app), &data)?.push)
    }

    /// The same push to the application `name`, without routes. `other` gives the copy's name for each share and
    /// database in the push. It is asked once for each name, and none is left that could lead to the original's data.
    pub fn for_copy(self, name: &str, mut other: impl FnMut(Kind, &str) -> String) -> Self {
        let mut change = AppChange {
            add_routes: Vec::new(),
            remove_routes: Vec::new(),
            add_service_routes: BTreeMap::new(),
            publish: Vec::new(),
            unpublish: Vec::new(),
            default_route: None,
            // A stopped copy would pass without having started the release.
            running: None,
            // The copy needs no login of the repository, and must not follow it.
            source: None,
            ..self.change
        };
        let mut shares = Vec::from_iter(self.shares);
        let mut databases = self.databases;

        let mounted = change.mounts.iter_mut().flatten().map(|mount| &mut mount.share);
        rename(mounted.chain(&mut change.persistent_share).chain(&mut shares), |text| {
            other(Kind::Volume, text)
        });
        let bound = change.bind.iter_mut().map(|bind| &mut bind.database).chain(&mut change.unbind);
        rename(bound.chain(databases.iter_mut().map(|wanted| &mut wanted.name)), |text| {
            other(Kind::Database, text)
        });

        Self {
            name: name.into(),
            expects: None,
            databases,
            shares: shares.into_iter().collect(),
            take_over: Some(true),
            rehearse: false,
            change,
            ..self
        }
    }
}

fn rename<'a>(names: impl Iterator<Item = &'a mut String>, mut other: impl FnMut(&str) -> String) {
    let mut known = BTreeMap::new();
    // An empty name removes a setting.
    for name in names.filter(|name| !name.is_empty()) {
        let new: &String = known.entry(name.clone()).or_insert_with(|| other(name.as_str()));
        name.clone_from(new);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_push_to_a_copy_names_no_data_and_no_route_of_the_original() {
        let push = json!({
            "name": "real", "rehearse": true, "expects": { "existing": "real" },
            "databases": [{ "name": "real" }], "shares": ["real"],
            "change": {
                "mounts": [{ "path": "uploads", "share": "real" }], "persistent_share": "real",
                "bind": [{ "database": "real" }], "unbind": ["real"],
                "add_routes": ["real.example"], "remove_routes": ["real.example"], "default_route": true,
            },
        });
        let push: AppPush = serde_json::from_value(push).expect("it is a push");

        let copy = push.for_copy("copy", |kind, _| kind.word().into());
        assert!(!json!(copy).to_string().contains("real"), "{}", json!(copy));
        assert_eq!((copy.rehearse, copy.change.default_route), (false, None));
    }
}
