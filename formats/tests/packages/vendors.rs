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
        ("put p/compose.yaml 'services: {web: {build: ..}}'", "error & is outside & include:"),
        ("web 'volumes: [/dev/urandom:/dev/random:ro]'", "neither blocks & !error"),
        ("web 'volumes: [/dev/hwrng:/dev/random]'", "error & nothing can be mounted"),
        ("web 'cap_add: [AUDIT_WRITE, DAC_READ_SEARCH]'", "cap_add: ignored & !error"),
        ("web 'volumes: [/dev/shm:/dev/shm]'", "temporary in every sandbox & !error"),
        ("web 'volumes: [/etc/ssl/certs:/etc/ssl/certs:ro]'", "trusts the CAs & !error"),
        ("web 'volumes: [/etc/ssl/private:/etc/ssl/private:ro]'", "error & is outside"),
        ("web; db db postgres:15; db api a/postgrest:12", "roles of its own & !error"),
        ("web 'deploy: {replicas: 2}'", "runs exactly once & !error"),
        ("web 'deploy: {replicas: 0}'", "error & runs exactly once"),
        (
            "web; db b a/uptime-kuma:2 'volumes: [/run/docker.sock:/run/docker.sock]'",
            "socket is left out & !error",
        ),
        (
            "web; db b a/portainer-ce 'volumes: [/run/docker.sock:/run/docker.sock]'",
            "only assists Docker & !error",
        ),
    ];
    check(&rows, last_push);
}

