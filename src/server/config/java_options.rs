//! Java options as configuration keys: `-Dzookeeper.snapCount=5` has the same effect as with Apache.
//! Each other option is known to be harmless, or causes a warning.

use std::collections::BTreeMap;
use std::path::Path;

use ringkeeper_common::spelling::edit_distance;

use super::env_files::Variables;
use super::environment::Environment;
use super::error::{ConfigError, KeyLocation, Warning};
use super::jvm_options::{self, NO_JMX, NO_LOG_FILES, OPTION_VARIABLES, UNPREFIXED, key_of};
use super::keys;
use super::shell::GAP;

/// zkServer.sh's switch for `datadir.autocreate=false`.
const AUTOCREATE_DISABLE: &str = "ZOO_DATADIR_AUTOCREATE_DISABLE";

/// A key that a Java option sets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JavaOption {
    /// The variable, or the line of the file that sets it.
    pub place: KeyLocation,
    pub key: String,
    pub value: String,
}

#[derive(Clone, Debug, Default)]
pub struct JavaOptions {
    /// Weakest first.
    pub options: Vec<JavaOption>,
    /// All properties under their own names. Other files may name them as `${name}`.
    pub properties: BTreeMap<String, String>,
    /// `ZOO_LOG_DIR`: the log directory of start scripts.
    pub log_dir: Option<String>,
    /// Lines, variables and options that have no effect.
    pub warnings: Vec<Warning>,
}

impl JavaOptions {
    /// Finds the options for the configuration file at `path`.
    ///
    /// `-Dzookeeper.K=V` sets `K`, and a few properties have no such prefix. Other JVM options have no effect here, nor
    /// have options that look like members of an ensemble.
    ///
    /// Errors: a line of an environment file cannot be read, and may affect a setting.
    pub fn find(path: &Path, environment: &Environment) -> Result<JavaOptions, ConfigError> {
        let variables = Variables::read(path, environment);
        variables.require_all()?;
        let mut found = JavaOptions {
            options: Vec::new(),
            properties: properties_of_java(&variables, &environment.working_dir),
            log_dir: variables.get("ZOO_LOG_DIR"),
            warnings: variables.warnings(),
        };
        if let Some((_, place)) = variables.get_with_place(AUTOCREATE_DISABLE) {
            found.options.push(JavaOption { place, key: "datadir.autocreate".to_string(), value: "false".to_string() });
        }
        for variable in OPTION_VARIABLES {
            let Some((text, place)) = variables.get_with_gaps(variable) else { continue };
            let words = jvm_options::split(variable, &text);
            for option in jvm_options::expand(words, |file| environment.working_dir.join(file)) {
                if is_garbled(&option) {
                    let what = "an option has a typographic space, quote or dash, or is not UTF-8: retype it";
                    return Err(ConfigError::Syntax { place, what: what.to_owned() });
                }
                found.add(&option, variable, &place);
            }
        }
        found.warn_of_variables(&variables);
        found.warnings.dedup();
        Ok(found)
    }

