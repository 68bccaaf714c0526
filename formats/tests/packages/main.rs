//! Packages as people make them: with `zip`, `tar` and Python, at test time.

mod advisor;
mod archives;
mod compose;
mod configuration;
mod descriptors;
mod detection;
mod later;
mod plans;
mod private;
mod properties;
mod pushes;
mod support;
mod uploads;
