//! Routes that move a release to another project or city: its package, its publication, and the catalog.
//!
//! The client downloads and uploads the package, so the target's quotas and residency rules apply as they do to a push. An application
//! records an origin only if the other city signed the digest of its package, or of the package that it was built from here.

use axum::{extract::Path, response::Response};
use futures::{StreamExt, stream};
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    resource::scope,
};
use scp_backend::{ByteStream, chunks};
use scp_client::signed::{self, Said};
use scp_model::{
    Command, ImageId, Kind, Level, Name, Subject,
    app::{
        App, Binding,
        logins::LoginCheck,
        publication::{NeededDatabase, Publication, SignedOrigin},
    },
    command::ChangeResource,
    compliance::residency::DataClass,
    image::Image,
    resource::{Resource, Spec},
};
use scp_state::{State, apps::AppRecord};

use crate::{
    body::{Body, Params},
    v1::{self, Problem},
};

/// Maximum size of a signed entry, which has a program, some names and a certificate.
const DOCUMENT_BYTES_MAX: usize = 32 << 10;

fn find_permitted_app<'a>(
    call: &'a Call,
    action: Action,
    name: &str,
    project: Option<&str>,
) -> Result<AppRecord<'a>, Problem> {
    let found = call.find_resource(Kind::App, name, project)?;
    call.may(action, scope(found.project))?;
    Ok(call.state.app(found.id).expect("an application has its status"))
}

/// Streams an archive of an application, and audits the access.
async fn download(call: &Call, app: &Resource, id: ImageId) -> Result<Response, Problem> {
    let archive = call.state.compute.images.get(&id).cloned();
    let archive = archive.ok_or_else(|| Problem::not_found("package", app.name.as_str()))?;
    call.export(Subject::Resource(app.key())).await?;

    let length = archive.content.size_bytes;
    Ok(call.bytes(length, contents(call, archive).await?))
}

pub(super) async fn contents(call: &Call, archive: Image) -> Result<ByteStream, Problem> {
    let list = call.cluster().image_piece(&archive, archive.content.manifest).await?;
    let reader = call.clone();
    let pieces = stream::iter(chunks(&list).collect::<Vec<_>>()).then(move |digest| {
        let reader = reader.clone();
        let archive = archive.clone();
        async move { reader.cluster().image_piece(&archive, digest).await.map_err(std::io::Error::other) }
    });
    Ok(Box::pin(pieces))
}

pub(crate) async fn app_package(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::AppPackageQuery>,
) -> Answer {
    let app = find_permitted_app(&call, Action::ResourceManage, &name, query.project.as_deref())?;
    let list = format!("scpctl app releases {}", app.resource.name);
    let missing = |why: &str| Problem::invalid_field("release", format!("{why}: {list}"));
    let number = query.release.or(app.status.live).ok_or_else(|| missing("none is live"))?;
    let release = app.status.releases.get(&number).ok_or_else(|| missing("is not kept"))?;
    let archive = if query.built { release.code } else { Some(release.template.package) };
    download(&call, app.resource, archive.ok_or_else(|| missing("is not built"))?).await
}

pub(crate) async fn publish_app(
    mut call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::AppPublish>,
) -> Answer {
    let app = find_permitted_app(&call, Action::AppPublish, &name, query.project.as_deref())?;
    let package = body.package.parse().map_err(|_| Problem::invalid_field("package", "is not an id"))?;
    let live = app.status.live.filter(|live| *live == body.release);
    let Some(release) = live.and_then(|live| app.status.releases.get(&live)) else {
        let why = format!("is not live: scpctl app releases {}", app.resource.name);
        return Err(Problem::invalid_field("release", why));
    };
    let template = &release.template;

    let needed = |engine, binding: &Binding| NeededDatabase {
        schema: binding.schema.clone(),
        accepts_any_login: match call.state.level >= Level::FIFTH {
            true => app.login_check(engine, binding) == Some(LoginCheck::Any),
            false => binding.accepts_any_login,
        },
        scheme: binding.scheme.clone(),
    };

    let publication = Publication {
        package,
        release: body.release,
        description: body.description.trim().to_owned(),
        program: template.program.clone(),
        databases: template
            .databases
            .iter()
            .map(|(engine, binding)| (*engine, needed(*engine, binding)))
            .collect(),
        shared: template.mounts.iter().map(|mount| mount.path.clone()).collect(),
        variables: template.env.keys().cloned().collect(),
        cron: app.spec.cron.clone(),
        memory_mib: template.memory_mib,
        vcpus: template.vcpus,
        published_at: call.cluster().now(),
    };

    let name = app.resource.name.clone();
    let change = with_publication(app, Some(publication));
    call.commit(change).await?;
    let (resource, publication) = published(&call, name.as_str())?;
    call.ok(&entry(&call, resource, publication))
}

pub(crate) async fn unpublish_app(
    mut call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    let app = find_permitted_app(&call, Action::AppPublish, &name, query.project.as_deref())?;
    let change = with_publication(app, None);
    call.commit(change).await?;
    call.no_content()
}

fn with_publication(app: AppRecord<'_>, publication: Option<Publication>) -> Command {
    let spec = Spec::App(App { publication: publication.map(Box::new), ..app.spec.clone() });
    let id = app.resource.id;
    let basis = app.resource.generation;
    Command::ChangeResource(Box::new(ChangeResource { id, basis, spec }))
}

fn published<'a>(call: &'a Call, name: &str) -> Result<(&'a Resource, &'a Publication), Problem> {
    let found = call.state.catalog().find(|(app, _)| app.name.as_str() == name);
    found.ok_or_else(|| Problem::not_found("published application", name).remedy("scpctl app catalog"))
}

