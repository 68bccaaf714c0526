//! Tables of the native software that is recognised by name.

/// PHP extensions that not every server has, each with a pattern that detects its use.
pub(super) const PHP_USES: [(&str, &str); 13] = [
    ("ldap", r"ldap_(?:connect|search|read|get_entries|modify)"),
    ("imap", r"imap_open"),
    ("soap", r"(?:new|extends)\s+\\?Soap(?:Client|Server)"),
    ("imagick", r"new\s+\\?Imagick"),
    ("redis", r"new\s+\\?Redis"),
    ("memcached", r"new\s+\\?Memcached?"),
    ("gmp", r"gmp_(?:init|add|mul|powm?)"),
    ("apcu", r"apcu_fetch"),
    ("snmp", r"snmp[23]?_?(?:get|walk)"),
    ("tidy", r"tidy_(?:parse|repair)_string"),
    ("bz2", r"bz(?:open|compress|decompress)"),
    ("odbc", r"odbc_connect"),
    ("mapscript", r"ms_newMapObj|new\s+mapObj"),
];
/// Programs that need no finding: those that every server has, and those for diagnosis, development or
/// Windows.
pub(super) const HARMLESS_PROGRAMS: &str = "awk basename bash cat cd chmod chown cmd command composer cp cut date df diff dir dirname \
    du echo exit export file find free getconf git grep gunzip gzip head hg hostname id ifconfig ip ipconfig kill ldd ln locale \
    ls md5sum mkdir mv netstat net node nproc npm npx open openssl perl pgrep php pip powershell printf ps pwd python \
    python3 rm rmdir sed sendmail set sh sha256sum sleep sort start stat stty svn sysctl tail tar taskkill tasklist test \
    touch tput tr true type ulimit uname uptime ver wc where whereis which whoami wmic xargs yarn zcat";
/// Programs that are recognised by name alone, and their Debian packages.
pub(super) const PROGRAMS: [(&str, &str); 24] = [
    ("mapserv", "cgi-mapserver"),
    ("shp2img", "mapserver-bin"),
    ("map2img", "mapserver-bin"),
    ("qgis_mapserv.fcgi", "qgis-server"),
    ("ogr2ogr", "gdal-bin"),
    ("ogrinfo", "gdal-bin"),
    ("gdal_translate", "gdal-bin"),
    ("gdalwarp", "gdal-bin"),
    ("shp2pgsql", "postgis"),
    ("wkhtmltopdf", "wkhtmltopdf"),
    ("libreoffice", "libreoffice"),
    ("soffice", "libreoffice"),
    ("unoconv", "unoconv"),
    ("pdftotext", "poppler-utils"),
    ("pdftoppm", "poppler-utils"),
    ("pdftk", "pdftk-java"),
    ("pdflatex", "texlive-latex-base"),
    ("pandoc", "pandoc"),
    ("tesseract", "tesseract-ocr"),
    ("ffmpeg", "ffmpeg"),
    ("mogrify", "imagemagick"),
    ("rrdtool", "rrdtool"),
    ("clamscan", "clamav"),
    ("exiftool", "libimage-exiftool-perl"),
];
/// Dependencies from PyPI, npm, Composer or Maven that only wrap native software, and its Debian package.
pub(super) const WRAPPERS: [(&str, &str); 19] = [
    ("gdal", "gdal-bin"),
    ("mapscript", "cgi-mapserver"),
    ("mapnik", "libmapnik3.1"),
    ("python-ldap", "libldap-dev"),
    ("django-auth-ldap", "libldap-dev"),
    ("weasyprint", "libpangoft2-1.0-0"),
    ("pytesseract", "tesseract-ocr"),
    ("pdf2image", "poppler-utils"),
    ("pyodbc", "unixodbc"),
    ("wand", "imagemagick"),
    ("puppeteer", "chromium"),
    ("fluent-ffmpeg", "ffmpeg"),
    ("gm", "graphicsmagick"),
    ("wkhtmltopdf", "wkhtmltopdf"),
    ("libreoffice-convert", "libreoffice"),
    ("knplabs/knp-snappy", "wkhtmltopdf"),
    ("php-ffmpeg/php-ffmpeg", "ffmpeg"),
    ("jodconverter-local", "libreoffice"),
    ("tess4j", "tesseract-ocr"),
];
/// Python database drivers that need a compiler, each with an alternative that does not.
pub(super) const COMPILED_DRIVERS: [(&str, &str); 2] =
    [("psycopg2", "psycopg2-binary"), ("mysqlclient", "PyMySQL")];
