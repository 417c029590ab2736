//! Masks passwords and tokens in commands, errors and logs. A secret is recognized by the name before it.
//!
//! A text is read as a sequence of names, which are runs of letters, digits, `_`, `-` and `.`. At each name, the text
//! after it decides whether a secret follows. These are all the forms:
//!
//! | form | input | output |
//! | --- | --- | --- |
//! | URL with a login | `https://ann:pw@host/a` | `https://ann:***@host/a` |
//! | assignment to a secret name | `PGPASSWORD='p w' run` | `PGPASSWORD='***' run` |
//! | field or `X-` header with such a name | `"password": "pw"`, `X-Vault-Token: t` | `"password": "***"`, `X-Vault-Token: ***` |
//! | flag with such a name | `--password pw get` | `--password *** get` |
//! | login, whose user stays visible | `--user root:pw`, `-uroot:pw`, `user add ann:pw` | `--user root:***`, `-uroot:***`, `user add ann:***` |
//! | authorization | `Bearer t`, `Authorization: Basic t` | `Bearer ***`, `Authorization: Basic ***` |
//! | etcd's tokens, known by their shape | `eyJh.eyJz.sig`, `token AbcdefghIjklmnop.12` | `***`, `token ***` |
//!
//! A name is secret by its ending, see `SECRET_ENDINGS`, unless that is one of the `PUBLIC_ENDINGS`, as in
//! `ETCD_INITIAL_CLUSTER_TOKEN`. A secret ends at its closing quotation mark, or else at whitespace. Where the caller
//! knows the end, as for the words of a command, it may contain anything.
//!
//! Some texts look similar and stay as they are: a path or a key (`/app/token=1`), a colon in a sentence
//! (`root.password: no such file`), and the placeholder of a help text (`--user NAME:PASSWORD`).

use std::ops::Range;

use crate::value::Value;

