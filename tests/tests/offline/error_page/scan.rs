//! Reads codes, messages and remedies from the sources: from the declarations of errors, and from the calls that build refusals, findings
//! and server errors.

use std::collections::BTreeMap;
use std::path::PathBuf;

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};

use super::tokens::{
    ItemAttributes, fill_placeholders, find_mark, has_words, inner_tokens, is_block, is_code, is_mark, is_sentence,
    join_words, last_name, name_at, split_tokens, string_value,
};

/// Texts by name.
type TextMap = BTreeMap<String, Vec<String>>;

/// Functions, and types with a constructor, that take a code, a message and a remedy.
const BUILDERS: [&str; 8] = [
    "build_obstacle",
    "ClusterFinding",
    "refusal",
    "refuse",
    "new_finding",
    "VersionFinding",
    "without_request",
    "server_error",
];

/// An error, refusal or finding.
pub(super) struct FoundProblem {
    pub(super) codes: Vec<String>,
    pub(super) messages: Vec<String>,
    pub(super) remedies: Vec<String>,
}

#[derive(Default)]
pub(super) struct CodeScan {
    pub(super) problems: Vec<FoundProblem>,
    /// The doc comment of each code of a refusal.
    pub(super) descriptions: TextMap,
    /// Texts of constants, and of functions that only choose a text.
    constants: TextMap,
    /// Texts of the variables in the current function.
    variables: TextMap,
    /// Texts of the tuples in the current `let` statement, by position.
    tuples: Vec<Vec<Vec<String>>>,
}

impl CodeScan {
    /// Reads files more than once, because constants are used before their definition. A name in the same file counts first.
    pub(super) fn of_files(files: &[(PathBuf, String)]) -> Self {
        let parse = |(_, text): &(PathBuf, String)| text.parse::<TokenStream>().unwrap().into_iter().collect();
        let files: Vec<Vec<TokenTree>> = files.iter().map(parse).collect();
        let mut scan = CodeScan::default();
        files.iter().for_each(|tokens| scan.read_items(tokens, ""));
        let mut problems = Vec::new();
        for tokens in &files {
            for _ in 0..2 {
                scan.problems.clear();
                scan.read_items(tokens, "");
            }
            problems.append(&mut scan.problems);
        }
        scan.problems = problems;
        scan
    }

    /// Reads the items of a file, module, macro or `impl` block. `owner` is the type of the `impl` block.
    fn read_items(&mut self, tokens: &[TokenTree], owner: &str) {
        let mut attributes = ItemAttributes::default();
        let mut index = 0;
        while index < tokens.len() {
            let word = name_at(tokens, index);
            if word == "#" {
                attributes = ItemAttributes::read(tokens, &mut index);
                continue;
            }
            if let ("finding_codes", Some(TokenTree::Group(codes))) = (word.as_str(), tokens.get(index + 2)) {
                for code in inner_tokens(codes).iter().filter_map(string_value) {
                    self.constants.insert(format!("FindingCode::{}", code.to_uppercase()), vec![code]);
                }
            }
            let is_value = ["const", "static"].contains(&word.as_str()) && name_at(tokens, index + 1) != "fn";
            let is_item = ["struct", "enum", "impl", "fn", "mod", ";"].contains(&word.as_str());
            if !is_value && !is_item && !is_block(&tokens[index]) {
                index += 1;
                continue;
            }
            let is_end = |token: &TokenTree| is_mark(token, ';') || (is_block(token) && !is_value);
            let end = tokens.iter().skip(index).position(is_end).map_or(tokens.len(), |length| index + length);
            let body =
                if let Some(TokenTree::Group(group)) = tokens.get(end) { inner_tokens(group) } else { Vec::new() };
            let item = std::mem::take(&mut attributes);
            if !item.is_test {
                self.read_item(&tokens[index..end], &body, &item, owner);
            }
            index = end + 1;
        }
    }

