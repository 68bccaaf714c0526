//! `scp.toml`, `manifest.yml` and `Procfile`.

use scp_formats::{ManifestQuery, Parsed, Settings, parse_manifest, parse_procfile, parse_toml};
use scp_model::app::{HealthKind, Program, Runtime};

use crate::support::check;

const MANUAL: &str = include_str!("../../../docs/app-configuration.md");

fn shown(parsed: scp_formats::Result<Parsed>) -> String {
    match parsed {
        Ok(parsed) => format!("{}{}", parsed.settings.to_toml().replace('"', ""), parsed.warnings.join("\n")),
        Err(error) => format!("error: {error}"),
    }
}

fn manual_example() -> Settings {
    let example = MANUAL.split("```toml\n").nth(1).and_then(|rest| rest.split("```").next());
    parse_toml("scp.toml", example.expect("the manual has an example")).expect("it is valid").settings
}

#[test]
fn manual_example_survives_serialisation() {
    let settings = manual_example();
    assert_eq!(parse_toml("scp.toml", &settings.to_toml()).unwrap().settings, settings);
    assert_eq!(settings.clone().validated().unwrap(), settings);

    let mut program = Program::default();
    settings.apply(&mut program);
    assert_eq!((program.runtime, program.root.unwrap().as_str()), (Runtime::Php, "php7.4"));
    assert_eq!(program.health.kind, HealthKind::Http { path: "/market/status.php".into() });
    assert_eq!(program.php_settings["date.timezone"], "Europe/Athens");
    assert_eq!((settings.memory_mib, settings.cron.unwrap().len()), (Some(512), 1));
}

#[test]
fn empty_values_override_lower_sources() {
    let parse = |text| parse_toml("scp.toml", text).unwrap().settings;
    let lower = parse("release = 'a'\nbuild = 'b'\nshared = ['x']\nstatic = { '/a' = 'a', '/b' = 'b' }");
    let merged = parse("release = ''\nshared = []\nstatic = { '/a' = '' }").over(lower);
    let mut program = Program::default();
    merged.apply(&mut program);
    assert_eq!((program.release_command, program.build_command), (None, Some("b".into())));
    assert_eq!(program.static_dirs.keys().collect::<Vec<_>>(), ["/b"]);
    assert_eq!(merged.shared, Some(Vec::new()));
}

#[test]
fn toml_is_normalised_or_refused_with_its_line() {
    let rows = [
        ("\u{feff}name = 'a'\r\nmemory = '1,5 GB'\r\n", "=memory = 1536MiB\nname = a\n"),
        (
            "runtime = 'PHP 8.2'\nshared = '.\\up\\'\nprefix = 'm/'",
            "runtime = php8.2\n & shared = [up] & prefix = /m\n",
        ),
        ("databases = ['mariadb', 'orders']", "engine = mysql & name = orders"),
        ("routes = ['https://A.example.org/x/']", "routes = [a.example.org/x]"),
        ("[env]\nV = 1.10\nB = true", "V = 1.10 & B = true"),
        ("[env]\nmemory = '1G'", "line 2 & move it above"),
        ("\nmemroy = 1", "line 2 & Did you mean memory?"),
        ("document-root = 'a'", "Did you mean document_root?"),
        ("db = 'a'", "Did you mean databases?"),
        ("[[cron]]\nname = 'a'\ntime_zone = 'Lisbon'", "line 3 & not a time zone"),
        ("[[cron]]\nname = 'a'\nshedule = 'x'", "line 3 & Did you mean schedule?"),
        ("[[cron]]\nname = 'a'\nschedule = '* *'", "line 3 & not a schedule"),
        ("[[cron]]\nname = 'a'\nschedule = '@daily'", "command is missing"),
        ("[env]\nKEY = hunter2", "line 2 & !hunter2"),
        ("env = ['KEY=hunter2']", "expected a table & !hunter2"),
        ("instances = { min = 3, max = 2 }", "above the maximum"),
        ("\nname =\u{a0}'a'", "Line 2 has a non-breaking"),
        ("instances = -1", "not a whole number"),
        ("memory = '1.024G'", "two ways & 1024G & 1.0240G"),
        ("runtime = 'cobol'", "not a runtime"),
        ("command = false", "expected a command"),
        ("shared = [\n'a',\n'../b']", "line 3 & leaves the package"),
        ("shared = ['a', '/app/a/b']", "overlap"),
        ("shared = ['.']", "whole package"),
        ("document_root = '/etc'", "absolute"),
        ("static = { '/a' = 'b/../..' }", "leaves the package"),
        ("writable = ['logs']", "always writable"),
        ("prefix = '/a/../b'", "not a URL path"),
        ("overlay = { a = '../key' }", "must be a relative path"),
        ("php = { a = \"1\\nb\" }", "one line"),
        ("databases = [{ any_login = true }]", "name of an existing database"),
    ];
    check(&rows, |text| shown(parse_toml("scp.toml", text)));
}

