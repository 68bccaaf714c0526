//! The restore of a project from an export: verifies it, uploads its files, and has the servers [import it](scp_workflow::project::import).
//! `scpctl project import` and `scpctl restore project --from export:DIR` both run it.

mod project;
mod upload;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use scp_client::{client::Client, v1};
use scp_model::Name;
use scp_workflow::{
    Request,
    problem::found,
    project::import::{Imported, ProjectImport},
};
use serde::Serialize;

use super::{
    description::{Description, Item},
    share_tar,
    verify::Verified,
};
use crate::{
    app::App,
    commands::workflow,
    error::{CliError, Result},
    files,
    output::{clean, count},
};

const MARK_CHARACTERS: usize = 16;
const CERTIFICATE_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The directory of an export
    dir: PathBuf,
    /// The project in this city; an administrator's import creates it [default: its name in the export]
    #[arg(long = "as", value_name = "PROJECT")]
    new_name: Option<Name>,
    #[command(flatten)]
    options: ImportOptions,
}

#[derive(Debug, Default, PartialEq, clap::Args)]
pub struct ImportOptions {
    /// The exporting city's CA certificate [default: the one in the export, which does not prove its origin]
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Department of a new project [default: the one of the same name, or the only one]
    #[arg(long)]
    department: Option<String>,
    /// Leave out an app, database, image, lb, share, vm or volume, such as volume/scratch; may be repeated
    #[arg(long, value_name = "KIND/NAME")]
    without: Vec<String>,
    /// Give this city's users the roles that users of the same names have in the export
    #[arg(long)]
    grant_roles: bool,
    /// Accept a project that lacks data classes or policy clauses of the export
    #[arg(long)]
    keep_policy: bool,
    /// Do not start VMs and applications
    #[arg(long)]
    stopped: bool,
    /// Run the import on this machine; the servers then store no dump or archive, and Ctrl-C ends the work
    #[arg(long)]
    direct: bool,
    /// Only verify the export; it needs no city
    #[arg(long)]
    dry_run: bool,
}

#[derive(Serialize)]
struct Report {
    project: String,
    /// The items that the export omitted.
    not_exported: Vec<String>,
    /// What this import left out or changed.
    differences: Vec<String>,
}

/// What to restore.
pub struct Order<'a> {
    pub dir: &'a Path,
    /// The name or id that the exported project must have.
    pub project: Option<&'a str>,
    pub new_name: Option<&'a str>,
    pub options: &'a ImportOptions,
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let new_name = args.new_name.as_ref().map(Name::as_str);
    restore(Order { dir: &args.dir, project: None, new_name, options: &args.options }, app).await
}

pub async fn restore(order: Order<'_>, app: &App) -> Result<()> {
    let args = order.options;
    let authority = args.ca.as_ref().map(|path| files::text(path, CERTIFICATE_BYTES_MAX)).transpose()?;
    let export = Verified::read(order.dir, authority.as_deref(), &args.without, app.out);
    let export = export.map_err(|error| error.because("nothing was created"))?;

    let statement = &export.statement;
    let description = &export.description;
    let exported = &description.project;
    let qualified = format!("{}/{}", exported.department.name, exported.name);
    if let Some(asked) = order.project
        && ![exported.name.as_str(), exported.id.as_str(), qualified.as_str()].contains(&asked)
    {
        return Err(CliError::not_found(format!(
            "the export has the project {}, not {asked}",
            exported.name
        ))
        .remedy("name the exported project; --as gives it another name in this city"));
    }

    app.out.talk(format!(
        "The export is intact: project {} of the city {} ({}), by {} on {}.",
        description.project.name,
        statement.city.name,
        statement.country,
        statement.exported_by,
        statement.answered_at
    ));
    if let Some(controller) = &statement.controller {
        app.out.talk(format!("Controller: {controller}"));
    }
    if authority.is_none() {
        app.out.talk("warning: its origin is not verified. For that, get that city's CA certificate, and add --ca FILE");
    }

    let name = order.new_name.unwrap_or(&exported.name).to_owned();
    let left_out =
        args.without.iter().map(|omitted| format!("{}: left out with --without", omitted.replace('/', " ")));
    let mut report = Report {
        project: name,
        not_exported: description.not_exported.clone(),
        differences: left_out.collect(),
    };

    if !args.dry_run {
        let import = Import::prepare(args, &export, &mut report, app).await?;
        if let Err(mut error) = import.perform(&mut report.differences).await {
            for difference in &report.differences {
                app.out.talk(format!("differs: {difference}"));
            }
            if let Some(remedy) = error.remedy.take() {
                error.why.push(remedy);
            }
            return Err(error
                .remedy("repeat this command, which continues; --without KIND/NAME leaves an object out"));
        }

        let differences = count(report.differences.len(), "difference");
        app.out.talk(format!("The project {} is imported, with {differences}.", report.project));
    }

    app.out.data(&report, render)
}

fn render(report: &Report) -> String {
    let not_exported =
        report.not_exported.iter().map(|missing| format!("not exported: {}\n", clean(missing)));
    let differences = report.differences.iter().map(|difference| format!("differs: {}\n", clean(difference)));
    not_exported.chain(differences).collect()
}

struct Import<'a> {
    args: &'a ImportOptions,
    app: &'a App,
    client: &'a Client,
    export: &'a Verified,
    source: &'a Description,
    /// The destination project in this city.
    project: v1::Project,
    mark: &'a str,
    is_other_city: bool,
}

impl Import<'_> {
    fn request(&self) -> ProjectImport {
        let mut share_sizes_mib = BTreeMap::new();
        for share in &self.source.shares {
            let archive_bytes = self.export.size_bytes(Item::Share(share));
            let size_mib = share_tar::share_size_mib(archive_bytes, share.spec.size_mib);
            share_sizes_mib.insert(share.name.clone(), size_mib);
        }

        ProjectImport {
            project: self.project.id.clone(),
            description: self.source.clone(),
            app_variables: self.export.secrets.app_variables.clone(),
            app_logins: self.export.secrets.app_logins.clone(),
            app_sources: self.export.secrets.app_sources.clone(),
            mark: self.mark.into(),
            disks: BTreeMap::new(),
            files: BTreeMap::new(),
            share_sizes_mib,
            keep_ids: self.is_other_city,
            grant_roles: self.args.grant_roles,
            stopped: self.args.stopped,
        }
    }

    async fn perform(&self, differences: &mut Vec<String>) -> Result<()> {
        self.join_running().await?;
        let request = self.request();
        let imported = if self.args.direct { None } else { self.on_servers(&request).await? };

        // If the servers truncated their list of differences, repeat the import's steps locally to get the
        // full list. After a complete import, the steps only recompute the differences.
        let has_verdict = imported.is_some();
        let runs_here = imported.as_ref().is_none_or(|report| report.is_truncated);
        differences.extend(imported.unwrap_or_default().differences);
        if runs_here {
            let mut further = request.run(self, self.app).await?;
            further.retain(|difference| !differences.contains(difference));
            differences.extend(further);
        }

        if has_verdict {
            return Ok(());
        }

        // An operation with nothing left to create only waits for the services, and gives their verdict.
        let rest = ProjectImport {
            description: self.source.emptied(),
            app_variables: BTreeMap::new(),
            app_logins: BTreeMap::new(),
            app_sources: BTreeMap::new(),
            ..request
        };
        workflow::perform::<Imported>(Request::ProjectImport(rest), None, self.app).await.map(drop)
    }

    fn is_marked(&self, labels: &BTreeMap<String, String>) -> bool {
        scp_workflow::project::import::is_marked(labels, self.mark)
    }
}
