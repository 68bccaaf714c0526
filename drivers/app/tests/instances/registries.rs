//! Tests that download from this machine's package registries: dependencies, and the root for PHP 7.4.

use std::{pin::pin, sync::Arc};

use futures::future::Either;
use scp_host::namespace::Namespace;
use scp_model::app::{Runtime, order::Work, settings::Registries};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy_bidirectional},
    net::{TcpListener, TcpStream},
};

use crate::{
    node::{App, Node, sh, until},
    runtimes::built,
    services::{GATEWAY, add_card, connect_card, relay},
};

crate::tests!(; nightly: pip_and_npm_fetch_through_the_card, the_detected_command_of_python_serves_slow_clients,
    python_migrates_once_at_its_start_and_can_call_itself, php_7_4_runs_what_8_does_not);

/// The network namespace of the test's parent process.
fn outside() -> Namespace {
    Namespace::of_process(rustix::process::getppid().unwrap()).unwrap()
}

/// Starts an HTTPS proxy, which is a build's only network access here. Returns its port.
async fn proxy() -> u16 {
    let (listener, outside) = (TcpListener::bind("0.0.0.0:0").await.unwrap(), Arc::new(outside()));
    let port = listener.local_addr().unwrap().port();
    let tunnel = async |mut client: BufReader<TcpStream>, outside: Arc<Namespace>| {
        let mut head = String::new();
        while client.read_line(&mut head).await? > 2 {}
        let address = head.split(' ').nth(1).unwrap_or_default();
        let server = outside.run(|| std::net::TcpStream::connect(address))??;
        server.set_nonblocking(true)?;
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
        copy_bidirectional(&mut client, &mut TcpStream::from_std(server)?).await
    };

    tokio::spawn(async move {
        loop {
            tokio::spawn(tunnel(BufReader::new(listener.accept().await.unwrap().0), outside.clone()));
        }
    });
    port
}

/// Builds with the registries that this machine's pip and npm use.
async fn built_online(node: &Node, app: &App) -> App {
    let configured = |script| Some(sh(node.dir.path(), script)).filter(|url| !url.is_empty());
    let pypi = configured("echo ${PIP_INDEX_URL:-$(pip config get global.index-url || true)}");
    let registries = Registries { pypi, npm: configured("npm config get registry"), ..Registries::default() };
    let mut build = node.another(app, Work::Build(registries));
    build.order.env.insert("https_proxy".into(), format!("http://{GATEWAY}:{}", proxy().await));
    build.order.memory_mib = 1024;

    add_card(&mut build);
    node.ensure(&build).await;
    connect_card(node);
    built(node, app, &build).await
}

