//! A panic is a bug in the server, and terminates the process. A process without one of its shards would serve no
//! clients, but keep its ports and ignore signals. After a restart all acknowledged writes are there, and until then
//! the ensemble works without this server.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use super::log_output::LogOutput;

/// The process ends after this time even if standard error and the log are not read.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);

/// After this call, a panic on any thread is logged and ends the process by SIGABRT. Only on the threads with the name
/// `http`, it ends just one connection.
pub fn abort_on_panic(log: Arc<LogOutput>, http: &'static str) {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if thread::current().name() == Some(http) {
            return default_hook(panic);
        }
        // Without a thread for it, the last words have no time limit.
        let _ = thread::Builder::new().spawn(|| {
            thread::sleep(EXIT_TIMEOUT);
            std::process::abort();
        });
        default_hook(panic);
        tracing::error!("{panic}. This is a bug in the server, which exits now. Acknowledged writes are durable");
        log.flush();
        std::process::abort();
    }));
}

#[cfg(test)]
mod tests {
    use std::io::{self, Write as _};
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::{Command, Stdio};

    use super::*;

    const HTTP: &str = "http";
    const ROLE: &str = "RINGKEEPER_TEST_PANICS";

    fn panic_on_a_thread(name: &str) {
        let thread = thread::Builder::new().name(name.to_owned()).spawn(|| panic!("on purpose"));
        assert!(thread.expect("there is room for a thread").join().is_err());
    }

    /// Runs this test in another process, which panics on a thread with the given name.
    #[test]
    fn a_panic_ends_the_process_but_where_http_is_answered() {
        if let Ok(name) = std::env::var(ROLE) {
            abort_on_panic(Arc::default(), HTTP);
            return panic_on_a_thread(&name);
        }
        let this_test = thread::current().name().expect("tests have names").to_owned();
        for (name, signal) in [("broadcast-0", Some(libc::SIGABRT)), ("background", Some(libc::SIGABRT)), (HTTP, None)]
        {
            let program = std::env::current_exe().expect("it runs");
            let run = Command::new(program).args(["--exact", &this_test, "--nocapture"]).env(ROLE, name).output();
            let run = run.expect("it can be run");
            assert_eq!(run.status.signal(), signal, "{name}");
            let stderr = String::from_utf8_lossy(&run.stderr);
            assert!(stderr.contains(name) && stderr.contains("on purpose"), "{stderr}");
        }
    }

    #[test]
    fn a_panic_ends_the_process_even_if_standard_error_is_not_read() {
        if std::env::var(ROLE).is_ok() {
            abort_on_panic(Arc::default(), HTTP);
            return panic_on_a_thread("broadcast-0");
        }
        let this_test = thread::current().name().expect("tests have names").to_owned();
        let (_unread, mut full) = io::pipe().expect("a pipe can be had");
        rustix::io::ioctl_fionbio(&full, true).expect("it is a pipe");
        while full.write(&[b'\n'; 4096]).is_ok() {}
        rustix::io::ioctl_fionbio(&full, false).expect("it is a pipe");
        let program = std::env::current_exe().expect("it runs");
        let mut command = Command::new(program);
        command.args(["--exact", &this_test, "--nocapture"]).env(ROLE, "").stdout(Stdio::null()).stderr(full);
        assert_eq!(command.status().expect("it can be run").signal(), Some(libc::SIGABRT));
    }
}
