//! The variables that zkServer.sh would have: those of the process, changed by the environment files.
//!
//! This module and `tools/zkEnv.sh` must read the same files in the same order.

use std::fs;
use std::path::{Path, PathBuf};

use super::environment::{DEFAULT_FILE, Environment};
use super::error::{ConfigError, KeyLocation, Warning};
use super::jvm_options::{self, OPTION_VARIABLES, is_read_by_java, path_of};
use super::keys::{self, Key};
use super::shell::{Evaluator, GAP, HARMLESS_OPTIONS, ShellValue, Unreadable, is_harmless_option};
use super::variable_names::{LIBRARY_VARIABLES, LOCATION_VARIABLES, is_optional, of_the_server, ours};
use super::{Config, Effective};

/// Set by `tools/zkEnv.sh`, which has already run the files, so their variables are in the environment.
const FILES_WERE_RUN: &str = "RINGKEEPER_ENVIRONMENT_READ";
/// Replaces unknown text in an option.
const ELLIPSIS: &str = "...";

#[derive(Debug)]
pub struct Variables {
    shell: Evaluator,
    unreadable: Option<Unreadable>,
    /// The directory whose files count.
    dir: Option<PathBuf>,
}

/// Like `Environment::locate`, but environment files may select another configuration file. With the returned
/// environment, [`Variables::read`] finds those files again.
pub fn locate(environment: &Environment, argument: Option<&str>) -> Result<(PathBuf, Environment), ConfigError> {
    let first = environment.locate(argument);
    let variables = Variables::read(first.as_deref().unwrap_or(&Path::new("conf").join(DEFAULT_FILE)), environment);
    let mut changed = environment.clone();
    for name in LOCATION_VARIABLES {
        if let Some((value, KeyLocation::Line(..))) = variables.get_with_place(name) {
            changed = changed.with(name, &value);
        }
    }
    let path = changed.locate(argument)?;
    let named = environment.get("ZOOCFGDIR").map(|dir| environment.working_dir.join(dir));
    Ok(match variables.dir.filter(|dir| named.as_ref() != Some(dir) && !first.is_ok_and(|first| first == path)) {
        Some(dir) => (path, environment.with("ZOOCFGDIR", &dir.to_string_lossy())),
        None => (path, environment.clone()),
    })
}

impl Variables {
    /// Reads the files of the first directory that has any: `ZOOCFGDIR`, that of `config`, or the default of
    /// zkServer.sh.
    pub fn read(config: &Path, environment: &Environment) -> Variables {
        let mut shell = Evaluator::new(&environment.working_dir);
        for (name, value) in environment.variables() {
            shell.inherit(name, value);
        }
        let mut variables = Variables { shell, unreadable: None, dir: None };
        let named = environment.get("ZOOCFGDIR").map(|dir| environment.working_dir.join(dir));
        let beside = environment.working_dir.join(config).parent().map(Path::to_owned);
        let installed = environment.installed_dirs().into_iter().find(|dir| named.is_none() && dir.exists());
        let dirs: Vec<PathBuf> = [named, beside, installed].into_iter().flatten().collect();
        let were_run = environment.get(FILES_WERE_RUN).is_some();
        let Some(dir) = dirs.iter().find(|dir| were_run || files(dir).next().is_some()) else { return variables };
        if !were_run {
            variables.unreadable = variables.source(dir, environment).err();
            variables.dir = Some(dir.clone());
        }
        let last = variables.last_file(dir, environment);
        let read: Vec<_> = files(dir).chain([last]).filter_map(|file| fs::canonicalize(file).ok()).collect();
        for file in dirs.iter().flat_map(|dir| files(dir)) {
            if fs::canonicalize(&file).is_ok_and(|file| !read.contains(&file)) {
                let what = format!("is not read: only the files in {} count; --config selects them", dir.display());
                variables.shell.warnings.push(Warning::new(KeyLocation::File(file), what));
            }
        }
        variables
    }

