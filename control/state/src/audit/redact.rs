//! Removes secrets and user data from a command before it becomes a link of the audit chain.
//!
//! | from level | what | becomes |
//! |---|---|---|
//! | any | TOTP secrets, wrapped keys, a directory entry's blob, an identity provider's secret, the hash of a guest's password, UEFI and TPM state, an operation's parameters and texts, a backup target's credentials and errors, the database logins that a node has seen | empty |
//! | 3 | user data, annotations, variables, shell commands, passwords and their hashes, keys, URLs with logins | a digest |
//! | 4 | the URLs of the mail relay and of mirrors | the URL without its login, and a digest |
//! | 5 | the same URLs, and an alert's relay | the same, with the option `tls` |
//! | 5 | an alert's address | a mail address as it is; a webhook's host, and a digest |
//!
//! The first row occurs only in commands of level 3 and above. The chain hashes the result, so these rules are a stored format: once a level
//! is released, a new rule for its commands needs the next level.

use std::collections::BTreeMap;

use scp_model::{
    Command, Digest, Level, Name, Report, RequestId,
    app::{App, CronJob, Program, settings::AppSettings},
    backup::target::{ChangeTarget, ReportTarget, RepositoryReport, TargetChange, TargetReport},
    command::{Amend, ChangeDirectory, ChangeLogins, ChangeOperation, NoteLogins, SealSecrets, SetTotp},
    encryption::keys::Wrapped,
    operation::{OperationChange, OperationError, OperationUpdate, Work, Workflow},
    released::url::without_login,
    resource::{Spec, annotation::AnnotationChange},
    tenancy::TotpSecret,
    vm::control::VmAction,
};
use sha2::{Digest as _, Sha256};

/// Prefix of the digest that replaces a secret.
pub const DIGEST_PREFIX: &str = "digest:";
/// Digest length, 128 bits: a request with very many short values must still fit an audit file's frame.
const DIGEST_DIGITS: usize = 32;

/// Returns the command with its secret emptied; `None` if it has no secret.
pub(super) fn emptied(command: &Command) -> Option<Command> {
    match command {
        Command::SetTotp(set @ SetTotp { secret: Some(_), .. }) => {
            let secret = Some(TotpSecret(Vec::new()));
            let recovery_codes = Default::default();
            Some(Command::SetTotp(SetTotp { secret, recovery_codes, ..*set }))
        }
        Command::SealSecrets(seal) => Some(Command::SealSecrets(Box::new(SealSecrets {
            sealed: Vec::new(),
            ..SealSecrets::clone(seal)
        }))),
        Command::ReplaceAuthority(replace) => {
            let mut replace = replace.clone();
            replace.key_sealed.clear();
            Some(Command::ReplaceAuthority(replace))
        }
        Command::ChangeDirectory(change) => {
            let entry = Some(change.entry.as_ref().filter(|entry| entry.blob().is_some())?.redacted());
            let key = change.key.clone();
            let version = change.version;
            Some(Command::ChangeDirectory(Box::new(ChangeDirectory { key, version, entry })))
        }
        Command::CreateVm(create) if create.spec.setup.root_password_hash.is_some() => {
            let mut create = create.clone();
            create.spec.setup.root_password_hash = Some(String::new());
            Some(Command::CreateVm(create))
        }
        Command::HandOverApp(hand_over) if !hand_over.certificates.is_empty() => {
            let mut hand_over = hand_over.clone();
            for issued in hand_over.certificates.values_mut().flat_map(|certificate| &mut certificate.issued)
            {
                issued.key.clear();
            }
            Some(Command::HandOverApp(hand_over))
        }
        Command::SwitchData(switch) if switch.firmware.is_some() => {
            let mut switch = switch.clone();
            switch.firmware = Some(Box::default());
            Some(Command::SwitchData(switch))
        }
        Command::ControlVm(control) => {
            let mut control = control.clone();
            match &mut control.action {
                VmAction::Rebuild(_, setup) | VmAction::SetUp(setup) => {
                    setup.root_password_hash.as_mut()?.clear()
                }
                VmAction::RestoreFirmware(stores) => **stores = Default::default(),
                _ => return None,
            }
            Some(Command::ControlVm(control))
        }
        Command::Report(batch)
            if batch.reports.iter().any(|report| matches!(report, Report::Firmware { .. })) =>
        {
            let mut batch = batch.clone();
            for report in &mut batch.reports {
                if let Report::Firmware { store, .. } = report {
                    store.contents = Default::default();
                }
            }
            Some(Command::Report(batch))
        }
        Command::DealSecret(deal) => {
            let mut deal = deal.clone();
            deal.dealing.sealed = Wrapped::default();
            deal.dealing.former.clear();
            Some(Command::DealSecret(deal))
        }
        Command::AddProjectKey(add) => {
            let mut add = add.clone();
            add.key.wrapped = Wrapped::default();
            Some(Command::AddProjectKey(add))
        }
        Command::NoteLogins(note) => {
            let scans = Default::default();
            let seen = Default::default();
            Some(Command::NoteLogins(Box::new(NoteLogins { scans, seen, ..**note })))
        }
        Command::ChangeTarget(change) => emptied_target(change.clone()).map(Command::ChangeTarget),
        Command::ReportTarget(report) => emptied_backup_report(report.clone()).map(Command::ReportTarget),
        Command::ChangeLogins(change) => emptied_logins(change.clone()).map(Command::ChangeLogins),
        Command::ChangeOperation(change) => emptied_operation(change.clone()).map(Command::ChangeOperation),
        Command::Amend(amend) => {
            let command = Some(emptied(amend.command.as_ref()?)?);
            Some(Command::Amend(Box::new(Amend { command, ..Amend::clone(amend) })))
        }
        _ => None,
    }
}

