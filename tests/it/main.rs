//! Real servers on loopback: the wire protocol, recovery after crashes, and the command line.
//!
//! Each test starts its own servers, in its own directory below the build directory, and uses the wire protocol
//! directly. With `RINGKEEPER_TEST_APACHE=HOST:PORT` the tests of `points` also run against that Apache ZooKeeper 3.9,
//! which verifies the expectations.

mod announce;
mod audit;
mod backup;
mod chart_backup;
mod chroot;
mod configs;
mod connection_limit;
mod console;
mod console_changes;
mod detector;
mod durability;
mod ensemble;
mod failover;
mod flushes;
mod front;
mod health;
mod history_model;
mod http;
mod https;
mod journal;
mod keeper;
mod kerberos;
mod latency;
mod limits;
mod log_history;
mod log_replay;
mod long_replies;
mod members;
mod mishaps;
mod moving;
mod observers;
mod points;
mod programs;
mod providers;
mod quorum_auth;
mod quorums;
mod read_pacing;
mod reconfig;
mod recover;
mod replay;
mod retention;
mod revocation;
mod runtimes;
mod sasl;
mod scale;
mod scripts;
mod security;
mod security_page;
mod sessions;
mod seven;
mod shell;
mod shell_json;
mod shell_limits;
mod stalls;
mod standalone;
mod status;
mod surface;
mod tls;
mod tools;
mod top;
mod transfer;
mod words;
