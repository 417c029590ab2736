//! Texts of compiled scripts, for error messages.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// Script texts by source name.
#[derive(Debug, Default)]
pub struct SourceTexts(Mutex<HashMap<String, Arc<str>>>);

impl SourceTexts {
    /// Stores a text.
    pub fn store_text(&self, source: &str, text: &str) {
        self.0.lock().insert(source.to_owned(), text.into());
    }

    /// Returns a line, counted from one.
    pub fn find_line(&self, source: &str, line: usize) -> Option<String> {
        let texts = self.0.lock();
        texts.get(source)?.lines().nth(line.checked_sub(1)?).map(str::to_owned)
    }
}
