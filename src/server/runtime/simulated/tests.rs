use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::runtime::{self, ListeningSocket, TcpListener, TcpStream};

const SECOND: Duration = Duration::from_secs(1);
const SEEDS: u64 = 20;

fn address(host: Host, port: u16) -> SocketAddr {
    addresses_of(&format!("h{}", host + 1), port).expect("each host has an address")[0]
}

/// Starts a process on the second host that answers with the bytes that it gets.
fn echo(simulation: &Simulation) -> Process {
    let process = simulation.start(1);
    simulation.run_as(process, || {
        runtime::spawn(async {
            let listener = TcpListener::adopt(ListeningSocket::open(address(1, 7), None).expect("the port is free"));
            while let Ok(mut stream) = listener.accept().await {
                runtime::spawn(async move {
                    let mut buffer = [0; 1000];
                    while let Ok(got @ 1..) = stream.read(&mut buffer).await {
                        stream.write_all(&buffer[..got]).await.expect("the other end is there");
                    }
                });
            }
        })
    });
    process
}

async fn dial() -> io::Result<TcpStream> {
    TcpStream::connect_timeout(address(1, 7), 5 * SECOND).await
}

async fn ping(stream: &mut TcpStream) -> io::Result<[u8; 4]> {
    stream.write_all(b"ping").await?;
    let mut reply = [0; 4];
    stream.read_exact(&mut reply).await?;
    Ok(reply)
}

#[test]
fn a_seed_decides_the_order_of_tasks() {
    let order = |seed| {
        let simulation = Simulation::new(seed, 100);
        let process = simulation.start(0);
        simulation.complete(process, async {
            let order = Rc::new(RefCell::new(Vec::new()));
            let tasks = (0..10).map(|task| {
                let order = Rc::clone(&order);
                runtime::spawn(async move {
                    runtime::sleep(SECOND).await;
                    order.borrow_mut().push(task);
                })
            });
            for task in tasks.collect::<Vec<_>>() {
                task.await.expect("it runs to its end");
            }
            order.take()
        })
    };
    assert_eq!(order(1), order(1));
    assert_ne!(order(1), order(2));
}

#[test]
fn time_passes_only_in_the_simulation() {
    let simulation = Simulation::new(1, 100);
    simulation.set_clocks(0, 5_000, 0);
    let process = simulation.start(0);
    let passed = simulation.complete(process, async {
        let begin = runtime::now();
        runtime::sleep(1000 * SECOND).await;
        runtime::now() - begin
    });
    assert!(passed >= 1000 * SECOND && passed < 1001 * SECOND, "{passed:?}");
    let fast_us = simulation.now_us();
    assert!((994_000_000..996_000_000).contains(&fast_us), "a fast clock: {fast_us}");
}

#[test]
fn streams_keep_all_bytes_and_their_order() {
    for seed in 0..SEEDS {
        let simulation = Simulation::new(seed, 100);
        echo(&simulation);
        let process = simulation.start(0);
        let sent: Vec<u8> = (0..1_000_000_u32).map(|number| number as u8 ^ (number >> 8) as u8).collect();
        let expected = sent.clone();
        let got = simulation.complete(process, async move {
            runtime::sleep(SECOND).await;
            let stream = dial().await.expect("it listens");
            let (mut read, mut write) = futures_lite::io::split(stream);
            runtime::spawn(async move {
                write.write_all(&sent).await.expect("the other end reads");
                write.close().await.expect("it is open");
            });
            let mut got = Vec::new();
            read.read_to_end(&mut got).await.map(|_| got)
        });
        assert!(got.expect("the other end closes it") == expected, "seed {seed}");
    }
}

#[test]
fn a_cut_delays_bytes_and_lets_attempts_to_connect_time_out() {
    let simulation = Simulation::new(1, 100);
    echo(&simulation);
    let process = simulation.start(0);
    let faults = simulation.faults();
    let begin_us = 11_000_000;
    let cut = Rc::clone(&faults);
    let waiting = simulation.run_as(process, || {
        runtime::spawn(async move {
            runtime::sleep(SECOND).await;
            let mut stream = dial().await.expect("it listens");
            cut.borrow_mut().cuts.insert((0, 1));
            let late = dial().await.err().map(|error| error.kind());
            let reply = ping(&mut stream).await.expect("the cut ends");
            (reply, late)
        })
    });
    while simulation.next_us().is_some_and(|next| next < begin_us) {
        simulation.step();
    }
    simulation.wait_until(begin_us);
    faults.borrow_mut().cuts.clear();
    simulation.faults_changed();
    let (reply, late) = simulation.complete(process, waiting).expect("nobody cancels it");
    assert_eq!((&reply, late), (b"ping", Some(io::ErrorKind::TimedOut)));
    assert!(simulation.now_us() > begin_us);
}

