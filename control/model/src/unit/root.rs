//! Roots: the named root file systems in which applications and database engines run.
//!
//! A name such as `php8.4` or `postgres17` stands for one version from one Debian release, whatever the servers run. A server's
//! own packages serve where they are that version. Otherwise the city builds the root from its [`Recipe`], and stores it as an
//! archive. See [decision 62](../../../../docs/decisions/0062-runtimes-are-named-roots.md).

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};

use crate::{
    Digest, ImageId, Name, ProjectId, Timestamp, app::Runtime, database::Engine, image::ImageContent,
};

/// The placeholder project that owns the root file systems that the city builds. No real project has this id.
pub const OWNER: ProjectId = ProjectId::from_u128(0);
/// Maximum number of additional Debian packages in one root file system.
pub const PACKAGES_MAX: usize = 32;
/// The list of a root's installed packages, relative to the root.
pub const DPKG_STATUS: &str = "var/lib/dpkg/status";

/// A Debian release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Suite {
    Bullseye,
    Bookworm,
    Trixie,
}

impl Suite {
    pub const fn codename(self) -> &'static str {
        match self {
            Self::Bullseye => "bullseye",
            Self::Bookworm => "bookworm",
            Self::Trixie => "trixie",
        }
    }

    pub const fn number(self) -> u8 {
        match self {
            Self::Bullseye => 11,
            Self::Bookworm => 12,
            Self::Trixie => 13,
        }
    }

    /// The end of Debian's long-term support, and with it of security updates.
    pub const fn supported_until(self) -> Timestamp {
        match self {
            Self::Bullseye => SEPTEMBER_2026,
            Self::Bookworm => JULY_2028,
            Self::Trixie => JULY_2030,
        }
    }
}

const SEPTEMBER_2026: Timestamp = Timestamp(1_788_220_800_000);
const JULY_2028: Timestamp = Timestamp(1_846_022_400_000);
const JULY_2030: Timestamp = Timestamp(1_909_094_400_000);

/// The language runtime or database engine that a root file system provides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Software {
    Language(Runtime),
    Engine(Engine),
}

impl Software {
    /// The prefix of the names of this software's roots.
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::Language(runtime) => runtime.word(),
            Self::Engine(Engine::Postgres) => "postgres",
            Self::Engine(Engine::Mysql) => "mariadb",
        }
    }

    /// The recipes for this software, oldest version first.
    pub fn recipes(self) -> impl DoubleEndedIterator<Item = &'static Recipe> {
        RECIPES.iter().filter(move |recipe| recipe.software == self)
    }

    /// The recipe for applications and databases that record no version: the one of Debian 12, the only
    /// system that release 0.3 ran on.
    pub fn original(self) -> Option<&'static Recipe> {
        self.recipes().find(|recipe| recipe.suite == Suite::Bookworm)
    }
}

/// How the root file system for one version of a runtime or database engine is built.
#[derive(Debug, PartialEq, Eq)]
pub struct Recipe {
    pub software: Software,
    pub version: &'static str,
    pub suite: Suite,
    /// The month, as `YYYY-MM`, in which the software's own project stops maintaining this version.
    pub upstream_end: &'static str,
}

const fn language(runtime: Runtime, version: &'static str, suite: Suite, end: &'static str) -> Recipe {
    Recipe { software: Software::Language(runtime), version, suite, upstream_end: end }
}

const fn engine(engine: Engine, version: &'static str, suite: Suite, end: &'static str) -> Recipe {
    Recipe { software: Software::Engine(engine), version, suite, upstream_end: end }
}

