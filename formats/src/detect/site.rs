//! A site that a bundler builds from its sources.
//!
//! It needs npm, so it gets the runtime `node`. The front server sends the built files. The process answers the other paths with
//! the index page, in which the site's own router takes over.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

use super::{
    Detection, Topic,
    index::{Index, pattern},
};
use crate::{path, texts};

const BUILD_COMMAND: &str = "npm run build";
/// The bundlers other than Vite, each with the directory of its result.
const OUTPUTS: [(&str, &str); 3] =
    [("react-scripts", "build"), ("@vue/cli-service", "dist"), ("parcel", "dist")];
const VITE_FILES: [&str; 4] = ["vite.config.js", "vite.config.ts", "vite.config.mjs", "vite.config.mts"];
/// The process, for a shell. A path whose name has an extension is a missing file.
const COMMAND: &str = concat!(
    r#"exec node -e 'const page = fs.readFileSync("OUTPUT/index.html"); "#,
    r#"http.createServer((request, response) => path.extname(request.url.split("?")[0]) "#,
    r#"? response.writeHead(404).end() "#,
    r#": response.writeHead(200, { "Content-Type": "text/html" }).end(page)).listen(process.env.PORT)'"#,
);

static VITE_OUTPUT: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"(?m)^[^/\n]*\boutDir\s*:\s*["']([A-Za-z0-9_./-]+)["']"#));

pub(super) struct Site {
    /// The directory of the built files.
    output: String,
}

impl Site {
    /// Returns `None` unless the package has a script that builds a site, and its result can be located.
    pub(super) fn find(index: &Index<'_>, manifest: &Value) -> Option<Self> {
        let uses = |name: &str| {
            ["dependencies", "devDependencies"].iter().any(|list| manifest[list].get(name).is_some())
        };
        if !manifest["scripts"]["build"].is_string() {
            return None;
        }

        // Frameworks that use Vite and need a server have no page in their root.
        let output = if uses("vite") && index.has("index.html") {
            let settings = index.first_of(&VITE_FILES).map(|file| index.text(file)).unwrap_or_default();
            let stated = VITE_OUTPUT.captures(&settings).and_then(|found| found.get(1));
            path::normalise(stated.map_or("dist", |directory| directory.as_str())).ok()?
        } else {
            let (_, output) = OUTPUTS.into_iter().find(|(bundler, _)| uses(bundler))?;
            output.to_owned()
        };
        (!output.is_empty()).then_some(Self { output })
    }

    pub(super) fn command(&self) -> String {
        COMMAND.replace("OUTPUT", &self.output)
    }

    pub(super) fn configure(self, detection: &mut Detection) {
        detection.note(
            Topic::Build,
            "package.json",
            texts::site_built_and_served(&BUILD_COMMAND, &self.output),
        );
        detection.settings.build = Some(BUILD_COMMAND.to_owned());
        detection.settings.command = Some(self.command());
        detection.settings.static_dirs.insert("/".to_owned(), self.output);
    }
}
