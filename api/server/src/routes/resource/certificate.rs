//! Routes for the certificates of host names, uploaded or issued by ACME. No response contains a key.

pub(crate) mod formats;

use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::{Invalid, Unusable, valid},
    labels::{self, Labelled},
};
use scp_backend::requests::QUICK;
use scp_model::{
    Command, Kind, Level, Name, ProjectId, ResourceId, ResourceKey, Subject, Text,
    command::{ChangeResource, CreateResource},
    resource::{Resource, Spec},
    site::{Certificate, CertificateUpload, Issued, check_host, name_covers},
};
use scp_operations::admission::{may_take_hosts, resource::Lookup};
use scp_state::State;

use super::{Served, shown_as};
use crate::{
    body::Body,
    texts,
    v1::{self, Problem},
    view::certificates,
};

pub(super) fn needs_files() -> Text {
    texts::needed_because_city_has_no().colon(&"scpctl app settings set --help")
}

impl Served for Certificate {
    type View = v1::Certificate;
    type Create = v1::CertificateCreate;
    type Change = v1::NothingToChange;

    fn view(&self, state: &State, resource: &Resource) -> Self::View {
        v1::Certificate {
            host: self.host.clone(),
            acme: self.is_acme,
            issued: self.issued.as_ref().map(|issued| {
                if self.is_acme {
                    certificates::issued(issued)
                } else {
                    certificates::uploaded(issued, state.time)
                }
            }),
            interim: self.is_interim,
            failure: self.failure.as_ref().map(|(_, why)| why.clone()),
            serves: state.hosts_served_by(resource).into_iter().map(str::to_owned).collect(),
        }
    }

    fn changed(&self, _: &Lookup<'_>, _: &Self::Change, _: &mut Invalid) -> Option<Spec> {
        Some(Spec::Certificate(self.clone()))
    }
}

/// Parses uploaded certificate files. Fails unless the key belongs to the chain, and the chain is valid for
/// the host now. Also returns all names that it is valid for.
pub(super) async fn inspected(
    call: &Call,
    files: &v1::CertificateFiles,
    host: &str,
) -> Result<(Issued, Vec<String>), Problem> {
    let mut unreadable = Invalid::default();
    let request = unreadable.take("chain", formats::as_pem(files.clone()).await);
    let request = unreadable.finish().map(|()| valid(request))?;
    let parsed = call.cluster().call(call.cluster().node(), request, QUICK).await?;

    let checked = parsed.and_then(|(issued, hosts)| {
        if !hosts.iter().any(|name| name_covers(name, host)) {
            return Err(texts::certificate_for_not_for(&hosts.join(", "), &host));
        }
        if issued.not_after <= call.cluster().now() {
            return Err(texts::certificate_expired_at_time(&v1::Time::from(issued.not_after)));
        }
        Ok((issued, hosts))
    });

    let mut invalid = Invalid::default();
    let is_about_key =
        |why: &Text| ["the private key", "the key file"].iter().any(|start| why.starts_with(start));
    let field = if checked.as_ref().is_err_and(is_about_key) { "key" } else { "chain" };
    let issued = invalid.take(field, checked);
    invalid.finish().map(|()| valid(issued))
}

/// Builds a host's new certificate from uploaded files or, without files, requests one through ACME. The
/// previous certificate stays in use until ACME has issued the new one.
pub(super) async fn replacement(
    call: &Call,
    host: &str,
    files: Option<&v1::CertificateFiles>,
    before: Option<&Certificate>,
) -> Result<Certificate, Problem> {
    let (issued, upload) = match files {
        Some(files) => {
            let (issued, names) = inspected(call, files, host).await?;
            let upload = CertificateUpload { names: names.into_iter().collect(), at: call.cluster().now() };
            (Some(issued), (call.state.level >= Level::FIFTH).then_some(upload))
        }
        None => (before.and_then(|before| before.issued.clone()), None),
    };
    let is_acme = files.is_none();

    // Keep a certificate that is not due for renewal, because CAs limit the number of duplicates.
    let is_due = issued.as_ref().is_some_and(|issued| issued.renewal_at() <= call.cluster().now());
    let is_interim = is_acme && before.is_some_and(|before| !before.is_acme || before.is_interim || is_due);
    Ok(Certificate {
        host: host.to_owned(),
        is_acme,
        issued,
        is_interim,
        challenge: None,
        failure: None,
        upload,
    })
}

/// The host name under which a project's wildcard certificate is stored: that of its earlier upload, or else one that
/// has no certificate to lose.
fn host_for_wildcard(state: &State, project: ProjectId, wildcard: &str) -> Option<String> {
    let is_own = |host: &str| state.takers_of(host).any(|(_, taker)| taker.project == Some(project));
    let rank = |host: &str| {
        let own = state.certificate_of(host).map(|(_, certificate)| certificate);
        let upload = own.and_then(|certificate| certificate.upload.as_ref());
        (!upload.is_some_and(|upload| upload.names.contains(wildcard)), own.is_some())
    };

    let hosts = state.derived.resources.hosts.iter().map(|(host, ..)| host.as_str());
    let covered = hosts.filter(|host| name_covers(wildcard, host) && is_own(host));
    covered.min_by_key(|host| rank(host)).map(str::to_owned)
}

/// Creates the host's certificate, or replaces it.
pub(super) async fn set(mut call: Call, Body(body): Body<Labelled<v1::CertificateCreate>>) -> Answer {
    let Labelled { labels, rest: body, .. } = body;
    let mut host = body.name.trim_end_matches('.').to_ascii_lowercase();
    let mut invalid = Invalid::default();
    let project = call.project_for(Action::ResourceManage, body.project.as_deref()).map_err(Unusable::from);
    let project = invalid.take("project", project).map(|project| project.id);
    if let Some(project) = project {
        call.may(Action::ResourceManage, Scope::Project(project))?;
    }

    let id = invalid.id(body.id.as_deref(), ResourceId(call.made_id()));
    if let Some(project) = project
        && host.starts_with("*.")
        && body.files.is_some()
    {
        let covered = host_for_wildcard(&call.state, project, &host);
        let covered = invalid.take("name", covered.ok_or_else(texts::wildcard_covers_no_route));
        host = covered.unwrap_or(host);
    } else {
        invalid.take("name", check_host(&host));
    }

    let has_source = body.files.is_some() || call.state.app_settings().acme.is_some();
    invalid.check(has_source, "files", needs_files());
    call.labels = labels::changes(&labels, &mut invalid);
    invalid.finish()?;

    let before = call.state.certificate_of(&host).filter(|(resource, _)| resource.project == project);
    let previous = before.map(|(_, certificate)| certificate);
    let spec = Spec::Certificate(replacement(&call, &host, body.files.as_ref(), previous).await?);

    let id = before.map_or(valid(id), |(resource, _)| resource.id);
    let name =
        Name::new(host.as_str()).or_else(|_| Name::new(format!("host-{id}"))).expect("an id fits a name");
    let command = match before {
        Some((resource, _)) => {
            Command::ChangeResource(Box::new(ChangeResource { id, basis: resource.generation, spec }))
        }
        None => Command::CreateResource(Box::new(CreateResource { id, name, project, spec })),
    };

    if call.repeated().is_none_or(|answer| answer.is_err()) {
        may_take_hosts(&call, &command)?;
        call.commit(command).await?;
    }

    let key = ResourceKey { kind: Kind::Certificate, id };
    let stored = call.made(call.state.resources.get(&key))?;
    call.created_one(Subject::Resource(key), &shown_as::<Certificate>(&call.state, stored))
}
