//! `scpctl db import` and `scpctl db export`.

use std::{
    fs::File,
    path::{Path, PathBuf},
};

use scp_formats::dump::Engine;
use scp_workflow::{
    Request,
    dump::{DatabaseLogin, Dump, DumpExport, DumpImport, Login},
    job::Outcome,
};
use tempfile::NamedTempFile;

use crate::{
    app::App,
    commands::workflow,
    error::{CliError, Result},
    files, terminal,
};

#[derive(Debug, clap::Args)]
pub struct Import {
    /// Name or id of the database
    name: String,
    /// The file to read (- for stdin)
    file: PathBuf,
    /// Which of its databases [default: the one that it was created with]
    #[arg(long, short = 'd')]
    database: Option<String>,
    /// Which database to take from a dump that has several
    #[arg(long, value_name = "OLD_NAME")]
    only: Option<String>,
    /// Accept a dump without its usual last lines, because you have edited or written it
    #[arg(long)]
    edited: bool,
    /// Drop all tables and other objects of that database first
    #[arg(long)]
    replace_data: bool,
    /// Run the engine's client on this machine; the servers then store no dump, and Ctrl-C ends the work
    #[arg(long)]
    direct: bool,
}

#[derive(Debug, clap::Args)]
pub struct Export {
    /// Name or id of the database
    name: String,
    /// The file to write
    file: PathBuf,
    /// Only this one of its databases [default: all that have contents]
    #[arg(long, short = 'd')]
    database: Option<String>,
    /// The user [default: the user that it was created with]
    #[arg(long, short = 'U')]
    user: Option<String>,
    /// Run the engine's client on this machine; the servers then store no dump, and Ctrl-C ends the work
    #[arg(long)]
    direct: bool,
}

/// Opens a dump named on the command line. A dump on standard input is first saved to a temporary file, which is returned too.
pub fn open(path: &Path) -> Result<(Dump, Option<NamedTempFile>)> {
    let (file, spooled) = files::whole(path)?;
    File::open(&file).map_err(|error| CliError::file(path, &error))?;
    Ok((Dump { file: files::reference(&file), name: path.display().to_string(), ..Dump::default() }, spooled))
}

/// Fills in the password from the sources that the database client (psql or mariadb) would use. It stays
/// `None` if only that program can find it.
async fn with_password(name: &str, request: DatabaseLogin, app: &App) -> Result<(DatabaseLogin, Login)> {
    let login = Login::new(&request, &super::find(name, app).await?);
    let password = find_password(&login, app)?;
    Ok((DatabaseLogin { name: login.id.clone(), password, ..request }, login))
}

fn find_password(login: &Login, app: &App) -> Result<Option<String>> {
    let is_postgres = login.engine == Engine::Postgres;
    let variable = if is_postgres { "PGPASSWORD" } else { "MYSQL_PWD" };
    if let Ok(password) = std::env::var(variable) {
        return Ok(Some(password));
    }

    let pgpass = std::env::var_os("PGPASSFILE")
        .map(PathBuf::from)
        .or_else(|| Some(std::env::home_dir()?.join(".pgpass")));
    let uses_pgpass = is_postgres && pgpass.is_some_and(|file| file.exists());
    if uses_pgpass || File::open("/dev/tty").is_err() {
        return Ok(None);
    }

    terminal::password(&format!("Password of {}", login.user), None, app.out).map(Some)
}

pub async fn import(args: &Import, app: &App) -> Result<()> {
    let into = DatabaseLogin { database: args.database.clone(), ..DatabaseLogin::default() };
    let (into, login) = with_password(&args.name, into, app).await?;
    let (dump, _spooled) = open(&args.file)?;
    let dump = Dump { only: args.only.clone(), edited: args.edited, replace_data: args.replace_data, ..dump };

    // Fail if another operation is running on this database, even if this import will run locally. A dry run
    // with an empty password detects that, because the server checks for conflicts before the password.
    let dry_run = DumpImport {
        into: DatabaseLogin { password: Some(String::new()), ..into.clone() },
        dump: Dump::default(),
    };

    if let Err(rival) = app.client().await?.check_operation(&Request::DumpImport(dry_run), 0).await
        && rival.code() == "name_taken"
    {
        return Err(rival.into());
    }

    let is_direct = args.direct || into.password.is_none();
    let request = Request::DumpImport(DumpImport { into, dump });
    let outcome: Outcome = if is_direct {
        workflow::run_here(&request, app).await?
    } else {
        workflow::perform(request, login.project, app).await?
    };
    app.out.raw(outcome.printed.as_bytes())
}

/// Exports a dump. The file appears only when it is complete.
pub async fn export(args: &Export, app: &App) -> Result<()> {
    let file = &args.file;

    let from = DatabaseLogin {
        database: args.database.clone(),
        user: args.user.clone(),
        ..DatabaseLogin::default()
    };

    let (from, login) = with_password(&args.name, from, app).await?;
    let is_direct = args.direct || from.password.is_none();
    let written = workflow::write_file(file, async |part| {
        let request = Request::DumpExport(DumpExport { from, path: files::reference(part) });
        let outcome: Outcome = if is_direct {
            workflow::run_here(&request, app).await?
        } else {
            workflow::perform(request, None, app).await?
        };
        let Some(stored) = outcome.file else { return Ok(()) };
        workflow::download(&stored, part, app).await
    });

    written.await?;
    app.out.talk(format!(
        "Exported {} to {1}. To import it: scpctl db import NAME {1}",
        login.title(),
        file.display()
    ));
    Ok(())
}
