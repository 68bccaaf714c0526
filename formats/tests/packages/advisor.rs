//! Tests of the advisor's findings, and of cases that must cause none.

use std::{io::Read, path::Path};

use scp_formats::{
    BadLinks, Files, Request, Settings,
    advisor::{Analysis, Dump, FoundPackage, Input, MigrationPath, Survey, analyse, list_folder, page},
    prepare,
};

use crate::support::{Memory, Scratch, check};

pub fn analysis(files: &dyn Files, dump: Option<&Dump>) -> Analysis {
    let name = "town".parse().expect("it is a name");
    analyse(&Input { name, files, size_bytes: 0, stated: &Settings::default(), dump, omitted_links: &[] })
        .expect("it is an application")
}

fn shown(analysis: &Analysis) -> String {
    let json = serde_json::to_value(analysis).expect("it is JSON");
    format!("path={} runtime={}\n{}", json["path"], json["runtime"], analysis.to_text()).replace('"', "")
}

fn outcome(files: &str) -> String {
    shown(&analysis(&Memory::new(files), None))
}

fn of_php(code: &str) -> String {
    outcome(&format!("index.php=<?php {code}"))
}

fn of_dump(sql: &str) -> String {
    let dump = Dump::scan("d.sql", &mut sql.as_bytes()).expect("it is read");
    shown(&analysis(&Memory::new("index.php"), Some(&dump)))
}

#[test]
fn the_examples_get_the_path_that_they_were_written_for() {
    use MigrationPath::{Iaas, IaasDbaas, Paas};

    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples");
    assert!(list_folder(&examples).expect("it is there").is_collection);

    for (name, path, product, reason) in [
        ("market", Paas, "MySQL", "runtime php"),
        ("participate", Paas, "PostgreSQL", "runtime python"),
        ("wifi-map", Paas, "PostgreSQL", "runtime node"),
        ("planning", IaasDbaas, "PostgreSQL", "MapServer"),
        ("crowdfunding", Iaas, "MySQL", "INTO OUTFILE"),
    ] {
        assert!(!list_folder(&examples.join(name)).expect("it is there").is_collection, "{name}");
        let prepared = prepare(&Request { path: Some(examples.join(name)), ..Request::default() });
        let found = prepared.and_then(|it| it.analyse(None)).expect("it is analysed");
        assert_eq!(
            (found.path, found.database.as_ref().map(|it| it.product)),
            (path, Some(product)),
            "{}",
            found.to_text()
        );
        assert!(found.reasons.concat().contains(reason), "{}", found.to_text());
    }
}

