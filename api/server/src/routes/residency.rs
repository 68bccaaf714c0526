//! Routes for data residency: permitted and actual data locations.

use std::{str::FromStr, time::Duration};

use axum::extract::Path;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::{Invalid, valid},
    view::{node_reference, project_reference},
};
use scp_client::signed::{self, Said};
use scp_model::{
    Command, Country, Kind, Level, ProjectId, ResourceKey, Subject, Timestamp,
    command::{ConfirmErasure, SetController, SetDataClass, SetDataRules, SetLegalBasis},
    compliance::residency::{DataClass, DataRules, LegalBasis, Policy},
    tenancy::Project,
};

use crate::{
    body::{Body, Params},
    problem::Code,
    texts,
    v1::{self, Problem, WHERE_ENTRIES_MAX},
    view,
};

/// Timeout for a server's report of its mail queue, so that a hung server does not delay the list of data locations.
const MAIL_TIMEOUT: Duration = Duration::from_secs(2);
/// Kinds of data whose location the state does not record, and which the list of data locations therefore omits.
const NOT_LISTED: [&str; 2] =
    ["what root exported without a quorum", "what leaves through a VM, an application, a share or iSCSI"];

fn respond_with_rules(call: &Call, project: &Project) -> Answer {
    let shows_data = call.allowed(Action::WhereRead, Scope::Project(project.id));
    call.one(
        Subject::Project(project.id),
        &view::project_data(&call.state, project, call.cluster().now(), shows_data),
    )
}

pub(crate) async fn show_data_rules(call: Call, Path(project): Path<String>) -> Answer {
    respond_with_rules(&call, call.find_project(&project)?)
}

pub(crate) async fn set_data_rules(
    mut call: Call,
    Path(project): Path<String>,
    Body(body): Body<v1::DataRulesSet>,
) -> Answer {
    let project = call.find_project(&project)?.id;
    call.may(Action::ProjectManage, Scope::City)?;

    let residency = call.state.residency.projects.get(&project).cloned().unwrap_or_default();
    let latest = residency.next.unwrap_or(residency.rules);
    if body.classes.is_none() || body.policy.is_none() {
        call.expect_unchanged(Subject::Project(project));
    }

    let mut invalid = Invalid::default();
    let classes = invalid.take("classes", body.classes.as_deref().map_or(Ok(latest.classes), parse_all));
    let clauses = invalid.take("policy", body.policy.as_deref().map_or(Ok(latest.policy.clauses), parse_all));
    invalid.finish()?;
    let rules = DataRules { classes: valid(classes), policy: Policy { clauses: valid(clauses) } };
    if let Some(meant) = view::countries_in(&rules).find_map(|country| call.state.misnomer(country)) {
        return Err(Problem::invalid_field("policy", meant));
    }

    check_installed_classes(&call, project, rules.class())?;
    let set = SetDataRules { project, rules, moves_data: body.move_data };
    call.commit(Command::SetDataRules(Box::new(set))).await?;
    respond_with_rules(&call, call.made(call.state.tenancy.projects.get(&project))?)
}

/// Refuses to lower a project's highest data class below that of an application release that it installed from another city.
fn check_installed_classes(call: &Call, project: ProjectId, highest: DataClass) -> Result<(), Problem> {
    if highest >= call.state.class_of_project(project) {
        return Ok(());
    }

    let own =
        call.state.resources_and_trash_of(Kind::App).filter(|resource| resource.project == Some(project));
    for app in own.filter_map(|resource| call.state.app(resource.id)) {
        let templates =
            app.status.releases.values().map(|release| &release.template).chain([&app.spec.template]);
        for origin in templates.filter_map(|template| template.origin.as_deref()) {
            // Skip the signature check, which was done when the release was installed.
            let Some(Said::Origin(entry)) = signed::unverified(&origin.document) else { continue };
            let class = entry.data_class.as_deref().and_then(|class| class.parse::<DataClass>().ok());
            if let Some(class) = class.filter(|class| *class > highest) {
                let why = format!("app {} came from {} as {class} data", app.resource.name, origin.city);
                return Err(Problem::invalid_field("classes", why));
            }
        }
    }

    Ok(())
}

fn parse_all<T: FromStr, All: FromIterator<T>>(texts: &[String]) -> Result<All, T::Err> {
    texts.iter().map(|text| text.parse()).collect()
}