    fn add(&mut self, option: &str, variable: &str, place: &KeyLocation) {
        let mut warn =
            |misleads, what: String| self.warnings.push(Warning { misleads, ..Warning::new(place.clone(), what) });
        if !option.starts_with(['-', '@']) {
            // The word may be a part of a password.
            return warn(
                true,
                format!("a word of {variable} is no option; a blank ends an option, even within quotes"),
            );
        }
        let property = jvm_options::property(option);
        if option.contains(GAP) {
            // A JAAS file that refers to the property then fails, instead of using an earlier value.
            self.properties.remove(property.unwrap_or_default().0);
            let known = option.split(GAP).next().unwrap_or_default();
            let name = known.split('=').next().unwrap_or_default();
            let loss = if is_of_zookeeper(known) { None } else { jvm_options::warning(known) };
            return warn(false, loss.unwrap_or(format!("ignored: only zkServer.sh can read the value of {name}")));
        }
        self.properties.extend(property.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let (name, value) = property.unwrap_or_default();
        let Some(key) = key_of(name) else {
            if let Some(meant) = meant_by(name) {
                warn(false, format!("{name} is not read; did you mean `{meant}`?"));
            } else if let Some(what) = jvm_options::warning(option)
                && !is_of_zookeeper(option)
            {
                warn(false, what);
            }
            return;
        };
        if !option.contains('=') {
            self.options.retain(|earlier| earlier.key != key);
            return warn(false, format!("{option} has no value, and counts as not set"));
        }
        if keys::find(key).is_some_and(keys::Key::is_native) {
            // Apache's server reads such keys only from its file. ringkeeper has always read them from two variables.
            if !variable.ends_with("JVMFLAGS") || !matches!(place, KeyLocation::Variable(_)) {
                return warn(true, format!("{name} has no effect: only the configuration file can set {key}"));
            }
            let what = "has an effect only with ringkeeper, and only if the configuration file does not set";
            warn(false, format!("{name} {what} {key}"));
        }
        self.options.push(JavaOption { place: place.clone(), key: key.to_owned(), value: value.to_owned() });
    }

    /// Warns of the variables of Apache's and Confluent's scripts that have no effect here.
    fn warn_of_variables(&mut self, variables: &Variables) {
        let mut check = |name: &str, is_harmless: &dyn Fn(&str) -> bool, why: &str| {
            let set = variables.get_with_place(name).filter(|(value, _)| !is_harmless(value));
            let place = set.map(|(_, place)| place).or_else(|| variables.gap(name));
            self.warnings.extend(place.map(|place| Warning::new(place, format!("{name} has no effect: {why}"))));
        };
        check("JMXPORT", &|_| variables.get("JMXDISABLE").is_some_and(|value| value != "false"), NO_JMX);
        check("JMX_PORT", &|_| false, NO_JMX);
        check("KAFKA_JMX_PORT", &|_| false, NO_JMX);
        check("ZOO_LOG4J_PROP", &|value| value.starts_with("INFO"), NO_LOG_FILES);
        check("ZOOMAIN", &|value| value.starts_with("org.apache.zookeeper."), "put its options into JVMFLAGS");
        if self.properties.contains_key("java.security.auth.login.config") {
            check("JAVA_HOME", &|_| true, "only zkServer.sh can read this line, so a krb5.conf below it is not found");
        }
    }
}

/// Whether it sets a property of ZooKeeper's server or clients.
pub(super) fn is_of_zookeeper(option: &str) -> bool {
    jvm_options::property(option).is_some_and(|(name, _)| name.starts_with("zookeeper.") || UNPREFIXED.contains(&name))
}

/// Whether a word processor or another encoding has changed an option, or joined two.
fn is_garbled(option: &str) -> bool {
    let is_odd_space = |c: char| c.is_whitespace() && !c.is_ascii() || c == char::REPLACEMENT_CHARACTER;
    let name = option.split('=').next().unwrap_or_default();
    name.contains(|c| is_odd_space(c) || matches!(c, '\u{2010}'..='\u{201e}' | '\u{2212}'))
        || option.split(is_odd_space).skip(1).any(|rest| rest.is_empty() || rest.starts_with('-'))
        || is_of_zookeeper(option) && option.contains(char::REPLACEMENT_CHARACTER)
}

/// The property that was meant by one that nobody reads: another spelling, or the same with its prefix.
fn meant_by(name: &str) -> Option<String> {
    let is_near = |known: &&&str| edit_distance(&name.to_ascii_lowercase(), &known.to_ascii_lowercase(), 1).is_some();
    if let Some(known) = UNPREFIXED.iter().find(is_near) {
        return Some((*known).to_string());
    }
    let key = keys::all().find(|key| key.family().is_none() && key.name.eq_ignore_ascii_case(name))?;
    Some(format!("zookeeper.{}", key.name))
}

/// The standard properties of a Java program, as far as this process knows their values.
fn properties_of_java(variables: &Variables, working_dir: &Path) -> BTreeMap<String, String> {
    let of_process = [("java.home", "JAVA_HOME"), ("user.home", "HOME"), ("user.name", "USER")];
    let of_process = of_process.into_iter().filter_map(|(name, variable)| Some((name, variables.get(variable)?)));
    let dir = working_dir.display().to_string();
    let fixed = [("user.dir", dir), ("java.io.tmpdir", "/tmp".to_owned()), ("file.separator", "/".to_owned())];
    fixed.into_iter().chain(of_process).map(|(name, value)| (name.to_owned(), value)).collect()
}

#[cfg(test)]
mod tests {
    use ringkeeper_testkit::TempDir;

    use super::*;

    const FILE: &str = "etc/zookeeper/conf/java.env";

