//! Waits until a change of an application has taken effect, and says why if it has not.

use std::{collections::BTreeMap, time::Duration};

use scp_client::{
    client::Client,
    v1::{self, AppLogQuery, AppPhase, ResourceKind},
};
use scp_model::{app::PLACEMENT_MINUTES_MAX, texts as terms};
use tokio::time::{Instant, sleep};

use super::{failed_update, full_disk};
use crate::{
    Error, Exit, Host, Result,
    logs::{self, Tail},
    texts, wait,
};

type Application = v1::Resource<v1::App>;

/// Polling interval. It is short because a rollback must finish in five seconds.
const POLL: Duration = Duration::from_millis(150);
/// How long an instance may stay unplaceable. Draining instances free their capacity within this time.
const UNPLACEABLE_FOR: Duration = Duration::from_secs(10);
/// A service's failing check is named after this time. Most checks fail at first.
const CHECK_NAMED_AFTER: Duration = Duration::from_secs(15);

#[derive(PartialEq, Eq)]
enum Verdict {
    Reached,
    Waiting(String),
    Hopeless(String),
}

/// The web instances of the live release that are not being removed.
fn serving(app: &v1::App) -> impl Iterator<Item = &v1::AppInstance> {
    app.instances.iter().filter(|instance| {
        Some(instance.release) == app.release
            && instance.name.starts_with("web")
            && instance.phase != "draining"
    })
}

pub fn healthy(app: &v1::App) -> usize {
    serving(app).filter(|instance| matches!(instance.phase.as_str(), "healthy" | "degraded")).count()
}

pub fn instance(instance: &v1::AppInstance) -> String {
    let load = instance.load.as_ref().map(|load| format!(", {load} load")).unwrap_or_default();
    let message = instance.message.as_ref().map(|message| format!(": {message}")).unwrap_or_default();
    format!(
        "{} of release {} on {}: {}{load}{message}",
        instance.name, instance.release, instance.node.name, instance.phase
    )
}

/// Judges the state of a rollout. `release` is the one that the change has created.
fn judge(app: &v1::App, release: Option<u64>) -> Verdict {
    match release {
        Some(number) => judge_release(app, number),
        None => judge_instances(app),
    }
}

fn judge_instances(app: &v1::App) -> Verdict {
    if failed_update::undecided(app).is_some() {
        return Verdict::Hopeless(String::new());
    }

    let wanted = usize::from(app.wanted_instances);
    match app.phase {
        AppPhase::Stopped => Verdict::Reached,
        AppPhase::Running if serving(app).count() == wanted => Verdict::Reached,
        AppPhase::Failed => Verdict::Hopeless(app.message.clone().unwrap_or("no release works".into())),
        AppPhase::Stopping => Verdict::Waiting("stopping".into()),
        _ => Verdict::Waiting(health(app)),
    }
}

fn judge_release(app: &v1::App, number: u64) -> Verdict {
    let Some(release) = app.releases.iter().find(|release| release.number == number) else {
        return Verdict::Hopeless("later releases have replaced it".into());
    };

    match release.phase.as_str() {
        "failed" if failed_update::is_returning(app, number) => {
            Verdict::Waiting(app.message.clone().unwrap_or_else(|| texts::update_data_returns().into()))
        }
        // The release is live, but wait for its remaining instances. If no older release is serving, a
        // release goes live as soon as its first instance is healthy.
        "live" if is_completing(app) => Verdict::Waiting(health(app)),
        "live" | "retired" => Verdict::Reached,
        "failed" => Verdict::Hopeless(release.message.clone().unwrap_or_default()),
        "cancelled" => Verdict::Hopeless("a later change has cancelled it".into()),
        _ if matches!(app.phase, AppPhase::Stopped | AppPhase::Stopping) => {
            Verdict::Hopeless("the application was stopped meanwhile".into())
        }
        phase => Verdict::Waiting(match (&app.awaited_runtime, &app.awaited_backup) {
            (Some(runtime), _) => {
                format!("the city builds {runtime} from Debian's packages, which takes some minutes once")
            }
            (None, Some(database)) => texts::release_waits_for_backup(&number, database).into(),
            (None, None) => texts::release(&number, &phase).into(),
        }),
    }
}

