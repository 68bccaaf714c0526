//! Compares the code of an application's releases. Each upload has an id of its own, so only the content tells whether a
//! push has brought another package.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{
    ImageId,
    app::{
        Template,
        status::{AppStatus, Release},
    },
    volume::snapshot::RELEASE_SNAPSHOTS_MAX,
};

use crate::State;

/// How far the code of two releases is apart, least first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CodeDifference {
    /// The same upload runs in the same way, as after a restart or a changed variable.
    None,
    /// The same package was pushed again, and any pull has brought the same images.
    Upload,
    /// The same package is built or started differently, or a pull has brought other images under the same names.
    Program,
    /// Another package, or services with other images.
    Version,
}

impl State {
    /// Whether two templates have the same package. Each push of an image pulls it again, so its upload says nothing
    /// about its content.
    pub fn is_same_package(&self, one: &Template, other: &Template) -> bool {
        let is_pulled = |template: &Template| template.program.is_pulled() || template.program.is_composed();
        one.package == other.package
            || (!is_pulled(one) && !is_pulled(other) && self.have_equal_uploads(one, other))
    }

    fn have_equal_uploads(&self, one: &Template, other: &Template) -> bool {
        self.are_equal_archives(one.package, other.package)
    }

    fn are_equal_archives(&self, one: ImageId, other: ImageId) -> bool {
        let content = |id: ImageId| {
            let archive = self.compute.images.get(&id).filter(|archive| archive.is_archive)?;
            Some((archive.project, archive.content.digest))
        };
        one == other || content(one).is_some_and(|own| Some(own) == content(other))
    }

    pub fn code_difference(&self, one: &Release, other: &Release) -> CodeDifference {
        // Pulls of the same images have equal results.
        let has_same_code =
            one.code.zip(other.code).is_some_and(|(one, other)| self.are_equal_archives(one, other));

        let (one, other) = (&one.template, &other.template);
        if !self.have_equal_uploads(one, other) || one.program.images() != other.program.images() {
            CodeDifference::Version
        } else if one.program != other.program || !(has_same_code || self.is_same_package(one, other)) {
            CodeDifference::Program
        } else if one.package == other.package {
            CodeDifference::None
        } else {
            CodeDifference::Upload
        }
    }

    /// For each retired release, how it differs from the next one that was live.
    pub(crate) fn retired_releases(&self, status: &AppStatus) -> BTreeMap<u64, CodeDifference> {
        let were_live = || status.releases.iter().filter(|(_, release)| release.phase.was_live());
        let mut retired = BTreeMap::new();
        for ((number, release), (_, successor)) in were_live().zip(were_live().skip(1)) {
            retired.insert(*number, self.code_difference(release, successor));
        }
        retired
    }

    /// The releases that rollbacks need most: the last one of each version whose restore point is kept, of the previous
    /// program, and of the previous upload.
    pub(crate) fn rollback_targets(&self, status: &AppStatus) -> BTreeSet<u64> {
        let retired = self.retired_releases(status);
        let mut targets = BTreeSet::new();
        for (least, count) in [
            (CodeDifference::Version, RELEASE_SNAPSHOTS_MAX),
            (CodeDifference::Program, 1),
            (CodeDifference::Upload, 1),
        ] {
            let replaced = retired.iter().rev().filter(|(_, difference)| **difference >= least);
            targets.extend(replaced.take(count).map(|(number, _)| *number));
        }
        targets
    }
}
