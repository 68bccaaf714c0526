//! Compares the language version that the code needs with the available runtimes.

use std::sync::LazyLock;

use regex::Regex;
use scp_model::{
    app::Runtime,
    unit::root::{Recipe, Software},
};
use serde_json::Value;

use super::{
    Scope,
    native::IMAGE_ADVICE,
    report::{Findings, Observation, SourceLine, Subject},
};
use crate::{
    Detection, Settings, Topic,
    detect::{
        index::pattern,
        php::version::{Need, Versions},
        requirement::Requirement,
    },
};

/// Deployment descriptors of other application servers, which Tomcat does not read.
const APPLICATION_SERVERS: [(&str, &str); 6] = [
    ("ejb-jar.xml", "Enterprise JavaBeans"),
    ("jboss-service.xml", "JBoss services"),
    ("jboss-deployment-structure.xml", "modules of JBoss"),
    ("jboss-app.xml", "JBoss"),
    ("weblogic-application.xml", "WebLogic"),
    ("glassfish-resources.xml", "resources of GlassFish"),
];

static PYTHON_2: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"(?m)^[ \t]*(?:print +["'\w]|except +[\w.]+ *, *\w+ *:|import +(?:urllib2|ConfigParser|cPickle)\s*$)"#,
    )
});

/// Returns the runtime's name, if one fits. Chooses PHP 7.4 in the settings if the code needs it.
pub(super) fn inspect(
    scope: &Scope<'_>,
    detection: &Detection,
    settings: &mut Settings,
    findings: &mut Findings,
) -> Option<String> {
    let runtime = scope.runtime?;
    if let Some(required) = &detection.requirement {
        select_version(scope, runtime, required, settings, findings);
    }

    match runtime {
        Runtime::Php => php(scope, &detection.php, settings, findings),
        Runtime::Python => python(scope, findings),
        Runtime::Java => java(scope, findings),
        Runtime::Oci => findings.note_unknown("What is inside the image: its layers are not read."),
        Runtime::Static | Runtime::Node | Runtime::Ruby => {}
    }

    if findings.all.iter().any(|finding| finding.severity == super::Severity::Blocker) {
        return None;
    }

    let choice = settings.runtime.as_ref()?;
    let version = choice
        .root
        .as_ref()
        .and_then(|name| Recipe::named(name.as_str()))
        .map_or("", |recipe| recipe.version);
    let provided = match runtime {
        Runtime::Php => format!("PHP {version} in Apache"),
        Runtime::Python => format!("Python {version}"),
        Runtime::Node => format!("Node {version}"),
        Runtime::Ruby => format!("Ruby {version} with Puma"),
        Runtime::Java => format!("Java {version} with Tomcat 10 for a WAR"),
        Runtime::Static => "Apache".into(),
        Runtime::Oci => "the image's own software".into(),
    };

    let provided = provided.split_whitespace().collect::<Vec<_>>().join(" ");
    let note = Observation::note(Subject::Runtime, format!("the runtime {choice} fits: {provided}"));
    let evidence = detection.findings.iter().find(|finding| finding.topic == Topic::Runtime);
    findings.add(Observation { file: evidence.map(|finding| finding.file.clone()), ..note });
    Some(choice.to_string())
}

/// Selects the newest runtime version that meets the package's requirement. No selection is needed if all
/// versions that still get security updates meet it.
fn select_version(
    scope: &Scope<'_>,
    runtime: Runtime,
    required: &Requirement,
    settings: &mut Settings,
    findings: &mut Findings,
) {
    let recipes = || Software::Language(runtime).recipes();
    let is_stated = settings.runtime.as_ref().is_some_and(|choice| choice.root.is_some());
    if is_stated || recipes().rev().take(2).all(|recipe| required.admits(recipe.version)) {
        return;
    }

    let message = format!("the package requires {runtime} {}", required.constraint);
    let observation = match recipes().rfind(|recipe| required.admits(recipe.version)) {
        Some(recipe) => {
            settings.runtime = recipe.name().as_str().parse().ok();
            Observation::note(Subject::Runtime, message)
        }
        None => {
            let versions: Vec<&str> = recipes().map(|recipe| recipe.version).collect();
            let message = format!("{message}, and the runtimes have {}", versions.join(", "));
            Observation::needs_vm(Subject::Runtime, message, IMAGE_ADVICE)
        }
    };
    findings.add(observation.at(scope.place_of(&required.file, &required.constraint)));
}