#[test]
fn manifest_keys_are_translated_or_reported() {
    let rows = [
        (
            "applications:\n- name: a\n  memory: 1G\n  instances: 3\n  buildpacks: [nodejs_buildpack, php_buildpack]\n  \
             services: [mysql, {name: b}]\n  routes:\n  - route: a.example.org/x\n  timeout: 90",
            "memory = 1024MiB & instances = 3 & runtime = php & name = mysql & name = b & [a.example.org/x] \
             & health_timeout = 90 & nodejs_buildpack is ignored",
        ),
        (
            "x: &x\n  memory: 64M\n  instances: 1\ny: &y\n  <<: *x\n  instances: 2\napplications:\n- name: a\n- name: b\n  <<: *y",
            "=instances = 2\nmemory = 64MiB\nname = b\n",
        ),
        ("memory: 2G\nenv: {A: 1, B: 1}\napplications:\n- env: {B: 2}", "memory = 2048MiB & A = 1 & B = 2"),
        ("applications:\n- name: x\n- name: y", "several applications: x, y & --name x"),
        ("instances: ((n))\ncommand: echo $((i)) w((n))", "instances = 4 & echo $((i)) w4"),
        ("name: a\nenv:\n  A: ((missing))", "line 2 & ((missing)) & --var missing="),
        ("env:\n  V: 1.10\n  Z: 0123\n  N: no\n  E:", "V = 1.10 & Z = 0123 & N = no & E = \n"),
        ("health-check-type: http\nhealth-check-http-endpoint: /up", "=health = /up\n"),
        ("health-check-type: port\nreadiness-health-check-type: process", "=health = port\n"),
        ("health-check-type: none\nno-route: true", "health = process & routes = []"),
        (
            "command: a\nprocesses:\n- type: web\n  command: b\n- type: worker",
            "command = b & worker is not started",
        ),
        ("command: null\nbuildpack: default", "="),
        (
            "buildpack: https://u:hunter2@example.org/go-buildpack.git#v1",
            "go-buildpack.git has no runtime & !hunter2",
        ),
        (
            "name: a\ndisk_quota: 1G\nmemroy: 1G\ndocker: {image: a}",
            "line 2: disk_quota: not supported & mean memory? & docker save",
        ),
        ("name: a\nmemory: much", "line 2: memory & not a size"),
        ("applications:\n\t- name: a", "invalid YAML & line 2 & tabs"),
        ("name:\u{a0}a\nmemory: 1G", "Line 1 has a non-breaking"),
        ("applications:\n  name: a", "must be a list"),
    ];

    let query = ManifestQuery { name: Some("b".into()), vars: [("n".into(), "4".into())].into() };
    check(&rows, |text| {
        let manifest = parse_manifest("manifest.yml", text, &query);
        shown(manifest.map(|manifest| Parsed { settings: manifest.settings, warnings: manifest.warnings }))
    });
}

#[test]
fn procfile_gives_the_web_and_release_commands() {
    let rows = [
        (
            "\u{feff}# x\r\nweb: a b:c\r\n\r\nrelease:d\r\nconsole: e",
            "command = a b:c\n & release = d\n & line 5 & console",
        ),
        ("web: vendor/bin/heroku-php-apache2 -C a.conf web/", "=document_root = web\nruntime = php\n"),
        ("gunicorn a:b", "line 1 & expected a type"),
        ("web: a\nweb: b", "line 2 & twice"),
    ];
    check(&rows, |text| shown(parse_procfile(text)));
}

#[test]
fn a_file_of_variables_is_read_as_people_write_it() {
    let rows = [
        ("# note\nexport A=1 # one\r\n\nB = \"x #$y=\"\nC=\nD=a#b\n", "=A=1|B=x #$y=|C=|D=a#b|"),
        (r#"A="new" # was "old""#, "=A=new|"),
        (
            "A=Town\nB=\"${A} hall\"\nC=${A}s\nD='${A}'\nE=${X:-none}",
            "=A=Town|B=Town hall|C=Towns|D=${A}|E=none|",
        ),
        (r#"A="a\nb \"c\" \${A} \\n \d""#, "=A=a\nb \"c\" ${A} \\n \\d|"),
        (r"A=C:\new", r"=A=C:\new|"),
        ("A=\"one\n# two\"\nB='x\\'\nC=${HOME}", "A=one\n# two|B=x\\|C=${HOME}| & line 4: C: & no variable"),
        (&format!("A={}", "${".repeat(500_000)), "A=${${ & no variable"),
        ("A=1\nB=${${A}", "B=${1| & no variable"),
        ("A=1\nB=$A", "B=$A| & line 2: B: & ${NAME}"),
        ("A=1\nZx9secret", "error & line 2 & !Zx9secret"),
        ("A=\"open\nB=1", "error & line 1 & never closed"),
        ("A=\"a\"b\"", "error & text follows"),
        (&format!("A=xx\n{}", "A=${A}${A}\n".repeat(40)), "error & exceed 1 MiB"),
    ];

    check(&rows, |text| match scp_formats::parse_dotenv(".env", text) {
        Ok(it) => {
            it.settings.env.iter().map(|(key, value)| format!("{key}={value}|")).chain(it.warnings).collect()
        }
        Err(error) => format!("error: {error}"),
    });
    assert_eq!(
        ["word\n", "a key\nof two lines\n"].map(scp_formats::value_of_file),
        ["word", "a key\nof two lines\n"]
    );
}
