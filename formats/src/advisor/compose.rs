//! The analysis of a Compose file: what a push would do with each of its keys.

use std::collections::BTreeSet;

use scp_model::app::Runtime;

use super::{Analysis, DatabaseNeed, Findings, Input, Level, Observation, Severity, Subject, verdict};
use crate::{Prepared, Settings, compose::Composition, dockerfile::is_dockerfile, push::Plan, texts};

pub(super) fn analyse(prepared: &Prepared, composition: &Composition, input: &Input<'_>) -> Analysis {
    let mut findings = Findings::default();
    let mut sizes = Settings::default();
    findings.all.extend(composition.findings.iter().cloned());

    // Plan without the findings, so that the size is known even if the Compose file would be refused.
    match Plan::composed(prepared, &Composition { findings: Vec::new(), ..composition.clone() }, None) {
        Ok(plan) => {
            sizes.memory_mib = Some(plan.memory_mib(None));
            sizes.share_size_mib = plan.share_size_mib();
        }
        Err(error) => {
            findings.all.push(Observation {
                severity: Severity::Blocker,
                ..Observation::note(Subject::Settings, error.message)
            });
        }
    }

    let is_refused = findings.all.iter().any(|finding| finding.severity == Severity::Blocker);
    let database = composition.databases.managed.iter().find_map(|database| {
        let extensions = BTreeSet::from_iter(database.stock.extension.clone());
        Some(DatabaseNeed { engine: database.engine, product: database.engine?.product(), extensions })
    });

    let reason = match (prepared.stated.compose.file.as_deref().is_some_and(is_dockerfile), is_refused) {
        (true, true) => texts::push_refuses_dockerfile(),
        (true, false) => texts::push_accepts_dockerfile(),
        (false, true) => texts::push_refuses_compose_file_as(),
        (false, false) => texts::push_accepts_compose_file(),
    };

    Analysis {
        reasons: vec![reason.period()],
        effort: if is_refused { Level::Medium } else { Level::Low },
        unknown: vec![texts::whether_images_exist_work_how().period()],
        settings: Settings { name: Some(input.name.clone()), ..prepared.stated.clone() },
        ..verdict::conclude(input, Some(Runtime::Oci.word().to_owned()), database, sizes, findings)
    }
}
