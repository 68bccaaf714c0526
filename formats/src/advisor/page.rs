//! One HTML page without scripts or links to other files, for a reader who is not an engineer.

use maud::{DOCTYPE, Html, html};

use super::{
    Survey,
    report::{Analysis, MigrationPath, Observation, Severity, sentence, size},
};

const STYLE: &str = "
body { margin: 0; background: #f7f7f4; color: #22292f; font: 16px/1.55 system-ui, sans-serif }
main { max-width: 54rem; margin: 0 auto; padding: 2.5rem 1.25rem; overflow-wrap: anywhere }
h1 { font-size: 1.8rem; margin: 0 0 .25rem } h2 { font-size: 1.3rem; margin: 0 } h3 { font-size: 1rem; margin: 1.75rem 0 .4rem }
section { background: #fff; border: 1px solid #dfe1dc; border-radius: 8px; padding: 1.5rem; margin: 1.5rem 0 }
.path { font-size: 1.15rem; font-weight: 600; color: #1f5673; margin: .75rem 0 0 } .path + p { margin-top: .1rem }
.quiet, dt, th { color: #59636b } .quiet, code { font-size: .875rem } code { color: #59636b }
dl { display: flex; flex-wrap: wrap; gap: .75rem 2.5rem; margin: 1.25rem 0 .5rem } dt { font-size: .875rem } dd { margin: 0; font-weight: 600 }
ul.quiet { margin-top: 1rem } ul { margin: 0; padding-left: 1.2rem } li { margin: .35rem 0 } a { color: #1f5673 }
.wide { overflow-x: auto } table { width: 100%; border-collapse: collapse; overflow-wrap: normal; margin-top: .75rem }
th { font-size: .875rem; font-weight: 500 } th, td { text-align: left; vertical-align: top; padding: .5rem 1rem .5rem 0; border-bottom: 1px solid #e8eae5 }
details { margin-top: 1.5rem } summary { cursor: pointer; font-weight: 600 }
@media print { body { background: none } section { border: 0; padding: 0 } }
";

/// Renders the page. With several applications, it starts with their ranking.
pub fn page(survey: &Survey) -> String {
    let is_ranked = survey.applications.len() != 1 || !survey.skipped.is_empty();
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'";
                title { "Migration advice" }
                style { (Html::from_already_escaped_const(STYLE)) }
            }
            body { main {
                h1 { "Migration advice" }
                p.quiet { "From reading the files. Nothing was run, so confirm this advice in a trial." }
                @if is_ranked { (ranking(survey)) }
                @for analysis in &survey.applications { (application(analysis)) }
            } }
        }
    };

    page.into_string()
}

fn ranking(survey: &Survey) -> Html {
    html! {
        section {
            h2 { "Where to start" }
            p { "The services with the least effort and risk come first." }
            div.wide { table {
                tr { th { "Service" } th { "Path" } th { "Effort" } th { "Risk" } th { "Memory" } th { "Storage" } }
                @for analysis in &survey.applications {
                    tr {
                        td { a href={ "#" (analysis.name) } { (analysis.name) } }
                        td { (analysis.title()) }
                        td { (analysis.effort.word()) }
                        td { (analysis.risk.word()) }
                        td { (size(analysis.capacity.memory_mib)) }
                        td { (size(analysis.capacity.storage_mib)) }
                    }
                }
            } }
            ul.quiet {
                @for path in [MigrationPath::Paas, MigrationPath::IaasDbaas, MigrationPath::Iaas] {
                    li { strong { (path.title()) ": " } (path.meaning()) }
                }
            }
            p { "Together they need about " (survey.capacity.summary()) "." }
            p.quiet { (survey.capacity.basis) }
            @if !survey.skipped.is_empty() {
                h3 { "Not analysed" }
                ul { @for skipped in &survey.skipped { li { (skipped.package) ": " (skipped.error) } } }
            }
        }
    }
}

fn application(analysis: &Analysis) -> Html {
    let capacity = &analysis.capacity;
    let risks = analysis.risks();
    let warnings = analysis.with_severity(Severity::Warning);
    let mut subjects: Vec<&str> = warnings.iter().map(|warning| warning.subject.title()).collect();
    subjects.dedup();

    html! {
        section id=(analysis.name) {
            h2 { (analysis.name) }
            p.path { "Recommended: " (analysis.title()) }
            p { (analysis.path.meaning()) }
            dl {
                div { dt { "Effort" } dd { (analysis.effort.word()) } }
                div { dt { "Risk" } dd { (analysis.risk.word()) } }
                div { dt { "Processors" } dd { (capacity.vcpus) } }
                div { dt { "Memory" } dd { (size(capacity.memory_mib)) } }
                div { dt { "Storage" } dd { (size(capacity.storage_mib)) } }
            }
            p.quiet { (capacity.basis) }
            h3 { "Why" }
            ul { @for reason in &analysis.reasons { li { (reason) } } }
            @if !risks.is_empty() {
                h3 { "Risks" }
                ul { @for risk in risks { li { (sentence(&risk.into())) } } }
            }
            @if !subjects.is_empty() {
                h3 { "Work before going live" }
                p { "Your technical staff have to check: " (subjects.join(", ")) "." }
            }
            h3 { "What this analysis cannot tell" }
            ul { @for unknown in &analysis.unknown { li { (unknown) } } }
            details {
                summary { "Findings for technical staff (" (analysis.findings.len()) ")" }
                @for (heading, found) in analysis.sections() { (findings(heading, &found)) }
            }
        }
    }
}

fn findings(heading: &str, findings: &[&Observation]) -> Html {
    html! {
        @if !findings.is_empty() {
            h3 { (heading) }
            ul { @for finding in findings {
                li {
                    strong { (finding.subject.title()) ": " }
                    (finding.message) ". " (sentence(&finding.advice))
                    br;
                    code { (finding.place()) }
                }
            } }
        }
    }
}
