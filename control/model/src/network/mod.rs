//! Networks of tenants.
//!
//! What they ask for ([`spec`]) are resources; what a node has to have of it is a [`node::NodeNetwork`].

pub mod egress;
pub mod node;
pub mod range;
pub mod spec;
pub mod verdict;

pub use range::IpRange;