    fn read_item(&mut self, head: &[TokenTree], body: &[TokenTree], attributes: &ItemAttributes, owner: &str) {
        let name = name_at(head, 1);
        match name_at(head, 0).as_str() {
            "struct" => self.read_error(&name, attributes, &ItemAttributes::default()),
            "enum" => split_tokens(body, ',').for_each(|variant| self.read_variant(variant, &name, attributes)),
            "impl" => {
                let mut names = (0..head.len()).map(|index| name_at(head, index));
                let owner = names.rfind(|name| name.starts_with(char::is_uppercase)).unwrap_or_default();
                self.read_items(body, &owner);
            }
            "const" | "static" if name != "_" => {
                self.variables.clear();
                let texts = self.read_expression(&head[find_mark(head, '=')..], owner);
                self.constants.insert(format!("{owner}::{name}"), texts.clone());
                self.constants.insert(name, texts);
            }
            "fn" => {
                self.variables.clear();
                let texts = self.read_expression(body, owner);
                if name.starts_with("describe_") || name.starts_with("suggest_") || name.ends_with("_code") {
                    self.constants.insert(name, texts);
                }
            }
            _ => self.read_items(body, owner),
        }
    }

    fn read_variant(&mut self, tokens: &[TokenTree], owner: &str, defaults: &ItemAttributes) {
        let mut index = 0;
        let attributes = ItemAttributes::read(tokens, &mut index);
        let key = format!("{owner}::{}", name_at(tokens, index));
        if let Some(code) = tokens.last().and_then(string_value).filter(|_| owner == "RefusalCode") {
            self.descriptions.insert(code.clone(), vec![attributes.doc]);
            self.constants.insert(key, vec![code]);
        } else {
            self.read_error(owner, &attributes, defaults);
        }
    }

    /// Reads the declaration of an error. Its doc comment stands for a message that has no words of its own.
    fn read_error(&mut self, owner: &str, error: &ItemAttributes, defaults: &ItemAttributes) {
        let (Some(message), Some(code)) = (&error.message, error.code.as_ref().or(defaults.code.as_ref())) else {
            return;
        };
        self.variables.clear();
        // The texts in a condition are no codes.
        let is_chosen = name_at(code, 0) == "if";
        let results: Vec<_> = code.iter().filter(|token| !is_chosen || is_block(token)).cloned().collect();
        let codes: Vec<_> = self.read_expression(&results, owner).into_iter().filter(|text| is_code(text)).collect();
        self.constants.insert(format!("{owner}::CODE"), codes.clone());
        let mut messages = self.read_template(message, owner);
        if messages.is_empty() {
            messages.push(error.doc.clone());
        }
        let inherited = defaults.remedies.iter().filter(|_| error.code.is_none());
        let mut remedies: Vec<_> =
            error.remedies.iter().chain(inherited).flat_map(|help| self.read_template(help, owner)).collect();
        remedies.retain(|remedy| !remedy.starts_with("did you mean"));
        // One condition can choose both the code and the remedy.
        if is_chosen && codes.len() == remedies.len() {
            let pairs = codes.into_iter().zip(remedies);
            self.problems.extend(pairs.map(|(code, remedy)| FoundProblem {
                codes: vec![code],
                messages: messages.clone(),
                remedies: vec![remedy],
            }));
        } else {
            self.problems.push(FoundProblem { codes, messages, remedies });
        }
    }

    /// Returns the text of the arguments of `format!`. If it has no words, or the tokens are an expression, returns their sentences.
    fn read_template(&mut self, tokens: &[TokenTree], owner: &str) -> Vec<String> {
        let template = tokens.first().and_then(string_value).map(|text| fill_placeholders(&text));
        match template {
            Some(template) if has_words(&template) => vec![template],
            _ => {
                let texts = self.read_expression(&tokens[usize::from(template.is_some())..], owner);
                texts.into_iter().filter(|text| is_sentence(text)).collect()
            }
        }
    }

    /// Returns the texts that an expression can have as its value, and adds the problems that it builds.
    fn read_expression(&mut self, tokens: &[TokenTree], owner: &str) -> Vec<String> {
        let mut texts = Vec::new();
        let mut index = 0;
        while let Some(token) = tokens.get(index) {
            let before =
                move |back: usize| index.checked_sub(back).map(|place| name_at(tokens, place)).unwrap_or_default();
            match token {
                TokenTree::Ident(word) if word == "let" && !["if", "while", "&"].contains(&before(1).as_str()) => {
                    index = self.read_let(tokens, index, owner);
                }
                TokenTree::Ident(word) => {
                    let word = word.to_string();
                    let member = name_at(tokens, index + 3);
                    let is_path = name_at(tokens, index + 1) == ":" && name_at(tokens, index + 2) == ":";
                    let maps = if is_path && !member.is_empty() {
                        index += 3;
                        let owner = if word == "Self" { owner } else { word.as_str() };
                        [self.constants.get(&format!("{owner}::{member}")), self.constants.get(&member)]
                    } else {
                        [self.variables.get(&word), self.constants.get(&word)]
                    };
                    texts.extend(
                        maps.into_iter().flatten().find(|texts| !texts.is_empty()).into_iter().flatten().cloned(),
                    );
                }
                // A text to search for is no result.
                TokenTree::Group(_) if before(1) == "contains" => {}
                TokenTree::Group(group) => {
                    let called = if before(1) == "new" { before(4) } else { before(1) };
                    texts.extend(self.read_group(group, &called, owner));
                }
                _ => texts.extend(string_value(token).map(|text| join_words(&text))),
            }
            index += 1;
        }
        texts
    }

