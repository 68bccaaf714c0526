//! Truncation, containers and each adaptation, without an engine. `tests/inputs/dumps.txt` uses real ones.

use std::process::Command;

use super::{Engine::MariaDb, Engine::Postgres, *};

fn options(engine: Engine) -> Options {
    Options { engine, only: None, is_edited: false, owner: None }
}

fn translated(sql: &str, options: &Options) -> Result<String, DumpError> {
    let mut output = Vec::new();
    translate_sql(&mut sql.as_bytes(), options, &mut output)?;
    Ok(String::from_utf8(output).unwrap())
}

fn from_file(bytes: &[u8]) -> Result<Vec<u8>, DumpError> {
    let (file, mut output) = (tempfile::NamedTempFile::new().unwrap(), Vec::new());
    std::fs::write(&file, bytes).unwrap();
    translate(file.path(), &options(MariaDb), &mut output).map(|_| output)
}

/// Asserts each statement's translation, with whitespace collapsed. A fixed `CREATE` precedes each statement.
fn assert_adapted(engine: Engine, cases: &[(&str, &str)]) {
    for (given, expected) in cases {
        let output = translated(&format!("CREATE x;\n{given}\n"), &options(engine)).unwrap();
        assert_eq!(output.lines().count(), given.lines().count() + 1, "line numbers are kept: {output}");
        assert_eq!(output.split_whitespace().skip(2).collect::<Vec<_>>().join(" "), *expected, "{given}");
    }
}