/// Empties an operation's error, because an engine's error can quote a row.
fn emptied_operation(mut command: Box<ChangeOperation>) -> Option<Box<ChangeOperation>> {
    match &mut command.change {
        OperationChange::Start { work: Work::Workflow(Workflow { parameters: text, .. }), .. }
        | OperationChange::Update {
            update: OperationUpdate::Report(text) | OperationUpdate::Succeed(text),
            ..
        }
        | OperationChange::Fail { error: OperationError::Step(text), .. } => text.clear(),
        _ => return None,
    }
    Some(command)
}

fn emptied_logins(mut command: Box<ChangeLogins>) -> Option<Box<ChangeLogins>> {
    let ChangeLogins::SetProvider { provider, .. } = &mut *command else { return None };
    provider.secret.0.clear();
    Some(command)
}

fn emptied_target(mut command: Box<ChangeTarget>) -> Option<Box<ChangeTarget>> {
    let (TargetChange::Add(setup) | TargetChange::Change(setup)) = &mut command.change else { return None };
    setup.access.credentials.clear();
    Some(command)
}

fn emptied_backup_report(mut command: Box<ReportTarget>) -> Option<Box<ReportTarget>> {
    let TargetReport::Repository(_, report) = &mut command.report else { return None };
    match report {
        RepositoryReport::Failed { why, .. } | RepositoryReport::Proved { failure: Some(why), .. } => {
            why.clear()
        }
        RepositoryReport::Discovered { sealed_password, .. } => sealed_password.clear(),
        _ => return None,
    }

    Some(command)
}

/// Replaces secret values with digests. The digests are salted with the request's id, so equal values look
/// equal only within one audit entry.
#[derive(Clone, Copy)]
pub(super) struct Digester {
    pub(super) salt: RequestId,
    pub(super) level: Level,
}

impl Digester {
    /// Returns the command with digests in place of its secrets; `None` if its kind has no secrets.
    pub(super) fn command(self, command: &Command) -> Option<Command> {
        fn changed<T: Clone>(value: &T, change: impl FnOnce(&mut T)) -> T {
            let mut value = value.clone();
            change(&mut value);
            value
        }

        Some(match command {
            Command::CreateUser(create) => {
                Command::CreateUser(changed(create, |create| self.text(&mut create.password_hash)))
            }
            Command::UpdateUser(update) => {
                Command::UpdateUser(changed(update, |update| self.optional(&mut update.password_hash)))
            }
            Command::CreateVm(create) if !create.spec.user_data.is_empty() => {
                Command::CreateVm(changed(create, |create| {
                    create.spec.user_data = self.short(&create.spec.user_data).into()
                }))
            }
            Command::CreateResource(create) => {
                Command::CreateResource(changed(create, |create| self.spec(&mut create.spec)))
            }
            Command::ChangeResource(change) => {
                Command::ChangeResource(changed(change, |change| self.spec(&mut change.spec)))
            }
            Command::RunTask(task) => Command::RunTask(changed(task, |task| self.text(&mut task.command))),
            Command::Amend(amend) => Command::Amend(changed(amend, |amend| {
                if let Some(command) = amend.command.as_ref().and_then(|command| self.command(command)) {
                    amend.command = Some(command);
                }
                amend.annotations.iter_mut().for_each(|change| self.annotations(change));
            })),
            _ => return None,
        })
    }

