//! Compares the live release with the newest versions of its branch and of its images' tags.

use scp_api_core::{call::Call, staging};
use scp_model::{
    ResourceId,
    app::{
        Template,
        dockerfile::sources_of,
        pull::{CA_VARIABLE, PASSWORD_VARIABLE, USER_VARIABLE},
    },
    encryption::secret::key_of,
};
use scp_operations::kinds::app::checkout::find_newest;
use scp_workflow::job::source::{RegistryImage, SourceJob};

use super::{super::services, record};
use crate::v1::Problem;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    Branch,
    /// The branch and the images.
    All,
}

/// One question to a git server or a registry.
struct Query {
    image: Option<String>,
    /// The commit or digest of the live release.
    live: Option<String>,
    job: SourceJob,
}

/// Records all versions that can be found, and then returns the first failure.
pub(super) async fn run(call: &mut Call, id: ResourceId, extent: Extent) -> Result<(), Problem> {
    let state = call.state.clone();
    let app = call.made(state.app(id))?;
    let project = call.made(app.resource.project)?;
    staging::may_be_on(&state, call.cluster().node(), project, app.resource.name.as_str())?;

    // Outside a rollout, the application's template is that of its live release.
    let key = key_of(Some(project));
    let template = call.opened(key, &app.spec.template)?;
    let mut queries = Vec::new();
    if let Some(git) = call.opened(key, &app.spec.source.git)? {
        queries.push(Query { image: None, live: template.commit.clone(), job: SourceJob::FindCommit(git) });
    }
    if extent == Extent::All && template.program.is_composed() {
        let facts = services::facts(call, app).await;
        queries.extend(image_queries(&template, facts.into_iter().filter_map(|fact| fact.image).collect()));
    }

    let mut found = Vec::new();
    let mut outcome = Ok(());
    for Query { image, live, job } in queries {
        match find_newest(call, project, job).await {
            Ok(newest) => found.push((image, live, newest)),
            Err(problem) => outcome = outcome.and(Err(problem)),
        }
    }

    record(call, id, |source| {
        let images = template.program.images();
        source.versions.retain(|version| version.image.as_deref().is_none_or(|image| images.contains(image)));

        for (image, live, newest) in found {
            source.note_newest(image.as_deref(), &newest.id, live.as_deref());
            if let Some(git) = source.git.as_mut().filter(|git| git.host_key.is_empty()) {
                git.host_key = newest.host_key;
            }
        }
    })
    .await?;
    outcome
}

/// `running` has the references of the services' images, each with its digest. An image that the Compose file names by its digest
/// cannot change, and one that the city builds is in no registry.
fn image_queries(template: &Template, running: Vec<String>) -> Vec<Query> {
    let variable = |name: &str| template.env.get(name).cloned().unwrap_or_default();
    let mut queries = Vec::new();
    for image in template.program.images().into_iter().filter(|image| sources_of(image).is_none()) {
        let digest = running.iter().find_map(|reference| reference.strip_prefix(image)?.strip_prefix('@'));
        let Some(digest) = digest else { continue };

        let job = SourceJob::FindDigest(RegistryImage {
            image: image.into(),
            user: variable(USER_VARIABLE),
            password: variable(PASSWORD_VARIABLE),
            authority: variable(CA_VARIABLE),
        });
        queries.push(Query { image: Some(image.into()), live: Some(digest.into()), job });
    }
    queries
}
