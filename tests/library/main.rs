//! Tests of the library without a server program: the order of its modules, the tables in the docs, data directories of
//! Apache servers, stories of the state machines, elections over real sockets, and Kerberos names beside Apache's.

mod apache_directory;
mod compat;
mod election;
mod kerberos_names;
mod links;
mod script;
mod tidy;
mod timeline;
