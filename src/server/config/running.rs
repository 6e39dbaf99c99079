//! Apache servers that run on this machine, and those of their Java options that ringkeeper would not get.
//!
//! Options often come from a service file or a start script, which ringkeeper does not read. The process has them all.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ringkeeper_common::properties;
use ringkeeper_common::terminal::one_line;
use ringkeeper_core::types::ServerId;

use super::environment::Environment;
use super::java_options::{self, JavaOptions};
use super::jvm_options;
use super::keys::{self, Key, Support};
use super::outline::Outline;
use super::secrets;
use super::values::Kind;

/// Main classes of Apache's server.
pub const APACHE_CLASSES: [&str; 2] =
    ["org.apache.zookeeper.server.quorum.QuorumPeerMain", "org.apache.zookeeper.server.ZooKeeperServerMain"];

/// Variables that the JVM itself reads before its command line.
const WEAK_VARIABLES: [&str; 2] = ["JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS"];
/// The variable that it reads after its command line.
const STRONG_VARIABLE: &str = "_JAVA_OPTIONS";
/// Keys that Apache's start scripts set for every server.
const OF_SCRIPTS: [&str; 5] = ["log.dir", "log.file", "log.threshold", "root.logger", "jmx.log4j.disable"];

/// Java's system properties, by name.
pub type SystemProperties = BTreeMap<String, String>;

/// A running Apache server.
#[derive(Clone, Debug)]
pub struct ApacheProcess {
    pub pid: u32,
    /// Its configuration file, as this process can open it.
    pub config: PathBuf,
    /// Its `-D` options.
    pub properties: SystemProperties,
    /// Warnings about its options that set no key, such as agents.
    pub warnings: Vec<String>,
}

impl ApacheProcess {
    /// All that this user can see.
    pub fn all() -> Vec<ApacheProcess> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries.filter_map(|entry| ApacheProcess::read(entry.file_name().to_str()?.parse().ok()?)).collect()
    }

    fn read(pid: u32) -> Option<ApacheProcess> {
        let process = PathBuf::from(format!("/proc/{pid}"));
        let list = |name: &str| -> Vec<String> {
            let bytes = fs::read(process.join(name)).unwrap_or_default();
            bytes.split(|byte| *byte == 0).map(|word| String::from_utf8_lossy(word).into_owned()).collect()
        };
        let reach = |path: &str| reach(pid, Path::new(path));
        let words = list("cmdline");
        // ringkeeper and wrappers such as `sudo` show the class too.
        Path::new(words.first()?).file_name().filter(|program| *program == "java")?;
        let class = words.iter().position(|word| APACHE_CLASSES.contains(&word.as_str()))?;
        let variables = list("environ");
        let variable = |name: &str| {
            let value = variables.iter().find_map(|variable| variable.strip_prefix(name)?.strip_prefix('='));
            jvm_options::split(name, value.unwrap_or_default())
        };
        let typed = words[1..class].iter().cloned();
        let options = WEAK_VARIABLES.into_iter().flat_map(variable).chain(typed).chain(variable(STRONG_VARIABLE));
        let options = jvm_options::expand(options.collect(), reach);
        let properties = options.iter().filter_map(|option| jvm_options::property(option));
        let others = options.iter().filter(|option| !java_options::is_of_zookeeper(option));
        Some(ApacheProcess {
            pid,
            config: reach(words.get(class + 1)?),
            properties: properties.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            warnings: others.filter_map(|option| Some(one_line(&jvm_options::warning(option)?).into_owned())).collect(),
        })
    }

    /// Whether it was started with this configuration file.
    pub fn uses(&self, path: &Path) -> bool {
        identity(path).is_some_and(|file| identity(&self.config) == Some(file))
    }

    /// Its server id, if this user can read it.
    pub fn my_id(&self) -> Option<ServerId> {
        let file = Outline::read(&self.config).ok()?.data_dir()?.join("myid");
        properties::first_line(&fs::read(reach(self.pid, &file)).ok()?).parse().ok().map(ServerId)
    }

    /// Its resident memory. `None` if it has ended.
    pub fn resident_bytes(&self) -> Option<u64> {
        let pages = fs::read_to_string(format!("/proc/{}/statm", self.pid)).ok()?;
        Some(pages.split(' ').nth(1)?.parse::<u64>().ok()? * rustix::param::page_size() as u64)
    }
}

