//! A server with its own directory and port.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::{self, Read, Write as _};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr as UnixAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

use super::isolation::isolate;
use super::locked_memory::{RingPermit, is_locked_memory_scarce};
use super::{
    Client, Need, SESSION_TIMEOUT_MS, WAIT_TIMEOUT, built_programs_dir, create, open_session, program_path, wait_for,
};

/// A directory below the build directory, on a real disk. It is deleted when the value is dropped, unless the test
/// fails.
pub struct Dir(PathBuf);

impl Dir {
    #[expect(clippy::new_without_default, reason = "it creates a directory")]
    pub fn new() -> Dir {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let test = thread::current().name().unwrap_or("unnamed").replace("::", "-");
        let path = SCRATCH.with_borrow(|dir| dir.join(format!("{test}-{}-{number}", std::process::id())));
        let _ = fs::remove_dir_all(&path);
        fs::create_dir_all(&path).expect("the build directory can be written to");
        Dir(path)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Writes a file and the directories above it.
    pub fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.join(name);
        fs::create_dir_all(path.parent().expect("below the directory")).expect("it can be made");
        fs::write(&path, text).expect("it can be written");
        path
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        if thread::panicking() {
            println!("kept for a look: {}", self.0.display());
        } else {
            let _ = fs::remove_dir_all(&self.0);
        }
    }
}

thread_local! {
    /// See [`use_disk_with_room`].
    static SCRATCH: RefCell<PathBuf> = RefCell::new(built_programs_dir().with_file_name("tmp").join("it"));
}

/// For a test that expects a server without problems. An almost full disk is one, so the test's further directories
/// move to another file system if necessary. Returns whether one has room.
pub(crate) fn use_disk_with_room() -> bool {
    /// The server wants a tenth of the disk or 5 GiB. These have a margin for the other tests' files.
    const FREE_FRACTION: u64 = 7;
    const FREE_BYTES: u64 = 8 << 30;
    let has_room = |dir: &PathBuf| {
        let system = dir.ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok());
        system.is_some_and(|it| it.f_bavail > it.f_blocks / FREE_FRACTION || it.f_bavail * it.f_frsize > FREE_BYTES)
    };
    let dirs = [SCRATCH.with_borrow(PathBuf::clone), std::env::temp_dir(), "/dev/shm".into()];
    dirs.into_iter().find(has_room).map(|dir| SCRATCH.set(dir)).is_some()
}

/// A port that no other test uses, also while a server restarts. For this, the process binds an abstract Unix socket
/// with the number of the port, which all users and checkouts see. By default, Linux uses other ports for outgoing
/// connections.
pub struct Port {
    pub number: u16,
    _lock: UnixDatagram,
}

impl Port {
    pub fn free() -> Port {
        const RANGE: std::ops::Range<u32> = 10_000..20_000;
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let start = std::process::id().wrapping_mul(131);
        for _ in RANGE {
            let step = COUNT.fetch_add(1, Ordering::Relaxed);
            let number = (RANGE.start + start.wrapping_add(step) % (RANGE.end - RANGE.start)) as u16;
            if let Ok(port) = Port::reserve(number) {
                return port;
            }
        }
        panic!("no port from {RANGE:?} is free");
    }

    fn reserve(number: u16) -> io::Result<Port> {
        let lock = UnixDatagram::bind_addr(&UnixAddr::from_abstract_name(format!("ringkeeper-test-port-{number}"))?)?;
        // The probe does not listen: another thread's new child may hold a copy of it, which would block the port.
        let probe = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        sockopt::set_socket_reuseaddr(&probe, true)?;
        bind(&probe, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, number))?;
        Ok(Port { number, _lock: lock })
    }
}

/// The values of `ringkeeper.flushEngine`.
pub const FLUSH_ENGINES: [&str; 3] = ["direct", "mmap", "thread"];

