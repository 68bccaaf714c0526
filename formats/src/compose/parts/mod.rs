//! The parts of a Compose file that its release's program lacks, and their form in the catalog.
//!
//! A push turns the file's variables, commands and networks into variables of the application, and its database services into
//! managed databases with their logins. `promote` takes these along as they are. A published package has them as a file, in which
//! [each secret](secrets) is only named, so that every installation gets its own.
//! See [the decision](../../../../docs/decisions/0092-a-copy-takes-no-credentials.md).

mod secrets;

use std::collections::BTreeMap;

use scp_client::v1;
use scp_model::app::service::ARGUMENT_PREFIX;
use serde::{Deserialize, Serialize};

pub use self::secrets::SecretChoices;
use self::secrets::Secrets;
use crate::{Error, Files, Package, Result, private::has_password, push::new_password};

/// The file in a published package. The entry's signature covers it through the package's digest.
const FILE: &str = ".scp-compose.json";
/// Length of a generated secret. Many frameworks need a key of this length.
const SECRET_CHARS: usize = 32;

#[derive(Debug, Clone, Default)]
pub struct ComposeParts {
    pub variables: BTreeMap<String, String>,
    /// The decisions of the push, which later pushes follow: where each volume is, and which databases are managed.
    pub stated: BTreeMap<String, String>,
    /// The key of this map and of the next is the engine.
    pub databases: BTreeMap<String, DatabaseProfile>,
    pub logins: BTreeMap<String, Vec<v1::StatedLogin>>,
}

/// What a new database needs to stand in for another.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct DatabaseProfile {
    pub version: Option<String>,
    pub locale: Option<String>,
    pub memory_mib: u64,
    pub extensions: Vec<String>,
    pub settings: BTreeMap<String, String>,
}

impl From<v1::Database> for DatabaseProfile {
    fn from(database: v1::Database) -> Self {
        let v1::Database { version, locale, memory_mib, extensions, settings, .. } = database;
        Self { version, locale, memory_mib, extensions, settings }
    }
}

