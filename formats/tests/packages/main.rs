//! Tests with realistic packages, which are built at test time with `zip`, `tar` and Python.

mod advisor;
mod archives;
mod builds;
mod compose;
mod configuration;
mod descriptors;
mod detection;
mod later;
mod logins;
mod plans;
mod private;
mod properties;
mod pushes;
mod support;
mod uploads;
mod vendors;
