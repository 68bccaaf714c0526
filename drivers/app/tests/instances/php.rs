//! PHP and static files on Apache, with the habits of old applications.

use std::fs;

use scp_app::Limits;
use scp_model::{
    app::{
        Binding, Mount, Runtime,
        order::{InstanceRun, Work},
    },
    database::Engine,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::UnixListener,
};

use crate::node::{App, Node, id, sh, until};

crate::tests!(
    php_sees_https_and_the_client_and_obeys_htaccess,
    variables_reach_apache_and_tasks_exactly,
    static_files_are_served_below_a_prefix_and_with_inner_tls,
    a_broken_page_fails_the_instance_with_its_cause,
    databases_and_own_host_names_answer_in_the_sandbox,
    a_share_is_seeded_once_and_the_code_is_private,
    removal_lets_a_request_finish_and_leaves_only_the_log
);

async fn php_sees_https_and_the_client_and_obeys_htaccess() {
    let node = Node::new();
    let facts = r#"<?php error_log("a line"); echo "$_SERVER[HTTPS] $_SERVER[SERVER_PORT] $_SERVER[REMOTE_ADDR] $_ENV[COLOUR] ",
        ini_get("precision"), " ", ini_get("date.timezone"), " ", error_reporting(), " ", $_SERVER["HTTP_AUTHORIZATION"] ?? "-";"#;
    let rules = "php_value precision 7\nRewriteEngine On\nRewriteRule ^pretty$ index.php [L]\n";
    let files = [
        ("web/index.php", facts),
        ("web/.htaccess", rules),
        ("web/private/.htaccess", "deny from all"),
        ("web/private/a", ""),
        ("web/.env", ""),
        ("web/dir/index.html", ""),
        ("media/a.txt", "media"),
        ("media/a.php", ""),
    ];

    let mut app = node.app(Runtime::Php, &files);
    let program = &mut app.order.program;
    (program.document_root, program.prefix) = ("web".into(), "/market".into());
    program.static_dirs.insert("/media".into(), "media".into());
    program.php_settings.insert("date.timezone".into(), "Europe/Athens".into());
    program.php_settings.insert("error_reporting".into(), "E_ERROR | E_WARNING".into());
    app.order.env.insert("COLOUR".into(), "blue".into());
    node.start(&app).await;

    let answer = app.curl("/market/pretty", &["-H", "Authorization: Bearer x"]).await;
    assert_eq!(answer, "on 443 198.51.100.7 blue 7 Europe/Athens 3 Bearer x 200");
    assert_eq!(app.get("/market/media/a.txt").await, "media 200");

    let statuses = [
        ("/", "302 https://shop.example.org/market/"),
        ("/market/dir", "301 https://shop.example.org/market/dir/"),
        ("/market/private/a", "403"),
        ("/market/.env", "403"),
        ("/market/.htaccess", "403"),
        ("/market/missing", "404"),
        ("/market/media/a.php", "403"),
        ("/other", "404"),
    ];

    for (path, status) in statuses {
        assert_eq!(app.status(path).await, status, "{path}");
    }
    node.logged(&app, "a line").await;
}

