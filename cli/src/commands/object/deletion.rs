//! Deletion and protection of VMs, volumes and databases. Messages promise the trash only if the
//! city has reported that it has one.

use scp_client::{
    client::{self, Client},
    v1,
};

use crate::{
    app::App,
    error::{CliError, Exit, Result},
    terminal,
};

#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Options {
    /// Do not ask; a terminal is asked about applications, VMs, volumes and databases
    #[arg(long, short)]
    pub yes: bool,
    /// Delete an application, VM, volume or database for good, without the trash
    #[arg(long)]
    pub purge: bool,
}

/// The object to delete.
pub struct Target<'a> {
    pub id: &'a str,
    pub name: &'a str,
    pub project: &'a v1::Reference,
    /// Whether the object has data that the trash can retain. False for a VM whose disk is not a volume.
    pub has_lasting_data: bool,
    pub is_protected: bool,
}

/// Describes a kind of object that holds data, such as a VM, volume or database, for the deletion commands.
pub struct Noun {
    /// The collection's path in the API.
    pub collection: &'static str,
    /// Whether a final deletion needs `--yes` or `--purge` when there is no terminal to prompt at.
    pub needs_yes: bool,
}

/// A deletion that was confirmed.
pub struct Deletion {
    /// How long the object stays in the trash; `None` if the deletion is final.
    pub retention_s: Option<u64>,
}

impl Deletion {
    /// The end of the message that reports the deletion.
    pub fn remark(&self, id: &str) -> String {
        let remark = |seconds| format!(" Undo it within {}: scpctl trash restore {id}", period(seconds));
        self.retention_s.map(remark).unwrap_or_default()
    }
}

/// Formats a period, such as `7 days` or `36 hours`.
pub fn period(seconds: u64) -> String {
    let units = [(86_400, "day"), (3600, "hour"), (60, "minute")];
    let (size, unit) =
        units.into_iter().find(|(size, _)| seconds.is_multiple_of(*size)).unwrap_or((1, "second"));
    crate::output::count(usize::try_from(seconds / size).unwrap_or(usize::MAX), unit)
}

/// Determines which targets go to the trash, and asks for confirmation at a terminal. `delete` takes a target's id.
pub async fn confirm(
    app: &App,
    noun: &Noun,
    targets: &[Target<'_>],
    options: Options,
    delete: impl AsyncFn(&Client, &str) -> client::Result<()>,
) -> Result<Vec<Deletion>> {
    let mut deletions = Vec::new();
    for target in targets {
        if target.is_protected {
            // Fail early. The server would refuse this object too, but only after the user has confirmed and
            // the preceding objects are deleted.
            return Err(refusal(noun, target));
        }
        let settings = app.client().await?.get_trash_settings(&target.project.id).await?;
        let is_kept = target.has_lasting_data && !options.purge && settings.retention_s > 0;
        let retention_s = is_kept.then_some(settings.retention_s);
        deletions.push(Deletion { retention_s });
    }

    let is_final = deletions.iter().any(|deletion| deletion.retention_s.is_none());
    if terminal::is_there() || noun.needs_yes && is_final && !options.purge {
        let names: Vec<&str> = targets.iter().map(|target| target.name).collect();
        app.confirm(&format!("Delete {}?", names.join(", ")), options.yes, async |client| {
            for target in targets {
                delete(client, target.id).await?;
            }
            Ok(())
        })
        .await?;
    }

    Ok(deletions)
}

fn refusal(noun: &Noun, target: &Target<'_>) -> CliError {
    let command = ["scpctl", noun.collection.trim_end_matches('s'), "unprotect", target.id].join(" ");
    CliError::new(Exit::Refused, "wrong_state", format!("{} is protected against deletion", target.name))
        .remedy(format!("If it is to be deleted, remove the protection first: {command}"))
}

/// Sets or removes the protection of the object with this id, and reports that.
pub async fn protect(app: &App, collection: &str, id: &str, name: &str, is_protected: bool) -> Result<()> {
    app.client().await?.set_protection(collection, id, is_protected).await?;
    app.out.talk(match is_protected {
        true => format!("{name} is protected against deletion."),
        false => format!("{name} can be deleted again."),
    });
    Ok(())
}

/// The protection row for `show`.
pub fn row(is_protected: bool) -> Option<(&'static str, String)> {
    is_protected.then(|| ("protected", "yes".into()))
}
