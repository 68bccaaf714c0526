//! Hard-coded addresses and logins of databases and mail servers, and default passwords. No finding shows a password.

use std::sync::LazyLock;

use regex::Regex;

use super::{
    Scope, personal,
    report::{Findings, Observation, SourceLine, Subject},
    tables,
};
use crate::{
    detect::{
        index::{depth, pattern},
        source::{Source, Syntax, before},
    },
    path, texts,
};

const DEFAULTS: &str = "admin root password pass 1234 12345 123456 12345678 changeme changeit admin123 demo test secret \
    qwerty postgres mysql tomcat s3cret letmein default senha contrasena";
/// The first 16 digits of MD5, SHA-1 and SHA-256 of: admin, root, password, 123456, changeme, admin123, demo, test.
const DEFAULT_HASHES: &str = "21232f297a57a5a7 d033e22ae348aeb5 8c6976e5b5410415 63a9f0ea7bb98050 dc76e9f0c0006e8f \
    4813494d137e1631 5f4dcc3b5aa765d6 5baa61e4c9b93f3f 5e884898da280471 e10adc3949ba59ab 7c4a8d09ca3762af 8d969eef6ecad3c2 \
    4cb9c8a8048fd022 fa9beb99e4029ad5 057ba03d6c441048 0192023a7bbd7325 f865b53623b121fd 240be518fabd2724 fe01ce2a7fbac8fa \
    89e495e7941cf9e4 2a97516c354b6884 098f6bcd4621d373 a94a8fe5ccb19ba6 9f86d081884c7d65";
const PASSWORD_WORDS: [&str; 10] = [
    "password",
    "passwd",
    "pass",
    "pwd",
    "pw",
    "senha",
    "palavrapasse",
    "contrasena",
    "clave",
    "κωδικοσπροσβασησ",
];
pub(crate) const SETTINGS_FILES: [&str; 9] =
    ["conf", "setting", "database", "db", "conn", "conex", ".env", "context.xml", "persistence"];
pub(crate) const SAMPLES: [&str; 6] = ["schema", "sample", "example", ".dist", "default", "template"];
const DATABASE_WORDS: [&str; 9] =
    ["db", "bd", "database", "mysql", "pg", "postgres", "jdbc", "datasource", "sql"];
/// How far back to search for the service to which a setting named only `host` belongs.
const CONTEXT_BYTES: usize = 300;

static QUOTED_SETTING: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"([A-Za-z][\w.-]*(?:['"]?\]?\[['"]\w+)*)['"]?\]?\s*(=>|=|:|,|\svalue=)\s*(?:'([^'\n]*)'|"([^"\n]*)")(?:[ \t]*(?:[;,)}\]/>\r\n]|$)|[ \t]+\b)"#,
    )
});
static PLAIN_SETTING: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"(?m)^[ \t]*(?:export )?([A-Za-z][\w.-]*)[ \t]*([=:])[ \t]*([^\s'"]+)()(?:[ \t]+[#;].*)?[ \t\r]*$"#,
    )
});
static URL: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"\b(?:mysqli?|mariadb|postgres(?:ql)?|pgsql|postgis)(?:\+\w+)?(?:://(?:([\w.-]+)(?::([^\s'"]*))?@)?|:(?:dbname=\w+;)?host=)([\w.-]+)(?:[:/;'"\s]|$)"#,
    )
});
static CONNECT: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"\b(?:mysqli?_p?connect|mysqli|(PDO|getConnection))\s*\(\s*['"]([^'"\n]*)['"]\s*(?:,\s*['"]([\w.-]+)['"]\s*(?:,\s*['"]([^'"\n]*)['"])?)?"#,
    )
});
static KEYWORD_STRING: LazyLock<Regex> = LazyLock::new(|| pattern(r"\b(host|user|password)=([^\s'\x22;&]+)"));
static CONTEXT: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?i)(smtp|mail)|(ldap|redis|ftp|cache|proxy|imap|auth)|database|mysql|postgres|jdbc|psycopg|\bdb|\bpool\b",
    )
});
static IS_DATABASE_CODE: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"mysqli?_p?connect|new\s+(?:mysqli|PDO)\b"));

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    Database,
    Mail,
    Other,
}

pub(super) fn is_default(password: &str) -> bool {
    DEFAULTS.split_whitespace().any(|default| default.eq_ignore_ascii_case(password))
}

pub(super) fn is_hash_of_default(hash: &str) -> bool {
    // The algorithm may come first, as in `SHA1:` or `{MD5}`.
    let hash = hash.rsplit([':', '}']).next().unwrap_or(hash);
    if ![32, 40, 64].contains(&hash.len()) {
        return false;
    }

    let Some(start) = hash.get(..16) else { return false };
    DEFAULT_HASHES.split_whitespace().any(|known| known.eq_ignore_ascii_case(start))
}

