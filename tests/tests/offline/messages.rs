//! Collects all messages of errors, refusals and remedies on one page, `tests/messages.txt`, whose diff can be
//! reviewed. Other tests compare codes and fields.

use std::collections::BTreeSet;

use etcdsh_core::args::Kind;
use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_core::codes::ErrorCode;
use etcdsh_core::frontend::text_commands::TextCommand;
use etcdsh_core::report::Column;
use proc_macro2::{Delimiter, TokenStream, TokenTree};

use etcdsh_tests::pages::{compare_page, read_product_sources};

/// Collects the messages in source files.
#[derive(Default)]
struct MessageScan {
    messages: Vec<String>,
    /// The other texts outside of tests. Many become a part of a message.
    others: Vec<String>,
}

/// The kind of code that a text is in.
#[derive(Clone, Copy, PartialEq)]
enum TextContext {
    Test,
    Message,
    Other,
}

/// Functions whose arguments are messages.
const MESSAGE_FUNCTIONS: [&str; 5] = ["help", "refusal", "refuse", "new_finding", "invalid"];
/// Variables that contain messages.
const MESSAGE_VARIABLES: [&str; 4] = ["help", "problem", "message", "remedy"];

impl MessageScan {
    fn read(&mut self, stream: TokenStream, place: TextContext) {
        let mut tokens = stream.into_iter().peekable();
        let mut next_is_test = false;
        let mut word = String::new();
        let mut function = String::new();
        let outer = place;
        // The value of a variable that contains a message is a message, up to the semicolon.
        let mut place = place;
        while let Some(token) = tokens.next() {
            let called = std::mem::take(&mut word);
            match token {
                TokenTree::Punct(mark) if mark.as_char() == '#' => {
                    tokens.next_if(|token| matches!(token, TokenTree::Punct(mark) if mark.as_char() == '!'));
                    let Some(TokenTree::Group(attribute)) = tokens.next() else { continue };
                    let text = attribute.stream().to_string();
                    next_is_test |= text == "cfg (test)";
                    if (text.starts_with("error") || text.starts_with("help")) && place != TextContext::Test {
                        self.read(attribute.stream(), TextContext::Message);
                    } else if text.starts_with("case") {
                        self.read(attribute.stream(), TextContext::Test);
                    }
                }
                TokenTree::Group(group) => {
                    let block = group.delimiter() == Delimiter::Brace;
                    let message = if block {
                        function.starts_with("help") || function.starts_with("suggest_")
                    } else {
                        MESSAGE_FUNCTIONS.contains(&called.as_str())
                    };
                    let inner = match place {
                        TextContext::Other if next_is_test => TextContext::Test,
                        TextContext::Other if message => TextContext::Message,
                        place => place,
                    };
                    self.read(group.stream(), inner);
                    if block {
                        (next_is_test, function) = (false, String::new());
                    }
                }
                TokenTree::Literal(literal) => {
                    let Ok(syn::Lit::Str(text)) = syn::parse_str(&literal.to_string()) else { continue };
                    match place {
                        TextContext::Message => self.messages.push(text.value()),
                        TextContext::Other => self.others.push(text.value()),
                        TextContext::Test => {}
                    }
                }
                TokenTree::Ident(name) => {
                    word = name.to_string();
                    if called == "fn" {
                        function.clone_from(&word);
                    }
                }
                TokenTree::Punct(mark) => match mark.as_char() {
                    ';' => (next_is_test, place) = (false, outer),
                    '=' if MESSAGE_VARIABLES.contains(&called.as_str()) && place == TextContext::Other => {
                        place = TextContext::Message
                    }
                    _ => {}
                },
            }
        }
    }
}

fn scan_product() -> MessageScan {
    let mut scan = MessageScan::default();
    for (_, text) in read_product_sources() {
        scan.read(text.parse().unwrap(), TextContext::Other);
    }
    scan
}

/// Returns every message of the product, sorted: the texts of errors, refusals and remedies.
fn messages() -> String {
    let scan = scan_product();
    // Texts of one or two words are parts of other texts.
    let sentences = scan.messages.iter().filter(|text| text.split_whitespace().count() > 2);
    let lines: BTreeSet<&str> = sentences.flat_map(|text| text.lines()).map(str::trim).collect();
    assert!(lines.len() > 200, "{} messages", lines.len());
    lines.iter().map(|line| format!("{line}\n")).collect()
}

#[test]
fn messages_page_is_current() {
    compare_page("tests/messages.txt", &messages());
}

/// Returns the texts of the specs, and the help of parameters and columns.
fn help_texts() -> Vec<&'static str> {
    let mut texts = Vec::new();
    for entry in CATALOGUE {
        texts.extend([entry.spec.summary, entry.spec.details]);
        texts.extend(entry.all_params().map(|param| param.doc));
        add_column_texts(entry.shape.columns(), &mut texts);
    }
    texts
}

fn add_column_texts(columns: &[Column], texts: &mut Vec<&'static str>) {
    for column in columns {
        texts.push(column.doc);
        let kind = if let Kind::List(item) = column.kind { *item } else { column.kind };
        if let Kind::Record(inner) = kind {
            add_column_texts(inner, texts);
        }
    }
}

/// Replaces each placeholder of `format!` by a word. One directly behind a word is an option that may be missing, and a
/// state or a selection is the option that selects it.
fn fill_placeholders(text: &str) -> String {
    let mut parts = text.split('{');
    let begin = parts.next().unwrap_or_default().to_owned();
    parts.fold(begin, |filled, part| {
        let (name, rest) = part.split_once('}').unwrap_or_default();
        let word = match name {
            "selection" => "--prefix word",
            _ if name.ends_with("state") => "--revision 1",
            _ => "word",
        };
        let is_optional = filled.ends_with(char::is_alphanumeric);
        filled + if is_optional { "" } else { word } + rest
    })
}

#[test]
fn commands_in_texts_are_valid() {
    let first_words: BTreeSet<&str> = CATALOGUE.iter().filter_map(|entry| entry.spec.name.split(' ').next()).collect();
    let MessageScan { messages, others } = scan_product();
    let of_codes = ErrorCode::all().flat_map(|code| [code.meaning, code.remedy]);
    let texts = messages.iter().chain(&others).map(String::as_str).chain(help_texts()).chain(Vec::from_iter(of_codes));
    let quoted = texts.flat_map(|text| text.split('`').skip(1).step_by(2)).map(fill_placeholders);
    // A single word can be the name of a setting, such as `user`. In the REPL, a pipe or a redirection ends a command.
    let commands = quoted
        .filter(|text| text.split_once(' ').is_some_and(|(word, _)| first_words.contains(word)))
        .map(|text| text.split(['|', '>']).next().unwrap().to_owned());
    let (valid, invalid): (BTreeSet<String>, _) = commands.partition(|text| TextCommand::parse(text).is_some());
    assert_eq!(invalid, BTreeSet::new());
    assert!(valid.len() > 30, "{valid:?}");
}
