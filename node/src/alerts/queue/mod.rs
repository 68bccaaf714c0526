//! Decides which notices are due for one recipient. It does no I/O.
//!
//! # Guarantees
//! - A warning is sent once it has lasted for its [delay](Class), so a brief one sends nothing.
//! - All critical warnings that are new when one of them is due go into one notice. Those with one cause end in one notice.
//! - A warning is sent again when it becomes critical, or when it has another cause before its end was sent.
//! - The end of a warning that keeps returning waits longer each time, so flapping sends a bounded number of notices.
//!
//! All times are multiples of one delay, that of critical warnings.

mod classes;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use scp_client::v1::{NoticeEvent, NoticeWarning, Severity, Warning};
use scp_model::{
    Timestamp,
    health::alert::{AlertStage, Told},
};
use scp_state::limits::{MESSAGE_BYTES_MAX, TOLD_MAX};

use self::classes::{Class, LONG, costs_replicas, hidden_by, is_lost_server, rank};

/// A warning that comes and goes is due when it was present for this many delays in total.
const INTERMITTENT: u64 = 3;
/// A warning that was not sent is forgotten after an absence of this many delays.
const FORGOTTEN: u64 = 6;
/// The delays for which an end waits, after the first, second and any later notice with the same cause.
const END_AFTER: [u64; 3] = [1, 9, LONG];
/// For this many delays after its notice, a change of a service's cause is part of the same outage.
const UNFOLDING: u64 = 9;
/// The delays for which an earlier notice counts towards that.
const REMEMBERED: u64 = 4 * LONG;

/// What a recipient was sent, by warning id.
pub type Records = BTreeMap<String, Told>;
/// Changes to [`Records`]. `None` removes a record.
pub type Changes = BTreeMap<String, Option<Told>>;

pub fn apply(records: &mut Records, changes: &Changes) {
    for (id, change) in changes {
        match change {
            Some(told) => records.insert(id.clone(), told.clone()),
            None => records.remove(id),
        };
    }
}

/// The part of the city's status that concerns a recipient.
pub struct Situation<'a> {
    pub warnings: Vec<&'a Warning>,
    /// The services that are not known to work, by id, each with what has failed. A warning about one of them has not ended.
    pub origins: BTreeMap<&'a str, &'a str>,
    /// Without a quorum, the status cannot confirm that anything has ended.
    pub has_quorum: bool,
}

/// The content of one notice.
#[derive(Debug)]
pub struct Batch {
    pub event: NoticeEvent,
    pub severity: Severity,
    pub since: Timestamp,
    /// Never empty. The first is the most likely cause.
    pub warnings: Vec<NoticeWarning>,
    /// What to record once the recipient has accepted the notice.
    pub changes: Changes,
}

/// The recent history of a warning at or above one stage.
#[derive(Debug)]
struct Spell {
    first_at: Timestamp,
    /// The start of its uninterrupted presence; `None` while it is absent.
    since: Option<Timestamp>,
    /// The last time that it was not known to be absent.
    last_at: Timestamp,
    /// For how long it was present without having been sent.
    unsent_ms: u64,
    /// When it was last sent, or else `first_at`.
    known_at: Timestamp,
    cause: String,
    cause_since: Timestamp,
}

impl Spell {
    fn new(now: Timestamp) -> Self {
        Self {
            first_at: now,
            since: None,
            last_at: now,
            unsent_ms: 0,
            known_at: now,
            cause: String::new(),
            cause_since: now,
        }
    }
}

#[derive(Debug)]
struct Announcement {
    id: String,
    cause: String,
    at: Timestamp,
}

#[derive(Debug)]
pub struct Queue {
    delay_ms: u64,
    now: Timestamp,
    spells: BTreeMap<(String, AlertStage), Spell>,
    announced: Vec<Announcement>,
    /// The last time at which there was a recent critical warning.
    outage_at: Timestamp,
    /// The last time at which a server or a disk had been lost for longer than the delay.
    loss_at: Timestamp,
}

/// The stages up to and including `stage`, apart from `Over`.
fn stages_up_to(stage: AlertStage) -> impl Iterator<Item = AlertStage> {
    [AlertStage::Warning, AlertStage::Critical].into_iter().filter(move |lower| *lower <= stage)
}

fn stage_of(warning: &Warning) -> AlertStage {
    match warning.severity {
        Severity::Warning => AlertStage::Warning,
        Severity::Critical => AlertStage::Critical,
    }
}

/// Truncates a message to the length that the state stores.
fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(MESSAGE_BYTES_MAX)]
}

