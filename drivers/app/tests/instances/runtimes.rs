//! Python, Node, Java and images, with builds that need no network.

use std::{fs, time::Duration};

use scp_app::Limits;
use scp_model::app::{
    Runtime,
    order::{InstanceRun, Work},
    settings::Registries,
};
use serde_json::json;
use tar::EntryType::{Directory, Regular, Symlink};

use crate::{
    files::tar,
    node::{App, Node, sh, until},
    php::share,
    services::{ADDRESS, add_card, connect_card, relay},
};

crate::tests!(
    node_is_served_below_a_prefix_with_static_directories,
    an_image_runs_with_its_layers_and_its_configuration,
    a_failed_build_reports_its_status;
    nightly: python_is_built_from_vendored_wheels, npm_and_composer_install_dependencies,
    tomcat_runs_javax_and_jakarta_and_reports_a_broken_war, a_jar_runs_by_itself,
    a_directory_of_a_war_is_shared, a_persistent_war_keeps_its_files_and_sessions
);

/// Returns a web instance that runs the result of `build`.
pub async fn built(node: &Node, app: &App, build: &App) -> App {
    assert_eq!(node.run(build).await, InstanceRun::Succeeded);
    let mut web = node.another(app, Work::Web);
    (web.order.code, web.inputs.code) = node.store(&node.driver.build_result(build.order.key));
    node.driver.remove(build.order.key).await.unwrap();
    web
}

pub fn build(node: &Node, app: &App) -> App {
    node.another(app, Work::Build(Registries::default()))
}

const SERVER: &str = r#"
const server = require("http").createServer((request, response) => {
  if (request.url == "/old") return response.writeHead(302, { location: "/new" }).end();
  if (request.url == "/slow") { console.log("waiting"); return setTimeout(() => response.end("done"), 1000); }
  response.write(`${request.url} ${request.headers["x-forwarded-for"]} ${request.headers["x-forwarded-proto"]} `);
  request.pipe(response);
}).on("upgrade", (_, socket) => socket.end("HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\nupgraded"));
server.listen(process.env.PORT);"#;

async fn node_is_served_below_a_prefix_with_static_directories() {
    let node = Node::with(Limits { drain: Duration::from_secs(100), ..Limits::default() });
    let dir = node.files(&[("server.js", SERVER), ("media/a b.css", "0123456789"), ("media/.hidden", "x")]);
    sh(&dir, "ln -s /etc/shadow media/link");

    let mut app = node.app_of(Runtime::Node, &dir);
    let program = &mut app.order.program;
    (program.command, program.prefix) = (Some("node server.js".into()), "/shop".into());
    program.static_dirs.insert("/media/".into(), "media".into());
    share(&node, &mut app, "media", "media");

    let mut secure = node.another(&app, Work::Web);
    secure.order.program.has_inner_tls = true;
    add_card(&mut app);
    node.ensure(&app).await;
    connect_card(&node);
    tokio::join!(node.start(&app), node.start(&secure));
    assert_eq!(secure.curl("/shop/a?b", &["-d", "body"]).await, "/a?b 198.51.100.7 https body 200");

    for (path, status) in [("/", "307 /shop/"), ("/shopping", "404"), ("/shop/old", "302 /shop/new")] {
        assert_eq!(app.status(path).await, status, "{path}");
    }

    let file = "/shop/media/a%20b.css";
    assert_eq!(app.curl(file, &["-w", " %{content_type}"]).await, "0123456789 text/css");
    assert_eq!(app.curl(file, &["-r", "2-4"]).await, "234 206");

    let tag = app.curl(file, &["-o", "/dev/null", "-w", "%header{etag}"]).await;
    assert_eq!(app.curl(file, &["-H", &format!("If-None-Match: {tag}")]).await, " 304");

    for path in ["/media/.missing", "/media/link", "/media/%2e%2e/server.js", "/media/missing"] {
        assert!(app.get(&format!("/shop{path}")).await.starts_with(path), "the process answers {path}");
    }
    assert_eq!(app.status("/shop/media/.hidden").await, "403");

    let upgrade = r"printf 'GET /shop/ HTTP/1.1\r\nHost: x\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n' >&3; cat <&3";
    assert!(
        sh(&dir, &format!("bash -c \"exec 3<>/dev/tcp/{ADDRESS}/8080; {upgrade}\"")).ends_with("upgraded")
    );

    let claim = format!(
        "curl -s --noproxy '*' -H 'X-Forwarded-For: 198.51.100.7' -H 'X-Forwarded-Proto: https' {ADDRESS}:8080/shop/"
    );
    assert_eq!(sh(&dir, &claim), "/ 10.9.0.1 undefined");

    let remove = async {
        node.logged(&app, "waiting").await;
        node.driver.remove(app.order.key).await.unwrap();
    };
    assert_eq!(tokio::join!(app.get("/shop/slow"), remove).0, "done 200");
}

