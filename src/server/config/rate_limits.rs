//! `ringkeeper.writesPerSecond.NAME=WRITES SCHEME:ID`: rate limits for clients.

use std::sync::Arc;

use ringkeeper_core::cnxn::ClientRateLimit;
use ringkeeper_core::proto::client::Id;
use ringkeeper_core::tree::acl;
use ringkeeper_core::tree::rate_limit::RateLimit;

use super::error::ConfigError;
use super::settings::{Setting, Settings};

const KEY: &str = "ringkeeper.writesPerSecond.*";
const ALLOWED: &str = "WRITES SCHEME:ID, such as 100 ip:10.0.0.0/8, 100 sasl:bob, 100 digest:bob, 100 x509:CN=bob or \
                       100 world:anyone";

/// Each limit counts for all clients with this identity together.
pub(super) fn read(settings: &Settings) -> Result<Vec<ClientRateLimit>, ConfigError> {
    settings.latest(KEY).into_values().map(client_rate).collect()
}

fn client_rate(setting: &Setting) -> Result<ClientRateLimit, ConfigError> {
    let (writes, identity) = setting.value.split_once(char::is_whitespace).unwrap_or((&setting.value, ""));
    let writes: u32 = match writes.parse() {
        Ok(0) => return Err(setting.invalid("these clients could never write", ALLOWED)),
        Ok(writes) => writes,
        Err(_) => return Err(setting.invalid("it does not begin with a number of writes", ALLOWED)),
    };
    let Some((scheme, id)) = identity.trim().split_once(':') else {
        return Err(setting.invalid("it names no clients", ALLOWED));
    };
    let is_possible = match scheme {
        "ip" => acl::parse_network(id).is_some(),
        "world" => id == "anyone",
        "sasl" | "digest" | "x509" => !id.is_empty(),
        _ => false,
    };
    if !is_possible {
        return Err(setting.invalid(format!("no client is {scheme}:{id}"), ALLOWED));
    }
    Ok(ClientRateLimit { identity: Id::new(scheme, id), rate: Arc::new(RateLimit::new(writes)) })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::Config;

    fn limits(lines: &str) -> Result<Vec<(String, u32)>, String> {
        let text = format!("dataDir=/nowhere\nclientPort=2181\n{lines}");
        let config = Config::parse(text.as_bytes(), Path::new("zoo.cfg")).map_err(|error| error.to_string())?.config;
        Ok(config.client_rates.iter().map(|limit| (limit.to_string(), limit.rate.per_second())).collect())
    }

    #[test]
    fn each_line_is_a_limit() {
        let lines = "ringkeeper.writesPerSecond.batch=50 sasl:batch\n\
                     ringkeeper.writesPerSecond.a=7  ip:10.0.0.0/8\n\
                     ringkeeper.writesPerSecond.b=1 x509:CN=bob, O=Two Words\n";
        let expected = [("ip:10.0.0.0/8", 7), ("x509:CN=bob, O=Two Words", 1), ("sasl:batch", 50)];
        assert_eq!(limits(lines).unwrap(), expected.map(|(identity, writes)| (identity.to_owned(), writes)));
        assert_eq!(limits("ringkeeper.writesPerSecond.a=1 digest:bob:hash").unwrap(), [("digest:bob".to_owned(), 1)]);
        assert_eq!(limits("").unwrap(), []);
    }

    #[test]
    fn a_wrong_limit_stops_the_server() {
        for (value, why) in [
            ("ip:10.0.0.1", "it does not begin with a number of writes"),
            ("0 ip:10.0.0.1", "these clients could never write"),
            ("5", "it names no clients"),
            ("5 10.0.0.1", "it names no clients"),
            ("5 ip:somewhere", "no client is ip:somewhere"),
            ("5 user:bob", "no client is user:bob"),
        ] {
            let error = limits(&format!("ringkeeper.writesPerSecond.x={value}\n")).unwrap_err();
            assert!(error.contains(why) && error.contains("100 ip:10.0.0.0/8"), "{value}: {error}");
        }
    }
}
