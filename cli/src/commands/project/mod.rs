//! `scpctl project`: projects, which own resources, and their quotas.

pub mod department;
pub mod transfer;

use scp_client::v1;
use scp_model::Text;

use crate::{
    app::App,
    commands::{
        compliance::data_rules,
        object::{
            label,
            rename::{self, Renamed},
        },
    },
    error::Result,
    moment,
    output::{fields, mib, named_table, table},
    quantity,
};

/// What owns resources, and their quotas
///
/// Examples:
///   scpctl project create library --department culture --vcpus 16
///   scpctl project quota library --vms 40 --memory 128GiB
///
/// A project of another department with the same name is written DEPARTMENT/NAME.
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    /// Projects that you may see
    #[command(visible_alias = "ls")]
    List(label::Filter),
    /// Set labels of a project, or remove them: team=water owner=
    Label(label::Set),
    /// Give a project another name; its former host names still work
    Rename(rename::Args),
    /// Everything about a project
    #[command(visible_aliases = ["get", "info"])]
    Show {
        /// Name or id of the project
        #[arg(id = "project_name", value_name = "PROJECT")]
        name: String,
    },
    /// Create a project
    #[command(visible_alias = "add")]
    Create {
        /// Its name
        name: String,
        /// Its department (name or id); not needed where there is only one
        #[arg(long)]
        department: Option<String>,
        #[command(flatten)]
        quota: Limits,
    },
    /// Show a project's quota, or change it
    #[command(visible_alias = "set-quota")]
    Quota {
        /// Name or id of the project
        #[arg(id = "project_name", value_name = "PROJECT")]
        name: String,
        #[command(flatten)]
        quota: Limits,
        /// Limit for one kind: network, subnet, router, security-group, port, floating-ip, volume, database,
        /// backup-schedule, app, load-balancer, certificate, server-group or iscsi-export; may be repeated
        #[arg(long, value_name = "KIND=NUMBER", value_parser = limit)]
        limit: Vec<(String, u64)>,
    },
    /// List the images, packages, builds and dumps that count against a project's disk quota, or delete one
    ///
    /// Example: scpctl project files library
    ///
    /// Deleting a package or a build also deletes the former releases that use it.
    #[command(verbatim_doc_comment)]
    Files {
        /// Name or id of the project
        #[arg(id = "project_name", value_name = "PROJECT")]
        name: String,
        /// Delete the file with this id; may be repeated
        #[arg(long, value_name = "ID")]
        delete: Vec<String>,
    },
    /// Show how long a project's logs and the IP addresses in them are kept, or change it
    ///
    /// Example: scpctl project log-retention library --days 90 --address-days 3
    #[command(verbatim_doc_comment)]
    LogRetention {
        /// Name or id of the project
        #[arg(id = "project_name", value_name = "PROJECT")]
        name: String,
        /// Keep lines for this many days, up to 400; older ones are deleted
        #[arg(long)]
        days: Option<u64>,
        /// Remove IP addresses from lines after this many days; with 0, none is stored
        #[arg(long, value_name = "DAYS")]
        address_days: Option<u64>,
    },
    /// Show where a project's data may be, or change it
    ///
    /// Examples:
    ///   scpctl project policy health --class personal,special --clause personal:home,eea,adequacy --clause special:eea
    ///   scpctl project policy health --clause personal:PT --move
    ///
    /// Without --move it is refused while data is where it may not be then, with the list.
    #[command(verbatim_doc_comment)]
    Policy {
        /// Name or id of the project
        #[arg(id = "project_name", value_name = "PROJECT")]
        name: String,
        #[command(flatten)]
        rules: data_rules::Rules,
    },
    /// Set the data class of a VM, an image, a volume, a database or an application
    ///
    /// Example: scpctl project classify vm web public --project health
    #[command(verbatim_doc_comment)]
    Classify(data_rules::Classify),
    /// Write a project to a directory, in open formats
    ///
    /// Example: scpctl project export library library-export
    ///
    /// It writes disks as qcow2, databases as dumps, shares as tar, applications' packages, users and roles, a Terraform
    /// configuration for OpenStack, and a signed list of checksums. The same command continues after an interruption.
    #[command(verbatim_doc_comment)]
    Export(transfer::export::Args),
    /// Rebuild a project from the directory of an export
    ///
    /// Example: scpctl project import library-export --ca lisboa.pem
    ///
    /// It verifies the export before it creates anything. The same command continues after an interruption.
    /// `scpctl restore project library --from export:library-export` does the same.
    #[command(verbatim_doc_comment)]
    Import(transfer::import::Args),
    /// Erase a project with its data, trash, backups and key, and write a signed certificate
    ///
    /// It cannot be undone. The city continues if this command is interrupted; repeat it to get the certificate.
    ///
    /// Example: scpctl project erase health --signed erasure.txt
    #[command(verbatim_doc_comment)]
    Erase(super::compliance::erasure::Erase),
    /// Show what is erased of a project and what is left, or write a new certificate
    Erasure(super::compliance::erasure::Show),
    /// Delete an empty project, and purge its trash
    #[command(visible_aliases = ["rm", "remove"])]
    Delete {
        /// Name or id of the project
        #[arg(id = "project_name", value_name = "PROJECT")]
        name: String,
        /// Purge what is in its trash without a question
        #[arg(long, short)]
        yes: bool,
    },
}