const PG_DUMP: &str = r#"-- PostgreSQL database dump
SET standard_conforming_strings = on;
CREATE FUNCTION f() RETURNS text AS $_$ SELECT '
GRANT ALL ON t TO x; $$' $_$;
CREATE FUNCTION g() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END; END;
CREATE RULE r AS ON INSERT TO t DO (NOTIFY a; NOTIFY b);
INSERT INTO t VALUES ('c:\', E'it\'s;
COMMIT;', /* a /* nested; */ one; */ "a;""b");
COPY t (a) FROM stdin;
GRANT ALL ON t TO x;
-- PostgreSQL database dump complete
\\connect 'other
\.
-- PostgreSQL database dump complete"#;

const MYSQLDUMP: &str = r#"-- MySQL dump 10.13
INSERT INTO `a;``b` VALUES ('it\'s;
USE other;
CREATE DEFINER=`a`@`b` VIEW v ENGINE=MyISAM COLLATE utf8mb4_0900_ai_ci', "\\", 'é''
-- Dump completed
', 2--1);
DELIMITER $$
CREATE PROCEDURE p() BEGIN GRANT ALL ON t TO x; # it's a comment $$
END$$
DELIMITER ;
-- Dump completed"#;

#[test]
fn data_and_routines_that_look_like_statements_pass_unchanged() {
    for (engine, dump) in [(Postgres, PG_DUMP), (MariaDb, MYSQLDUMP)] {
        let body = &dump[dump.find('\n').unwrap()..=dump.rfind('\n').unwrap()];
        assert_eq!(translated(dump, &options(engine)).unwrap(), body);
    }
}

#[test]
fn a_dump_that_is_cut_at_any_byte_is_refused() {
    let phpmyadmin = "-- phpMyAdmin SQL Dump\nSTART TRANSACTION;\n/*!40101 SET @OLD_CHARACTER_SET_CLIENT=@@CHARACTER_SET_CLIENT */;\n\
        INSERT INTO t VALUES (1),\n(2);\nCOMMIT;\n/*!40101 SET CHARACTER_SET_CLIENT=@OLD_CHARACTER_SET_CLIENT */;";
    let adminer = "-- Adminer 4.8.1 MySQL 8.0.36 dump\nINSERT INTO t VALUES (1);\n-- 2026-03-01 14:29:00";
    for (engine, dump) in
        [(Postgres, PG_DUMP), (MariaDb, MYSQLDUMP), (MariaDb, phpmyadmin), (MariaDb, adminer)]
    {
        translated(dump, &options(engine)).unwrap();
        for cut in (0..dump.len()).filter(|cut| dump.is_char_boundary(*cut)) {
            assert!(translated(&dump[..cut], &options(engine)).is_err(), "{}", &dump[..cut]);
        }
    }
}

#[test]
fn an_edited_dump_may_lack_its_ending_but_not_half_a_value() {
    let edited = Options { is_edited: true, ..options(MariaDb) };
    let output = translated("-- MySQL dump 10.13\nBEGIN;INSERT INTO t VALUES (1) -- last", &edited).unwrap();
    assert_eq!(output, "\nBEGIN;INSERT INTO t VALUES (1) -- last\n;\nCOMMIT;");
    assert!(translated("INSERT INTO t VALUES ('a", &edited).is_err());
}

#[test]
fn each_container_gives_the_same_sql_and_is_refused_if_cut_anywhere() {
    let sql = "INSERT INTO t VALUES ('Ελένη 🌳');\n".repeat(3);
    let through = |program: &str| {
        let script = format!("printf %s \"$1\" | {program}");
        let output = Command::new("sh").args(["-c", &script, "sh", &sql]).output().unwrap();
        assert!(output.status.success(), "{program}");
        output.stdout
    };

    let mut zip = zip::ZipWriter::new(io::Cursor::new(Vec::new()));
    for name in ["README", "__MACOSX/._town.sql", "town.sql"] {
        zip.start_file(name, zip::write::SimpleFileOptions::default()).unwrap();
        zip.write_all(if name == "town.sql" { sql.as_bytes() } else { b"other" }).unwrap();
    }

    let (zip, zstd) = (zip.finish().unwrap().into_inner(), zstd::encode_all(sql.as_bytes(), 0).unwrap());
    for packed in [through("gzip"), through("xz"), through("gzip | gzip"), zstd, zip] {
        assert_eq!(from_file(&packed).unwrap(), sql.as_bytes());
        for cut in 0..packed.len() {
            assert!(from_file(&packed[..cut]).is_err(), "{cut} bytes of {packed:x?}");
        }
    }

    assert_eq!(from_file(&through("gzip").repeat(2)).unwrap(), sql.repeat(2).as_bytes());

    // The text is long enough that a surrogate pair spans two blocks.
    let long = format!("\u{feff}DO '{}';", "🌳".repeat(40_000));
    let utf16: Vec<u8> = long.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(from_file(&utf16).unwrap(), long.as_bytes()[3..]);
    assert_eq!(from_file(long.as_bytes()).unwrap(), long.as_bytes()[3..]);
}

#[test]
fn postgres_statements_that_need_the_old_server_are_adapted() {
    assert_adapted(
        Postgres,
        &[
            ("ALTER FUNCTION f(a int,\nb int) OWNER TO postgres;", ""),
            ("ALTER TABLE t RENAME owner TO holder;", "ALTER TABLE t RENAME owner TO holder;"),
            ("\\restrict Abc\nSET transaction_timeout = 0;\n\\unrestrict Abc", ""),
            ("SET default_tablespace = fast; SET default_tablespace = '';", "SET default_tablespace = '';"),
            ("CREATE USER MAPPING FOR a SERVER s;", "CREATE USER MAPPING FOR a SERVER s;"),
            ("CREATE SCHEMA s AUTHORIZATION old;", "CREATE SCHEMA IF NOT EXISTS s ;"),
            ("BEGIN; DO 1; COMMIT; COMMIT;", "SAVEPOINT scp_import;DO 1;RELEASE scp_import;"),
            ("CREATE UNLOGGED TABLE t ();", "CREATE TABLE t ();"),
            ("COPY spatial_ref_sys FROM stdin;\n\\.", ""),
            (
                "CREATE TABLE t (a int GENERATED ALWAYS AS ((1)));",
                "CREATE TABLE t (a int GENERATED ALWAYS AS ((1)) STORED);",
            ),
            (
                "SET standard_conforming_strings = off; DO '\\';'; REVOKE x FROM y;",
                "SET standard_conforming_strings = off;DO '\\';';",
            ),
            (
                "CREATE TABLE t (NOT NULL a, b int CONSTRAINT c NOT NULL UNIQUE);",
                "CREATE TABLE t (CHECK ( a IS NOT NULL), b int CONSTRAINT c NOT NULL UNIQUE);",
            ),
            ("\\set ON_ERROR_STOP off", ""),
        ],
    );

    for command in
        ["\\! date", "\\i other.sql", "SELECT 1 \\gexec", "\\set a `date`", "\\restrict A\n\\set a 1"]
    {
        assert!(
            matches!(translated(command, &options(Postgres)), Err(DumpError::Command { .. })),
            "{command}"
        );
    }
}

#[test]
fn mysql_statements_that_need_the_old_server_are_adapted() {
    assert_adapted(
        MariaDb,
        &[
            ("/*M!999999\\- enable the sandbox mode */", ""),
            ("SET @@GLOBAL.GTID_PURGED=/*!80000 '+'*/ 'a:1,\nb:2';\nSET @@SESSION.SQL_LOG_BIN= 0;", ""),
            ("CHANGE MASTER TO MASTER_LOG_POS=4; /*!40000 DROP DATABASE IF EXISTS `a`*/;", ""),
            (
                "/*!50003 CREATE*/ /*!50017 DEFINER=`a`@`%`*/ /*!50003 TRIGGER t */;",
                "/*!50003 CREATE*/ /*!50017 */ /*!50003 TRIGGER t */;",
            ),
            (
                "/*!50003 SET sql_mode = 'NO_ZERO_DATE,NO_ENGINE_SUBSTITUTION' */;",
                "/*!50003 SET sql_mode = 'NO_ZERO_DATE' */;",
            ),
            (
                "CREATE TEMPORARY TABLE t (a int) ENGINE=MEMORY;",
                "CREATE TEMPORARY TABLE t (a int) ENGINE=InnoDB;",
            ),
            ("CREATE DEFINER = root@127.0.0.1 FUNCTION f();", "CREATE FUNCTION f();"),
            (
                "CREATE TABLE t (a text COLLATE utf8mb4_0900_bin) COLLATE=utf8mb4_es_0900_ai_ci;",
                "CREATE TABLE t (a text COLLATE utf8mb4_nopad_bin) COLLATE=utf8mb4_uca1400_spanish_nopad_ai_ci;",
            ),
            (
                "CREATE TABLE t (CHECK (type = memory)) ENGINE=MyISAM ROW_FORMAT=FIXED;",
                "CREATE TABLE t (CHECK (type = memory)) ENGINE=InnoDB ;",
            ),
            (
                "-- Host: h    Database: a\nCREATE SEQUENCE s; CREATE TABLE t (n int DEFAULT nextval(`a`.`s`) + nextval(b.s)); LOCK TABLES t WRITE;",
                "CREATE SEQUENCE s;CREATE TABLE t (n int DEFAULT nextval(`s`) + nextval(b.s));",
            ),
            ("USE town; INSERT INTO `town`.`t` VALUES ('town.t');", "INSERT INTO `t` VALUES ('town.t');"),
            (
                "USE town; CREATE VIEW v AS SELECT town.id FROM town.town;",
                "CREATE VIEW v AS SELECT town.id FROM town;",
            ),
        ],
    );
}

#[test]
fn several_databases_are_never_merged() {
    for (engine, dump) in [
        (MariaDb, "USE a; DO 1;\nUSE mysql; DO 0;\nUSE b; DO 2;"),
        (
            Postgres,
            "\\connect template1\nSET x = 1;\n\\connect a\nCOPY t FROM stdin;\n1\n\\.\n\\connect b\nDO 2;",
        ),
    ] {
        let only =
            |name: Option<&str>| translated(dump, &Options { only: name.map(Into::into), ..options(engine) });
        for wrong in [None, Some("c")] {
            assert!(matches!(only(wrong), Err(DumpError::Databases(names)) if names == ["a", "b"]));
        }
        assert_eq!(only(Some("b")).unwrap().replace("SET x = 1;", "").trim(), "DO 2;");
    }
}

#[test]
fn a_backtick_is_no_quote_in_postgresql() {
    let sql = "CREATE x;\nSET sql_mode = `;\n";
    assert!(translated(sql, &options(Postgres)).is_ok());
}

fn report(sql: &str, engine: Engine) -> Report {
    translate_sql(&mut sql.as_bytes(), &options(engine), &mut io::sink()).unwrap()
}

#[test]
fn the_digest_depends_on_statements_and_rows_but_not_on_comments() {
    let digest = |sql| report(sql, Postgres).digest;
    let trial = digest("COPY t FROM stdin;\n1\n\\.\n");

    assert_eq!(trial, digest("-- Monday\nCOPY t FROM stdin;\n1\n\\.\n"));
    assert_ne!(trial, digest("COPY t FROM stdin;\n2\n\\.\n"));
    assert_ne!(trial, digest("COPY u FROM stdin;\n1\n\\.\n"));
}

#[test]
fn a_dump_states_the_sort_order_and_the_time_zone_of_its_database() {
    let locale = |tag: &str| Some(SortOrder::Locale(tag.into()));
    let collation = |name: &str| Some(SortOrder::Collation(name.into()));
    for (engine, sql, expected) in [
        (Postgres, "CREATE DATABASE a WITH LOCALE_PROVIDER = libc LOCALE = 'pt_PT.UTF-8';", locale("pt-PT")),
        (Postgres, "CREATE DATABASE a LOCALE = 'C' ICU_LOCALE = 'sv-SE';", locale("sv-SE")),
        (Postgres, "-- CREATE DATABASE a LC_COLLATE = 'C.UTF-8';\n", Some(SortOrder::CodePoints)),
        (Postgres, "CREATE DATABASE a LOCALE = 'Portuguese_Portugal.1252';", None),
        (
            Postgres,
            "CREATE DATABASE a LOCALE 'el'; CREATE DATABASE b LOCALE 'fr';\n\\connect b\n",
            locale("fr"),
        ),
        (MariaDb, "CREATE DATABASE a /*!40100 COLLATE utf8_czech_ci */;", collation("utf8mb4_czech_ci")),
        (
            MariaDb,
            "CREATE TABLE t (a text COLLATE utf8mb4_bin) CHARSET=utf8mb4;",
            collation("utf8mb4_general_ci"),
        ),
        (MariaDb, "CREATE TABLE t (a text) CHARSET=latin1;", None),
        (MariaDb, "CREATE DATABASE a COLLATE latin1_german2_ci;", collation("utf8mb4_german2_ci")),
    ] {
        assert_eq!(report(&format!("{sql}DO 1;"), engine).region.sort_order, expected, "{sql}");
    }

    let zone =
        report("ALTER DATABASE a SET \"TimeZone\" TO 'Europe/Athens'; DO 1;", Postgres).region.time_zone;
    assert_eq!(zone.as_deref(), Some("Europe/Athens"));
}

#[test]
fn the_settings_that_an_application_relies_on_are_found() {
    let owned = "ALTER TABLE t OWNER TO app;";
    for (sql, expected) in [
        ("ALTER DATABASE a SET \"DateStyle\" TO 'ISO, DMY';", r#""datestyle" TO E'ISO, DMY'"#),
        ("ALTER DATABASE a SET search_path TO 'it''s', public;", r#""search_path" TO E'it''s', E'public'"#),
        (
            "ALTER ROLE app SET search_path TO b; ALTER DATABASE a SET search_path TO c;",
            r#""search_path" TO E'b'"#,
        ),
        ("ALTER ROLE app IN DATABASE a SET \"town.code\" TO '7';", r#""town.code" TO E'7'"#),
        ("CREATE SCHEMA app;", r#""search_path" TO E'app', E'public'"#),
        ("ALTER ROLE other SET search_path TO b; ALTER DATABASE a SET synchronous_commit TO off;", ""),
        ("ALTER DATABASE other SET search_path TO b;\n\\connect a\nDO 1;", ""),
    ] {
        let settings = report(&format!("{sql}\n{owned}"), Postgres).settings;
        assert_eq!(settings.into_values().collect::<String>(), expected, "{sql}");
    }
}

#[test]
fn all_roles_but_the_owner_are_restricted_to_their_grants() {
    let dump =
        "GRANT reports TO ana; GRANT app TO admin; ALTER TABLE t OWNER TO app; ALTER VIEW v OWNER TO \"Etl\";
        CREATE POLICY p ON t TO reports, app USING (true); REVOKE ALL ON t FROM app;
        GRANT SELECT, MAINTAIN ON TABLE t TO reports; GRANT ALL ON DATABASE d TO other;
        ALTER DEFAULT PRIVILEGES FOR ROLE app GRANT SELECT ON TABLES TO reports;";
    let roles = report(dump, Postgres).roles;
    assert_eq!(Vec::from_iter(roles.restricted()), ["Etl", "ana", "reports"]);
    assert_eq!(
        Vec::from_iter(roles.memberships()),
        [&Membership { role: "reports".into(), member: "ana".into() }]
    );

    let sql =
        translated(dump, &Options { owner: roles.owner().map(Into::into), ..options(Postgres) }).unwrap();
    let sql = sql.split_whitespace().collect::<Vec<_>>().join(" ");
    for kept in [
        "GRANT ALL ON TABLE v TO \"Etl\"",
        "TO reports, CURRENT_USER USING",
        "GRANT SELECT ON TABLE t TO reports",
        "ALTER DEFAULT PRIVILEGES GRANT SELECT",
    ] {
        assert!(sql.contains(kept), "{kept} in {sql}");
    }
    assert!(!sql.contains("app") && !sql.contains("other"), "{sql}");
}

#[test]
fn a_role_that_may_read_all_data_is_restricted_to_that() {
    let roles =
        report("CREATE TABLE t (); GRANT pg_read_all_data TO audit; GRANT scp_restricted TO idle;", Postgres)
            .roles;
    assert_eq!(Vec::from_iter(roles.restricted()), ["audit", "idle"]);
    assert_eq!(roles.privileges_on_all_tables(), [("audit", "SELECT")]);
}

/// One line for each restricted account of a MariaDB dump.
fn restricted_accounts(dump: &str) -> Vec<String> {
    let accounts = report(dump, MariaDb).accounts.into_iter().filter(|account| account.is_restricted);
    accounts.map(|account| format!("{} {:?}", account.name, account.privileges).replace('"', "")).collect()
}

#[test]
fn mariadb_users_have_their_grants_and_those_of_their_roles_in_the_selected_database() {
    let dump = r"USE town_hall; CREATE TABLE t (a int);
        GRANT ALL PRIVILEGES ON *.* TO root@localhost, 'admin'@'%' IDENTIFIED BY 'a,b' WITH GRANT OPTION;
        GRANT SELECT ON `town\_%`.* TO reader; GRANT reader TO ana@'10.%';
        GRANT ALL ON scratch.* TO ana; GRANT USAGE, FILE ON *.* TO idle;
        GRANT ALL ON `%`.* TO rui; GRANT SELECT, DELETE ON town_hall.* TO rui; REVOKE DELETE ON town_hall.* FROM rui;
        GRANT INSERT, UPDATE (a, `b`) ON t TO clerk; GRANT ALL ON FUNCTION town_hall.f TO clerk;";
    assert_eq!(
        restricted_accounts(dump),
        [
            "ana {Database: {SELECT}}",
            "clerk {Table(t): {INSERT}, Column { table: t, column: a }: {UPDATE}, \
             Column { table: t, column: b }: {UPDATE}, Function(f): {ALTER ROUTINE, EXECUTE}}",
            "idle {}",
            "reader {Database: {SELECT}}",
            "rui {Database: {SELECT}}",
        ]
    );

    let unnamed = "GRANT ALL ON old.* TO app; GRANT SELECT ON old.* TO reports;";
    assert_eq!(restricted_accounts(unnamed), ["reports {Database: {SELECT}}"]);
}

#[test]
fn mariadb_users_are_found_in_the_tables_of_a_whole_server() {
    let dump = r#"USE `mysql`;
        CREATE TABLE `db` (`Host` char(255), `Db` char(64), `User` char(128), `Select_priv` enum('N','Y'),
            `Insert_priv` enum('N','Y'), PRIMARY KEY (`Host`,`Db`,`User`), KEY `User` (`User`));
        INSERT INTO `db` VALUES ('%','town\\_hall','reports','Y','N'),('%','other','reports','Y','Y');
        INSERT INTO `global_priv` (`Host`, `User`, `Priv`) VALUES ('%','backup','{\"access\":131073}'),
            ('%','admin','{\"access\":18446744073709551615}');
        INSERT INTO `tables_priv` (`Db`, `User`, `Table_name`, `Table_priv`) VALUES ('town_hall','desk','t','Insert,Grant');
        INSERT INTO `roles_mapping` (`User`, `Role`) VALUES ('ana','desk');
        USE `town_hall`; CREATE TABLE t (a int);"#;

    assert_eq!(
        restricted_accounts(dump),
        [
            "ana {Table(t): {INSERT}}",
            "backup {Database: {LOCK TABLES, SELECT}}",
            "desk {Table(t): {INSERT}}",
            "reports {Database: {SELECT}}",
        ]
    );
}