pub(crate) fn is_password_name(name: &str) -> bool {
    let words = personal::words(name);
    let joined = words.concat();
    let joined = joined.strip_suffix("hash").unwrap_or(&joined);
    let is_ending = |word: &&str| joined.ends_with(*word) && !joined.ends_with("bypass");
    PASSWORD_WORDS.iter().any(is_ending)
}

/// Whether a file may have the logins of this installation.
pub(super) fn is_read(scope: &Scope<'_>, file: &str) -> bool {
    let file = file.to_lowercase();
    let is_settings = SETTINGS_FILES.iter().any(|word| path::file_name(&file).contains(word))
        || ["config", "conf", "settings"].contains(&path::file_name(path::parent(&file)))
        || file.ends_with(".properties");
    let is_sample =
        SAMPLES.iter().any(|word| path::file_name(&file).contains(word)) || file.contains("compose");
    if is_sample {
        return false;
    }

    // In a large application, only the settings count.
    !scope.is_product || (is_settings && (depth(&file) <= 2 || !scope.is_optional(&file)))
}

/// The hard-coded addresses of databases, in lower case. Without a login in the same file, the address of another server
/// is more likely that of another service.
pub(super) fn database_hosts(source: &Source<'_>) -> Vec<String> {
    let mut findings = Findings::default();
    let Report { mut hosts, has_user, .. } = Report::of(source, &mut findings);
    hosts.retain(|host| is_local(host) || has_user && host != "0.0.0.0");
    hosts
}

pub(super) fn visit(scope: &Scope<'_>, source: &Source<'_>, findings: &mut Findings) {
    if !is_read(scope, source.file) {
        return;
    }

    let mut report = Report::of(source, findings);
    let is_unsafe_key = |(_, string): &(usize, &str)| {
        string.starts_with("django-insecure-") || *string == "put your unique phrase here"
    };
    if let Some((offset, _)) = source.strings_from(0).find(is_unsafe_key) {
        let advice = texts::production_needs_new_random_key();
        let warning = Observation::warning(Subject::Password, texts::secret_key_still_template(), advice);
        report.add(offset, warning);
    }
}

struct Report<'a> {
    source: &'a Source<'a>,
    findings: &'a mut Findings,
    hosts: Vec<String>,
    has_user: bool,
}

impl<'a> Report<'a> {
    fn of(source: &'a Source<'a>, findings: &'a mut Findings) -> Self {
        let mut report = Self { source, findings, hosts: Vec::new(), has_user: false };
        report.connections();
        report.settings(&QUOTED_SETTING);
        if source.syntax == Syntax::Plain {
            report.settings(&PLAIN_SETTING);
        }
        report
    }

    fn add(&mut self, offset: usize, observation: Observation) {
        self.findings.add(observation.at(SourceLine::of(self.source, offset)));
    }

    /// Finds logins in URLs, connection strings, and call arguments.
    fn connections(&mut self) {
        let source = self.source;
        for url in URL.captures_iter(&source.text) {
            let offset = url.get_match().start();
            self.host(offset, &url[3]);
            if let Some(user) = url.get(1) {
                self.user(offset, user.as_str());
            }
            if let Some(password) = url.get(2) {
                self.password(offset, password.as_str());
            }
        }

        for call in CONNECT.captures_iter(&source.text).filter(|call| !call[2].starts_with("sqlite")) {
            let offset = call.get_match().start();
            if call.get(1).is_none() {
                self.host(offset, &call[2]);
            }
            if let Some(user) = call.get(3) {
                self.user(offset, user.as_str());
            }
            if let Some(password) = call.get(4) {
                self.password(offset, password.as_str());
            }
        }

        for (offset, string) in source.strings_from(0) {
            let is_keyword_string = string.contains("dbname=") && !string.contains(':');
            if !is_keyword_string {
                continue;
            }

            for keyword in KEYWORD_STRING.captures_iter(string) {
                match &keyword[1] {
                    "host" => self.host(offset, &keyword[2]),
                    "user" => self.user(offset, &keyword[2]),
                    _ => self.password(offset, &keyword[2]),
                }
            }
        }
    }