/// The root file systems that the city can build. A recipe never changes its Debian release, because
/// different collations would break existing database indexes.
pub const RECIPES: [Recipe; 15] = [
    language(Runtime::Php, "7.4", Suite::Bullseye, "2022-11"),
    language(Runtime::Php, "8.2", Suite::Bookworm, "2026-12"),
    language(Runtime::Php, "8.4", Suite::Trixie, "2028-12"),
    language(Runtime::Python, "3.11", Suite::Bookworm, "2027-10"),
    language(Runtime::Python, "3.13", Suite::Trixie, "2029-10"),
    language(Runtime::Node, "18", Suite::Bookworm, "2025-04"),
    language(Runtime::Node, "20", Suite::Trixie, "2026-04"),
    language(Runtime::Java, "17", Suite::Bookworm, "2027-10"),
    language(Runtime::Java, "21", Suite::Trixie, "2029-12"),
    language(Runtime::Ruby, "3.1", Suite::Bookworm, "2025-03"),
    language(Runtime::Ruby, "3.3", Suite::Trixie, "2027-03"),
    engine(Engine::Postgres, "15", Suite::Bookworm, "2027-11"),
    engine(Engine::Postgres, "17", Suite::Trixie, "2029-11"),
    engine(Engine::Mysql, "10.11", Suite::Bookworm, "2028-02"),
    engine(Engine::Mysql, "11.8", Suite::Trixie, "2028-06"),
];

/// The engines that no Debian release has, which the city cannot build. An administrator adds each from an image that has its
/// programs where Debian's packages have them. The suite is that of the stock image.
pub const ADDED_ENGINES: [Recipe; 1] = [engine(Engine::Postgres, "18", Suite::Trixie, "2030-11")];

/// The Debian packages of a runtime or database engine; `{v}` stands for its version. The first package is
/// the one that carries that version.
const fn package_list(software: Software) -> &'static str {
    match software {
        Software::Language(Runtime::Php) => {
            "libapache2-mod-php{v} php{v}-cli php{v}-apcu php{v}-bcmath php{v}-curl php{v}-gd php{v}-intl php{v}-ldap \
             php{v}-mbstring php{v}-mysql php{v}-pgsql php{v}-sqlite3 php{v}-xml php{v}-zip composer media-types msmtp"
        }
        Software::Language(Runtime::Python) => "python3 python3-venv libpq5 media-types msmtp",
        Software::Language(Runtime::Node) => "nodejs npm msmtp",
        Software::Language(Runtime::Java) => {
            "openjdk-{v}-jre-headless tomcat10-common tomcat-jakartaee-migration msmtp"
        }
        // Include a compiler, because most gems of a web application have parts in C.
        Software::Language(Runtime::Ruby) => {
            "ruby ruby-bundler ruby-dev puma ruby-rack gcc g++ make pkgconf libpq-dev libmariadb-dev libyaml-dev msmtp"
        }
        Software::Language(Runtime::Static) => "apache2-bin media-types",
        Software::Language(Runtime::Oci) => "runc msmtp",
        // Include all locales: a column can name any collation of the server on which it was created.
        Software::Engine(Engine::Postgres) => "postgresql-{v} postgresql-{v}-postgis-3 locales-all zstd",
        Software::Engine(Engine::Mysql) => "mariadb-server-core mariadb-backup mariadb-client zstd",
    }
}

/// The Debian packages of a version of a software.
pub fn packages(software: Software, version: &str) -> Vec<String> {
    package_list(software).split_whitespace().map(|name| name.replace("{v}", version)).collect()
}