const MASK: &str = "***";
/// The endings of the names of secrets, with `_` in place of `-`.
const SECRET_ENDINGS: [&str; 11] = [
    "password",
    "passwd",
    "passphrase",
    "_pass",
    "sshpass",
    "_pwd",
    "token",
    "secret",
    "secret_key",
    "access_key",
    "api_key",
];
/// A switch, and a token that only makes the ID of a cluster unique.
const PUBLIC_ENDINGS: [&str; 2] = ["no_password", "cluster_token"];
/// A quotation mark is escaped if its text is itself quoted, as in a log in JSON.
const QUOTES: [&str; 3] = ["\\\"", "\"", "'"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum SecretForm {
    Whole,
    /// `NAME:PASSWORD`
    Login,
}

impl SecretForm {
    fn of_name(name: &str) -> Option<Self> {
        let name = name.to_ascii_lowercase().replace('-', "_");
        let has_ending = |endings: &[&str]| endings.iter().any(|ending| name.ends_with(ending));

        if has_ending(&SECRET_ENDINGS) && !has_ending(&PUBLIC_ENDINGS) {
            Some(Self::Whole)
        } else if name == "_u" || name.ends_with("_user") {
            Some(Self::Login)
        } else {
            None
        }
    }

    /// Returns the form of the argument that follows two words of a command.
    fn after_words(previous: &str, last: &str) -> Option<Self> {
        match (previous, last) {
            ("user", "add") => Some(Self::Login),
            (_, "Bearer") | ("Authorization", "Basic" | "token") => Some(Self::Whole),
            _ if last.starts_with('-') && last.chars().all(is_in_name) => Self::of_name(last),
            _ => None,
        }
    }

    fn mask(self, value: &str) -> String {
        match (self, value.split_once(':')) {
            (Self::Whole, _) if !value.is_empty() => MASK.to_owned(),
            (Self::Login, Some((user, _))) => format!("{user}:{MASK}"),
            _ => value.to_owned(),
        }
    }
}

/// Returns a text with `***` in place of its passwords and tokens.
pub fn mask_secrets(text: &str) -> String {
    let mut masked = String::with_capacity(text.len());
    let mut previous = "";
    let mut rest = text;

    while let Some(start) = rest.find(is_in_name) {
        let (gap, from_name) = rest.split_at(start);
        let (name, after) = from_name.split_at(from_name.find(|letter| !is_in_name(letter)).unwrap_or(from_name.len()));
        masked.push_str(gap);
        masked.push_str(if is_etcd_token(previous, name) { MASK } else { name });
        rest = after;

        // The end of a path or a key names no secret.
        if !gap.ends_with('/')
            && let Some(secret) = find_secret(previous, name, after)
            && !matches!(after.get(secret.clone()), Some("" | "PASSWORD"))
        {
            masked.push_str(after.split_at(secret.start).0);
            masked.push_str(MASK);
            rest = after.split_at(secret.end).1;
        }
        previous = name;
    }
    masked + rest
}

/// Masks all texts of a value that has a name, such as a field of a log. A list of texts may be a command.
pub fn mask_value(name: &str, value: Value) -> Value {
    match value {
        Value::Text(text) => Value::Text(mask_field(name, &text)),
        Value::List(items) if items.iter().all(|item| matches!(item, Value::Text(_))) => {
            let words: Vec<_> = items.iter().filter_map(Value::as_text).collect();
            Value::List(mask_words(&words).into_iter().map(Value::Text).collect())
        }
        Value::List(items) => Value::List(items.into_iter().map(|item| mask_value(name, item)).collect()),
        Value::Record(fields) => {
            Value::Record(fields.into_iter().map(|(name, field)| (name.clone(), mask_value(&name, field))).collect())
        }
        other => other,
    }
}

/// The end of a field is known, so its secret may contain anything.
fn mask_field(name: &str, value: &str) -> String {
    if let Some(form) = SecretForm::of_name(name) {
        return form.mask(value);
    }
    if let Some((variable, assigned)) = value.split_once('=')
        && variable.chars().all(is_in_name)
        && let Some(form) = SecretForm::of_name(variable)
    {
        return mask_secrets(&format!("{variable}={}", form.mask(assigned)));
    }
    mask_secrets(value)
}

/// Masks the words of a command.
pub fn mask_words(words: &[impl AsRef<str>]) -> Vec<String> {
    let mut masked = Vec::new();
    let mut previous = "";
    let mut last = "";

    for word in words.iter().map(AsRef::as_ref) {
        masked.push(match SecretForm::after_words(previous, last) {
            Some(form) if !word.starts_with("--") => form.mask(word),
            // In a line for a shell, a command may follow an assignment.
            _ if last.starts_with('-') && !last.starts_with("--") && last.ends_with('c') => mask_secrets(word),
            _ => mask_field("", word),
        });
        if !is_option_before_login(previous, last, word) {
            previous = std::mem::replace(&mut last, word);
        }
    }
    masked
}

/// Returns the words of a command as one masked line.
pub fn mask_command(words: &[impl AsRef<str>]) -> String {
    shell_words::join(mask_words(words))
}

/// Recognizes an option without a secret between `user add` and its argument.
fn is_option_before_login(previous: &str, last: &str, word: &str) -> bool {
    (previous, last) == ("user", "add") && word.starts_with("--") && word.contains('=') && mask_secrets(word) == word
}

fn is_in_name(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || matches!(letter, '_' | '-' | '.')
}

/// Recognizes a JWT, and a simple token in a sentence of etcd 3.4: 16 letters, a dot and an index.
fn is_etcd_token(previous: &str, word: &str) -> bool {
    if word.starts_with("eyJ") {
        return word.matches('.').count() >= 2;
    }
    previous == "token"
        && word.split_once('.').is_some_and(|(random, index)| random.len() == 16 && index.parse::<u64>().is_ok())
}

/// Finds the secret in the text after a name. `previous` is the name before that one, and the range counts in `after`:
///
/// ```text
/// etcdctl --user 'root:p w' get
/// └─────┘ └────┘└─────────────┘
/// previous name      after
///                 └──────┘        the value, 2..10, which is all that a whole secret needs
///                      └─┘        the password of a login, 7..10, which is returned
/// ```
fn find_secret(previous: &str, name: &str, after: &str) -> Option<Range<usize>> {
    // `SCHEME://NAME:PASSWORD@HOST`
    if let Some(address) = after.strip_prefix("://") {
        let authority = address.split(|letter: char| letter == '/' || letter.is_whitespace()).next()?;
        let (login, _) = authority.rsplit_once('@')?;
        return Some("://".len() + login.find(':')? + 1.."://".len() + login.len());
    }

    // `-uNAME:PASSWORD`
    if name.starts_with("-u") && after.starts_with(':') {
        return Some(find_value(after, 1));
    }

    // `user add --interactive=false NAME:PASSWORD`
    let mut argument = after.trim_start();
    while name == "add"
        && let Some((word, rest)) = argument.split_once(' ')
        && is_option_before_login(previous, name, word)
    {
        argument = rest.trim_start();
    }

    // The value follows `NAME=` or `NAME:`, or is the next word unless that is a flag.
    let (form, from_value) = match strip_assignment(name, after) {
        Some(from_value) => (SecretForm::of_name(name)?, from_value),
        None if after.starts_with([' ', '\t']) && !argument.starts_with("--") => {
            (SecretForm::after_words(previous, name)?, argument)
        }
        None => return None,
    };

    let value = find_value(after, after.len() - from_value.len());
    if form == SecretForm::Whole {
        return Some(value);
    }

    // Of a login, only the part after the first colon is secret.
    let Some(colon) = after.get(value.clone())?.find(':') else {
        // The name may have quotation marks of its own, as in `"root":"pw"`.
        let password = after.get(value.end..)?.strip_prefix(find_quote(from_value)?)?.strip_prefix(':')?;
        return Some(find_value(after, after.len() - password.len()));
    };

    // The password ends with the quoted login in `'root:p w'`, but has its own quotation marks in `root:"p w"`.
    let password = value.start + colon + 1;
    Some(if find_quote(from_value).is_some() { password..value.end } else { find_value(after, password) })
}

/// Skips the `=` or `:` after a name. Sentences have colons too, so only a header's value needs no quotes after one.
fn strip_assignment<'t>(name: &str, after: &'t str) -> Option<&'t str> {
    if let Some(value) = after.strip_prefix('=') {
        return Some(value);
    }

    let value = after.trim_start_matches(['\\', '"', '\'', ' ']).strip_prefix([':', '='])?.trim_start_matches(' ');
    (find_quote(value).is_some() || name.starts_with("X-")).then_some(value)
}