/// The start of a message without its numbers, which change while the cause stays the same.
fn cause_of(text: &str) -> String {
    text.chars().filter(|c| !c.is_ascii_digit()).take(MESSAGE_BYTES_MAX / 4).collect()
}

/// The number of records up to which a warning is sent. The rest is reserved for more important ones, so that the many
/// warnings of some projects cannot keep a dead server from being reported.
fn records_max(warning: &Warning) -> usize {
    match (warning.severity, &warning.project) {
        (Severity::Critical, None) => TOLD_MAX,
        (Severity::Critical, Some(_)) => TOLD_MAX * 9 / 10,
        (Severity::Warning, None) => TOLD_MAX * 6 / 10,
        (Severity::Warning, Some(_)) => TOLD_MAX * 4 / 10,
    }
}

fn line(warning: &Warning) -> NoticeWarning {
    NoticeWarning {
        id: warning.id.clone(),
        text: warning.message.to_string(),
        remedy: warning.remedy.as_ref().map(String::from),
    }
}

impl Queue {
    pub fn new(delay_ms: u64) -> Self {
        let never = Timestamp(0);
        Self {
            delay_ms,
            now: never,
            spells: BTreeMap::new(),
            announced: Vec::new(),
            outage_at: never,
            loss_at: never,
        }
    }

    /// Records the current warnings. The other methods answer for this moment.
    pub fn observe(&mut self, situation: &Situation<'_>, told: &Records, now: Timestamp) {
        self.now = now;
        let delay_ms = self.delay_ms;
        let present: BTreeSet<(String, AlertStage)> = (situation.warnings.iter())
            .flat_map(|warning| stages_up_to(stage_of(warning)).map(|stage| (warning.id.clone(), stage)))
            .collect();
        let sent =
            told.iter().flat_map(|(id, told)| stages_up_to(told.stage).map(|stage| (id.clone(), stage)));
        for key in present.iter().cloned().chain(sent) {
            self.spells.entry(key).or_insert_with(|| Spell::new(now));
        }

        self.spells.retain(|key, spell| {
            let (id, stage) = key;
            let is_sent = told.get(id).is_some_and(|told| told.stage >= *stage);
            if present.contains(key) {
                spell.unsent_ms += spell.since.map_or(0, |_| now.since_ms(spell.last_at));
                spell.since.get_or_insert(now);
                spell.last_at = now;
            } else {
                spell.since = None;
            }

            if is_sent {
                spell.unsent_ms = 0;
                if situation.may_conceal(id) {
                    spell.last_at = now;
                }
            }

            is_sent || now.since_ms(spell.last_at) <= FORGOTTEN * delay_ms
        });
        self.note_causes(situation);
        self.announced.retain(|earlier| now.since_ms(earlier.at) < REMEMBERED * delay_ms);

        let is_recent_outage = |key: &(String, AlertStage)| {
            let (_, stage) = key;
            *stage == AlertStage::Critical && !self.has_waited(self.spells[key].first_at, LONG)
        };
        if present.iter().any(is_recent_outage) {
            self.outage_at = now;
        }
        let has_lasted = |warning: &Warning| {
            let since = self.spell(&warning.id, AlertStage::Warning).and_then(|spell| spell.since);
            since.is_some_and(|since| self.has_waited(since, 1))
        };
        if situation.warnings.iter().any(|warning| costs_replicas(warning) && has_lasted(warning)) {
            self.loss_at = now;
        }
    }

    fn note_causes(&mut self, situation: &Situation<'_>) {
        for warning in &situation.warnings {
            let Some(spell) = self.spells.get_mut(&(warning.id.clone(), stage_of(warning))) else { continue };
            let cause = cause_of(&warning.message);
            if spell.cause != cause {
                spell.cause = cause;
                spell.cause_since = self.now;
            }
        }
    }

    /// Records that the recipient has accepted notices.
    pub fn note_sent(&mut self, changes: &Changes) {
        for (id, told) in changes {
            let Some(told) = told else { continue };
            if let Some(spell) = self.spells.get_mut(&(id.clone(), AlertStage::Critical)) {
                spell.known_at = self.now;
            }
            self.announced.push(Announcement { id: id.clone(), cause: cause_of(&told.text), at: self.now });
        }
    }

    /// Whether a critical warning is waiting for its delay, so that others with the same cause can still join its notice.
    pub fn is_gathering(&self) -> bool {
        let waits = |spell: &Spell| spell.since.is_some_and(|since| !self.has_waited(since, 1));
        self.spells.iter().any(|((_, stage), spell)| *stage == AlertStage::Critical && waits(spell))
    }

