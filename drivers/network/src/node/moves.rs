//! Floating IPs that leave or reach the node, and the [handover](crate::handover) of their connections.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use scp_host::lock;
use scp_model::network::node::NodeNetwork;

use super::NodeSide;
use crate::{
    NetworkError,
    entries::{Entries, Verbs, changes},
    floating::{self, Devices, Ordered},
    handover::{Listener, Movable, Place},
    seen, tools, uplinks,
};

impl NodeSide {
    /// Stops answering for the addresses that are no longer desired, except those that have moved and whose open
    /// connections are kept.
    pub(super) fn withdraw(&mut self, order: &NodeNetwork, devices: &Devices) -> Result<(), NetworkError> {
        let ordered = floating::ordered(order, devices);
        let services = floating::of_services(order, devices);
        let own = order.own.as_ref().map(|own| own.address);
        let place_of = |address: Ipv4Addr, listener: Listener| {
            let is_here = ordered.contains_key(&address);
            match listener {
                Listener::Server if own == Some(address) => Place::Here,
                Listener::Server if own.is_none() && !is_here && order.floating.contains(&address) => {
                    Place::Moved
                }
                Listener::Server => Place::Gone,
                _ if services.get(&address).and_then(Ordered::listener) != Some(listener) => Place::Gone,
                Listener::Service(..) if is_here => Place::Here,
                Listener::Service(..) => Place::Moved,
            }
        };

        // After a power cut the stored claims name addresses too, but the node must not answer for them.
        let held = lock(&self.held).clone();
        for Movable { address, listener, .. } in self.movables() {
            if held.contains_key(&address) && place_of(address, listener) == Place::Moved {
                self.give_up(address, Place::Moved);
            }
        }
        let ended = self.handover.follow(place_of);
        self.own.clone_from(&order.own);
        self.services = services;

        let mut staying: BTreeSet<Ipv4Addr> = ordered.into_keys().chain(self.handover.kept()).collect();
        staying.retain(|address| ended.iter().all(|(ended_address, _)| ended_address != address));
        self.remove_own_except(&staying)?;
        let known = self.claims.known().into_iter().chain(self.handover.kept());
        let gone: BTreeSet<Ipv4Addr> = known.filter(|address| !staying.contains(address)).collect();
        if !gone.is_empty() {
            tools::batch("ip", &changes(Verbs::NEIGHBOUR, &Entries::new(), &seen::proxies(&gone)?))?;
        }

        for (address, listener) in ended {
            self.handover.answer_again(address, listener);
        }
        Ok(())
    }

    /// Removes the local routes that no longer belong to the server's own floating IP.
    fn remove_own_except(&mut self, staying: &BTreeSet<Ipv4Addr>) -> Result<(), NetworkError> {
        let mut locals = seen::locals()?;
        let own_addresses = self.own.iter().chain(self.handover.kept_own()).map(|own| own.address);
        for address in own_addresses.filter(|address| staying.contains(address)) {
            locals.remove(&floating::local_route(address));
        }
        tools::batch("ip", &changes(Verbs::ROUTE, &Entries::new(), &locals))?;

        // An earlier process may have left its ARP filter with the route.
        if !locals.is_empty() && self.handover.kept_own().is_none() {
            self.handover.answer_again(Ipv4Addr::UNSPECIFIED, Listener::Server);
        }
        Ok(())
    }

    /// The claimed addresses whose connections end on this node.
    fn movables(&self) -> Vec<Movable> {
        let is_own = |address: &Ipv4Addr| self.own.as_ref().is_some_and(|own| own.address == *address);
        let claimed = self.claims.answered();
        let movable = claimed.filter(|(address, _)| is_own(address) || self.services.contains_key(address));

        movable
            .filter_map(|(address, ordered)| {
                Some(Movable { address, device: ordered.device.clone(), listener: ordered.listener()? })
            })
            .collect()
    }

    /// Starts handing a claimed address over to another server, if it has connections that end on this one.
    pub(super) fn give_up(&mut self, address: Ipv4Addr, place: Place) {
        if let Some(movable) = self.movables().iter().find(|movable| movable.address == address) {
            let own = self.own.clone().filter(|own| own.address == address);
            self.handover.give_up(movable, own, place);
        }
    }

    /// The addresses that have moved, and are still delivered here.
    pub(super) fn kept(&self) -> BTreeMap<Ipv4Addr, Ordered> {
        let own = self.handover.kept_own().and_then(|own| floating::on_server(own, &self.found.devices));
        let services =
            self.handover.kept().filter_map(|address| Some((address, self.services.get(&address)?.clone())));
        services.chain(own).collect()
    }

    /// Prepares to forward existing connections to the former holders of the claimed addresses that are not `answered` yet.
    pub(super) fn take_over(&mut self, answered: &BTreeSet<Ipv4Addr>) -> Result<(), NetworkError> {
        let mut arriving = self.movables();
        arriving.retain(|movable| !answered.contains(&movable.address));
        if arriving.is_empty() {
            return Ok(());
        }

        let rows = seen::links()?;
        let devices: BTreeSet<&String> = arriving.iter().map(|movable| &movable.device).collect();
        for device in devices {
            let on_device: Vec<&Movable> =
                arriving.iter().filter(|movable| movable.device == *device).collect();
            if let Some(speaker) = uplinks::speaker(device, &rows, self.config.own_address) {
                self.handover.take_over(&on_device, speaker);
            }
        }

        for movable in &arriving {
            self.handover.answer_again(movable.address, movable.listener);
        }
        Ok(())
    }
}
