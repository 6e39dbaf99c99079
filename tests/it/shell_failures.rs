//! A command of the shell has its whole effect, or it fails.

use std::fs::{self, File};
use std::process::Command;

use ringkeeper_testkit::*;

use crate::shell::{done, shell, zk_cli};

/// The id of `bob:secret`.
const BOB: &str = "bob:fyVmFCwVbTJYrznoSu1koqYEYF0=";

/// Types the lines into a shell. Returns its exit code, and what it has printed.
fn typed(mut shell: Command, lines: &str) -> (Option<i32>, String) {
    let dir = Dir::new();
    let output = shell.stdin(File::open(dir.write("lines", lines)).unwrap()).output().expect("it can be run");
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn a_command_with_a_partial_effect_exits_with_1() {
    let server = Server::run("");
    let address = server.address();
    let setup =
        "create /app\ncreate /app/key x world:anyone:rc\ncreate /app/key/child\ncreate /a\ncreate /b\ncreate /c";
    assert_eq!(typed(zk_cli(&address), setup).0, Some(0));
    for lines in [
        "setAcl -R /app ip:127.0.0.1:cdrwa",
        "deleteall /app",
        "setAcl /a world:anyone:cdrwa,garbage",
        "setAcl /a world:anyone:cdrwa ip:127.0.0.1:r",
        "create /d x world:anyone:rz",
        "create /e x world:anyone:r ip:127.0.0.1:w",
        "set /a two words",
        "delete /b /a",
        "deleteall /c /a",
        "setquota -n 0 /a",
        "setquota -n 1 /zookeeper/quota/a",
        "addauth nonsense x",
        "close\ncreate /f",
        "get /missing\nredo 0",
    ] {
        for command in [shell(&address), zk_cli(&address)] {
            let (code, said) = typed(command, lines);
            assert_eq!(code, Some(1), "{lines}: {said}");
        }
    }
    assert_eq!(
        done(&address, &["ls", "/"]),
        "[a, app, d, e, zookeeper]\n",
        "zkCli.sh has the effect of Apache's shell"
    );
    assert_eq!(typed(zk_cli(&address), "deleteall /app\naddauth digest bob:secret\nredo 1").0, Some(0));
}

#[test]
fn a_version_after_the_last_argument_is_checked() {
    let server = Server::run("");
    let address = server.address();
    done(&address, &["create", "/a", "old"]);
    for line in ["set /a new 7", "setAcl /a world:anyone:r 7", "delete /a 7"] {
        assert_eq!(typed(zk_cli(&address), line).0, Some(1), "{line}");
    }
    assert_eq!(done(&address, &["get", "/a"]), "old\n");
    let (code, said) = typed(zk_cli(&address), "set /a new 0\nsetAcl /a world:anyone:r 0\ndelete /a 1");
    assert_eq!(code, Some(0), "{said}");
    assert_eq!(done(&address, &["ls", "/"]), "[zookeeper]\n");
}

#[test]
fn text_after_auth_is_refused() {
    let server = Server::run("");
    let address = server.address();
    let znodes = r#"[{"path":"","acl":["auth:bob:secret:cdrwa"]}]"#;
    let export = format!(r#"{{"format":"zookeeper-subtree","version":1,"path":"/b","znodes":{znodes}}}"#);
    let import = format!("import '{}'", server.dir.write("export.json", &export).display());
    let entry = format!("digest:{BOB}:cdrwa");
    done(&address, &["create", "/a"]);
    for (line, advice) in [
        ("setAcl -R /a auth:bob:secret:cdrwa", &*entry),
        ("create /b x world:anyone:r,auth:bob:secret:cdrwa", &entry),
        (&format!("setAcl /a auth:{BOB}:cdrwa"), &entry),
        (&import, &entry),
        ("setAcl /a auth:bob:r", "digest:bob:PASSWORD:r"),
    ] {
        let (code, said) = typed(shell(&address), &format!("addauth digest bob:old\n{line}"));
        assert!(code == Some(1) && said.contains(advice), "{line}: {said}");
        assert!(said.contains("This ACL was not set"), "{line}: {said}");
    }
    assert_eq!(done(&address, &["ls", "/"]), "[a, zookeeper]\n");
    assert!(done(&address, &["getAcl", "/a"]).contains("world"));
    assert_eq!(typed(shell(&address), "addauth digest bob:secret\nsetAcl /a auth::cdrwa").0, Some(0));
    assert!(typed(shell(&address), "addauth digest bob:secret\ngetAcl /a").1.contains(BOB));
}

#[test]
fn an_export_fails_if_import_could_not_restore_its_acls() {
    let server = Server::run("");
    let address = server.address();
    done(&address, &["create", "/store"]);
    done(&address, &["create", "/store/table", "x", &format!("digest:{BOB}:cdrwa,world:anyone:r")]);
    let file = server.dir.write("store.json", "earlier");
    let export = format!("export /store '{}'", file.display());
    for line in [&*export, "export /store"] {
        let (code, said) = typed(shell(&address), line);
        assert!(code == Some(1) && said.contains("ACL of /store/table") && said.contains("export -A"), "{said}");
    }
    assert_eq!(fs::read_to_string(&file).unwrap(), "earlier");
    done(&address, &["export", "-A", "/store"]);
    let copy = format!("addauth digest bob:secret\n{export}\nimport '{}' /copy", file.display());
    assert_eq!(typed(shell(&address), &copy).0, Some(0));

    // Somebody has copied the output of `getAcl`.
    assert_eq!(typed(zk_cli(&address), "create /store/copied x digest:bob:x:r").0, Some(0));
    let mut offline = isolated_command(program_path("ringkeeper-snapshot"));
    offline.args(["export", "--path", "/store"]).arg(server.log_dir());
    let (code, said) = typed(offline, "");
    assert!(code == Some(1) && said.contains("will refuse the ACL of /store/copied"), "{said}");
}

#[test]
fn the_advice_for_data_with_quotes_works() {
    let server = Server::run("");
    let address = server.address();
    done(&address, &["create", "/a"]);
    let (_, said) = typed(shell(&address), r#"set /a {"b": 1}"#);
    let (_, advice) = said.split_once("in quotes: ").expect("there is advice");
    assert_eq!(typed(shell(&address), advice).0, Some(0));
    assert_eq!(done(&address, &["get", "/a"]), "{\"b\": 1}\n");
    assert!(typed(shell(&address), r#"set /a {"b": it's}"#).1.contains("set /a -f FILE"));
}