/// The path of a file of another process, which may run in a container and have another working directory.
pub fn reach(pid: u32, path: &Path) -> PathBuf {
    let inside = match path.strip_prefix("/") {
        Ok(path) => Path::new(&format!("/proc/{pid}/root")).join(path),
        Err(_) => Path::new(&format!("/proc/{pid}/cwd")).join(path),
    };
    let plain = inside.canonicalize().ok().filter(|plain| identity(plain) == identity(&inside));
    // A relative path would name a file in the working directory of this process.
    plain.unwrap_or_else(|| if inside.exists() || path.is_relative() { inside } else { path.to_owned() })
}

fn identity(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|file| (file.dev(), file.ino()))
}

/// A Java option of a running server that ringkeeper would not get from the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostOption {
    /// The name of the system property.
    pub name: String,
    /// Its name in zoo.cfg.
    pub key: String,
    pub(super) value: String,
    /// The value for messages; secrets are hidden.
    pub shown: String,
    pub loss: Loss,
}

/// What it means to lose an option.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loss {
    /// A line in zoo.cfg keeps its effect.
    NeedsLine,
    /// ringkeeper does not start with it or does not enforce it, for this reason.
    Refused(String),
    /// It would have no effect on ringkeeper, for this reason.
    NoEffect(&'static str),
}

impl LostOption {
    /// Whether ringkeeper would behave differently in a way that matters.
    pub fn matters(&self) -> bool {
        !matches!(self.loss, Loss::NoEffect(_))
    }

    /// The option, and what to do about it.
    pub fn advice(&self) -> String {
        let LostOption { name, key, shown, .. } = self;
        let advice = match &self.loss {
            Loss::NeedsLine if *shown != self.value => {
                format!("-D{name}: add the key {key} with the same secret value")
            }
            Loss::NeedsLine => format!("-D{name}={shown}: add the line {}", properties::line(key, shown)),
            Loss::Refused(why) => format!("-D{name}={shown} is not supported: {why}"),
            Loss::NoEffect(why) => format!("-D{name}={shown} has no effect: {why}"),
        };
        one_line(&advice).into_owned()
    }
}

/// Those of a server's `properties` that the configuration at `path` and its Java options lack.
pub fn lost_options(running: &SystemProperties, path: &Path, environment: &Environment) -> Vec<LostOption> {
    let file = properties::read(path).ok().and_then(|text| properties::parse(&text).ok()).unwrap_or_default();
    let options = JavaOptions::find(path, environment).unwrap_or_default().options;
    let lost = |(name, value): (&String, &String)| {
        let key = jvm_options::key_of(name).filter(|key| !OF_SCRIPTS.contains(key))?;
        let known = keys::find(key);
        if known.is_some_and(Key::is_native) {
            return None;
        }
        let is_it = |other: &str| {
            let single = known.filter(|known| known.family().is_none());
            other == key || single.is_some_and(|known| known.aliases.contains(&other))
        };
        let line = file.entries.iter().find(|line| is_it(&line.key)).map(|line| &line.value);
        let option = options.iter().rfind(|option| is_it(&option.key)).map(|option| &option.value);
        // In Apache too, a line overrides an option, but only one with the prefix `zookeeper.`.
        let is_overridden = line.is_some() && key != name;
        let is_kept = match line.or(option) {
            Some(kept) => is_overridden || is_same(known, kept, value),
            None => known.is_some_and(|known| is_same(Some(known), known.default, value)),
        };
        if is_kept {
            return None;
        }
        let shown = secrets::shown(key, value).to_owned();
        let loss = loss(known, key, value)?;
        Some(LostOption { name: name.clone(), key: key.to_owned(), value: value.clone(), shown, loss })
    };
    running.iter().filter_map(lost).collect()
}

fn is_same(key: Option<&Key>, one: &str, other: &str) -> bool {
    match key.map(|key| key.kind) {
        Some(kind @ Kind::Int { .. }) => {
            one == other || kind.int(one).is_ok_and(|one| kind.int(other).ok() == Some(one))
        }
        Some(Kind::Flag | Kind::Bool) => one.eq_ignore_ascii_case(other),
        _ => one == other,
    }
}

