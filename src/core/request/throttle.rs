//! Rate-limits new connections with a token bucket. Optionally, connections are also refused at random, with a
//! probability that grows as the bucket empties.
//!
//! Source: `BlueThrottle.java`.

use crate::random::SplitMix64;
use crate::types::Instant;

/// `connection_throttle_*`.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Settings {
    /// `…_tokens`: the size of the bucket; 0 means no limit.
    pub tokens_max: u32,
    /// `…_fill_time` in ms, at least 1: the time between two refills.
    pub fill_time_ms: u64,
    /// `…_fill_count`: tokens per refill.
    pub fill_count: u32,
    /// `…_freeze_time` in ms: the shortest time between two changes of the drop chance; `None` keeps it at 0.
    pub freeze_time_ms: Option<u64>,
    /// `…_drop_increase`: how much the chance grows while the bucket is empty.
    pub drop_increase: f64,
    /// `…_drop_decrease`: how much it falls while the bucket is nearly full.
    pub drop_decrease: f64,
    /// `…_decrease_ratio`: the greatest missing part of a bucket that counts as nearly full.
    pub decrease_ratio: f64,
    /// `…_weight_enabled`: the tokens for new and existing sessions.
    pub weights: Option<Weights>,
}

/// Tokens that a connection takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Weights {
    /// For a new global session. This is the unit of the bucket.
    pub global: u32,
    /// For a new session: like `global`, or less if new sessions are local.
    pub new: u32,
    /// For an existing session.
    pub renewed: u32,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            tokens_max: 0,
            fill_time_ms: 1,
            fill_count: 1,
            freeze_time_ms: None,
            drop_increase: 0.02,
            drop_decrease: 0.002,
            decrease_ratio: 0.0,
            weights: None,
        }
    }
}

pub struct ConnectionThrottle {
    settings: Settings,
    tokens_max: u64,
    tokens: u64,
    filled: Instant,
    frozen: Instant,
    drop_chance: f64,
    random: SplitMix64,
}

impl ConnectionThrottle {
    /// A full bucket. `seed` starts the random numbers.
    pub fn new(settings: Settings, now: Instant, seed: u64) -> ConnectionThrottle {
        let weight = settings.weights.map_or(1, |weights| weights.global);
        let tokens_max = u64::from(settings.tokens_max) * u64::from(weight);
        let tokens = tokens_max;
        let filled = now;
        let frozen = now;
        ConnectionThrottle { settings, tokens_max, tokens, filled, frozen, drop_chance: 0.0, random: SplitMix64(seed) }
    }

    /// Whether a new connection is accepted.
    pub fn admits(&mut self, now: Instant, is_new: bool) -> bool {
        let Settings { fill_time_ms, fill_count, weights, .. } = self.settings;
        if self.tokens_max == 0 {
            return true;
        }
        let passed_ms = now.since_ms(self.filled);
        if passed_ms > fill_time_ms {
            let weight = weights.map_or(1, |weights| weights.global);
            let more = passed_ms.saturating_mul(u64::from(fill_count) * u64::from(weight)) / fill_time_ms;
            self.tokens = self.tokens.saturating_add(more).min(self.tokens_max);
            self.filled = now;
        }
        if self.settings.freeze_time_ms.is_some_and(|freeze_time_ms| self.is_dropped(now, freeze_time_ms)) {
            return false;
        }
        let need = u64::from(weights.map_or(1, |weights| if is_new { weights.new } else { weights.renewed }));
        let enough = self.tokens >= need;
        if enough {
            self.tokens -= need;
        }
        enough
    }

    /// The probability that a connection is refused, from 0 to 1.
    pub fn drop_chance(&self) -> f64 {
        self.drop_chance
    }

    /// Tokens that connects have taken and time has not brought back.
    pub fn missing(&self) -> u64 {
        self.tokens_max - self.tokens
    }

    fn is_dropped(&mut self, now: Instant, freeze_time_ms: u64) -> bool {
        if now.since_ms(self.frozen) > freeze_time_ms {
            self.frozen = now;
            let missing = self.missing();
            let few = (self.tokens_max as f64 * self.settings.decrease_ratio).round() as u64;
            if self.tokens == 0 {
                self.drop_chance = (self.drop_chance + self.settings.drop_increase).min(1.0);
            } else if missing <= few {
                self.drop_chance = (self.drop_chance - self.settings.drop_decrease).max(0.0);
            }
        }
        self.next_random() < self.drop_chance
    }

    /// A random number from 0 to 1, excluding 1.
    fn next_random(&mut self) -> f64 {
        (self.random.next_u64() >> 11) as f64 / (1u64 << 53) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn throttle(settings: Settings) -> ConnectionThrottle {
        ConnectionThrottle::new(settings, Instant(0), 1)
    }

    /// How many of `count` connections are accepted at that time.
    fn admitted(throttle: &mut ConnectionThrottle, at: u64, count: usize, is_new: bool) -> usize {
        let mut admitted = 0;
        for _ in 0..count {
            if throttle.admits(Instant(at), is_new) {
                admitted += 1;
            }
        }
        admitted
    }

    #[test]
    fn connections_are_not_limited_by_default() {
        assert_eq!(admitted(&mut throttle(Settings::default()), 0, 10_000, true), 10_000);
    }

    #[test]
    fn connections_take_tokens_that_refill() {
        let mut t = throttle(Settings { tokens_max: 5, fill_time_ms: 10, fill_count: 2, ..Settings::default() });
        assert_eq!(admitted(&mut t, 0, 100, true), 5);
        // The refill covers the whole time since the last one.
        assert_eq!(admitted(&mut t, 10, 100, true), 0);
        assert_eq!(admitted(&mut t, 15, 100, true), 3);
        assert_eq!(admitted(&mut t, 1000, 100, true), 5);
    }

    #[test]
    fn weights_count_in_new_sessions() {
        let settings = |new| Settings {
            tokens_max: 4,
            weights: Some(Weights { global: 3, new, renewed: 2 }),
            ..Settings::default()
        };
        assert_eq!(admitted(&mut throttle(settings(3)), 0, 100, true), 4);
        assert_eq!(admitted(&mut throttle(settings(3)), 0, 100, false), 6);
        assert_eq!(admitted(&mut throttle(settings(1)), 0, 100, true), 12);
    }

    #[test]
    fn the_drop_chance_follows_the_bucket() {
        let settings = Settings {
            tokens_max: 10,
            fill_time_ms: 1000,
            freeze_time_ms: Some(1),
            drop_increase: 0.25,
            drop_decrease: 0.25,
            decrease_ratio: 0.5,
            ..Settings::default()
        };
        let mut t = throttle(settings);
        assert_eq!(admitted(&mut t, 0, 100, true), 10);
        for (at, chance) in [(2, 0.25), (4, 0.5), (6, 0.75), (8, 1.0), (10, 1.0)] {
            assert!(!t.admits(Instant(at), true));
            assert_eq!(t.drop_chance(), chance);
        }
        // The bucket is full again, and the drop chance falls step by step.
        for (at, chance) in [(20_000, 0.75), (20_002, 0.5), (20_004, 0.25), (20_006, 0.0)] {
            t.admits(Instant(at), true);
            assert_eq!(t.drop_chance(), chance);
        }
    }
}
