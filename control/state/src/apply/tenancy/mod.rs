//! Commands for departments, projects, users and their credentials.

pub(super) mod api_token;
mod department;
pub(super) mod directory;
mod keypair;
mod project;
mod provider;
mod session;
mod user;
