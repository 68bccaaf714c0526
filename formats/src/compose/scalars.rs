//! Compose's notations for images, durations, sizes and commands.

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
    let named = image.split_once('@').map_or(image, |it| it.0);
    named.rsplit_once(':').filter(|it| !it.1.contains('/')).unwrap_or((named, ""))
}

fn is_numeric(c: char) -> bool {
    c.is_ascii_digit() || c == '.'
}

/// Parses a duration such as `1m30s`.
pub(super) fn duration_ms(mut text: &str) -> Option<u32> {
    const UNITS: [(&str, f64); 7] =
        [("ns", 1e-6), ("us", 1e-3), ("ms", 1.0), ("s", 1e3), ("m", 6e4), ("h", 3.6e6), ("d", 8.64e7)];
    let mut total = 0.0_f64;
    while !matches!(text, "" | "0") {
        let (number, rest) = text.split_at(text.find(|c| !is_numeric(c))?);
        let (unit, rest) = rest.split_at(rest.find(is_numeric).unwrap_or(rest.len()));
        total += number.parse::<f64>().ok()? * UNITS.iter().find(|it| it.0 == unit)?.1;
        text = rest;
    }
    Some(total.round() as u32)
}

/// Parses `1.5g`, `512MB` or a number of bytes. All units are binary.
pub(super) fn size_mib(text: &str) -> Option<u64> {
    let text = text.to_lowercase();
    let (number, unit) = text.split_at(text.find(|c| !is_numeric(c)).unwrap_or(text.len()));
    let unit = unit.trim().trim_end_matches(['i', 'b']);
    let power = ["", "k", "m", "g", "t"].iter().position(|it| *it == unit)?;
    Some((number.parse::<f64>().ok()? * 1024_f64.powi(power as i32 - 2)).ceil() as u64)
}

/// The arguments of a command, and the shell operator at which Compose stops reading. `None` if a quotation
/// is unterminated.
pub(super) fn arguments(text: &str) -> Option<(Vec<String>, Option<char>)> {
    let (mut all, mut word, mut quote) = (Vec::new(), None::<String>, None::<char>);
    let (mut characters, mut operator) = (text.chars(), None);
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
            ('#', None) if word.is_none() => _ = characters.find(|it| *it == '\n'),
            (';' | '&' | '|' | '<' | '>', None) => {
                // Drop the file descriptor of a redirection, such as the 2 in `2>`.
                word.take_if(|it| c == '>' && it.parse::<u8>().is_ok());
                operator = Some(c);
                break;
            }
            _ => word.get_or_insert_default().push(c),
        }
    }
    all.extend(word);
    quote.is_none().then_some((all, operator))
}
