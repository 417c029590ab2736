//! A set of pages, with one bit for each page of a file. It ends a walk through pages that form a cycle.

/// A set of page numbers below a fixed end.
#[derive(Debug, Clone)]
pub struct PageSet {
    bit_words: Vec<u64>,
    end: u64,
    count: u64,
}

impl PageSet {
    /// Creates an empty set of pages below `end`. It takes a bit for each page: 32 kB for a file of 1 GB.
    pub fn new(end: u64) -> Self {
        let words = usize::try_from(end.div_ceil(64)).unwrap_or(0);
        PageSet { bit_words: vec![0; words], end, count: 0 }
    }

    /// Adds a page, and returns whether it is new. A page beyond the end is never added.
    pub(crate) fn insert_page(&mut self, page: u64) -> bool {
        let Some(word) = self.word_mut(page) else { return false };
        let bit = 1 << (page % 64);
        let fresh = *word & bit == 0;
        *word |= bit;
        self.count += u64::from(fresh);
        fresh
    }

    /// Returns whether the set has a page.
    pub fn contains_page(&self, page: u64) -> bool {
        let word = usize::try_from(page / 64).ok().and_then(|index| self.bit_words.get(index));
        page < self.end && word.is_some_and(|word| word >> (page % 64) & 1 == 1)
    }

    /// Returns the number of pages in the set.
    pub fn count(&self) -> u64 {
        self.count
    }

    fn word_mut(&mut self, page: u64) -> Option<&mut u64> {
        let index = usize::try_from(page / 64).ok().filter(|_| page < self.end)?;
        self.bit_words.get_mut(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_is_new_once_and_never_beyond_the_end() {
        let mut pages = PageSet::new(65);
        assert!(pages.insert_page(64) && !pages.insert_page(64) && pages.insert_page(0));
        assert!(!pages.insert_page(65) && !pages.insert_page(u64::MAX));
        let inside = [0, 1, 64, 65, u64::MAX].map(|page| pages.contains_page(page));
        assert_eq!((pages.count(), inside), (2, [true, false, true, false, false]));
    }
}
