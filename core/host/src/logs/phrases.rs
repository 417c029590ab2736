//! Finds any of several phrases in one pass over a line. One search for each would take most of the time for a log.

use std::sync::OnceLock;

use aho_corasick::packed::Searcher;

pub(crate) struct Phrases {
    texts: &'static [&'static str],
    /// None on a processor without vector instructions.
    searcher: OnceLock<Option<Searcher>>,
}

impl Phrases {
    pub(crate) const fn new(texts: &'static [&'static str]) -> Self {
        Phrases { texts, searcher: OnceLock::new() }
    }

    pub(crate) fn is_in(&self, line: &str) -> bool {
        self.find_in(line).is_some()
    }

    /// Returns the position of the first phrase in a line.
    pub(crate) fn find_in(&self, line: &str) -> Option<usize> {
        match self.searcher.get_or_init(|| Searcher::new(self.texts)) {
            Some(searcher) => searcher.find(line).map(|found| found.start()),
            None => self.texts.iter().filter_map(|text| line.find(text)).min(),
        }
    }
}