    /// Reads the options for `etc/zookeeper/conf/zoo.cfg` in a fresh directory with these files, and compares options
    /// and warnings, or the error. An expected line may end with `…`, and `@` at its start stands for [`FILE`].
    #[track_caller]
    fn check(variables: &[(&str, &str)], files: &[(&str, &str)], expected: &[&str]) {
        let scratch = TempDir::new();
        for (name, text) in files {
            scratch.write(name, text);
        }
        let environment = Environment::new(variables, scratch.path(), &scratch.path().join("opt/bin/p"));
        let all: Vec<String> = match JavaOptions::find(Path::new("etc/zookeeper/conf/zoo.cfg"), &environment) {
            Ok(found) => {
                let options = found.options.iter().map(|it| format!("{}: {}={}", it.place, it.key, it.value));
                options.chain(found.warnings.iter().map(|warning| format!("! {warning}"))).collect()
            }
            Err(error) => vec![format!("error {error}")],
        };
        assert_eq!(all.len(), expected.len(), "{files:?}: {all:#?}");
        for (line, expected) in all.iter().zip(expected) {
            let line = line.replace(&format!("{}/", scratch.path().display()), "");
            let expected = expected.replace("@:", &format!("{FILE}:"));
            let is_beginning = expected.strip_suffix('…').is_some_and(|beginning| line.starts_with(beginning));
            assert!(is_beginning || line == expected, "{files:?}: {line}");
        }
    }

    #[test]
    fn files_of_other_editors_are_read() {
        for text in ["#\rJVMFLAGS=-Djute.maxbuffer=9\r", "\u{feff}\r\nJVMFLAGS=\\\r\n-Djute.maxbuffer=9\r\n"] {
            check(&[], &[(FILE, text)], &["@:2: jute.maxbuffer=9", "! @:1: the file has CR line ends…"]);
        }
        for start in ["\u{2013}", "-Xmx1g\u{fffd}-", "-Da=1\u{a0}-"] {
            let text = format!("JVMFLAGS={start}Djute.maxbuffer=9");
            check(&[], &[(FILE, &text)], &["error @:1: an option has a typographic…"]);
        }
    }

    #[test]
    fn escaped_dollar_signs_stay() {
        for rule in [r#""RULE:[1:\$1@\$0](.*\.A)""#, r"'RULE:[1:$1@$0](.*\.A)'"] {
            let text = format!("export JVMFLAGS=-Dzookeeper.security.auth_to_local={rule}");
            check(&[], &[(FILE, &text)], &[r"@:1: security.auth_to_local=RULE:[1:$1@$0](.*\.A)"]);
        }
    }

