//! The restarts of this server, as its own journal has recorded them.

use ringkeeper_storage::journal::{Event, Kind};

/// Older restarts are not read.
pub const RESTARTS_MS: i64 = 15 * 60_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Restart {
    /// How long before the start of this run, in ms.
    pub age_ms: i64,
    /// Whether the run before it was killed, crashed, or exited with an error.
    pub is_after_crash: bool,
}

/// The restarts, oldest first, up to that of this run at `started`. `earlier` has this server's events before it.
pub fn restarts<'a>(earlier: impl Iterator<Item = &'a Event>, started: i64) -> Vec<Restart> {
    // `None` before the first known run.
    let mut restarts = Vec::new();
    let mut has_stopped = None;
    let earlier = earlier.map(|event| (event.time, event.kind, event.text.as_str()));
    for (time, kind, text) in earlier.filter(|(time, ..)| *time <= started).chain([(started, Kind::Start, "")]) {
        match kind {
            Kind::Start => {
                let before = has_stopped.replace(false);
                restarts.extend(before.map(|stopped| Restart { age_ms: started - time, is_after_crash: !stopped }));
            }
            Kind::Stop => has_stopped = Some(text.starts_with("Exiting normally")),
            _ => {}
        }
    }
    restarts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_normal_exit_is_no_crash() {
        let event = |time, kind, text: &str| Event { text: text.to_owned(), ..Event::new(time, kind) };
        assert_eq!(restarts([].iter(), 100), []);
        let earlier = [
            event(10, Kind::Start, ""),
            event(20, Kind::Start, ""),
            event(25, Kind::Stop, "Exiting normally"),
            event(30, Kind::Start, ""),
            event(35, Kind::Stop, "Exiting with code 1"),
            // The clock was set back since.
            event(900, Kind::Start, ""),
        ];
        let found: Vec<_> = restarts(earlier.iter(), 100).iter().map(|it| (it.age_ms, it.is_after_crash)).collect();
        assert_eq!(found, [(80, true), (70, false), (0, true)]);
    }
}
