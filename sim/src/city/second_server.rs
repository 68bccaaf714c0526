//! A cloned server: a server's disk is copied, and the clone is started in a healthy city.
//!
//! This runs only over QUIC, where servers have addresses and the clone has a different one.

use scp_model::{Command, DepartmentId, command::CreateDepartment};

use super::{SimulatedCity, WINDOW_US};
use crate::{checks::Violation, workload::name};

/// Time limit for detecting the clone.
const TOLD_APART_MS: u64 = 10_000;
/// The message with which the clone's process exits.
const REASON: &str = "another server with this server's identity runs at";

impl SimulatedCity {
    /// Checks that a clone exits before it participates, the other nodes report both addresses, and the city continues.
    pub(super) fn play_second_server(&mut self) -> Result<(), Violation> {
        let at = (self.now_us / WINDOW_US) as usize % self.hosts.len();
        let mut second = self.hosts[at].cloned();
        second.time.pass(self.now_us);
        self.say(self.hosts[at].name.as_str(), format!("a copy of it is switched on at {}", second.address));
        self.net.lock().homes.insert(second.address, second.id);
        second.start(&self.net);

        let addresses = (self.hosts[at].address, second.address);
        self.second = Some(second);

        let department = DepartmentId::from_u128(2);
        self.ask(at, Command::CreateDepartment(CreateDepartment { id: department, name: name("beside") }))?;

        let mut takes_part = false;
        self.within(TOLD_APART_MS, "a second server ends", |city| {
            let second = city.second.as_ref().expect("it was switched on");
            takes_part = second.process().is_some();
            takes_part || second.failure().is_some_and(|why| why.contains(REASON))
        })?;

        let node = self.hosts[at].id;
        let is_named = self.hosts.iter().filter_map(|host| host.process()).any(|process| {
            let known = process.core.second_servers.list();
            known.iter().any(|(id, it)| *id == node && (it.first, it.second) == addresses)
        });

        if takes_part || !is_named {
            let how = if takes_part { "takes part" } else { "is named by nobody" };
            return Err(Violation(format!("a copy of {} {how}", self.hosts[at].name)));
        }

        if let Some(mut second) = self.second.take() {
            second.kill();
            self.net.lock().homes.remove(&second.address);
        }

        self.until("the city converges again", SimulatedCity::is_settled)
    }

    /// Runs the clone through the window, after all other hosts.
    pub(super) fn second_lives(&mut self) {
        let Some(second) = &mut self.second else { return };
        while second.time.city_us() < self.now_us {
            let (arrived, next) = {
                let mut net = self.net.lock();
                (net.arrived(second.id, second.time.city_us()), net.next_due(second.id))
            };
            arrived.into_iter().for_each(|packet| second.deliver(packet));
            second.live(&self.net, next.map_or(self.now_us, |due_us| due_us.min(self.now_us)));
        }
    }
}