impl Recipe {
    pub fn named(name: &str) -> Option<&'static Self> {
        RECIPES.iter().find(|recipe| name.strip_prefix(recipe.software.prefix()) == Some(recipe.version))
    }

    /// The engine of a root's name, whether the city can build it or not.
    pub fn of_engine(name: &str) -> Option<&'static Self> {
        Engine::ALL.into_iter().flat_map(Engine::recipes).find(|recipe| recipe.name().as_str() == name)
    }

    pub fn is_buildable(&self) -> bool {
        RECIPES.contains(self)
    }

    pub fn name(&self) -> Name {
        Name::new(format!("{}{}", self.software.prefix(), self.version)).expect("a recipe has a valid name")
    }

    /// Whether a full version, such as `8.2.28`, is of this recipe's series.
    pub fn has_version(&self, full: &str) -> bool {
        full.strip_prefix(self.version).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    }

    /// The server program of an engine, relative to its root. `None` if the recipe is for a language.
    pub fn engine_program(&self) -> Option<String> {
        match self.software {
            Software::Engine(Engine::Postgres) => {
                Some(format!("usr/lib/postgresql/{}/bin/postgres", self.version))
            }
            Software::Engine(Engine::Mysql) => Some("usr/sbin/mariadbd".into()),
            Software::Language(_) => None,
        }
    }

    /// Returns the engine version listed in a [`DPKG_STATUS`] file if it is not of this recipe's series. File
    /// paths cannot show this, because all MariaDB series use the same paths.
    pub fn other_version<'a>(&self, dpkg_status: &'a str) -> Option<&'a str> {
        let heading = format!("Package: {}\n", packages(self.software, self.version).first()?);
        let package = dpkg_status.split("\n\n").find(|package| package.starts_with(&heading))?;
        let version = package.lines().find_map(|line| line.strip_prefix("Version: "))?;
        // A Debian version may start with an epoch, as in `1:10.11.6`.
        version.rsplit(':').next().filter(|version| !self.has_version(version))
    }

    pub fn is_end_of_life(&self, now: Timestamp) -> bool {
        now >= self.suite.supported_until()
    }

    /// Packages that are included in a built root file system, but not required of a server that uses its own
    /// packages.
    fn optional_packages(&self) -> &'static str {
        match (self.software, self.version) {
            // Java needs these packages to render text, and Debian 13's JRE does not depend on them.
            (Software::Language(Runtime::Java), _) => {
                "libharfbuzz0b libfreetype6 fontconfig fonts-dejavu-core"
            }
            // Debian 12 has no pgvector.
            (Software::Engine(Engine::Postgres), "17") => "postgresql-17-pgvector",
            (Software::Language(_) | Software::Engine(_), _) => "",
        }
    }

    /// An extra `mmdebstrap` argument that retries a failed build from Debian's last point release. This is
    /// needed because mirrors drop the updates of a Debian release whose support has ended.
    pub fn fallback_argument(&self) -> Option<&'static str> {
        let hook = r#"--setup-hook=sed -i -E '/ bullseye-(security|updates) /d' "$1/etc/apt/sources.list""#;
        (self.suite == Suite::Bullseye).then_some(hook)
    }

    /// The arguments with which `mmdebstrap` writes the root to its standard output, as a tar archive. Without a mirror it
    /// uses Debian's own.
    pub fn mmdebstrap_arguments(&self, further: &BTreeSet<String>, mirror: Option<&str>) -> Vec<String> {
        let options = [
            "--variant=essential",
            "--format=tar",
            // Without this option, apt treats an unknown package name as a regular expression.
            "--aptopt=APT::Cmd::Pattern-Only \"true\"",
            "--aptopt=Acquire::Retries \"2\"",
            "--dpkgopt=force-unsafe-io",
            "--dpkgopt=path-exclude=/usr/share/man/man*/*",
            "--dpkgopt=path-exclude=/usr/share/doc/*",
            "--dpkgopt=path-include=/usr/share/doc/*/copyright",
            "--essential-hook=mkdir -p \"$1/etc/postgresql-common/createcluster.d\" && \
             echo 'create_main_cluster = false' >\"$1/etc/postgresql-common/createcluster.d/scp.conf\"",
            // All tenants can read a root file system, so remove private keys and everything about the
            // machine that built it.
            "--customize-hook=cd \"$1/etc\" && rm -f ssl/private/* hostname resolv.conf apt/apt.conf.d/99mmdebstrap",
        ];

        let suite = self.suite.codename();
        let sources = mirror.map(|url| apt_sources(url, suite)).unwrap_or_default();
        let included = self.included_packages(further);
        let target = [format!("--include={}", included.join(",")), "--".into(), suite.into(), "-".into()];
        options.into_iter().map(String::from).chain(target).chain(sources).collect()
    }

    /// The packages that a build installs, ending with the `further` ones.
    fn included_packages(&self, further: &BTreeSet<String>) -> Vec<String> {
        let mut included = packages(self.software, self.version);
        included.extend(["ca-certificates", "netbase", "tzdata"].map(String::from));
        // Debian 13 has moved names such as `Europe/Kiev` to `tzdata-legacy`.
        if self.suite >= Suite::Trixie {
            included.push("tzdata-legacy".into());
        }
        included.extend(self.optional_packages().split_whitespace().map(String::from));
        included.extend(further.iter().cloned());
        included
    }
}