    fn source(&mut self, dir: &Path, environment: &Environment) -> Result<(), Unreadable> {
        self.shell.inherit("PWD", environment.get("PWD").unwrap_or(&environment.working_dir.to_string_lossy()));
        self.shell.inherit("HOSTNAME", &environment.host_name());
        if let Some(bin) = environment.program.parent().filter(|bin| bin.join("zkEnv.sh").is_file()) {
            self.shell.inherit("ZOOBINDIR", &bin.to_string_lossy());
            self.shell.inherit("ZOOKEEPER_PREFIX", &bin.join("..").to_string_lossy());
        }
        let named = environment.get("ZOOCFGDIR").filter(|named| environment.working_dir.join(named) == dir);
        let select = |shell: &mut Evaluator| {
            shell.inherit("ZOOCFGDIR", named.unwrap_or(&dir.to_string_lossy()));
            shell.inherit("ZOOCFG", environment.get("ZOOCFG").unwrap_or_default());
        };
        select(&mut self.shell);
        let of_debian = files_of_debian(dir).try_for_each(|file| self.source_if_present(&file));
        // Debian's file names the package's own configuration, wherever it is copied to.
        select(&mut self.shell);
        of_debian?;
        self.source_if_present(&dir.join("zookeeper-env.sh"))?;
        self.source_if_present(&self.last_file(dir, environment))
    }

    fn source_if_present(&mut self, file: &Path) -> Result<(), Unreadable> {
        if file.is_file() { self.shell.source(file).map(drop) } else { Ok(()) }
    }

    /// `zookeeper-env.sh` may have changed `ZOOCFGDIR`.
    fn last_file(&self, dir: &Path, environment: &Environment) -> PathBuf {
        self.get("ZOOCFGDIR").map_or(dir.to_owned(), |dir| environment.working_dir.join(dir)).join("java.env")
    }

    /// The value, if it is known and not empty. An optional variable keeps its last known value.
    pub fn get(&self, name: &str) -> Option<String> {
        if is_optional(name) {
            return Some(self.shell.variables.get(name)?.last_known.clone()).filter(|value| !value.is_empty());
        }
        self.get_with_place(name).map(|(value, _)| value)
    }

    pub(super) fn get_with_place(&self, name: &str) -> Option<(String, KeyLocation)> {
        let (text, place) = self.get_with_gaps(name)?;
        // A server that gets this value must not take the ellipsis for the value of a property.
        let is_left_out = |word: &&str| word.starts_with("-D") && word.contains(GAP) && !word.contains(['"', '\'']);
        let text: String = text.split_inclusive(char::is_whitespace).filter(|word| !is_left_out(word)).collect();
        Some((text.replace(GAP, ELLIPSIS), place))
    }

    /// The value with a [`GAP`] for unknown text, which is only within options without effect.
    pub(super) fn get_with_gaps(&self, name: &str) -> Option<(String, KeyLocation)> {
        let value = self.value(name).filter(|value| !value.text.is_empty() && self.gap(name).is_none())?;
        Some((value.text.replace(HARMLESS_OPTIONS, ""), self.shell.variables[name].place.clone()))
    }

    fn value(&self, name: &str) -> Option<&ShellValue> {
        self.shell
            .variables
            .get(name)
            .filter(|it| it.is_exported != Ok(false) || !is_read_by_java(name))?
            .value
            .as_ref()
    }

    /// The line that makes a variable unknown. Unknown text within an option that has no effect does not count.
    pub(super) fn gap(&self, name: &str) -> Option<KeyLocation> {
        if let Err(place) = &self.shell.variables.get(name)?.is_exported
            && is_read_by_java(name)
        {
            return Some(place.clone());
        }
        let ShellValue { text, gap: Some(gap) } = self.value(name)? else { return None };
        let options = jvm_options::without_values(jvm_options::split(name, text));
        let mut unknown = options.iter().filter(|option| option.contains(GAP));
        let is_irrelevant = OPTION_VARIABLES.contains(&name) && unknown.all(|it| is_harmless_option(it));
        (!is_irrelevant).then(|| gap.place.clone())
    }