fn find_quote(text: &str) -> Option<&'static str> {
    QUOTES.into_iter().find(|quote| text.starts_with(quote))
}

/// Returns the extent of the value that begins at a position, without its quotation marks. Punctuation
/// after an unquoted value belongs to the surrounding text, as in `TOKEN=a; run`.
fn find_value(text: &str, start: usize) -> Range<usize> {
    let (_, rest) = text.split_at(start);
    let Some(quote) = find_quote(rest) else {
        let word = rest.split(char::is_whitespace).next().unwrap_or_default();
        return start..start + word.trim_end_matches(['"', '\'', '`', '\\', ',', ';', ':', '}']).len();
    };

    let (_, inner) = rest.split_at(quote.len());
    let end = inner.match_indices(quote).map(|(at, _)| at).find(|at| !inner.split_at(*at).0.ends_with('\\'));
    start + quote.len()..start + quote.len() + end.unwrap_or(inner.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_in_a_text_is_masked() {
        let texts = [
            "etcdctl --user root:% get /a",
            "`etcdctl --user=root:%` failed",
            "etcdctl --user 'root:% %' get",
            "etcdctl --user root:\"% %\" get",
            "etcdctl --user root --password % user add ann:%",
            "SSHPASS=% etcdctl -uroot:% user add --interactive=false bob:%",
            r#"etcdctl --user "root":"%" get"#,
            "ETCDCTL_USER=root:% PGPASSWORD='% %' run",
            "curl -u ann:% -H 'Authorization: Bearer %' -H 'X-Vault-Token: %' https://ann:%@host/a?token=%",
            r#"{"request":"authenticate:<name:\"root\" simple_token:\"%\" > ","password": "%"}"#,
        ];
        for text in texts {
            let masked = mask_secrets(&text.replace('%', "hün:t=r2"));

            assert_eq!(masked, text.replace("% %", "%").replace('%', MASK));
            assert_eq!(mask_secrets(&masked), masked);
        }
        assert_eq!(mask_secrets("invalid auth token: AbcdefghIjklmnop.12"), "invalid auth token: ***");
    }

    #[test]
    fn table_of_the_module_is_right() {
        let rows = include_str!("masking.rs").lines().filter(|line| line.starts_with("//! |") && line.contains("***"));
        let rows: Vec<Vec<&str>> = rows.map(|row| row.split('|').collect()).collect();
        assert_eq!(rows.len(), 7);

        let list_examples = |cell: &'static str| cell.split('`').skip(1).step_by(2);
        for cells in rows {
            let masked: Vec<String> = list_examples(cells[2]).map(mask_secrets).collect();
            assert_eq!(masked, list_examples(cells[3]).collect::<Vec<_>>());
        }
    }

    #[test]
    fn other_text_is_kept() {
        let texts = [
            "pass `--user NAME:PASSWORD`, or --password-file a",
            "cannot read root.password: no such file",
            "--no-password ann --initial-cluster-token prod",
            "journalctl -u etcd; ssh://ann@host:22 http://[::1]:2379/a@b",
            "the key /app/token=1",
            "--password",
        ];
        assert_eq!(texts.map(mask_secrets), texts);
    }

    #[test]
    fn secret_in_a_word_may_contain_anything() {
        let words = ["env", "A_TOKEN=%", "etcdctl", "--user", "root:%", "--password", "%", "--user=a:%", "get"];
        let masked = mask_words(&words.map(|word| word.replace('%', "a' \"b")));

        assert_eq!(masked, words.map(|word| word.replace('%', MASK)));
        assert_eq!(mask_command(&["sh", "-c", "TOKEN=a run"]), "sh -c 'TOKEN=*** run'");
        assert_eq!(mask_command(&["bash", "-ec", "TOKEN=a; run"]), "bash -ec 'TOKEN=***; run'");

        let words = ["-uroot:%", "user", "add", "--interactive=false", "bob:%"];
        assert_eq!(mask_words(&words), words.map(|word| word.replace('%', MASK)));
    }
}
