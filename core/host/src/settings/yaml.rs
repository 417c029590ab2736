//! The first document of a YAML file, as a tree whose nodes have their places in the text. Config files and manifests
//! are read and edited through it.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::rc::Rc;

use serde_saphyr::granit_parser::{ErrorKind, Event, Parser, ScalarStyle, ScanError, StrInput, StructureStyle};

use crate::settings::files::text::{BOM, slice};

#[derive(Debug, Clone, Default)]
pub(crate) struct YamlNode {
    pub(crate) value: YamlValue,
    /// With its quotes, but without its anchor.
    pub(crate) span: Range<usize>,
    /// True for a list or a table that has each item on its own lines.
    pub(crate) is_block: bool,
}

#[derive(Debug, Clone, Default)]
pub(crate) enum YamlValue {
    #[default]
    Null,
    /// A scalar without quotes, which may be a number or a boolean.
    Plain(String),
    Text(String),
    List(Rc<[YamlNode]>),
    Table(Rc<[YamlEntry]>),
}

#[derive(Debug, Clone)]
pub(crate) struct YamlEntry {
    pub(crate) key: String,
    pub(crate) node: YamlNode,
    /// From the key to the end of the value.
    pub(crate) span: Range<usize>,
    /// From after the colon to the end of the value.
    pub(crate) written: Range<usize>,
}

impl YamlNode {
    pub(crate) fn text(&self) -> Option<&str> {
        match &self.value {
            YamlValue::Plain(text) | YamlValue::Text(text) => Some(text),
            _ => None,
        }
    }

    pub(crate) fn items(&self) -> &[YamlNode] {
        if let YamlValue::List(items) = &self.value { items } else { &[] }
    }

    pub(crate) fn entries(&self) -> &[YamlEntry] {
        if let YamlValue::Table(entries) = &self.value { entries } else { &[] }
    }

    /// Of a repeated key, the last one applies.
    pub(crate) fn find_entry(&self, key: &str) -> Option<&YamlEntry> {
        self.entries().iter().rfind(|entry| entry.key == key)
    }

    pub(crate) fn get(&self, key: &str) -> Option<&YamlNode> {
        self.find_entry(key).map(|entry| &entry.node)
    }

    pub(crate) fn get_text(&self, key: &str) -> Option<&str> {
        self.get(key)?.text()
    }

    pub(crate) fn get_items(&self, key: &str) -> &[YamlNode] {
        self.get(key).map(YamlNode::items).unwrap_or_default()
    }
}

pub(crate) struct YamlFile {
    /// After an error, it has what comes before that.
    pub(crate) root: YamlNode,
    pub(crate) error: Option<String>,
}

/// Stands for `\'` while a text is parsed: the escape of the same length, and the character that it gives.
const QUOTE_STAND_IN: (&str, char) = ("\\a", '\x07');

impl YamlFile {
    /// Reads a text as etcd's YAML library does, which differs from the standard in a few points.
    pub(crate) fn parse(text: &str) -> Self {
        let mut standard = Cow::Borrowed(text);
        loop {
            let (root, error) = read_document(&standard);
            if let Some(rewritten) = error.as_ref().and_then(|error| rewrite_lenient_form(&standard, error)) {
                standard = Cow::Owned(rewritten);
                continue;
            }

            let error = error.map(|error| error.to_string()).or_else(|| find_rejected_form(text, &root));
            return YamlFile { root, error };
        }
    }
}

fn measure_bom(text: &str) -> usize {
    if text.starts_with(BOM) { BOM.len_utf8() } else { 0 }
}

fn read_document(text: &str) -> (YamlNode, Option<ScanError>) {
    let offset = measure_bom(text);
    let events = Parser::new_from_str(slice(text, offset..text.len()));
    let mut reader = NodeReader { text, offset, events, anchors: HashMap::new(), last_span: 0..0, error: None };

    let root = reader.read_node().unwrap_or_default();
    // There may still be an error before the end of the document.
    reader.read_node();
    (root, reader.error)
}

/// Replaces a form that only etcd accepts by a standard one of the same length, so that all places stay the same.
fn rewrite_lenient_form(text: &str, error: &ScanError) -> Option<String> {
    let (before, rest) = text.split_at_checked(error.marker().byte_offset()? + measure_bom(text))?;
    let line = rest.lines().next()?;

    let rewritten = match error.kind() {
        ErrorKind::CommentNotSeparated if line.starts_with('#') => rest.replacen(line, &" ".repeat(line.len()), 1),
        ErrorKind::UnknownQuotedScalarEscape if rest.contains("\\'") => rest.replacen("\\'", QUOTE_STAND_IN.0, 1),
        _ => return None,
    };
    Some(format!("{before}{rewritten}"))
}

