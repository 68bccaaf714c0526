//! Commands for who reaches a city: users, their credentials, and the configuration of their clients.

pub mod context;
pub mod directory;
pub mod login;
pub mod openstack;
pub mod token;
pub mod totp;
pub mod user;
