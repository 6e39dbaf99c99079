//! Corrupts the files of one of three servers. Each time, the server must recover by itself, or exit with a message
//! that says what to do. No acknowledged write may be lost, and all servers must have the same tree.

use std::collections::BTreeMap;

use ringkeeper_testkit::*;

use super::disk::Disk;
use super::files::{Files, PAGE_BYTES};
use super::workload::{Load, NODE_EXISTS};

/// Number of corruptions. `RINGKEEPER_TEST_CORRUPTIONS` changes it.
const CORRUPTIONS: u64 = 300;
const SETTINGS: &str = "snapCount=400\n";
/// Large enough for several segments with data.
const VALUE_BYTES_MAX: u64 = 4000;
/// Index of the corrupt server.
const HURT: usize = 1;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Corruption {
    Zeroed,
    BitFlipped,
    Swapped,
    CutThere,
    Unreadable,
}

const KINDS: [Corruption; 5] =
    [Corruption::Zeroed, Corruption::BitFlipped, Corruption::Swapped, Corruption::CutThere, Corruption::Unreadable];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum End {
    /// The server follows again.
    Back,
    /// The server has ended, and its message names the file.
    Said,
}

impl Corruption {
    /// Corrupts a page of a file. Returns a description, or `None` if nothing would change.
    fn apply(self, files: &mut Files, path: &str, random: &mut Random) -> Option<String> {
        let file = files.file_at(path)?;
        let pages = file.bytes.len().div_ceil(PAGE_BYTES) as u64;
        let page = random.below(pages.max(1)) as usize;
        let end = ((page + 1) * PAGE_BYTES).min(file.bytes.len());
        let range = page * PAGE_BYTES..end;
        let before = file.bytes.clone();
        match self {
            Corruption::Zeroed => file.bytes[range.clone()].fill(0),
            Corruption::BitFlipped => {
                let at = range.start + random.below(range.len().max(1) as u64) as usize;
                *file.bytes.get_mut(at)? ^= 1 << random.below(8);
            }
            Corruption::Swapped => {
                let other = random.below(pages.max(1)) as usize * PAGE_BYTES;
                let len = range.len().min(before.len() - other);
                file.bytes[range.start..range.start + len].copy_from_slice(&before[other..other + len]);
                file.bytes[other..other + len].copy_from_slice(&before[range.start..range.start + len]);
            }
            Corruption::CutThere => file.bytes.truncate(range.start),
            Corruption::Unreadable => drop(file.unreadable.insert(page)),
        }
        let is_change = self == Corruption::Unreadable || file.bytes != before;
        is_change.then(|| format!("{path}, page {page} of {pages}, {self:?}"))
    }
}

/// Kernels differ in this case, and the few random corruptions of the suites `kernels-*` can miss it.
#[test]
#[ignore = "needs root and FUSE; part of the suite `corruption`"]
fn an_unreadable_page_of_the_log_is_named() {
    const SEGMENT: &str = "version-2/ringlog.0000000000000001";
    let mut server = Server::new("");
    let data = server.dir.path().join("data");
    std::fs::create_dir(&data).expect("it can be made");
    let disk = Disk::mount(&data, Files::default(), Random::from_environment());
    server.start();
    server.client().call(&create("/a", Some(&vec![1; 100 * PAGE_BYTES]))).ok();
    server.kill();
    let mut files = disk.unmount();
    files.file_at(SEGMENT).expect("it is there").unreadable.insert(80);
    let _disk = Disk::mount(&data, files, Random::from_environment());
    let (code, printed) = server.start_in_vain();
    let is_named = printed.lines().any(|line| line.contains(" ERROR ") && line.contains(SEGMENT));
    assert!(code == Some(1) && is_named, "{code:?}\n{printed}");
}

