//! Warnings about other cities, and about stored country codes that name no country.

use std::collections::BTreeSet;

use scp_backend::{Contact, CutLink, NO_TREATY_HERE};
use scp_model::{
    Country, Kind, ResourceKey,
    compliance::residency::{DataRules, Place},
    treaty::Treaty,
};
use scp_state::State;

use super::{
    status::Seen,
    warnings::{WARNINGS_EACH, Warnings},
};
use crate::texts;

/// Warns of partner cities that are unreachable. The leader maintains the connections to them, and reports
/// those that have failed.
pub(super) fn warn_of_links(state: &State, seen: &Seen, out: &mut Warnings) {
    for (city, _) in state.each::<Treaty>().filter(|(_, treaty)| treaty.has_new_authority).take(WARNINGS_EACH)
    {
        let city = &city.name;
        let accept = texts::telephone_administrator_accept_new_treaty().colon(&"scpctl federate accept FILE");
        let suspend = texts::until_then().colon(&format!("scpctl federate suspend {city}"));
        out.add("partner_replaced_ca", texts::has_replaced_ca_as_after(&city), accept.then(&suspend))
            .about(city);
    }

    let standings = seen.contacts.values().filter_map(|contact| match contact {
        Contact::Answers(standing) => standing.as_ref(),
        Contact::Silent(_) => None,
    });

    for (id, CutLink { since, why }) in standings.flat_map(|standing| &standing.cut_links).take(WARNINGS_EACH)
    {
        let is_in_force = state.spec_of::<Treaty>(*id).is_some_and(|treaty| treaty.is_in_force(seen.at));
        let treaty = state.resources.get(&ResourceKey { kind: Kind::Treaty, id: *id });
        if !is_in_force {
            continue;
        }
        let Some(city) = treaty.map(|resource| &resource.name) else { continue };

        let added = match why.contains(NO_TREATY_HERE) {
            true => out.add(
                "partner_left",
                texts::has_left_treaty_or_has(&city),
                texts::ask_administrator_to_end_treaty().colon(&format!("scpctl federate leave {city}")),
            ),
            false => out.add(
                "partner_unreachable",
                texts::there_no_link_to(&city, &why),
                texts::ask_administrator_check_udp_7600().colon(&format!("scpctl --city {city} status")),
            ),
        };
        added.about(city).since(Some(*since));
    }
}

/// Warns of invalid country codes. Earlier releases accepted `UK`, `EL` and `EU`, and treated them as
/// countries without a legal basis.
pub(super) fn warn_of_countries(state: &State, out: &mut Warnings) {
    for country in
        state.countries().into_iter().filter(|country| !state.residency.legal_bases.contains_key(country))
    {
        let Some(meant) = country.misnomer() else { continue };
        let message = texts::city_server_or_partner_city(&country, &meant);
        let remedy = texts::correct_country_on_server_or().colon(&format!("scpctl node law {country} BASIS"));
        out.add("country_unknown", message, remedy).about(country);
    }

    for (id, residency) in &state.residency.projects {
        let Some(project) = state.tenancy.projects.get(id) else { continue };
        let named: BTreeSet<Country> = residency.all().flat_map(countries_in).collect();
        for (country, meant) in
            named.into_iter().filter_map(|country| Some((country, state.misnomer(country)?)))
        {
            let message = texts::policy_project_names_which_matches(&project.name, &country, &meant);
            let remedy = texts::set_clauses_again_to_see().colon(&format!("scpctl project policy {id}"));
            out.add("country_unknown", message, remedy).about(format!("{country}:{id}"));
        }
    }
}

/// The countries named in the clauses of a project's data policy.
pub(crate) fn countries_in(rules: &DataRules) -> impl Iterator<Item = Country> {
    rules.policy.clauses.iter().flat_map(|clause| &clause.places).filter_map(|place| match place {
        Place::Country(country) => Some(*country),
        Place::Home | Place::Eea | Place::Adequacy => None,
    })
}
