//! `scpctl db user`: database users and their passwords.

use scp_client::v1::{Database, DatabaseChange, DatabaseUser};

use super::{Created, change, find, new_password, url};
use crate::{
    app::App,
    error::{CliError, Exit, Result},
    output::fields,
    question::Consent,
    wait,
};

#[derive(Debug, clap::Subcommand)]
pub enum UserCommand {
    /// Create a user; the password is shown once
    #[command(visible_alias = "create")]
    Add {
        /// Name or id of the database
        name: String,
        /// Name of the user
        user: String,
        /// The user reads all tables, and changes nothing
        #[arg(long)]
        read_only: bool,
    },
    /// Make a user read-only, or let it write again; its password stays
    #[command(group = clap::ArgGroup::new("access").required(true))]
    Set {
        /// Name or id of the database
        name: String,
        /// Name of the user
        user: String,
        /// The user reads all tables, and changes nothing; its sessions end
        #[arg(long, group = "access")]
        read_only: bool,
        /// The user may write again
        #[arg(long, group = "access")]
        read_write: bool,
    },
    /// Replace a user's password immediately; the new one is shown once
    Password {
        /// Name or id of the database
        name: String,
        /// Name of the user
        user: String,
    },
    /// Give a user a new password; the present one stays valid until --finish
    Rotate {
        /// Name or id of the database
        name: String,
        /// Name of the user
        user: String,
        /// All applications have the new password: refuse the former one
        #[arg(long)]
        finish: bool,
        /// Keep the former password, and refuse the new one
        #[arg(long, conflicts_with = "finish")]
        cancel: bool,
    },
    /// Delete a user; what they made stays
    #[command(visible_aliases = ["delete", "rm"])]
    Remove {
        /// Name or id of the database
        name: String,
        /// Name of the user
        user: String,
    },
}

pub async fn run(command: &UserCommand, app: &App) -> Result<()> {
    let (UserCommand::Add { name, user, .. }
    | UserCommand::Set { name, user, .. }
    | UserCommand::Password { name, user }
    | UserCommand::Rotate { name, user, .. }
    | UserCommand::Remove { name, user }) = command;

    let new = DatabaseUser { name: user.clone(), password: new_password() };
    let mut order = DatabaseChange::default();
    let finish =
        format!("When all applications have the new password: scpctl db user rotate {name} {user} --finish");
    match command {
        UserCommand::Add { .. } if find(name, app).await?.spec.users.contains(user) => {
            return Err(CliError::new(
                Exit::Refused,
                "name_taken",
                format!("{name} has a user {user} already"),
            )
            .remedy(format!(
                "choose another name, or replace its password: scpctl db user password {name} {user}"
            )));
        }
        UserCommand::Password { .. } if !find(name, app).await?.spec.users.contains(user) => {
            return Err(CliError::not_found(format!("{name} has no user {user}"))
                .remedy(format!("create it: scpctl db user add {name} {user}")));
        }
        UserCommand::Add { read_only: true, .. } => {
            order.user = Some(new);
            order.read_only = [(user.clone(), true)].into();
        }
        UserCommand::Add { .. } | UserCommand::Password { .. } => order.user = Some(new),
        UserCommand::Set { read_only, .. } => order.read_only = [(user.clone(), *read_only)].into(),
        UserCommand::Rotate { finish: true, .. } => order.finish_rotation = Some(user.clone()),
        UserCommand::Rotate { cancel: true, .. } => order.cancel_rotation = Some(user.clone()),
        UserCommand::Rotate { .. } if find(name, app).await?.spec.rotating_users.contains(user) => {
            let remedy = format!("{finish}\nIf it is lost: scpctl db user rotate {name} {user} --cancel");
            return Err(CliError::new(
                Exit::Refused,
                "rotating",
                format!("{user} has two passwords already"),
            )
            .remedy(remedy));
        }
        UserCommand::Rotate { .. } => order.rotate = Some(new),
        UserCommand::Remove { .. } => order.without_user = Some(user.clone()),
    }

    let Some(DatabaseUser { password, .. }) = order.user.clone().or(order.rotate.clone()) else {
        return change(name, order, Consent { yes: true }, app).await;
    };

    let client = app.client().await?;
    let database = client.change_resource::<Database>(name, app.within(name).as_deref(), &order).await?;
    let created = Created { url: url(&database, user, &password), password, database };

    // Print the password before any waiting, which may fail.
    app.out.data(&created, |created| {
        fields([("user", user.clone()), ("url", created.url.clone()), ("password", created.password.clone())])
    })?;
    app.out.talk("The password is shown this once.");

    if order.rotate.is_some() {
        app.out.talk(format!("The former one stays valid. {finish}"));
    }
    if app.global.wait {
        wait::ready_database(app, client, &created.database.id).await?;
    }

    Ok(())
}
