//! Data residency commands: projects' data rules, and countries' legal bases.

use std::collections::BTreeSet;

use scp_model::{
    EventKind, Level, ProjectId, Rejection, Subject, Timestamp,
    command::{SetDataClass, SetDataRules, SetLegalBasis},
    compliance::residency::{CLAUSES_MAX, DataRules, Residency},
    rejection::MISPLACED_NAMED_MAX,
    resource::Spec,
};

use crate::{
    State,
    apply::{
        Change, Effect, Verdict,
        check::{at_most, invalid},
    },
    residency::Misplaced,
    titles::titled,
};

impl Effect for SetDataRules {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        change.state.known_project(self.project)?;
        rules_are_acceptable(&self.rules)?;
        classes_suffice(change.state, self.project, &self.rules)?;

        let before = change.state.residency.projects.get(&self.project).cloned().unwrap_or_default();
        let broken = if before.rules == self.rules {
            Vec::new()
        } else {
            change.state.broken_by(self.project, &self.rules)
        };

        let abroad = if before.rules == self.rules {
            Vec::new()
        } else {
            change.state.transfers_broken_by(self.project, &self.rules)
        };
        let residency = match (broken.is_empty() && abroad.is_empty(), self.moves_data) {
            (true, _) => Residency { rules: self.rules.clone(), next: None },
            (false, true) => Residency { next: Some(self.rules.clone()), ..before.clone() },
            (false, false) if abroad.is_empty() => return Err(misplaced(change.state, &broken)),
            (false, false) => {
                let first = abroad[..abroad.len().min(MISPLACED_NAMED_MAX)].join("; ");
                return Err(Rejection::DataMisplaced { count: abroad.len() as u64, first });
            }
        };

        if residency == before {
            return Ok(());
        }

        let is_in_force = residency.next.is_none();
        change.state.residency.projects.insert(self.project, residency);
        let subject = Subject::Project(self.project);
        change.event(subject, Some(self.project), EventKind::DataRulesSet { is_in_force });
        Ok(())
    }
}

fn rules_are_acceptable(rules: &DataRules) -> Verdict {
    if rules.classes.is_empty() {
        return Err(invalid("classes", "a project has data of one class at least"));
    }

    at_most("clauses of a policy", rules.policy.clauses.len(), CLAUSES_MAX)?;
    if rules.policy.clauses.iter().any(|clause| clause.places.is_empty()) {
        Err(invalid("policy", "a clause names one place at least"))
    } else {
        Ok(())
    }
}

/// Checks that every data class declared by one of the project's objects is among the classes in `rules`.
fn classes_suffice(state: &State, project: ProjectId, rules: &DataRules) -> Verdict {
    for (image, origin) in &state.compute.origins {
        let subject = Subject::Image(*image);
        if let Some(class) = origin.class.filter(|class| *class > rules.class())
            && project_of(state, subject) == Some(project)
        {
            return Err(invalid(
                "classes",
                format!("{} came from {} as {class} data", state.title(subject), origin.city),
            ));
        }
    }

    let own = state.residency.data_classes.iter().filter(|(_, class)| !rules.classes.contains(class));
    let mut own = own.filter(|(subject, _)| project_of(state, **subject) == Some(project));
    match own.next() {
        None => Ok(()),
        Some((subject, class)) => {
            Err(invalid("classes", format!("{} is declared to be {class}", state.title(*subject))))
        }
    }
}

impl Effect for SetDataClass {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let Self { subject, class } = *self;
        let project = project_of(change.state, subject).ok_or(Rejection::NotFound { subject })?;

        if change.state.residency.data_classes.get(&subject).copied() == class {
            return Ok(());
        }

        let residency = change.state.residency.projects.get(&project).cloned().unwrap_or_default();
        if let Some(class) =
            class.filter(|class| !residency.all().all(|residency| residency.classes.contains(class)))
        {
            return Err(invalid("class", format!("its project has no {class} data")));
        }

        if let Subject::Image(image) = subject
            && let Some(origin) = change.state.compute.origins.get(&image)
            && let Some(least) = origin.class.filter(|least| class.is_some_and(|class| class < *least))
        {
            return Err(invalid(
                "class",
                format!("the image came from {} as {least} data, and stays so", origin.city),
            ));
        }

