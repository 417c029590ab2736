//! The number of keys to request in the next page of a long read.

use std::time::Duration;

/// Number of keys in the first page, which is small so that the first row appears at once.
const FIRST_PAGE: i64 = 500;
/// Target size of a page. For every page, the server counts the rest of the range, which takes 80 to 100 ms for a
/// million keys. Pages are therefore large. They are processed while they arrive, so only the server holds a whole page
/// in memory.
const PAGE_BYTES: i64 = 64 << 20;
/// Maximum number of keys in a page. Later values may be larger than the previous ones, and the server holds a whole
/// page of them in memory.
const PAGE_KEYS: i64 = 150_000;
/// Maximum number of keys in a page without values.
const PAGE_BARE_KEYS: i64 = 500_000;
/// Number of pages after which a size that has failed is tried again. The cause may have been a pause, or the loss of a
/// member.
const RETRY_AFTER_PAGES: u32 = 64;

/// Size of the next page. The server must finish it within the timeout, even under more load. Pages grow step by step,
/// because the first keys may be smaller than the others.
pub(super) struct PageSize {
    pub(super) keys: i64,
    most: i64,
    timeout: Duration,
    /// The least time that the server has taken for a page.
    fastest: Duration,
    /// The size of the last large page that failed, and the number of pages since.
    failed: i64,
    pages: u32,
}

impl PageSize {
    pub(super) fn new(keys_only: bool, timeout: Duration) -> Self {
        let most = if keys_only { PAGE_BARE_KEYS } else { PAGE_KEYS };
        Self { keys: FIRST_PAGE, most, timeout, fastest: Duration::MAX, failed: i64::MAX, pages: 0 }
    }

    /// Chooses the next size from the time that the server took for a page, and the mean size of its keys.
    ///
    /// With millions of keys, even the fastest page is slow, because the server counts the rest of the range. Smaller
    /// pages would only make it count more often, so they still grow while they take little more than that, but not to
    /// a size that has just failed.
    pub(super) fn adapt(&mut self, took: Duration, key_bytes: i64) {
        self.fastest = self.fastest.min(took);
        self.pages = self.pages.saturating_add(1);

        // How often a time fits into a quarter of the timeout.
        let fit = |time: Duration| self.timeout.as_millis() / 4 / time.as_millis().max(1);
        let slow_growth = if self.keys * 2 < self.failed || self.pages > RETRY_AFTER_PAGES { 2 } else { 1 };
        let by_total_time = fit(took).min(8);
        let by_extra_time = fit(took.saturating_sub(self.fastest)).min(slow_growth);

        let keys = match i64::try_from(by_total_time.max(by_extra_time)) {
            Ok(times @ 1..) => self.keys * times,
            _ => (self.keys / 2).max(FIRST_PAGE.min(self.keys)),
        };
        self.keys = keys.min(self.most).min(PAGE_BYTES / key_bytes.max(1)).max(1);
    }

    /// Returns to a small page after a failure. Returns false if the page was small already.
    pub(super) fn shrink(&mut self) -> bool {
        let was_large = self.keys > FIRST_PAGE;
        if was_large {
            self.failed = self.keys;
            self.pages = 0;
            self.keys = FIRST_PAGE;
        }
        was_large
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    #[rstest]
    #[case(500, 90, 4000)]
    #[case(4000, 300, 16_000)]
    #[case(32_000, 700, 32_000)]
    #[case(500_000, 2000, 250_000)]
    #[case(600, 4000, 500)]
    #[case(500, 4000, 500)]
    // Large values make a page smaller than the first one.
    #[case(64, 4000, 64)]
    fn pages_grow_while_the_server_is_fast(#[case] keys: i64, #[case] took: u64, #[case] next: i64) {
        let mut size = PageSize { keys, fastest: Duration::ZERO, ..PageSize::new(true, TIMEOUT) };
        size.adapt(Duration::from_millis(took), 1);
        assert_eq!(size.keys, next);
    }

    /// Requests 50 pages from a server that needs some time to count, and some for each key. Returns the last size and
    /// the timeouts.
    fn read_pages(count_millis: u64, key_micros: u64) -> (i64, usize) {
        let mut size = PageSize::new(false, TIMEOUT);
        let mut timeouts = 0;
        for _ in 0..50 {
            let took = Duration::from_micros(count_millis * 1000 + key_micros * size.keys.unsigned_abs());
            if took < TIMEOUT {
                size.adapt(took, 100);
            } else {
                assert!(size.shrink());
                timeouts += 1;
            }
        }
        (size.keys, timeouts)
    }

    #[rstest]
    fn pages_grow_although_counting_is_slow(#[values(700, 1500, 3000)] count_millis: u64) {
        assert_eq!(read_pages(count_millis, 10), (64_000, 0));
    }

    #[test]
    fn one_failure_does_not_keep_the_pages_small() {
        let mut size = PageSize { keys: 1000, ..PageSize::new(false, TIMEOUT) };
        assert!(size.shrink());
        (0..RETRY_AFTER_PAGES + 10).for_each(|_| size.adapt(Duration::from_millis(1400), 100));
        assert_eq!(size.keys, PAGE_KEYS);
    }

    #[test]
    fn read_times_out_at_most_once_if_small_pages_succeed() {
        for count_millis in (0..5000).step_by(100) {
            for key_micros in (0..14).map(|power| 1 << power).filter(|micros| count_millis + micros / 2 < 4999) {
                let (keys, timeouts) = read_pages(count_millis, key_micros);
                assert!(timeouts <= 1, "{count_millis} ms, {key_micros} µs: {timeouts} timeouts, {keys} keys");
            }
        }
        assert_eq!(read_pages(4500, 10), (32_000, 1));
    }
}
