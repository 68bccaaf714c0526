//! What a stolen system disk or a replaced recovery code discloses, and what people must change afterwards.

use scp_api_core::view::node_reference;
use scp_model::{
    Kind, NodeId, ProjectId, Subject, Text,
    backup::schedule::BackupSchedule,
    database::{Database, Encryption},
    login_url::LoginUrl,
    message,
    resource::Resource,
    tenancy::City,
    treaty::Treaty,
    volume::Volume,
};
use scp_state::State;

use super::warnings::named;
use crate::{signed, texts, v1};

/// How long `status` shows a reminder after the city's CA was replaced.
const NOTED_FOR_MS: u64 = 14 * 24 * 3_600_000;

pub fn authority(state: &State) -> v1::Authority {
    let city = state.city.as_ref();
    v1::Authority {
        certificates: city.map(signed::trusted_text).unwrap_or_default(),
        replaced_at: city
            .and_then(|city| city.former_authorities.first())
            .map(|authority| authority.replaced_at.into()),
    }
}

pub(super) fn note(state: &State) -> Option<Text> {
    let at = state.city.as_ref()?.former_authorities.first()?.replaced_at;
    if state.time.since_ms(at) < NOTED_FOR_MS {
        Some(texts::city_ca_replaced_on_clients(&v1::Time(at)).colon(&"scpctl encryption exposure"))
    } else {
        None
    }
}

/// Describes what a theft has exposed. `current` are the nodes whose certificates are all from the present
/// CA.
pub(crate) fn exposure(state: &State, current: &[NodeId]) -> v1::Exposure {
    let is_replaced = state.city.as_ref().is_some_and(|city| !city.former_authorities.is_empty());
    let behind = state.nodes.keys().filter(|node| is_replaced && !current.contains(node));
    let steps = [
        trust_steps(state),
        login_steps(state),
        state.city.iter().flat_map(|city| data_steps(state, city)).collect(),
        data_with_old_keys(state),
        secrets_with_old_keys(state),
    ];

    v1::Exposure {
        servers_with_former_authority: behind.map(|node| node_reference(state, *node)).collect(),
        steps: steps.concat(),
    }
}

fn step(code: &str, what: impl Into<String>, remedy: impl Into<String>) -> v1::ExposureStep {
    v1::ExposureStep { code: code.into(), what: what.into(), remedy: remedy.into() }
}

/// Formats names as "a, b and 3 more", or returns `None` if there are none.
fn listed(names: impl Iterator<Item = String>) -> Option<String> {
    let names: Vec<String> = names.collect();
    if names.is_empty() { None } else { Some(named(&names).into()) }
}

fn qualified_name(state: &State, resource: &Resource) -> String {
    let project = resource.project.and_then(|project: ProjectId| state.name_of(Subject::Project(project)));
    project.map_or_else(|| resource.name.to_string(), |project| format!("{project}/{}", resource.name))
}

/// Returns the remediation steps for clients and partner cities that still trust the former CA.
fn trust_steps(state: &State) -> Vec<v1::ExposureStep> {
    let mut steps = vec![
        step(
            "clients",
            "scpctl, OpenStack clients and database clients trust the CA that they were given",
            "On a server: scpctl context show --ca > city.pem; on each client: scpctl login --ca city.pem; also: scpctl openstack config, scpctl db ca NAME",
        ),
        step(
            "browsers",
            "browsers trust the CA that was imported; Firefox and Go programs refuse the city until they have the new one",
            "Remove the old CA from every browser, and import: scpctl app ca --browsers",
        ),
    ];

    if state.apps().next().is_some() {
        steps.push(step(
            "instances",
            "running applications trust the CA that they started with",
            "scpctl app restart NAME",
        ));
    }

    let partners = listed(state.each::<Treaty>().map(|(resource, _)| resource.name.to_string()));
    if let Some(partners) = partners {
        steps.push(step(
            "partners",
            format!("partner cities trust the CA in their treaty: {partners}"),
            "Telephone them, and sign a new treaty, which replaces the old one: scpctl federate invite CITY --controller TEXT --until DAY",
        ));
    }
    steps
}

