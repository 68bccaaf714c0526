//! How sentences and phrases are joined.

crate::catalogue! {
    sentence(text) = "{text}.";
    sentences(first, rest) = "{first}. {rest}";
    clauses(first, rest) = "{first}; {rest}";
    explanation(first, rest) = "{first}: {rest}";
    list(first, rest) = "{first}, {rest}";
    and_also(first, rest) = "{first}, and {rest}";
    remark(text, remark) = "{text} ({remark})";
    more(first, value) = "{first} and {value} more";
}
