//! Renders the history of a city's run: as text columns for a terminal and as an HTML page for a browser.
//!
//! ```text
//!   sim/ (virtual time) ──┐                       ┌─▶ columns: one per node, a line per event
//!                         ├─▶ Record ─▶ story ────┤
//!   chaos/ (real time) ───┘      │                └─▶ page: the same lines below the chart
//!                                └──▶ spans ─▶ chart: time across, nodes down
//! ```
//!
//! # Guarantees
//! - Rendering is pure: the same [`Record`] gives the same bytes. This crate uses no clock and no files.
//! - A page is one self-contained file: its content security policy allows only its own style and script, by their hashes. All
//!   text from a run is escaped.
//! - A page's size is bounded even for a long run: requests in the same pixel become one tick, an index has one point per
//!   pixel, and anything beyond [`page::MARKS_MAX`] or [`story::ROWS_MAX`] is only counted.
//!
//! # Reading it
//! Both formats start with a legend. In the columns `█` is a leader, `│` a follower and `x` a killed node. In the page each
//! fault has a pattern as well as a colour, each mark has a title, and the arrow keys move between marks.

mod axis;
mod chart;
pub mod columns;
pub mod page;
pub mod record;
pub mod spans;
pub mod story;

pub use record::{Fault, Operation, Outcome, Record, Role, Verdict, What};
