//! Kinds of values: the texts that a key accepts, and the fallbacks that Apache uses for invalid ones.
//!
//! Apache checks only its native keys, and does not start if one is invalid. Other keys become system properties: an
//! invalid number means the default, and an invalid boolean means one of the two. So each kind says which value applies
//! [instead](Kind::instead). If there is none, the server does not start.

use std::fmt;
use std::time::Duration;

use crate::config::placement;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A whole number within `min..=max`, in `unit` (empty for a plain count).
    Int {
        min: i64,
        max: i64,
        /// For messages: `ms`, `KiB`, `ticks`.
        unit: &'static str,
        reading: NumberSyntax,
    },
    /// A whole number of hours of a native key, or one with a unit: see [`interval`].
    Interval,
    /// A decimal number such as `0.33`. Anything else means the default.
    Decimal,
    /// `true` or `false`, in any case, of a native key.
    Bool,
    /// The same for a system property, read by Java's `Boolean.parseBoolean`: anything but `true` is false.
    Flag,
    /// One of two words. Only the first one is recognized, in this exact spelling. Anything else means the second.
    Either(&'static str, &'static str),
    /// A TCP port of a native key, 0 to 65535.
    Port,
    /// A path; not empty.
    Path,
    /// An address to listen on. For Java, an empty one is the loopback address.
    Host,
    /// Any text, including none.
    Text,
    /// Any text. Messages never show it.
    Secret,
    /// One of these words, in any case.
    Word(&'static [&'static str]),
    /// One of these words, in any case. Anything else means the default.
    Choice(&'static [&'static str]),
    /// Core numbers such as `0-1,3`. Anything else means the default.
    Cores,
}

/// How Apache reads a whole number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NumberSyntax {
    /// `Integer.parseInt`: decimal. Anything else prevents the start.
    Native,
    /// The same for a system property: anything else means the default.
    Lenient,
    /// `Integer.getInteger` and `Long.getLong`: also `0x1f` and `#1f` for hexadecimal and `037` for octal. Anything
    /// else means the default.
    Decoded,
}

/// Why a value is not accepted. Both parts are for messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadValue {
    /// The error, in Apache's words if it has any.
    pub what: String,
    pub allowed: String,
}

/// The value that applies instead of an invalid one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fallback {
    /// The default of the key.
    Default,
    Word(&'static str),
}

impl Kind {
    /// Whether `value` is valid for the key `name`.
    pub fn check(&self, name: &str, value: &str) -> Result<(), BadValue> {
        let what = match self {
            Kind::Int { .. } | Kind::Port => return self.int(value).map(drop),
            Kind::Bool | Kind::Flag if is_bool(value) => return Ok(()),
            Kind::Bool => format!("Invalid option {value} for {name}. Choose 'true' or 'false.'"),
            Kind::Flag => format!("{value:?} is neither `true` nor `false`"),
            Kind::Either(one, other) if value == *one || value == *other => return Ok(()),
            Kind::Either(one, other) => format!("{value:?} is neither `{one}` nor `{other}`"),
            Kind::Decimal => match value.parse::<f64>() {
                Ok(number) if number.is_finite() => return Ok(()),
                _ => format!("For input string: {value:?}"),
            },
            Kind::Interval if interval(value).is_some() => return Ok(()),
            Kind::Interval => format!("For input string: {value:?}"),
            Kind::Path if value.is_empty() => "no path given".to_string(),
            Kind::Host if value.is_empty() => "no address given".to_string(),
            Kind::Path | Kind::Host | Kind::Text | Kind::Secret => return Ok(()),
            Kind::Word(words) | Kind::Choice(words) if words.iter().any(|word| word.eq_ignore_ascii_case(value)) => {
                return Ok(());
            }
            Kind::Word(_) | Kind::Choice(_) => format!("{value:?} is not known"),
            Kind::Cores => match placement::parse_cores(value) {
                Ok(_) => return Ok(()),
                Err(what) => what,
            },
        };
        Err(self.bad(what))
    }

