//! The temporary directory of `ringkeeper trial`. It contains production data, so only its owner can read it. It is
//! removed on exit, by a process that also ends a suspended trial.

use std::fs::{self, DirBuilder};
use std::hash::{BuildHasher as _, RandomState};
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use ringkeeper_core::types::ServerId;

use crate::config::Environment;

/// Waits until its input ends, which it does however the trial ends, and removes the directory. The observer may still
/// create a file during the first attempts.
///
/// Meanwhile it ends a trial that stays stopped, as by SIGSTOP or a debugger: Apache's leader queues all writes for an
/// observer that does not read, without a limit. It sends SIGTERM after 2 s, and SIGKILL after 4 s.
const CLEAN_UP: &str = r#"
trap '' HUP INT TERM TSTP TTOU
(
    stopped=0
    while sleep 1 2>/dev/null && read -r stat 2>/dev/null <"/proc/$PPID/stat"; do
        case ${stat##*) } in [Tt]*) stopped=$((stopped + 1)) ;; *) stopped=0 ;; esac
        if [ $stopped -eq 2 ]; then
            echo "The trial was suspended. It ends, because the leader would keep all writes for it." >&2 &
            kill -TERM $PPID
            kill -CONT $PPID
        fi
        [ $stopped -lt 4 ] || kill -KILL $PPID
    done
) &
read -r _
kill -KILL $! 2>/dev/null
exec 2>/dev/null
for _ in 1 2 3 4 5; do rm -rf -- "$0" && break; done"#;

/// Dropping the value removes the directory. So does the end of the process, even by SIGKILL.
pub(super) struct Scratch {
    path: PathBuf,
    cleaner: Child,
}

impl Scratch {
    /// The default is not `/tmp`, which is often in memory.
    pub(super) fn create(parent: Option<&Path>, environment: &Environment) -> Result<Scratch, String> {
        let usual = if Path::new("/var/tmp").is_dir() { "/var/tmp" } else { "/tmp" };
        let parent = parent.unwrap_or_else(|| Path::new(environment.get("TMPDIR").unwrap_or(usual)));
        let name = format!("ringkeeper-trial-{:08x}", RandomState::new().hash_one(0) as u32);
        let path = environment.working_dir.join(parent).join(name);
        let failed = |why: &dyn std::fmt::Display| {
            format!("cannot create a scratch directory in {}: {why}. Choose another place with --dir", parent.display())
        };
        path.to_str().ok_or_else(|| failed(&"the path is not UTF-8"))?;
        DirBuilder::new().mode(0o700).create(&path).map_err(|error| failed(&error))?;
        let mut command = Command::new("/bin/sh");
        command.args(["-c", CLEAN_UP]).arg(&path).env("PATH", "/usr/bin:/bin").process_group(0);
        match command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn() {
            Ok(cleaner) => Ok(Scratch { path, cleaner }),
            Err(error) => {
                let _ = fs::remove_dir(&path);
                Err(format!("cannot run /bin/sh, which would remove the scratch directory: {error}"))
            }
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Writes the file `myid`.
    pub(super) fn write_id(&self, id: ServerId) -> Result<(), String> {
        let file = self.path.join("myid");
        fs::write(&file, format!("{id}\n")).map_err(|error| format!("{}: {error}", file.display()))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // This closes its input first.
        let _ = self.cleaner.wait();
        let _ = fs::remove_dir_all(&self.path);
    }
}
