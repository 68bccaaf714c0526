//! How sentences and phrases are joined.

crate::catalogue! {
    sentence(text) = "{text}.";
    sentences(first, rest) = "{first}. {rest}";
    clauses(first, rest) = "{first}; {rest}";
    explanation(first, rest) = "{first}: {rest}";
    list(first, rest) = "{first}, {rest}";
    remark(text, remark) = "{text} ({remark})";
    more(first, value) = "{first} and {value} more";
}