    pub(super) fn spec(self, spec: &mut Spec) {
        match spec {
            Spec::App(app) => self.app(app),
            Spec::AppSettings(settings) => self.settings(settings),
            Spec::Database(database) => {
                database.users.values_mut().for_each(|verifier| self.text(verifier));
                database.secret = self.digest(&database.secret.0);
                database.from.iter_mut().for_each(|from| from.secret = self.digest(&from.secret.0));
            }
            Spec::BackupSchedule(schedule) => self.text(&mut schedule.key),
            Spec::Certificate(certificate) => {
                certificate.issued.iter_mut().for_each(|issued| self.text(&mut issued.key))
            }
            Spec::Alert(alert) if self.level >= Level::FIFTH => {
                if !alert.address.starts_with("mailto:") {
                    // A webhook's path is often its password.
                    let url = without_login(&alert.address);
                    let origin: Vec<&str> = url.split('/').take(3).collect();
                    self.labelled(&origin.join("/"), &mut alert.address);
                }
                alert.relay.iter_mut().for_each(|url| self.url(url));
            }
            Spec::Alert(alert) => {
                // A webhook's URL is often its password.
                self.text(&mut alert.address);
                self.optional(&mut alert.relay);
            }
            Spec::ExternalNetwork(_)
            | Spec::Network(_)
            | Spec::Subnet(_)
            | Spec::Router(_)
            | Spec::SecurityGroup(_)
            | Spec::Port(_)
            | Spec::FloatingIp(_)
            | Spec::Volume(_)
            | Spec::Treaty(_)
            | Spec::LoadBalancer(_)
            | Spec::ServerGroup(_)
            | Spec::IscsiExport(_) => {}
        }
    }

    fn app(self, app: &mut App) {
        app.template.env.values_mut().for_each(|value| self.text(value));
        app.template.databases.values_mut().for_each(|binding| self.text(&mut binding.password));
        if let Some(git) = &mut app.source.git {
            for secret in [&mut git.token, &mut git.deploy_key, &mut git.compose_options] {
                self.text(secret);
            }
        }

        let stated = app.template.databases.values_mut().filter_map(|binding| binding.logins.as_mut());
        for all in stated.chain([&mut app.logins]) {
            let redacted = std::mem::take(&mut all.logins).into_iter().map(|mut login| {
                self.text(&mut login.fingerprint);
                login
            });
            all.logins = redacted.collect();
        }

        self.commands(&mut app.template.program, &mut app.cron);
        if let Some(publication) = &mut app.publication {
            self.commands(&mut publication.program, &mut publication.cron);
        }
    }

    fn commands(self, program: &mut Program, cron: &mut BTreeMap<Name, CronJob>) {
        for command in [&mut program.build_command, &mut program.release_command, &mut program.command] {
            self.optional(command);
        }

        for service in program.services.values_mut() {
            let commands = service.entrypoint.iter_mut().chain(&mut service.command).flatten();
            commands.chain(&mut service.check.test).for_each(|argument| self.text(argument));
        }
        program.php_settings.values_mut().for_each(|value| self.text(value));

        let directories = program.serving.iter_mut().flat_map(|serving| serving.php_directories.values_mut());
        directories.flat_map(BTreeMap::values_mut).for_each(|value| self.text(value));
        cron.values_mut().for_each(|job| self.text(&mut job.command));
    }

    fn settings(self, settings: &mut AppSettings) {
        settings.outbound_secrets_mut().for_each(|secret| self.text(secret));
        settings.wildcards_mut().for_each(|issued| self.text(&mut issued.key));
        if let Some(relay) = &mut settings.mail {
            self.url(&mut relay.url);
        }
        settings.acme.iter_mut().flat_map(|acme| acme.keys_mut()).for_each(|key| self.text(key));

        let registries = &mut settings.registries;
        for url in [&mut registries.pypi, &mut registries.npm, &mut registries.composer] {
            url.iter_mut().for_each(|url| self.url(url));
        }
    }

    /// Redacts a URL. From level 4 on, its destination stays readable, and from level 5 on its choice of TLS.
    fn url(self, url: &mut String) {
        if self.level < Level::FOURTH {
            return self.text(url);
        }

        let mut readable = without_login(url);
        if self.level >= Level::FIFTH {
            let place = url.rsplit('@').next().unwrap_or_default();
            if let Some(option) = place.split(['?', '&']).skip(1).find(|option| option.starts_with("tls=")) {
                readable = format!("{readable}?{option}");
            }
        }
        self.labelled(&readable, url);
    }

    /// Replaces a secret with its readable part and its digest.
    fn labelled(self, readable: &str, secret: &mut String) {
        *secret = format!("{} {}", readable, self.short(secret.as_bytes()));
    }

    fn annotations(self, change: &mut AnnotationChange) {
        self.optional(&mut change.description);
        change
            .metadata
            .values_mut()
            .chain(change.attributes.values_mut())
            .for_each(|value| self.optional(value));
    }

    fn optional(self, text: &mut Option<String>) {
        text.iter_mut().for_each(|text| self.text(text));
    }

    fn text(self, text: &mut String) {
        if !text.is_empty() {
            *text = self.short(text.as_bytes());
        }
    }

    fn short(self, content: &[u8]) -> String {
        format!("{DIGEST_PREFIX}{}", &self.digest(content).to_string()[..DIGEST_DIGITS])
    }

    fn digest(self, content: &[u8]) -> Digest {
        Digest(Sha256::new().chain_update(self.salt.0.as_bytes()).chain_update(content).finalize().into())
    }
}