    fn unknown(&self, name: &str) -> Option<Unreadable> {
        let cause = self.value(name).and_then(|value| value.gap.as_ref()?.variable.as_ref()).filter(|it| *it != name);
        let cause = cause.map(|cause| format!(", because {cause} is unknown")).unwrap_or_default();
        Some(Unreadable { place: self.gap(name)?, why: format!("the value of {name}{cause}") })
    }

    /// Errors: the line because of which one of these variables is unknown.
    pub fn require<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> Result<(), ConfigError> {
        let unknown = |name| self.unknown(name);
        let Some(Unreadable { place, why }) = self.unreadable.clone().or_else(|| names.into_iter().find_map(unknown))
        else {
            return Ok(());
        };
        let what = format!(
            "cannot read {why}. Write plain assignments, or use zkServer.sh with the same arguments: it runs the file \
             with bash"
        );
        Err(ConfigError::Syntax { place, what })
    }

    /// Requires all variables that each start needs.
    pub fn require_all(&self) -> Result<(), ConfigError> {
        self.require(ours().filter(|name| !is_optional(name)))
    }

    /// Requires what only some configurations need: the variables of Kerberos, and the base of relative paths.
    pub(super) fn require_for(&self, effective: &[Effective], jaas: &str) -> Result<(), ConfigError> {
        let uses_kerberos = jaas.contains("Krb5LoginModule");
        self.require(ours().filter(|name| uses_kerberos && name.starts_with("KRB5")))?;
        let Some(place) = self.shell.changes_dir.clone() else { return Ok(()) };
        let is_relative = |path: &str| !path.is_empty() && path_of(path).is_relative();
        let mut set = effective.iter().filter(|it| it.place.is_some() && keys::find(&it.key).is_some_and(Key::is_path));
        let key = set.find(|it| is_relative(&it.value)).map(|it| it.key.as_str());
        let has_relative_path = |name: &&str| match (*name, self.get_with_place(name)) {
            ("KRB5_CONFIG" | "ZOOCFGDIR", Some((path, KeyLocation::Line(..)))) => is_relative(&path),
            (_, value) => jvm_options::split(name, &value.unzip().0.unwrap_or_default()).iter().any(|word| {
                word.strip_prefix('@').or(word.strip_prefix("-XX:VMOptionsFile=")).is_some_and(is_relative)
            }),
        };
        let Some(name) = key.or(ours().find(has_relative_path)) else { return Ok(()) };
        let what = format!("only zkServer.sh changes the directory, and {name} has a relative path: make it absolute");
        Err(ConfigError::Syntax { place, what })
    }

    /// The printed command reads no files, so it cannot check the variables of Kerberos or the directory later.
    pub fn require_for_command_line(&self, config: &Path, environment: &Environment) -> Result<(), ConfigError> {
        self.require_all()?;
        let is_in_doubt = self.shell.changes_dir.is_some() || self.require(LIBRARY_VARIABLES).is_err();
        if is_in_doubt { Config::load(config, environment).map(drop) } else { Ok(()) }
    }

    /// The environment with which a server behaves the same without reading the files.
    pub fn for_command_line(&self) -> Vec<(&'static str, String)> {
        let were_read = self.dir.is_some() || self.get(FILES_WERE_RUN).is_some();
        let set = of_the_server().filter_map(|name| Some((name, self.get(name)?)));
        set.chain(were_read.then(|| (FILES_WERE_RUN, "1".to_owned()))).collect()
    }

    pub(super) fn warnings(&self) -> Vec<Warning> {
        let unknown = ours().filter_map(|name| self.unknown(name));
        let ignored =
            unknown.map(|it| Warning::new(it.place, format!("ignored: only zkServer.sh can read {}", it.why)));
        self.shell.warnings.iter().cloned().chain(ignored).collect()
    }
}

fn files(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let of_apache = ["zookeeper-env.sh", "java.env"].map(|name| dir.join(name));
    files_of_debian(dir).chain(of_apache).filter(|file| file.is_file())
}

fn files_of_debian(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let resolved = fs::canonicalize(dir).unwrap_or_default();
    let etc = dir.ancestors().chain(resolved.ancestors()).find(|above| above.ends_with("etc"));
    [dir.join("environment")].into_iter().chain(etc.map(|etc| etc.join("default/zookeeper")))
}
