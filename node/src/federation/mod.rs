//! Treaties and links with other cities.

pub mod cities;
pub mod treaty;
pub mod vault;