async fn an_image_runs_with_its_layers_and_its_configuration() {
    let node = Node::new();
    let base =
        node.files(&[("srv/gone", ""), ("srv/old/a", ""), ("srv/index.html", "first"), ("usr/lib/a", "")]);
    sh(&base, "mkdir usr/bin; cp /bin/busybox usr/bin; for name in sh ls httpd printf; do ln -s busybox usr/bin/$name; done
        ldd /bin/busybox | grep -o '/[^ ]*' | xargs -r cp -L --parents -t .; ln -s /usr/bin bin; ln -s /srv/hosts etc");
    let config = json!({ "config": {
        "Entrypoint": ["/bin/sh", "-c"], "Cmd": ["echo $A $B $PORT $PWD old/* * >facts; httpd -p 443 && exec httpd -f -p 80"],
        "Env": ["PATH=/bin", "A=image", "B=image"], "WorkingDir": "/srv", "ExposedPorts": { "80/tcp": {}, "443/tcp": {} },
    }});
    let digest = |name| json!({ "digest": format!("sha256:{name}") });
    let manifest = json!({ "config": digest("config"), "layers": [digest("base"), digest("top")] });
    let other = json!({ "digest": "sha256:none", "platform": { "architecture": "s390x" } });
    let index = json!({ "manifests": [other, digest("manifest")] });
    let [config, manifest, index] = [config, manifest, index].map(|it| it.to_string());
    let layout = node.files(&[
        ("index.json", &index),
        ("blobs/sha256/config", &config),
        ("blobs/sha256/manifest", &manifest),
    ]);
    let top = [
        (Regular, "srv/.wh.gone", ""),
        (Directory, "srv/old", ""),
        (Regular, "srv/old/b", ""),
        (Regular, "srv/old/.wh..wh..opq", ""),
        (Regular, "srv/index.html", "second"),
        (Symlink, "bin/cat", "busybox"),
    ];
    fs::write(layout.join("blobs/sha256/top"), tar(&top)).unwrap();
    sh(&base, &format!("tar -czf {}/blobs/sha256/base .", layout.display()));
    let mut app = node.app_of(Runtime::Oci, &layout);
    app.order.env.insert("B".into(), "order".into());
    node.start(&app).await;
    assert_eq!(app.get("/").await, "second 200");
    assert_eq!(app.get("/facts").await, "image order 80 /srv old/b index.html old\n 200");

    let saved =
        json!([{ "Config": "blobs/sha256/config", "Layers": ["blobs/sha256/base", "blobs/sha256/top"] }]);
    fs::write(layout.join("manifest.json"), saved.to_string()).unwrap();
    fs::remove_file(layout.join("index.json")).unwrap();
    relay(&node, "");
    let sender = node.app_of(Runtime::Oci, &layout);
    let queued = crate::services::mail_queue(&node, &sender);
    let script = r"cat index.html; printf 'To: a@example.org\n\nfrom an image\n' | /usr/sbin/sendmail -t";
    assert_eq!(node.output(&sender, script).await, "second");
    assert!(queued().contains("from an image"));

    fs::write(layout.join("blobs/sha256/config"), json!({ "config": { "Cmd": ["/missing"] } }).to_string())
        .unwrap();
    assert!(node.failure(&node.app_of(Runtime::Oci, &layout)).await.contains("/missing"));
}

async fn a_failed_build_reports_its_status() {
    let node = Node::new();
    let mut app = node.app(Runtime::Static, &[("source", "text")]);
    app.order.program.build_command =
        Some("mkdir site; tr a-z A-Z <source >site/page; ln -s page site/index.html".into());
    app.order.program.document_root = "site".into();

    let web = built(&node, &app, &build(&node, &app)).await;
    node.start(&web).await;
    assert_eq!(web.get("/").await, "TEXT 200");

    app.order.program.build_command = Some("echo $PIP_INDEX_URL; exit 2".into());
    let pypi = Some("https://a-token@pypi.invalid/simple".into());
    let failing = node.another(&app, Work::Build(Registries { pypi, ..Registries::default() }));
    let failed = InstanceRun::Failed { why: "the build exited with status 2".into(), exit_code: Some(2) };
    assert_eq!(node.run(&failing).await, failed);
    assert!(node.log(&failing).contains("https://***@pypi.invalid/simple"));
}

async fn python_is_built_from_vendored_wheels() {
    let node = Node::new();
    let server = "import os, greeting, wsgiref.simple_server as s\n\
        def app(_, start):\n start('200 OK', []); return [greeting.TEXT]\n\
        s.make_server('', int(os.environ['PORT']), app).serve_forever()";
    let dir = node.files(&[
        ("server.py", server),
        ("requirements.txt", "greeting==1"),
        ("wheel/greeting.py", "TEXT = b'hello'"),
        ("wheel/greeting-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: greeting\nVersion: 1\n"),
        ("wheel/greeting-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n"),
        ("wheel/greeting-1.dist-info/RECORD", ""),
    ]);

    sh(&dir, "mkdir vendor; cd wheel; zip -qr ../vendor/greeting-1-py3-none-any.whl .; cd ..; rm -r wheel");
    let mut app = node.app_of(Runtime::Python, &dir);
    app.order.program.command = Some("python server.py".into());

    let web = built(&node, &app, &build(&node, &app)).await;
    node.start(&web).await;
    assert_eq!(web.get("/").await, "hello 200");
    assert!(node.failure(&app).await.contains("exited with status 1"), "without the build");
}

async fn npm_and_composer_install_dependencies() {
    let node = Node::new();
    let package = json!({ "dependencies": { "greeting": "file:greeting" }, "scripts": { "build": "echo built >made", "start": "node server.js" } });
    let server = r#"require("http").createServer((_, r) => r.end(require("greeting") + require("fs").readFileSync("made"))).listen(process.env.PORT)"#;
    let script = node.app(
        Runtime::Node,
        &[
            ("package.json", &package.to_string()),
            ("server.js", server),
            ("greeting/package.json", r#"{"name":"greeting","version":"1.0.0"}"#),
            ("greeting/index.js", "module.exports = 'hello '"),
        ],
    );

    let project = json!({ "require": { "town/greeting": "1.0" }, "repositories": [{ "type": "path", "url": "greeting" }, { "packagist.org": false }] });
    let library = json!({ "name": "town/greeting", "version": "1.0", "autoload": { "files": ["a.php"] } });
    let php = node.app(
        Runtime::Php,
        &[
            ("composer.json", &project.to_string()),
            ("index.php", r#"<?php require "vendor/autoload.php"; echo greet();"#),
            ("greeting/composer.json", &library.to_string()),
            ("greeting/a.php", "<?php function greet() { return 'hello'; }"),
        ],
    );

    for (app, page) in [(script, "hello built\n 200"), (php, "hello 200")] {
        let web = built(&node, &app, &build(&node, &app)).await;
        node.start(&web).await;
        assert_eq!(web.get("/").await, page);
    }
}

async fn tomcat_runs_javax_and_jakarta_and_reports_a_broken_war() {
    let node = Node::new();
    let ca = rcgen::generate_simple_self_signed(["ca".to_owned()]).unwrap().cert.pem();
    relay(&node, &ca);

    for (api, is_packed) in [("javax", true), ("jakarta", true), ("javax", false)] {
        let page = format!(
            r#"<%@ page import="{api}.servlet.http.Cookie,java.security.*,javax.net.ssl.*" %><%
            TrustManagerFactory trust = TrustManagerFactory.getInstance("PKIX"); trust.init((KeyStore) null);
            boolean hasCa = java.util.Arrays.toString(((X509TrustManager) trust.getTrustManagers()[0]).getAcceptedIssuers()).contains("rcgen");
            %><%= new Cookie("a", "b").getValue() + " " + request.getRequestURL() + " " + request.getRemoteAddr() + " " + hasCa %>"#
        );
        let dir = node.files(&[("index.jsp", &page), ("WEB-INF/web.xml", "<web-app/>")]);
        sh(&dir, if is_packed { "zip -qrm app.war ." } else { "" });

        let mut app = node.app_of(Runtime::Java, &dir);
        (app.order.memory_mib, app.order.program.prefix) = (384, if is_packed { "/a/b" } else { "" }.into());
        node.start(&app).await;

        let path = format!("{}/", app.order.program.prefix);
        assert_eq!(app.get(&path).await, format!("b https://shop.example.org{path} 198.51.100.7 true 200"));
        node.driver.remove(app.order.key).await.unwrap();
    }

    let listener = "<web-app><listener><listener-class>Missing</listener-class></listener></web-app>";
    let broken = node.app(Runtime::Java, &[("WEB-INF/web.xml", listener)]);
    node.ensure(&broken).await;
    node.logged(&broken, "could not load the application").await;
    assert_eq!(node.state(&broken), Some(InstanceRun::Starting));
}

async fn a_directory_of_a_war_is_shared() {
    let node = Node::new();
    for (api, is_packed) in [("javax", true), ("jakarta", true), ("javax", false)] {
        let page = format!(
            r#"<%@ page import="{api}.servlet.http.Cookie,java.nio.file.*" %><%
            Files.writeString(Path.of(application.getRealPath("/"), "files/up/new.txt"), "new"); %>"#
        );

        let dir = node.files(&[
            ("index.jsp", &page),
            ("WEB-INF/web.xml", "<web-app/>"),
            ("files/up/seed.txt", "seed"),
        ]);
        sh(&dir, if is_packed { "zip -qrm app.war ." } else { "" });

        let mut app = node.app_of(Runtime::Java, &dir);
        app.order.memory_mib = 384;

        let shared = share(&node, &mut app, "files/up", "up");
        node.start(&app).await;
        assert_eq!(sh(&shared, "cat up/seed.txt up/new.txt"), "seednew");
        assert_eq!(app.get("/files/up/new.txt").await, "new 200");
        node.driver.remove(app.order.key).await.unwrap();
    }
}

async fn a_persistent_war_keeps_its_files_and_sessions() {
    let node = Node::new();
    for api in ["javax", "jakarta"] {
        let page = format!(
            r#"<%@ page import="{api}.servlet.http.Cookie,java.nio.file.*" %><%
            for (String dir : new String[] {{ application.getRealPath("/"), System.getProperty("catalina.base"), "." }})
                Files.writeString(Path.of(dir, dir.equals(".") ? "cwd.txt" : "new.txt"), "new"); %>"#
        );
        let dir = node.files(&[("index.jsp", &page), ("WEB-INF/web.xml", "<web-app/>")]);
        sh(&dir, "zip -qrm app.war .");

        let mut app = node.app_of(Runtime::Java, &dir);
        app.order.memory_mib = 384;

        let mut web = built(&node, &app, &build(&node, &app)).await;
        let files = crate::images::make_persistent(&node, &mut web);
        web.order.merge = Some(scp_model::app::persistence::Conflicts::Refuse);
        node.start(&web).await;
        assert_eq!((&*web.status("/").await, &*web.status("/cwd.txt").await), ("200", "404"));
        assert_eq!(web.get("/new.txt").await, "new 200");

        node.driver.remove(web.order.key).await.unwrap();
        let kept = "cd persistent; test -s home/.sessions/tomcat.ser && cat app/new.txt home/tomcat/*.txt";
        assert_eq!(sh(&files, kept), "newnewnew");
        sh(node.dir.path(), "umount -l run/share; rmdir run/share");
    }
}

async fn a_jar_runs_by_itself() {
    let node = Node::new();
    let main = r#"public class Main { public static void main(String[] a) throws Exception {
        var server = com.sun.net.httpserver.HttpServer.create(new java.net.InetSocketAddress(Integer.parseInt(System.getenv("PORT"))), 0);
        server.createContext("/", it -> { it.sendResponseHeaders(204, -1); it.close(); }); server.start(); } }"#;
    let dir = node.files(&[("Main.java", main)]);
    sh(&dir, "javac Main.java; jar -c -f app.jar -e Main Main.class; rm Main.*");

    let app = node.app_of(Runtime::Java, &dir);
    node.start(&app).await;
    until("its page", async || (app.status("/").await == "204").then_some(())).await;
}
