//! Which runtimes a node's own packages provide.

use std::{collections::BTreeMap, fs, io, path::Path};

use scp_model::{
    app::{Runtime, order::Work, settings::AppSupport},
    unit::root::{self, Software},
};

use crate::{layout::Spec, tree::Tree};

/// The first process of every sandbox, whatever its root contains: a static program that only reaps orphans.
pub(crate) const INIT: &str = "/usr/bin/catatonit";
pub(super) const CATALINA: &str = "/usr/share/tomcat10/bin/catalina.sh";
const SKOPEO: &str = "/usr/bin/skopeo";
const MIGRATION_DIR: &str = "/usr/share/tomcat-jakartaee-migration/lib";

/// The Debian packages that provide a runtime on this node's Debian release. The first package determines the
/// runtime's version.
pub fn packages(runtime: Runtime) -> Vec<String> {
    let software = Software::Language(runtime);
    let suite = scp_host::os::suite();
    let own = software.recipes().find(|recipe| recipe.suite.codename() == suite);
    let version = own.or(software.recipes().next_back()).map_or("", |recipe| recipe.version);
    root::packages(software, version).into_iter().chain(["catatonit".to_owned()]).collect()
}

/// Finds the library with which Tomcat converts applications from `javax` to `jakarta`. Its file name varies with its version.
pub(super) fn migration_tool(programs: &Tree) -> Option<String> {
    let name = programs.list(MIGRATION_DIR).into_iter().rfind(|name| name.ends_with("-shaded.jar"))?;
    Some(format!("{MIGRATION_DIR}/{name}"))
}

/// The version in the name of the runtime's installed Debian package, or an empty string if the name has
/// none. `None` if the runtime is not installed.
fn installed(runtime: Runtime, node: &Tree) -> Option<String> {
    if !node.has(INIT) {
        return None;
    }

    let has = |paths: &[&str]| paths.iter().all(|path| node.has(path));
    let has_apache = has(&["/usr/sbin/apache2", "/etc/mime.types"]);
    let target = |link: &str| Some(fs::canonicalize(link).ok()?.to_str()?.to_owned());
    let is_installed = match runtime {
        Runtime::Php if has_apache => return super::php::version(node),
        Runtime::Php => false,
        Runtime::Java if node.has(CATALINA) && migration_tool(node).is_some() => {
            // The path is like `/usr/lib/jvm/java-17-openjdk-amd64/bin/java`.
            let java = target("/usr/bin/java")?;
            return Some(java.split('-').nth(1).unwrap_or_default().to_owned());
        }
        Runtime::Static => has_apache,
        Runtime::Python => {
            node.has(target("/usr/bin/python3")?.replace("/bin/", "/lib/") + "/ensurepip/__main__.py")
        }
        Runtime::Node => has(&["/usr/bin/node", "/usr/bin/npm"]),
        Runtime::Oci => true,
        // Ruby never runs from the node's packages, because it needs a compiler, which servers should not have.
        Runtime::Java | Runtime::Ruby => false,
    };

    is_installed.then(String::new)
}

/// The runtimes that this node has, with their versions. It reads dpkg's database, so call it seldom.
pub fn runtimes() -> BTreeMap<Runtime, String> {
    let Ok(node) = Tree::rooted(Path::new("/"), None) else { return BTreeMap::new() };
    let status = fs::read_to_string("/var/lib/dpkg/status").unwrap_or_default();
    let version = |runtime, series: &str| {
        let heading = format!("Package: {}\n", root::packages(Software::Language(runtime), series).first()?);
        let package = status.split("\n\n").find(|package| package.starts_with(&heading))?;
        let version = package.lines().find_map(|line| line.strip_prefix("Version: "))?;
        // Debian's versions look like `1:8.2.7+dfsg-1`. Drop the epoch and the suffixes.
        let without_epoch = version.rsplit(':').next()?;
        Some(without_epoch.split(['-', '+', '~']).next()?.to_owned())
    };

    let available =
        Runtime::ALL.into_iter().filter_map(|runtime| Some((runtime, installed(runtime, &node)?)));
    available
        .map(|(runtime, series)| (runtime, version(runtime, &series).unwrap_or_else(|| "unknown".into())))
        .collect()
}

/// Fails if the node lacks packages that the instance needs, or has them in another version.
pub(crate) fn check(spec: &Spec) -> io::Result<()> {
    let order = &spec.order;
    let program = &spec.order.program;
    if program.is_pulled() && matches!(order.work, Work::Build(_)) && !Path::new(SKOPEO).exists() {
        let why = "this server cannot pull images; as root on each server: apt install --no-install-recommends skopeo";
        return Err(io::Error::other(why));
    }

    let has_root = order.root.and(spec.inputs.root.as_ref()).is_some();
    let support =
        || AppSupport { runtimes: runtimes(), suite: Some(scp_host::os::suite()), ..Default::default() };
    let is_available = if has_root { Path::new(INIT).exists() } else { support().serves(program) };
    if is_available {
        return Ok(());
    }

    let missing_root = if has_root { None } else { program.root_spec() };
    Err(io::Error::other(match missing_root {
        Some(root) if root.recipe().is_none() => {
            format!("the city has no runtime {root}; an administrator adds it: scpctl app runtime add {root}")
        }
        Some(root) => {
            format!("this server lacks the runtime {root}; have the city build it: scpctl app runtime update")
        }
        None => format!(
            "this server lacks the {} runtime; as root on each server: apt install --no-install-recommends {}",
            program.runtime,
            packages(if has_root { Runtime::Oci } else { program.runtime }).join(" ")
        ),
    }))
}