/// A server with its directory and its port. Dropping it kills the server.
pub struct Server {
    pub dir: Dir,
    port: Port,
    /// The address on which the server listens.
    host: String,
    /// The network namespace of the server. `None` if it is that of the test.
    namespace: Option<String>,
    process: Option<Child>,
    starts: u32,
    ring_permit: Option<RingPermit>,
    /// Commands that a shell runs before it starts the server in its own process. If empty, no shell is used.
    pub prelude: &'static str,
    /// Environment variables of the server, in addition to those of [`isolated_command`](crate::isolated_command).
    pub environment: Vec<(&'static str, PathBuf)>,
}

impl Server {
    /// Creates a server, but does not start it. `settings` are lines of its configuration, and replace default lines.
    pub fn new(settings: &str) -> Server {
        Server::place("127.0.0.1", None, settings)
    }

    /// Like [`Server::new`], with another address and network namespace.
    pub fn place(host: &str, namespace: Option<String>, settings: &str) -> Server {
        // The tests share one process, and some have more connections than the usual soft limit of 1,024 files.
        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("the hard limit allows it");
        let server = Server {
            dir: Dir::new(),
            port: Port::free(),
            host: host.to_owned(),
            namespace,
            process: None,
            starts: 0,
            ring_permit: None,
            prelude: "",
            environment: Vec::new(),
        };
        server.configure(settings);
        server
    }

    /// Creates a server and starts it.
    pub fn run(settings: &str) -> Server {
        let mut server = Server::new(settings);
        server.start();
        server
    }

    /// Creates a server with the same configuration and a copy of the data, but does not start it.
    pub fn copy(&self) -> Server {
        let mut copy = Server::new("");
        copy.prelude = self.prelude;
        let ours = fs::read_to_string(self.config_path()).expect("written by new");
        let moved = ours
            .replace(&self.dir.path().display().to_string(), &copy.dir.path().display().to_string())
            .replace(&format!("clientPort={}", self.port.number), &format!("clientPort={}", copy.port.number));
        fs::write(copy.config_path(), moved).expect("it can be written");
        fs::create_dir_all(copy.log_dir()).expect("it can be made");
        for entry in fs::read_dir(self.log_dir()).expect("it is there") {
            let entry = entry.expect("it can be read");
            fs::copy(entry.path(), copy.log_dir().join(entry.file_name())).expect("it can be copied");
        }
        copy
    }

    /// Replaces the configuration. The variable `RINGKEEPER_TEST_RUNTIME` sets `ringkeeper.runtime`.
    ///
    /// The server has an ordering shard and three client shards, unless `settings` name cores or shards, or the
    /// variable `RINGKEEPER_TEST_PLACEMENT` is `default`.
    pub fn configure(&self, settings: &str) {
        let runtime = std::env::var("RINGKEEPER_TEST_RUNTIME");
        let mut usual = runtime.map_or(String::new(), |runtime| format!("ringkeeper.runtime={runtime}\n"));
        let names_cores = ["cores", "clientCores", "broadcastCore"].map(|key| format!("ringkeeper.{key}="));
        let is_default = std::env::var("RINGKEEPER_TEST_PLACEMENT").is_ok_and(|placement| placement == "default");
        if !is_default && !names_cores.iter().any(|key| settings.contains(key)) {
            usual.push_str("ringkeeper.clientShards=3\n");
        }
        let usual = format!(
            "{usual}tickTime=2000\ndataDir={}\nclientPort={}\nclientPortAddress={}\nmaxClientCnxns=0\n\
             ringkeeper.segmentBytes=1048576\nringkeeper.logRetentionBytes=0\nadmin.enableServer=false\n\
             maxSessionTimeout={SESSION_TIMEOUT_MS}\n",
            self.dir.path().join("data").display(),
            self.port.number,
            self.host
        );
        let is_set = |key: &str| settings.lines().any(|line| line.split('=').next() == Some(key));
        let mut text: String = usual
            .lines()
            .filter(|line| !is_set(line.split('=').next().unwrap_or_default()))
            .map(|line| format!("{line}\n"))
            .collect();
        text.push_str(settings);
        self.dir.write("zoo.cfg", &text);
    }

    /// Sets the flush engine for the next start. The engines take turns, unless `RINGKEEPER_TEST_ENGINE` names one.
    pub fn choose_engine(&self, turn: u64) {
        let named = std::env::var("RINGKEEPER_TEST_ENGINE");
        let engine = named.as_deref().unwrap_or(FLUSH_ENGINES[turn as usize % FLUSH_ENGINES.len()]);
        self.set_engine(Some(engine));
    }