/// Each may be `unlimited`.
#[derive(Debug, clap::Args)]
pub struct Limits {
    /// At most this many VMs; 0 for none, or unlimited
    #[arg(long, value_parser = quantity::limit, allow_negative_numbers = true)]
    vms: Option<u64>,
    /// At most this many virtual processors
    #[arg(long, value_parser = quantity::limit, allow_negative_numbers = true)]
    vcpus: Option<u64>,
    /// At most this much memory, for example 96GiB
    #[arg(long, value_name = "SIZE", value_parser = quantity::mib_limit, allow_negative_numbers = true)]
    memory: Option<u64>,
    /// At most this much disk, for example 2TiB
    #[arg(long, value_name = "SIZE", value_parser = quantity::mib_limit, allow_negative_numbers = true)]
    disk: Option<u64>,
    /// At most this many images
    #[arg(long, value_parser = quantity::limit, allow_negative_numbers = true)]
    images: Option<u64>,
    /// At most this many keypairs
    #[arg(long, value_parser = quantity::limit, allow_negative_numbers = true)]
    keypairs: Option<u64>,
}

/// Parses a limit such as `floating-ip=5`.
fn limit(text: &str) -> std::result::Result<(String, u64), Text> {
    let (kind, number) = text.split_once('=').ok_or("KIND=NUMBER is needed, as in floating-ip=5")?;
    Ok((kind.trim().to_lowercase(), quantity::limit(number)?))
}

impl Limits {
    fn to_change(&self) -> Option<v1::QuotaSet> {
        let set = v1::QuotaSet {
            vms: self.vms,
            vcpus: self.vcpus,
            memory_mib: self.memory,
            disk_mib: self.disk,
            images: self.images,
            keypairs: self.keypairs,
        };
        if set == v1::QuotaSet::default() { None } else { Some(set) }
    }
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    // Handle an import before connecting, because its `--dry-run` works offline.
    if let Command::Import(args) = command {
        return transfer::import::run(args, app).await;
    }

    let client = app.client().await?;
    match command {
        Command::List(label) => {
            let query = label.of(v1::ListQuery::default());
            let projects =
                app.all(query, |query| client.list_projects(query), |project| &project.name).await?;
            app.out.data(&projects, |projects| rows(projects))
        }
        Command::Label(order) => label::set(app, "projects", None, order, show).await,
        Command::Rename(args) => rename::run(Renamed::Project, args, app).await,
        Command::Show { name } => app.out.data(&client.get_project(name).await?, show),
        Command::Create { name, department, quota } => {
            let order = v1::ProjectCreate {
                id: Some(uuid::Uuid::now_v7().to_string()),
                name: name.clone(),
                department: department.clone(),
                quota: quota.to_change(),
            };
            app.out.data(&client.create_project(&order).await?, show)
        }
        Command::Quota { name, quota, limit } => {
            if let Some(set) = quota.to_change() {
                client.set_quota(name, &set).await?;
            }
            for (kind, limit) in limit {
                client.set_resource_quota(name, kind, *limit).await?;
            }
            app.out.data(&client.get_project(name).await?, show)
        }
        Command::Files { name, delete } => files(app, name, delete).await,
        Command::LogRetention { name, days, address_days } => {
            let set = v1::LogSettingsSet { days: *days, address_days: *address_days };
            let settings = if set == v1::LogSettingsSet::default() {
                client.get_log_settings(name).await?
            } else {
                client.set_log_settings(name, set).await?
            };
            app.out.data(&settings, |settings| {
                format!(
                    "Days that lines are kept: {}\nDays that IP addresses are kept: {}\n",
                    settings.days, settings.address_days
                )
            })
        }
        Command::Policy { name, rules } => data_rules::policy(app, name, rules).await,
        Command::Classify(args) => data_rules::classify(app, args).await,
        Command::Export(args) => transfer::export::run(args, app).await,
        Command::Import(_) => unreachable!("it was run above"),
        Command::Erase(args) => super::compliance::erasure::erase(app, args).await,
        Command::Erasure(args) => super::compliance::erasure::show(app, args).await,
        Command::Delete { name, yes } => super::object::trash::delete_project(app, name, *yes).await,
    }
}

