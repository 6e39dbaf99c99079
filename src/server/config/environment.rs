//! The environment of the process. The configuration gets variables, the working directory and the affinity mask as an
//! [`Environment`]. Only `KRB5_CONFIG`, and the variables that `envi` prints, are read directly.

use std::collections::BTreeMap;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use super::error::ConfigError;
use crate::config::placement::{CoreId, CoreLocation, Cores, parse_cores};

/// Default name of the configuration file.
pub const DEFAULT_FILE: &str = "zoo.cfg";

/// The environment of a process, read once.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    variables: BTreeMap<String, String>,
    pub working_dir: PathBuf,
    pub program: PathBuf,
}

impl Environment {
    /// Reads the environment of this process.
    ///
    /// Errors: the system does not report the program's path.
    pub fn of_this_process() -> io::Result<Environment> {
        Ok(Environment {
            variables: std::env::vars_os()
                .map(|(name, value)| (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()))
                .collect(),
            // A deleted directory has no path, and only relative paths need it.
            working_dir: std::env::current_dir().unwrap_or_default(),
            program: std::env::current_exe()?,
        })
    }

    /// An environment for a test or a tool.
    pub fn new(variables: &[(&str, &str)], working_dir: &Path, program: &Path) -> Environment {
        Environment {
            variables: variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect(),
            working_dir: working_dir.to_path_buf(),
            program: program.to_path_buf(),
        }
    }

    /// The variable's value; an empty one counts as unset, as in zkServer.sh.
    pub fn get(&self, name: &str) -> Option<&str> {
        let value = self.variables.get(name).map(String::as_str);
        value.filter(|value| !value.is_empty())
    }

