//! Archives of each format, and those that are refused.

use scp_formats::{Kind, Limits, Overlay, Package};

use crate::support::{Scratch, check, listing, written};

const SITE: &str = "=css/ css/é.css=b{} index.php=<?php";

fn outcome(script: &str) -> String {
    let scratch = Scratch::new(script);
    scratch.open().map_or_else(|error| format!("error: {error}"), |package| listing(&written(&package)))
}

#[test]
fn every_form_of_a_site_gives_the_same_files() {
    let scripts = [
        "site p",
        "site s; cd s; zip -qr ../p.zip .; mv ../p.zip ../p",
        "site market-1.0; zipped market-1.0",
        "site var/www/market; zipped -D var",
        "site s; zipped -fz s",
        "site s; zip -qr - s | cat > p",
        "site s; put s/.DS_Store x; put __MACOSX/s/._index.php x; put s/css/Thumbs.db x; zipped s __MACOSX",
        "site s; put s/.git/config x; put ._s x; tar -cf p ._s s",
        "site s; tar -C s -czf p .",
        "site s; tar --format=pax --pax-option=comment=git -czf p s",
        "site s; tar --format=v7 -cf p s",
        "site s; tar -czf p s; head -c 4000 /dev/zero >> p",
        "site s; tar -cf t s; (head -c 700 t | gzip; tail -c +701 t | gzip) > p",
        "site s; tar -cf p s; tar -rf p s/index.php",
        "site s; tar -czf site.tar.gz s; zipped site.tar.gz",
        r"pyzip 'add(r'\''s\index.php'\'', '\''<?php'\''); add('\''s\\css\\'\''); add(r'\''s\css\é.css'\'', '\''b{}'\'')'",
        r#"pyzip 'add("index.php", "<?php"); add("css/X.css", "b{}")'; patch 'b = b.replace(b"X.css", b"\x82.css")'"#,
        r#"pyzip 'add("index.php", "<?php"); add("css/é.css", "b{}"); add("index.php", "<?php")'"#,
        "site p; put p/scp.toml x; put p/manifest.yml x; put p/.git/HEAD x",
        "site p; put p/.venv/pyvenv.cfg x; ln -s /usr/bin/python3 p/.venv/python",
        r"site p; put p/.cfignore '\0357\0273\0277*.css\r\n/logs/\r\n'; put p/.scpignore '!é.css'; put p/a.css x; put p/logs/a x",
    ];
    check(&scripts.map(|script| (script, SITE)), outcome);
}

