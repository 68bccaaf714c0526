//! Which runtime, command and shared directories are detected.

use scp_formats::{detect, parse_toml};

use crate::support::{Memory, check};

/// Runs detection on the files. The file `stated` holds settings, and is not part of the package.
fn outcome(files: &str) -> String {
    let mut files = Memory::new(files);
    let stated =
        parse_toml("stated", &files.0.remove("stated").unwrap_or_default()).expect("it is valid").settings;
    match detect(&files, &stated) {
        Ok(found) => {
            let findings: Vec<String> =
                found.findings.iter().map(|one| format!("{:?} {one}", one.topic)).collect();
            let needs_build = found.program(&stated).needs_build;

            let login = found.serving.login_file.map(|it| format!(" login={it}")).unwrap_or_default();
            let fallback =
                found.serving.fallback_page.map(|it| format!(" fallback={it}")).unwrap_or_default();
            format!(
                "{}needs_build={needs_build}{login}{fallback}\n{}",
                found.settings.to_toml().replace('"', ""),
                findings.join("\n")
            )
        }
        Err(error) => format!("error: {error}"),
    }
}

#[test]
fn runtime_follows_the_entry_point() {
    let rows = [
        ("index.php", "runtime = php & document_root = \n & needs_build=false & !command"),
        ("index.html | api/contact.php", "runtime = php & document_root = \n"),
        (
            r#"index.php | package.json={"scripts":{"start":"webpack -w","build":"x"}}"#,
            "runtime = php & needs_build=false",
        ),
        (
            r#"manage.py=django | a/wsgi.py | package.json={"scripts":{"start":"node b.js"}}"#,
            "runtime = python",
        ),
        ("index.html | requirements.txt | app.js", "runtime = static"),
        (r#"index.html | package.json={"scripts":{"build":"sass"}}"#, "runtime = static & needs_build=false"),
        (r#"public/index.html | package.json={"scripts":{"start":"node s"}}"#, "runtime = node"),
        ("WEB-INF/web.xml | index.html", "runtime = java & !command"),
        ("META-INF/MANIFEST.MF=Main-Class: A", "runtime = java & !command"),
        ("oci-layout | index.json", "runtime = oci"),
        ("index.html | manifest.json={}", "runtime = static"),
        (
            "index.php | app.py=app = Flask()",
            "ambiguous & php (index.php) & python (app.py) & --runtime python",
        ),
        ("index.php | app.py=app = Flask() | stated=runtime='python'", "runtime = python & app:app"),
        ("index.php | app.py=app = Flask() | stated=command='gunicorn x'", "runtime = python"),
        ("WEB-INF/web.xml | stated=runtime='php'", "error & --runtime java"),
        ("index.html | stated=runtime='oci'", "not an image archive"),
        ("META-INF/MANIFEST.MF | A.class", "no Main-Class"),
        ("pom.xml | src/main/webapp/index.html", "mvn package"),
        ("pom.xml | target/shop.war", "target/shop.war"),
        ("go.mod | web/index.html", "Go & docker save"),
        (r#"index.html | package.json={"devDependencies":{"vite":"5"}}"#, "error & npm run build"),
        (
            r#"index.html | package.json={"scripts":{"build":"vite build"},"devDependencies":{"vite":"5"}}"#,
            "runtime = node & npm run build & dist/ is served",
        ),
        ("notes.txt", "no runtime was detected & --runtime"),
        ("forge=\x7fELF", "error & forge is a program & --command ./forge"),
        (
            "forge=\x7fELF | stated=command='./forge web'",
            "runtime = static & needs no language & !index page",
        ),
        ("bin/forge=\x7fELF | go.mod | stated=command='exec bin/forge'", "runtime = static"),
        ("start.sh=#!/bin/sh | stated=command='./start.sh'", "runtime = static"),
        ("notes.txt | stated=command='./forge'", "no runtime was detected"),
    ];
    check(&rows, outcome);
}

#[test]
fn document_root_is_where_the_index_page_is() {
    let rows = [
        ("public/index.php | src/A.php", "document_root = public\n"),
        ("web/index.php | config.php", "document_root = web\n"),
        ("htdocs/index.html | htdocs/a.php", "document_root = htdocs\n"),
        ("index.php | public/index.php", "document_root = \n"),
        ("index.php | public/index.php | artisan", "document_root = public\n"),
        ("market/index.php | market/admin/index.php | dump.sql", "document_root = market\n"),
        ("home.php | admin/index.php", "document_root = \n"),
        ("dist/index.html | src/a.ts", "runtime = static & document_root = dist\n"),
        (
            r#"index.html | dist/index.html | package.json={"devDependencies":{"vite":"5"}}"#,
            "document_root = dist\n",
        ),
        ("index.html | site/index.html | Staticfile=root: site", "document_root = site\n"),
    ];
    check(&rows, outcome);
}

#[test]
fn commands_and_builds_follow_the_framework() {
    let rows = [
        (
            "requirements.txt | app.py=\napp = Flask(__name__)",
            "gunicorn --bind 0.0.0.0:$PORT --threads 16 --keep-alive 0 app:app & app.py:2 & needs_build=true",
        ),
        ("app.py=app = Flask() | gunicorn.conf.py=worker_class = 'gevent'", "$PORT app:app"),
        ("setup.py | src/shop/__init__.py=def create_app(config=None):", "--chdir src 'shop:create_app()'"),
        (
            "pyproject.toml | api/main.py=api: FastAPI = FastAPI()",
            "uvicorn --host 0.0.0.0 --port $PORT api.main:api",
        ),
        ("wsgi.py=def application(environ, start):", "wsgi:application & requirements.txt: it is missing"),
        ("Pipfile | main.py", "Warning Pipfile & pipenv requirements"),
        ("requirements.txt | main.py", "command = python main.py"),
        ("requirements.txt | tool.py", "no command & --command"),
        (
            r#"package.json={"scripts":{"start":"node s"},"dependencies":{"a":"1"}}"#,
            "command = npm start & needs_build=true",
        ),
        (
            r#"package.json={"dependencies":{"a":"1"}} | index.js | node_modules/a/i.js"#,
            "node index.js & needs_build=false",
        ),
        (
            r#"package.json={"main":"./lib/s","scripts":{"build":"tsc"}} | lib/s.js"#,
            "node lib/s.js & needs_build=true",
        ),
        (
            "server.js=require('http').createServer().listen(1) | index.html",
            "node server.js & needs_build=false",
        ),
        (r#"package.json={"dependencies":{"express":"4"}} | public/index.html"#, "no command"),
        ("package.json={,} | public/index.html", "not valid JSON & line 1"),
        (r#"index.php | composer.json={"require":{"a/b":"1"}}"#, "needs_build=true"),
        (r#"index.php | composer.json={"require":{"a/b":"1"}} | vendor/autoload.php"#, "needs_build=false"),
        (r#"index.php | composer.json={"require":{"php":"8","ext-gd":"*"}}"#, "needs_build=false"),
        ("index.html | stated=build='make'", "needs_build=true"),
    ];
    check(&rows, outcome);
}

#[test]
fn django_settings_give_static_and_media_directories() {
    let rows = [
        (
            "BASE_DIR = Path(__file__).resolve().parent.parent\nSTATIC_URL = 'static/'\nSTATIC_ROOT = BASE_DIR / 'out' / 's'",
            "/static = src/out/s & build = python src/manage.py collectstatic & release = python src/manage.py migrate \
             & --chdir src town.wsgi:application",
        ),
        (
            "B_DIR = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))\r\nMEDIA_URL = '/m/'\r\n\
             MEDIA_ROOT = os.path.join(B_DIR, 'up') # x",
            "/m = src/up & shared = [src/up] & settings.py:3 & !collectstatic",
        ),
        ("ROOT = Path(__file__).parents[2]\nMEDIA_ROOT = ROOT / 'm'", "shared = [m]"),
        ("MEDIA_URL = '/m/'\nMEDIA_ROOT = '/var/www/m/'", "/m = /var/www/m & shared = [/var/www/m]"),
        ("MEDIA_URL = '/m/'\nMEDIA_ROOT = os.environ.get('M', 'x')", "!shared & /m/ is not served"),
        ("MEDIA_ROOT = Path(__file__).parents[3] / 'm'", "!shared"),
        ("MEDIA_ROOT = Path(__file__).parent", "!shared"),
        ("ALLOWED_HOSTS = []\nDATABASES = {'ENGINE': 'django.db.backends.sqlite3'}", "400 & SQLite"),
    ];

    let project =
        "requirements.txt | src/town/wsgi.py | src/manage.py=('DJANGO_SETTINGS_MODULE', 'town.settings')";
    check(&rows, |settings| outcome(&format!("{project} | src/town/settings.py={settings}")));
}

#[test]
fn written_directories_are_shared_unless_they_hold_code() {
    let rows = [
        (
            "index.php | uploads/a.jpg | uploads/.htaccess | uploads/cache/ | cache/",
            "shared = [cache, uploads] & Shared uploads/",
        ),
        ("index.php | uploads/index.php=<?php // Silence is golden.", "shared = [uploads]"),
        ("index.php | upload/index.php=<?php save($_FILES);", "!shared"),
        (
            "index.php | cache/Driver.php | media/site.css | vendor/a/files/x | themes/a/media/x.png",
            "!shared",
        ),
        ("index.php | data/.gitkeep | documents/law.pdf", "shared = [data]"),
        ("index.php | wp-settings.php", "shared = [wp-content/uploads] & WordPress"),
        (
            "htdocs/index.php | htdocs/wp-settings.php | htdocs/wp-content/uploads/a.css",
            "shared = [htdocs/wp-content/uploads]",
        ),
        (
            "public/index.php | artisan | storage/framework/cache/ | bootstrap/cache/",
            "shared = [storage/app]",
        ),
        (
            "index.php=\nmove_uploaded_file($_FILES['f']['tmp_name'], 'fotos/' . $n);",
            "shared = [fotos] & index.php:2",
        ),
        ("index.php | a/b.php=file_put_contents(__DIR__ . '/../state/x.json', $x);", "shared = [state]"),
        ("index.php=$dir = 'cache/'; | thumb.php=imagejpeg($i, $dir . $n);", "shared = [cache]"),
        ("index.php=$url = 'cache/';", "!shared"),
        ("index.php=file_put_contents('/tmp/x', 1); file_put_contents('../../x/y', 1);", "!shared"),
        ("index.php=file_put_contents('conf/db.php', 1); | conf/app.php", "!shared"),
        ("index.php | files/shop.sqlite", "shared = [files] & SQLite is slow on a share"),
        ("app.py=app = Flask()\napp.config['UPLOAD_FOLDER'] = 'static/pics'\n", "shared = [static/pics]"),
        ("index.php | uploads/a.jpg | uploads/x.js", "!shared = & Warning uploads/x.js"),
        ("index.html | media/a.png", "!shared"),
    ];
    check(&rows, outcome);
}

#[test]
fn rewrite_rules_show_inner_tls_and_the_prefix() {
    let rows = [
        ("RewriteEngine On\r\n  RewriteCond %{HTTPS} off", "inner_tls = true & .htaccess:2"),
        ("RewriteCond %{SERVER_PORT} !^443$", "inner_tls = true"),
        ("RewriteCond %{HTTPS} off\nRewriteCond %{HTTP:X-Forwarded-Proto} !https", "!inner_tls"),
        ("RewriteCond %{HTTPS} off\n# RewriteCond %{HTTP:X-Forwarded-Proto} !https", "inner_tls = true"),
        ("# RewriteCond %{HTTPS} off\n#RewriteBase /drupal", "!inner_tls & !prefix"),
        ("RewriteBase /city-market/", "prefix = /city-market\n"),
        ("RewriteBase /", "!prefix"),
        (" | admin/.htaccess=RewriteBase /admin/", "!prefix"),
    ];
    check(&rows, |rules| outcome(&format!("index.php | .htaccess={rules}")));
}

#[test]
fn only_code_that_php_8_rejects_gives_the_warning() {
    let rows = [
        ("<?php class Db {\n function db() {} }", "index.php:2 & constructor of Db & --runtime php7.4"),
        ("é<?php /* é */\nwhile (list($k, $v) = each($a)) {}", "index.php:2 & each() & --runtime php7.4"),
        ("<?php $f = create_function('', '');", "create_function()"),
        ("<?php each($a); | stated=runtime='php7.4'", "!Warning"),
        ("<?php class Db { function Db() {} function __construct() {} }", "!Warning"),
        ("<?php namespace A; class Db { function Db() {} }", "!Warning"),
        ("<?php class Db { } function db() {}", "!Warning"),
        ("<?php $a->each($f); A::each($f); foreach($a as $b) {} // each($a)", "!Warning"),
        ("<?php echo 'it\\'s $.each(a)', <<<JS\n$.each(a)\nJS;\n?><script>$.each(a)</script>", "!Warning"),
        ("<?php if (function_exists('each')) each($a);", "!Warning"),
    ];
    check(&rows, |code| outcome(&format!("index.php={code}")));
}

#[test]
fn volumes_of_an_image_are_shared() {
    let saved = r#"manifest.json=[{"Config":"c.json","Layers":[]}] | c.json"#;
    let layout = r#"oci-layout | index.json={"manifests":[{"digest":"s:absent"},{"digest":"s:m"}]} | blobs/s/m={"config":{"digest":"s:c"}} | blobs/s/c"#;

    let rows = [
        (
            r#"{"/var/lib/register/":{}}"#,
            "shared = [/var/lib/register] & declares the VOLUME /var/lib/register",
        ),
        (
            r#"{"/data":{},"/data/logs":{},"/run/php":{},"/tmp":{}}"#,
            "shared = [/data] & !/logs & !/run & !/tmp",
        ),
        ("null", "runtime = oci & !shared"),
    ];
    assert!(outcome("image-reference=images.example/register:1").contains("needs_build=true"));

    for files in [saved, layout] {
        check(&rows, |volumes| outcome(&format!(r#"{files}={{"config":{{"Volumes":{volumes}}}}}"#)));
    }
}

#[test]
fn files_of_buildpacks_are_obeyed_or_named() {
    let rows = [
        (
            "index.html | Staticfile | Staticfile.auth=a:b",
            "Staticfile.auth: every request needs & login=Staticfile.auth",
        ),
        (
            "index.html | Staticfile.auth | stated=command='node a.js'",
            "error & Staticfile.auth asks for a login",
        ),
        ("index.html | Staticfile=pushstate: enabled\nforce_https: true", "fallback=index.html & !Warning"),
        ("index.html | Staticfile=pushstate: false", "!fallback"),
        (
            "index.html | Staticfile=ssi: enabled\nstatus_codes:\n  404: /a",
            "Staticfile:1: the key ssi & status_codes & !404",
        ),
        ("index.html | Staticfile=root: gone", "the key root is ignored"),
        (
            r#"app.php | .bp-config/options.json={"WEB_SERVER":"none","PHP_EXTENSIONS":["gd","snmp"],"LIBDIR":"a"}"#,
            "command = php app.php & lists snmp, which & LIBDIR is ignored",
        ),
        (
            r#"a.php | .bp-config/options.json={"WEB_SERVER":"none"}"#,
            "!command = & Warning .bp-config/options.json & --command",
        ),
        (
            r#"index.php | site/a.php | .bp-config/options.json={"WEBDIR":"site"}"#,
            "document_root = site\n & !Warning",
        ),
        ("index.php | .bp-config/php/php.ini.d/a.ini | .profile", "!Warning .bp-config & Warning .profile"),
        ("index.html | nginx.conf", "Warning nginx.conf & .htaccess"),
        ("main.py | requirements.txt | runtime.txt=python-3.11.4", "!Warning"),
    ];
    check(&rows, outcome);
}

#[test]
fn media_that_a_view_guards_is_not_served() {
    const SERVED: &str = "/media = /srv/up";
    const GUARDED: &str = "!/media = & its own view & shared = [/srv/up]";

    let rows = [
        ("path('media/<path:name>', views.protected)", GUARDED),
        ("re_path(r'^media/(?P<path>.*)$', login_required(serve), {})", GUARDED),
        ("url(r'^%s(?P<path>.*)$' % settings.MEDIA_URL[1:], protected_serve)", GUARDED),
        ("path('media/', include(private_storage.urls))", GUARDED),
        ("re_path(r'^media/(?P<path>.*)$', serve, {})", SERVED),
        ("urlpatterns += static(settings.MEDIA_URL, document_root=settings.MEDIA_ROOT)", SERVED),
        ("path('media/upload/', views.upload), path('news/<int:id>', views.news)", SERVED),
        ("# path('media/<path:name>', views.protected)", SERVED),
    ];

    let project =
        "manage.py=django | a/wsgi.py | a/settings.py=MEDIA_URL = '/media/'\nMEDIA_ROOT = '/srv/up'";
    check(&rows, |urls| outcome(&format!("{project} | a/urls.py={urls}")));
}

#[test]
fn settings_of_php_are_taken_from_the_package() {
    let rows = [
        (
            ".user.ini=max_input_vars = 5000 ; forms\n;precision = 3",
            "max_input_vars & 5000 & !forms & !precision",
        ),
        (".bp-config/php/php.ini.d/a.ini=date.timezone = 'Europe/Athens'", "Europe/Athens & !Warning"),
        (
            ".user.ini=session.save_path = /var/cpanel\nextension = a.so\ndoc_root =",
            "!cpanel & !a.so & !doc_root",
        ),
        (".user.ini=open_basedir = /home/town", "!/home/town & Warning .user.ini:1: open_basedir"),
        ("lib/gate.php | .user.ini=auto_prepend_file = '/home/town/www/lib/gate.php'", "/app/lib/gate.php"),
        ("gate.php | .user.ini=auto_prepend_file=gate.php", "web_prepend_file & /app/gate.php"),
        (".user.ini=auto_prepend_file = none", "!prepend & !Warning"),
    ];
    check(&rows, |files| outcome(&format!("index.php | {files}")));
}