/// [`ComposeParts`] without secrets.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PublishedParts {
    variables: BTreeMap<String, Vec<Piece>>,
    stated: BTreeMap<String, String>,
    databases: BTreeMap<String, DatabaseProfile>,
    logins: BTreeMap<String, Vec<PublishedLogin>>,
    /// The database users whose password is in no variable, so that their logins are not published.
    #[serde(skip)]
    pub omitted_users: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Piece {
    Text(String),
    /// A secret has the name of a variable that holds nothing else.
    Secret(String),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct PublishedLogin {
    user: String,
    database: Option<String>,
    password: Vec<Piece>,
}

pub struct InstalledParts {
    pub parts: ComposeParts,
    /// The names of the secrets that have got random values.
    pub generated: Vec<String>,
}

fn join(pieces: &[Piece], mut secret: impl FnMut(&str) -> String) -> String {
    let mut value = String::new();
    for piece in pieces {
        match piece {
            Piece::Text(text) => value.push_str(text),
            Piece::Secret(name) => value.push_str(&secret(name.as_str())),
        }
    }
    value
}

fn is_argument(variable: &str) -> bool {
    variable.split_once('/').is_some_and(|(_, name)| name.starts_with(ARGUMENT_PREFIX))
}

fn new_secret() -> String {
    (new_password() + &new_password()).chars().take(SECRET_CHARS).collect()
}

impl PublishedParts {
    pub fn new(parts: &ComposeParts, choices: SecretChoices<'_>) -> Self {
        let secrets = Secrets::find(parts, choices);
        let mut stated = parts.stated.clone();
        let mut variables = BTreeMap::new();
        for (name, value) in &parts.variables {
            variables.insert(name.clone(), secrets.pieces(name, value));
        }

        // A secret that is only a part of a value gets a variable, from which an update reads it again.
        for name in secrets.names().filter(|name| !parts.variables.contains_key(*name)) {
            variables.insert(name.clone(), vec![Piece::Secret(name.clone())]);
            if let Some((service, own)) = name.split_once('/') {
                stated.entry(format!("variables.{service}")).or_default().extend([own, " "]);
            }
        }

        let mut logins: BTreeMap<String, Vec<PublishedLogin>> = BTreeMap::new();
        let mut omitted_users = Vec::new();
        for (engine, all) in &parts.logins {
            for login in all {
                let v1::StatedLogin { user, database, .. } = login.clone();
                match secrets.password_of(login) {
                    Some(password) => logins.entry(engine.clone()).or_default().push(PublishedLogin {
                        user,
                        database,
                        password,
                    }),
                    None => omitted_users.push(user),
                }
            }
        }

        Self { variables, stated, databases: parts.databases.clone(), logins, omitted_users }
    }

    /// Each variable as `NAME=VALUE`, with `<secret>` for what is withheld.
    pub fn lines(&self) -> Vec<String> {
        let shown = |pieces: &[Piece]| join(pieces, |_| "<secret>".to_owned());
        self.variables.iter().map(|(name, pieces)| format!("{name}={}", shown(pieces))).collect()
    }

    /// The variables whose published text still seems to hold a password.
    pub fn doubtful_variables(&self) -> Vec<&String> {
        let mut doubtful = Vec::new();
        for (name, pieces) in &self.variables {
            let own = name.rsplit('/').next().unwrap_or_default();
            let value = join(pieces, |_| "${X}".to_owned());
            if has_password(&value) || has_password(&format!("{own} = '{value}'")) {
                doubtful.push(name);
            }
        }
        doubtful
    }

    /// Gives each secret the value that its variable has in `known`, or else a random one.
    pub fn install(self, known: &BTreeMap<String, String>) -> InstalledParts {
        // The publisher chooses the names, and must not read a variable that no service gets, such as a registry's password.
        let value_of = |variable: &String| if variable.contains('/') { known.get(variable) } else { None };

        // The numbers of arguments change between releases.
        let mut values = BTreeMap::new();
        for (variable, pieces) in self.variables.iter().filter(|(variable, _)| !is_argument(variable)) {
            if let [Piece::Secret(name)] = pieces.as_slice()
                && let Some(value) = value_of(name).or_else(|| value_of(variable))
            {
                values.insert(name.clone(), value.clone());
            }
        }

        let mut generated = Vec::new();
        let mut fill = |pieces: &[Piece]| {
            join(pieces, |name| {
                if !values.contains_key(name) {
                    generated.push(name.to_owned());
                }
                values.entry(name.to_owned()).or_insert_with(new_secret).clone()
            })
        };

        let mut parts =
            ComposeParts { stated: self.stated, databases: self.databases, ..ComposeParts::default() };
        for (name, pieces) in self.variables {
            parts.variables.insert(name, fill(&pieces));
        }
        for (engine, all) in self.logins {
            for PublishedLogin { user, database, password } in all {
                let login = v1::StatedLogin { user, password: fill(&password), database, fingerprint: None };
                parts.logins.entry(engine.clone()).or_default().push(login);
            }
        }
        InstalledParts { parts, generated }
    }
}

impl Package {
    /// Removes the parts with which the package was published, and returns them. Release 0.4 publishes none.
    pub fn take_published_parts(&mut self) -> Result<Option<PublishedParts>> {
        let Some(json) = Files::read(self, FILE) else { return Ok(None) };
        self.remove_file(FILE);
        serde_json::from_slice(&json).map(Some).map_err(|error| Error::package(format!("{FILE}: {error}")))
    }

    pub fn add_published_parts(&mut self, parts: &PublishedParts) -> Result<()> {
        let json = serde_json::to_vec_pretty(parts).expect("they are plain data");
        let file = self.generated_file(&json)?;
        self.extend(vec![(FILE.to_owned(), file)])
    }
}

#[cfg(test)]
mod tests {
    use scp_model::app::logins::ClientLogin;

    use super::*;

    const NO_CHOICES: SecretChoices<'static> = SecretChoices { secret: &[], public: &[] };

    /// `variables` has `NAME=VALUE` between bars. The database accepts `desk` with `password`.
    fn parts(variables: &str, password: &str) -> ComposeParts {
        let pairs = variables.split('|').filter_map(|pair| pair.split_once('='));
        let fingerprint = Some(ClientLogin::new("desk", password.as_bytes()).fingerprint);
        let login = v1::StatedLogin { user: "desk".into(), fingerprint, ..Default::default() };
        ComposeParts {
            variables: pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            logins: [("postgres".to_owned(), vec![login])].into(),
            ..ComposeParts::default()
        }
    }

    #[test]
    fn secrets_are_withheld_and_other_values_are_not() {
        let rows = [
            (
                "w/A=plain|w/TLS_KEY=/tls/a.pem|w/USE_TOKEN=true",
                "",
                "w/A=plain|w/TLS_KEY=/tls/a.pem|w/USE_TOKEN=true",
            ),
            (
                "w/API_KEY=k1|w/B=-Dmail.password=k2 -x",
                "",
                "w/API_KEY=<secret>|w/B=-Dmail.password=<secret> -x|w/SCP_SECRET_B=<secret>",
            ),
            (
                "w/DB_PASS=a@b|w/URL=pg://desk:a%40b@db",
                "a@b",
                "w/DB_PASS=<secret>|w/URL=pg://desk:<secret>@db",
            ),
            (
                "w/DB_PASS=desk|w/URL=pg://desk:desk@db/desk",
                "desk",
                "w/DB_PASS=<secret>|w/URL=pg://desk:<secret>@db/desk",
            ),
            ("w/A=tulip|w/B=tulips", "tulip", "w/A=<secret>|w/B=tulips"),
            (
                "r/SCP_ARGUMENT_0=--requirepass|r/SCP_ARGUMENT_1=swordfish|r/SCP_ARGUMENT_2=cli -aswordfish",
                "",
                "r/SCP_ARGUMENT_0=--requirepass|r/SCP_ARGUMENT_1=<secret>|r/SCP_ARGUMENT_2=cli -a<secret>|r/SCP_SECRET_SCP_ARGUMENT_1=<secret>",
            ),
        ];
        for (variables, password, expected) in rows {
            let published = PublishedParts::new(&parts(variables, password), NO_CHOICES);
            assert_eq!(published.lines().join("|"), expected);
            assert!(published.omitted_users.is_empty(), "{variables}");
        }

        let choices = SecretChoices { secret: &["w/A".to_owned()], public: &["w/KEY".to_owned()] };
        let published = PublishedParts::new(&parts("w/A=1x|w/KEY=name", "elsewhere"), choices);
        assert_eq!(published.lines(), ["w/A=<secret>", "w/KEY=name"]);
        assert_eq!(published.omitted_users, ["desk"]);
    }

    #[test]
    fn an_installation_has_its_own_password_everywhere_and_keeps_it() {
        let published = PublishedParts::new(&parts("w/URL=pg://desk:tulip-42@db", "tulip-42"), NO_CHOICES);
        assert!(!serde_json::to_string(&published).unwrap().contains("tulip"));

        let first = published.clone().install(&BTreeMap::new());
        let password = &first.parts.logins["postgres"][0].password;
        assert_eq!(password.len(), SECRET_CHARS);
        assert_eq!(first.parts.variables["w/URL"], format!("pg://desk:{password}@db"));

        let second = published.install(&first.parts.variables);
        assert_eq!(second.parts.variables, first.parts.variables);
        assert!(second.generated.is_empty());
    }

    #[test]
    fn a_package_keeps_its_only_folder() {
        let dir = tempfile::tempdir().unwrap();
        let archive = dir.path().join("package.tar.zst");
        let write = |package: &Package| package.write(&[], std::fs::File::create(&archive).unwrap()).unwrap();
        write(&Package::empty(crate::Workspace::default(), crate::BadLinks::Refuse));

        let mut package = Package::open_stored(&archive).unwrap();
        let page = package.generated_file(b"a").unwrap();
        package.extend(vec![("pages/a.html".to_owned(), page)]).unwrap();
        package.add_published_parts(&PublishedParts::new(&parts("w/A=1", ""), NO_CHOICES)).unwrap();
        write(&package);

        let mut package = Package::open_stored(&archive).unwrap();
        assert_eq!(package.take_published_parts().unwrap().unwrap().lines(), ["w/A=1"]);
        assert_eq!(package.list(), ["pages/", "pages/a.html"]);
    }
}