    /// The value that Apache uses instead of one that [`Kind::check`] refuses. `None` if Apache does not start.
    pub fn instead(&self) -> Option<Fallback> {
        match self {
            Kind::Int { reading: NumberSyntax::Native, .. } | Kind::Interval => None,
            Kind::Bool | Kind::Port | Kind::Path | Kind::Word(_) => None,
            Kind::Flag => Some(Fallback::Word("false")),
            Kind::Host => Some(Fallback::Word("127.0.0.1")),
            Kind::Either(_, other) => Some(Fallback::Word(other)),
            _ => Some(Fallback::Default),
        }
    }

    /// Reads a number. `self` must be [`Kind::Int`] or [`Kind::Port`].
    pub fn int(&self, value: &str) -> Result<i64, BadValue> {
        let (min, max, decoded) = match self {
            Kind::Int { min, max, reading, .. } => (*min, *max, *reading == NumberSyntax::Decoded),
            Kind::Port => (0, i64::from(u16::MAX), false),
            other => unreachable!("{other:?} is no number"),
        };
        let number = if decoded { decode(value) } else { value.parse().ok() };
        let number = number.ok_or_else(|| self.bad(format!("For input string: {value:?}")))?;
        if (min..=max).contains(&number) {
            return Ok(number);
        }
        Err(self.bad(match self {
            Kind::Port => format!("port out of range:{number}"),
            _ => format!("{number} is out of range"),
        }))
    }

    fn bad(&self, what: String) -> BadValue {
        BadValue { what, allowed: self.to_string() }
    }
}

/// The allowed values, in words.
impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Kind::Int { min, max, unit, .. } => {
                match *max {
                    MAX_INT | MAX_LONG if *min <= MIN_INT => f.write_str("a whole number")?,
                    MAX_INT | MAX_LONG => write!(f, "a whole number from {min}")?,
                    _ if *min <= MIN_INT => write!(f, "up to {max}")?,
                    _ => write!(f, "{min} to {max}")?,
                }
                match *unit {
                    "" => Ok(()),
                    unit => write!(f, " ({unit})"),
                }
            }
            Kind::Interval => f.write_str("whole hours, or with ms, s, m, h or d"),
            Kind::Decimal => f.write_str("a decimal number"),
            Kind::Bool | Kind::Flag => f.write_str("true, false"),
            Kind::Either(one, other) => write!(f, "{one}, {other} (lower case)"),
            Kind::Port => f.write_str("0 to 65535"),
            Kind::Path => f.write_str("a path"),
            Kind::Host => f.write_str("a host name or an address"),
            Kind::Text | Kind::Secret => f.write_str("any text"),
            Kind::Word(words) | Kind::Choice(words) => {
                let words: Vec<&str> = words.iter().copied().filter(|w| !w.is_empty()).collect();
                f.write_str(&words.join(", "))
            }
            Kind::Cores => f.write_str("core numbers such as 0-1,3"),
        }
    }
}

fn is_bool(value: &str) -> bool {
    value.eq_ignore_ascii_case("true") || value.eq_ignore_ascii_case("false")
}

/// What a person means by a switch that Java may read otherwise, such as `yes` or `"false" # closed`.
pub(super) fn meant_switch(value: &str) -> Option<bool> {
    let word = value.split('#').next().unwrap_or_default().trim().trim_matches(['"', '\'']);
    match word.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Reads `2` as hours, and `30m` by its unit. A negative time is zero. Source: `Time.parseTimeInterval`.
pub fn interval(text: &str) -> Option<Duration> {
    const UNITS_MS: [(&str, u64); 6] =
        [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000), ("", 3_600_000)];
    let text = text.to_ascii_lowercase();
    let (number, unit_ms) = UNITS_MS.iter().find_map(|(unit, ms)| Some((text.strip_suffix(unit)?, ms)))?;
    Some(Duration::from_millis(u64::from(number.parse::<i32>().ok()?.max(0).unsigned_abs()) * unit_ms))
}

/// A number as `java.lang.Long.decode` reads it.
fn decode(text: &str) -> Option<i64> {
    let (sign, bare) = match text.strip_prefix('-') {
        Some(bare) => ("-", bare),
        None => ("", text.strip_prefix('+').unwrap_or(text)),
    };
    let hexadecimal = ["0x", "0X", "#"].iter().find_map(|prefix| bare.strip_prefix(prefix));
    let (digits, radix) = match (hexadecimal, bare.strip_prefix('0')) {
        (Some(digits), _) => (digits, 16),
        (None, Some(digits)) if !digits.is_empty() => (digits, 8),
        _ => (bare, 10),
    };
    if !digits.starts_with(|first: char| first.is_digit(radix)) {
        return None;
    }
    i64::from_str_radix(&format!("{sign}{digits}"), radix).ok()
}

