//! Which PHP extensions the runtimes have, according to their list of Debian packages, and which ones a further package adds.

use scp_model::{
    app::Runtime,
    unit::root::{self, Software},
};

/// The extensions that come with PHP itself.
const BUILT_IN: &str = "calendar core ctype date exif ffi fileinfo filter ftp gettext hash iconv json libxml opcache openssl \
    pcntl pcre pdo phar posix random readline reflection session shmop sockets sodium spl standard sysvmsg sysvsem sysvshm \
    tokenizer zend-opcache zlib";
/// Debian's packages that are not named after the extensions in them.
const OTHER_NAMES: [(&str, &str); 6] = [
    ("php-mysql", "mysqli mysqlnd pdo_mysql"),
    ("php-pgsql", "pdo_pgsql"),
    ("php-sqlite3", "pdo_sqlite"),
    ("php-xml", "dom simplexml xmlreader xmlwriter xsl"),
    ("php-odbc", "pdo_odbc"),
    ("php-mapscript-ng", "mapscript"),
];
/// Extensions' packages that Debian has for every version of PHP. `php-imap` is not among them, because PHP 8.4 has dropped it.
const ADDABLE: &str =
    "php-bz2 php-gmp php-imagick php-memcached php-odbc php-redis php-snmp php-soap php-tidy php-yaml";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Availability {
    Included,
    /// The city can build a runtime with the extension's [`package`].
    Addable,
    Missing,
}

fn is_listed(list: &str, word: &str) -> bool {
    list.split_whitespace().any(|listed| listed == word)
}

/// The Debian package of an extension. Its name has no version, so it stays right when the application changes its version of PHP.
pub(crate) fn package(extension: &str) -> String {
    match OTHER_NAMES.iter().find(|(_, extensions)| is_listed(extensions, extension)) {
        Some((package, _)) => (*package).to_owned(),
        None => format!("php-{extension}"),
    }
}

pub(crate) fn is_built_in(extension: &str) -> bool {
    is_listed(BUILT_IN, extension)
}

pub(crate) fn availability(extension: &str) -> Availability {
    let package = package(extension);
    let of_runtime = root::packages(Software::Language(Runtime::Php), "");

    if is_built_in(extension) || of_runtime.contains(&package) {
        Availability::Included
    } else if is_listed(ADDABLE, &package) {
        Availability::Addable
    } else {
        Availability::Missing
    }
}
