//! Private files: which are named, which are denied by their content, and which are left out.

use scp_model::app::{Program, Runtime};
use scp_package::{Request, exposed_in_archive, prepare, push::Plan};

use crate::support::{Scratch, check, listing, written};

/// Prepares a push of the script's package. A `dump.sql` beside the package is the dump to import.
fn outcome(script: &str) -> String {
    let scratch = Scratch::new(script);
    let dump = Some(scratch.path("dump.sql")).filter(|dump| dump.exists());
    let result =
        prepare(&Request { path: Some(scratch.path("p")), dump, ..Request::default() }).and_then(|it| {
            let (plan, advice) = (Plan::new(&it, None)?, it.analyse(None)?.to_text());
            let findings: String = plan.findings.iter().map(|finding| format!("push: {finding}\n")).collect();
            let files = listing(&written(&it.package));
            Ok(format!("{findings}{:?}\n{:?}\nfiles: {files};\n{advice}", plan.serving, it.warnings)
                .replace('"', ""))
        });
    result.unwrap_or_else(|error| format!("error: {error}"))
}

#[test]
fn push_and_analyse_name_what_is_not_served() {
    let rows = [
        (
            "site p; put p/backup/readers.sql x; put p/z.sql.gz x; put p/id_rsa x; put p/.htaccess ''; put p/a.pdf x",
            "push: backup/readers.sql: it looks like a database dump & nor is z.sql.gz & push: id_rsa & --allow-private \
             & Private files\n    backup/readers.sql: & !push: .htaccess & !push: a.pdf & denied: []",
        ),
        (
            r"site p; put p/old.txt '-- MySQL dump'; put p/data 'SQLite format 3\0'; put p/a.php '\n-- MySQL dump'",
            "denied: [data, old.txt] & push: old.txt & !push: a.php",
        ),
        ("site p; put p/rows.txt 'CREATE TABLE a (b int); INSERT INTO a VALUES (1);'", "denied: [rows.txt]"),
        ("site p/public; put p/schema.sql x; put p/.env x", "!is not served"),
        (
            r#"site p; put p/a/b.sql x; put p/c.log x; put p/d.ini x; put p/scp.toml 'allow_private = ["./a/", "*.log"]'"#,
            "allowed: [*.log, a] & !push: a/b.sql & !push: c.log & push: d.ini",
        ),
        (r#"site p; put p/scp.toml 'allow_private = "a/*.sql"'"#, "error & not a path or a pattern"),
        (
            r#"put p/server.js 'listen('; put p/m/a.db x; put p/b.db x; put p/scp.toml 'command = "node server.js"\nstatic."/m" = "m"'"#,
            "push: m/a.db & !nor is",
        ),
        ("put p/WEB-INF/a.sql x; put p/b.sql x", "push: b.sql & !nor is"),
        ("site p; for n in $(seq 101); do put p/$n.txt '-- MySQL dump'; done", "error & more than 100"),
    ];
    check(&rows, outcome);
}

#[test]
fn the_imported_dump_is_left_out() {
    let rows = [
        (
            "site p; put p/db/a.sql rows; put p/b.sql more; ln -s p/db/a.sql dump.sql",
            "db/a.sql is the imported & !=rows & b.sql=more",
        ),
        ("site s; put s/a.sql rows; cp s/a.sql dump.sql; zipped s", "a.sql is the imported dump & !=rows"),
        ("site p; touch p/empty dump.sql", "empty= & !imported"),
    ];
    check(&rows, outcome);
}

#[test]
fn a_stored_package_shows_what_a_release_without_rules_exposes() {
    let scratch = Scratch::new(
        "site p/web; put p/a.sql x; cd p/web; put a.ini x; put z.sql x; put old.txt '-- MySQL dump'; put .env x; put .pgpass x",
    );
    let archive = written(&scratch.open().unwrap());
    let program = Program { runtime: Runtime::Php, document_root: "web".into(), ..Program::default() };
    let exposed = exposed_in_archive(&archive[..], &program).unwrap();
    assert_eq!(exposed, ["web/old.txt", "web/z.sql", "web/.pgpass", "web/a.ini"]);
    assert!(exposed_in_archive(&archive[..archive.len() / 2], &program).is_err());
}