async fn pip_and_npm_fetch_through_the_card() {
    let node = Node::new();
    let flask = "import flask\napp = flask.Flask('a')\napp.get('/page')(lambda: flask.url_for('<lambda>', _external=True))";
    let asgi = "async def app(scope, _, send):\n \
        await send({'type': 'http.response.start', 'status': 200})\n \
        await send({'type': 'http.response.body', 'body': f\"{scope['scheme']} {scope['path']}\".encode()})";

    let express =
        r#"require("express")().get("/page", (_, r) => r.send("express")).listen(process.env.PORT)"#;
    let project = "[project]\nname = 'a'\nversion = '1'\ndependencies = ['flask']";
    let cases = [
        (
            Runtime::Python,
            [("pyproject.toml", project), ("a.py", flask)],
            "gunicorn a:app",
            "https://shop.example.org/shop/page",
        ),
        (
            Runtime::Python,
            [("requirements.txt", ""), ("a.py", asgi)],
            "uvicorn --lifespan off a:app",
            "https /shop/page",
        ),
        (
            Runtime::Node,
            [("package.json", r#"{"dependencies":{"express":"4"}}"#), ("a.js", express)],
            "node a.js",
            "express",
        ),
    ];

    for (runtime, files, command, page) in cases {
        let mut app = node.app(runtime, &files);
        (app.order.program.command, app.order.program.prefix) = (Some(command.into()), "/shop".into());
        let web = built_online(&node, &app).await;
        node.start(&web).await;
        assert_eq!(web.get("/shop/page").await, format!("{page} 200"));
    }
}

async fn the_detected_command_of_python_serves_slow_clients() {
    let node = Node::new();
    let code = "def application(environ, start):\n \
        if environ['REQUEST_METHOD'] == 'POST': print('reading')\n \
        size = len(environ['wsgi.input'].read())\n start('200 OK', [])\n return [b'%d' % size]";
    let dir = node.files(&[("requirements.txt", ""), ("wsgi.py", code), ("upload", &"x".repeat(36 << 10))]);
    let found = scp_formats::detect(&scp_formats::Package::open(&dir).unwrap(), &Default::default()).unwrap();
    let mut app = node.app_of(Runtime::Python, &dir);
    app.order.program.command = found.settings.command;

    let web = built_online(&node, &app).await;
    node.start(&web).await;
    assert_eq!(crate::serving::statuses_of_large_requests(&web, "/").await, ["200", "200"]);

    // These uploads take longer than gunicorn's timeout for a worker without threads.
    let file = format!("@{}", dir.join("upload").display());
    let options = ["--limit-rate", "1k", "--data-binary", &file];
    let uploads = pin!(futures::future::join_all([(); 4].map(|()| web.curl("/", &options))));
    let page = pin!(async {
        until("four uploads", async || (node.log(&web).matches("reading").count() == 4).then_some(())).await;
        web.get("/").await
    });

    let Either::Left((page, uploads)) = futures::future::select(page, uploads).await else {
        panic!("the page waited for the uploads")
    };
    assert_eq!((page, uploads.await), ("0 200".to_owned(), vec!["36864 200".to_owned(); 4]));
}

/// The migration fails if two workers run it at once.
const MIGRATING_APP: &str = r#"
import asyncio, http.client, os, time
if not os.path.exists("/tmp/migrated"):
    print("migrating")
    time.sleep(2)
    os.mkdir("/tmp/migrated")

def page(path):
    if path != "/outer":
        return b"inner"
    connection = http.client.HTTPConnection("127.0.0.1", int(os.environ["PORT"]), timeout=20)
    connection.request("GET", "/")
    return connection.getresponse().read()

def wsgi(environ, start):
    start("200 OK", [])
    return [page(environ["PATH_INFO"]), b" threads" if environ["wsgi.multithread"] else b""]

async def asgi(scope, _, send):
    body = await asyncio.to_thread(page, scope["path"])
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": body})
"#;

async fn python_migrates_once_at_its_start_and_can_call_itself() {
    let node = Node::new();
    let mut app =
        node.app(Runtime::Python, &[("requirements.txt", "gunicorn\nuvicorn"), ("a.py", MIGRATING_APP)]);
    app.order.memory_mib = 256;
    let built = built_online(&node, &app).await;

    for (command, page) in [
        ("gunicorn a:wsgi", "inner 200"),
        ("gunicorn --threads 16 --keep-alive 0 a:wsgi", "inner threads 200"),
        ("uvicorn --lifespan off a:asgi", "inner 200"),
    ] {
        let mut web = node.another(&built, Work::Web);
        web.order.program.command = Some(command.into());
        node.start(&web).await;
        assert_eq!(web.get("/outer").await, page, "{command}");
        assert_eq!(node.log(&web).matches("migrating").count(), 1, "{command}");
    }
}

/// To skip building the PHP 7.4 root file system, set `SCP_TEST_PHP74` to an existing archive of it.
async fn php_7_4_runs_what_8_does_not() {
    let node = Node::new();
    let archive = std::env::var_os("SCP_TEST_PHP74").map(Into::into).unwrap_or_else(|| {
        let archive = node.dir.path().join("php7.4.tar.zst");
        outside().run(|| scp_formats::make_root("php7.4", None, &archive)).unwrap().unwrap();
        archive
    });

    let page = r#"<?php ini_set("session.save_handler", "user");
        class Page { function Page() { echo OWN, " ", PHP_MAJOR_VERSION, " ", (int) extension_loaded("mysqli"); } }
        new Page();"#;
    let mut app = node.app(Runtime::Php, &[("index.php", page), ("own.php", "<?php const OWN = 'own';")]);
    app.order.program.php_settings.insert("auto_prepend_file".into(), "/app/own.php".into());

    let mut modern = node.another(&app, Work::Web);
    modern.order.program.health.timeout_s = 5;
    assert!(node.failure(&modern).await.contains("empty page"));

    let (digest, file) = node.store(&archive);
    (app.order.program.root, app.order.root, app.inputs.root) =
        ("php7.4".parse().ok(), Some(digest), Some(file));
    node.start(&app).await;
    assert_eq!(app.get("/").await, "own 7 1 200");

    relay(&node, "");
    let queued = crate::services::mail_queue(&node, &app);
    let script = r#"php -r 'echo (int) mail("a@example.org", "Hi", "from 7.4");'; touch /usr/bin/x 2>/dev/null || echo"#;
    assert_eq!(node.output(&app, script).await, "1");
    assert!(queued().contains("from 7.4"));
}
