//! The risks that findings carry, and the level that they add up to.

use std::collections::BTreeSet;

use super::{Analysis, Level, MigrationPath, Observation, Severity, Subject};

/// Why an application may not work, or may do harm. Reports list the risks in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Risk {
    Refused,
    NoRoute,
    GuessedPort,
    OwnTls,
    UnsetVariables,
    ExampleValues,
    MissingFiles,
    UnbuiltImage,
    ServerAccess,
    UnknownHosts,
    LowMemory,
    GuessedMemory,
    UnlockedMemory,
    OutdatedLanguage,
    DefaultPasswords,
    PersonalData,
    SpecialData,
    UnmanagedDatabase,
}

impl Risk {
    fn title(self) -> &'static str {
        match self {
            Self::Refused => "a push refuses it",
            Self::NoRoute => "no port gets requests",
            Self::GuessedPort => "a guessed HTTP port",
            Self::OwnTls => "a service with its own HTTPS",
            Self::UnsetVariables => "variables that are not set",
            Self::ExampleValues => "variables with example values",
            Self::MissingFiles => "missing files",
            Self::UnbuiltImage => "an image that cannot be built",
            Self::ServerAccess => "no access to Docker's host",
            Self::UnknownHosts => "hosts that the file lacks",
            Self::LowMemory => "too little memory",
            Self::GuessedMemory => "guessed memory limits",
            Self::UnlockedMemory => "memory that cannot be locked",
            Self::OutdatedLanguage => "a language version without security updates",
            Self::DefaultPasswords => "default passwords or keys",
            Self::PersonalData => "personal data",
            Self::SpecialData => "special categories of personal data",
            Self::UnmanagedDatabase => "a database that is not managed",
        }
    }
}

impl Observation {
    pub(super) fn with_risk(self, risk: Risk) -> Self {
        Self { risk: Some(risk), ..self }
    }

    /// The finding's own risk, and those that follow from its subject and severity.
    fn risks(&self) -> impl Iterator<Item = Risk> {
        let is_serious = self.severity <= Severity::Warning;
        // Other blockers lead to a VM.
        let refuses_push = self.severity == Severity::Blocker && self.requires == MigrationPath::Paas;
        let implied = [
            refuses_push.then_some(Risk::Refused),
            (self.subject == Subject::Password && is_serious).then_some(Risk::DefaultPasswords),
            (self.subject == Subject::PersonalData).then_some(Risk::PersonalData),
            (self.subject == Subject::PersonalData && is_serious).then_some(Risk::SpecialData),
        ];
        implied.into_iter().flatten().chain(self.risk)
    }
}

impl Analysis {
    /// The titles of the risks from which the level of risk is computed.
    pub fn risks(&self) -> Vec<&'static str> {
        let mut risks: BTreeSet<Risk> = self.findings.iter().flat_map(Observation::risks).collect();
        if self.path == MigrationPath::Iaas && self.database.is_some() {
            risks.insert(Risk::UnmanagedDatabase);
        }
        risks.into_iter().map(Risk::title).collect()
    }

    pub(super) fn risk_level(&self) -> Level {
        let risks = self.risks();
        if risks.contains(&Risk::Refused.title()) {
            return Level::High;
        }

        match risks.len() {
            0 => Level::Low,
            1 | 2 => Level::Medium,
            _ => Level::High,
        }
    }
}
