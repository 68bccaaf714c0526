//! Finds the database logins and names that an application states in its code, settings, variables and cron jobs.
//!
//! Whatever is found opens the database, so comments, samples, translations and uploads do not count. Of several database
//! names only one leads to the bound database: the others are those of tests, copies or other systems.

mod connections;
mod settings;
mod values;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use regex::Regex;
use scp_model::{
    Name,
    app::logins::{ClientLogin, LOGINS_MAX, LoginScan, Logins, clipped},
};

use self::values::{Document, Scope, Value};
use crate::{
    Files,
    advisor::logins::{SAMPLES, SETTINGS_FILES},
    detect::{
        index::{depth, is_foreign, pattern},
        source::{Source, Syntax},
    },
    path,
};

/// Directories with visitors' files, generated files or translations.
const UNSEARCHED: &str = "upload uploads cache tmp temp sessions lang langs language languages locale locales i18n translations .git";
/// Besides the top directory, only these have settings and scripts that are not code. Elsewhere such a file may be an upload.
const SETTINGS_DIRECTORIES: &str = "config configs conf configuration settings etc inc include includes private app \
    application bin cron jobs scripts WEB-INF META-INF classes resources";
/// Databases of the engines themselves, which tools such as Adminer name.
const SYSTEM_NAMES: [&str; 4] = ["postgres", "template1", "mysql", "information_schema"];
/// Stands for the user of a binding that does not exist yet.
const BOUND_USER: &str = "scp_bound";
/// Parts of the name of a database that is not the live one.
static IS_COPY: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?i)(?:^|[^a-z])(?:dev|devel|development|stage|staging|demo|old|bak|backup|copy|tmp|temp|qa|sandbox)(?:[^a-z]|$)|(?:^|[^a-z])test|tests?$",
    )
});
/// Matches each source file that can state a login, so that all others need no parsing.
static MAY_STATE: LazyLock<Regex> = LazyLock::new(|| {
    pattern(concat!(
        r"(?i-u)connect\s*\(|new\s+\\?(?:mysqli|pdo)\b|select_db|connect_db|getConnection|create(?:Connection|Pool)|new Pool",
        r"|(?:mysql|mariadb|postgres|pgsql)\w*(?:\+\w+)?:|(?:db|database|sql|pg)_?(?:pass|pw)|mysqldump|pg_dump"
    ))
});
static INLINE_PHP: LazyLock<Regex> = LazyLock::new(|| pattern(r#"\bphp[\d.]* +-r +(?:'([^']*)'|"(.*)")"#));

/// Whether a directory of this name is searched.
pub fn is_searched(directory: &str) -> bool {
    !is_foreign(directory) && !UNSEARCHED.split(' ').any(|name| name.eq_ignore_ascii_case(directory))
}

/// Whether a file is worth reading. Its path is relative to the package.
pub fn is_read(file: &str) -> bool {
    syntax_of(file).is_some()
}

/// Whether a file that was read has to be among [`Input::files`].
pub fn is_relevant(file: &str, text: &str) -> bool {
    is_settings(file) || depth(file) == 0 || MAY_STATE.is_match(text)
}

fn syntax_of(file: &str) -> Option<Syntax> {
    let name = path::file_name(file).to_lowercase();
    if SAMPLES.iter().chain(&["compose", ".min."]).any(|word| name.contains(word)) && name != "default.php" {
        return None;
    }
    let syntax = match &*path::extension(file) {
        "rb" | "pl" => Syntax::Python,
        "class" => return None,
        _ if name.starts_with(".env") || !name.contains('.') => Syntax::Plain,
        _ => Syntax::of(file)?,
    };

    let directory = path::file_name(path::parent(file));
    let is_placed =
        directory.is_empty() || SETTINGS_DIRECTORIES.split_whitespace().any(|known| known == directory);
    (is_placed || !matches!(syntax, Syntax::Plain | Syntax::Xml)).then_some(syntax)
}

fn is_settings(file: &str) -> bool {
    let file = file.to_lowercase();
    SETTINGS_FILES.iter().any(|word| path::file_name(&file).contains(word))
        || ["config", "conf", "settings"].contains(&path::file_name(path::parent(&file)))
}

#[derive(Default)]
pub struct Input {
    /// The texts of the [relevant](is_relevant) files, by their paths.
    pub files: BTreeMap<String, String>,
    /// The whole environment of an instance.
    pub env: BTreeMap<String, String>,
    /// The names of the variables that users have set.
    pub own_variables: BTreeSet<String>,
    /// The commands of the cron jobs.
    pub jobs: BTreeMap<Name, String>,
    /// The bindings' databases.
    pub bound_schemas: BTreeSet<String>,
    /// The further databases that really exist beside those.
    pub other_schemas: BTreeSet<String>,
}

/// What one file or command states.
#[derive(Default)]
struct Statements {
    logins: Vec<ClientLogin>,
    names: Vec<String>,
    /// Whether a connection's user, password or database is the result of a function.
    is_computed: bool,
    /// Whether a call connects with a user, even if its value is unknown.
    has_call: bool,
}

impl Statements {
    fn add_login(&mut self, user: &Value, password: &Value) {
        self.is_computed |= user.is_computed() || password.is_computed();
        if let Some(user) = user.word()
            && let Some(password) = password.known()
        {
            self.logins.push(ClientLogin::new(user, password.as_bytes()));
        }
    }

    fn add_name(&mut self, name: &Value) {
        self.is_computed |= name.is_computed();
        self.names.extend(name.word().filter(|name| !SYSTEM_NAMES.contains(name)).map(clipped));
    }
}

/// Parses the variables and the files. Settings come first, and among them those nearest to the top directory.
fn parse_documents(input: &Input) -> Vec<Document<'_>> {
    let mut documents = Vec::new();
    for text in variables_by_service(input).into_values() {
        documents.push(Document::new(Source::new(".env", Syntax::Plain, text)));
    }

    for (file, text) in &input.files {
        let is_php_script = text.starts_with("#!") && text.contains("<?php");
        let syntax = if is_php_script { Some(Syntax::Php) } else { syntax_of(file) };
        if let Some(syntax) = syntax {
            documents.push(Document::new(Source::new(file, syntax, text.clone())));
        }
    }

    documents.sort_by_key(|document| (!is_settings(document.source.file), depth(document.source.file)));
    documents
}

pub fn find(input: &Input) -> LoginScan {
    let documents = parse_documents(input);

    let scope = Scope { env: &input.env, documents: &documents };
    let mut found: Vec<(&str, Statements)> =
        documents.iter().map(|document| (document.source.file, read(&scope, document))).collect();

    let mut jobs = BTreeSet::new();
    for (job, command) in &input.jobs {
        let own = read_command(&scope, command);
        let is_run = |file: &str| command.split([' ', '\'', '"', ';']).any(|word| is_path_of(word, file));
        let scripts = found.iter().filter(|(file, _)| is_run(file)).map(|(_, script)| script);
        if scripts.chain(&own).any(|statements| !statements.logins.is_empty()) {
            jobs.insert(job.clone());
        }
        found.extend(own.into_iter().map(|statements| ("cron/command", statements)));
    }

    let logins = found.iter().flat_map(|(_, statements)| statements.logins.iter().cloned());
    let mut stated = Logins::default();
    for login in logins {
        if stated.logins.len() < LOGINS_MAX {
            stated.logins.insert(login);
        }
    }
    stated.names.extend(live_name(&found, input).filter(|name| !input.bound_schemas.contains(name)));

    let is_accepted = |name: &String| stated.names.contains(name) || input.bound_schemas.contains(name);
    let is_incomplete = stated.logins.len() == LOGINS_MAX
        || found
            .iter()
            .any(|(_, statements)| statements.is_computed || !statements.names.iter().all(is_accepted));
    LoginScan { stated, is_incomplete, jobs }
}

/// The users as which a package logs in, with these variables, before it is deployed.
pub(crate) fn users_in(package: &dyn Files, env: &BTreeMap<String, String>) -> BTreeSet<String> {
    let is_wanted = |file: &String| is_read(file) && file.rsplit('/').skip(1).all(is_searched);
    let files = package.list().into_iter().filter(is_wanted).filter_map(|file| {
        let text = String::from_utf8_lossy(&package.read(&file)?).into_owned();
        (!text.contains('\0') && is_relevant(&file, &text)).then_some((file, text))
    });

    let mut input = Input {
        files: files.collect(),
        env: env.clone(),
        own_variables: env.keys().cloned().collect(),
        ..Input::default()
    };
    // The platform sets this variable, so a default for it in the code does not count.
    input.env.entry("DB_USER".into()).or_insert_with(|| BOUND_USER.into());

    let logins = find(&input).stated.logins;
    logins.into_iter().map(|login| login.user).filter(|user| user != BOUND_USER).collect()
}

fn is_path_of(word: &str, file: &str) -> bool {
    word.strip_suffix(file).is_some_and(|start| ["", "./", "/app/"].contains(&start))
}

/// Writes the users' variables as one settings file for each Compose service.
fn variables_by_service(input: &Input) -> BTreeMap<&str, String> {
    let mut texts: BTreeMap<&str, String> = BTreeMap::new();
    for (key, value) in input.env.iter().filter(|(key, _)| input.own_variables.contains(*key)) {
        let (service, name) = key.split_once('/').unwrap_or(("", key));
        texts.entry(service).or_default().extend([name, "='", value, "'\n"]);
    }
    texts
}

fn read(scope: &Scope<'_>, document: &Document<'_>) -> Statements {
    let mut statements = Statements::default();
    connections::read_calls(scope, document, &mut statements);
    settings::read(scope, document, &mut statements);
    connections::read_commands(scope, document, &mut statements);
    statements
}

fn read_command(scope: &Scope<'_>, command: &str) -> Vec<Statements> {
    let inline = INLINE_PHP.captures_iter(command).map(|found| match found.get(1) {
        Some(code) => format!("<?php {}", code.as_str()),
        None => format!("<?php {}", found[2].replace("\\\"", "\"").replace("\\$", "$")),
    });
    let sources = inline.map(|code| Source::new("command.php", Syntax::Php, code));
    let sources = sources.chain([Source::new("command.sh", Syntax::Plain, command.to_owned())]);
    sources.map(|source| read(scope, &Document::new(source))).collect()
}

/// The evidence that a name is that of the live database. The order of the fields is their priority.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_original: bool,
    is_in_main_file: bool,
    is_bound: bool,
    files: usize,
    first_file: Reverse<usize>,
}

/// Chooses the name under which the application knows its live database.
fn live_name(found: &[(&str, Statements)], input: &Input) -> Option<String> {
    let mut ranks: BTreeMap<&String, Rank> = BTreeMap::new();
    for (place, (file, statements)) in found.iter().enumerate() {
        let is_main =
            (is_settings(file) || file.contains("index.")) && !IS_COPY.is_match(path::file_name(file));
        for name in statements.names.iter().collect::<BTreeSet<_>>() {
            let rank = ranks.entry(name).or_insert_with(|| Rank {
                is_original: !IS_COPY.is_match(name),
                is_bound: input.bound_schemas.contains(name),
                first_file: Reverse(place),
                ..Rank::default()
            });
            rank.is_in_main_file |= is_main;
            rank.files += 1;
        }
    }

    let (name, rank) = ranks.into_iter().max_by(|(_, one), (_, other)| one.cmp(other))?;
    let is_live = rank.is_original || rank.is_in_main_file;
    (is_live && !input.other_schemas.contains(name)).then(|| name.clone())
}
