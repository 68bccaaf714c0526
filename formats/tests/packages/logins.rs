//! Which database logins and names are found in an application.

use std::collections::BTreeSet;

use scp_formats::logins::{self, Input};
use scp_model::app::logins::{ClientLogin, LoginScan};

/// Searches files as an instance's search does. `$NAME` is a user's variable, and `@NAME` a cron job.
fn search(files: &[(&str, &str)]) -> LoginScan {
    let mut input = Input { bound_schemas: ["site".into()].into(), ..Input::default() };
    for (name, value) in [("DB_USER", "site-app"), ("DB_PASSWORD", "own"), ("DB_NAME", "site")] {
        input.env.insert(name.into(), value.into());
    }

    for (file, text) in files {
        if let Some(variable) = file.strip_prefix('$') {
            input.env.insert(variable.into(), (*text).into());
            input.own_variables.insert(variable.into());
        } else if let Some(job) = file.strip_prefix('@') {
            input.jobs.insert(job.parse().expect("a valid name"), (*text).into());
        } else if file.rsplit('/').skip(1).all(logins::is_searched)
            && logins::is_read(file)
            && logins::is_relevant(file, text)
        {
            input.files.insert((*file).into(), (*text).into());
        }
    }
    logins::find(&input)
}

/// `expected` has `USER:PASSWORD` for each login, and the database's name.
#[track_caller]
fn check(files: &[(&str, &str)], expected: &str) {
    let (logins, names): (Vec<&str>, Vec<&str>) =
        expected.split_whitespace().partition(|word| word.contains(':'));
    let logins = logins.iter().filter_map(|word| word.split_once(':'));
    let logins: BTreeSet<ClientLogin> =
        logins.map(|(user, password)| ClientLogin::new(user, password.as_bytes())).collect();
    let stated = search(files).stated;
    assert_eq!(
        (stated.logins, Vec::from_iter(stated.names)),
        (logins, names.into_iter().map(String::from).collect()),
        "{files:?}"
    );
}

#[test]
fn logins_are_found_in_code_settings_variables_and_commands() {
    let rows = [
        ("index.php", "<?php $db = new mysqli('localhost', 'root', '', 'town');", "root: town"),
        (
            "a/b/c.php",
            "<?php mysql_connect(\"localhost\", \"ana\", 'a$b\\'c'); mysql_select_db('town');",
            "ana:a$b'c town",
        ),
        (
            "a.php",
            "<?php $u='ana'; $p='x'; $d='town'; new PDO(\"mysql:host=$h;dbname=$d\", $u, $p);",
            "ana:x town",
        ),
        ("a.php", "<?php pg_connect('host=localhost dbname=town user=ana password=' . 'x');", "ana:x town"),
        (
            "a.php",
            "<?php new mysqli('localhost', getenv('U') ?: 'ana', getenv('P') ?: '', 'town');",
            "ana: town",
        ),
        (
            "wp-config.php",
            "<?php define( 'DB_NAME', 'town' );\ndefine( 'DB_USER', 'ana' );\ndefine( 'DB_PASSWORD', 'x;y' );",
            "ana:x;y town",
        ),
        (
            "sites/default/settings.php",
            "<?php $databases['default']['default'] = ['database' => 'town', 'username' => 'ana', 'password' => 'x'];",
            "ana:x town",
        ),
        (
            "LocalSettings.php",
            "<?php $wgDBname = \"town\"; $wgDBuser = \"ana\"; $wgDBpassword = \"x\";",
            "ana:x town",
        ),
        (
            "config/connect.php",
            "<?php spip_connect_db('localhost','','ana','x','town','mysql');",
            "ana:x town",
        ),
        (
            "site/settings.py",
            "DATABASES = {'default': {'NAME': 'town', 'USER': 'ana', 'PASSWORD': 'x'}}",
            "ana:x town",
        ),
        ("app.py", "db = psycopg.connect(dbname=\"town\", user=\"ana\", password=\"x\")\n", "ana:x town"),
        ("app.js", "mysql.createPool({user: 'ana', password: 'x', database: 'town'})", "ana:x town"),
        (
            ".env",
            "DB_DATABASE=town\nDB_USERNAME=ana\nDB_PASS=\nMAIL_USERNAME=post\nMAIL_PASSWORD=y\n",
            "ana: town",
        ),
        ("config.ini", "[database]\nuser = ana\npassword = \"x\"\ndbname = town\n", "ana:x town"),
        (
            "config.json",
            "{\"database\": {\"user\": \"ana\", \"password\": \"x\", \"db\": \"town\"}}",
            "ana:x town",
        ),
        (
            "META-INF/context.xml",
            "<Resource url=\"jdbc:postgresql://localhost/town\" username=\"ana\" password=\"x\"/>",
            "ana:x town",
        ),
        ("$web/URL", "postgres://ana:x%2Fy@db:5432/town?sslmode=disable", "ana:x/y town"),
        ("bin/save.sh", "P=x\nmysqldump --opt -u ana -p\"$P\" town > town.sql\n", "ana:x town"),
        ("@nightly", "PGPASSWORD=x psql -U ana -c 'VACUUM' town", "ana:x town"),
        ("@nightly", "php -r 'new mysqli(\"localhost\", \"ana\", \"x\", \"town\");'", "ana:x town"),
    ];

    for (file, text, expected) in rows {
        check(&[(file, text)], expected);
    }
}