    /// Reads a `let` statement, and returns the index of its end.
    fn read_let(&mut self, tokens: &[TokenTree], start: usize, owner: &str) -> usize {
        let statement = &tokens[start..start + find_mark(&tokens[start..], ';')];
        let (pattern, value) = statement.split_at(find_mark(statement, '='));
        let outer = std::mem::take(&mut self.tuples);
        let texts = self.read_expression(value, owner);
        let mut tuples = std::mem::replace(&mut self.tuples, outer);
        // The type may follow the name.
        let pattern = &pattern[1..find_mark(pattern, ':')];
        match pattern.first() {
            Some(TokenTree::Group(group)) => {
                let names: Vec<String> = split_tokens(&inner_tokens(group), ',').map(last_name).collect();
                tuples.retain(|tuple| tuple.len() == names.len());
                for (place, name) in names.into_iter().enumerate() {
                    let texts = tuples.iter().flat_map(|tuple| tuple[place].clone()).collect();
                    self.variables.insert(name, texts);
                }
            }
            _ => {
                self.variables.insert(last_name(pattern), texts);
            }
        }
        start + statement.len()
    }

    /// Reads a group of tokens behind a name or mark.
    fn read_group(&mut self, group: &Group, called: &str, owner: &str) -> Vec<String> {
        let tokens = inner_tokens(group);
        if called == "!" {
            // The arguments of a template only fill its placeholders.
            let template = tokens.iter().find_map(string_value).map(|text| fill_placeholders(&text));
            return match template.filter(|text| has_words(text)) {
                Some(template) => vec![template],
                None => self.read_expression(&tokens, owner),
            };
        }
        if group.delimiter() == Delimiter::Brace {
            let has_code =
                split_tokens(&tokens, ',').any(|field| name_at(field, 0) == "code" && name_at(field, 1) == ":");
            if !has_code || !called.starts_with(char::is_uppercase) {
                return self.read_expression(&tokens, owner);
            }
            let mut fields = TextMap::new();
            for field in split_tokens(&tokens, ',') {
                let value = field.get(2..).unwrap_or(field);
                fields.insert(name_at(field, 0), self.read_expression(value, owner));
            }
            let mut take = |name: &str| fields.remove(name).unwrap_or_default();
            let code = take("code");
            let messages = [take("message"), take("description")].concat();
            let remedies = take("remedy");
            self.add_problem(code, messages, remedies);
            return Vec::new();
        }
        let parts: Vec<Vec<String>> =
            split_tokens(&tokens, ',').map(|part| self.read_expression(part, owner)).collect();
        let code = parts.iter().rposition(|part| !part.is_empty() && part.iter().all(|text| is_code(text)));
        if let Some(code) = code.filter(|_| BUILDERS.contains(&called)) {
            // The message follows the code, or stands alone before it.
            let others = if code + 1 < parts.len() { &parts[code + 1..] } else { &parts[..code] };
            let other = |place: usize| others.get(place).cloned().unwrap_or_default();
            self.add_problem(parts[code].clone(), other(0), other(1));
            return Vec::new();
        }
        if let Some(problem) = self.problems.last_mut().filter(|_| called == "help") {
            problem.remedies.extend(parts.concat());
        } else if let Some(problem) = self.problems.last_mut().filter(|_| called == "refuse_plans") {
            problem.codes.extend(parts.concat());
        } else if !called.starts_with(char::is_alphabetic) {
            self.tuples.push(parts.clone());
        }
        parts.concat()
    }

    fn add_problem(&mut self, mut codes: Vec<String>, mut messages: Vec<String>, mut remedies: Vec<String>) {
        codes.retain(|text| is_code(text));
        messages.retain(|text| is_sentence(text));
        remedies.retain(|text| is_sentence(text));
        self.problems.push(FoundProblem { codes, messages, remedies });
    }
}