#[test]
fn volumes_from_shares_only_what_the_file_states() {
    let rows = [
        (
            "web 'volumes: [./d:/d]'; db b x 'volumes_from: [web]'",
            "web:service_started & states for web & !error",
        ),
        (
            r#"web 'volumes: [../d:/d]'; db b x 'volumes_from: ["web:ro"]'"#,
            "read_only:true & source:host-d & !error",
        ),
        ("web 'volumes: [/d]'; db b x 'volumes_from: [web]'", "error & anonymous"),
        ("web; db b x 'volumes_from: [web]'", "error & its own mounts"),
        (r#"web 'volumes_from: ["container:other"]'"#, "error & :5: volumes_from"),
    ];
    check(&rows, last_push);
}

#[test]
fn a_new_service_of_a_large_image_gets_more_memory() {
    let rows = [
        ("web; db b keycloak/keycloak:26", "memory_mib:1024 & usually needs more"),
        ("web; db b keycloak/keycloak:26 'mem_limit: 600m'", "memory_mib:600 & !usually needs more"),
        ("web; db b a/not-keycloak", "http_port:80 & !usually needs more"),
        ("web; db b x => web; db b keycloak/keycloak:26", "http_port:80 & !usually needs more"),
    ];
    check(&rows, last_push);
}

#[test]
fn a_build_context_above_the_file_raises_the_folder() {
    const PROJECT: &str = r"put p/compose.yaml 'services: {web: {build: {context: .., dockerfile: p/Dockerfile}, ports: [80], user: $U, volumes: [./c:/c, $PWD/d:/d]}}'
        put p/.env U=ana; put p/c/a 1; put p/d/a 1; put src/a 1; put other 2; put p/Dockerfile 'FROM a\nCOPY src /s'";
    const COPY_ALL: &str = r"put p/Dockerfile 'FROM a\nCOPY . /s'";

    let rows = [
        (
            PROJECT.to_owned(),
            "user:ana & source:p/c & source:p/d & src/a=1 & !other=2 & a push uploads & !error",
        ),
        (
            format!("{PROJECT}; put p/compose.override.yaml 'services: {{web: {{build: {{pull: true}}}}}}'"),
            "src/a=1 & !error",
        ),
        (format!("{PROJECT}; rm -r src"), "error & include:"),
        (format!("{PROJECT}; {COPY_ALL}"), "error & include:"),
        (
            format!("{PROJECT}; {COPY_ALL}; mkdir .git; put .dockerignore other"),
            "src/a=1 & !other=2 & !error",
        ),
        (format!("{PROJECT}; mkdir p/.git"), "error & include:"),
        (format!("web 'volumes: [./c:/c]' => {PROJECT}"), "error & would get p/c"),
    ];
    check(&rows.each_ref().map(|(script, expected)| (script.as_str(), *expected)), last_push);
}

#[test]
fn a_volume_replaces_a_folder_of_the_host_only_if_that_has_nothing() {
    const BOUND: &str = r#"web 'volumes: [v:/d]'; echo "volumes: {v: {driver_opts: {type: none, o: bind, device: $PWD/d}}}" >>p/compose.yaml"#;

    let bound_with_data = format!("{BOUND}; put d/a 1");
    let rows = [
        ("web 'volumes: [../d:/d]'", "kind:volume & source:host-d & no_copy:true & absent or empty & !error"),
        (r#"web "volumes: [$PWD/d:/d]"; mkdir d"#, "kind:volume & absent or empty & !error"),
        (r#"web "volumes: [$PWD/d:/d]"; put d/.hidden 1"#, "error & may have data"),
        ("web 'volumes: [../d:/d]'; ln -s unmounted d", "error & may have data"),
        ("web 'volumes: [../d/a:/a, ../d:/d]'", "source:host-d/a & !host-d-a"),
        ("web 'volumes: [../d/a:/a, ../d:/d]' => web 'volumes: [../d/a:/a]'", "source:host-d/a"),
        ("web 'volumes: [../a-b:/a, ../a/b:/b]'", "source:host-a-b_"),
        ("web 'volumes: [../d:/d]' => put d/a 1", "source:host-d & are not pushed & !error"),
        ("web 'volumes: [/path/to/d:/d]'", "is a placeholder & !error"),
        ("web 'volumes: [../d:/etc/a.conf]'", "error & is outside"),
        ("web 'volumes: [/lib/modules/none:/d]'", "error & is outside"),
        ("web 'volumes: [$HOME/absent:/d]'", "error & a variable in its path"),
        ("web 'volumes: [$D:/d]'; put p/.env 'D=$HOME/absent'", "error & a variable in its path"),
        ("web; db db postgres:15 'volumes: [../d:/var/lib/postgresql/data]'", "database_hosts:[db]"),
        (BOUND, "source:host- & no_copy:false & !error"),
        (bound_with_data.as_str(), "error & may have data"),
    ];
    check(&rows, last_push);
}

#[test]
fn a_volume_can_bind_a_folder_of_the_project() {
    const BOUND: &str = "web 'volumes: [v:/d]'; echo 'volumes: {v: {driver_opts: {type: none, o: bind, device: ./d}}}' >>p/compose.yaml";

    let rows = [
        (format!("{BOUND}; put p/d/.gitkeep ''"), "kind:volume & source:host-d & no_copy:false & !error"),
        (format!("{BOUND}; put p/d/a 1"), "kind:package & d/a=1 & !error"),
        (format!("{BOUND}; put p/d/.hidden 1"), "kind:package & !error"),
        (format!("{BOUND} => put p/d/a 1"), "source:host-d & are not pushed & !error"),
        (format!("{BOUND}; put p/d/a 1 => rm p/d/a"), "kind:package & !host-d"),
        (format!("{}; put d/a 1", BOUND.replace("./d", "../d")), "error & may have data"),
    ];
    check(&rows.each_ref().map(|(script, expected)| (script.as_str(), *expected)), last_push);
}

#[test]
fn settings_are_read_from_the_working_tree_and_by_absolute_paths_into_the_folder() {
    let rows = [
        ("web 'env_file: ../c/e'; put c/e A=1; mkdir .git", "web/A:1 & a push uploads & files: ;"),
        ("web 'env_file: ../c/e'; put c/e A=1; mkdir .git p/.git", "error & leaves the package"),
        ("web 'volumes: [../c/a:/a.conf]'; put c/a 1; put c/b 2; mkdir .git", "source:c/a & c/a=1 & !c/b=2"),
        ("web 'volumes: [../c/a:/a.conf]'; put c/a 1", "error & is outside"),
        ("web 'volumes: [../d:/d]'; put d/a 1; mkdir .git", "error & may have data"),
        (r#"web "env_file: $(pwd -P)/p/e"; put p/e A=1"#, "web/A:1 & !error"),
        (r#"web "env_file: $(pwd -P)/p/../e"; put e A=1"#, "error & leaves the package"),
        (r#"web "env_file: $(pwd -P)/e"; put e A=1"#, "error & absolute path"),
    ];
    check(&rows, last_push);
}

#[test]
fn a_helper_of_docker_is_left_out_if_the_city_does_its_work() {
    const SOCKET: &str = "/var/run/docker.sock:/tmp/docker.sock";
    const ROUTER: &str = "traefik.http.routers.a";
    const PORT: &str = "traefik.http.services.a.loadbalancer.server.port=3000";

    // `keys` are the application's, and `rest` follows the helper's socket in its list of volumes.
    let file = |keys: &str, helper: &str, rest: &str| {
        format!(
            r"put p/compose.yaml 'services:\n web: {{image: w, depends_on: [aid], {keys}}}\n aid: {{{helper}, volumes: [{SOCKET}, {rest}]}}'"
        )
    };
    let labels = |more: &str| format!(r#"labels: ["{ROUTER}.rule=Host(`a`)", {PORT}, {more}]"#);
    let traefik = "image: traefik, ports: [80]";
    let nginx = "image: nginxproxy/nginx-proxy, ports: [80]";
    let site = "environment: [VIRTUAL_HOST=a]";

    let rows = [
        (file("ports: [80]", "image: a/autoheal, network_mode: none", ""), "left out & !autoheal & !error"),
        (file("ports: [80]", "image: a/scheduler", ""), "error & is a socket"),
        (file(&labels(""), traefik, "./acme:/acme"), "http_port:3000 & left out & !library/traefik"),
        (
            file(&labels(""), r#"image: traefik, ports: ["127.0.0.1:80:80"]"#, ""),
            "!http_port:3000 & bound to",
        ),
        (
            file(&labels(""), r#"image: traefik, ports: ["10.0.0.1:80:80", 8080]"#, ""),
            "!http_port:3000 & bound to",
        ),
        (file(&labels(""), r#"image: traefik, ports: [80, "127.0.0.1:8080:8080"]"#, ""), "http_port:3000"),
        (file(&labels(""), "image: traefik", ""), "!http_port:3000 & !error"),
        (file(&labels(""), "image: traefik, network_mode: host", ""), "http_port:3000"),
        (
            file(&labels(&format!("{ROUTER}.entrypoints=web-internal")), traefik, ""),
            "!http_port:3000 & !error",
        ),
        (file(&labels(&format!("{ROUTER}.tls.options=mtls@file")), traefik, ""), "error & whole site"),
        (file(&labels(""), traefik, "./t.yml:/traefik.yml"), "error & may restrict"),
        (file(&labels(""), traefik, "./t.yml:/traefik.yml") + "; put p/t.yml 'log: {}'", "http_port:3000"),
        (
            file(&labels(""), traefik, "./t.yml:/traefik.yml")
                + r"; put p/t.yml 'entryPoints:\n web:\n  http:\n   middlewares: [sso]'",
            "error & may restrict",
        ),
        (file(site, nginx, "../absent:/etc/nginx/htpasswd"), "error & may restrict"),
        (file(site, nginx, "./c:/etc/nginx/certs") + "; put p/c/a.ca.crt 1", "error & may restrict"),
        (file(&labels("traefik.enable=false"), traefik, ""), "!http_port:3000 & !error"),
        (file(&labels(&format!("{ROUTER}.middlewares=staff@file")), traefik, ""), "error & whole site"),
        (
            file(&labels("traefik.http.middlewares.m.stripprefix.prefixes=/a"), traefik, ""),
            "error & does more",
        ),
        (
            file(&format!(r#"labels: ["{ROUTER}.rule=PathPrefix(`/open`)", {PORT}]"#), traefik, ""),
            "error & does more",
        ),
        (
            file(&labels(""), "image: traefik, command: [--entrypoints.web.http.middlewares=m]", ""),
            "error & may restrict",
        ),
        (file(site, nginx, ""), "http_port:80 & !error"),
        (
            file(&format!("{site}, expose: [3000]"), "build: proxy, ports: [80]", ""),
            "http_port:3000 & !error",
        ),
        (file(site, nginx, "./v:/etc/nginx/vhost.d") + "; put p/v/a 'deny all;'", "error & may restrict"),
        (file(site, nginx, "./h:/etc/nginx/htpasswd"), "error & may restrict"),
        (file("environment: [VIRTUAL_HOST=a, NETWORK_ACCESS=internal]", nginx, ""), "error & does more"),
        (format!("put p/compose.yaml 'services: {{web: {{image: w, {}}}}}'", labels("")), "http_port:3000"),
        (file(&labels("").replace("3000", "9200"), traefik, ""), "http_port:9200"),
        (
            file(&labels("").replace("3000", "9200"), traefik, "").replace("image: w", "image: opensearch"),
            "!http_port:9200 & !error",
        ),
        (format!("web '{}'", labels("")), "http_port:80 & !http_port:3000"),
    ];
    check(&rows.each_ref().map(|(script, expected)| (script.as_str(), *expected)), last_push);
}

#[test]
fn further_notations_work_as_in_docker() {
    let rows = [
        (
            r##"web 'configs: [c]'; echo 'configs: {c: {content: "#!$A"}}' >>p/compose.yaml; put p/.env A=sh"##,
            "source:inline-files.scp/configs/c & configs/c*=#!sh & !not among",
        ),
        (
            "web 'secrets: [s]'; echo 'secrets: {s: {environment: A}}' >>p/compose.yaml; put p/.env A=1",
            "/run/secrets/s & secrets/s=1 & not sealed",
        ),
        (
            "web 'secrets: [s]'; echo 'secrets: {s: {environment: A}}' >>p/compose.yaml",
            "error & A is required",
        ),
        (
            "web; put p/.env COMPOSE_FILE=compose.yaml:b.yaml; put p/b.yaml 'services: {web: {user: ana}}'",
            "user:ana & http_port:80",
        ),
        (
            "web; put p/.env COMPOSE_FILE=s/a.yaml; put p/s/a.yaml 'services: {b: {image: b, volumes: [./v:/v]}}'",
            "source:s/v & !library/w",
        ),
        (r"web 'restart: always\n  deploy: {restart_policy: {condition: none}}'", "restart:no"),
        ("web 'network_mode: bridge'", "network_mode: ignored & !error"),
        ("web 'network_mode: host'", "error & network_mode"),
        ("web; sed -i 's/80/5044, 9000/' p/compose.yaml", "http_port:9000"),
        (
            r"put p/compose.yaml 'services: {a: {image: town/a, build: .}}'; put p/Dockerfile 'FROM b\nONBUILD RUN c'",
            "image:town/a:latest & cannot build it: Dockerfile:2",
        ),
        (
            r"put p/compose.yaml 'services: {a: {image: a, build: .}}'; put p/Dockerfile 'FROM b\nONBUILD RUN c'",
            "error & Dockerfile:2",
        ),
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
        ("web 'ports: [80], privileged: true'", "High & a push refuses it"),
        ("web 'ports: [443]'", "Medium & no port"),
        ("web 'ports: [\"127.0.0.1:80:80\"]'", "Medium & no port"),
        ("web 'ports: [80], user: $U'", "Medium & variables"),
        ("web 'ports: [80], volumes: [./a.conf:/a.conf]'", "Medium & missing files"),
        ("web 'ports: [80], volumes: [../d:/d]'; put d/a 1", "High & a push refuses it"),
        ("web 'ports: [80], volumes: [../d:/d]'", "Low"),
        ("web 'ports: [80], volumes: [../d:/d:ro]'", "Medium & missing files"),
        ("web 'ports: [81, 82]'", "Medium & a guessed HTTP port"),
        ("web 'ports: [\"80:80\", \"443:443\"]'", "Medium & its own HTTPS"),
        ("web 'ports: [80], extra_hosts: [gw=host-gateway]'", "Medium & Docker's host"),
        (r"put p/Dockerfile 'FROM a\nCOPY src/a /'; put p/src/a 1", "Low"),
        (r"put p/Dockerfile 'FROM a\nCOPY src/a /'", "Medium & missing files"),
        (r"put p/Dockerfile 'FROM a\nEXPOSE 443'", "Medium & no port"),
        (r"put p/Dockerfile 'FROM a\nCOPY conf $D/'", "Medium & missing files"),
        (r"put p/Dockerfile 'FROM a\nCOPY $D/conf conf'", "Low"),
        ("web 'ports: [80], environment: [DESK_SECRET]'", "Medium & not set"),
        ("web 'ports: [80], environment: [DESK_SECRET]'; put p/.env DESK_SECRET=1", "Low"),
        ("web 'ports: [80], environment: [TZ]'", "Low"),
        ("web 'ports: [80], environment: [A=<your key>]'", "Medium & example values"),
        ("web 'ports: [80], environment: [FROM=<desk@town.example>]'", "Low"),
        ("web 'ports: [80], environment: [BASE_URL=http://localhost/]'", "Medium & example values"),
        ("web 'ports: [80], environment: [INTERNAL_URL=http://localhost/]'", "Low"),
        ("web 'ports: [80], environment: [APP_URL=https://desk.example.com]'", "Medium & example values"),
        ("web 'ports: [80], environment: [DESK_DOMAIN=localhost]'", "Medium & example values"),
        (
            "web 'ports: [80], environment: [SMTP_DOMAIN=example.com, APP_URL=https://desk.town.example]'",
            "Low",
        ),
        ("web 'ports: [80], environment: [DESK_HOST=example.org]'", "Medium & example values"),
        ("web 'ports: [80], environment: [LISTEN_HOST=localhost]'", "Low"),
        ("web 'ports: [80], environment: [TOKEN=CHANGE_ME]'", "Medium & example values"),
        ("web 'ports: [80], environment: [APP_KEY=]'", "Medium & not set"),
        ("web 'ports: [80]}, db: {image: postgres'", "Medium & not set"),
        (
            "web 'ports: [80]}, db: {image: mysql, environment: [MYSQL_USER=u, MYSQL_ROOT_PASSWORD=a]'",
            "Medium & not set",
        ),
        (
            "web 'ports: [80], environment: [DB_HOST=db]}, db: {image: postgres, environment: [POSTGRES_PASSWORD=a]'",
            "Low",
        ),
        ("web 'ports: [80], environment: [DB_HOST=db]'", "Medium & hosts that the file lacks"),
        (
            "web 'ports: [80], environment: [A=redis://u:p@cache:6379/0]'",
            "Medium & hosts that the file lacks",
        ),
        (
            "web 'ports: [80], environment: [A=http://web:80, B=queue://default, DB_HOST=db.town.example]'",
            "Low",
        ),
        ("web 'ports: [80], environment: [A=host.docker.internal:5432]'", "Medium & Docker's host"),
        (
            "web 'ports: [80], environment: [A=10.5.0.2]}, b: {image: b, networks: {default: {ipv4_address: 10.5.0.2}}'",
            "Medium & hosts that the file lacks",
        ),
        ("web 'ports: [80], volumes: [./conf:/etc/nginx/conf.d]'", "Medium & missing files"),
        ("web 'ports: [80], volumes: [./Caddyfile:/srv/Caddyfile]'", "Medium & missing files"),
        ("web 'ports: [80], pull_policy: never'", "Medium & an image"),
        ("web 'ports: [80], command: java -Xmx1g, mem_limit: 512m'", "Medium & too little memory"),
        ("web 'ports: [80], cap_add: [IPC_LOCK]'", "Medium & cannot be locked"),
        ("web 'ports: [80], environment: [APP_URL=https://cloud.desk.test]'", "Medium & example values"),
        (
            "web 'ports: [80]}, a: {image: a}, b: {image: b}, c: {image: c}, d: {image: d'",
            "Medium & guessed memory",
        ),
        ("web 'ports: [80]}, a: {image: a}, b: {image: b}, c: {image: c}, d: {image: c'", "Low"),
        (
            "web 'ports: [80]}, a: {image: a}, b: {image: b}, c: {image: c}, d: {image: d, mem_limit: 1g'",
            "Low",
        ),
        ("web 'ports: [3389]'", "Medium & no port"),
    ];
    check(&rows, risks);
}
