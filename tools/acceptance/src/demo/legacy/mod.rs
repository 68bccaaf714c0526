//! The legacy demo: applications that write wherever they like are pushed without flags, and lose nothing.
//!
//! ```text
//!   WordPress   no wp-config.php ─ web installer ─ a plugin from its admin page ─ pages, posts and uploads
//!   sqlite      PHP with an SQLite file and file sessions ─ rows and logins
//!   image       starts as root, and serves its volume as another user ─ files
//!
//!   under load: a second push ─ a rollback ─ a drain ─ a power cut of their server ─ a power cut of all servers
//! ```
//! After each scene, a machine outside the city reads back all that was acknowledged, and requests the private files.
//! `legacy_push_failed_requests` covers the push, the rollback and the drain. `legacy_outage_s` is the longest time for which a
//! client got no acknowledgement after the loss of one server, which also has the router's address and the database's primary.
//!
//! `SCP_LEGACY=wordpress,sqlite` selects applications. Such a run prints its figures, and fails because it is incomplete. A figure
//! that was not measured is null, and fails too.

mod apps;

use std::{
    collections::BTreeSet,
    sync::Mutex,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use scp_servers::{City, SOON, now, wait_for};
use serde_json::json;

use self::apps::{App, Apps, Client, Kind};
use super::{
    SERVERS,
    app::servers_of,
    clients::{Pace, Running, Threads, Write, Writes},
    figures::{Figures, Goal, Goals},
    hardship::{
        check_redundancy, diagnose, last_event, retry,
        scenes::{cut_power, has_lost_canary, write_synced},
    },
    timeline::seconds,
};
use crate::{
    args,
    background::lock,
    packages::{self, Step},
    progress,
};

const FAILED_REQUESTS: &str = "legacy_push_failed_requests";
const OUTAGE: &str = "legacy_outage_s";
const PRIVATE_FILES: &str = "private_files_served";
const LOSSES: [(Kind, &str); 3] =
    [(Kind::File, "legacy_lost_files"), (Kind::Row, "legacy_lost_rows"), (Kind::Login, "legacy_lost_logins")];
const NONE: Goal = Goal::AtMost(0.0);
const GOALS: Goals = &[
    (LOSSES[0].1, NONE),
    (LOSSES[1].1, NONE),
    (LOSSES[2].1, NONE),
    (FAILED_REQUESTS, NONE),
    (PRIVATE_FILES, NONE),
    (OUTAGE, Goal::AtMost(10.0)),
];

const PACE: Pace =
    Pace { interval: Duration::from_millis(700), overlap_after: Duration::from_secs(2), in_flight_max: 3 };
/// How long a check is retried, so that a single failed request does not fail it.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

type Scene = (&'static str, fn(&mut Legacy) -> Result<()>);

/// The scenes of planned changes, during which no request may fail.
const PLANNED: [Scene; 3] = [("push", push), ("rollback", roll_back), ("drain", drain)];
const POWER_CUTS: [Scene; 2] = [("server_power_cut", cut_server), ("city_power_cut", cut_city)];

struct Legacy<'a> {
    city: &'a mut City,
    apps: &'a Apps,
    writes: &'a Mutex<Writes<Client>>,
    figures: Figures,
    lost: BTreeSet<(Kind, String)>,
    exposed: Option<BTreeSet<String>>,
}

pub fn play(city: &mut City, options: args::Demo) -> Result<()> {
    let list = std::env::var("SCP_LEGACY").ok();
    let selected = select(list.as_deref().unwrap_or_default())?;
    packages::install(&[Step::Runtimes])?;
    city.add_own_disks()?;

    let apps = super::found_quietly(city)
        .and_then(|()| Apps::create(city, &selected))
        .inspect_err(|_| diagnose(city, "setup", 0))?;
    let (writes, threads, figures) = (Mutex::default(), Threads::default(), Figures::new(GOALS));
    let mut demo =
        Legacy { city, apps: &apps, writes: &writes, figures, lost: BTreeSet::new(), exposed: None };
    let outcome = std::thread::scope(|scope| {
        let (_running, apps, writes) = (Running(&threads), &apps, &writes);
        for client in apps.clients() {
            threads.start_client(scope, PACE, move |number| {
                let write = Write::attempt(client, number, || apps.send(client, number));
                lock(writes).0.push(write);
            });
        }
        demo.run()
    });

    let mut failures: Vec<String> = outcome.err().map(|error| format!("{error:#}")).into_iter().collect();
    failures.extend(demo.figures.broken());

    let left_out = App::ALL.into_iter().filter(|app| !selected.contains(app));
    failures.extend(left_out.map(|app| format!("{} was not measured", app.name())));
    demo.figures.set("shortened_by", list);
    demo.figures.report_failures(&failures, options)
}

fn select(list: &str) -> Result<Vec<App>> {
    let find = |name| {
        let app = App::ALL.into_iter().find(|app| app.name() == name);
        app.with_context(|| format!("SCP_LEGACY has {name:?}; use wordpress, sqlite or image"))
    };
    if list.is_empty() { Ok(App::ALL.to_vec()) } else { list.split(',').map(find).collect() }
}

impl Legacy<'_> {
    /// Runs the scenes. A figure is set only when all of its scenes have run.
    fn run(&mut self) -> Result<()> {
        self.run_scene(("start", |_| Ok(())))?;
        let started = now();
        PLANNED.into_iter().try_for_each(|scene| self.run_scene(scene))?;

        let ended = now();
        self.wait_for_clients(|writes, client| writes.has_ended_all(client, ended))?;
        self.report_errors(started);

        let is_failure =
            |it: &&Write<Client>| it.error.is_some() && it.ended >= started && it.started < ended;
        self.figures.set(FAILED_REQUESTS, lock(self.writes).0.iter().filter(is_failure).count());
        POWER_CUTS.into_iter().try_for_each(|scene| self.run_scene(scene))?;

        for (kind, name) in LOSSES {
            if self.apps.clients().any(|client| client.writes() == Some(kind))
                || self.lost.iter().any(|it| it.0 == kind)
            {
                self.figures.set(name, self.lost.iter().filter(|it| it.0 == kind).count());
            }
        }

        self.figures.set(PRIVATE_FILES, self.exposed.as_ref().map(BTreeSet::len));
        for client in self.apps.clients() {
            self.figures.values["acknowledged"][client.name()] =
                json!(lock(self.writes).acknowledged(client).count());
        }

        Ok(())
    }

    fn run_scene(&mut self, scene: Scene) -> Result<()> {
        let (name, run) = scene;
        progress!("=== scene {name}");
        let (started, first_event, lost) =
            (now(), last_event(self.city).unwrap_or_default(), self.lost.len());
        let outcome = run(self).and_then(|()| self.settle()).and_then(|()| self.audit());
        self.figures.values["longest_outage_s"][name] = self.longest_gaps(started).collect();
        progress!("longest outages in seconds: {}", self.figures.values["longest_outage_s"][name]);

        let has_failed_requests = self.report_errors(started) && PLANNED.iter().any(|it| it.0 == name);
        if outcome.is_err() || has_failed_requests || self.lost.len() > lost {
            diagnose(self.city, name, first_event);
        }

        outcome.with_context(|| format!("scene {name}"))
    }

    /// Each client's longest time without an acknowledgement, in seconds.
    fn longest_gaps(&self, since: Instant) -> impl Iterator<Item = (&'static str, f64)> {
        let gap = move |client| seconds(lock(self.writes).longest_gap(client, since, now()));
        self.apps.clients().map(move |client| (client.name(), gap(client)))
    }

    /// Prints the first error of each client, and returns whether there was any.
    fn report_errors(&self, since: Instant) -> bool {
        let (writes, mut has_errors) = (lock(self.writes), false);
        for client in self.apps.clients() {
            let mut errors = writes
                .of(client)
                .filter(|it| it.ended >= since)
                .filter_map(|it| Some((it.ended, it.error.as_ref()?)));
            if let Some((at, error)) = errors.next() {
                let (count, after) = (1 + errors.count(), seconds(at - since));
                progress!("{}: {count} requests failed, the first after {after} s: {error}", client.name());
                has_errors = true;
            }
        }
        has_errors
    }

    fn wait_for_clients(&self, is_done: impl Fn(&Writes<Client>, Client) -> bool) -> Result<()> {
        retry(SOON, || {
            let writes = lock(self.writes);
            self.apps.clients().try_for_each(|client| {
                ensure!(
                    is_done(&writes, client),
                    "{} are not acknowledged: {}",
                    client.name(),
                    writes.last_error(client)
                );
                Ok(())
            })
        })
    }

    /// Waits until all clients are served, and the city survives the loss of a server.
    fn settle(&self) -> Result<()> {
        let since = now();
        self.wait_for_clients(|writes, client| writes.has_written(client, since))?;
        retry(SOON, || check_redundancy(self.city, self.database().as_slice()))
    }

    fn database(&self) -> Option<&'static str> {
        self.apps.all().find(|app| *app == App::WordPress).map(App::name)
    }

    fn audit(&mut self) -> Result<()> {
        let set_up = retry(CHECK_TIMEOUT, || self.apps.lost_set_up())?;
        let mut lost: Vec<_> = set_up.into_iter().map(|(kind, name)| (kind, name.to_owned())).collect();
        let writers = self.apps.clients().filter_map(|client| Some((client, client.writes()?)));
        let read = writers.map(|(client, kind)| {
            let written: BTreeSet<u64> = lock(self.writes).acknowledged(client).map(|it| it.number).collect();
            let last = written.last().copied().unwrap_or_default();
            let stored = retry(CHECK_TIMEOUT, || self.apps.read(client, last));
            let stored = stored.with_context(|| format!("{} cannot be read back", client.name()))?;
            lost.extend(
                written.difference(&stored).map(|number| (kind, format!("{} {number}", client.name()))),
            );
            Ok(())
        });

        let read = read.fold(Ok(()), Result::and);
        for loss in lost.into_iter().filter(|loss| self.lost.insert(loss.clone())) {
            progress!("LOST: {}", loss.1);
        }

        if let Some(served) = retry(CHECK_TIMEOUT, || self.apps.served_private_files())? {
            let exposed = self.exposed.get_or_insert_default();
            for path in served.into_iter().filter(|path| exposed.insert(path.clone())) {
                progress!("SERVED: {path}");
            }
        }
        read
    }

    /// The server of each application.
    fn homes(&self) -> Result<Vec<String>> {
        let home = |app: App| {
            let home = servers_of(self.city, "n1", app.name()).and_then(|mut servers| servers.pop());
            home.with_context(|| format!("{} has no healthy instance", app.name()))
        };
        self.apps.all().map(home).collect()
    }

    /// The one server that has all applications, the router's address and the database's primary.
    fn common_server(&self) -> Result<String> {
        let mut servers = self.homes()?;
        let settings = (vec!["app", "settings"], "address_on");
        for (command, field) in
            self.database().map(|name| (vec!["db", "show", name], "primary")).into_iter().chain([settings])
        {
            servers.push(self.city.ask("n1", &command)?[field]["name"].as_str().unwrap_or("none").into());
        }

        ensure!(
            servers.iter().all(|it| *it == servers[0]),
            "the applications, the primary and the address are on {servers:?}"
        );

        Ok(servers.remove(0))
    }

    /// Drains servers until `is_done` succeeds, and then returns them to service.
    fn drain_until(&self, servers: &[&str], is_done: impl FnMut() -> Result<()>) -> Result<()> {
        progress!("draining {}", servers.join(" and "));
        servers
            .iter()
            .try_for_each(|it| self.city.scpctl("n1", &["node", "drain", it, "--yes"]).map(drop))?;
        retry(SOON, is_done)?;
        servers.iter().try_for_each(|it| self.city.scpctl("n1", &["node", "uncordon", it]).map(drop))
    }

    /// Waits until the next file write is acknowledged, because a power cut right then is most likely to lose the file.
    fn wait_for_file(&self) {
        let (since, known) = (now(), lock(self.writes).0.len());
        let is_file = |it: &Write<Client>| {
            it.error.is_none()
                && it.ended >= since
                && it.client.writes().is_some_and(|kind| kind != Kind::Row)
        };
        wait_for(CHECK_TIMEOUT, || lock(self.writes).0[known..].iter().any(is_file));
    }
}