/// `None` if ringkeeper always behaves as the option says.
fn loss(key: Option<&Key>, name: &str, value: &str) -> Option<Loss> {
    let Some(key) = key else {
        return Some(match keys::is_about_security(name) {
            true => Loss::Refused(keys::NOT_ENFORCED.to_owned()),
            false => Loss::NoEffect("ringkeeper does not know this key"),
        });
    };
    if let Some(why) = key.lost_protection(value) {
        return Some(Loss::Refused(why));
    }
    let is_valid = key.kind.check(name, value).is_ok();
    Some(match key.support {
        Support::NoEffect(why) => Loss::NoEffect(why),
        Support::Refused(_) if is_valid && matches!(key.kind, Kind::Word(_)) => return None,
        Support::Refused(why) | Support::RefusedInEnsemble(why) => Loss::Refused(why.to_owned()),
        _ if is_valid => Loss::NeedsLine,
        _ if key.kind.instead().is_some() => Loss::NoEffect("the value is invalid, also for Apache"),
        _ if matches!(key.kind, Kind::Word(_)) => Loss::Refused("Java classes cannot be loaded".to_owned()),
        _ => Loss::Refused(format!("allowed: {}", key.kind)),
    })
}

#[cfg(test)]
mod tests {
    use ringkeeper_testkit::TempDir;

    use super::*;

    #[test]
    fn a_relative_path_of_a_hidden_process_is_not_one_of_this_process() {
        assert!(Path::new("Cargo.toml").exists());
        assert!(!reach(u32::MAX, Path::new("Cargo.toml")).exists());
    }

    #[track_caller]
    fn check(file: &str, flags: &str, running: &[(&str, &str)], expected: &[&str]) {
        let scratch = TempDir::new();
        let path = scratch.write("zoo.cfg", file);
        let environment = Environment::new(&[("JVMFLAGS", flags)], scratch.path(), Path::new("/p"));
        let running = running.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let found: Vec<String> = lost_options(&running, &path, &environment).iter().map(LostOption::advice).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn a_misread_security_option_of_the_running_server_is_named() {
        let expected = "-Dzookeeper.ssl.crl=yes is not supported: Apache reads this as false, which gives no protection. \
                        Write ssl.crl=true, or ssl.crl=false to keep that effect";
        check("", "", &[("zookeeper.ssl.crl", "yes")], &[expected]);
        check("ssl.crl=true", "", &[("zookeeper.ssl.crl", "yes")], &[]);
    }

    #[test]
    fn an_option_is_lost_unless_ringkeeper_gets_the_same_value() {
        let large = [("jute.maxbuffer", "4194304")];
        let lost = ["-Djute.maxbuffer=4194304: add the line jute.maxbuffer=4194304"];
        check("", "", &large, &lost);
        check("jute.maxbuffer=2000000", "", &large, &lost);
        check("jute.maxbuffer=0x400000", "", &large, &[]);
        check("", "-Djute.maxbuffer=4194304", &large, &[]);
        check("snapCount=7", "", &[("zookeeper.snapCount", "5")], &[]);
        let harmless = [("zookeeper.enforceQuota", "FALSE"), ("zookeeper.log.dir", "/l"), ("user.language", "de")];
        check("", "", &harmless, &[]);
        for name in ["zookeeper.ssl.new", "com.sun.net.ssl.checkRevocation"] {
            check("", "", &[(name, "true")], &[&format!("-D{name}=true is not supported: {}", keys::NOT_ENFORCED)]);
        }
    }

    #[test]
    fn the_advised_line_has_the_value_of_the_option() {
        for (key, value) in [("superUser", "CN=é\\,\u{1b}[2J\nx=1\\"), ("superUser.a:b c", "=x")] {
            let running = SystemProperties::from([(format!("zookeeper.{key}"), value.to_owned())]);
            let advice = lost_options(&running, Path::new("/none/zoo.cfg"), &Environment::default())[0].advice();
            assert_eq!(one_line(&advice), advice);
            let line = advice.split_once("add the line ").unwrap().1;
            assert_eq!(properties::parse(line.as_bytes()).unwrap().get(key), Some(value));
        }
    }

    #[test]
    fn secrets_are_hidden_and_foreign_classes_are_refused() {
        let key = "DigestAuthenticationProvider.superDigest";
        let expected = format!("-Dzookeeper.{key}: add the key {key} with the same secret value");
        check("", "", &[(&format!("zookeeper.{key}"), "super:abc")], &[&expected]);
        let expected = "-Dzookeeper.authProvider.1=com.own.Auth is not supported: Java classes cannot be loaded";
        check("", "", &[("zookeeper.authProvider.1", "com.own.Auth")], &[expected]);
    }
}
