//! The rule for time limits: each limit for a response has a default, and none is lower than a timeout that the user
//! has set.

use std::time::Duration;

/// The defaults of etcdctl.
const DEFAULT_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(5);
const DEFAULT_CONNECT_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(2);

/// The time for a response if the user has set no timeout. Only [`TimeLimits`] makes a duration of it, so it cannot be
/// used without the profile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DefaultLimit(Duration);

impl DefaultLimit {
    pub const fn from_secs(seconds: u64) -> Self {
        DefaultLimit(Duration::from_secs(seconds))
    }

    pub const fn from_millis(milliseconds: u64) -> Self {
        DefaultLimit(Duration::from_millis(milliseconds))
    }
}

/// The timeouts that a flag, a variable or a configuration has set, and the limits that follow from them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeLimits {
    pub(super) timeout: Option<Duration>,
    pub(super) connect_timeout: Option<Duration>,
    default_timeout: DefaultLimit,
    default_connect_timeout: DefaultLimit,
}

impl Default for TimeLimits {
    fn default() -> Self {
        TimeLimits::new(None, None)
    }
}

impl TimeLimits {
    pub fn new(timeout: Option<Duration>, connect_timeout: Option<Duration>) -> Self {
        TimeLimits {
            timeout,
            connect_timeout,
            default_timeout: DEFAULT_TIMEOUT,
            default_connect_timeout: DEFAULT_CONNECT_TIMEOUT,
        }
    }

    pub fn with_defaults(self, default_timeout: DefaultLimit, default_connect_timeout: DefaultLimit) -> Self {
        TimeLimits { default_timeout, default_connect_timeout, ..self }
    }

    /// Returns the limit for a request to etcd, including connecting.
    pub fn for_request(self) -> Duration {
        self.explicit_or(self.default_timeout)
    }

    /// Returns the limit for connecting to etcd, including the TLS handshake.
    pub fn for_connecting(self) -> Duration {
        // It ends before the request does, because only its error tells a host without a route from a member that
        // hangs.
        let most_of_request = self.timeout.unwrap_or_default() / 10 * 9;

        self.connect_timeout.unwrap_or(self.default_connect_timeout.0.max(most_of_request))
    }

    /// Returns the limit for a request that precedes a call, to find out where its endpoints lead.
    pub fn for_probe(self) -> Duration {
        self.explicit_or(DefaultLimit(self.default_connect_timeout.0 / 2))
    }

    /// Returns the limit for a request to etcd that has a default of its own.
    pub fn explicit_or(self, default: DefaultLimit) -> Duration {
        // A request must outlast its connection.
        let with_connecting = self.connect_timeout.unwrap_or_default().saturating_mul(3) / 2;

        self.timeout.unwrap_or(default.0.max(with_connecting))
    }

    /// Returns the limit for any other response. A timeout that suits a request to etcd may be too short for ssh or for
    /// a hash, so it only raises the default.
    pub fn at_least(self, default: DefaultLimit) -> Duration {
        self.explicit_or(default).max(default.0)
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case::defaults(None, None, [5_000, 2_000, 1_000, 500, 10_000])]
    #[case::long_timeout(Some(60_000), None, [60_000, 54_000, 60_000, 60_000, 60_000])]
    #[case::short_timeout(Some(100), None, [100, 2_000, 100, 100, 10_000])]
    #[case::long_connect_timeout(None, Some(30_000), [45_000, 30_000, 45_000, 45_000, 45_000])]
    #[case::short_connect_timeout(None, Some(100), [5_000, 100, 1_000, 500, 10_000])]
    #[case::both(Some(60_000), Some(1_000), [60_000, 1_000, 60_000, 60_000, 60_000])]
    fn time_limits_follow_from_the_timeouts(
        #[case] timeout: Option<u64>,
        #[case] connect_timeout: Option<u64>,
        #[case] expected: [u128; 5],
    ) {
        let limits = TimeLimits::new(timeout.map(Duration::from_millis), connect_timeout.map(Duration::from_millis));
        let quick = limits.explicit_or(DefaultLimit::from_millis(500));
        let host = limits.at_least(DefaultLimit::from_secs(10));

        let found = [limits.for_request(), limits.for_connecting(), limits.for_probe(), quick, host];
        assert_eq!(found.map(|limit| limit.as_millis()), expected);
    }
}