/// Whether further instances of the live release are starting, and none has failed.
fn is_completing(app: &v1::App) -> bool {
    let is_starting = serving(app).any(|instance| instance.phase == "starting");
    is_starting && app.phase == AppPhase::Degraded && app.message.is_none()
}

fn health(app: &v1::App) -> String {
    format!("{} of {} instances are healthy", healthy(app), app.wanted_instances)
}

/// Waits for the rollout of a change. `changed` is the application as the change returned it. Returns the
/// application's final state.
pub async fn follow(changed: Application, host: &dyn Host) -> Result<Application> {
    let client = host.client().await?.clone().with_consistency(v1::Consistency::Linearizable);
    let is_stopped = matches!(changed.spec.phase, AppPhase::Stopped | AppPhase::Stopping);
    let id = changed.id.clone();
    let release = if is_stopped { None } else { changed.spec.next_release };
    let start = Instant::now();
    let mut app = changed;
    let mut progress = Progress::new(&id, release, host);
    // For a persistent application, start reading the log immediately. The job that stages the release's
    // files may already have finished, and its output would be missed.
    if release.is_some() && app.spec.persistent_share.is_some() {
        progress.read_at = Some(start);
    }

    // Why the last request got no answer, such as a city without a leader.
    let mut outage: Option<Error> = None;
    loop {
        let verdict = match &outage {
            Some(error) => Verdict::Waiting(error.what.clone()),
            None => judge(&app.spec, release),
        };
        progress.print(&app, &verdict).await;

        // Do not time out during a build, a release command or a new release's start: the city itself ends those if they hang.
        let is_preparing = |instance: &v1::AppInstance| {
            let is_new = Some(instance.release) == release && release != app.spec.release;
            ["build", "stage", "release"].contains(&instance.name.as_str())
                || (is_new && instance.phase == "starting")
        };
        let is_returning =
            app.spec.failed_update.as_ref().is_some_and(|update| update.data == v1::AppUpdateData::Returning);
        if outage.is_none()
            && (app.spec.awaited_runtime.is_some()
                || app.spec.awaited_backup.is_some()
                || is_returning
                || app.spec.instances.iter().any(is_preparing))
        {
            host.extend_wait(start.elapsed().as_secs());
        }

        match verdict {
            Verdict::Reached => {
                warn_if_degraded(&app, host);
                // The phase follows the instances, which stay healthy on a full share.
                let found = super::probe::settled_verdict(host, &client, &app).await?;
                if found.state == v1::ServiceState::Down && app.spec.phase == AppPhase::Running {
                    app.spec.phase = AppPhase::Degraded;
                    app.spec.message = Some(found.reason);
                }
                if app.spec.next_release == release {
                    app.spec.next_release = None;
                }
                return Ok(app);
            }
            Verdict::Hopeless(why) => return Err(failure(&app, release, why, &client).await),
            Verdict::Waiting(what) if start.elapsed() >= host.wait_limit() => {
                let error = wait::timeout(host, &what);
                return Err(match outage {
                    Some(outage) => Error { remedy: outage.remedy, ..error },
                    None => app
                        .spec
                        .message
                        .iter()
                        .fold(error, Error::because)
                        .remedy(format!("scpctl app show {0}; scpctl app logs {0}", app.name)),
                });
            }
            Verdict::Waiting(_) if outage.is_some() || is_returning => {}
            Verdict::Waiting(_) => progress.check_placement(&app, &client).await?,
        }

        sleep(POLL).await;
        match client.get_resource(&id, None).await.map_err(Error::from) {
            Ok(latest) => {
                app = latest;
                outage = None;
            }
            Err(error) if error.exit == Exit::Unavailable => outage = Some(error),
            Err(error) => return Err(error),
        }
    }
}

fn warn_if_degraded(app: &Application, host: &dyn Host) {
    if matches!(app.spec.phase, AppPhase::Degraded | AppPhase::Unavailable) {
        let shortage = terms::warning_text(&health(&app.spec));
        let warning = match &app.spec.message {
            Some(why) => shortage.colon(why),
            None => shortage,
        };
        let remedy = terms::see_why().colon(&format!("scpctl app explain {}", app.name));
        host.say(warning.then(&remedy).into());
    }
}