async fn variables_reach_apache_and_tasks_exactly() {
    let node = Node::new();
    let page =
        "<?php echo json_encode(array_map('getenv', ['MAIL-FROM', 'database.default.hostname', 'KEY']));";
    let mut app = node.app(Runtime::Php, &[("index.php", page)]);
    let variables = [("MAIL-FROM", "a@example.org"), ("database.default.hostname", "db"), ("KEY", " a\nb ")];
    app.order.env.extend(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
    node.start(&app).await;

    let expected = r#"["a@example.org","db"," a\nb "]"#;
    assert_eq!(app.get("/").await, format!("{expected} 200"));
    // The second shell stands for those that npm and scripts start.
    assert_eq!(node.output(&app, "sh -c 'php index.php; echo'").await, expected);
}

async fn static_files_are_served_below_a_prefix_and_with_inner_tls() {
    let node = Node::new();
    let rule = "RewriteEngine On\nRewriteCond %{HTTPS} off\nRewriteRule ^ https://%{HTTP_HOST}/ [R,L]\n";
    let mut app =
        node.app(Runtime::Static, &[("index.html", "hello"), (".htaccess", rule), ("scp.toml", "")]);
    (app.order.program.prefix, app.order.program.has_inner_tls) = ("/a/b".into(), true);
    node.start(&app).await;
    assert_eq!(app.get("/a/b/").await, "hello 200");
    assert_eq!(app.status("/a/b/scp.toml").await, "403");
    assert!(scp_app::runtimes()[&Runtime::Static].starts_with("2.4"));
}

async fn a_broken_page_fails_the_instance_with_its_cause() {
    let node = Node::new();
    let cases =
        [("<?php missing();", "GET / returned 500 Internal Server Error"), ("<?php ", "an empty page")];

    let fails = async |(page, cause): (&str, &str)| {
        let mut app = node.app(Runtime::Php, &[("index.php", page)]);
        // The timeout includes the start of Apache and PHP, from a cold disk on a loaded machine.
        app.order.program.health.timeout_s = 10;
        let why = node.failure(&app).await;
        assert!(why.contains(cause), "{why}");
        app
    };

    let apps = futures::future::join_all(cases.map(fails)).await;
    assert!(node.log(&apps[0]).contains("Call to undefined function missing()"));
    assert!(matches!(node.ensure(&apps[0]).await, InstanceRun::Failed { .. }));
}

/// Listens at `socket`, and echoes the first two lines of each connection.
pub fn echo_two_lines(socket: &std::path::Path) {
    let listener = UnixListener::bind(socket).unwrap();
    tokio::spawn(async move {
        loop {
            let (mut stream, mut lines) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
            for _ in 0..2 {
                stream.read_line(&mut lines).await.unwrap();
            }
            stream.write_all(lines.as_bytes()).await.unwrap();
        }
    });
}

async fn databases_and_own_host_names_answer_in_the_sandbox() {
    let node = Node::new();
    echo_two_lines(&node.config.database_socket);
    echo_two_lines(&node.config.router_socket);

    let page = r#"<?php $s = stream_socket_client($_GET["to"] ?? "tcp://localhost:3306"); fwrite($s, "hi\n"); fpassthru($s);"#;
    let mut app = node.app(Runtime::Php, &[("index.php", page)]);
    for (number, engine) in (1..).zip(Engine::ALL) {
        let (user, schema) = ("user".parse().unwrap(), engine.word().parse().unwrap());
        let binding = Binding {
            database: id(number),
            user,
            password: "pw".into(),
            schema,
            accepts_any_login: true,
            former_hosts: vec!["192.0.2.7".into()],
            scheme: None,
            logins: None,
        };
        app.order.databases.insert(engine, binding);
    }

    node.start(&app).await;
    assert_eq!(
        sh(node.dir.path(), &format!("ip -n {} route", app.order.key.namespace())),
        "prohibit 192.0.2.7"
    );

    app.order.databases.values_mut().for_each(|it| it.former_hosts.clear());
    let bound = |engine| format!("bound {}", serde_json::to_string(&app.order.databases[&engine]).unwrap());
    let targets = [
        ("tcp://127.0.0.1:3306", bound(Engine::Mysql)),
        ("tcp://%5B::1%5D:3306", bound(Engine::Mysql)),
        ("unix:///var/run/mysqld/mysqld.sock", bound(Engine::Mysql)),
        ("unix:///tmp/mysql.sock", bound(Engine::Mysql)),
        ("tcp://localhost:5432", bound(Engine::Postgres)),
        ("unix:///var/run/postgresql/.s.PGSQL.5432", bound(Engine::Postgres)),
        ("tcp://shop.example.org:80", format!("http 127.0.0.1 {}", node.app)),
        ("tcp://shop.example.org:443", format!("https 127.0.0.1 {}", node.app)),
    ];

    for (to, line) in targets {
        assert_eq!(app.get(&format!("/?to={to}")).await, format!("{line}\nhi\n 200"), "{to}");
    }
}

pub fn share(node: &Node, app: &mut App, path: &str, directory: &str) -> std::path::PathBuf {
    app.order.mounts.push(Mount { path: path.into(), share: id(9), directory: directory.into() });
    app.inputs.shares.entry(id(9)).or_insert_with(|| node.new_dir()).clone()
}

async fn a_share_is_seeded_once_and_the_code_is_private() {
    let node = Node::new();
    let page = r#"<?php if (isset($_GET["to"])) echo file_put_contents($_GET["to"], "new"); else echo "up";"#;
    let mut first =
        node.app(Runtime::Php, &[("index.php", page), ("uploads/a/seed.txt", "seed"), ("own.txt", "old")]);
    let dir = share(&node, &mut first, "uploads", "shop/uploads");
    share(&node, &mut first, "/var/lib/shop", "shop/state");
    share(&node, &mut first, "uploads/a/cache", "cache");
    first.order.program.writable.insert("/var/log/shop".into());

    let second = node.another(&first, Work::Web);
    tokio::join!(node.start(&first), node.start(&second));

    for path in ["uploads/a/seed.txt", "own.txt", "/var/lib/shop/x", "/var/log/shop/x", "uploads/a/cache/x"] {
        assert_eq!(first.get(&format!("/?to={path}")).await, "3 200", "{path}");
    }
    assert_eq!(first.get("/?to=/var/x").await, " 200");
    assert_eq!(second.get("/uploads/a/seed.txt").await, "new 200");
    assert_eq!([first.get("/own.txt").await, second.get("/own.txt").await], ["new 200", "old 200"]);
    assert_eq!(node.output(&first, "cat uploads/a/seed.txt own.txt").await, "newold");

    for app in [first, second] {
        node.driver.remove(app.order.key).await.unwrap();
    }

    let files = sh(&dir, "find . -type f -o -name '.scp*' | sort");
    assert_eq!(files, "./cache/x\n./shop/state/x\n./shop/uploads/a/seed.txt");
}

async fn removal_lets_a_request_finish_and_leaves_only_the_log() {
    let node = Node::with(Limits { drain: std::time::Duration::from_secs(100), ..Limits::default() });
    let slow = r#"<?php error_log("waiting"); while (@fsockopen("127.0.0.1", 28080)) usleep(20000); usleep(200000); echo "done";"#;
    let app = node.app(Runtime::Php, &[("index.php", "up"), ("slow.php", slow)]);
    node.start(&app).await;
    let remove = async {
        node.logged(&app, "waiting").await;
        node.driver.remove(app.order.key).await.unwrap();
    };
    assert_eq!(tokio::join!(app.get("/slow.php"), remove).0, "done 200");
    assert_eq!(node.state(&app), None);
    assert!(node.log(&app).contains("stopped"));
    assert_eq!(sh(node.dir.path(), "find data/instances run/apps/instances /run/netns -mindepth 1"), "");

    // The unpacked package stays mounted for other instances, as long as a release names it.
    node.driver.retain(&Default::default(), &Default::default()).unwrap();
    let path = node.config.data.to_str().unwrap();
    assert!(!fs::read_to_string("/proc/self/mountinfo").unwrap().contains(node.config.run.to_str().unwrap()));
    until("the loop device to go", async || {
        (!sh(node.dir.path(), "cat /sys/block/loop*/loop/backing_file || true").contains(path)).then_some(())
    })
    .await;
}