fn php(scope: &Scope<'_>, found: &Versions, settings: &mut Settings, findings: &mut Findings) {
    const REPLACE: &str = "Replace it, and analyse the package again: PaaS may then fit";
    const UNUSED: &str = "The rest of the code suggests that this is unused. Check that in the trial";

    if scope.index.has("composer.json")
        && serde_json::from_str::<Value>(&scope.index.text("composer.json")).is_err()
    {
        let warning = Observation::warning(
            Subject::Settings,
            "it is not valid JSON, so its requirements are unknown",
            "Correct it",
        );
        findings.add(warning.at(SourceLine::file("composer.json")));
    }

    if found.need == Need::Php74 {
        settings.runtime = "php7.4".parse().ok();
    }

    let is_old = settings.runtime.as_ref().is_some_and(|choice| choice.to_string() == "php7.4");
    if found.need == Need::Older {
        findings.note_unknown("Where to get a PHP that is old enough: the oldest runtime is 7.4.");
    }

    for construct in &found.constructs {
        // Omit the class's name, so that all old-style constructors merge into one finding.
        let is_constructor = construct.description.contains("constructor of");
        let message = if is_constructor {
            "PHP 8 does not call a constructor that is named like its class"
        } else {
            &construct.description
        };

        let observation = match (construct.removed_in, found.need) {
            (7, Need::Older) => Observation::needs_vm(Subject::Runtime, message, REPLACE),
            (8, _) if is_old || found.need == Need::Older => Observation::note(Subject::Runtime, message),
            _ => Observation::warning(Subject::Runtime, message, UNUSED).suspected(),
        };
        findings.add(observation.at(SourceLine { file: construct.file.clone(), line: construct.line }));
    }

    if is_old {
        let first = found.constructs.iter().find(|construct| construct.removed_in == 8);
        let warning = Observation::warning(
            Subject::Runtime,
            "the application needs PHP 7.4, which gets no security updates",
            "Plan an upgrade to PHP 8",
        );

        findings.add(Observation {
            file: first.map(|construct| construct.file.clone()),
            line: first.and_then(|construct| construct.line),
            ..warning
        });
    }
}

fn python(scope: &Scope<'_>, findings: &mut Findings) {
    let files = scope.index.own_with_extension(&["py"]);
    let old_syntax = |file: &&str| {
        let text = Some(scope.index.text(file)).filter(|text| PYTHON_2.is_match(text))?;
        let source = super::Source::new(file, super::Syntax::Python, text);
        // An indented import is probably conditional, with a fallback.
        let is_certain = |found: &regex::Match<'_>| {
            found.as_str().starts_with("import") || !found.as_str().contains("import")
        };
        PYTHON_2.find_iter(&source.code).find(is_certain).map(|found| SourceLine::of(&source, found.start()))
    };

    for place in files.iter().filter_map(old_syntax) {
        let is_optional = scope.is_optional(&place.file);
        let advice = "Port it to Python 3, and analyse the package again";
        let blocker =
            Observation::needs_vm(Subject::Runtime, "the code is written for Python 2", advice).at(place);
        findings.add(if is_optional { blocker.optional() } else { blocker });
    }
}

fn java(scope: &Scope<'_>, findings: &mut Findings) {
    for (name, feature) in APPLICATION_SERVERS {
        if let Some(file) = scope.index.own_named(name).first() {
            let message = format!("the application uses {feature}, which Tomcat lacks");
            let advice = "Install its application server in the VM";
            findings.add(Observation::needs_vm(Subject::Runtime, message, advice).at(SourceLine::file(file)));
        }
    }

    if scope.index.files.iter().any(|file| file.ends_with(".jar") || file.ends_with(".war")) {
        findings
            .note_unknown("What the JAR and WAR files inside the package need: only their names are read.");
    }
}