    /// Sets the flush engine for the next start. `None` leaves the choice to the server.
    pub fn set_engine(&self, engine: Option<&str>) {
        const KEY: &str = "ringkeeper.flushEngine";
        println!("{} flushes with {}", self.address(), engine.unwrap_or("the default engine"));
        let line = engine.map(|engine| format!("{KEY}={engine}\n")).unwrap_or_default();
        self.dir.write("zoo.cfg", &(self.config_without(KEY) + &line));
    }

    /// Sets `dataLogDir` for the next start: a directory with this name in `dataDir`, so that one disk has both.
    pub fn set_log_dir(&self, name: &str) {
        let line = format!("dataLogDir={}\n", self.dir.path().join("data").join(name).display());
        self.dir.write("zoo.cfg", &(self.config_without("dataLogDir") + &line));
    }

    /// Lets the server choose the number of its shards.
    pub fn use_default_placement(&self) {
        self.dir.write("zoo.cfg", &self.config_without("ringkeeper.clientShards"));
    }

    fn config_without(&self, key: &str) -> String {
        let text = fs::read_to_string(self.config_path()).expect("it was written");
        text.lines().filter(|line| line.split('=').next() != Some(key)).map(|line| format!("{line}\n")).collect()
    }

    /// Shows the server the files of a control group with this limit, which nothing enforces. Needs `unshare --mount`.
    pub fn pretend_memory(&mut self, bytes: u64) {
        self.dir.write("memory.max", &bytes.to_string());
        std::fs::create_dir(self.dir.path().join("memory")).expect("it is new");
        self.dir.write("memory/memory.limit_in_bytes", &bytes.to_string());
        self.prelude = "exec unshare --mount sh -c 'mount --bind . /sys/fs/cgroup && exec \"$@\"' sh \"$@\"";
    }