    #[test]
    fn the_variables_and_files_of_the_jvm_count_in_its_order() {
        let text = "export _JAVA_OPTIONS=-Dzookeeper.a=3\nJVMFLAGS='-cp x @flags'\nJDK_JAVA_OPTIONS=-Dzookeeper.b=1";
        check(
            &[("JAVA_TOOL_OPTIONS", r#"-Dzookeeper.a="x, y\\z""#)],
            &[(FILE, text), ("flags", r#"-Dzookeeper.a="x, y\\z" # -Db=1"#)],
            &[r"environment variable JAVA_TOOL_OPTIONS: a=x, y\\z", r"@:2: a=x, y\z", "@:1: a=3"],
        );
    }

    #[test]
    fn options_and_variables_without_effect_are_named() {
        for name in ["-javaagent:a.jar", "-Dcom.sun.management.jmxremote.port", "-Djava.security.properties", "--new"] {
            check(&[], &[(FILE, &format!("JVMFLAGS={name}=1"))], &[&format!("! @:1: {name} has no effect…")]);
        }
        for text in ["JMXPORT=9404", "JMXPORT=$(port)"] {
            check(&[], &[(FILE, text)], &["! @:1: JMXPORT has no effect: ringkeeper has no JMX…"]);
        }
        check(&[("ZOOCFGDIR", "site")], &[(FILE, ""), ("site/java.env", "")], &["! @: is not read…"]);
    }

    #[test]
    fn variables_become_keys() {
        check(
            &[
                ("SERVER_JVMFLAGS", "-Xmx1g -Dzookeeper.snapCount=5 -Djute.maxbuffer=9"),
                (
                    "JVMFLAGS",
                    "-Djava.net.preferIPv4Stack=true -Dzookeeper.x -Dzookeeper.server.principal=zk/host@REALM",
                ),
                ("ZOO_DATADIR_AUTOCREATE_DISABLE", "1"),
            ],
            &[],
            &[
                "environment variable ZOO_DATADIR_AUTOCREATE_DISABLE: datadir.autocreate=false",
                "environment variable SERVER_JVMFLAGS: snapCount=5",
                "environment variable SERVER_JVMFLAGS: jute.maxbuffer=9",
                "! environment variable JVMFLAGS: -Dzookeeper.x has no value, and counts as not set",
            ],
        );
    }

    /// Debian's package keeps Java options there, such as a larger `jute.maxbuffer`. Without them, clients with large
    /// znodes would lose their connections.
    #[test]
    fn the_files_of_debians_package_count() {
        let environment = "ZOOCFG=/etc/zookeeper/conf/zoo.cfg\nZOO_LOG_DIR=/var/log/zookeeper\n\
            JAVA_OPTS=\"-Djute.maxbuffer=4194304 -Dzookeeper.skipACL=yes\"\nCLASSPATH=\"/etc:/usr\"\n";
        let conf = ("etc/zookeeper/conf/environment", environment);
        let of_conf = "etc/zookeeper/conf/environment:3: jute.maxbuffer=4194304";
        check(&[], &[conf], &[of_conf, "etc/zookeeper/conf/environment:3: skipACL=yes"]);
        let default = ("etc/default/zookeeper", "# more\n\nJAVA_OPTS=\"$JAVA_OPTS -Dzookeeper.snapCount=7\"\n");
        check(
            &[],
            &[conf, default],
            &[
                "etc/default/zookeeper:3: jute.maxbuffer=4194304",
                "etc/default/zookeeper:3: skipACL=yes",
                "etc/default/zookeeper:3: snapCount=7",
            ],
        );
        check(&[("RINGKEEPER_ENVIRONMENT_READ", "1")], &[conf, default], &[]);
    }

    #[test]
    fn the_files_of_zkserver_count() {
        let env = ("etc/zookeeper/conf/zookeeper-env.sh", "export SERVER_JVMFLAGS='-Dzookeeper.snapCount=5';\n");
        let java = ("etc/zookeeper/conf/java.env", "JVMFLAGS+=\" -Dzookeeper.snapCount=${N}0\" # N is 3\n");
        check(
            &[("N", "3"), ("JVMFLAGS", "-Xmx1g")],
            &[env, java],
            &["etc/zookeeper/conf/zookeeper-env.sh:1: snapCount=5", "etc/zookeeper/conf/java.env:1: snapCount=30"],
        );
    }

    #[test]
    fn an_unknown_line_that_can_affect_a_setting_is_an_error() {
        for text in [
            "JVMFLAGS=-$(flags -a)",
            "JVMFLAGS=-D$(name)=1",
            "JVMFLAGS=-XX:VMOptionsFile=$(file)",
            "JVMFLAGS=\"-Xmx$(heap) $(flags)\"",
            "A=$(flags)\nJVMFLAGS=-Xmx$(heap)\nJVMFLAGS=\"$JVMFLAGS $A -Xms$(heap)\"",
            "JVMFLAGS=-Djute.maxbuffer=`nproc`",
            "JVMFLAGS=\"-Dzookeeper.a=$1\"",
            "A=$(flags)\nJVMFLAGS=$A",
            "if grep -q a b; then JVMFLAGS=-Dzookeeper.a=1; fi",
            "JVMFLAGS=-Dzookeeper.a=1; check && JVMFLAGS=-Xmx1g",
            "check && JVMFLAGS=-Xmx1g; JVMFLAGS=${JVMFLAGS:--Dzookeeper.a=1}",
            "check && JVMFLAGS=-Xmx1g; JVMFLAGS+=-Dzookeeper.a=1",
            "while check; do JVMFLAGS=$A; A=-Dzookeeper.a=1; done",
            "for i in 1 2; do JVMFLAGS=$A; A=-Dzookeeper.a=1; done",
            "f() { JVMFLAGS=-Da; }\nf",
            "JVMFLAGS[0]=-Da=/b",
            "JVMFLAGS=\"-Da\n\n",
            "generate >./site; . ./site",
            "eval `flags`",
            "export $(cat flags)",
            "read JVMFLAGS <flags",
            "check && A=' -Dzookeeper.a=1'; JVMFLAGS=-Xmx1g$A",
            "A='1g -Dzookeeper.a=1'; check && A=2g; check && A=3g; JVMFLAGS=-Xmx$A",
            "read $(name) <flags",
            "N=1; let N*=2; JVMFLAGS=-Djute.maxbuffer=$N",
            "N=1; ((N++)); JVMFLAGS=-Djute.maxbuffer=$N",
            "if check; then A=-Dzookeeper.a=1; else A=-Xmx1g; fi; JVMFLAGS=$A",
            "check && A=-Xmx1g; JVMFLAGS=${A:--Dzookeeper.a=1}",
            "printf -v JVMFLAGS x",
            "declare -n A=JVMFLAGS",
            "cd /data; JVMFLAGS=-Dzookeeper.a=$PWD",
            "check && export JAVA_TOOL_OPTIONS\nJAVA_TOOL_OPTIONS=-Dzookeeper.skipACL=yes",
        ] {
            check(&[], &[(FILE, &format!("\n{text}"))], &["error @:2: cannot read …"]);
        }
    }

    #[test]
    fn an_unknown_line_that_affects_no_setting_causes_a_warning() {
        for text in [
            "ZOO_LOG_DIR=$ZOOKEEPER_PREFIX/logs",
            "ZOOPIDFILE=/x/$(hostname)",
            "JAVA_OPTS=-XX:HeapDumpPath=/$$.hprof",
            "JAVA_OPTS=\"-Dfile.encoding=utf8 -Dzookeeper.log.dir=/$(id -u)\"",
            "HEAP=$(free -m | awk '/Mem/ { print $2 / 2 }'); JVMFLAGS=\"$JVMFLAGS -Xmx${HEAP%.*}m\"",
            "if [ $(nproc) -gt 4 ]; then HEAP=4g; else HEAP=1g; fi; export JVMFLAGS+=\" -Xmx$HEAP\"",
            "if [ $(nproc) = 1 ]; then GC=-XX:+UseG1GC; else GC=; fi; JVMFLAGS=\"$GC $JVMFLAGS\"",
            "JAVA_OPTS=\"-cp $(jars) -Xloggc:gc-`date +'%Y%m%d'`\"",
            "JAVA_OPTS=-Djava.rmi.server.hostname=$(hostname -I | cut -d' ' -f1)",
            "JAVA_OPTS=-Dcom.sun.management.jmxremote.port=$((9000 + 1))",
            "JAVA_OPTS=-Dzookeeper.jmx.log4j.disable=$(choose)",
            "JAVA_OPTS=-Dsite.rack=$(cat /etc/rack)",
            "if [ \"$1\" = start ]; then JAVA_OPTS=-Dzookeeper.log.file=$(whoami).log; fi",
            "case $1 in start) JVMFLAGS=\"$JVMFLAGS -Xmx1g\";; esac",
            "[ -z \"$JAVA_HOME\" ] && { echo no java; exit 1; }",
        ] {
            let text = format!("JVMFLAGS=-Dzookeeper.a=1; {text}");
            check(&[], &[(FILE, &text)], &["@:1: a=1", "! @:1: …"]);
        }
    }

    #[test]
    fn a_jaas_file_cannot_use_an_unknown_property() {
        let dir = TempDir::new();
        let environment = Environment::new(&[], dir.path(), &dir.path().join("bin/p"));
        let jaas = "Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_a=\"${secret}\"; };";
        let jaas = format!("-Djava.security.auth.login.config={}", dir.write("jaas", jaas).display());
        let load = |secret: &str| {
            dir.write("java.env", &format!("JVMFLAGS=\"{jaas} -Dsecret=old -Dsecret={secret}\""));
            crate::config::Config::load(&dir.write("zoo.cfg", "clientPort=2181\ndataDir=/none"), &environment)
        };
        load("known").unwrap();
        assert!(load("$(cat secret)").unwrap_err().to_string().contains("unable to expand property secret"));
    }

    #[test]
    fn an_unreadable_sourced_file_is_an_error_only_if_a_setting_may_depend_on_it() {
        let profile = ("profile", "for i in ./d/*.sh; do . $i; done");
        let plain = (FILE, ". ./profile\nJVMFLAGS=\"$JVMFLAGS -Dzookeeper.a=1\"");
        check(&[], &[plain, profile, ("d/a.sh", "A=1 \n# JVMFLAGS")], &["@:2: a=1", "! @:1: only zkServer.sh can…"]);
        check(&[], &[plain, profile, ("d/a.sh", "JVMFLAGS=-Da")], &["error ./profile:1: cannot read…"]);
        for inherited in [&[][..], &[("A", "-Xmx1g")]] {
            let error = "error @:1: cannot read the value of JVMFLAGS, because A is unknown…";
            check(inherited, &[(FILE, ". ./profile; JVMFLAGS=$A"), profile], &[error]);
        }
    }

    #[test]
    fn some_unknown_lines_are_errors_only_with_kerberos_or_relative_paths() {
        let dir = TempDir::new();
        let environment = Environment::new(&[("ZOO_LOG_DIR", "/l")], dir.path(), &dir.path().join("bin/p"));
        let load = |text| crate::config::Config::load(&dir.write("zoo.cfg", text), &environment);
        let file = dir.write("java.env", "cd /\nKRB5CCNAME=/$(id -u) ZOO_LOG_DIR=$(logs)");
        load("clientPort=2181\ndataDir=/none").unwrap();
        assert!(load("clientPort=2181\ndataDir=none").unwrap_err().to_string().contains("dataDir has a relative path"));
        let variables = Variables::read(&file, &environment);
        assert_eq!(variables.get("ZOO_LOG_DIR").as_deref(), Some("/l"));
        assert!(variables.require_for(&[], "Krb5LoginModule").unwrap_err().to_string().contains("KRB5CCNAME"));
    }

    #[test]
    fn the_usual_lines_of_installers_are_read() {
        for text in [
            "export JAVA_HOME=$(dirname $(readlink -f `which java` | sed 's:/bin::'))\nexport JAVA=$JAVA_HOME/bin/java",
            "export CLASSPATH=$CLASSPATH:/usr/share/zookeeper/*\nexport ZOOPIDFILE=${ZOOPIDFILE:-/run/zk.pid}",
            "for jar in \"$ZOOBINDIR\"/../lib/*.jar\ndo CLASSPATH=\"$jar:$CLASSPATH\"; done",
            "case \"`uname`\" in\n CYGWIN*|MINGW*) cygwin=true ;;\n *) cygwin=false ;;\nesac",
            "set -eo pipefail\nif [ -e /none/detect-java ]; then\n . /none/detect-java\nfi",
            "JAVA_OPTS=$(flags)\nunset JAVA_OPTS",
        ] {
            let site = ("etc/zookeeper/conf/site", "readonly SIZE=9");
            let last = "[ -r \"$ZOOCFGDIR/site\" ] && . \"$ZOOCFGDIR/site\"; JVMFLAGS=-Djute.maxbuffer=$SIZE";
            check(&[], &[("etc/default/zookeeper", text), site, (FILE, last)], &["@:1: jute.maxbuffer=9"]);
        }
    }

    /// Apache ignores them without a word.
    #[test]
    fn an_option_that_misses_the_one_that_was_meant_causes_a_warning() {
        let options = "-Djute.maxBuffer=4194304 -DsnapCount=5000 -Duser.language=de";
        check(
            &[("SERVER_JVMFLAGS", options)],
            &[],
            &[
                "! environment variable SERVER_JVMFLAGS: jute.maxBuffer is not read; did you mean `jute.maxbuffer`?",
                "! environment variable SERVER_JVMFLAGS: snapCount is not read; did you mean `zookeeper.snapCount`?",
            ],
        );
    }

    /// systemd reads such a file with `EnvironmentFile=`, and needs no quotes.
    #[test]
    fn a_value_that_a_shell_would_cut_causes_a_warning() {
        let warning = "! @:1: a shell loses options of this line: put the value in quotes…";
        let inherited = [("JVMFLAGS", "-Djute.maxbuffer=9")];
        let kept = "environment variable JVMFLAGS: jute.maxbuffer=9";
        check(&inherited, &[(FILE, "JVMFLAGS=-Xmx1g -Djute.maxbuffer=9")], &[kept, warning]);
        check(&inherited, &[(FILE, "export JVMFLAGS=-Djute.maxbuffer=8 -server")], &["@:1: jute.maxbuffer=8", warning]);
        let skipped = "! @:1: this line has a command, which only zkServer.sh runs";
        check(&[], &[(FILE, "JVMFLAGS=-Djute.maxbuffer=9 && x -y")], &["@:1: jute.maxbuffer=9", skipped]);
    }

    /// Apache reads these keys only from the file.
    #[test]
    fn native_keys_count_only_in_the_servers_own_variables() {
        check(
            &[("JVMFLAGS", "-Dzookeeper.tickTime=5"), ("JAVA_OPTS", "-Dzookeeper.tickTime=6")],
            &[],
            &[
                "environment variable JVMFLAGS: tickTime=5",
                "! environment variable JAVA_OPTS: zookeeper.tickTime has no effect: only the configuration file can set tickTime",
                "! environment variable JVMFLAGS: zookeeper.tickTime has an effect only with ringkeeper, and only if the \
                 configuration file does not set tickTime",
            ],
        );
    }
}
