//! Tells what pauses or stops when a server goes.

use std::collections::BTreeMap;

use scp_client::v1::{self, EffectCause, ServiceEffect};

use crate::{app::App, output::clean};

/// Maximum number of services that a line names.
const NAMED_MAX: usize = 8;

pub fn say(app: &App, text: String) {
    if !text.is_empty() {
        app.out.talk(text.trim_end());
    }
}

fn title(service: &v1::AffectedService) -> String {
    format!("{} {}", service.kind, service.service.name)
}

fn listed(titles: &[String]) -> String {
    let (named, more) = titles.split_at(titles.len().min(NAMED_MAX));
    let named = named.join(", ");
    if more.is_empty() { named } else { format!("{named} and {} more", more.len()) }
}

/// One line for each service that stops `when`, with the command that prevents it.
pub fn stops(when: &str, preview: &v1::DrainPreview) -> String {
    let mut text = String::new();
    for service in preview.stopping() {
        text += &clean(&format!("STOPS {when}: {} ({}).", title(service), service.why));
        text += "\n";
        if service.cause != EffectCause::Dependency
            && let Some(remedy) = &service.remedy
        {
            text += &clean(&format!("  To prevent that: {remedy}"));
            text += "\n";
        }
    }
    text
}

/// The services that pause, with one line for each cause.
pub fn pauses(services: &[v1::AffectedService]) -> String {
    let mut by_cause: BTreeMap<(bool, &str), Vec<String>> = BTreeMap::new();
    for service in services.iter().filter(|service| service.effect == ServiceEffect::Pauses) {
        let is_dependent = service.cause == EffectCause::Dependency;
        let why = if is_dependent { "it waits for its database or share" } else { &service.why };
        let titles = by_cause.entry((is_dependent, why)).or_default();
        if !titles.contains(&title(service)) {
            titles.push(title(service));
        }
    }

    let lines = by_cause.iter().map(|((_, why), titles)| format!("Pauses: {} ({why}).", listed(titles)));
    lines.map(|line| clean(&line) + "\n").collect()
}

/// Everything that pauses, and that stops `when`, such as `while n2 is off`.
pub fn describe(when: &str, preview: &v1::DrainPreview) -> String {
    let quorum = format!("The city has no quorum {when}: nothing can be changed, and nothing fails over.\n");
    let quorum = if preview.loses_quorum { quorum } else { String::new() };
    pauses(&preview.affected) + &quorum + &stops(when, preview)
}

pub fn describe_removal(name: &str, preview: &v1::DrainPreview) -> String {
    let mut text = describe(&format!("without {name}"), preview);
    if !preview.fewer_replicas.is_empty() {
        let fewer = listed(&preview.fewer_replicas);
        text += &clean(&format!("With one replica less until another server joins: {fewer}."));
    }
    text
}

/// Whether a drained server can be switched off.
pub fn verdict(name: &str, preview: &v1::DrainPreview) -> String {
    let stops = stops(&format!("while {name} is off"), preview);
    if preview.loses_quorum {
        format!("{stops}{name} is empty, but while it is off the city has no quorum.")
    } else if !stops.is_empty() {
        format!("{stops}{name} is drained, but services still depend on it. Do not switch it off.")
    } else if !preview.only_copies.is_empty() {
        format!("{name} runs nothing, but still has data that no other server has.")
    } else {
        format!("{name} can be switched off.")
    }
}