    pub fn config_path(&self) -> PathBuf {
        self.dir.path().join("zoo.cfg")
    }

    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.port.number)
    }

    pub fn port(&self) -> u16 {
        self.port.number
    }

    /// The directory of the log and the snapshots.
    pub fn log_dir(&self) -> PathBuf {
        self.dir.path().join("data/version-2")
    }

    /// For a test that needs io_uring. If locked memory is scarce, waits until no server of another test uses it.
    pub fn reserve_io_uring(&mut self) {
        while is_locked_memory_scarce() && self.ring_permit.is_none() {
            thread::sleep(Duration::from_millis(1));
            self.ring_permit = RingPermit::try_take();
        }
    }

    /// Starts the server and waits until it serves clients.
    #[track_caller]
    pub fn start(&mut self) {
        self.spawn();
        let address = self.address();
        wait_for("the server to serve", || {
            if let Some(code) = self.exit_code() {
                panic!("the server ended with {code:?} instead of serving:\n{}", self.printed());
            }
            try_ask(&address, "srvr").filter(|answer| answer.contains("Mode:"))
        });
    }

    /// Starts the server without waiting for it.
    pub fn spawn(&mut self) {
        assert!(self.process.is_none(), "it runs already");
        self.starts += 1;
        let out = File::create(self.out_path()).expect("its output can be kept");
        let err = out.try_clone().expect("a descriptor can be had");
        if is_locked_memory_scarce() && self.ring_permit.is_none() {
            self.ring_permit = RingPermit::try_take();
        }
        let may_lock_memory = !is_locked_memory_scarce() || self.ring_permit.is_some();
        let program = program_path("ringkeeper");
        let mut command = if !self.prelude.is_empty() {
            let mut shell = isolate("sh", may_lock_memory);
            shell.args(["-c", &format!("{}; exec \"$@\"", self.prelude), "sh", &program]);
            shell
        } else if let Some(namespace) = &self.namespace {
            // `ip` replaces itself with the program, so our child process is the server.
            let mut ip = isolate("ip", may_lock_memory);
            ip.args(["netns", "exec", namespace, &program]);
            ip
        } else {
            isolate(program, may_lock_memory)
        };
        command.arg("start-foreground").arg(self.config_path()).current_dir(self.dir.path());
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command.stdout(out).stderr(err);
        self.process = Some(command.spawn().expect("the program can be run"));
    }

    /// Starts a server that is expected to end by itself. Returns its exit code and what it printed.
    #[track_caller]
    pub fn start_in_vain(&mut self) -> (Option<i32>, String) {
        self.spawn();
        let code = self.wait_for_end();
        (code, self.printed())
    }

    /// Waits until the server ends by itself. Returns its exit code.
    #[track_caller]
    pub fn wait_for_end(&mut self) -> Option<i32> {
        let code = wait_for("the server to end", || self.exit_code());
        self.process = None;
        code
    }

    /// `Some` if the server has ended. The inner value is `None` if a signal ended it.
    pub fn exit_code(&mut self) -> Option<Option<i32>> {
        let process = self.process.as_mut()?;
        process.try_wait().expect("it is our child").map(|status| status.code())
    }

    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Sends SIGKILL, and waits until the server has ended.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().expect("it is our child");
            process.wait().expect("it is our child");
        }
    }

    /// Sends SIGTERM, and waits until the server has ended with exit code 0.
    #[track_caller]
    pub fn stop(&mut self) {
        kill_process(self.pid(), Signal::TERM).expect("it runs");
        assert_eq!(self.wait_for_end(), Some(0), "{}", self.printed());
    }

    /// Suspends the server, and waits until all its threads have stopped: SIGSTOP does not act at once.
    pub fn freeze(&self) {
        kill_process(self.pid(), Signal::STOP).expect("it runs");
        let is_stopped = |task: fs::DirEntry| {
            let stat = fs::read_to_string(task.path().join("stat")).ok();
            stat.is_none_or(|stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T')))
        };
        wait_for("the server to stop", || {
            let tasks = fs::read_dir(format!("/proc/{}/task", self.pid().as_raw_nonzero())).expect("it runs");
            tasks.flatten().all(is_stopped).then_some(())
        });
    }

    /// Lets a frozen server continue.
    pub fn thaw(&self) {
        kill_process(self.pid(), Signal::CONT).expect("it runs");
    }

    pub fn pid(&self) -> Pid {
        Pid::from_child(self.process.as_ref().expect("it runs"))
    }

    /// The output of the server since its last start, with all lines that it has logged until now.
    pub fn printed(&self) -> String {
        if let Some(process) = &self.process {
            wait_for_log(process.id());
        }
        fs::read_to_string(self.out_path()).unwrap_or_default()
    }

    pub fn client(&self) -> Client {
        open_session(&self.address(), SESSION_TIMEOUT_MS)
    }

    /// The server's own memory in bytes, without mapped files.
    pub fn resident_bytes(&self) -> u64 {
        self.status("RssAnon:") * 1024
    }

    /// From the next start on, the allocator returns freed memory at once. It would keep that for some seconds, so
    /// [`Server::resident_bytes`] would depend on the machine's speed.
    pub fn keep_only_live_memory(&mut self) {
        self.environment.push(("_RJEM_MALLOC_CONF", "dirty_decay_ms:0,thp:never".into()));
    }

    /// The greatest resident size so far in bytes, with mapped files.
    pub fn peak_bytes(&self) -> u64 {
        self.status("VmHWM:") * 1024
    }

    /// The memory that counts against the limit on locked memory, in bytes.
    pub fn pinned_bytes(&self) -> u64 {
        self.status("VmPin:") * 1024
    }

    /// Whether the kernel may give the process huge pages.
    pub fn may_use_huge_pages(&self) -> bool {
        self.status("THP_enabled:") == 1
    }

    /// A number in `/proc/PID/status`.
    fn status(&self, key: &str) -> u64 {
        let path = format!("/proc/{}/status", self.pid().as_raw_nonzero());
        let status = fs::read_to_string(path).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix(key)).expect("a line");
        line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number")
    }

    fn out_path(&self) -> PathBuf {
        self.dir.path().join(format!("out.{}", self.starts))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            let printed = self.printed();
            let lines: Vec<&str> = printed.lines().collect();
            println!("the server's last words:\n{}", lines[lines.len().saturating_sub(20)..].join("\n"));
        }
    }
}