async fn files(app: &App, project: &str, delete: &[String]) -> Result<()> {
    let client = app.client().await?;
    let mut files = client.list_files(project).await?.items;
    for id in delete {
        let kind = files.iter().find(|file| file.id == *id).map(|file| file.kind);
        if matches!(kind, Some(v1::StoredFileKind::Image | v1::StoredFileKind::Snapshot)) {
            client.delete_image(id, None).await?;
        } else {
            client.delete_project_file(project, id).await?;
        }
        files = client.list_files(project).await?.items;
    }

    app.out.data(&files, |files| file_rows(files))?;
    if files.iter().any(|file| !file.is_needed) {
        app.out.talk(format!("To delete one: scpctl project files {project} --delete ID"));
    }
    Ok(())
}

fn file_rows(files: &[v1::StoredFile]) -> String {
    let row = |file: &v1::StoredFile| {
        let kind = match file.kind {
            v1::StoredFileKind::Image => "image",
            v1::StoredFileKind::Snapshot => "snapshot",
            v1::StoredFileKind::DeletedImage => "deleted image",
            v1::StoredFileKind::Package => "package",
            v1::StoredFileKind::Build => "build",
            v1::StoredFileKind::Transfer => "upload or dump",
        };

        let releases: Vec<String> = file.releases.iter().map(u64::to_string).collect();
        let in_use = if file.is_needed { "yes" } else { "no" };
        [
            kind.into(),
            file.name.clone(),
            mib(file.size_mib),
            releases.join(","),
            in_use.into(),
            file.id.clone(),
        ]
    };
    table(["KIND", "NAME", "SIZE", "RELEASES", "IN USE", "ID"], files.iter().map(row))
}

fn format_quota(quota: u64, shown: impl Fn(u64) -> String) -> String {
    if quota >= v1::QUOTA_MAX { "unlimited".into() } else { shown(quota) }
}

fn shared_vcpus(project: &v1::Project) -> String {
    match project.usage.shared_vcpus {
        0 => String::new(),
        count => format!(" (and {count} outside the quota)"),
    }
}

fn rows(projects: &[v1::Project]) -> String {
    let of = |used: u64, quota: u64| format!("{used}/{}", format_quota(quota, |quota| quota.to_string()));
    named_table(
        ["NAME", "DEPARTMENT", "VMS", "VCPUS", "MEMORY", "ID"],
        projects.iter().map(|project| {
            [
                project.name.clone(),
                project.department.name.clone(),
                of(project.usage.vms, project.quota.vms),
                of(project.usage.resources.vcpus, project.quota.vcpus) + &shared_vcpus(project),
                format!(
                    "{} / {}",
                    mib(project.usage.resources.memory_mib),
                    format_quota(project.quota.memory_mib, mib)
                ),
                project.id.clone(),
            ]
        }),
    )
}

fn show(project: &v1::Project) -> String {
    let of = |used: u64, quota: u64| format!("{used} of {}", format_quota(quota, |quota| quota.to_string()));
    let size = |used: u64, quota: u64| format!("{} of {}", mib(used), format_quota(quota, mib));
    let used = &project.usage.resources;
    let resources: Vec<String> = project
        .resources
        .iter()
        .map(|resource| format!("{} {}", of(resource.used, resource.limit), resource.kind.replace('_', "-")))
        .collect();
    let about = [
        ("name", project.name.clone()),
        ("id", project.id.clone()),
        ("department", project.department.name.clone()),
        ("VMs", of(project.usage.vms, project.quota.vms)),
        ("vCPUs", of(used.vcpus, project.quota.vcpus) + &shared_vcpus(project)),
        ("memory", size(used.memory_mib, project.quota.memory_mib)),
        ("disk", size(used.disk_mib, project.quota.disk_mib)),
        ("files", format!("{} of that disk space", mib(project.usage.files_mib))),
        ("images", of(project.usage.images, project.quota.images)),
        ("keypairs", of(project.usage.keypairs, project.quota.keypairs)),
        ("networks", resources.join(", ")),
        ("created", moment::local(project.created_at)),
    ];

    fields(
        about
            .into_iter()
            .chain(label::row(&project.labels))
            .chain(super::object::annotate::rows(project.annotations.as_ref())),
    )
}
