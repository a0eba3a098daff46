//! Extracts a single secret or token from the text that it was pasted in.

/// Strips what people and tools write around a secret or token: whitespace, invisible characters, comments, quotes, and
/// a leading `NAME=` or `name: `.
pub fn extract_bare_secret(text: &str) -> &str {
    let mut value = trim_invisible(text);
    loop {
        let inner = unquoted(strip_variable_name(strip_leading_comment_line(value)));
        if inner.len() == value.len() {
            return value;
        }
        value = inner;
    }
}

/// Trims whitespace, byte-order marks, zero-width and direction marks, word joiners and soft hyphens.
fn trim_invisible(text: &str) -> &str {
    text.trim_matches(|c: char| {
        c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{ad}')
    })
}

fn strip_leading_comment_line(text: &str) -> &str {
    match text.split_once('\n') {
        Some((comment, rest)) if comment.starts_with('#') => rest,
        _ => text,
    }
}

/// Removes surrounding whitespace and quotes.
pub fn unquoted(text: &str) -> &str {
    let text = trim_invisible(text);
    let inside = |quote| text.strip_prefix(quote).and_then(|text| text.strip_suffix(quote));
    inside('"').or_else(|| inside('\'')).unwrap_or(text)
}

/// Removes a prefix such as `JWT_SECRET=` or `secret: `, without mistaking base64 padding for an assignment.
fn strip_variable_name(text: &str) -> &str {
    let line = text.strip_prefix("export ").unwrap_or(text);
    let end = line.find(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '_' | '-' | '.')).unwrap_or(line.len());
    let (name, rest) = line.split_at(end);
    let value = rest.strip_prefix('=').or_else(|| rest.strip_prefix(": ")).or_else(|| rest.strip_prefix(" = "));
    let is_only_padding = |value: &str| value.trim_matches('=').trim().is_empty();
    match value {
        Some(value) if !name.is_empty() && !is_only_padding(value) => value,
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_extracted_whatever_surrounds_it() {
        for secret in ["5ec4e7", "c2VjcmV0cw==", "two words", "q#1\"'", "a:b", "name=", "#1"] {
            for form in [
                format!("{secret}\n"),
                format!("\u{feff}{secret}\r\n"),
                format!("\u{a0}{secret}\u{200b}"),
                format!("\"{secret}\""),
                format!("'{secret}'\n"),
                format!("JWT_SECRET={secret}"),
                format!("export JWT_SECRET=\"{secret}\"\n"),
                format!("secret: {secret}\n"),
                format!("secret = \"{secret}\""),
                format!("# of the chat\n{secret}\n"),
            ] {
                assert_eq!(extract_bare_secret(&form), secret, "{form:?}");
            }
        }
        assert_eq!(extract_bare_secret("first\nline"), "first\nline");
    }
}