/// The line of a failure that offers `--accept`, which only a push has.
pub fn advice_to_accept() -> String {
    texts::push_again_to_accept().colon(&"--accept").into()
}

async fn failure(app: &Application, release: Option<u64>, why: String, client: &Client) -> Error {
    let name = &app.name;
    let within = failed_update::project_option(app);
    let what = release
        .map_or(format!("{name} does not run"), |release| format!("release {release} of {name} failed"));
    let kept = failed_update::undecided(&app.spec);
    let mut error = Error::failed(match app.spec.release {
        Some(live) if healthy(&app.spec) > 0 => format!("{what}; release {live} keeps serving"),
        Some(_) if kept.is_some() => what,
        Some(live) if app.spec.persistent_share.is_some() => format!("{what}; release {live} starts again"),
        _ => what,
    });
    error.why.extend(why.lines().map(str::to_owned));
    let failed = app.spec.releases.iter().find(|known| Some(known.number) == release);
    if app.spec.release.is_some() && failed.is_some_and(|failed| failed.acceptable) {
        error.why.push(advice_to_accept());
    }
    let updated = release.or(kept.map(|update| update.release));
    error.why.extend(updated.and_then(|failed| failed_update::outcome(app, failed)).map(String::from));

    if app.spec.release.is_none()
        && let Some(share) = app.spec.persistent_share.as_ref()
    {
        let delete_app = format!("scpctl app delete {name} --purge") + &within;
        let delete_share = format!("scpctl share delete {share}") + &within;
        error.why.push(format!(
            "the next push finds what this release has written. To discard those files first: \
             {delete_app} && {delete_share}"
        ));
    }

    let lines = logs::of_failure(client, &app.id, release).await;
    error.why.extend(lines.iter().map(logs::brief));

    // The state stores a build's refusal only as this text, which is frozen.
    if let Some(project) = &app.project
        && why.contains("its result cannot be stored: the project may have")
    {
        return error.remedy(format!(
            "delete old files, or ask an administrator for a larger quota. See them: scpctl project files {}",
            project.name
        ));
    }

    let log = format!("scpctl app logs {name}") + &within;
    match full_disk::remedy(&lines).or_else(|| failed_update::remedy(app, release?)) {
        Some(likely) => error.remedy(likely.then(&texts::see_whole_release_log().colon(&log))),
        None => error.remedy(texts::correct_try_again_see_log().colon(&log)),
    }
}

/// The error for a wait that ended because no node is feasible.
fn unplaceable(what: String, explanation: &v1::CopiesExplanation) -> Error {
    let mut error = Error::new(Exit::Refused, "unplaceable", what).because(&explanation.summary);
    error.why.extend(explanation.nodes.iter().filter_map(|node| {
        Some(String::from(terms::node_with_obstacle(&node.node.name, node.why.as_ref()?)))
    }));
    Error { remedy: explanation.remedy.clone(), ..error }
}

struct Progress<'a> {
    host: &'a dyn Host,
    release: Option<u64>,
    last_message: String,
    /// The last phase printed for each instance, keyed by the instance's epoch.
    phases: BTreeMap<u64, String>,
    tail: Tail<'a>,
    /// When the log was read last, while a build or release command may still add to it.
    read_at: Option<Instant>,
    /// The services whose check fails and has not been named yet, with the time and the log's line of the first failure.
    failing_checks: BTreeMap<String, (Instant, String)>,
    explained_at: Instant,
    placeable_at: Instant,
}

impl<'a> Progress<'a> {
    fn new(id: &'a str, release: Option<u64>, host: &'a dyn Host) -> Self {
        let query = AppLogQuery { lines: Some(logs::LINES_MAX), release, ..AppLogQuery::default() };
        let tail = Tail::new(v1::App::PATH, id, query);
        let started_at = Instant::now();
        let last_message = String::new();
        let phases = BTreeMap::new();
        Self {
            host,
            release,
            last_message,
            phases,
            tail,
            read_at: None,
            failing_checks: BTreeMap::new(),
            explained_at: started_at,
            placeable_at: started_at,
        }
    }