/// Returns the remediation steps for the secrets that the state stores unencrypted.
fn login_steps(state: &State) -> Vec<v1::ExposureStep> {
    let mut steps = vec![step(
        "password_hashes",
        "the hashes of the passwords of users, database users and guests; weak passwords can be guessed",
        "scpctl user password NAME; scpctl db user --help",
    )];

    let settings = state.app_settings();
    let mirrors = [&settings.registries.pypi, &settings.registries.npm, &settings.registries.composer];
    let urls = settings.mail.iter().map(|relay| &relay.url).chain(mirrors.into_iter().flatten());
    let urls = urls.map(|url| LoginUrl::read(url));
    let with_login = listed(urls.filter(|url| url.user().is_some()).map(|url| url.without_secrets()));
    if let Some(urls) = with_login {
        steps.push(step(
            "relay_and_mirrors",
            format!("the logins of {urls}"),
            "Change them there, then: scpctl app settings set --help",
        ));
    }

    let alerts = listed(state.resources_of(Kind::Alert).map(|resource| qualified_name(state, resource)));
    if let Some(alerts) = alerts {
        steps.push(step(
            "alerts",
            format!("the addresses and relays of the alerts {alerts}"),
            "Replace webhooks and passwords: scpctl alert --help",
        ));
    }
    steps
}

/// Returns the remediation steps for secrets and data that the disk itself discloses.
fn data_steps(state: &State, city: &City) -> Vec<v1::ExposureStep> {
    let mut steps = Vec::new();
    let secrets =
        "variables and database passwords of applications, user data, TOTP secrets and keys of certificates";
    let change = "Tell the projects to change them, and users to run: scpctl user totp enable";
    if !state.seals_secrets() || state.holders_of_clear_secrets().next().is_some() {
        steps.push(step("secrets", format!("all {secrets}, because they are not encrypted"), change));
    } else if let Some(until) = city.had_clear_secrets_until {
        let what = format!("{secrets} from before {}, in old log entries and backups", v1::Time(until));
        steps.push(step("secrets", what, change));
    }

    let volumes =
        state.each::<Volume>().filter(|(_, volume)| !volume.is_encrypted).map(|(resource, _)| resource);
    let databases = state
        .each::<Database>()
        .filter(|(_, database)| !database.encryption.is_on())
        .map(|(resource, _)| resource);
    let schedules = state
        .each::<BackupSchedule>()
        .filter(|(_, schedule)| schedule.wrapped_key.is_none())
        .map(|(resource, _)| resource);
    let plain =
        listed(volumes.chain(databases).chain(schedules).map(|resource| qualified_name(state, resource)));

    let report = "Assess what the server held, and whether to report a breach: scpctl where";
    if let Some(names) = plain {
        steps.push(step("unencrypted", format!("unencrypted data and backups: {names}"), report));
    }
    steps.push(step(
        "files",
        match state.level >= scp_model::Level::FIFTH && state.keys.is_enabled() {
            true => "public images, ephemeral disks, commands, logs of applications and consoles, and the audit log",
            false => "images, copied snapshots, ephemeral disks, packages, commands, logs of applications and consoles, and the audit log",
        },
        report,
    ));

    if state.keys.dealing.as_ref().is_some_and(|dealing| dealing.threshold == 1) {
        steps.push(step(
            "too_few_servers",
            "while the city has fewer than three servers, each system disk opens all encrypted data and secrets",
            "Add a server: scpctl token create",
        ));
    }

    steps
}

pub(super) fn old_keys_note(state: &State) -> Option<Text> {
    if state.keys.rotation() > 0 && !data_with_old_keys(state).is_empty() {
        Some(message::old_keys_remain().text())
    } else {
        None
    }
}

