//! Commands for the city as a whole: its founding, settings, keys, upgrade, shutdown and recovery.

pub mod encryption;
pub mod federate;
pub mod init;
pub mod outbound;
pub mod overcommit;
pub mod recover;
pub mod settings;
pub mod setup;
pub mod shutdown;
pub mod theft;
pub mod upgrade;
