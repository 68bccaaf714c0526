//! Tests a city that was created with a wrong clock.

use std::sync::Arc;

use scp_mesh::{Clock, SystemClock};
use scp_model::Level;

use crate::site::{self, Server, Shifted, Site, eventually};

const YEAR_MS: i64 = 365 * 24 * 3_600_000;

#[tokio::test(flavor = "multi_thread")]
async fn a_city_that_was_begun_a_year_ahead_is_set_back_and_takes_servers() {
    let state = |server: &Server| server.daemon.member().expect("a member").proposer.published.state();
    let site = Site::new();
    let mut first = site.found(site.server_by(1, Arc::new(Shifted(YEAR_MS))).await).await;
    eventually("the level is raised", async || state(&first).level >= Level::RESOURCES).await;
    assert!(state(&first).time > SystemClock.now());

    first.stop().await;
    first.daemon = Arc::new(site::start_again(&first).await);

    let is_right = async || state(&first).time.0.abs_diff(SystemClock.now().0) < 60_000;
    eventually("the city's time is set back", is_right).await;
    site::join(&site.server(2).await, &first).await;
}
