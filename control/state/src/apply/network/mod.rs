//! Commands for how traffic flows: between nodes, into services, and out of guests.

mod egress;
mod routing;
mod tunnels;