    async fn print(&mut self, app: &Application, verdict: &Verdict) {
        // Inside an operation, do not report progress. The operation's record stores a limited number of
        // messages, and the space is needed for warnings.
        if self.host.attempt().is_some() {
            let what = if let Verdict::Waiting(what) = verdict { Some(what) } else { None };
            return self.host.waiting(what.map(|what| terms::explanation(&app.name, what).into()));
        }

        let release = app.spec.releases.iter().find(|release| Some(release.number) == self.release);
        let is_preparing = release
            .is_some_and(|release| matches!(release.phase.as_str(), "building" | "preparing" | "starting"));

        if self.read_at.is_some_and(|at| at.elapsed() >= logs::POLL || *verdict == Verdict::Reached) {
            // Ignore errors in reading the log, because the rollout does not depend on it.
            let lines = self.tail.next(self.host).await.unwrap_or_default();
            let is_shown = |line: &&v1::AppLogLine| match line.source.as_str() {
                "stage" => line.text.contains("warning: "),
                "build" | "release" => true,
                _ => ["[scp] warning: GET ", "[scp] warning: the container "]
                    .iter()
                    .any(|start| line.text.starts_with(start)),
            };
            for line in lines.iter().filter(is_shown) {
                self.host.say(format!("  {}", logs::brief(line)));
            }
            self.name_failing_checks(&lines);
            self.read_at = None;
        }

        if is_preparing || release.is_some() && app.spec.persistent_share.is_some() {
            self.read_at.get_or_insert_with(Instant::now);
        }

        if let Verdict::Waiting(what) = verdict
            && *what != self.last_message
        {
            self.host.say(format!("{}: {what}", app.name));
            self.last_message.clone_from(what);
        }

        for current in app.spec.instances.iter().filter(|instance| Some(instance.release) == self.release) {
            let previous = self.phases.insert(current.epoch, current.phase.clone());
            if previous.as_ref() != Some(&current.phase) {
                self.host.say(format!("  {}", instance(current)));
            }
        }
    }

    fn name_failing_checks(&mut self, lines: &[v1::AppLogLine]) {
        let failure = format!("[scp] {}", terms::image_check_failed());
        for line in lines {
            if line.text.starts_with(&failure) {
                self.failing_checks.entry(line.source.clone()).or_insert((Instant::now(), logs::brief(line)));
            } else if line.text == "[scp] healthy" {
                self.failing_checks.remove(&line.source);
            }
        }

        let host = self.host;
        self.failing_checks.retain(|_, (since, line)| {
            if since.elapsed() < CHECK_NAMED_AFTER {
                return true;
            }
            host.say(format!("  {line}"));
            host.say(format!(
                "  {}",
                texts::release_waits_for_check().colon(&"healthcheck: {disable: true}")
            ));
            false
        });
    }

    /// Fails once no node has been able to take a missing instance for some time.
    async fn check_placement(&mut self, app: &Application, client: &Client) -> Result<()> {
        // One placed instance is enough: the release then goes live with as many instances as fit.
        if app.spec.awaited_runtime.is_some()
            || app.spec.awaited_backup.is_some()
            || app.spec.instances.iter().any(|instance| Some(instance.release) == self.release)
        {
            self.placeable_at = Instant::now();
            return Ok(());
        }

        if self.explained_at.elapsed() < UNPLACEABLE_FOR / 4 {
            return Ok(());
        }

        self.explained_at = Instant::now();
        let explanation = client.explain_copies::<v1::App>(&app.id, None).await.ok();
        let explanation = explanation.filter(|explanation| {
            explanation.remedy.is_some() && !explanation.nodes.iter().any(|node| node.feasible)
        });
        let Some(explanation) = explanation else {
            self.placeable_at = Instant::now();
            return Ok(());
        };

        if self.placeable_at.elapsed() < UNPLACEABLE_FOR {
            return Ok(());
        }

        let what = format!("no node can take an instance of {}", app.name);
        let outlook = match self.release {
            Some(number) => format!(
                "release {number} continues if a node can take it within {PLACEMENT_MINUTES_MAX} minutes, and fails otherwise"
            ),
            None => "the rollout continues in the background when one can".into(),
        };

        let mut error = unplaceable(what, &explanation).because(outlook);
        let mut obstacles = explanation.nodes.iter().filter_map(|node| node.why.as_ref());
        if obstacles.any(|why| why.contains("memory")) {
            error = error.because(format!("to request less: scpctl app scale {} --memory SIZE", app.name));
        }
        Err(error)
    }
}