pub(crate) async fn set_data_class(
    mut call: Call,
    Path(project): Path<String>,
    Body(body): Body<v1::DataClassSet>,
) -> Answer {
    let project = call.find_project(&project)?.id;
    call.may(Action::DataClassManage, Scope::Project(project))?;

    let class = body.class.as_deref().map(str::parse).transpose();
    let mut invalid = Invalid::default();
    let class = invalid.take("class", class);
    invalid.finish()?;

    let state = &call.state;
    let resource = |kind: Kind| {
        let found = state.find_resource(kind, Some(project), &body.name)?;
        Some(Subject::Resource(ResourceKey { kind, id: found.id }))
    };

    let subject = match body.kind.as_str() {
        "vm" => state.find_vm(project, &body.name).map(|vm| Subject::Vm(vm.id)),
        "image" => {
            let image = state.find_image(project, &body.name).filter(|image| image.project == project);
            image.map(|image| Subject::Image(image.id))
        }
        "volume" => resource(Kind::Volume),
        "database" => resource(Kind::Database),
        "app" => {
            call.needs_level(Level::FIFTH)?;
            resource(Kind::App)
        }
        _ => return Err(Problem::invalid_field("kind", "is vm, image, volume, database or app")),
    };

    let subject = subject.ok_or_else(|| Problem::not_found(&body.kind, &body.name))?;
    call.commit(Command::SetDataClass(SetDataClass { subject, class: valid(class) })).await?;
    respond_with_rules(&call, call.made(call.state.tenancy.projects.get(&project))?)
}

pub(crate) async fn list_legal_bases(call: Call) -> Answer {
    call.may(Action::NodeRead, Scope::City)?;
    let state = &call.state;
    let countries = state
        .nodes
        .values()
        .map(|node| node.profile.country)
        .chain(state.residency.legal_bases.keys().copied());
    let countries: std::collections::BTreeSet<Country> = countries.collect();
    let items = countries.into_iter().map(|country| view::legal_basis(state, country)).collect();
    call.settings_of(Subject::City, &v1::List { items, next_page_token: None })
}

pub(crate) async fn set_legal_basis(
    mut call: Call,
    Path(country): Path<String>,
    Body(body): Body<v1::LegalBasisSet>,
) -> Answer {
    call.may(Action::ProjectManage, Scope::City)?;
    let mut invalid = Invalid::default();
    let country = invalid.take("country", country.parse::<Country>());
    let basis = invalid.take("basis", body.basis.as_deref().map(str::parse::<LegalBasis>).transpose());
    invalid.finish()?;

    let country = valid(country);
    if body.basis.is_some()
        && let Some(meant) = call.state.misnomer(country)
    {
        return Err(Problem::invalid_field("country", meant));
    }

    call.commit(Command::SetLegalBasis(SetLegalBasis { country, basis: valid(basis) })).await?;
    call.settings_of(Subject::City, &view::legal_basis(&call.state, country))
}

pub(crate) async fn show_where(call: Call, Params(query): Params<v1::WhereQuery>) -> Answer {
    call.ok(&said(&call, &query).await?)
}

pub(crate) async fn show_where_signed(call: Call, Params(query): Params<v1::WhereQuery>) -> Answer {
    let locations = said(&call, &query).await?;
    let certificate = call.cluster().certificate()?;
    let text = signed::sign(&Said::Where(locations), &certificate, |message| call.cluster().sign(message));
    call.ok(&v1::SignedText { text })
}

pub(crate) async fn confirm_erasure(mut call: Call, Body(body): Body<v1::ErasureConfirm>) -> Answer {
    call.may(Action::ProjectManage, Scope::City)?;
    call.commit(Command::ConfirmErasure(ConfirmErasure { copies: body.copies.clone(), node: None })).await?;
    call.ok(&body)
}

pub(crate) async fn show_controller(call: Call) -> Answer {
    call.may(Action::StatusRead, Scope::City)?;
    call.settings_of(Subject::City, &v1::Controller { controller: call.state.residency.controller.clone() })
}