fn push(demo: &mut Legacy) -> Result<()> {
    demo.apps.all().try_for_each(|app| {
        app.push(demo.city, 2)?;
        retry(CHECK_TIMEOUT, || demo.apps.check_release(app, 2))
    })
}

fn roll_back(demo: &mut Legacy) -> Result<()> {
    demo.apps.all().try_for_each(|app| {
        demo.city.scpctl("n2", &["app", "rollback", app.name()])?;
        retry(CHECK_TIMEOUT, || demo.apps.check_release(app, 1))
    })
}

/// Drains servers so that every application moves, and all end up on one server.
fn drain(demo: &mut Legacy) -> Result<()> {
    let homes = demo.homes()?;
    let emptiest =
        SERVERS.into_iter().min_by_key(|server| homes.iter().filter(|home| home == server).count());
    let target = emptiest.expect("there are three servers");
    if homes.iter().any(|home| home == target) {
        demo.drain_until(&[target], || {
            ensure!(demo.homes()?.iter().all(|home| home != target), "an application stays on {target}");
            Ok(())
        })?;
        demo.settle()?;
    }

    let others: Vec<_> = SERVERS.into_iter().filter(|server| *server != target).collect();
    demo.drain_until(&others, || {
        ensure!(demo.common_server()? == target, "nothing has moved to {target}");
        Ok(())
    })
}

