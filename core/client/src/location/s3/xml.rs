//! Reads elements from the responses of S3. An XML parser would reject a whole listing because of one key: keys may
//! contain characters that XML forbids, and servers send them anyway.

/// Returns the raw content of each element with this name. Such elements must have no attributes and must not be
/// nested.
pub(super) fn list_elements<'x>(xml: &'x str, name: &str) -> Vec<&'x str> {
    let end = format!("</{name}>");
    xml.split(&format!("<{name}>")).skip(1).filter_map(|rest| Some(rest.split_once(&end)?.0)).collect()
}

/// Returns the text of the first element with this name.
pub(super) fn find_text(xml: &str, name: &str) -> Option<String> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    let (content, _) = rest.split_once(&format!("</{name}>"))?;
    Some(unescape(content))
}

/// Replaces entities and character references. An invalid one is kept as it is.
fn unescape(content: &str) -> String {
    let mut pieces = content.split('&');
    let mut text = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let decoded = piece.split_once(';').and_then(|(entity, rest)| Some((decode_entity(entity)?, rest)));
        let (character, rest) = decoded.unwrap_or(('&', piece));
        text.push(character);
        text.push_str(rest);
    }
    text
}

fn decode_entity(entity: &str) -> Option<char> {
    match entity {
        "amp" => Some('&'),
        "lt" => Some('<'),
        "gt" => Some('>'),
        "quot" => Some('"'),
        "apos" => Some('\''),
        _ => char::from_u32(match entity.strip_prefix("#x") {
            Some(digits) => u32::from_str_radix(digits, 16).ok()?,
            None => entity.strip_prefix('#')?.parse().ok()?,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entities_are_decoded_once_and_invalid_ones_are_kept() {
        let xml = "<R><A> it&#39;s &amp;lt; &#x1;&quot;</A><A>a & b &no; &#xD800;</A></R>";
        assert_eq!(find_text(xml, "A").unwrap(), " it's &lt; \u{1}\"");
        assert_eq!(unescape(list_elements(xml, "A")[1]), "a & b &no; &#xD800;");
        assert_eq!(find_text(xml, "B"), None);
    }
}