/// Greatest Java `int`.
pub const MAX_INT: i64 = i32::MAX as i64;
/// Least Java `int`.
pub const MIN_INT: i64 = i32::MIN as i64;
/// Greatest Java `long`.
pub const MAX_LONG: i64 = i64::MAX;

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(kind: Kind, value: &str, expected: &str) {
        let found = match kind.check("key", value) {
            Ok(()) => "ok".to_string(),
            Err(bad) => format!("{}; allowed: {}", bad.what, bad.allowed),
        };
        assert_eq!(found, expected, "{kind:?} {value:?}");
    }

    #[test]
    fn values_are_checked_by_kind() {
        let ms = Kind::Int { min: 0, max: MAX_INT, unit: "ms", reading: NumberSyntax::Native };
        check(ms, "5", "ok");
        check(ms, "abc", "For input string: \"abc\"; allowed: a whole number from 0 (ms)");
        check(ms, "", "For input string: \"\"; allowed: a whole number from 0 (ms)");
        check(ms, "-1", "-1 is out of range; allowed: a whole number from 0 (ms)");
        check(ms, "2147483648", "2147483648 is out of range; allowed: a whole number from 0 (ms)");
        check(Kind::Port, "99999", "port out of range:99999; allowed: 0 to 65535");
        check(Kind::Bool, "TRUE", "ok");
        check(Kind::Bool, "yes", "Invalid option yes for key. Choose 'true' or 'false.'; allowed: true, false");
        check(Kind::Flag, "True", "ok");
        check(Kind::Flag, "", "\"\" is neither `true` nor `false`; allowed: true, false");
        let sync = Kind::Either("no", "yes");
        check(sync, "no", "ok");
        check(sync, "No", "\"No\" is neither `no` nor `yes`; allowed: no, yes (lower case)");
        check(Kind::Decimal, "0.33", "ok");
        check(Kind::Decimal, "x", "For input string: \"x\"; allowed: a decimal number");
        check(Kind::Path, "", "no path given; allowed: a path");
        check(Kind::Word(&["text", "json"]), "JSON", "ok");
        check(Kind::Word(&["text", "json"]), "xml", "\"xml\" is not known; allowed: text, json");
        check(Kind::Cores, "0-1,3", "ok");
        check(Kind::Cores, "1-", "\"1-\" is neither a core number nor a range; allowed: core numbers such as 0-1,3");
    }

    #[test]
    fn an_interval_is_in_hours_unless_it_has_a_unit() {
        for (text, seconds) in [("2", 7200), ("30m", 1800), ("1D", 86_400), ("5000MS", 5), ("9s", 9), ("-1h", 0)] {
            assert_eq!(interval(text), Some(Duration::from_secs(seconds)), "{text}");
        }
        for text in ["", "m", "1.5h", "1 h", "1w", "1hs"] {
            assert_eq!(interval(text), None, "{text}");
        }
    }

    #[test]
    fn numbers_as_java_decodes_them() {
        let decoded = Kind::Int { min: -16, max: MAX_INT, unit: "", reading: NumberSyntax::Decoded };
        for (text, number) in [
            ("0x9fffff", Some(0x9f_ffff)),
            ("0X10", Some(16)),
            ("#1f", Some(31)),
            ("017", Some(15)),
            ("-0x10", Some(-16)),
            ("+7", Some(7)),
            ("0", Some(0)),
            ("08", None),
            ("0x", None),
            ("0x-1", None),
            ("--1", None),
            ("", None),
            ("0xffffffff", None),
        ] {
            assert_eq!(decoded.int(text).ok(), number, "{text}");
        }
        let native = Kind::Int { min: 0, max: MAX_INT, unit: "", reading: NumberSyntax::Lenient };
        assert_eq!((native.int("010").ok(), native.int("0x10").ok()), (Some(10), None));
    }
}
