//! `scpctl app route`: an application's host names.

use scp_client::v1::AppChange;

use super::{
    super::certificate::{self, Files},
    Application,
    change::{self, Named},
    find,
};
use crate::{app::App, error::Result, output::table};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Add a host name, with a certificate by ACME if the city has it; --wait waits for that
    #[command(visible_alias = "create")]
    Add {
        /// Name or id of the application
        name: String,
        /// The host name, which must resolve to the router
        #[arg(value_name = "HOST[/PATH]")]
        route: String,
        /// Another HTTP port of its Compose file than the one that gets its requests
        #[arg(long, value_name = "SERVICE:PORT")]
        to: Option<String>,
        #[command(flatten)]
        files: Files,
        /// Serve plain HTTP too, at all of the application's routes
        #[arg(long)]
        allow_http: bool,
    },
    /// Remove a host name, and its certificate unless another route needs it
    #[command(visible_aliases = ["delete", "rm"])]
    Remove {
        /// Name or id of the application
        name: String,
        /// The route, as it was added
        #[arg(value_name = "HOST[/PATH]")]
        route: String,
    },
    /// Its routes, and their certificates
    #[command(visible_alias = "ls")]
    List(Named),
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    let mut change = AppChange::default();
    let found = match command {
        Command::Add { name, route, to, files, allow_http } => {
            let files = files.read()?;
            match to {
                Some(target) => change.add_service_routes = [(route.clone(), target.clone())].into(),
                None => change.add_routes = vec![route.clone()],
            }
            change.allow_http = allow_http.then_some(true);

            let found = change::apply(name, &change, false, app).await?;
            let host = certificate::host(route);
            let addresses = found.spec.router_addresses.join(" or ");
            app.out.talk(format!("{host} must resolve to {addresses}."));

            let set = certificate::provide(&host, found.project.as_ref(), files, app).await?;
            if app.global.wait
                && let Some(set) = set
            {
                certificate::issued(&set, app).await?;
            }

            found
        }
        Command::Remove { name, route } => {
            change.remove_routes.push(route.clone());
            let found = change::apply(name, &change, false, app).await?;
            certificate::delete_if_unused(&certificate::host(route), found.project.as_ref(), app).await?;
            found
        }
        Command::List(Named { name }) => find(name, app).await?,
    };

    list(&found, app).await
}

#[derive(serde::Serialize)]
struct Route<'a> {
    route: &'a str,
    /// The service and port, unless the route leads to those that get the application's requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<&'a str>,
    /// `None` if the route uses the city's certificate.
    certificate: Option<&'a scp_client::v1::Certificate>,
}

async fn list(found: &Application, app: &App) -> Result<()> {
    let all = certificate::of_project(found.project.as_ref(), app).await?;
    for further in &found.spec.service_routes {
        if let Some(why) = &further.held {
            app.out.talk(format!("warning: {} is not served: {why}", further.route));
        }
    }

    let own = found.spec.routes.iter().map(|route| (route, None));
    let further =
        found.spec.service_routes.iter().map(|further| (&further.route, Some(further.target.as_str())));
    let routes = own.chain(further).map(|(route, to)| {
        let host = certificate::host(route);
        let candidates = all.iter().map(|certificate| &certificate.spec).filter(|spec| spec.is_for(&host));
        let certificate = candidates.max_by_key(|spec| spec.serves.contains(&host));
        Route { route, to, certificate }
    });

    let row = |route: &Route<'_>| {
        let to = route.to.map(|target| format!(" -> {target}")).unwrap_or_default();
        [format!("{}{to}", route.route), route.certificate.map_or("the city's".into(), certificate::summary)]
    };
    app.out
        .data(&routes.collect::<Vec<_>>(), |routes| table(["ROUTE", "CERTIFICATE"], routes.iter().map(row)))
}
