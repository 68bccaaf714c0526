//! Starts the server: its configuration, its drivers, and the tasks of a city member.

pub mod addresses;
pub mod config;
pub mod core;
pub mod daemon;
pub mod member;
pub mod private_files;
pub mod release;
pub mod server;
pub mod services;
