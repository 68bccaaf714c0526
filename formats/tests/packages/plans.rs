//! The files that the advisor writes.

use std::path::Path;

use scp_formats::{Files, Request, Settings, Topic, advisor::Plan, parse_toml, prepare};

use crate::{
    advisor::analysis,
    support::{Memory, Scratch, check},
};

#[test]
fn the_plan_states_what_was_found() {
    let plan = |files: &str| {
        let plan =
            Plan::new(&analysis(&Memory::new(files), None), Path::new("/a b.zip"), Some(Path::new("/d.sql")));
        for file in &plan.files {
            match file.name {
                "scp.toml" => assert!(parse_toml(file.name, &file.text).is_ok(), "{}", file.text),
                "cloud-init.yaml" => assert!(
                    serde_yaml_ng::from_str::<serde_yaml_ng::Mapping>(&file.text).is_ok(),
                    "{}",
                    file.text
                ),
                _ => _ = Scratch::new(&format!("bash -n <<'END'\n{}END", file.text)),
            }
        }

        plan.files.into_iter().map(|file| file.text).collect::<String>().replace('"', "")
    };

    let rows = [
        (
            "index.php=<?php each($a); new mysqli($h); | job.php | crontab=5 * * * * www /usr/bin/php /var/www/job.php >/dev/null",
            "runtime = php7.4 & engine = mysql & command = php job.php & push '/a b.zip' --config scp.toml --import /d.sql",
        ),
        (
            "index.php=<?php exec('ogr2ogr a'); | a.sql=CREATE EXTENSION postgis;",
            "gdal-bin & db extension town postgis & town-1 town-2 & lb create town & !postgresql-postgis",
        ),
        (
            "index.php=<?php new mysqli($h); | a\nb.cnf=plugin_load=a",
            "mariadb-server & !db create & !town-2 & DISK:=22GiB & enable --now mariadb & enable apache2 & apt-get install --yes $missing",
        ),
        (
            "index.php=<?php new mysqli($h); | a.cnf=plugin_load=a",
            "cat >dump' </d.sql & install-application $vm dump & name=app_town",
        ),
        ("index.php=<?php gmp_add($a, $b); ldap_connect($h);", "packages = [php-gmp]"),
        ("index.php=<?php ldap_connect($h); exec('ogr2ogr a');", "php-ldap & gdal-bin"),
        ("index.php | uploads/a.jpg", "!shared & !instances"),
        ("index.php=<?php oci_connect($h);", "load it into the database there & !load-database"),
    ];
    check(&rows, plan);
}

#[test]
fn a_push_takes_the_written_settings_with_their_overlays() {
    let scratch = Scratch::new(
        r#"site p; mkdir p/uploads plan; put p/old.php '<?php each($a);'; put p/live.php live
put p/.htaccess 'RewriteCond %{HTTPS} off'; put p/scp.toml '[overlay]\n"css/a.php" = "live.php"'"#,
    );

    let request = Request { path: Some(scratch.path("p")), ..Request::default() };
    let found = prepare(&request).and_then(|it| it.analyse(None)).expect("it is analysed");
    let plan = Plan::new(&found, &scratch.path("p"), None);
    for file in plan.files {
        std::fs::write(scratch.path("plan").join(file.name), file.text).expect("it is written");
    }

    for (name, source) in plan.copies {
        std::fs::copy(source, scratch.path("plan").join(name)).expect("it is copied");
    }

    let pushed =
        prepare(&Request { config: Some(scratch.path("plan/scp.toml")), ..request }).expect("it is accepted");
    let detection = pushed.detect(&Settings::default()).expect("it is detected");
    let program = detection.program(&pushed.stated);
    assert_eq!((program.root, program.has_inner_tls), ("php7.4".parse().ok(), true));
    assert_eq!(pushed.package.read("css/a.php"), Some(b"live".to_vec()));
    assert_eq!(pushed.stated.shared, None, "it would not be persistent");
    assert!(detection.findings.iter().all(|it| it.topic == Topic::Shared), "{:?}", detection.findings);
}