/// Waits until the thread that writes the log lines of a process sleeps, because it has written all of them.
fn wait_for_log(pid: u32) {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let state = |stat: &Path| fs::read_to_string(stat).ok()?.split_once(" (log) ")?.1.chars().next();
    if let Some(log) = tasks.map(|task| task.path().join("stat")).find(|stat| state(stat).is_some()) {
        wait_for("the log to be written", || state(&log).is_none_or(|state| state == 'S').then_some(()));
    }
}

/// Configurations that serve clients on the core that orders writes, and on another core if there is one.
pub fn shard_settings() -> &'static [&'static str] {
    if Need::TwoCores.check() { &["", "ringkeeper.broadcastCore=0\nringkeeper.clientCores=1\n"] } else { &[""] }
}

/// The answer to a four-letter word.
#[track_caller]
pub fn ask(address: &str, word: &str) -> String {
    wait_for(word, || try_ask(address, word))
}

pub fn try_ask(address: &str, word: &str) -> Option<String> {
    try_ask_for(address, word, WAIT_TIMEOUT)
}

/// Waits at most `patience` for the connection, and for each part of the answer.
pub fn try_ask_for(address: &str, word: &str, timeout: Duration) -> Option<String> {
    let mut stream = TcpStream::connect_timeout(&address.parse().ok()?, timeout).ok()?;
    stream.set_read_timeout(Some(timeout)).ok()?;
    stream.write_all(word.as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}

/// A server, and a znode on it for one test of the protocol.
pub struct Place {
    pub address: String,
    /// The path of the znode. All clients may change it, and it has no children at first.
    pub root: String,
}

impl Place {
    fn new(address: String) -> Place {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_nanos();
        let root = format!("/point-{}-{now}", std::process::id());
        Client::connect(&address).call(&create(&root, Some(b""))).ok();
        Place { address, root }
    }

    pub fn client(&self) -> Client {
        open_session(&self.address, SESSION_TIMEOUT_MS)
    }

    /// A path below the root.
    pub fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.root)
    }
}

/// Runs the check on a new ringkeeper server, and on the Apache server at the address in `RINGKEEPER_TEST_APACHE`.
///
/// The shortest session timeout is 400 ms on ringkeeper, and two ticks on Apache.
pub fn everywhere(check: impl Fn(&Place)) {
    everywhere_with("tickTime=200\n", "RINGKEEPER_TEST_APACHE", check);
}

/// Like [`everywhere`], with these settings for ringkeeper. `variable` contains the address of the Apache server.
pub fn everywhere_with(settings: &str, variable: &str, check: impl Fn(&Place)) {
    let server = Server::run(settings);
    check(&Place::new(server.address()));
    drop(server);
    if let Ok(address) = std::env::var(variable) {
        println!("now against {address}");
        check(&Place::new(address));
    }
}

/// Runs `work` in a thread in which the system calls of io_uring fail with `errno`. They also fail in programs that the
/// thread starts.
pub fn without_ring<T: Send>(errno: i32, work: impl FnOnce() -> T + Send) -> T {
    without_system_calls([libc::SYS_io_uring_setup, libc::SYS_io_uring_enter, libc::SYS_io_uring_register], errno, work)
}

/// Like [`without_ring`], for any system calls.
pub fn without_system_calls<T: Send>(
    calls: impl IntoIterator<Item = i64>,
    errno: i32,
    work: impl FnOnce() -> T + Send,
) -> T {
    let arch = std::env::consts::ARCH.try_into().expect("seccompiler knows it");
    let refused = calls.into_iter().map(|call| (call, Vec::new())).collect();
    let filter = SeccompFilter::new(refused, SeccompAction::Allow, SeccompAction::Errno(errno as u32), arch);
    let filter: BpfProgram = filter.and_then(TryInto::try_into).expect("it is a filter");
    // The result is kept for all tests, so the first check must not run under the filter.
    is_locked_memory_scarce();
    // A thread cannot remove its filter, so `work` runs in a new thread.
    thread::scope(|scope| {
        let thread = scope.spawn(|| {
            seccompiler::apply_filter(&filter).expect("the kernel has seccomp");
            work()
        });
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
