//! The scripts of the Helm chart for backup and restore: on a volume that fills up, and across days.

use std::fs;

use ringkeeper_testkit::*;
use rustix::fs::{FlockOperation, flock};

use crate::admin_snapshots::{self, ADMIN, admin_of};
use crate::backup::coverage::moment;
use crate::tools::{run, snapshot_tool, text};

/// Runs in a mount namespace. `job DAY` makes a backup, and prints its exit code and the days that are left. `fill`
/// gives all free space to a file.
const PRELUDE: &str = r#"
    mount -t tmpfs -o size=16m none "$BACKUP_DIR"
    cd "$BACKUP_DIR"
    date() { echo "2027-03-$DAY"; }
    export -f date
    job() { DAY=$1 bash "$SCRIPT" >&2; echo "$?" $(ls -d 2027-* | cut -d- -f3); }
    fill() { cat /dev/zero >>"$1" 2>/dev/null; }
"#;

#[test]
fn backups_resume_on_a_full_volume_and_keep_the_last_good_one() {
    require!(Need::Program("bash"), Need::Shell("unshare --map-root-user --mount mount -t tmpfs none /mnt"));
    let (mut server, volume) = (Server::run(""), Dir::new());
    server.client().call(&create("/a", Some(&[7; 100_000]))).ok();
    server.stop();
    for (story, steps, expected) in [
        ("old days expire", "job 01; job 02; job 03; job 04", "0 01,0 01 02,0 01 02 03,0 02 03 04"),
        ("the oldest day makes room", "job 01; job 02; mkdir 2027-03-03; fill other; job 04", "0 01,0 01 02,0 02 04"),
        ("one day fills the volume", "job 01; fill 2027-03-01/snapshot.1; job 02", "0 01,0 01 02"),
        ("the server's data is gone", "job 01; KEEP_DAYS=1 DATA_DIR=$PWD/none job 02", "0 01,2 01"),
        (
            "nothing makes room",
            "job 01; KEEP_DAYS=1 job 02; fill other; job 03; job 04; rm other; job 05",
            "0 01,0 02,2 02,2 02,0 02 05",
        ),
        (
            "a later day has never been checked",
            "job 01; job 02; touch 2027-03-02/unchecked; fill 2027-03-02/other; job 03",
            "0 01,0 01 02,0 01 03",
        ),
    ] {
        let check = "for day in 2027-*; do ringkeeper-snapshot export --path /a $day >/dev/null || exit; done";
        let mut command = isolated_command("unshare");
        command.args(["--map-root-user", "--mount", "bash", "-c", &format!("{PRELUDE}\n{steps}\n{check}")]);
        command.env("SCRIPT", repository().join("packaging/chart/files/backup.sh")).env("PATH", search_path());
        command.env("BACKUP_DIR", volume.path()).env("DATA_DIR", server.log_dir().parent().unwrap());
        command.env("KEEP_DAYS", "3");
        let said = run(command);
        assert_eq!((said.code, &*said.out.trim().replace('\n', ",")), (Some(0), expected), "{story}: {}", said.err);
    }
}

#[test]
fn a_backup_without_room_for_the_restore_window_has_the_newest_state() {
    require!(Need::Program("bash"), Need::Shell("unshare --map-root-user --mount mount -t tmpfs none /mnt"));
    let (mut server, volume) = (Server::run(""), Dir::new());
    server.client().exchange(&vec![set("/", Some(&[7; 100_000])); 20]).unwrap().ok();
    server.stop();
    let steps = r#"head -c 15M /dev/zero >other
        ringkeeper-snapshot backup -o own "$DATA_DIR" >&2; echo $?
        ringkeeper-snapshot at 0x15 own >&2 && job 01"#;
    let mut command = isolated_command("unshare");
    command.args(["--map-root-user", "--mount", "bash", "-c", &format!("{PRELUDE}\n{steps}")]);
    command.env("SCRIPT", repository().join("packaging/chart/files/backup.sh")).env("PATH", search_path());
    command.env("BACKUP_DIR", volume.path()).env("DATA_DIR", server.log_dir().parent().unwrap()).env("KEEP_DAYS", "3");
    let said = run(command);
    assert_eq!(said.out, "1\n0 01\n", "{}", said.err);
}

/// The two scripts, with their volumes in a directory.
struct Jobs {
    dir: Dir,
}