/// Builds a remediation step that lists all affected objects in `names`; `None` if there are none.
fn old_key_step(code: &str, what: &str, names: &[String], remedy: &str) -> Option<v1::ExposureStep> {
    let what = format!("{what} with an old key: {}", names.join(", "));
    if names.is_empty() { None } else { Some(step(&format!("old_key_{code}"), what, remedy)) }
}

fn names_with_pinned_key(state: &State, kind: Kind) -> Vec<String> {
    let all = state.resources_and_trash_of(kind);
    all.filter(|resource| state.keys.pinned.contains_key(&resource.id))
        .map(|resource| qualified_name(state, resource))
        .collect()
}

/// Returns the remediation steps for data that can still be read with a replaced recovery code, or with a
/// copy of the state from before encryption was enabled.
fn data_with_old_keys(state: &State) -> Vec<v1::ExposureStep> {
    let keys = &state.keys;
    let targets = state.backups.targets.keys().filter(|target| state.has_backups_with_old_key(target));
    let targets: Vec<String> = targets.map(ToString::to_string).collect();
    let schedules =
        state.each::<BackupSchedule>().filter(|(_, schedule)| keys.is_old_folder(schedule.repository));
    let schedules: Vec<String> = schedules.map(|(resource, _)| qualified_name(state, resource)).collect();

    let converted = state.each::<Database>().filter(|(resource, database)| {
        matches!(database.encryption, Encryption::Converted | Encryption::Wrapped(_))
            && !keys.pinned.contains_key(&resource.id)
    });

    let mut databases = names_with_pinned_key(state, Kind::Database);
    databases.extend(converted.map(|(resource, _)| qualified_name(state, resource)));

    let steps = [
        old_key_step(
            "targets",
            "earlier backups in targets",
            &targets,
            "They expire as new backups replace them. To shorten that: scpctl backup target set NAME --keep 7d",
        ),
        old_key_step(
            "schedules",
            "backup schedules",
            &schedules,
            "Replace them, with a new folder and passphrase: scpctl backup schedule --help",
        ),
        old_key_step(
            "volumes",
            "volumes and shares",
            &names_with_pinned_key(state, Kind::Volume),
            "Stop their users, back them up, and restore them under new names: scpctl restore --help",
        ),
        old_key_step(
            "databases",
            "databases",
            &databases,
            "Stop their clients, and replace each with a copy: scpctl db restore NAME --as NEW --wait",
        ),
    ];

    steps.into_iter().flatten().collect()
}

/// Returns the remediation steps for secrets that can still be decrypted with a replaced recovery code.
fn secrets_with_old_keys(state: &State) -> Vec<v1::ExposureStep> {
    let Some(at) = state.keys.rotations.values().next_back() else { return Vec::new() };

    // Always include restored TPMs: they keep the original's passphrase, which may predate the key rotation.
    let tpms = state.compute.vms.values().filter(|vm| {
        let tpm = &vm.control.stores.tpm;
        tpm.passphrase.is_some()
            || (tpm.is_encrypted && state.keys.pinned.contains_key(&vm.key_name().resource))
    });

    let tpms: Vec<String> = tpms.map(|vm| vm.spec.name.to_string()).collect();
    let secrets = "variables, passwords, logins of targets, user data, TOTP secrets and keys of certificates";
    let steps = [
        old_key_step(
            "tpms",
            "TPMs",
            &tpms,
            "Restore each VM under a new name, suspend BitLocker, and replace its TPM",
        ),
        old_key_step(
            "exports",
            "iSCSI exports",
            &names_with_pinned_key(state, Kind::IscsiExport),
            "Export the volumes' copies instead",
        ),
        old_key_step(
            "mail",
            "mail queues",
            &names_with_pinned_key(state, Kind::App),
            "Push each application under a new name",
        ),
        Some(step(
            "old_key_secrets",
            format!("{secrets} from before {}", v1::Time(*at)),
            "If somebody else has the replaced recovery code, change them",
        )),
    ];

    steps.into_iter().flatten().collect()
}