#[test]
#[ignore = "needs root and FUSE; part of the suite `corruption`"]
fn a_corrupt_server_recovers_or_names_the_corruption() {
    let corruptions =
        std::env::var("RINGKEEPER_TEST_CORRUPTIONS").ok().and_then(|corruptions| corruptions.parse().ok());
    let corruptions = corruptions.unwrap_or(CORRUPTIONS);
    let mut random = Random::from_environment();
    let (mut cluster, intact, mut kept) = cluster_with_history(&mut random);
    let data = cluster.servers[HURT].dir.path().join("data");
    let paths: Vec<String> = intact.paths().into_iter().filter(|path| path.contains("version-2/")).collect();
    let mut ends: BTreeMap<(Corruption, End), u64> = BTreeMap::new();
    let mut done = 0;
    while done < corruptions {
        let path = &paths[random.below(paths.len() as u64) as usize];
        let kind = KINDS[(done % KINDS.len() as u64) as usize];
        let mut files = intact.clone();
        let Some(what) = kind.apply(&mut files, path, &mut random) else { continue };
        done += 1;
        let written = format!("/damage{done}");
        let disk = Disk::mount(&data, files, random.fork(done));
        cluster.servers[HURT].choose_engine(done);
        cluster.servers[HURT].spawn();
        write(&mut cluster, &written, &what);
        let end = cluster.wait_for(&format!("an end of {what}"), |cluster| {
            if cluster.servers[HURT].exit_code().is_some() {
                return Some(End::Said);
            }
            cluster.try_mode(HURT).map(|_| End::Back)
        });
        println!("{done} of {corruptions}: {what}: {end:?}");
        match end {
            End::Back => {
                let tree = cluster.common_tree();
                for (path, node) in &kept {
                    assert_eq!(tree.get(path), Some(node), "{what}: {path} is lost");
                }
                kept = lasting(tree);
                for number in 1..=done {
                    assert!(kept.contains_key(&format!("/damage{number}")), "{what}: /damage{number} is lost");
                }
            }
            End::Said => {
                // With a message that names the file, not by a signal or a panic.
                let code = cluster.servers[HURT].exit_code().flatten();
                let printed = cluster.servers[HURT].printed();
                let name = path.rsplit('/').next().expect("a path has a name");
                // If the two epochs contradict each other, either file may be corrupt.
                let name = if name.ends_with("Epoch") { "Epoch" } else { name };
                let is_named = printed.lines().any(|line| line.contains(" ERROR ") && line.contains(name));
                // An I/O error may be transient, so systemd should try again.
                let expected = if kind == Corruption::Unreadable { 1 } else { 3 };
                assert!(code == Some(expected) && is_named, "{what}: {code:?}\n{printed}");
            }
        }
        *ends.entry((kind, end)).or_default() += 1;
        cluster.servers[HURT].kill();
        drop(disk);
    }
    println!("{ends:?}");
    assert!(ends.keys().any(|(_, end)| *end == End::Back));
}

/// Writes through one of the other servers. A corrupt epoch may lead to an election.
fn write(cluster: &mut Ensemble, path: &str, what: &str) {
    cluster.wait_for("a write", |cluster| {
        let wire = Wire::try_dial(&cluster.servers[(HURT + 1) % 3].address())?;
        let mut client = Client::shake_hands(wire, &new_session(30_000))?;
        let err = client.try_call(&create(path, Some(what.as_bytes())))?.err;
        (err == 0 || err == NODE_EXISTS).then_some(())
    });
}

/// Znodes that do not change any more: those of the load, and one for each corruption.
fn lasting(tree: Znodes) -> Znodes {
    tree.into_iter().filter(|(path, _)| path.starts_with("/key") || path.starts_with("/damage")).collect()
}

/// Three servers after some load. Returns them with one stopped, the files on its disk, and the common tree.
fn cluster_with_history(random: &mut Random) -> (Ensemble, Files, Znodes) {
    let mut cluster = Ensemble::for_faults(3, SETTINGS);
    cluster.servers[HURT].set_log_dir("datalog");
    let mut files = Files::default();
    files.put("myid", format!("{}\n", HURT + 1).as_bytes());
    let disk = Disk::mount(&cluster.servers[HURT].dir.path().join("data"), files, random.fork(0));
    cluster.servers.iter_mut().for_each(Server::spawn);
    cluster.wait_until_all_serve();
    let load = Load::start_with(&cluster, 8, VALUE_BYTES_MAX, random);
    load.wait_for_answers(&mut cluster, 4000);
    load.check(&mut cluster);
    let tree = lasting(cluster.common_tree());
    assert!(!tree.is_empty());
    cluster.servers[HURT].kill();
    cluster.wait_for_leader_among(&[0, 2]);
    let intact = disk.unmount();
    (cluster, intact, tree)
}
