//! The backup script of the Helm chart, on a volume that fills up.

use std::process::Command;

use ringkeeper_testkit::*;

use crate::tools::run;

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
        let mut command = Command::new("unshare");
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
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "bash", "-c", &format!("{PRELUDE}\n{steps}")]);
    command.env("SCRIPT", repository().join("packaging/chart/files/backup.sh")).env("PATH", search_path());
    command.env("BACKUP_DIR", volume.path()).env("DATA_DIR", server.log_dir().parent().unwrap()).env("KEEP_DAYS", "3");
    let said = run(command);
    assert_eq!(said.out, "1\n0 01\n", "{}", said.err);
}
