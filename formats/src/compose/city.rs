//! Reads a Compose file with what only the city knows: its added engines, and the configurations of images.
//!
//! A reader has no network. So it names the images that it needs, and its caller has the city read those, and repeats it.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

use scp_client::v1::{self, AppImageConfig, AppImageQuery};
use scp_model::{
    Name,
    app::pull::{CA_VARIABLE, PASSWORD_VARIABLE, USER_VARIABLE},
};
use serde::{Deserialize, Serialize};

use super::{ImageConfig, Lookups};
use crate::{Prepared, Result};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct CityFacts {
    added_roots: Vec<String>,
    /// The key is the image. The value is `None` if the city could not read it.
    pub configs: BTreeMap<String, Option<AppImageConfig>>,
}

impl CityFacts {
    pub fn new(city: &v1::AppSettings) -> Self {
        let added = city.runtimes.iter().filter(|runtime| runtime.added);
        Self { added_roots: added.map(|runtime| runtime.name.clone()).collect(), configs: BTreeMap::new() }
    }
}

#[derive(Serialize, Deserialize)]
pub enum Reading<T> {
    Done(T),
    /// [`CityFacts::configs`] lacks these images. They name no project.
    Needs(Vec<AppImageQuery>),
}

impl Prepared {
    /// Like [`Self::with_compose`], for a push to a city.
    pub fn with_compose_in(self, before: Option<&v1::App>, city: &CityFacts) -> Result<Reading<Self>> {
        let variable = |name: &str| self.stated.env.get(name).cloned();
        let query = AppImageQuery {
            app: self.stated.name.as_ref().or(self.default_name.as_ref()).map(Name::to_string),
            user: variable(USER_VARIABLE),
            password: variable(PASSWORD_VARIABLE),
            ca: variable(CA_VARIABLE),
            ..AppImageQuery::default()
        };

        let missing = RefCell::new(BTreeSet::new());
        let inspect = |image: &str| {
            let Some(known) = city.configs.get(image) else {
                missing.borrow_mut().insert(image.to_owned());
                return None;
            };
            let AppImageConfig { env, entrypoint } = known.clone()?;
            Some(ImageConfig { env: Some(env), entrypoint: Some(entrypoint) })
        };
        let read =
            self.with_compose_and(before, Lookups { added_roots: &city.added_roots, inspect: &inspect });

        // Without those images even a refusal may be wrong.
        let missing = missing.into_inner();
        if missing.is_empty() {
            return read.map(Reading::Done);
        }
        Ok(Reading::Needs(
            missing.into_iter().map(|image| AppImageQuery { image, ..query.clone() }).collect(),
        ))
    }
}
