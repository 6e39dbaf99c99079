//! The steps at the top of docs/security.md, carried out with the commands and settings as they stand there.

use ringkeeper_testkit::*;

use super::quorum_auth::{Load, add_lines, ports};

/// The blocks of code in the section with that heading.
fn blocks(heading: &str) -> Vec<String> {
    let page = include_str!("../../docs/security.md");
    let section = page.split("\n## ").find_map(|section| section.strip_prefix(heading)).expect("the section is there");
    let mut blocks = vec![String::new()];
    for line in section.lines().filter(|line| !line.is_empty()) {
        match line.strip_prefix("    ") {
            Some(code) => *blocks.last_mut().expect("there is one") += &format!("{code}\n"),
            None => blocks.push(String::new()),
        }
    }
    blocks.retain(|block| !block.is_empty());
    blocks
}

fn are_settings(block: &str) -> bool {
    block.lines().all(|line| line.split_once('=').is_some_and(|(key, _)| !key.contains(' ')))
}

#[test]
fn the_steps_of_the_page_secure_an_ensemble() {
    require!(Need::Program("openssl"), Need::Program("bash"));
    let dir = Dir::new();
    let secure: Vec<Port> = (0..3).map(|_| Port::free()).collect();
    let admin = "admin.enableServer=true\nadmin.serverAddress=127.0.0.2\nadmin.serverPort=0\n";
    let mut ensemble = Ensemble::run(3, 0, admin);
    let load = Load::begin(&ensemble);
    let path = search_path();
    let mut printed = String::new();
    for block in blocks("Secure an ensemble step by step\n") {
        if are_settings(&block) {
            for (index, port) in secure.iter().enumerate() {
                let server = &mut ensemble.servers[index];
                // The port first, because the directory may have its digits.
                let block = block.replace("2281", &port.number.to_string());
                let block = block.replace("/etc/zookeeper/conf", &dir.path().display().to_string());
                server.stop();
                load.assert_progress();
                add_lines(server, &block.replace("zk1", &format!("zk{}", index + 1)));
                server.start();
                ensemble.wait_for_mode(index, "serving", |_| true);
            }
        } else {
            let mut shell = isolated_command("bash");
            shell.args(["-euc", &block.replace("2281", &secure[0].number.to_string())]);
            let output = shell.current_dir(dir.path()).env("PATH", &path).output().expect("bash is there");
            printed = String::from_utf8_lossy(&output.stdout).into_owned();
            assert!(output.status.success(), "{block}{printed}{}", String::from_utf8_lossy(&output.stderr));
        }
    }
    load.end(&ensemble);
    assert!(printed.contains("x509: CN=bob,O=Example Org"), "{printed}");
    let (_, election) = ports(&ensemble.servers[0])[0];
    let mut plain = Wire::dial(&format!("127.0.0.1:{election}"));
    plain.send_bytes(&unhex("ffffffffffff000000000000000000030000000b3132372e302e302e313a31"));
    plain.assert_closed();
    for server in &ensemble.servers {
        assert!(server.log_dir().with_file_name("zookeeper_audit.log").exists());
        assert!(!server.printed().contains("can read the private key"), "{}", server.printed());
        assert!(server.printed().contains("Started AdminServer on address 127.0.0.1,"), "{}", server.printed());
    }
}
