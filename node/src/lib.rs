//! `scpd`: makes one program of all parts that run on a server.
//!
//! ```text
//!  main ── config ── daemon ──▶ member ──▶ core (all parts of a server that belongs to a city)
//!                    local       init_city · admit · leave · log_owner · issuer · renewal   how it became one, and how it ends
//!                    serve       machine · proposer · proposal_batcher · cluster_access     writes and reads
//!                    server      leader · membership                   what the leader does
//!                                agent_loop · chunks                   what the agent does
//!                                networks · metadata                   what connects guests
//!                                follow · facts · live · contacts · profile · freshness · scrub   what keeps in step
//!                                backup · recovery                    what helps when most servers are lost
//!                                reboot                               the server itself, restarted in order
//!                                release                              what this program can read
//!                                audit                                what was applied, for those who ask later
//!                                network · service · wire             what nodes say to each other
//! ```
//! What is to be done is decided elsewhere, by the state, the scheduler and the agent.

pub mod addresses;
pub mod admit;
pub mod agent_loop;
pub mod alerts;
pub mod audit;
pub mod backup;
pub mod birthplace;
pub mod chunks;
pub mod cities;
pub mod city_clock;
pub mod cluster_access;
mod cluster_errors;
pub mod config;
pub mod contacts;
pub mod core;
pub mod daemon;
mod database_certificates;
pub mod databases;
mod disks;
pub mod facts;
pub mod finder;
pub mod follow;
pub mod freshness;
pub mod init_city;
pub mod issuer;
pub mod leader;
pub mod leave;
pub mod live;
pub mod local;
pub mod log_owner;
pub mod machine;
pub mod member;
pub mod membership;
pub mod metadata;
pub mod network;
pub mod networks;
pub mod profile;
pub mod proposal_batcher;
pub mod proposer;
pub mod reboot;
pub mod recovery;
pub mod release;
pub mod removal;
pub mod renewal;
pub mod scrub;
pub mod second_server;
pub mod serve;
pub mod server;
pub mod server_checks;
pub mod service;
pub mod treaty;
pub mod volume_backups;
mod volumes;
pub mod wire;