impl Jobs {
    /// Runs a script on this day of March, and checks its exit code. Returns its output.
    #[track_caller]
    fn run(&self, script: &str, day: u32, server: &Server, variables: &[(&str, &str)], code: i32) -> String {
        let mut text = fs::read_to_string(repository().join("packaging/chart/files").join(script)).unwrap();
        for mount in ["/tmp", "/secrets", "/backup"] {
            let place = self.dir.path().join(&mount[1..]);
            fs::create_dir_all(&place).unwrap();
            text = text.replace(mount, &format!(".{mount}"));
        }
        self.dir.write("secrets/password", "admin");
        let mut command = isolated_command("bash");
        command.args(["-c", &format!("date() {{ echo 2027-03-{day:02}; }}\n{text}")]).envs(variables.iter().copied());
        command.current_dir(self.dir.path()).env("PATH", search_path()).env("KEEP_DAYS", "7");
        command.env("DATA_DIR", server.dir.path().join("data")).env("SERVERS", admin_of(server));
        let said = run(command);
        assert_eq!(said.code, Some(code), "{}{}", said.out, said.err);
        said.out + &said.err
    }
}

#[test]
fn the_restore_job_finds_the_day_that_covers_a_time() {
    require!(Need::Program("bash"));
    let server = Server::run(&format!("{ADMIN}admin.rateLimiterIntervalInMS=0\n"));
    let jobs = Jobs { dir: Dir::new() };
    let mut times = Vec::new();
    for day in 1..=3 {
        server.client().call(&set("/", Some(&[day as u8]))).ok();
        times.push(moment());
        server.client().call(&set("/", None)).ok();
        admin_snapshots::snapshot(&admin_of(&server));
        jobs.run("backup.sh", day, &server, &[], 0);
    }
    let restore = |variables: &[(&str, &str)], code| jobs.run("restore.sh", 3, &server, variables, code);
    let value = || server.client().call(&get("/", false)).data().0;
    let refused = restore(&[("AT", &moment())], 2);
    assert!(refused.contains("use DAY=2027-03-03 AT=0x") && refused.matches("use ").count() == 1, "{refused}");
    // Only the first day has this zxid.
    restore(&[("AT", "0x2")], 2);
    restore(&[("AT", &times[0]), ("DAY", "2027-03-03")], 2);
    assert_eq!(value(), None);
    restore(&[("AT", &times[0])], 0);
    assert_eq!(value(), Some(vec![1]));
    restore(&[("AT", &times[2]), ("DAY", "2027-03-01")], 0);
    assert_eq!(value(), Some(vec![3]));
}

#[test]
fn a_second_run_leaves_the_files_of_the_first_alone() {
    require!(Need::Program("bash"), Need::Program("flock"));
    let jobs = Jobs { dir: Dir::new() };
    let server = Server::run(ADMIN);
    let unfinished = jobs.dir.write("backup/2027-03-01/copying/snapshot.0", "");
    let day = unfinished.ancestors().nth(2).unwrap();
    let locks = [day, day.parent().unwrap()].map(|dir| fs::File::open(dir).unwrap());
    for lock in &locks {
        flock(lock, FlockOperation::LockExclusive).unwrap();
    }
    assert!(jobs.run("backup.sh", 1, &server, &[], 2).contains("is in use by another backup"));
    let said = run(snapshot_tool(&["backup", "-o", text(day), text(&server.log_dir())]));
    assert!(said.code == Some(2) && said.err.contains("is in use by another backup"), "{}", said.err);
    assert!(unfinished.exists());
    for lock in &locks {
        flock(lock, FlockOperation::Unlock).unwrap();
    }
    jobs.run("backup.sh", 1, &server, &[], 0);
}

#[test]
fn a_day_that_cannot_continue_the_one_before_fails_one_job() {
    require!(Need::Program("bash"));
    let jobs = Jobs { dir: Dir::new() };
    let [old, new] = [(); 2].map(|()| Server::run(ADMIN));
    old.client().call(&create("/old", None)).ok();
    new.client().call(&create("/new", None)).ok();
    jobs.run("backup.sh", 1, &old, &[], 0);
    let said = jobs.run("backup.sh", 2, &new, &[], 1);
    assert!(said.contains("has another state") && said.contains("2027-03-02 does not continue"), "{said}");
    jobs.run("backup.sh", 2, &new, &[], 0);
    jobs.run("backup.sh", 3, &new, &[], 0);
}