fn entry(call: &Call, app: &Resource, publication: &Publication) -> v1::CatalogEntry {
    let content = call.state.compute.images.get(&publication.package).map(|archive| &archive.content);
    let databases = publication.databases.iter().map(|(engine, needed)| v1::CatalogDatabase {
        engine: engine.word().into(),
        schema: needed.schema.to_string(),
        any_login: needed.accepts_any_login,
        scheme: needed.scheme.clone(),
    });

    let cron = publication.cron.iter().map(|(name, job)| {
        (name.to_string(), v1::CronJob { schedule: job.schedule.clone(), command: job.command.clone() })
    });
    v1::CatalogEntry {
        controller: call.state.residency.controller.clone(),
        city: call.state.city.as_ref().map(|city| city.name.to_string()).unwrap_or_default(),
        name: app.name.to_string(),
        description: publication.description.clone(),
        release: publication.release,
        digest: content.map(|content| content.digest.to_string()).unwrap_or_default(),
        size_bytes: content.map_or(0, |content| content.size_bytes),
        data_class: Some(call.state.class_of_image(publication.package).to_string()),
        program: (&publication.program).into(),
        runtime_version: publication.program.root_spec().map(|root| root.name.to_string()),
        packages: publication.program.packages.iter().cloned().collect(),
        serving: publication.program.serving.clone().map(Into::into),
        databases: databases.collect(),
        shared: publication.shared.clone(),
        variables: publication.variables.iter().cloned().collect(),
        cron: cron.collect(),
        memory_mib: publication.memory_mib,
        vcpus: publication.vcpus,
        published_at: publication.published_at.into(),
        answered_at: call.cluster().now().into(),
    }
}

pub(crate) async fn list_catalog(call: Call) -> Answer {
    call.may(Action::CityResourceRead, Scope::City)?;
    let offered = call.state.catalog().filter(|(_, publication)| call.may_copy(publication.package).is_ok());
    let mut entries: Vec<_> = offered.map(|(app, publication)| entry(&call, app, publication)).collect();
    entries.sort_by(|a, b| a.name.cmp(&b.name));
    call.ok(&v1::Catalog { entries })
}

fn offered<'a>(call: &'a Call, name: &str) -> Result<(&'a Resource, &'a Publication), Problem> {
    call.may(Action::CityResourceRead, Scope::City)?;
    let (app, publication) = published(call, name)?;
    call.may_copy(publication.package)?;
    Ok((app, publication))
}

pub(crate) async fn signed_catalog_entry(call: Call, Path(name): Path<String>) -> Answer {
    let (app, publication) = offered(&call, &name)?;
    let said = Said::Origin(Box::new(entry(&call, app, publication)));
    let text = signed::sign(&said, &call.cluster().certificate()?, |message| call.cluster().sign(message));
    call.ok(&v1::SignedText { text })
}

pub(crate) async fn catalog_package(call: Call, Path(name): Path<String>) -> Answer {
    let (app, publication) = offered(&call, &name)?;
    download(&call, app, publication.package).await
}

/// Whether a package has the same digest as the code of an installed release with the same signed origin.
/// That signature was verified at installation, so the release can be promoted to another project even after
/// a build has changed its digest, or the treaty has ended.
fn is_installed(state: &State, asked: &v1::AppOriginSet, package: ImageId) -> bool {
    let digest = |id: ImageId| state.compute.images.get(&id).map(|archive| archive.content.digest);
    let is_asked =
        |origin: &SignedOrigin| origin.city.as_str() == asked.city && origin.document == asked.document;
    let releases = state.apps.statuses.values().flat_map(|status| status.releases.values());
    let installed = releases.filter(|release| release.template.origin.as_deref().is_some_and(is_asked));
    installed.filter_map(|release| digest(release.code?)).any(|installed| Some(installed) == digest(package))
}

/// Verifies a package's claimed origin: the catalog entry must be signed under a partner city's CA and refer
/// to this package, and the package must keep its data class in this city.
pub(super) fn verified_origin(
    state: &State,
    asked: &v1::AppOriginSet,
    package: ImageId,
) -> Result<SignedOrigin, Box<dyn std::error::Error>> {
    let city = Name::new(&asked.city)?;
    if asked.document.len() > DOCUMENT_BYTES_MAX {
        return Err(format!("has more than {DOCUMENT_BYTES_MAX} bytes").into());
    }

    let is_promoted = is_installed(state, asked, package);
    let said = if is_promoted {
        signed::unverified(&asked.document)
    } else {
        let (_, treaty) =
            state.treaty_with(&city).ok_or_else(|| format!("there is no treaty with {city}"))?;
        let said = signed::verify(&asked.document, &treaty.authority);
        Some(said.map_err(|error| format!("is not an entry that {city} signed: {error}"))?)
    };

    let Some(Said::Origin(entry)) = said else {
        return Err("is not an entry of a catalog".into());
    };

    let digest = state.compute.images.get(&package).map(|archive| archive.content.digest.to_string());
    if !is_promoted && digest.as_ref() != Some(&entry.digest) {
        return Err(format!("{city} signed another package. Install it again").into());
    }

    let class = entry.data_class.as_deref().map(str::parse::<DataClass>).transpose()?;
    if let Some(class) = class
        && class > state.class_of_image(package)
    {
        return Err(format!(
            "is {class} data, and the project has no such class. Choose another project, or declare it: scpctl project policy --help"
        ).into());
    }

    let name = Name::new(&entry.name)?;
    Ok(SignedOrigin { city, name, release: entry.release, document: asked.document.clone() })
}
