//! Joins the lines of each slow request, and adds the requests up by operation and key prefix.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::Duration;

use indexmap::IndexMap;

use super::SlowRequests;
use super::request::{LoggedRequest, OTHER_OPERATION, RequestStage, list_directory_ends};
use crate::logs::line::escape_name;

/// The most requests that wait for their next line, and the time for which they do.
const MAX_OPEN_REQUESTS: usize = 1024;
const OPEN_NANOSECONDS: i64 = 5_000_000_000;
/// The most groups while a log is read, and in its summary.
const MAX_COUNTED_GROUPS: usize = 4000;
const MAX_LISTED_GROUPS: usize = 200;
/// The number of clients, and of users, that each group counts.
const MAX_NAMES: usize = 8;

/// An operation and a prefix.
type RequestGroupKey = (String, Option<String>);

#[derive(Default)]
pub(super) struct RequestGroups {
    open: VecDeque<LoggedRequest>,
    groups: IndexMap<RequestGroupKey, Box<RequestTally>>,
}

impl RequestGroups {
    pub(super) fn add_request(&mut self, mut request: LoggedRequest) {
        if let Some(earlier) = self.take_earlier_line(&request) {
            request = request.merge_with(earlier);
        }

        let expiry = request.end.map(|end| end.0.saturating_sub(OPEN_NANOSECONDS));
        if request.stage == RequestStage::Call {
            self.count_request(request);
        } else {
            self.open.push_back(request);
        }

        let has_expired = |oldest: &LoggedRequest| oldest.end.map(|end| end.0) < expiry;
        while (self.open.len() > MAX_OPEN_REQUESTS || self.open.front().is_some_and(has_expired))
            && let Some(oldest) = self.open.pop_front()
        {
            self.count_request(oldest);
        }
    }

    /// Returns the groups, the heaviest first.
    pub(super) fn finish(mut self) -> Vec<SlowRequests> {
        for request in std::mem::take(&mut self.open) {
            self.count_request(request);
        }

        self.groups.sort_keys();
        self.reduce_groups(MAX_LISTED_GROUPS);
        self.rank_groups();
        self.groups.into_iter().map(|(key, tally)| tally.into_group(key)).collect()
    }

    /// Of concurrent requests that look alike, it takes the one with the nearest duration.
    fn take_earlier_line(&mut self, request: &LoggedRequest) -> Option<LoggedRequest> {
        if request.stage == RequestStage::Apply {
            return None;
        }

        let mut nearest = None;
        let mut smallest = Duration::MAX;
        for (index, earlier) in self.open.iter().enumerate().rev() {
            if request.can_follow(earlier) && request.took.abs_diff(earlier.took) < smallest {
                nearest = Some(index);
                smallest = request.took.abs_diff(earlier.took);
                if smallest < Duration::from_millis(1) {
                    break;
                }
            }
        }
        self.open.remove(nearest?)
    }

    fn count_request(&mut self, mut request: LoggedRequest) {
        let key = (std::mem::take(&mut request.operation), request.prefix.take());
        self.groups.entry(key).or_default().add_tally(RequestTally::from(request));

        if self.groups.len() > MAX_COUNTED_GROUPS {
            self.reduce_groups(MAX_COUNTED_GROUPS / 2);
        }
    }

    /// Moves the lighter groups to shorter prefixes until few enough are left. No request is lost.
    fn reduce_groups(&mut self, limit: usize) {
        while self.groups.len() > limit {
            self.rank_groups();
            let lighter: Vec<_> = self.groups.drain(limit / 2..).collect();
            for (key, tally) in lighter {
                self.groups.entry(widen_group(key)).or_default().add_tally(*tally);
            }
        }
    }

    fn rank_groups(&mut self) {
        self.groups.sort_by_cached_key(|_, tally| Reverse(tally.sums.weight()));
    }
}

fn widen_group((operation, prefix): RequestGroupKey) -> RequestGroupKey {
    let Some(mut prefix) = prefix else { return (OTHER_OPERATION.to_owned(), None) };
    let Some(end) = list_directory_ends(&prefix).rfind(|end| *end < prefix.len()) else { return (operation, None) };
    prefix.truncate(end);
    (operation, Some(prefix))
}

#[derive(Default)]
struct RequestTally {
    /// Its texts are set at the end.
    sums: SlowRequests,
    traced_time: Duration,
    raft_time: Duration,
    clients: FrequentNames,
    users: FrequentNames,
}

impl From<LoggedRequest> for RequestTally {
    fn from(request: LoggedRequest) -> Self {
        RequestTally {
            sums: SlowRequests {
                count: 1,
                longest: request.took,
                total_time: request.took,
                largest_response: request.response_bytes,
                response_bytes: request.response_bytes,
                largest_request: request.request_bytes,
                last: request.end,
                ..SlowRequests::default()
            },
            traced_time: if request.raft_wait.is_some() { request.took } else { Duration::ZERO },
            raft_time: request.raft_wait.unwrap_or_default(),
            clients: FrequentNames::new(request.client),
            users: FrequentNames::new(request.user),
        }
    }
}

impl RequestTally {
    fn add_tally(&mut self, other: RequestTally) {
        let sums = &mut self.sums;
        sums.count += other.sums.count;
        sums.longest = sums.longest.max(other.sums.longest);
        sums.total_time = sums.total_time.saturating_add(other.sums.total_time);
        sums.largest_response = sums.largest_response.max(other.sums.largest_response);
        sums.response_bytes = sums.response_bytes.saturating_add(other.sums.response_bytes);
        sums.largest_request = sums.largest_request.max(other.sums.largest_request);
        sums.last = sums.last.max(other.sums.last);

        self.traced_time = self.traced_time.saturating_add(other.traced_time);
        self.raft_time = self.raft_time.saturating_add(other.raft_time);
        if !self.traced_time.is_zero() {
            sums.raft_wait = Some(self.raft_time.div_duration_f64(self.traced_time));
        }

        self.clients.add_names(other.clients);
        self.users.add_names(other.users);
    }

    fn into_group(self, (operation, prefix): RequestGroupKey) -> SlowRequests {
        SlowRequests {
            operation,
            prefix: prefix.as_deref().map(escape_name),
            client: self.clients.most_frequent(),
            user: self.users.most_frequent(),
            ..self.sums
        }
    }
}

/// Counts a few names. A further one takes over the lowest count, so that a frequent name prevails even if it is late.
#[derive(Default)]
struct FrequentNames(Vec<(String, u64)>);

impl FrequentNames {
    fn new(name: Option<String>) -> Self {
        FrequentNames(name.into_iter().map(|name| (name, 1)).collect())
    }

    fn add_names(&mut self, other: FrequentNames) {
        for (name, count) in other.0 {
            if let Some((_, sum)) = self.0.iter_mut().find(|(known, _)| *known == name) {
                *sum += count;
            } else if self.0.len() < MAX_NAMES {
                self.0.push((name, count));
            } else if let Some(rarest) = self.0.iter_mut().min_by_key(|(_, sum)| *sum) {
                *rarest = (name, rarest.1 + count);
            }
        }
    }

    fn most_frequent(&self) -> Option<String> {
        self.0.iter().max_by_key(|(_, count)| *count).map(|(name, _)| escape_name(name))
    }
}
