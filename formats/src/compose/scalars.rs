//! Compose's notations for images, durations, sizes and commands.

use scp_client::input::quantity;

/// Expands an image name to a full reference: `redis` becomes `library/redis:latest`, in skopeo's default
/// registry. The result may have both a tag and a digest.
pub(super) fn image(text: &str) -> Option<String> {
    let (registry, rest) = match text.split_once('/') {
        Some((host, rest)) if host.contains(['.', ':']) || host == "localhost" => (format!("{host}/"), rest),
        _ => (String::new(), text),
    };
    let repository = rest.split([':', '@']).next()?;

    let is_part = |part: &str| {
        part.starts_with(|c: char| c.is_ascii_alphanumeric())
            && part.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
    };

    let is_valid = text.split(['/', ':', '@']).all(is_part)
        && !registry.contains('@')
        && !repository.contains(|c: char| c.is_ascii_uppercase());
    let library = if registry.is_empty() && !repository.contains('/') { "library/" } else { "" };
    let tag = if repository == rest { ":latest" } else { "" };
    is_valid.then(|| format!("{registry}{library}{rest}{tag}"))
}

/// Splits a full image reference into the name and the tag, which may be empty.
pub(super) fn split_tag(image: &str) -> (&str, &str) {
    let named = image.split_once('@').map_or(image, |(named, _)| named);
    named.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or((named, ""))
}

/// Drops the tag beside a digest, because skopeo refuses a name with both.
pub(super) fn without_needless_tag(image: &str) -> String {
    match image.split_once('@') {
        Some((_, digest)) => format!("{}@{digest}", split_tag(image).0),
        None => image.to_owned(),
    }
}

/// Parses a duration such as `1m30s`.
pub(super) fn duration_ms(text: &str) -> Option<u32> {
    if matches!(text, "" | "0") {
        return Some(0);
    }
    Some(u32::try_from(quantity::duration(text)?.as_millis()).unwrap_or(u32::MAX))
}

/// Parses `1.5g`, `512MB` or a number of bytes. All units are binary.
pub(super) fn size_mib(text: &str) -> Option<u64> {
    let bytes = parse_size::Config::new().with_binary().parse_size(text).ok()?;
    Some(bytes.div_ceil(1 << 20))
}

/// The arguments of a command, and the shell operator at which Compose stops reading. `None` if a quotation
/// is unterminated.
pub(super) fn arguments(text: &str) -> Option<(Vec<String>, Option<char>)> {
    let mut all = Vec::new();
    let mut word = None::<String>;
    let mut quote = None::<char>;

    let mut characters = text.chars();
    let mut operator = None;
    while let Some(c) = characters.next() {
        match (c, quote) {
            _ if Some(c) == quote => quote = None,
            ('\\', None | Some('"')) => word.get_or_insert_default().push(match characters.next()? {
                'n' => '\n',
                't' => '\t',
                other => other,
            }),
            ('"' | '\'', None) => {
                word.get_or_insert_default();
                quote = Some(c);
            }
            (' ' | '\t' | '\r' | '\n', None) => all.extend(word.take()),
            ('#', None) if word.is_none() => _ = characters.find(|c| *c == '\n'),
            (';' | '&' | '|' | '<' | '>', None) => {
                // Drop the file descriptor of a redirection, such as the 2 in `2>`.
                word.take_if(|word| c == '>' && word.parse::<u8>().is_ok());
                operator = Some(c);
                break;
            }
            _ => word.get_or_insert_default().push(c),
        }
    }

    all.extend(word);
    quote.is_none().then_some((all, operator))
}
