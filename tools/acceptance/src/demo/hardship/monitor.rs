//! Background threads: the clients that write, a poll of `scpctl status` each second, and a scan for the VM's processes.

use std::{
    sync::{Mutex, MutexGuard},
    thread::Scope,
    time::Duration,
};

use scp_servers::{City, now, pause, vm_processes};

use super::{
    history::{History, Sample},
    services::{Client, Services},
    status,
};
use crate::{
    background::lock,
    demo::{
        SERVERS,
        clients::{Pace, Running, Threads, Write},
    },
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const PACE: Pace = Pace {
    interval: Duration::from_secs(1),
    overlap_after: Duration::from_secs(3),
    in_flight_max: usize::MAX,
};

pub struct Monitor {
    pub services: Services,
    city: City,
    history: Mutex<History>,
    threads: Threads,
}

impl Monitor {
    pub fn new(city: City, services: Services) -> Self {
        Self { services, city, history: Mutex::default(), threads: Threads::default() }
    }

    pub fn history(&self) -> MutexGuard<'_, History> {
        lock(&self.history)
    }

    pub fn start<'a>(&'a self, scope: &'a Scope<'a, '_>) -> Running<'a> {
        for client in Client::ALL {
            self.threads.start_client(scope, PACE, move |number| self.write(client, number));
        }
        self.threads.repeat(scope, move |number| {
            scope.spawn(move || self.poll(SERVERS[number as usize % SERVERS.len()]));
            pause(POLL_INTERVAL);
        });

        // Run the process scans one after another. On an overloaded machine, overlapping scans would pile up
        // and starve the servers.
        self.threads.repeat(scope, move |_| {
            self.record_vm_starts();
            pause(POLL_INTERVAL);
        });
        Running(&self.threads)
    }

    fn write(&self, client: Client, number: u64) {
        let write = Write::attempt(client, number, || self.services.write(client, number));
        self.history().writes.0.push(write);
    }

    fn record_vm_starts(&self) {
        for process in vm_processes().into_iter().flatten().filter(|it| it.uuid == self.services.vm_id) {
            self.history().vm_starts.entry(process.pid).or_insert_with(now);
        }
    }

    fn poll(&self, server: &'static str) {
        // Record no sample if the server does not respond.
        if let Ok(status) = status(&self.city, server) {
            self.history().samples.push(Sample::new(now(), server, &status));
        }
    }
}