    fn settings(&mut self, form: &Regex) {
        let source = self.source;
        for setting in form.captures_iter(&source.text) {
            let offset = setting.get_match().start();
            let key = &setting[1];
            let value = setting.get(3).or(setting.get(4)).map_or("", |value| value.as_str());
            let lead = before(&source.text, offset, 16).trim_end_matches(['\'', '"', ' ', '(']);
            let is_pair = ["define", "env", "get", "Property", "put"].iter().any(|call| lead.ends_with(call));

            // `'password' => 'Password'` is a form field's label, not a password.
            let is_label =
                is_password_name(key) && value.starts_with(char::is_uppercase) && is_password_name(value);
            let is_constant = value == key && !is_default(value);
            if (&setting[2] == "," && !is_pair) || is_label || is_constant {
                continue;
            }

            let name = personal::words(key).concat();
            let ends_with = |ends: &[&str]| ends.iter().any(|end| name.ends_with(end));
            if is_password_name(key) {
                match service(source, offset, key) {
                    Service::Database => self.password(offset, value),
                    _ if is_default(value) && !name.ends_with(&value.to_lowercase()) => {
                        let message = texts::setting_has_well_known_default(&tables::plain_name(key));
                        let advice = texts::change_before_application_reachable();
                        self.add(offset, Observation::warning(Subject::Password, message, advice));
                    }
                    _ => {}
                }
            } else if ends_with(&["host", "hostname", "server", "servername", "servidor"]) {
                match service(source, offset, key) {
                    Service::Database => self.host(offset, value),
                    Service::Mail => self.mail_server(offset, value),
                    Service::Other => {}
                }
            } else if ends_with(&["user", "username", "usuario", "utilizador"])
                && service(source, offset, key) == Service::Database
            {
                self.user(offset, value);
            }
        }
    }

    fn host(&mut self, offset: usize, address: &str) {
        let Some(host) = host_name(address) else { return };
        self.hosts.push(host.to_ascii_lowercase());

        let observation = match is_local(host) {
            true => Observation::note(Subject::Login, texts::database_address_hard_coded_as(&host)),
            false => Observation::warning(
                Subject::Login,
                texts::database_address_hard_coded_as(&host),
                texts::first_push_leads_host_name().then(&texts::otherwise_change_to_localhost()),
            ),
        };
        self.add(offset, observation);
    }

    fn mail_server(&mut self, offset: usize, address: &str) {
        if let Some(host) = host_name(address).filter(|host| !is_local(host) && host.contains('.')) {
            let message = texts::mail_sent_through_server(&host);
            let advice = texts::use_localhost_25_on_paas();
            self.add(offset, Observation::warning(Subject::Mail, message, advice));
        }
    }

    /// Reports a user. The name is shown only if it is an administrator's, because it is often the password
    /// too.
    fn user(&mut self, offset: usize, user: &str) {
        if !user.is_empty() && !is_computed(user) {
            self.has_user = true;
            let whose = if ["root", "postgres", "sa"].contains(&user) {
                texts::server_administrator()
            } else {
                texts::user()
            };

            self.add(offset, Observation::note(Subject::Login, texts::database_login_hard_coded(&whose)));
        }
    }

    fn password(&mut self, offset: usize, password: &str) {
        if is_computed(password) {
            return;
        }

        let observation = if password.is_empty() {
            let message = texts::database_password_empty();
            Observation::warning(Subject::Password, message, texts::change_on_present_server_managed())
        } else if is_default(password) {
            let message = texts::database_password_well_known_default();
            Observation::warning(Subject::Password, message, texts::change_on_present_server_managed())
        } else {
            let message = texts::database_password_written_in_package();
            Observation::warning(Subject::Login, message, texts::everybody_who_has_package_knows())
        };
        self.add(offset, observation);
    }
}

/// Identifies the service by the setting's name, or else by the text before it.
pub(crate) fn service(source: &Source<'_>, offset: usize, key: &str) -> Service {
    let words = personal::words(key);
    let has = |stems: &[&str]| words.iter().any(|word| stems.iter().any(|stem| word.starts_with(stem)));
    if has(&["smtp", "mail", "email"]) {
        return Service::Mail;
    } else if has(&DATABASE_WORDS) {
        return Service::Database;
    } else if words.len() > 1 && !words.concat().ends_with("name") {
        return Service::Other;
    }

    match CONTEXT.captures_iter(before(&source.text, offset, CONTEXT_BYTES)).last() {
        Some(context) if context.get(1).is_some() => Service::Mail,
        Some(context) if context.get(2).is_some() => Service::Other,
        Some(_) => Service::Database,
        None if IS_DATABASE_CODE.is_match(&source.code) => Service::Database,
        None => Service::Other,
    }
}

fn is_computed(value: &str) -> bool {
    value.starts_with(['$', '%', '{', '<']) || value.contains("${") || value.contains("{{")
}

pub(super) fn is_local(host: &str) -> bool {
    host == "localhost" || host == "127.0.0.1"
}

fn host_name(address: &str) -> Option<&str> {
    let host = address.rsplit("://").next()?.split(':').next()?;
    let is_name = host.starts_with(|c: char| c.is_ascii_alphanumeric())
        && host.len() <= 253
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
    is_name.then_some(host)
}