    pub(super) fn variables(&self) -> impl Iterator<Item = (&str, &str)> {
        self.variables.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// A copy in which the variable has this value.
    pub fn with(&self, name: &str, value: &str) -> Environment {
        let mut changed = self.clone();
        changed.variables.insert(name.to_owned(), value.to_owned());
        changed
    }

    /// Gives a command this environment's values of some variables.
    pub fn pass<'a>(&self, names: impl IntoIterator<Item = &'a str>, command: &mut Command) {
        for name in names {
            match self.variables.get(name) {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
    }

    /// `HOSTNAME`, as bash sets it.
    pub fn host_name(&self) -> String {
        self.get("HOSTNAME").unwrap_or(&rustix::system::uname().nodename().to_string_lossy()).to_owned()
    }

    /// The directories in which zkServer.sh looks for a configuration by default.
    pub(super) fn installed_dirs(&self) -> [PathBuf; 2] {
        let prefix = self.program.ancestors().nth(2).unwrap_or(Path::new("/"));
        [prefix.join("conf"), prefix.join("etc/zookeeper")]
    }

    /// Finds the configuration file for `argument`.
    ///
    /// A name with a `/` is used as a path. Any other name, by default the variable `ZOOCFG` or else `zoo.cfg`, is
    /// looked up in `ZOOCFGDIR` if that is set. Otherwise the first existing file of these is used: the working
    /// directory (only for a name given as argument), its `conf/`, `../conf` and `../etc/zookeeper` beside the
    /// program's directory, `/etc/zookeeper/conf`, `/etc/zookeeper`.
    ///
    /// Errors: [`ConfigError::NotFound`].
    ///
    /// Source: zkEnv.sh and zkServer.sh; `conf/` and `/etc/zookeeper` are additions.
    pub(super) fn locate(&self, argument: Option<&str>) -> Result<PathBuf, ConfigError> {
        let name = argument.or_else(|| self.get("ZOOCFG")).unwrap_or(DEFAULT_FILE);
        let directory = self.get("ZOOCFGDIR").map(Path::new);
        let looked_at: Vec<PathBuf> = if name.contains('/') {
            let mut paths = vec![PathBuf::from(name)];
            if argument.is_none()
                && !name.starts_with('/')
                && let Some(directory) = directory
            {
                paths.push(directory.join(name));
            }
            paths
        } else if let Some(directory) = directory {
            vec![directory.join(name)]
        } else {
            let of_system = ["/etc/zookeeper/conf", "/etc/zookeeper"].map(PathBuf::from);
            let dirs = ["conf".into()].into_iter().chain(self.installed_dirs()).chain(of_system);
            argument.map(PathBuf::from).into_iter().chain(dirs.map(|dir| dir.join(name))).collect()
        };
        looked_at
            .iter()
            .find(|path| self.working_dir.join(path).is_file())
            .cloned()
            .ok_or(ConfigError::NotFound { looked_at })
    }
}

/// The cores that this process may use.
///
/// Errors: those of `sched_getaffinity`.
pub fn allowed_cores() -> io::Result<Cores> {
    let set = rustix::thread::sched_getaffinity(None)?;
    let allowed: Vec<CoreId> =
        (0..rustix::thread::CpuSet::MAX_CPU).filter(|core| set.is_set(*core)).map(CoreId).collect();
    // This includes the quotas of control groups, and of those above this process' own.
    let quota = std::thread::available_parallelism().map_or(allowed.len(), NonZero::get).min(allowed.len());
    let host = crc32fast::hash(rustix::system::uname().nodename().to_bytes()) as usize;
    let system = Path::new("/sys/devices/system");
    let is_in_container = std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
        || ["/.dockerenv", "/run/.containerenv"].iter().any(|marker| Path::new(marker).exists());
    // A container cannot see whether its cores are exclusive. A small part of the machine usually is.
    let has_most = read_cores(&system.join("cpu/online")).is_some_and(|online| 2 * allowed.len() > online.len());
    let topology = read_topology(system, &allowed).unwrap_or_default();
    Ok(Cores { allowed, quota, host, topology, is_in_shared_pool: is_in_container && has_most })
}

/// The locations of cores, from `/sys/devices/system`. A kernel without NUMA lists no nodes.
fn read_topology(system: &Path, cores: &[CoreId]) -> Option<BTreeMap<CoreId, CoreLocation>> {
    let nodes = read_cores(&system.join("node/online")).unwrap_or_default().into_iter();
    let nodes: Vec<(usize, Vec<CoreId>)> = nodes
        .filter_map(|CoreId(node)| Some((node, read_cores(&system.join(format!("node/node{node}/cpulist")))?)))
        .collect();
    let locate = |core: &CoreId| {
        let siblings = read_cores(&system.join(format!("cpu/cpu{core}/topology/thread_siblings_list")))?;
        let node = nodes.iter().find(|(_, cores)| cores.contains(core)).map_or(0, |(node, _)| *node);
        Some((*core, CoreLocation { node, physical: *siblings.first()? }))
    };
    cores.iter().map(locate).collect()
}

fn read_cores(list: &Path) -> Option<Vec<CoreId>> {
    parse_cores(&fs::read_to_string(list).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use ringkeeper_testkit::TempDir;

    use super::*;

    #[test]
    fn the_topology_is_read_whole_or_not_at_all() {
        let system = TempDir::new();
        system.write("cpu/cpu2/topology/thread_siblings_list", "0,2\n");
        let location = |node| Some(BTreeMap::from([(CoreId(2), CoreLocation { node, physical: CoreId(0) })]));
        assert_eq!(read_topology(system.path(), &[CoreId(2)]), location(0));
        for (file, list) in [("online", "0-1\n"), ("node0/cpulist", "\n"), ("node1/cpulist", "0-3\n")] {
            system.write(&format!("node/{file}"), list);
        }
        assert_eq!(read_topology(system.path(), &[CoreId(2)]), location(1));
        assert_eq!(read_topology(system.path(), &[CoreId(2), CoreId(3)]), None);
    }

    #[test]
    fn the_configuration_is_found_like_zkserver_does() {
        let scratch = TempDir::new();
        for file in ["here.cfg", "conf/zoo.cfg", "conf/both.cfg", "both.cfg", "c/zoo.cfg", "opt/conf/opt.cfg"] {
            scratch.write(file, "");
        }
        let root = scratch.path().display().to_string();
        let check = |variables: &[(&str, &str)], argument: Option<&str>, expected: &str| {
            let program = scratch.path().join("opt/bin/ringkeeper");
            let environment = Environment::new(variables, scratch.path(), &program);
            let found = match environment.locate(argument) {
                Ok(path) => path.display().to_string(),
                Err(error) => error.to_string(),
            };
            assert_eq!(found.replace(&root, "@"), expected, "{variables:?} {argument:?}");
        };
        check(&[], None, "conf/zoo.cfg");
        check(&[], Some("here.cfg"), "here.cfg");
        check(&[], Some("both.cfg"), "both.cfg");
        check(&[], Some("conf/both.cfg"), "conf/both.cfg");
        check(&[], Some("opt.cfg"), "@/opt/bin/../conf/opt.cfg".replace("bin/../", "").as_str());
        check(&[("ZOOCFGDIR", "c")], None, "c/zoo.cfg");
        check(&[("ZOOCFGDIR", "c"), ("ZOOCFG", "both.cfg")], None, "no configuration file; looked at c/both.cfg");
        check(&[("ZOOCFGDIR", "conf"), ("ZOOCFG", "both.cfg")], None, "conf/both.cfg");
        check(&[("ZOOCFGDIR", "conf")], Some("./here.cfg"), "./here.cfg");
        check(&[("ZOOCFGDIR", "")], None, "conf/zoo.cfg");
        check(
            &[],
            Some("none.cfg"),
            "no configuration file; looked at none.cfg, conf/none.cfg, @/opt/conf/none.cfg, \
             @/opt/etc/zookeeper/none.cfg, /etc/zookeeper/conf/none.cfg, /etc/zookeeper/none.cfg",
        );
        let error = |argument, dir: &str| {
            let environment = Environment::new(&[("ZOOCFGDIR", dir)], scratch.path(), Path::new("/p"));
            environment.locate(argument).unwrap_err().to_string()
        };
        let dir = scratch.path();
        let file = scratch.path().join("here.cfg");
        assert!(error(dir.to_str(), "").ends_with("is a directory, so name the file in it"));
        assert!(error(None, file.to_str().unwrap()).ends_with("here.cfg is a file, so name its directory"));
    }
}
