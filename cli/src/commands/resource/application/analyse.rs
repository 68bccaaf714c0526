//! `scpctl app analyse`: the advisor's input and output. It needs no city.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use scp_formats::{
    BadLinks, ErrorKind, Prepared, Request, Settings,
    advisor::{self, Analysis, Dump, FoundPackage, Plan, Skipped, Survey},
    dump::{self, DumpError},
};
use scp_host::program::{Limit, blocking::with_limit};

use crate::{
    app::App,
    error::{CliError, Result},
    files,
    output::quoted,
};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// A directory, ZIP, tar, WAR, JAR, Compose file or Dockerfile, or a folder of such packages
    package: PathBuf,
    /// A dump of its database, plain or compressed
    dump: Option<PathBuf>,
    /// Write what the recommended path needs into a new or empty directory: scp.toml or cloud-init, and deploy.sh
    #[arg(long, value_name = "DIR")]
    write: Option<PathBuf>,
    /// Also write the report as one HTML page
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Whether the directory is a folder of packages, each with NAME.sql or NAME.sql.gz beside it [default: detected]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    folder: Option<bool>,
    #[command(flatten)]
    compose: super::compose::Options,
    /// The value of a ((name)) in the manifest, of a variable in a Compose file, or of a Dockerfile's ARG
    #[arg(long, value_name = "NAME=VALUE", value_parser = crate::quantity::assignment)]
    var: Vec<(String, String)>,
}

pub fn run(args: &Args, app: &App) -> Result<()> {
    if let Some(directory) = &args.write
        && fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some())
    {
        return Err(CliError::usage(format!(
            "{} is not empty, and its files are not replaced",
            directory.display()
        ))
        .remedy("name a new directory after --write"));
    }

    let may_be_folder = args.folder.unwrap_or(args.package.is_dir() && args.dump.is_none());
    let folder = if may_be_folder { Some(advisor::list_folder(&args.package)?) } else { None };
    let survey = match folder.filter(|folder| folder.is_collection || args.folder.is_some()) {
        Some(folder) => {
            let survey = analyse_folder(args, &folder.members, app)?;
            app.out.data(&survey, Survey::to_text)?;
            survey
        }
        None => {
            let member = FoundPackage { package: args.package.clone(), dump: args.dump.clone() };
            let (prepared, analysis) = analyse(args, &member, app)?;
            app.out.data(&analysis, Analysis::to_text)?;
            if let Some(directory) = &args.write {
                write_plan(directory, &member, &prepared, &analysis, app)?;
            }
            Survey::new(vec![analysis], Vec::new())
        }
    };

    if let Some(file) = &args.html {
        fs::write(file, advisor::page(&survey)).map_err(|error| CliError::file(file, &error))?;
        app.out.talk(format!("Wrote {}.", file.display()));
    }

    Ok(())
}

/// Analyses all packages of a folder. One that cannot be read does not stop the others.
fn analyse_folder(args: &Args, members: &[FoundPackage], app: &App) -> Result<Survey> {
    if args.dump.is_some() {
        return Err(CliError::usage("a folder of packages takes no dump")
            .remedy("put each dump beside its package, as NAME.sql or NAME.sql.gz"));
    }

    let mut applications = Vec::<Analysis>::new();
    let mut skipped = Vec::new();
    for member in members.iter().filter(|member| Some(&member.package) != args.write.as_ref()) {
        let file = member.package.file_name().unwrap_or_default();
        app.out.detail(format!("Analysing {}.", member.package.display()));
        match analyse(args, member, app) {
            Ok((prepared, analysis)) => {
                if let Some(directory) = &args.write {
                    write_plan(&directory.join(file), member, &prepared, &analysis, app)?;
                }
                if applications.iter().any(|other| other.name == analysis.name) {
                    app.out.talk(format!("warning: several packages have the name {}", analysis.name));
                }
                applications.push(analysis);
            }
            Err(error) => {
                let cause = error.what.strip_prefix(&format!("{}: ", member.package.display()));
                let error = cause.unwrap_or(&error.what).to_owned();
                skipped.push(Skipped { package: file.to_string_lossy().into_owned(), error });
            }
        }
    }

    if applications.is_empty() {
        let error =
            CliError::usage(format!("{} holds no package that can be analysed", args.package.display()));
        let error = skipped
            .iter()
            .fold(error, |error, skipped| error.because(format!("{}: {}", skipped.package, skipped.error)));
        return Err(error.remedy("if the directory is one application, add --folder=false"));
    }

    Ok(Survey::new(applications, skipped))
}

