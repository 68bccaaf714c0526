//! Reports for a terminal.

use super::{
    Survey,
    report::{Analysis, Capacity, Observation, Severity, Subject, sentence, size},
};

/// Maximum findings shown per subject and severity. JSON and the page have all of them.
const SHOWN_MAX: usize = 8;

impl Capacity {
    pub(super) fn summary(&self) -> String {
        format!(
            "{} vCPU, {} of memory, {} of storage",
            self.vcpus,
            size(self.memory_mib),
            size(self.storage_mib)
        )
    }
}

/// Joins lines and removes control characters, so that a package's text cannot control the terminal.
fn joined(lines: &[String]) -> String {
    lines.iter().map(|line| line.trim_end().replace(char::is_control, "?") + "\n").collect()
}

impl Analysis {
    /// Returns the findings of this severity, except those that are only suspected.
    pub(super) fn with_severity(&self, severity: Severity) -> Vec<&Observation> {
        self.findings.iter().filter(|finding| finding.severity == severity && !finding.is_suspected).collect()
    }

    /// Returns all findings, grouped by section heading.
    pub(super) fn sections(&self) -> [(&'static str, Vec<&Observation>); 4] {
        let mut suspected: Vec<&Observation> =
            self.findings.iter().filter(|finding| finding.is_suspected).collect();
        suspected.sort_by_key(|finding| finding.subject);

        [
            ("What decides the path", self.with_severity(Severity::Blocker)),
            ("What to do or check", self.with_severity(Severity::Warning)),
            ("Also found", self.with_severity(Severity::Note)),
            ("Only suspected, and not counted", suspected),
        ]
    }

    pub fn to_text(&self) -> String {
        let mut lines = vec![format!("{}: {}", self.name, self.title()), self.path.meaning().to_owned()];
        lines.extend(self.reasons.iter().map(|reason| format!("  - {reason}")));

        let risks = self.risks().join(", ");
        let risks = if risks.is_empty() { risks } else { format!("({risks})") };
        lines.extend([
            String::new(),
            format!("Effort:   {}", self.effort.word()),
            format!("Risk:     {} {risks}", self.risk.word()),
            format!("Capacity: {}", self.capacity.summary()),
            format!("          {}", self.capacity.basis),
        ]);

        // Show all findings for a Compose file, so that the report covers each of its keys.
        let shown_max = if self.settings.compose.file.is_some() { usize::MAX } else { SHOWN_MAX };
        for (heading, findings) in self.sections() {
            if !findings.is_empty() {
                lines.extend([String::new(), format!("{heading}:")]);
            }
            for group in findings.chunk_by(|a, b| a.subject == b.subject) {
                add_group(group[0].subject, group, shown_max, &mut lines);
            }
        }

        lines.extend([String::new(), "What this analysis cannot tell:".to_owned()]);
        lines.extend(self.unknown.iter().map(|unknown| format!("  - {unknown}")));
        joined(&lines)
    }
}

fn add_group(subject: Subject, findings: &[&Observation], shown_max: usize, lines: &mut Vec<String>) {
    lines.push(format!("  {}", subject.title()));
    let is_folded = findings.len().saturating_sub(shown_max) > 1;
    let shown = if is_folded { &findings[..shown_max] } else { findings };
    for (position, finding) in shown.iter().enumerate() {
        let place = finding.place();
        lines.push(format!("    {place}{}{}", if place.is_empty() { "" } else { ": " }, finding.message));
        // Print advice that several findings share only once, after the last of them.
        if !finding.advice.is_empty()
            && shown.get(position + 1).is_none_or(|next| next.advice != finding.advice)
        {
            lines.push(format!("      {}", sentence(&finding.advice)));
        }
    }

    if is_folded {
        lines.push(format!("    and {} more; --output json lists all", findings.len() - shown_max));
    }
}

/// Returns a line for each row, with two spaces after the widest cell of each column.
fn align_columns<const COLUMNS: usize>(rows: &[[String; COLUMNS]]) -> Vec<String> {
    let mut lines = vec![String::new(); rows.len()];
    for column in 0..COLUMNS {
        let width = rows.iter().map(|row| row[column].len()).max().unwrap_or_default() + 2;
        for (line, row) in lines.iter_mut().zip(rows) {
            line.push_str(&format!("{:width$}", row[column]));
        }
    }
    lines
}

impl Survey {
    pub fn to_text(&self) -> String {
        let mut rows = vec![
            ["NAME", "PATH", "RUNTIME", "DATABASE", "EFFORT", "RISK", "VCPUS", "MEMORY", "STORAGE"]
                .map(String::from),
        ];

        rows.extend(self.applications.iter().map(|application| {
            [
                application.name.clone(),
                application.title().to_owned(),
                application.runtime.as_deref().unwrap_or("-").to_owned(),
                application.database.as_ref().map_or("-", |database| database.product).to_owned(),
                application.effort.word().to_owned(),
                application.risk.word().to_owned(),
                application.capacity.vcpus.to_string(),
                size(application.capacity.memory_mib),
                size(application.capacity.storage_mib),
            ]
        }));

        let mut lines = align_columns(&rows);
        lines.extend([
            String::new(),
            format!("Together: {}.", self.capacity.summary()),
            self.capacity.basis.clone(),
        ]);

        for skipped in &self.skipped {
            lines.push(format!("Not analysed: {}: {}", skipped.package, skipped.error));
        }
        joined(&lines)
    }
}
