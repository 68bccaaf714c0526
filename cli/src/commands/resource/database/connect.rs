//! `scpctl db connect`: the engine's shell, or a local port, through a tunnel to a database.

use scp_formats::dump::Engine;
use scp_workflow::dump::{DatabaseLogin, Target};

use crate::{
    app::App,
    commands::tunnel::Tunnel,
    error::Result,
    host::{Traffic, carry, through_tunnel},
};

fn is_utf8_locale() -> bool {
    let set = |name| std::env::var(name).ok().filter(|locale| !locale.is_empty());
    let locale = ["LC_ALL", "LC_CTYPE", "LANG"].into_iter().find_map(set).unwrap_or_default();
    locale.to_lowercase().replace('-', "").contains("utf8")
}

pub async fn run(login: DatabaseLogin, listen: Option<u16>, arguments: &[String], app: &App) -> Result<()> {
    let login = login.resolve(app).await?;
    let id = login.id.clone();
    let Some(port) = listen else {
        let arguments = arguments.to_vec();
        let shell = move |target: Target<'_>| match target.login.engine {
            Engine::Postgres => target.run(target.postgres("psql").args(arguments)),
            Engine::MariaDb => {
                let mut client = target.mariadb("mariadb");
                // Request utf8mb4 explicitly, because the client maps a UTF-8 locale to utf8mb3, which lacks
                // emoji.
                if is_utf8_locale() {
                    client.arg("--default-character-set=utf8mb4");
                }
                target.run(client.arg(&target.login.database).args(arguments))
            }
        };

        return through_tunnel(&id, Traffic::Any, "", app, move |context| {
            shell(Target::new(&login, context))
        })
        .await;
    };

    let tunnel = Tunnel::open(port).await?;
    app.out.talk(format!("{} is at 127.0.0.1:{} until Ctrl-C.", login.name, tunnel.port));
    carry(&id, tunnel, Traffic::Any, app.client().await?).await;
    Ok(())
}