fn analyse(args: &Args, member: &FoundPackage, app: &App) -> Result<(Prepared, Analysis)> {
    let request = Request {
        path: Some(member.package.clone()),
        bad_links: BadLinks::Omit,
        vars: args.var.iter().cloned().collect(),
        flags: Settings { compose: args.compose.stated(), ..Settings::default() },
        ..Request::default()
    };

    let mut prepared = scp_formats::prepare(&request)?.with_compose(None)?;
    prepared.default_name = prepared.default_name.take().or_else(|| member.latin_name());
    for warning in &prepared.warnings {
        app.out.talk(format!("warning: {warning}"));
    }

    let dump = member.dump.as_deref().map(scan).transpose()?;
    let analysis = prepared.analyse(dump.as_ref()).map_err(|error| match error.kind {
        // Remove the advice from a runtime detection error, because it names flags of `app push`, not of this command.
        ErrorKind::Detection => {
            CliError::usage(error.message.split(" To choose one").next().unwrap_or_default().to_owned())
                .remedy(
                    "name the application's own directory or archive; for a folder of packages, add --folder",
                )
        }
        _ => error.into(),
    })?;
    Ok((prepared, analysis))
}

fn scan(path: &Path) -> Result<Dump> {
    let (file, _temporary) = files::whole(path)?;
    let name = files::shown(path);

    // Passing PostgreSQL works for any dump, because the engine matters only for unpacking `pg_dump` archives.
    let (scanned, killed) = with_limit(Limit::PROGRESS, || {
        dump::unpack(&file, dump::Engine::Postgres, &mut |sql| {
            Dump::scan(&name, sql).map_err(DumpError::Read)
        })
    });
    if let Some(error) = killed {
        return Err(CliError::file(path, &error).remedy("check the disk that holds the dump"));
    }

    scanned.map_err(|error| explain_dump_error(error, path, &name))
}

fn explain_dump_error(error: DumpError, path: &Path, name: &str) -> CliError {
    match error {
        DumpError::Read(error) if error.raw_os_error().is_some() => CliError::file(path, &error),
        DumpError::Read(error) => CliError::failed(format!("{name} is truncated or damaged: {error}"))
            .remedy("copy or create it again"),
        DumpError::Packed { format, unpack } => CliError::usage(format!("{name} is a {format} archive"))
            .remedy(format!("unpack it first: {unpack} {} > dump.sql", quoted(name))),
        DumpError::SeveralFiles(names) => {
            CliError::usage(format!("{name} holds {} files, not one dump", names.len()))
                .remedy("unpack it, and name the dump")
        }
        DumpError::NoPgRestore(error) => CliError::failed(format!("pg_restore cannot be started: {error}"))
            .remedy("install it, as root: apt install postgresql-client"),
        DumpError::Archive(why) => CliError::failed(format!("pg_restore cannot read {name}"))
            .because(why)
            .remedy("create the dump with pg_dump --format=plain"),
        other => CliError::failed(format!("{name} cannot be read: {other:?}")),
    }
}

fn write_plan(
    directory: &Path,
    member: &FoundPackage,
    prepared: &Prepared,
    analysis: &Analysis,
    app: &App,
) -> Result<()> {
    let absolute = |path: &Path| path.canonicalize().map_err(|error| CliError::file(path, &error));
    let dump = member.dump.as_deref().filter(|dump| !files::is_stdin(dump));
    if dump.is_none() && member.dump.is_some() {
        app.out.talk("warning: deploy.sh imports no dump, because it came from standard input");
    }

    let package = absolute(&member.package)?;
    let dump = dump.map(absolute).transpose()?;
    let plan = Plan::new(analysis, &package, dump.as_deref());
    fs::create_dir_all(directory).map_err(|error| CliError::file(directory, &error))?;

    // Create the files as private, because they may hold the package's secrets.
    let create = |name: &str, fill: &mut dyn FnMut(&mut File) -> io::Result<()>| {
        let path = directory.join(name);
        let mode = if name == "deploy.sh" { 0o700 } else { 0o600 };
        let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&path);
        file.and_then(|mut file| fill(&mut file)).map_err(|error| CliError::file(&path, &error))
    };

    for planned in &plan.files {
        create(planned.name, &mut |file| file.write_all(planned.text.as_bytes()))?;
    }

    for (name, source) in &plan.copies {
        create(name, &mut |file| io::copy(&mut File::open(source)?, file).map(drop))?;
    }

    if let Some(name) = plan.package {
        create(name, &mut |file| prepared.write(file).map_err(io::Error::other))?;
    }

    if absolute(directory)?.starts_with(absolute(&member.package)?) {
        app.out.talk(format!(
            "warning: {} is inside the package, so a push would deploy it. Move it",
            directory.display()
        ));
    }

    let names: Vec<&str> = plan.files.iter().map(|file| file.name).chain(plan.package).collect();
    let script = directory.join("deploy.sh");
    app.out.talk(format!(
        "Wrote {}. Read them, then run: bash {}",
        names.join(", "),
        quoted(&script.to_string_lossy())
    ));

    Ok(())
}
