//! Tests that `docs/reference/scpd.md` matches the command line of `scpd`.

#[path = "../../cli/tests/reference/render.rs"]
mod render;

use clap::CommandFactory;
use scp_node::startup::config::Flags;

#[test]
fn the_reference_of_scpd_is_current() {
    let mut command = Flags::command();
    command.build();
    let is_current = render::is_current("scpd.md", &render::section(&command, 1));
    assert!(is_current, "docs/reference/scpd.md is stale. Regenerate it: {}", render::REGENERATE);
}
