//! Adds or changes a target: validation, approval, the test of its location, and then the commit.

use std::{mem::discriminant, time::Duration};

use axum::http::StatusCode;
use futures::future::join_all;
use scp_api_core::{
    call::{Answer, Call},
    view::node_reference,
};
use scp_backend::{
    backup_targets::{TargetFindings, TargetTest, TargetTestStep},
    requests::TestBackupTarget,
};
use scp_model::{
    Country, Level, Name, NodeId, RequestId, Subject, Text,
    backup::target::{
        BackupRetention, BackupTarget, TargetAccess, TargetChange, TargetLocation, TargetProtection,
        TargetSettings, TargetSetup,
    },
    compliance::residency::DataClass,
    encryption::secret,
    message,
};

use super::{command, password, shown};
use crate::{
    Code, texts,
    v1::{self, Problem},
};

const POLL_WITHIN: Duration = Duration::from_secs(6);
/// Maximum number of login attempts, because a NAS may lock an account after a few failed ones.
const LOGINS_MAX: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Intent {
    Add,
    Change,
}

impl Intent {
    fn change(self, setup: TargetSetup) -> TargetChange {
        match self {
            Self::Add => TargetChange::Add(setup),
            Self::Change => TargetChange::Change(setup),
        }
    }
}

fn invalid(field: &str, error: impl std::fmt::Display) -> Problem {
    Problem::invalid_field(field, Text::of(&error))
}

pub(super) async fn set_up(mut call: Call, name: Name, body: v1::BackupTargetSet, intent: Intent) -> Answer {
    if !call.state.keys.is_enabled() {
        return Err(Problem::new(Code::WrongState, message::target_needs_recovery_code())
            .remedy(texts::create_one().colon(&"scpctl encryption enable")));
    }

    let id = match body.test_id.as_deref() {
        Some(text) => text.parse::<RequestId>().map_err(|error| invalid("test_id", error))?,
        None => RequestId(call.made_id()),
    };

    let before = call.state.backups.targets.get(&name).cloned();
    let mut setup = draft(&call, &body, before.as_ref()).await?;
    let known_url = before.as_ref().map(|target| target.access.location.url());
    if intent == Intent::Add
        && let Some(url) = known_url
        && url != setup.access.location.url()
    {
        return Err(Problem::new(Code::NameTaken, texts::backup_target_exists_at(&name, &url)).remedy(
            texts::choose_another_name_if_has().colon(&format!("scpctl backup target set {name} --url URL")),
        ));
    }

    call.state.accepts_target(&name, &setup)?;
    let planned = command(&name, intent.change(setup.clone()));
    if let Err(need) = call.state.approvals_of(call.actor(), &planned, call.cluster().now()) {
        return Err(call.unapproved(*need).await);
    }

    let mut result = v1::BackupTargetResult { test_id: id.to_string(), target: None, password: None };

    // Test an object-locked target again if its retention changes, because the S3 lock period depends on the retention.
    let changes_lock = before.as_ref().is_some_and(|target| {
        matches!(target.access.protection, TargetProtection::Locked { .. })
            && target.settings.retention != setup.settings.retention
    });

    let needs_test = changes_lock || body.address != v1::BackupTargetAddress::default();
    if needs_test && call.is_dry_run() {
        // The test logs in to the location and writes to it, so a dry run assumes that it passes.
        setup.tested_by = Some(call.cluster().node());
    } else if needs_test {
        let Some((node, found)) = test(&call, id, &setup).await? else {
            return call.answer(StatusCode::ACCEPTED, &result);
        };

        let identity = found.identity.ok_or_else(|| invalid("url", texts::has_no_backups_paused_target()))?;
        let location = found.location;
        let protection = found.protection;
        let rotation = found.rotation;
        setup.access = TargetAccess { location, identity, protection, rotation, ..setup.access };
        setup.tested_by = Some(node);
    }

    if before.is_some() {
        call.expect_unchanged(Subject::City);
    }
    let is_new = before.is_none() && call.repeated().is_none();
    call.commit(command(&name, intent.change(setup))).await?;
    result.target = Some(shown(&call, &name)?);

    if is_new {
        // Ignore a failure: the target exists now, and its password can be fetched by a separate route.
        result.password = password(&call, &name).await.ok();
    }

    call.settings_of(Subject::City, &result)
}

/// Builds a backup target's setup from a request. A new target's `identity` stays empty until its location has been tested.
async fn draft(
    call: &Call,
    body: &v1::BackupTargetSet,
    before: Option<&BackupTarget>,
) -> Result<TargetSetup, Problem> {
    let known = before.map(|target| &target.access);
    let location = body.address.location(known.map(|access| &access.location))?;
    let settings = settings(call, body, &location, before)?;

    let stored = known.filter(|access| {
        discriminant(&access.location) == discriminant(&location) && !body.address.has_credentials()
    });
    let credentials = match stored {
        Some(stored) => stored.credentials.clone(),
        None => {
            let json =
                serde_json::to_string(&body.address.credentials(&location)?).expect("credentials are texts");
            call.cluster().seal_secret(secret::key_of(None), json).await?
        }
    };

    let identity = known.map(|access| access.identity.clone()).unwrap_or_default();
    let protection = known.map_or(TargetProtection::Deletable, |access| access.protection.clone());
    let rotation = known.map_or(0, |access| access.rotation);
    Ok(TargetSetup {
        access: TargetAccess { location, credentials, identity, protection, rotation },
        settings,
        tested_by: None,
    })
}