    /// The notices that are due, the most important first.
    pub fn due(&self, situation: &Situation<'_>, told: &Records) -> Vec<Batch> {
        let mut news: Vec<&Warning> = situation
            .warnings
            .iter()
            .copied()
            .filter(|warning| self.is_news(warning, situation, told))
            .collect();
        news.sort_by_key(|warning| (std::cmp::Reverse(warning.severity), rank(warning)));
        let mut recorded: BTreeSet<&str> = told.keys().map(String::as_str).collect();
        let mut listed = BTreeSet::new();
        news.retain(|&warning| {
            let id = warning.id.as_str();
            let fits = recorded.contains(id) || recorded.len() < records_max(warning) && recorded.insert(id);
            fits && listed.insert(id)
        });
        let (critical, others): (Vec<&Warning>, Vec<&Warning>) =
            news.into_iter().partition(|warning| warning.severity == Severity::Critical);

        let mut batches = Vec::new();
        if critical.iter().any(|warning| self.is_due(warning, situation)) {
            let mut outage = self.begun_batch(&critical, situation, told);
            let has_loss = critical.iter().any(|warning| costs_replicas(warning));
            let is_related = |warning: &Warning| {
                is_lost_server(warning) || has_loss && Class::of(warning) == Class::Repairing
            };
            outage
                .warnings
                .extend(others.iter().filter(|warning| is_related(warning)).map(|warning| line(warning)));
            batches.push(outage);
        }
        let ripe = others.into_iter().filter(|warning| self.is_due(warning, situation));
        batches.extend(ripe.map(|warning| self.begun_batch(&[warning], situation, told)));

        // An end is decided from the records, which the notices above are about to change.
        if batches.is_empty() {
            batches = self.ends(told);
        }
        batches
    }

    /// The records of the warnings that have become milder, or have ended before the others of their notice. Nothing is
    /// sent for these changes, but a warning that gets worse again is news.
    pub fn eased(&self, told: &Records) -> Changes {
        let lowered = told.iter().filter_map(|(id, record)| {
            let stage = self.stage_now(id, record);
            if stage < record.stage {
                Some((id.clone(), Some(Told { stage, ..record.clone() })))
            } else {
                None
            }
        });
        lowered.collect()
    }

    fn has_waited(&self, since: Timestamp, delays: u64) -> bool {
        self.now.since_ms(since) >= delays.saturating_mul(self.delay_ms)
    }

    fn spell(&self, id: &str, stage: AlertStage) -> Option<&Spell> {
        self.spells.get(&(id.to_owned(), stage))
    }

    fn announcements<'a>(&'a self, id: &'a str) -> impl Iterator<Item = &'a Announcement> {
        self.announced.iter().filter(move |earlier| earlier.id == id)
    }

    /// Whether the recipient does not know of a warning yet.
    fn is_news(&self, warning: &Warning, situation: &Situation<'_>, told: &Records) -> bool {
        let Some(record) = told.get(&warning.id).filter(|record| record.stage >= stage_of(warning)) else {
            return true;
        };
        let Some(spell) = self.spell(&warning.id, AlertStage::Critical) else { return false };

        let Some(since) = spell.since else { return false };
        let has_changed = situation.origin_of(&warning.id).is_some()
            && spell.cause_since.since_ms(spell.known_at) > UNFOLDING * self.delay_ms
            && self.has_waited(spell.cause_since, 1);
        (since > spell.known_at || has_changed)
            && spell.cause != cause_of(&record.text)
            && self.announcements(&warning.id).all(|earlier| earlier.cause != spell.cause)
    }

    fn is_due(&self, warning: &Warning, situation: &Situation<'_>) -> bool {
        let Some(spell) = self.spell(&warning.id, stage_of(warning)) else { return false };
        let has_lasted = |delays: u64| {
            spell.since.is_some_and(|since| self.has_waited(since, delays))
                || spell.unsent_ms >= INTERMITTENT * delays * self.delay_ms
        };

        let class = Class::of(warning);
        let stands_alone = match class {
            Class::Outage | Class::DrainedServer | Class::Other => true,
            Class::Repetition { of } => situation.warnings.iter().all(|other| other.code != of),
            Class::Symptom => self.has_waited(self.outage_at, class.delays()),
            Class::Repairing => self.has_waited(self.loss_at, class.delays()),
        };
        stands_alone && has_lasted(class.delays())
    }

