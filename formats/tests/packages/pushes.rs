//! Tests of a push's preparation, from the package to its settings.

use scp_formats::{Request, Settings, prepare};

use crate::support::{Scratch, check, listing};

fn outcome(request: &Request) -> String {
    let result = prepare(request).and_then(|prepared| {
        let found = prepared.detect(&Settings::default())?;
        let mut bytes = Vec::new();
        prepared.write(&mut bytes)?;
        let findings: Vec<String> = found.findings.iter().map(ToString::to_string).collect();
        let stated = prepared.stated.to_toml().replace('"', "");
        Ok(format!("{stated}files: {};\n{:?} {findings:?}", listing(&bytes), prepared.warnings))
    });
    result.unwrap_or_else(|error| format!("error: {error}"))
}

#[test]
fn flags_win_over_toml_over_manifest_over_procfile() {
    let scratch = Scratch::new(
        r"put p/server.js x; put p/Procfile 'web: node procfile\nrelease: procfile'
        put p/manifest.yml 'command: node manifest\nmemory: 1G\ninstances: 1\nenv: {A: m, B: m}'
        put p/scp.toml 'memory = 2\ninstances = 2\nenv.A = 1'; put p/.cfignore manifest.yml",
    );

    let flags = Settings { memory_mib: Some(3), ..Settings::default() };
    let actual = outcome(&Request { path: Some(scratch.path("p")), flags, ..Request::default() });
    let expected = "command = node manifest\ninstances = 2\nmemory = 3MiB\nrelease = procfile\n\n[env]\nA = 1\nB = m\n\
        files: Procfile server.js=x;";
    assert!(actual.starts_with(expected), "{actual}");
}

#[test]
fn configuration_is_found_in_and_beside_the_package() {
    let rows = [
        ("site s; put s/scp.toml 'vcpus = 2'; zipped s", "vcpus = 2 & !scp.toml"),
        (
            "site s; put s/scp.toml 'vcpus = 2'; zipped s; put scp.toml 'vcpus = 3'",
            "vcpus = 3 & used instead",
        ),
        (r"site p; printf '\377\376v\0c\0p\0u\0s\0=\0004\0' > p/scp.toml", "vcpus = 4"),
        (r"site p; put p/scp.toml '\n# a\0361o'", "line 2 & not UTF-8"),
        ("put p/web/index.html x; put p/other y; put p/manifest.yml 'path: web'", "files: index.html=x;"),
        (
            "put s/web/index.html x; put s/other y; put s/manifest.yml 'path: web'; zipped s",
            "files: index.html=x;",
        ),
        (
            "put WEB-INF/a x; mkdir -p p/t; zip -qr p/t/a.war WEB-INF; put p/manifest.yml 'path: t/a.war'",
            "files: app.war;",
        ),
        ("site s; put p/manifest.yml 'path: ../s'", "error & is outside"),
        ("site s; put s/manifest.yml 'path: ../s'; zipped s", "error & leaves the package"),
        ("site s; zipped s; put local new; put scp.toml 'overlay.index.php = \"local\"'", "index.php=new"),
        ("site s; put s/own new; put s/scp.toml 'overlay.a = \"own\"'; zipped s", "a=new"),
        ("site s; put key x; put s/scp.toml 'overlay.a = \"key\"'; zipped s", "error & not in the archive"),
        (
            "site p; put key x; ln -s ../key p/l; put p/.scpignore l; put p/scp.toml 'overlay.a = \"l\"'",
            "error & is outside",
        ),
        (
            "site s; zipped s; put h 'RewriteBase /m'; put scp.toml \"overlay = {'.htaccess' = 'h'}\"",
            "served below /m",
        ),
        ("site web; zipped web; put scp.toml 'document_root = \"web\"'", "error & top folder web/"),
        (
            "site p; mkdir p/uploads; put p/scp.toml 'shared = [\"x\"]'",
            "uploads/: it is probably written to & !is shared",
        ),
    ];

    check(&rows, |script| {
        let scratch = Scratch::new(script);
        outcome(&Request { path: Some(scratch.path("p")), ..Request::default() })
    });
}

#[test]
fn named_configuration_files_are_not_deployed() {
    let scratch = Scratch::new(
        r"put p/index.html x; put p/prod.toml 'vcpus = 2'; put p/deploy/cf.yml 'path: ..\nenv: {A: ((a)), B: ((b))}'
        put p/vars.yml 'a: file\nb: file'",
    );

    let actual = outcome(&Request {
        config: Some(scratch.path("p/prod.toml")),
        manifest: Some(scratch.path("p/deploy/cf.yml")),
        vars: [("b".into(), "flag".into())].into(),
        vars_files: vec![scratch.path("p/vars.yml")],
        ..Request::default()
    });

    assert!(
        actual.starts_with("vcpus = 2\n\n[env]\nA = file\nB = flag\nfiles: deploy/ index.html=x;"),
        "{actual}"
    );
}

#[test]
fn flags_are_validated_like_files() {
    let scratch = Scratch::new("site p");
    let flags = Settings { document_root: Some("../x".into()), ..Settings::default() };
    let actual = outcome(&Request { path: Some(scratch.path("p")), flags, ..Request::default() });
    assert!(actual.starts_with("error: document root: \"../x\" leaves the package"), "{actual}");
}

#[test]
fn default_name_has_no_version() {
    let scratch = Scratch::new(
        "site City_Hall; for n in market-2.zip My.tar.gz city-shop_v1.2.war; do tar -cf $n City_Hall; done",
    );

    let rows = [
        ("City_Hall", "=city-hall"),
        ("market-2.zip", "=market"),
        ("My.tar.gz", "=my"),
        ("city-shop_v1.2.war", "=city-shop"),
    ];
    check(&rows, |name| {
        let prepared = prepare(&Request { path: Some(scratch.path(name)), ..Request::default() }).unwrap();
        prepared.default_name.unwrap().to_string()
    });
}
