//! `scpctl setup`: enables the browser setup, and prints the text for the server's screen.

use scp_client::local::LocalSetup;

use crate::{
    app::{App, address},
    contexts::Context,
    error::Result,
    output::fields,
};

pub async fn run(app: &App) -> Result<()> {
    let mut screen = app.local()?.setup().await?;
    let ca = screen.ca_certificate.take();
    // If the server was set up in a browser, the root user has no `scpctl` context yet. Save one, as `init` and `join` do.
    if let Some(city) = &screen.city
        && app.store().is_ok_and(|store| store.contexts.contexts.is_empty())
    {
        let nodes = vec![address(&screen.url)];
        let socket = Some(app.socket());
        app.remember(
            city,
            Context { nodes, socket, project: Some("default".into()), ca, ..Context::default() },
        );
    }

    app.out.data(&screen, show)
}

/// Formats the setup instructions for the server's screen, within 80 columns.
fn show(screen: &LocalSetup) -> String {
    let url = screen.url.clone();
    let fingerprint = ("fingerprint", screen.fingerprint.clone());
    match &screen.city {
        Some(city) => fields([("city", city.clone()), ("console", url), fingerprint]),
        None => format!(
            "To create, join or restore a city, open this URL in a browser.\n\n{}\n\
             The browser warns of an unknown certificate. Type the code only if that\n\
             certificate has this SHA-256 fingerprint.\n",
            fields([("url", url), fingerprint, ("code", screen.code.clone().unwrap_or_default())])
        ),
    }
}