/// The lines of `sources.list` for a Debian release on a mirror.
fn apt_sources(mirror: &str, suite: &str) -> Vec<String> {
    let url = mirror.trim_end_matches('/');
    vec![
        format!("deb {url} {suite} main"),
        format!("deb {url} {suite}-updates main"),
        format!("deb {url}-security {suite}-security main"),
    ]
}

/// Whether a text is the name of a Debian package, and means nothing else to apt.
pub fn is_package_name(text: &str) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    (2..=80).contains(&text.len())
        && text.starts_with(is_alphanumeric)
        && !text.ends_with('-')
        && text.chars().all(|c| is_alphanumeric(c) || "+-.".contains(c))
}

/// The root file system that an application or a database needs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RootSpec {
    pub name: Name,
    /// Debian packages in addition to those of the root's recipe.
    pub packages: BTreeSet<String>,
}

impl RootSpec {
    /// Returns `None` if the city cannot build this root file system, so that an administrator has to add it.
    pub fn recipe(&self) -> Option<&'static Recipe> {
        Recipe::named(self.name.as_str())
    }
}

impl From<&Recipe> for RootSpec {
    fn from(recipe: &Recipe) -> Self {
        Self { name: recipe.name(), packages: BTreeSet::new() }
    }
}

impl fmt::Display for RootSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.name)?;
        self.packages.iter().try_for_each(|package| write!(f, "+{package}"))
    }
}

/// The record of a root file system that the city builds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuiltRoot {
    /// The newest revision; `None` if no build has succeeded.
    pub revision: Option<RootRevision>,
    /// When `revision` was last found to have the newest versions of all its packages.
    pub checked_at: Timestamp,
    /// The last failure; cleared by the next successful build or check.
    pub failure: Option<RootFailure>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootRevision {
    pub archive: ImageId,
    /// The digest of the names and versions of the revision's packages.
    pub versions: Digest,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootFailure {
    /// Number of consecutive failures.
    pub count: u32,
    pub at: Timestamp,
    pub why: String,
}

/// The result of a build, or of a check for updates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RootOutcome {
    /// The build succeeded, and the reporting node has the archive.
    Built {
        revision: RootRevision,
        content: ImageContent,
    },
    Unchanged,
    Failed(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_root_includes_only_the_optional_packages_of_its_suite() {
        let arguments =
            |name: &str| Recipe::named(name).unwrap().mmdebstrap_arguments(&BTreeSet::new(), None).join(" ");
        assert!(arguments("java21").contains(",libharfbuzz0b,"));
        assert!(
            arguments("postgres17").contains("pgvector") && !arguments("postgres15").contains("pgvector")
        );
    }

    #[test]
    fn a_recipe_is_found_by_its_name_and_matches_only_its_series() {
        assert!(RECIPES.iter().all(|recipe| Recipe::named(recipe.name().as_str()) == Some(recipe)));
        let ruby = Recipe::named("ruby3.1").unwrap();
        assert_eq!(["3.1", "3.1.2", "3.13.0"].map(|it| ruby.has_version(it)), [true, true, false]);
        assert_eq!(Recipe::named("php8.3"), None);
        assert!(
            Recipe::named("postgres18").is_none() && !Recipe::of_engine("postgres18").unwrap().is_buildable()
        );
    }

    #[test]
    fn a_package_name_is_no_option_pattern_or_removal() {
        assert!(["imagemagick", "g++", "php8.4-soap"].into_iter().all(is_package_name));
        assert!(!["-o", "?installed", "bash-", "a,b", "./x.deb", "A", ""].into_iter().any(is_package_name));
    }
}
