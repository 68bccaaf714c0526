//! Logins that are stated where a connection is made: in a call, a connection string, or the command line of a client.

use std::sync::LazyLock;

use regex::Regex;

use super::{
    Statements,
    values::{Document, Expression, Scope, Value},
};
use crate::detect::{index::pattern, source::Syntax};

static CALL: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?i)\b(mysqli?_p?connect|mysqli|(?:mysqli_)?real_connect|spip_connect_db|PDO|getConnection|pg_p?connect|connect|create_engine|(?:mysqli?_)?select_db)\s*\(",
    )
});
static URL: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"^(?:jdbc:)?(?:mysql[i2]?|mariadb|postgres(?:ql)?|pgsql|postgis)(?:\+\w+)?://(?:([^:@/]*)(?::(.*))?@)?[^/?]*/?([^?;]*)(.*)$",
    )
});
static KEYWORD: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"\b(user|password|dbname)=(?:'([^']*)'|([^\s;&]*))"));
static ESCAPE: LazyLock<regex::bytes::Regex> =
    LazyLock::new(|| regex::bytes::Regex::new("%([0-9A-Fa-f]{2})").expect("the pattern is valid"));
static CLIENT: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"(?m)(?:^|[\s/;(`'"])(mysql|mysqldump|mariadb|mariadb-dump|psql|pg_dump)((?: +(?:[^\s'"|<>;&)]|'[^'\n]*'|"[^"\n]*")+)+)"#,
    )
});
static ARGUMENT: LazyLock<Regex> = LazyLock::new(|| pattern(r#"(?:[^\s'"]|'[^']*'|"[^"]*")+"#));
static PASSWORD_VARIABLE: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"\b(?:PGPASSWORD|MYSQL_PWD)=((?:[^\s'";]|'[^']*'|"[^"]*")*)"#));

pub(super) fn read_calls(scope: &Scope<'_>, document: &Document<'_>, statements: &mut Statements) {
    for call in CALL.captures_iter(&document.source.code) {
        if document.source.code[..call.get_match().start()].trim_end().ends_with("function") {
            continue;
        }
        let arguments = document.arguments(call.get_match().end());
        let argument = |position: usize| {
            let range = arguments.get(position)?.clone();
            Some(scope.evaluate(document, &Expression::Code(range)))
        };

        // The password follows the user.
        let (user_position, database_position) = match call[1].to_lowercase().as_str() {
            "mysql_connect" | "mysql_pconnect" => (Some(1), None),
            "mysqli" | "mysqli_connect" | "mysqli_pconnect" | "real_connect" => (Some(1), Some(3)),
            "mysqli_real_connect" | "spip_connect_db" => (Some(2), Some(4)),
            "mysql_select_db" | "select_db" => (None, Some(0)),
            "mysqli_select_db" => (None, Some(1)),
            function => {
                let first_argument = argument(0).unwrap_or_default();
                let is_connection_string = read_string(&first_argument, statements);
                let has_user = (function == "pdo" && !first_argument.0.starts_with("sqlite"))
                    || (function == "getconnection" && is_connection_string);
                (has_user.then_some(1), None)
            }
        };

        if let Some(position) = user_position
            && let Some(user) = argument(position)
        {
            let password = argument(position + 1).unwrap_or_default();
            statements.has_call = true;
            statements.add_login(&user, &password);
        }
        if let Some(database) = database_position.and_then(argument) {
            statements.add_name(&database);
        }
    }
}

/// Reads a URL, or a string with keywords such as `dbname=town`. Returns whether the value is one.
pub(super) fn read_string(value: &Value, statements: &mut Statements) -> bool {
    let url = URL.captures(&value.0);
    if url.is_none() && !value.0.contains("dbname=") {
        return false;
    }

    let url_part = |group: usize| Some(percent_decode(url.as_ref()?.get(group)?.as_str()));
    let query = url.as_ref().and_then(|url| url.get(4));
    let keywords = query.map_or(value.0.as_str(), |query| query.as_str());
    let keyword = |name: &str| {
        let found = KEYWORD.captures_iter(keywords).find(|found| &found[1] == name)?;
        let text = found.get(2).or(found.get(3))?.as_str();
        Some(if url.is_some() { percent_decode(text) } else { Value(text.into()) })
    };

    if let Some(user) = keyword("user").or_else(|| url_part(1)) {
        let password = keyword("password").or_else(|| url_part(2)).unwrap_or_default();
        statements.add_login(&user, &password);
    }
    let database = keyword("dbname").or_else(|| url_part(3)).unwrap_or_default();
    statements.add_name(&database);
    true
}

fn percent_decode(text: &str) -> Value {
    let bytes = ESCAPE.replace_all(text.as_bytes(), |found: &regex::bytes::Captures<'_>| {
        data_encoding::HEXLOWER_PERMISSIVE.decode(&found[1]).unwrap_or_default()
    });
    Value(String::from_utf8_lossy(&bytes).into_owned())
}

/// Reads the command lines of the engines' clients in a shell script.
pub(super) fn read_commands(scope: &Scope<'_>, document: &Document<'_>, statements: &mut Statements) {
    if document.source.syntax != Syntax::Plain {
        return;
    }
    let expand = |word: &str| match word.contains('\'') {
        true => word.replace('\'', ""),
        false => scope.evaluate(document, &Expression::Template(word.replace('"', ""))).0,
    };

    let text = &document.source.text;
    for command in CLIENT.captures_iter(text) {
        let variable = PASSWORD_VARIABLE.captures_iter(&text[..command.get_match().start()]).last();
        let mut password = variable.map(|found| expand(&found[1])).unwrap_or_default();
        let mut user = None;
        let mut name = None;

        let is_postgres = command[1].starts_with('p');
        let mut words = ARGUMENT.find_iter(&command[2]).map(|word| expand(word.as_str()));
        while let Some(word) = words.next() {
            let (option, attached) = split_option(&word);

            let mut value = || if attached.is_empty() { words.next() } else { Some(attached.to_owned()) };
            match option {
                "-u" | "-U" | "--user" | "--username" => user = value(),
                "-p" | "--password" if !is_postgres => attached.clone_into(&mut password),
                "-D" | "-d" | "--database" | "--dbname" => name = value(),
                "-h" | "--host" | "-p" | "-P" | "--port" | "-e" | "-c" | "-f" | "-S" | "-F" => drop(value()),
                "" if !attached.contains(' ') && !attached.bytes().all(|byte| byte.is_ascii_digit()) => {
                    name = name.or(value());
                }
                _ => {}
            }
        }

        let name = Value(name.unwrap_or_default());
        let is_url = read_string(&name, statements);
        if !is_url && let Some(user) = user {
            statements.add_login(&Value(user), &Value(password));
            statements.add_name(&name);
        }
    }
}

/// Splits `--user=anna` or `-uanna` into the option and its attached value. A positional argument has an empty option.
fn split_option(word: &str) -> (&str, &str) {
    match word.as_bytes() {
        [b'-', b'-', ..] => word.split_once('=').unwrap_or((word, "")),
        [b'-', ..] => word.split_at_checked(2).unwrap_or(("", word)),
        _ => ("", word),
    }
}