pub(crate) async fn set_controller(mut call: Call, Body(body): Body<v1::Controller>) -> Answer {
    call.may(Action::ProjectManage, Scope::City)?;
    let controller = super::resource::treaty::controller(body.controller.as_deref().unwrap_or_default());
    let controller = controller.map_err(|why| Problem::invalid_field("controller", why))?;
    call.commit(Command::SetController(SetController { controller })).await?;
    call.settings_of(Subject::City, &v1::Controller { controller: call.state.residency.controller.clone() })
}

/// Finds the servers that currently have queued mail. Also returns descriptions of the data that the list of
/// data locations omits.
async fn queued_mail(call: &Call, query: &v1::WhereQuery) -> (view::MailHolders, Vec<String>) {
    let mut holders = view::MailHolders::new();
    let mut omitted = Vec::from(NOT_LISTED.map(str::to_owned));
    if query.at.is_some() || query.since.is_some() {
        omitted.push("logs and mail that have left their server".to_owned());
    }

    let has_apps = call.state.resources_and_trash_of(Kind::App).next().is_some();
    if !has_apps {
        return (holders, omitted);
    }

    for (node, reply) in super::outbound::mail_queues(call, MAIL_TIMEOUT).await {
        let Some((_, mails)) = reply else {
            let name = node_reference(&call.state, node).name;
            omitted.push(format!("mail that was queued on {name}, which does not answer"));
            continue;
        };
        for mail in mails {
            holders.entry(mail.app).or_default().insert(node);
        }
    }

    (holders, omitted)
}

/// Lists the data locations that the caller may see.
pub(super) async fn said(call: &Call, query: &v1::WhereQuery) -> Result<v1::Where, Problem> {
    let project = query.project.as_deref().map(|text| call.find_project(text)).transpose()?;
    if let Some(project) = project {
        call.may(Action::WhereRead, Scope::Project(project.id))?;
    }

    let (mail, mut not_listed) = queued_mail(call, query).await;
    let now = call.cluster().now().max(call.state.time);
    let mut invalid = Invalid::default();
    let parse_time = |text: &Option<String>| text.as_deref().map(str::parse::<v1::Time>).transpose();
    let at = invalid.take("at", parse_time(&query.at));
    let since = invalid.take("since", parse_time(&query.since));
    invalid.finish()?;

    let at = valid(at).map_or(now, |at| at.0);
    if at > now {
        return Err(Problem::invalid_field("at", texts::in_future()));
    }

    let period = view::Period { now, at, since: valid(since).map(|since| since.0) };
    let wanted = project.map(|project| project.id);
    let shows = |owner: Option<ProjectId>| match owner {
        // Always show the city's own log, which holds every project's names and settings.
        None => true,
        Some(owner) => {
            wanted.is_none_or(|wanted| wanted == owner)
                && call.allowed(Action::WhereRead, Scope::Project(owner))
        }
    };

    let mut holdings = view::holdings(&call.state, &period, &mail, shows);
    if let Some(part) = query.name.as_deref().map(str::to_lowercase) {
        holdings.retain(|holding| holding.name.to_lowercase().contains(&part));
        not_listed.push(format!("objects whose name does not contain {}", crate::problem::shown(&part)));
    }

    let paths = view::ProjectPaths::of(call);
    for holding in &mut holdings {
        holding.project_path = holding.project.as_ref().and_then(|project| paths.path(&project.id));
    }

    if holdings.len() > WHERE_ENTRIES_MAX {
        return Err(Problem::new(Code::TooLarge, format!("these are {} entries", holdings.len()))
            .remedy("Ask for one project at a time: scpctl where --project PROJECT"));
    }

    let city = call.state.city.as_ref().ok_or_else(|| Problem::from(scp_model::Rejection::NotInitialised))?;
    let sees_nodes = call.allowed(Action::NodeRead, Scope::City);
    let mut warnings = if sees_nodes { view::warnings(&call.state, now) } else { Vec::new() };
    warnings.extend(view::ending_transfers(&call.state, now, shows));

    Ok(v1::Where {
        controller: call.state.residency.controller.clone(),
        city: v1::Reference { id: city.id.to_string(), name: city.name.to_string() },
        country: city.country.to_string(),
        at: at.into(),
        answered_at: now.into(),
        known_from: call.state.residency.holdings_known_from.max(Timestamp(0)).into(),
        project: project.map(|project| project_reference(&call.state, project.id)),
        holdings,
        warnings,
        not_listed,
    })
}