#[test]
fn variables_and_constants_are_followed_into_other_files() {
    let call = ("lib/x/y.php", "<?php mysqli_connect($c['h'], $c['u'], SECRET, $base);");
    check(&[("vars.php", "<?php $c['u'] = 'ana'; const SECRET = 'x'; $base = 'town';"), call], "ana:x town");
}

#[test]
fn comments_samples_uploads_and_forms_state_no_login() {
    const CALL: &str = "<?php new mysqli('localhost', 'root', '');";

    let rows = [
        ("index.php", "<?php // new mysqli('localhost', 'root', '');"),
        ("config.sample.php", CALL),
        ("vendor/a/b.php", CALL),
        ("uploads/a.php", CALL),
        ("anexos/config.ini", "db_user = root\ndb_password = x\n"),
        ("login.php", "<?php new mysqli('localhost', $_POST['user'], $_POST['password']);"),
        ("login.php", "<?php new mysqli('localhost', 'root', $_GET['password'] ?? '');"),
        (
            "login.php",
            "<?php $user = 'root'; $password = ''; $password = $_POST['p']; mysqli_connect('h', $user, $password);",
        ),
        ("config.yml", "db_user: root\ndb_password: ${UNSET}\n"),
    ];

    for row in rows {
        check(&[row], "");
    }
}

#[test]
fn only_one_name_leads_to_the_live_data() {
    let uses = |name: &str| format!("<?php new mysqli('localhost', 'ana', 'x', '{name}');");
    check(&[("a.php", &uses("town_test")), ("z.php", &uses("town"))], "ana:x town");
    check(&[("a.php", &uses("archive")), ("index.php", &uses("town"))], "ana:x town");
    check(&[("reset.php", &uses("town_test"))], "ana:x");
    check(&[("index.php", &uses("mysql")), ("z.php", &uses("town"))], "ana:x town");
    check(&[("config.php", &uses("town_test"))], "ana:x town_test");

    let own = "<?php new mysqli('localhost', 'ana', 'x', getenv('DB_NAME'));";
    check(&[("a.php", &uses("archive")), ("b.php", own)], "ana:x");
}

#[test]
fn a_scan_tells_whether_the_application_may_need_more() {
    let known = ("index.php", "<?php new mysqli('localhost', 'ana', 'x', 'town');");
    let script = ("cron/report.php", "<?php new mysqli('localhost', 'rui', 'y', 'town');");
    let scan = search(&[known, script, ("@report", "php /app/cron/report.php"), ("@other", "php other.php")]);
    assert!(!scan.is_incomplete);
    assert_eq!(scan.jobs, ["report".parse().unwrap()].into());

    for code in ["'rui', base64_decode('eQ=='), 'town'", "'ana', 'x', 'archive'"] {
        assert!(
            search(&[known, ("job.php", &format!("<?php new mysqli('localhost', {code});"))]).is_incomplete
        );
    }
}