fn cut_server(demo: &mut Legacy) -> Result<()> {
    let name = demo.common_server()?;
    write_synced(demo.city.servers.get(&name)?)?;
    demo.wait_for_file();

    let cut = now();
    cut_power(demo.city.servers.get(&name)?)?;

    let off = now();
    progress!("{name} has lost power");
    demo.wait_for_clients(|writes, client| writes.has_written(client, off))?;
    demo.figures.set(OUTAGE, demo.longest_gaps(cut).map(|gap| gap.1).fold(0.0, f64::max));
    progress!("{OUTAGE}: {}", demo.figures.values[OUTAGE]);

    // Read back now, to show that the lost server's replicas are not needed.
    demo.audit()?;
    demo.city.start(&name)?;
    ensure!(has_lost_canary(demo.city.servers.get(&name)?)?, "{name} has not lost its unsynced file");

    Ok(())
}

fn cut_city(demo: &mut Legacy) -> Result<()> {
    demo.city.on_all(|server| write_synced(server))?;
    demo.wait_for_file();
    demo.city.on_all(cut_power)?;
    progress!("all servers have lost power, and start again");
    demo.city.start_all()?;

    let dropped = demo.city.on_all(|server| has_lost_canary(server))?;
    ensure!(!dropped.contains(&false), "not every server has lost its unsynced file: {dropped:?}");

    Ok(())
}
