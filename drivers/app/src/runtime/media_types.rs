//! The media types of files that web applications commonly serve.

const BY_TYPE: [(&str, &str); 33] = [
    ("text/html", "html htm"),
    ("text/css", "css"),
    ("text/javascript", "js mjs"),
    ("text/plain", "txt md"),
    ("text/csv", "csv"),
    ("text/calendar", "ics"),
    ("application/json", "json map"),
    ("application/geo+json", "geojson"),
    ("application/manifest+json", "webmanifest"),
    ("application/xml", "xml xsl"),
    ("application/xhtml+xml", "xhtml"),
    ("application/pdf", "pdf"),
    ("application/zip", "zip"),
    ("application/wasm", "wasm"),
    ("application/vnd.oasis.opendocument.text", "odt"),
    ("application/vnd.openxmlformats-officedocument.wordprocessingml.document", "docx"),
    ("application/vnd.openxmlformats-officedocument.spreadsheetml.sheet", "xlsx"),
    ("image/png", "png"),
    ("image/jpeg", "jpg jpeg"),
    ("image/gif", "gif"),
    ("image/webp", "webp"),
    ("image/avif", "avif"),
    ("image/svg+xml", "svg"),
    ("image/vnd.microsoft.icon", "ico"),
    ("font/woff", "woff"),
    ("font/woff2", "woff2"),
    ("font/ttf", "ttf"),
    ("font/otf", "otf"),
    ("audio/mpeg", "mp3"),
    ("audio/ogg", "ogg"),
    ("video/mp4", "mp4"),
    ("video/webm", "webm"),
    ("text/vtt", "vtt"),
];

/// Pairs of an extension and its type.
pub(crate) fn all() -> impl Iterator<Item = (&'static str, &'static str)> {
    BY_TYPE
        .into_iter()
        .flat_map(|(kind, extensions)| extensions.split(' ').map(move |extension| (extension, kind)))
}
