//! The merged log of an application or a load balancer.

use scp_client::v1::{AppLogLine, AppLogQuery, Time};
use scp_model::Timestamp;
pub use scp_workflow::logs::{LINES_MAX, POLL, Tail, brief, text, warn_of_missing};

use crate::{
    app::App,
    error::{CliError, Exit, Result},
    output::clean,
};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Its name or id
    name: String,
    /// Keep printing new lines until Ctrl-C
    #[arg(long, short)]
    follow: bool,
    /// How many of the newest lines
    #[arg(long, short = 'n', visible_alias = "tail", default_value_t = 200)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=LINES_MAX))]
    lines: u64,
}

fn full(line: &AppLogLine) -> String {
    let time = Time::from(Timestamp(line.time_us / 1000));
    format!("{time} [{} {}] {}", clean(&line.source), clean(&line.node), text(line))
}

pub async fn of_service(args: &Args, service: &str, app: &App) -> Result<()> {
    let found = super::find(&args.name, app).await?;
    if found.spec.program.database_hosts.iter().any(|host| host == service) {
        let error = CliError::usage(format!("{service} of {} is a managed database", found.name));
        let logs =
            found.spec.databases.iter().map(|database| format!("scpctl db logs {}", database.database.name));
        return Err(error.remedy(format!("see its log: {}", logs.collect::<Vec<_>>().join(", or "))));
    }

    let Some(service) = found.spec.services.iter().find(|listed| listed.name == service) else {
        let error = CliError::usage(format!("{} has no service {service}", found.name));
        return Err(error.remedy(format!("see its services: scpctl app show {}", found.name)));
    };

    run("apps", args, Some(service.log_source.clone()), app).await
}

pub async fn run(collection: &'static str, args: &Args, source: Option<String>, app: &App) -> Result<()> {
    let project = app.within(&args.name);
    let query = AppLogQuery { project, lines: Some(args.lines), source, ..AppLogQuery::default() };
    if !args.follow {
        let log = app.client().await?.app_log(collection, &args.name, &query).await?;
        warn_of_missing(&log, app);
        return app.out.data(&log, |log| log.lines.iter().map(|line| full(line) + "\n").collect());
    }

    let mut tail = Tail::new(collection, &args.name, query);
    let mut is_first = true;
    loop {
        match tail.next(app).await {
            Ok(lines) => lines.iter().try_for_each(|line| app.out.line(line, full))?,
            Err(error) if error.exit == Exit::Unavailable && !is_first => app.out.talk(&error.what),
            Err(error) => return Err(error),
        }
        is_first = false;
        tokio::time::sleep(POLL).await;
    }
}