#[test]
fn a_process_that_ends_closes_its_sockets() {
    for seed in 0..SEEDS {
        let simulation = Simulation::new(seed, 100);
        let other = echo(&simulation);
        let process = simulation.start(0);
        let mut stream = simulation.complete(process, async {
            runtime::sleep(SECOND).await;
            let mut stream = dial().await.expect("it listens");
            ping(&mut stream).await.expect("it answers");
            stream
        });
        assert_eq!(simulation.listening(other), [address(1, 7)]);
        simulation.end(other, true);
        let (has_failed, dialled) = simulation.complete(process, async move {
            let has_failed = ping(&mut stream).await.is_err();
            let dialled = dial().await.err().map(|error| error.kind());
            (has_failed, dialled)
        });
        assert!(has_failed, "nobody answers");
        assert_eq!(dialled, Some(io::ErrorKind::ConnectionRefused));
    }
}

#[test]
fn a_loss_of_power_is_noticed_by_probes() {
    let simulation = Simulation::new(1, 100);
    let other = echo(&simulation);
    let process = simulation.start(0);
    let mut stream = simulation.complete(process, async {
        runtime::sleep(SECOND).await;
        let stream = dial().await.expect("it listens");
        stream.keep_alive(3 * SECOND, 9 * SECOND).expect("it is open");
        stream
    });
    simulation.faults().borrow_mut().down.insert(1);
    simulation.end(other, false);
    simulation.faults_changed();
    let (end, waited) = simulation.complete(process, async move {
        let begin = runtime::now();
        let end = stream.read(&mut [0]).await.err().map(|error| error.kind());
        (end, runtime::now() - begin)
    });
    assert_eq!(end, Some(io::ErrorKind::TimedOut));
    assert!(waited >= 8 * SECOND && waited < 10 * SECOND, "{waited:?}");
}

#[test]
fn a_suspended_process_does_nothing() {
    let simulation = Simulation::new(1, 100);
    let other = echo(&simulation);
    let process = simulation.start(0);
    let mut stream = simulation.complete(process, async {
        runtime::sleep(SECOND).await;
        dial().await.expect("it listens")
    });
    simulation.suspend(other);
    let pinging = simulation.run_as(process, || runtime::spawn(async move { ping(&mut stream).await }));
    let until_us = simulation.now_us() + 60_000_000;
    while simulation.next_us().is_some_and(|next| next < until_us) {
        simulation.step();
    }
    simulation.wait_until(until_us);
    simulation.resume(other);
    let reply = simulation.complete(process, pinging).expect("nobody cancels it");
    assert_eq!(&reply.expect("it goes on"), b"ping");
    assert!(simulation.now_us() > until_us);
}

/// As on the other runtimes.
#[test]
fn results_without_a_receiver_are_dropped() {
    let simulation = Simulation::new(1, 100);
    let process = simulation.start(0);
    let result = Rc::new(());
    let given = Rc::clone(&result);
    simulation.complete(process, async {
        let waiting = spawn(blocking(move || given));
        waiting.cancel();
        assert!(waiting.await.is_none());
        runtime::sleep(SECOND).await;
    });
    assert_eq!(Rc::strong_count(&result), 1);
}

/// What a disk was asked to do, each with whether the process had ended.
#[derive(Default)]
struct SlowDisk(RefCell<Vec<(&'static str, bool)>>);

impl Disk for SlowDisk {
    fn time(&self, _: u64, _: bool) -> Duration {
        Duration::from_secs(1)
    }

    fn work(&self, is_cut: bool, work: &mut dyn FnMut()) {
        self.0.borrow_mut().push(("work", is_cut));
        work();
    }

    fn write(&self, _: (&Path, &File), _: u64, _: &[u8], is_cut: bool) -> io::Result<()> {
        self.0.borrow_mut().push(("write", is_cut));
        Ok(())
    }
}

#[test]
fn a_process_that_ends_interrupts_its_work_on_files() {
    let simulation = Simulation::new(1, 100);
    let disk = Rc::new(SlowDisk::default());
    simulation.set_disk(0, Rc::clone(&disk) as Rc<dyn Disk>);
    let process = simulation.start(0);
    let write = || async {
        let log = LogFile::open(Path::new("/dev/null")).expect("it is always there");
        crate::runtime::file_io(|| ()).await;
        log.write_durably(vec![0; 512], 0).await.expect("the disk takes everything")
    };
    assert_eq!(simulation.complete(process, write()), 512);
    assert!(simulation.now_us() >= 2_000_000, "the disk needs its time");
    simulation.run_as(process, || drop((spawn(file_io(|| ())), spawn(write()))));
    while simulation.next_us().is_some_and(|next_us| next_us < simulation.now_us() + 500_000) {
        simulation.step();
    }
    simulation.end(process, true);
    assert_eq!(disk.0.take(), [("work", false), ("write", false), ("work", true), ("work", true)]);
}