    /// Builds the notice of warnings of one severity. The first of them leads it.
    fn begun_batch(&self, warnings: &[&Warning], situation: &Situation<'_>, told: &Records) -> Batch {
        let lead = warnings[0];
        let since = |warning: &Warning| {
            let seen = self.spell(&warning.id, stage_of(warning)).and_then(|spell| spell.since);
            warning.since.map(|time| time.0).or(seen).unwrap_or(self.now)
        };

        let record = |warning: &Warning| {
            // A warning that has led an earlier notice keeps its own end.
            let leads =
                warning.id == lead.id || told.get(&warning.id).is_some_and(|before| before.cause.is_none());
            let cause = if leads { None } else { Some(situation.cause_among(warning, warnings).id.clone()) };
            Told {
                cause,
                stage: stage_of(warning),
                ..Told::new(cut(&warning.message).to_owned(), since(warning))
            }
        };

        Batch {
            event: NoticeEvent::Begun,
            severity: lead.severity,
            since: since(lead),
            warnings: warnings.iter().map(|warning| line(warning)).collect(),
            changes: warnings.iter().map(|warning| (warning.id.clone(), Some(record(warning)))).collect(),
        }
    }

    /// The highest stage that a sent warning has not left for long enough.
    fn stage_now(&self, id: &str, record: &Told) -> AlertStage {
        let cause = cause_of(&record.text);
        let times = self.announcements(id).filter(|earlier| earlier.cause == cause).count();
        let delays = END_AFTER[times.clamp(1, END_AFTER.len()) - 1];
        let has_left = |spell: &Spell| spell.since.is_none() && self.has_waited(spell.last_at, delays);
        let lasting =
            stages_up_to(record.stage).filter(|stage| !self.spell(id, *stage).is_some_and(has_left));
        lasting.max().unwrap_or(AlertStage::Over)
    }

    /// The notices of the causes whose warnings have all ended. Each id that has led a notice also leads its end, and the
    /// other causes share a notice.
    fn ends(&self, told: &Records) -> Vec<Batch> {
        let mut by_cause: BTreeMap<&String, Vec<(&String, &Told)>> = BTreeMap::new();
        for (id, record) in told {
            by_cause.entry(record.cause.as_ref().unwrap_or(id)).or_default().push((id, record));
        }
        by_cause.retain(|_, members| {
            members.iter().all(|(id, record)| self.stage_now(id, record) == AlertStage::Over)
        });

        let (mut notices, others): (Vec<_>, Vec<_>) = by_cause
            .into_values()
            .partition(|members| members.iter().any(|(_, record)| record.cause.is_none()));
        let others = others.concat();
        match notices.first_mut() {
            Some(first) => first.extend(others),
            None if others.is_empty() => {}
            None => notices.push(others),
        }
        notices.into_iter().map(end).collect()
    }
}

fn end(mut members: Vec<(&String, &Told)>) -> Batch {
    members.sort_by_key(|(_, record)| record.cause.is_some());
    let lines = members.iter().map(|(id, record)| NoticeWarning {
        id: (*id).clone(),
        text: record.text.clone(),
        remedy: None,
    });

    let (_, lead) = members[0];
    Batch {
        event: NoticeEvent::Ended,
        severity: Severity::Warning,
        since: lead.since,
        warnings: lines.collect(),
        changes: members.iter().map(|(id, _)| ((*id).clone(), None)).collect(),
    }
}

impl Situation<'_> {
    /// What has failed, if the warning with this id is about a service.
    fn origin_of(&self, id: &str) -> Option<&str> {
        self.origins.get(id.split(':').nth(1)?).copied()
    }

    /// The warning of a notice with which `warning` is to end. A fault of the platform counts as the cause of all others,
    /// but services that have failed for different reasons end separately.
    fn cause_among<'a>(&self, warning: &Warning, notice: &[&'a Warning]) -> &'a Warning {
        let lead = notice[0];
        let Some(origin) = self.origin_of(&lead.id).and(self.origin_of(&warning.id)) else { return lead };
        notice.iter().copied().find(|other| self.origin_of(&other.id) == Some(origin)).unwrap_or(lead)
    }

    /// Whether a warning that is missing from the status may still be true.
    fn may_conceal(&self, id: &str) -> bool {
        let is_present = |other: &str| self.warnings.iter().any(|warning| warning.id == other);
        !self.has_quorum
            || self.origin_of(id).is_some() && !is_present(id)
            || hidden_by(id).iter().any(|worse| worse != id && is_present(worse))
    }
}