#[test]
fn the_version_follows_the_code_and_what_the_package_states() {
    let rows = [
        ("\neach($a);", "runtime=php7.4 & index.php:2: each() & no security updates & path=paas"),
        ("echo $s{0};", "runtime=php7.4 & braces"),
        ("echo \"$s{0} each($a)\"; /* ereg($a) */ $o->split($a);", "runtime=php\n & !What to do"),
        ("each($a); | lib.php=<?php function each(&$a) {}", "runtime=php\n"),
        ("each($a); | lib.php=<?php class A { function each() {} }", "runtime=php7.4"),
        ("if (PHP_VERSION_ID < 50400 && get_magic_quotes_gpc()) {}", "runtime=php\n"),
        ("each($a); | a.php=<?php $a?->b;", "runtime=php\n & suggests that this is unused"),
        (r#"each($a); | composer.json={"require":{"php":">=5.3.8"}}"#, "runtime=php7.4"),
        ("mysql_connect($h);", "path=iaas-dbaas & runtime=null & mysql_connect() does not exist"),
        ("mysql_connect($h); | new.php=<?php mysqli_connect($h);", "path=paas"),
        (" | include/pear/Mail.php=<?php each($a); mysql_connect($h);", "path=paas runtime=php\n"),
        (" | lib/pdf/a.php=<?php each($a);", "runtime=php\n & suggests that this is unused"),
        (" | inc/pdf/a.php=<?php $a =& new A; | inc/pdf/LICENSE", "path=paas runtime=php\n"),
        (" | lib/db.php=<?php each($a); | LICENSE", "runtime=php7.4"),
        ("$a =& new A;", "path=iaas & syntax error"),
        (r#" | composer.json={"require":{"php":"^7.2"}}"#, "runtime=php7.4 & composer.json:1"),
        (r#" | composer.json={"require":{"php":"^7.2||^8.0"}}"#, "runtime=php\n"),
        (r#" | composer.json={"require":{"php":">=5.3.3"}}"#, "runtime=php\n"),
        (r#" | composer.json={"require":{"php":">=8.3"}}"#, "path=paas runtime=php8.4"),
        (r#" | composer.json={"require":{"php":">=8.5"}}"#, "path=iaas & >=8.5"),
    ];
    check(&rows, of_php);

    let product: String = (0..200).map(|number| format!(" | {number}.php")).collect();
    let rows = [("", "runtime=php\n"), ("each($a);", "runtime=php7.4")];
    check(&rows, |code| of_php(&format!("{code} | include/json.php=<?php each($a);{product}")));

    let node =
        |range: &str| outcome(&format!(r#"index.js | package.json={{"engines":{{"node":"{range}"}}}}"#));
    let rows = [
        (">=20", "path=paas runtime=node20"),
        (">=22", "path=iaas"),
        ("14.x", "path=iaas & 14.x"),
        ("16 - 20", "!requires"),
        ("*", "!requires"),
    ];
    check(&rows, node);

    let rows = [
        ("pyproject.toml=[project]\nrequires-python = '>=3.12'", "path=paas runtime=python3.13"),
        ("pyproject.toml=[project]\nrequires-python = '>=3.14'", "path=iaas & pyproject.toml:2"),
        ("setup.py=setup(python_requires='>=3.8, <4')", "path=paas"),
        ("old.py=\nprint 'a'", "path=iaas & old.py:2 & Python 2"),
        ("new.py='''\nprint 'a'\n'''", "path=paas"),
    ];

    check(&rows, |files| outcome(&format!("requirements.txt | app.py=app = Flask() | {files}")));
    check(
        &[
            ("config.ru | app.rb", "path=paas & Ruby is not read"),
            ("app.rb | Gemfile=\n  gem 'pg', '~> 1.2'", "path=paas & Gemfile:2: the database is PostgreSQL"),
            ("main.go | go.mod=require (\n\tgithub.com/jackc/pgx/v5 v5.5.0\n)", "path=iaas-dbaas & go.mod:2"),
            (
                "index.php | lib/_test/a.sql=CREATE TABLE a (email text) ENGINE=InnoDB;",
                "No database & !Personal data\n",
            ),
            ("pom.xml | src/A.java", "path=paas & mvn package"),
        ],
        outcome,
    );
}

#[test]
fn class_files_show_their_version_and_the_programs_that_they_run() {
    struct War(Vec<u8>);

    impl Files for War {
        fn list(&self) -> Vec<String> {
            vec!["WEB-INF/classes/A.class".into(), "WEB-INF/lib/postgresql-42.5.jar".into()]
        }
        fn read(&self, _: &str) -> Option<Vec<u8>> {
            Some(self.0.clone())
        }
    }

    let class = |text: &str| {
        let mut words = text.split(' ');
        let major = words.next().and_then(|major| major.parse().ok()).expect("it is a number");
        let mut bytes = vec![0xca, 0xfe, 0xba, 0xbe, 0, 0, 0, major, 0, 9];
        words.for_each(|word| bytes.extend([1, 0, word.len() as u8].into_iter().chain(word.bytes())));
        shown(&analysis(&War(bytes), None))
    };

    let rows = [
        ("61 ogr2ogr", "path=paas runtime=java\n & PostgreSQL"),
        ("65", "path=paas runtime=java21"),
        ("69", "path=iaas-dbaas & 25"),
        (
            "52 java/lang/ProcessBuilder ogr2ogr",
            "path=iaas-dbaas & A.class: the code runs the program ogr2ogr",
        ),
    ];
    check(&rows, class);
}

#[test]
fn native_software_needs_a_vm_unless_it_is_optional() {
    let rows = [
        (
            "new mysqli($h);\nexec('nice ogr2ogr -f ' . $a);",
            "path=iaas-dbaas & index.php:2 & program ogr2ogr",
        ),
        ("$c = \"wkhtmltopdf $a\"; system($c);", "path=iaas & wkhtmltopdf & computes"),
        ("$db->exec('drop table a'); exec('rm a'); echo 'ffmpeg';", "path=paas & !Native"),
        ("if (is_executable($p)) exec('ffmpeg -i a');", "path=paas & optional"),
        ("exec('/usr/bin/env bash -c a');", "path=paas & !Native"),
        ("exec('mysqldump a');", "path=paas & automatic backups"),
        ("exec('ffmpeg -i a');", "path=iaas & --package ffmpeg"),
        ("ldap_connect($h); apcu_fetch($k);", "path=paas & !PHP extension"),
        ("imap_open($h);", "path=iaas & extension imap"),
        ("if (extension_loaded('imap')) imap_open($h);", "path=paas & tests for it first"),
        ("new SoapClient($url);", "path=paas & extension soap & --package php-soap"),
        (
            r#" | composer.json={"require":{"ext-gmp":"*","ext-gd":"*","ext-dom":"*","ext-json":"*"}}"#,
            "path=paas & --package php-gmp & !extension gd & !extension dom & !extension json",
        ),
        (r#" | composer.json={"require":{"ext-oci8":"*"}}"#, "path=iaas & extension oci8"),
    ];
    check(&rows, of_php);

    let rows = [
        ("app.py=app = Flask() | requirements.txt=flask\nGDAL==3.6", "path=iaas & requirements.txt:2"),
        ("app.py=app = Flask() | setup.py=setup(install_requires=['mapnik>=3'])", "path=iaas & mapnik"),
        ("requirements.txt | app.py=app = Flask()\nsubprocess.run(['pandoc', a])", "path=iaas & app.py:2"),
        ("package.json={} | index.js=require('child_process'); /'/.exec('word');", "path=paas"),
        (
            "package.json={} | index.js=require('child_process').spawn('tippecanoe');",
            "path=iaas & tippecanoe",
        ),
    ];

    check(&rows, outcome);
    let product: String = (0..200).map(|number| format!(" | lib/{number}.php")).collect();
    let rows = [("plugins/a.php", "path=paas & optional"), ("lib/a.php", "path=iaas")];

    let uses = |files: &str| {
        let files: String =
            files.split(' ').map(|file| format!(" | {file}.php=<?php exec($path_rrdtool);")).collect();
        outcome(&format!("index.php{files}{product}"))
    };
    check(&[("a b c d", "path=iaas & rrdtool"), ("a tools/b tools/c tools/d", "path=paas")], uses);

    let callers: String =
        (0..3).map(|number| format!(" | {number}.php=<?php rrdtool_graph(); exec($a);")).collect();
    let found = outcome(&format!("index.php{callers} | run.php=<?php\nexec($path_rrdtool);{product}"));
    assert!(found.contains("run.php:2: the code runs the program rrdtool"), "{found}");
    check(&rows, |file| outcome(&format!("index.php | {file}=<?php exec('ffmpeg -i a');{product}")));
}

#[test]
fn the_volumes_of_an_image_are_named() {
    let image = r#"manifest.json=[{"Config":"c.json","Layers":[]}] | c.json={"config":{"Volumes":{"/data":{},"/run/php":{}}}}"#;
    check(&[(image, "path=paas & VOLUME /data & !/run/php")], outcome);
}

#[test]
fn a_guarded_fallback_never_changes_the_verdict() {
    let unchanged = "path=paas runtime=php\n & Effort:   low & !What to do";
    let rows = [
        (
            "function by_tool($p) { return exec('mimetype -b ' . $p); }\n\
             $f = function_exists('mime_content_type') ? 'mime_content_type' : 'by_tool';",
            "path=paas & Only suspected, and not counted:\n  Native software\n    index.php:1: the code runs the program mimetype",
        ),
        ("if (function_exists('mysql_connect')) { while ($p = each($_GET)) {} }", unchanged),
        ("if (class_exists('finfo')) a(); elseif ($b) { b(); } else exec('mimetype a');", unchanged),
        ("function t() { if (extension_loaded('gd')) { return 1; } return exec('mogrify a'); }", unchanged),
        ("if (!function_exists('mb_strlen')) { function mb_strlen() { exec('uconv'); } }", unchanged),
        ("if (!extension_loaded('mysqli')) { new SQLite3('a'); }", unchanged),
        ("if (PHP_VERSION_ID < 50300) { exec('mimetype a'); }", unchanged),
        ("if (function_exists('a')) { a(); } exec('mimetype a');", "path=iaas & !suspected"),
        ("if (!function_exists('own')) { function own() { each($a); } }", "runtime=php7.4"),
        ("function t() { exec('mimetype a'); } if (function_exists('a')) t(); t();", "path=iaas"),
        ("function t() { if (!function_exists('a')) return; exec('mimetype a'); }", "path=iaas"),
    ];
    check(&rows, of_php);

    let rows = [
        (
            "try:\n  import a\nexcept ImportError:\n  subprocess.run(['pandoc'])\n",
            "path=paas & Only suspected",
        ),
        ("try:\n  import a\nexcept ImportError:\n  pass\nsubprocess.run(['pandoc'])\n", "path=iaas"),
    ];
    check(&rows, |code| outcome(&format!("requirements.txt | app.py=app = Flask()\n{code}")));
}

#[test]
fn a_variable_that_names_a_database_shows_the_need_for_one() {
    let unknown = "path=paas & so it needs a database; the engine is unknown & !No database";
    let rows = [
        ("requirements.txt | main.py | site.cfg=DATABASE = os.environ[\"DATABASE_URL\"]", unknown),
        ("requirements.txt | main.py=os.getenv('DATABASE_URL', 'sqlite:///a.db')", unknown),
        ("package.json={} | index.js=connect(process.env.DB_HOST)", unknown),
        ("index.php | config.yml=url: ${SHOP_DATABASE_URL}", unknown),
        ("index.php=<?php pg_connect(getenv('DATABASE_URL'));", "managed PostgreSQL & !engine is unknown"),
        ("index.php=<?php // getenv('DATABASE_URL')", "No database"),
    ];
    check(&rows, outcome);
}

#[test]
fn the_services_and_buildpack_files_of_a_manifest_are_named() {
    let rows = [
        (
            "put p/manifest.yml 'services: [town-mysql]'",
            "service town-mysql & --engine mysql & managed MySQL & !No database",
        ),
        ("put p/manifest.yml 'services: [records]'", "service records & does not show & !No database"),
        (
            r#"put p/.bp-config/options.json '{"PHP_VERSION":"5"}'"#,
            ".bp-config/options.json: the key PHP_VERSION is ignored",
        ),
    ];

    check(&rows, |script| {
        let scratch = Scratch::new(&format!("site p; {script}"));
        let prepared = prepare(&Request { path: Some(scratch.path("p")), ..Request::default() });
        shown(&prepared.and_then(|it| it.analyse(None)).expect("it is analysed"))
    });
}

#[test]
fn logins_are_reported_without_their_passwords() {
    let rows = [
        "index.php=<?php define('DB_HOST', 'db.town.example'); define('DB_PASSWORD', 'Zx9secret');",
        "index.php=<?php mysqli_connect('db.town.example', 'Zx9secret', 'Zx9secret');",
        "index.php=<?php new PDO('pgsql:host=db.town.example;dbname=a', 'u', 'Zx9secret');",
        "index.php=<?php pg_connect('host=db.town.example dbname=a password=Zx9secret');",
        "index.php=<?php $conf['db']['host'] = 'db.town.example'; $conf['db']['pass'] = 'Zx9secret';",
        "index.jsp=It's <% getConnection(\"jdbc:mysql://db.town.example/a\", \"u\", \"Zx9secret\"); %>",
        "index.php | .env=DATABASE_URL=mysql://u:a@Zx9secret@db.town.example/a",
        "index.php | .env=DB_HOST=db.town.example\r\nDB_PASSWORD=Zx9secret\r\n",
        "app.py=app = Flask()\nDATABASES = {'HOST': 'db.town.example', 'PASSWORD': 'Zx9secret'}",
        r#"WEB-INF/context.xml=<Resource url="jdbc:mysql://db.town.example/a" password="Zx9secret" />"#,
    ];

    check(
        &rows.map(|row| (row, "hard-coded as db.town.example & password is written & !Zx9secret")),
        outcome,
    );

    let rows = [
        ("$admin_password = 'changeme';", "admin_password has a well-known default & !changeme"),
        (
            "$labels = ['password' => 'Password']; $db_pass = getenv('P'); // $db_pass = 'a';",
            "!Password & !login",
        ),
        ("$smtp_host = 'mail.example.org'; mail($a);", "through the server mail.example.org & sends mail"),
        ("oci_connect($u);", "path=iaas\x20 & Oracle"),
        ("new SQLite3('a.db');", "path=paas & SQLite, which stays on its share & !database: 3"),
        ("new SQLite3('a.db'); exec('ogr2ogr a');", "path=iaas\x20 & SQLite"),
    ];
    check(&rows, of_php);
}

#[test]
fn rights_that_a_managed_database_withholds_need_full_iaas() {
    let withheld = [
        "SET GLOBAL general_log = 1",
        "SELECT a FROM b INTO OUTFILE '/a'",
        "SELECT LOAD_FILE('/a')",
        "LOAD DATA INFILE '/a' INTO TABLE b",
        "INSTALL SONAME 'server_audit'",
        "CREATE FUNCTION f RETURNS STRING SONAME 'f.so'",
        "GRANT SELECT, SUPER ON *.* TO a",
        "COPY a FROM PROGRAM 'curl b'",
        "COPY a (b) TO '/a'",
        "CREATE EXTENSION IF NOT EXISTS pg_cron",
        "CREATE FUNCTION f() RETURNS int AS 'a' LANGUAGE plpython3u",
    ];

    check(&withheld.map(|sql| (sql, "path=iaas\x20 & d.sql:3")), |sql| of_dump(&format!("-- a\n\n{sql};")));
    check(&withheld.map(|sql| (sql, "path=iaas\x20 & index.php:1")), |sql| of_php(&format!("q(\"{sql}\");")));

    let rows = [
        (
            "SET @@GLOBAL.GTID_PURGED='a'; LOAD DATA LOCAL INFILE 'a' INTO TABLE b;",
            "path=paas & !Database rights",
        ),
        ("SET GLOBAL sql_mode = '';", "path=paas & db set NAME sql_mode"),
        ("/* SET GLOBAL a = 1; */ INSERT INTO a VALUES ('it\\'s; SET GLOBAL a = 1');", "path=paas"),
        (
            "-- PostgreSQL database dump\nCOPY a (b) FROM stdin;\nit's; SET GLOBAL a = 1;\n\\.\n",
            "path=paas & !truncated",
        ),
        (
            "CREATE EXTENSION postgis; CREATE EXTENSION \"uuid-ossp\";",
            "path=paas & uuid-ossp is on the allow list",
        ),
        ("-- a\rSET GLOBAL a = 1;\r", "d.sql:2"),
        (
            "-- PostgreSQL database dump\nCREATE FUNCTION f() AS $a$ it's\n$a$ LANGUAGE plsh;",
            "d.sql:3 & untrusted & !truncated",
        ),
        ("/*!50003 SET GLOBAL a = 1 */;", "path=iaas\x20"),
        ("INSERT INTO a VALUES ('cut", "may be truncated & creates none"),
    ];

    check(&rows, of_dump);
    check(&[("echo 'Ask somebody to run SET GLOBAL a = 1'; // SET GLOBAL b = 1", "path=paas")], of_php);
}

#[test]
fn columns_and_default_accounts_are_found_in_dumps() {
    let rows = [
        (
            "id int,\n`firstName` text, email_sent date, KEY phone (id)",
            "d.sql:2 & firstName (name) & !email_sent & !phone",
        ),
        (
            "nome text, \"Data de Nascimento\" date, NIF int, endereço text",
            "nome (name) & Nascimento & NIF & endereço",
        ),
        (
            "apellidos text, dni text, teléfono text, discapacidad boolean",
            "apellidos & dni & teléfono & Article 9",
        ),
        ("ΕΠΩΝΥΜΟ text, ΑΦΜ text, διεύθυνση text, tilefono text", "ΕΠΩΝΥΜΟ & ΑΦΜ & διεύθυνση & tilefono"),
        ("name text, address text, hotel text, description text, price decimal(5,2)", "!Personal data\n"),
    ];
    check(&rows, |columns| of_dump(&format!("CREATE TABLE t ({columns});")));

    let rows = [
        (
            "INSERT INTO u VALUES (1,'a,b','x'),\n(2,'b','21232f297a57a5a743894a0e4a801fc3');",
            "d.sql:3 & default & !21232f",
        ),
        ("INSERT INTO u (password, id) VALUES (MD5('root'), 1);", "table u has a well-known default"),
        (
            "COPY public.u (id, login, password) FROM stdin;\n1\ta\tadmin\n\\.\n",
            "d.sql:3 & well-known default",
        ),
        (
            "insert into u values (1, 'a', 'SHA1:5baa61e4c9b93f3f0682250b6cf8331b7ee68fd8');",
            "well-known default",
        ),
        (
            "DELIMITER ;;\nCREATE FUNCTION f() LANGUAGE plpgsql AS 'x';;\nDELIMITER ;\nINSERT INTO u VALUES (1, 'a', 'admin');",
            "d.sql:5 & well-known default",
        ),
        (
            "CREATE FUNCTION f() AS $$ DECLARE t timestamptz; BEGIN END; $$;\nINSERT INTO u VALUES (1, 'a', 'admin');",
            "d.sql:3 & well-known default & !truncated",
        ),
        (
            "INSERT INTO u --the clerk's\nVALUES (1, 'a', 'admin');",
            "d.sql:3 & well-known default & !truncated",
        ),
        ("INSERT INTO u VALUES (1, 'admin', '$2y$10$abc');", "!well-known & salted hashes"),
    ];
    check(&rows, |rows| of_dump(&format!("CREATE TABLE u (id int, login text, password text);\n{rows}")));
}

#[test]
fn a_statement_of_many_pieces_does_not_hide_what_follows() {
    // The scanner reads long statements in pieces. Size the value so that the backslash is the last byte of a piece.
    let start = "INSERT INTO a VALUES ('";
    let value = std::io::repeat(b'x').take((2 << 20) - 1 - start.len() as u64);
    let mut sql = start.as_bytes().chain(value).chain(&b"\\'');\nCREATE TABLE b (email text);"[..]);
    let dump = Dump::scan("d.sql", &mut sql).expect("it is read");
    assert!(analysis(&Memory::new("index.php"), Some(&dump)).to_text().contains("d.sql:2: the table b"));
}

#[test]
fn habits_of_the_old_server_are_named() {
    let rows = [
        (
            "index.php | .htaccess=RewriteBase /a/\nRewriteCond %{HTTPS} off",
            ".htaccess:2 & for ever & below /a",
        ),
        ("index.php=<?php file_put_contents('/var/log/a/b', 1);", "writes to /var/log/a/b"),
        (r"index.php=<?php fopen('C:\\inetpub\\a.txt', 'w');", "index.php:1: this path is on a drive"),
        ("index.php=<?php include 'Inc/DB.php'; | inc/db.php", "only Windows finds inc/db.php"),
        (r"a/index.php=<?php require_once('..\inc\db.php'); | inc/db.php", "only Windows finds inc/db.php"),
        ("index.php=<?php include 'inc/db.php'; include 'none.php'; | inc/db.php", "!Windows"),
        ("package.json={} | app.js | content/images/README.md", "!is shared & instances: 1 ×"),
        ("index.php=Point the DocumentRoot to public. | public/index.php", "public/: it has the index page"),
        ("index.php=<?php define('CACHE_DIR', '/var/cache/a');", "writes to /var/cache/a"),
        ("index.php=<?php move_uploaded_file($a, $b);", "!lost"),
        ("index.php | crontab=0 3 * * * wget http://a/?key=Zx9secret", "crontab:1 & 0 3 * * * & !Zx9secret"),
        ("package.json={} | app.js=if (!req.secure) res.redirect(a)", "never end"),
        (
            "package.json={} | app.js=app.set('trust proxy', 1); if (!req.secure) res.redirect(a)",
            "!never end",
        ),
    ];
    check(&rows, outcome);
}

#[test]
fn links_that_a_push_refuses_are_reported() {
    let scratch = Scratch::new(
        "site p; ln -s /etc/town/config.php p/config.php; ln -s ../doc p/doc; ln -s css p/style",
    );
    let request = Request { path: Some(scratch.path("p")), ..Request::default() };
    assert!(prepare(&request).is_err());

    let prepared = prepare(&Request { bad_links: BadLinks::Omit, ..request });
    let text = prepared.and_then(|it| it.analyse(None)).expect("it is analysed").to_text();
    assert!(
        text.contains("config.php, and 1 more: this symbolic link") && text.contains("provisional"),
        "{text}"
    );
}

#[test]
fn a_folder_keeps_packages_of_any_name_and_format() {
    let scratch = Scratch::new("touch a.7z b.whl 'Αγορά Δήμου (1).ZIP' Licitações_2.1.tgz Thumbs.db");
    let folder = list_folder(&scratch.path("")).expect("it is there");
    let names: Vec<String> =
        folder.members.iter().filter_map(FoundPackage::latin_name).map(|it| it.to_string()).collect();
    assert!(folder.is_collection);
    assert_eq!(names, ["licitacoes", "a", "b", "agora-dimou"]);
}

#[test]
fn a_table_is_reported_in_the_dump_before_the_package() {
    let sql = "CREATE TABLE a (email text);";
    let dump = Dump::scan("d.sql", &mut sql.as_bytes()).expect("it is read");
    let text = analysis(&Memory::new(&format!("index.php | old.sql={sql}")), Some(&dump)).to_text();
    assert!(text.contains("d.sql:1, and 1 more: the table a"), "{text}");
}

#[test]
fn the_page_ranks_applications_and_shows_their_text_as_text() {
    let hard = analysis(&Memory::new("index.php | <script>a\x1b.php=<?php oci_connect($a);"), None);
    assert!(hard.to_text().contains("<script>a?.php"));

    let survey = Survey::new(vec![hard, analysis(&Memory::new("index.html"), None)], Vec::new());
    assert_eq!(
        survey.applications.iter().map(|it| it.path).collect::<Vec<_>>(),
        [MigrationPath::Paas, MigrationPath::Iaas]
    );
    assert_eq!(survey.capacity.memory_mib, 2 * 512 + 2048);

    let page = page(&survey);
    assert!(page.contains("&lt;script&gt;a") && !page.contains("<script"), "{page}");
}

const FRAGMENTS: &str = "<?php ~?>~'~\"~`~\\~\n~\r~/*~*/~//~#~--~<<<A\n~A;~'''~<!--~(~)~{~}~,~;~=~$$~é~Ω~ ~exec(~each(~class A {~\
    function A(~if (function_exists('a'))~else ~return~except ImportError:~CREATE TABLE a (~password ~INSERT INTO a VALUES (~COPY a (pass) FROM stdin;~SET GLOBAL a =~bytea ~db_host~subprocess.run(";

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config { cases: 100, failure_persistence: None, ..Default::default() })]

    #[test]
    fn any_text_is_analysed_as_any_language(
        parts in proptest::collection::vec(proptest::sample::select(FRAGMENTS.split('~').collect::<Vec<_>>()), 0..40),
    ) {
        let names = ["index.php", "a.py", "a.java", "a.xml", "a.env", "a.sql", "a.class", "crontab"];
        let files = Memory(names.map(|name| (name.to_owned(), parts.concat())).into());
        let found = analysis(&files, None);
        let lines = parts.concat().matches(['\n', '\r']).count() + 1;
        proptest::prop_assert!(found.findings.iter().all(|it| it.line.is_none_or(|line| (1..=lines).contains(&line))));
    }
}
