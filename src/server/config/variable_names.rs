//! The environment variables that affect a server.

use super::jvm_options::OPTION_VARIABLES;

/// The variables that select the configuration file.
pub const LOCATION_VARIABLES: [&str; 2] = ["ZOOCFGDIR", "ZOOCFG"];
/// Variables that libraries read from the environment of the process.
pub const LIBRARY_VARIABLES: [&str; 8] = [
    "KRB5_CONFIG",
    "KRB5_KTNAME",
    "KRB5_CLIENT_KTNAME",
    "KRB5CCNAME",
    "KRB5RCACHEDIR",
    "KRB5RCACHENAME",
    "KRB5RCACHETYPE",
    "TZ",
];
const SCRIPT_VARIABLES: [&str; 2] = ["ZOO_DATADIR_AUTOCREATE_DISABLE", "ZOO_LOG_DIR"];

/// Whether the server or its start reads this variable.
pub(super) fn is_ours(name: &str) -> bool {
    ours().any(|it| it == name)
}

/// Whether a server without Kerberos may start although this variable is unknown.
pub(super) fn is_optional(name: &str) -> bool {
    matches!(name, "ZOO_LOG_DIR" | "ZOOPIDFILE") || LIBRARY_VARIABLES.contains(&name)
}

pub(super) fn ours<'a>() -> impl Iterator<Item = &'a str> {
    of_the_server().chain(LOCATION_VARIABLES).chain(["ZOOPIDFILE"])
}

pub(super) fn of_the_server<'a>() -> impl Iterator<Item = &'a str> {
    OPTION_VARIABLES.into_iter().chain(SCRIPT_VARIABLES).chain(LIBRARY_VARIABLES)
}