fn settings(
    call: &Call,
    body: &v1::BackupTargetSet,
    location: &TargetLocation,
    before: Option<&BackupTarget>,
) -> Result<TargetSettings, Problem> {
    let base = before.map(|target| target.settings.clone()).unwrap_or_default();
    let retention = body.keep.as_deref().map_or(Ok(base.retention), str::parse::<BackupRetention>);
    let classes = match &body.classes {
        Some(texts) => texts.iter().map(|text| text.parse::<DataClass>()).collect(),
        None => Ok(base.classes),
    };
    let is_unmoved = before.is_some_and(|target| target.access.location.url() == location.url());

    Ok(TargetSettings {
        country: match body.country.as_deref() {
            None if is_unmoved => base.country,
            text => country(call, text, location)?,
        },
        classes: classes.map_err(|error| invalid("classes", error))?,
        every_s: body.every_s.unwrap_or(base.every_s),
        at_minute: body.at_minute.unwrap_or(base.at_minute),
        retention: retention.map_err(|error| invalid("keep", error))?,
        is_paused: body.paused.unwrap_or(base.is_paused),
        accepts_old_key: base.accepts_old_key && call.state.level < Level::FIFTH,
        read_percent: body.read_percent.or(base.read_percent).filter(|percent| *percent != 100),
    })
}

fn country(call: &Call, text: Option<&str>, location: &TargetLocation) -> Result<Option<Country>, Problem> {
    let state = &call.state;
    let given = text.map(str::parse::<Country>).transpose().map_err(|error| invalid("country", error))?;
    if let Some(meant) = given.and_then(|country| state.misnomer(country)) {
        return Err(invalid("country", meant));
    }

    if let TargetLocation::Partner { city } = location {
        let (city, _) = crate::routes::vault::partner(call, city.as_str())?;
        let agreed = state.treaty_with(&city).map(|(_, treaty)| treaty.country);
        return if given.is_none() || given == agreed {
            Ok(agreed)
        } else {
            Err(invalid("country", texts::set_by_treaty()))
        };
    }

    let own_country = state.city.as_ref().map(|city| city.country);
    let country = if location.is_on_site() { given.or(own_country) } else { given };
    if country.is_none() && state.residency.projects.keys().any(|project| state.has_policy(*project)) {
        return Err(invalid("country", texts::needed_because_project_policy_restricts()));
    }
    Ok(country)
}

/// Tests the target's location. Returns a node that can use it, with the test's results, or `None` while the
/// test is still running.
async fn test(
    call: &Call,
    id: RequestId,
    setup: &TargetSetup,
) -> Result<Option<(NodeId, TargetFindings)>, Problem> {
    let TargetAccess { location, credentials, identity, .. } = setup.access.clone();
    let is_folder = matches!(location, TargetLocation::Folder { .. });
    let mut test = TargetTest {
        id,
        step: TargetTestStep::Inspect,
        location,
        credentials,
        retention: setup.settings.retention,
    };

    // Try the nodes in a fixed order, so that concurrent requests choose the same node and two servers do not
    // initialize the same location.
    let nodes: Vec<NodeId> = call.state.nodes_up().map(|node| node.id).collect();
    // Test a folder on all servers together, because the same path can be a different folder on each.
    let rounds: Vec<&[NodeId]> =
        if is_folder { vec![&nodes[..]] } else { nodes.chunks(1).take(LOGINS_MAX).collect() };

    let mut usable = Vec::<(NodeId, TargetFindings)>::new();
    let mut failures = Vec::new();
    for round in rounds {
        let polls: Vec<_> = round.iter().map(|node| poll(call, *node, test.clone())).collect();
        let outcomes = join_all(polls).await;
        for (node, outcome) in round.iter().copied().zip(outcomes) {
            match outcome {
                None => return Ok(None),
                Some(Ok(tested)) if identity.is_empty() || tested.identity.as_ref() == Some(&identity) => {
                    usable.push((node, tested))
                }
                Some(Ok(_)) => failures.push((node, texts::location_does_not_hold_target())),
                Some(Err(why)) => failures.push((node, why)),
            }
        }

        if !usable.is_empty() {
            break;
        }
    }

    usable.sort_by_key(|(node, tested)| {
        let is_local = matches!(tested.protection, TargetProtection::OwnDisk { .. });
        (tested.identity.is_none(), is_local, is_local && *node != call.cluster().node())
    });

    let (node, found) = usable.into_iter().next().ok_or_else(|| unusable(call, &test.location, failures))?;
    let borrowed = &call.state.backups.lineage.borrowed_targets;
    if setup.settings.is_paused || found.identity.as_ref().is_some_and(|identity| borrowed.contains(identity))
    {
        return Ok(Some((node, found)));
    }

    test.step = TargetTestStep::Prepare;
    test.location = found.location;
    match poll(call, node, test.clone()).await {
        None => Ok(None),
        Some(Ok(prepared)) => Ok(Some((node, prepared))),
        Some(Err(why)) => Err(unusable(call, &test.location, vec![(node, why)])),
    }
}

async fn poll(call: &Call, node: NodeId, test: TargetTest) -> Option<Result<TargetFindings, Text>> {
    let reply = call.cluster().call(node, TestBackupTarget { test }, POLL_WITHIN).await;
    match reply {
        Ok(outcome) => outcome,
        Err(error) => Some(Err(Text::of(&error))),
    }
}

fn unusable(call: &Call, location: &TargetLocation, mut failures: Vec<(NodeId, Text)>) -> Problem {
    failures.dedup_by(|(_, why), (_, earlier)| why == earlier);
    let reasons = failures
        .iter()
        .map(|(node, why)| scp_model::texts::on_value(&node_reference(&call.state, *node).name).colon(&why));
    Problem::new(Code::WrongState, texts::cannot_be_used_as_backup(&location.url()))
        .reason(Text::clauses(&reasons.collect::<Vec<_>>()))
        .remedy(texts::fix_try_again_city_settings().period())
}
