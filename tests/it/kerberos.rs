//! A Kerberos realm on loopback, started by `tests/harness/kerberos.sh`.

use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, Stdio};

use ringkeeper_testkit::{Dir, Port, isolated_command};

/// The key server runs until this value is dropped.
pub struct Realm {
    pub dir: Dir,
    process: Child,
    _port: Port,
}

impl Realm {
    /// Starts a realm with these principals besides those of the script. Tickets last for `seconds`, and the keys are
    /// in `servers.keytab`.
    pub fn start(principals: &[&str], seconds: u32) -> Realm {
        let (dir, port) = (Dir::new(), Port::free());
        let script = r#"set -euo pipefail; . "$1/process.sh"; . "$1/kerberos.sh"; start_kdc "$2" "$3"; add_principals "$2" "${@:4}"
            echo ready; exec 1>&-; cat >/dev/null; kill "$kdc_pid"; wait "$kdc_pid" || true"#;
        let peers = ringkeeper_testkit::repository().join("tests/harness");
        let mut command = isolated_command("bash");
        command.args(["-c", script, "kdc"]).arg(peers).arg(dir.path()).arg(port.number.to_string());
        command.arg(format!("{seconds} seconds")).args(principals);
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("bash can be run");
        let mut said = String::new();
        let mut output = BufReader::new(process.stdout.take().expect("it is a pipe"));
        output.read_line(&mut said).expect("it is text");
        assert_eq!(said, "ready\n", "tests/harness/install.sh installs the key server");
        Realm { dir, process, _port: port }
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// A login module with the key of this principal.
    pub fn module(&self, principal: &str) -> String {
        format!(
            "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true useTicketCache=false \
             keyTab=\"{}\" principal=\"{principal}@KAZOOTEST.ORG\";",
            self.file("servers.keytab").display()
        )
    }
}

impl Drop for Realm {
    /// The script and its key server stop when their input ends.
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        self.process.wait().expect("it is our child");
    }
}
