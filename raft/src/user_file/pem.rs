//! Extracts PEM certificates and keys from a file, however they were pasted into it.

use super::text;

const PEM_BEGIN_MARKER: &str = "-----BEGIN ";
const PEM_END_MARKER: &str = "-----END ";
const PEM_DASHES: &str = "-----";
/// `-----BEGIN` in base64, which is how `kubectl get secret -o yaml` shows a key.
const BASE64_PEM_BEGIN_MARKER: &str = "LS0tLS1CRUdJTi";

/// Returns a file's PEM blocks in canonical form, without any surrounding text. The result is empty if there are none.
///
/// This undoes the literal `\n` of variables and JSON, YAML's indentation, and a shell's joining of lines.
///
/// # Errors
/// As for [`text`], except that text outside the blocks, such as certificate names, may have any encoding.
pub fn pem(content: &[u8]) -> Result<String, String> {
    let decoded = match text(content) {
        Err(_) if contains_bytes(content, PEM_BEGIN_MARKER.as_bytes()) => String::from_utf8_lossy(content).into_owned(),
        result => result?,
    };
    if decoded.trim_start_matches(['"', '\'']).trim_start().starts_with(BASE64_PEM_BEGIN_MARKER) {
        return Err("it is base64-encoded PEM: \"base64 -d FILE > NEW\" decodes it".to_owned());
    }
    let unescaped = decoded.replace("\\r", "").replace("\\n", "\n").replace("\\/", "/");
    Ok(canonical_pem_blocks(&unescaped))
}

/// Keeps each BEGIN or END line, and the body after a BEGIN line. Unpaired lines are kept too.
fn canonical_pem_blocks(mut rest: &str) -> String {
    let mut clean = String::new();
    while let Some((marker, at)) = next_pem_marker(rest) {
        let after_marker = &rest[at + marker.len()..];
        let (label, after_line) = after_marker.split_once(PEM_DASHES).unwrap_or((after_marker, ""));
        clean.extend([marker, label, PEM_DASHES, "\n"]);
        rest = after_line;
        if marker == PEM_BEGIN_MARKER {
            let body_end = next_pem_marker(rest).map_or(rest.len(), |(_, at)| at);
            append_pem_body(&rest[..body_end], &mut clean);
            rest = &rest[body_end..];
        }
    }
    clean
}

/// The first marker in a text, and its position.
fn next_pem_marker(text: &str) -> Option<(&'static str, usize)> {
    [PEM_BEGIN_MARKER, PEM_END_MARKER]
        .into_iter()
        .filter_map(|marker| Some((marker, text.find(marker)?)))
        .min_by_key(|(_, at)| *at)
}

/// Appends the lines between two markers. An encrypted key starts with headers and a blank line, which are preserved.
fn append_pem_body(text: &str, clean: &mut String) {
    let has_headers = text.contains(": ");
    if has_headers {
        text.trim().lines().for_each(|line| clean.extend([line.trim(), "\n"]));
    } else {
        text.split_whitespace().for_each(|line| clean.extend([line.trim_matches(['"', '\'']), "\n"]));
    }
}

fn contains_bytes(content: &[u8], word: &[u8]) -> bool {
    content.windows(word.len()).any(|part| part == word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pem_blocks_parse_the_same_however_they_were_pasted() {
        let generated = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let clean = (generated.cert.pem() + &generated.signing_key.serialize_pem()).replace('\r', "");
        let normalize = |text: String| pem(text.as_bytes()).unwrap();
        assert_eq!(normalize(clean.clone()), clean);
        for (form, text) in [
            ("a byte-order mark", format!("\u{feff}{clean}")),
            ("Windows line ends", clean.replace('\n', "\r\n")),
            ("escaped line ends", clean.replace('\n', "\\n")),
            ("escaped Windows line ends", clean.replace('\n', "\\r\\n")),
            ("PHP's JSON, which escapes slashes", clean.replace('\n', "\\n").replace('/', "\\/")),
            ("a variable", format!("TLS_CERT=\"{clean}\"\n")),
            ("a block of YAML", format!("cert: |\n  {}", clean.replace('\n', "\n  "))),
            ("one line", clean.replace('\n', " ")),
            ("text between the blocks", clean.replace("-----BEGIN", "\nsubject=CN = localhost\n-----BEGIN")),
        ] {
            assert_eq!(normalize(text), clean, "{form}");
        }
        let latin = [b"subject=Z\xfcrich\n", clean.as_bytes()].concat();
        assert_eq!(pem(&latin).as_deref(), Ok(clean.as_str()));
    }

    #[test]
    fn damaged_pem_blocks_are_not_repaired() {
        for (text, expected) in [
            ("-----BEGIN KEY-----\nAA", "-----BEGIN KEY-----\nAA\n"),
            ("AA\n-----END KEY-----", "-----END KEY-----\n"),
            ("no block", ""),
            (
                "-----BEGIN KEY-----\nProc-Type: 4,ENCRYPTED\n\nAA\n-----END KEY-----\n",
                "-----BEGIN KEY-----\nProc-Type: 4,ENCRYPTED\n\nAA\n-----END KEY-----\n",
            ),
        ] {
            assert_eq!(pem(text.as_bytes()).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn base64_encoded_pem_is_refused_with_the_command_that_decodes_it() {
        let why = pem(b"LS0tLS1CRUdJTiBQVUJMSUMgS0VZLS0tLS0K").unwrap_err();
        assert!(why.contains("base64 -d"), "{why}");
    }
}