#[test]
fn modes_links_and_meaningful_folders_are_kept() {
    let rows = [
        ("put public/index.php x; zipped public", "=public/ public/index.php=x"),
        ("put top/public/index.php x; zipped top", "=public/ public/index.php=x"),
        ("put s/a x; put s/run x; chmod 4700 s/run; mkdir s/empty; zipped s", "=a=x empty/ run*=x"),
        (r##"pyzip 'add("run", "#!/bin/sh"); add("a", "x")'"##, "=a=x run*=#!/bin/sh"),
        (
            r#"pyzip 'add("a", "x", 0o100755); add("l", "a", 0o120777); [setattr(i, "create_system", 0) for i in z.filelist]'"#,
            "=a*=x l->a",
        ),
        ("put s/a x; put s-b y; zipped s s-b", "=s/ s-b=y s/a=x"),
        ("put s/a x; ln s/a s/b; tar -cf p s", "=a=x b=x"),
        ("put s/a x; mkdir s/d; ln -s ../a s/d/l; tar -cf p s", "=a=x d/ d/l->../a"),
        ("put s/a x; ln -s a s/l; ln -s later s/m; zipped s", "=a=x l->a m->later"),
        (
            "put p/store/a x; mkdir p/web; ln -s $PWD/p/store p/web/l",
            "=store/ store/a=x web/ web/l->../store",
        ),
        ("put p/a x; put p/real.toml secret; ln -s real.toml p/scp.toml", "=a=x"),
        (
            "put s/oci-layout x; put s/index.json x; put s/blobs/sha256/1 x; tar -C s -cf p .",
            "blobs/sha256/1=x",
        ),
        ("put s/a x; put s/$(printf %0200d 1)/b y; tar -cf p s", "0001/b=y"),
    ];
    check(&rows, outcome);
}

#[test]
fn entries_that_leave_the_package_are_refused_by_name() {
    let rows = [
        (r#"pyzip 'add("a"); add("../evil")'"#, r#""../evil" leaves the package"#),
        (r#"pyzip 'add(r"a\..\..\evil")'"#, "evil\" leaves the package"),
        (r#"pyzip 'add(r"C:\site\a")'"#, "absolute path"),
        (r#"pytar 'add("/srv/a")'"#, r#""/srv/a" is an absolute path"#),
        (
            r#"pytar 'add("l", type=b"2", link="/srv"); add("l/a")'"#,
            r#""l/a" is below the symbolic link "l""#,
        ),
        (r#"pytar 'add("l/a"); add("l", type=b"2", link="/srv")'"#, r#""l" is in the package twice"#),
        (r#"pyzip 'add("a"); add("l", "../x", 0o120777)'"#, r#"link "l" & leaves the package"#),
        (r#"pytar 'add("a"); add("l", type=b"1", link="../x")'"#, r#"hard link "l""#),
        ("put s/a x; ln -s . s/here; ln -s here/.. s/l; tar -cf p s", r#"link "l" & leaves the package"#),
        ("put s/a x; ln -s ../s/a s/l; tar -cf p s", r#"link "l" & leaves the package"#),
        ("put p/a x; put other x; ln -s ../other p/l", r#"link "l" & cp -rL & tar -h"#),
        ("put p/a x; ln -s m p/l; ln -s l p/m", "loop"),
        (r#"pytar 'add("a"); add("null", type=b"3")'"#, r#""null" is a device"#),
        ("put p/a x; mkfifo p/pipe", r#""pipe" is a device, a pipe"#),
    ];
    check(&rows, outcome);
}

#[test]
fn unusable_archives_are_refused_with_the_cause() {
    let rows = [
        ("site s; zipped -P secret s", r#""s/ & is encrypted"#),
        ("site s; seq 999 > s/n; zipped -Z bzip2 s", r#""s/n" & other than Deflate"#),
        ("site s; zipped s; truncate -s -30 p", "truncated or damaged"),
        (
            "site s; zip -qr in.jar s; seq 999 > n; zipped -0 in.jar n; truncate -s -999 p",
            "truncated or damaged",
        ),
        (r#"put a hello; zipped -0 a; patch 'b = b.replace(b"hello", b"jello")'"#, r#"damaged in "a""#),
        ("seq 9999 > n; tar -cf p n; truncate -s 2000 p", r#"truncated or damaged in "n""#),
        ("put a x; put b y; tar -cf p a b; truncate -s 1024 p", r#"truncated or damaged after "a""#),
        ("site s; tar -czf p s; truncate -s -4 p", "truncated or damaged"),
        ("site s; tar -czf p s; patch 'b[-6] ^= 1'", "truncated or damaged"),
        (r#"pytar 'add("a" * 2000000)'"#, "metadata is too large"),
        (r#"pyzip 'add("a", "1"); add("a", "2")'"#, r#""a" is in the package twice"#),
        (r#"pyzip 'add("d/a", "1"); add(r"d\a", "2")'"#, r#""d/a" is in the package twice"#),
        (r#"pytar 'add("a"); add("a/b")'"#, r#""a/b" is below "a""#),
        ("truncate -s 1M a; echo x >> a; tar --format=pax -Scf p a", "sparse"),
        (
            r#"pyzip 'import copy, os; add("a", os.urandom(999)); b = copy.copy(z.filelist[0]); b.filename = "b"; z.filelist.append(b)'"#,
            r#"in "b" & overlaps"#,
        ),
        ("pyzip pass", "package is empty"),
        ("pytar pass", "package is empty"),
        ("mkdir -p p/d; put p/.DS_Store x; put p/scp.toml ''", "package is empty"),
        (": > p", "file is empty"),
        (r"put p '\03757zXZ\0'", "xz format is not supported"),
        ("put p BZh9", "bzip2 format"),
        (r"put p '7z\0274\0257\047\034'", "7z format"),
        (r"put p 'Rar!\032\07'", "RAR format"),
        ("seq 999 | gzip > p", "holds no tar archive"),
        ("put p '<!DOCTYPE html>'", "an HTML page"),
        (":", "cannot read"),
    ];
    check(&rows, outcome);
}

#[test]
fn limits_hold_for_the_bytes_that_are_read() {
    let rows = [
        ("head -c 2M /dev/zero > big; zipped big", r#"limit of 1 MiB unpacked at "big""#),
        ("head -c 2M /dev/zero > big; tar -czf p big", "limit of 1 MiB"),
        ("mkdir p; truncate -s 2M p/big", "limit of 1 MiB"),
        ("put a x; mkdir .git; truncate -s 2M .git/big; tar -czf p a .git", "limit of 1 MiB"),
        ("truncate -s 600K a; ln a b; tar -czf p a b", r#"limit of 1 MiB unpacked at "b""#),
        ("truncate -s 2M a; tar -Sczf p a", "limit of 1 MiB"),
        (
            r#"head -c 2M /dev/zero > big; zipped big; patch 'b = b.replace(b"\0\0\x20\0", b"\1\0\0\0")'"#,
            r#"damaged in "big""#,
        ),
        ("touch $(seq 11); zipped $(seq 11)", "limit of 10 entries"),
        (r#"pytar 'add("d/" * 11 + "a")'"#, "limit of 10 entries"),
        ("mkdir p; cd p; touch $(seq 9); truncate -s 1M full", "=accepted"),
    ];

    check(&rows, |script| {
        let opened =
            Package::open_with(&Scratch::new(script).path("p"), Limits { bytes: 1 << 20, entries: 10 });
        opened.map_or_else(|error| error.to_string(), |_| "accepted".to_owned())
    });
}

#[test]
fn output_is_deterministic_and_keeps_times_and_name_bytes() {
    let scratch = Scratch::new(
        r#"site p; put "p/$(printf 'a\361o')" x; find p -type f -exec touch -d @1700000001 {} +
        tar --owner=7 -czf p.tgz p; tar -cf p.tar $(find p -type f | sort -r)"#,
    );
    let bytes = written(&scratch.open().unwrap());
    std::fs::write(scratch.path("out.tar.zst"), &bytes).unwrap();

    for other in ["p.tgz", "p.tar", "out.tar.zst"] {
        assert!(written(&Package::open(scratch.path(other)).unwrap()) == bytes, "{other}");
    }

    std::fs::write(scratch.path("out.tar"), zstd::decode_all(&bytes[..]).unwrap()).unwrap();
    assert_eq!(
        scratch.run("mkdir o; tar -C o -xf out.tar; diff -r o p; stat -c %Y o/index.php"),
        "1700000001\n"
    );
    assert!(scratch.run("tar --numeric-owner -tvf out.tar").lines().all(|line| line.contains(" 0/0 ")));
}

#[test]
fn zip_times_are_kept() {
    for options in ["", "-X"] {
        let scratch =
            Scratch::new(&format!("put a x; touch -d @1700000002 a; export TZ=UTC; zipped {options} a"));
        let tar = zstd::decode_all(&written(&scratch.open().unwrap())[..]).unwrap();
        assert_eq!(tar::Header::from_byte_slice(&tar[..512]).mtime().unwrap(), 1_700_000_002);
    }
}

const JAVA: &str = "put w/WEB-INF/web.xml old; put w/index.jsp x; (cd w; zip -qr ../shop.war .)
    put j/META-INF/MANIFEST.MF 'Main-Class: A'; put j/A.class x; (cd j; zip -qr ../shop.jar .)\n";

/// Unpacks the written package into `o/`.
fn unpack(scratch: &Scratch, overlays: &[Overlay]) {
    let mut bytes = Vec::new();
    scratch.open().and_then(|package| package.write(overlays, &mut bytes)).expect("the package is written");
    let unpacked =
        zstd::Decoder::new(&bytes[..]).and_then(|tar| tar::Archive::new(tar).unpack(scratch.path("o")));
    unpacked.expect("it is a tar.zst");
}

#[test]
fn wars_and_jars_become_one_file() {
    let war = "app.war WEB-INF/ WEB-INF/web.xml index.jsp";
    let (unchanged, rebuilt) = (format!("=unchanged {war}"), format!("={war}"));
    let rows = [
        ("cp shop.war p", &*unchanged),
        ("zipped shop.war", &unchanged),
        ("put d/README.md x; put d/scp.toml ''; cp shop.war d; tar -czf p d", &unchanged),
        ("mkdir p; cp shop.war p", &unchanged),
        ("mv w p", &rebuilt),
        ("zipped w", &rebuilt),
        ("cp shop.war p.zip; put scp.toml secret; zipped scp.toml", &rebuilt),
        ("mkdir p; mv w/WEB-INF p", "=app.war WEB-INF/ WEB-INF/web.xml"),
        ("cp shop.jar p", "unchanged app.jar"),
        ("(echo '#!/bin/sh'; cat shop.jar) > p", "app.jar A.class"),
    ];

    check(&rows, |script| {
        let scratch = Scratch::new(&format!("{JAVA}{script}"));
        unpack(&scratch, &[]);
        let names = scratch.run(
            r#"if cmp -s o/* shop.war || cmp -s o/* shop.jar; then echo unchanged; fi; ls o
            python3 -Sc 'import sys, zipfile; print(*sorted(zipfile.ZipFile(sys.argv[1]).namelist()))' o/*"#,
        );
        names.split_whitespace().collect::<Vec<_>>().join(" ")
    });
}

#[test]
fn overlays_go_inside_a_war() {
    let scratch = Scratch::new(&format!("{JAVA}cp shop.war p; put local new"));
    unpack(&scratch, &[Overlay { path: "WEB-INF/web.xml".into(), source: scratch.path("local") }]);
    assert_eq!(scratch.run("python3 -Sm zipfile -e o/app.war x; cat x/WEB-INF/web.xml x/index.jsp"), "newx");
}

#[test]
fn overlays_stay_inside_the_package() {
    let scratch = Scratch::new("put p/d/a old; put p/b x; ln -s d p/l; put local new");
    let rows = [
        ("d/a", "d/a=new"),
        ("l/a", "d/a=new & l->d"),
        (r"new\c", "d/a=old & new/ new/c=new"),
        ("../c", "leaves the package"),
        ("/c", "absolute"),
        ("d", "is a directory"),
        ("b/c", "which is a file"),
        ("scp.toml", "never deployed"),
    ];

    check(&rows, |path| {
        let mut bytes = Vec::new();
        let overlay = Overlay { path: path.into(), source: scratch.path("local") };
        let result = scratch.open().unwrap().write(&[overlay], &mut bytes);
        result.map_or_else(|error| error.to_string(), |()| listing(&bytes))
    });
}

#[test]
fn docker_save_is_an_image_with_its_links() {
    let scratch = Scratch::new(
        r#"put s/manifest.json '[{"Layers":[]}]'; put s/1/layer.tar x; mkdir s/2; ln -s ../1/layer.tar s/2
        tar -C s -cf p ."#,
    );

    let package = scratch.open().unwrap();
    assert_eq!(package.kind(), Kind::Oci);
    assert!(
        listing(&written(&package))
            .starts_with("1/ 1/layer.tar=x 2/ 2/layer.tar->../1/layer.tar manifest.json")
    );
}

#[test]
fn file_that_shrinks_before_writing_is_an_error() {
    let scratch = Scratch::new("put p/a hello");
    let package = scratch.open().unwrap();
    scratch.run("put p/a x");
    assert!(package.write(&[], Vec::new()).unwrap_err().message.contains("\"a\""));
}

#[test]
fn names_from_windows_are_read_in_the_code_page_that_the_links_show() {
    let rows = [
        ("cp850 Câmara/licenças.txt Câmara/licenças.txt", "Câmara/licenças.txt & !warning"),
        ("cp850 não.txt n%C3%A3o.txt", "não.txt & !warning"),
        ("cp737 δήμος.txt δήμος.txt", "δήμος.txt & !warning"),
        ("cp737 δήμος.txt other.txt", "warning & unknown code page & push the directory"),
    ];

    check(&rows, |row| {
        let [page, name, link] = row.split(' ').collect::<Vec<_>>()[..] else { panic!("{row}") };
        let stand_in = "X".repeat(name.chars().count());
        let scratch = Scratch::new(&format!(
            r#"pyzip 'add("index.html", "<a href={link}>"); add("{stand_in}")'
            patch 'b = b.replace(b"{stand_in}", "{name}".encode("{page}"))'"#
        ));
        let package = scratch.open().expect("it is read");
        let warnings: String = package.warnings().iter().map(|it| format!(" warning: {it}")).collect();
        scp_formats::Files::list(&package).join(" ") + &warnings
    });
}