/// Finds a standard form that etcd rejects: a line that begins with a tab, outside of brackets and quotes, or a key that
/// is a table, as in an unrendered `{{ name }}`.
fn find_rejected_form(text: &str, root: &YamlNode) -> Option<String> {
    let mut inline = Vec::new();
    let mut pending = vec![root];
    let mut seen = HashSet::new();
    while let Some(node) = pending.pop() {
        if node.entries().iter().any(|entry| slice(text, entry.span.clone()).starts_with(['{', '['])) {
            return Some("a key is a table or a list".to_owned());
        }
        if !node.is_block {
            inline.push(&node.span);
        }
        // Aliases can lead to one node many times.
        let children = node.items().iter().chain(node.entries().iter().map(|entry| &entry.node));
        pending.extend(children.filter(|child| seen.insert(std::ptr::from_ref(*child))));
    }

    let document = text.split("\n---").next().unwrap_or_default();
    let mut tabs = document.match_indices("\n\t").map(|(at, _)| at + 1);
    tabs.any(|at| !inline.iter().any(|span| span.contains(&at))).then(|| "a line begins with a tab".to_owned())
}

struct NodeReader<'t> {
    text: &'t str,
    /// The length of the byte order mark.
    offset: usize,
    events: Parser<'t, StrInput<'t>>,
    anchors: HashMap<usize, YamlNode>,
    last_span: Range<usize>,
    error: Option<ScanError>,
}

impl<'t> NodeReader<'t> {
    fn read_event(&mut self) -> Option<Event<'t>> {
        match self.events.next()? {
            Ok((event, span)) => {
                let range = span.byte_range().unwrap_or_default();
                self.last_span = range.start + self.offset..range.end + self.offset;
                Some(event)
            }
            Err(error) => {
                self.error = Some(error);
                None
            }
        }
    }

    /// Returns none at the end of a list, a table or the document.
    fn read_node(&mut self) -> Option<YamlNode> {
        let event = self.read_event()?;
        let span = self.last_span.clone();

        let node = match &event {
            Event::StreamStart { .. } | Event::DocumentStart { .. } => return self.read_node(),
            Event::Alias { anchor_id, .. } => {
                let value = self.anchors.get(anchor_id).map(|node| node.value.clone()).unwrap_or_default();
                return Some(YamlNode { value, span, is_block: false });
            }
            Event::Scalar { value, style, tag, .. } => {
                let is_text =
                    tag.as_ref().map_or(!matches!(style, ScalarStyle::Plain { .. }), |tag| tag.suffix() == "str");
                self.build_scalar(value, is_text, span)
            }
            Event::SequenceStart { style, .. } => {
                let items: Rc<[_]> = std::iter::from_fn(|| self.read_node()).collect();
                let last_end = items.iter().map(|item| item.span.end).max();
                self.build_collection(YamlValue::List(items), *style, span.start, last_end)
            }
            Event::MappingStart { style, .. } => {
                let mut entries = Vec::new();
                let mut last_end = None;
                while let Some(entry) = self.read_entry() {
                    last_end = Some(entry.span.end);
                    if entry.key == "<<" {
                        entries.extend_from_slice(entry.node.entries());
                    } else {
                        entries.push(entry);
                    }
                }
                self.build_collection(YamlValue::Table(entries.into()), *style, span.start, last_end)
            }
            _ => return None,
        };

        if let Some(id) = event.anchor_id() {
            self.anchors.insert(id, node.clone());
        }
        Some(node)
    }

    fn build_scalar(&self, value: &str, is_text: bool, span: Range<usize>) -> YamlNode {
        let written = slice(self.text, span.clone()).trim_end();
        let value = match value {
            _ if is_text => YamlValue::Text(value.replace(QUOTE_STAND_IN.1, "'")),
            // A value that is left out has no place.
            "" | "~" if written != "~" => return YamlNode::default(),
            "~" | "null" | "Null" | "NULL" => YamlValue::Null,
            _ => YamlValue::Plain(value.to_owned()),
        };
        YamlNode { value, span: span.start..span.start + written.len(), is_block: false }
    }

    /// A block ends with its last item, so the comments below it are not part of it.
    fn build_collection(
        &self,
        value: YamlValue,
        style: StructureStyle,
        start: usize,
        last_end: Option<usize>,
    ) -> YamlNode {
        let is_block = style == StructureStyle::Block;
        let end = if is_block { last_end.unwrap_or(start) } else { self.last_span.start + 1 };
        YamlNode { value, span: start..end, is_block }
    }

    fn read_entry(&mut self) -> Option<YamlEntry> {
        let key = self.read_node()?;
        let node = self.read_node()?;

        let after_key = slice(self.text, key.span.end..self.text.len());
        let start = key.span.end + after_key.find(':').map_or(0, |colon| colon + 1);
        let end = node.span.end.max(start);
        let name = key.text().unwrap_or_default().to_owned();
        Some(YamlEntry { key: name, node, span: key.span.start..end, written: start..end })
    }
}
