//! The habits of vendors' Compose files and Dockerfiles, and the risks that the advisor finds in them.

use scp_formats::{Request, prepare};

use crate::{
    compose::last_push,
    support::{Scratch, check},
};

#[test]
fn what_a_service_can_do_without_is_accepted() {
    let rows = [
        ("web 'cap_add: [SYS_NICE]'", "cap_add: ignored & !error"),
        ("web 'cap_add: [SYS_ADMIN]'", "error & SYS_ADMIN"),
        ("web 'volumes: [/dev/null:/ca.pem:ro]'", "source:empty-file.scp & !not among & !error"),
        ("web 'volumes: [/dev/null:/a.log]'", "error & is outside"),
    ];
    check(&rows, last_push);
}

#[test]
fn what_cannot_work_has_no_low_risk() {
    let risks = |script: &str| {
        let scratch = Scratch::new("");
        let web = r#"web() { put p/compose.yaml "services: {web: {image: w, $1}}"; }"#;
        scratch.run(&format!("{web}\n{script}"));

        let request = Request { path: Some(scratch.path("p")), ..Request::default() };
        let analysis = prepare(&request).unwrap().with_compose(None).unwrap().analyse(None).unwrap();
        format!("{:?}: {}", analysis.risk, analysis.risks().join(", "))
    };

    let rows = [
        ("web 'ports: [80]'", "Low"),
        ("web 'ports: [80], privileged: true'", "Medium & a push refuses it"),
        ("web 'ports: [443]'", "Medium & no port"),
        ("web 'ports: [\"127.0.0.1:80:80\"]'", "Medium & no port"),
        ("web 'ports: [80], user: $U'", "Medium & variables"),
        ("web 'ports: [80], volumes: [./a.conf:/a.conf]'", "Medium & missing files"),
        ("web 'ports: [80], volumes: [/srv/desk:/d]'", "Medium & a push refuses it"),
        (r"put p/Dockerfile 'FROM a\nCOPY src/a /'; put p/src/a 1", "Low"),
        (r"put p/Dockerfile 'FROM a\nCOPY src/a /'", "Medium & missing files"),
        (r"put p/Dockerfile 'FROM a\nEXPOSE 443'", "Medium & no port"),
    ];
    check(&rows, risks);
}