        let now = change.now();
        let before = change.state.residency.data_classes.clone();
        let places = |all: &[Misplaced]| {
            all.iter().map(|misplaced| (misplaced.node, misplaced.holding)).collect::<BTreeSet<_>>()
        };
        let known = change.state.misplaced_by(now).map(|all| places(&all));

        match class {
            Some(class) => drop(change.state.residency.data_classes.insert(subject, class)),
            None => drop(change.state.residency.data_classes.remove(&subject)),
        }

        for (after, known) in change.state.misplaced_by(now).into_iter().zip(known) {
            let is_new = |misplaced: &Misplaced| !known.contains(&(misplaced.node, misplaced.holding));
            let new: Vec<Misplaced> = after.into_iter().filter(is_new).collect();
            if !new.is_empty() {
                let rejection = misplaced(change.state, &new);
                change.state.residency.data_classes = before;
                return Err(rejection);
            }
        }

        change.event(subject, Some(project), EventKind::DataClassSet { class });
        Ok(())
    }
}

impl Effect for SetLegalBasis {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let Self { country, basis } = *self;
        if change.state.residency.legal_bases.get(&country).copied() == basis {
            return Ok(());
        }

        match basis {
            Some(basis) => drop(change.state.residency.legal_bases.insert(country, basis)),
            None => drop(change.state.residency.legal_bases.remove(&country)),
        }
        change.event(Subject::City, None, EventKind::LegalBasisSet { country });
        Ok(())
    }
}

/// The project that owns the subject, if the subject is of a kind that can declare a data class.
fn project_of(state: &State, subject: Subject) -> Option<ProjectId> {
    match subject {
        Subject::Vm(_) => state.project_of(subject),
        Subject::Image(id) => state.compute.images.get(&id).map(|image| image.project),
        Subject::Resource(key) => {
            let resource = state.resources.get(&key)?;
            let holds_data = match resource.spec {
                Spec::Volume(_) | Spec::Database(_) => true,
                Spec::App(_) => state.level >= Level::FIFTH,
                _ => false,
            };
            if holds_data { resource.project } else { None }
        }
        Subject::City
        | Subject::Node(_)
        | Subject::JoinToken(_)
        | Subject::Department(_)
        | Subject::Project(_)
        | Subject::User(_)
        | Subject::ApiToken(_)
        | Subject::Keypair(_)
        | Subject::Flavor(_) => None,
    }
}

fn misplaced(state: &State, broken: &[Misplaced]) -> Rejection {
    let named = broken.iter().take(MISPLACED_NAMED_MAX).map(|misplaced| state.describe(misplaced));
    let first = named.collect::<Vec<_>>().join("; ");
    Rejection::DataMisplaced { count: broken.len() as u64, first }
}

impl State {
    /// The misplaced holdings: first under the rules in force, then including the rules that wait for data to
    /// move.
    fn misplaced_by(&self, now: Timestamp) -> [Vec<Misplaced>; 2] {
        let mut in_force = self.clone();
        let waiting = self.residency.projects.iter().filter(|(_, residency)| residency.next.is_some());
        for (project, residency) in waiting {
            in_force.residency.projects.insert(*project, Residency { next: None, ..residency.clone() });
        }
        [in_force.misplaced(now), self.misplaced(now)]
    }

    /// The subject's display name, such as `vm shop`, or its id if it no longer exists.
    pub fn title(&self, subject: Subject) -> String {
        match self.name_of(subject) {
            Some(name) => titled(subject.kind(), name).into(),
            None => subject.to_string(),
        }
    }

    /// Describes a misplaced holding: `copy of volume shop on n3 (clause 1: …)`.
    pub fn describe(&self, misplaced: &Misplaced) -> String {
        let node = self.nodes.get(&misplaced.node).map_or("", |node| node.profile.name.as_str());
        let name = self
            .residency
            .holdings
            .get(&(misplaced.node, misplaced.holding))
            .map(|held| held.name.to_string());

        let trash = if self.is_kept_for_trash(misplaced.holding) { " in the trash" } else { "" };
        format!(
            "{} {}{trash} on {node} ({})",
            misplaced.holding,
            name.unwrap_or_default(),
            misplaced.forbidden
        )
    }
}
