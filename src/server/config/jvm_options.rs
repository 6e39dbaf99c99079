//! The options of Apache's JVM: which set a key, which are harmless, and what the loss of the others means.

use std::fs;
use std::path::PathBuf;

use super::keys::{self, Support};

/// Variables with options, weakest first: Java uses the last `-D` of a name, and zkServer.sh puts `SERVER_JVMFLAGS`
/// before `JVMFLAGS`.
pub(super) const OPTION_VARIABLES: [&str; 6] =
    ["JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "JAVA_OPTS", "SERVER_JVMFLAGS", "JVMFLAGS", "_JAVA_OPTIONS"];

pub(super) const LOG_DIR_OPTION: &str = "-Dzookeeper.log.dir=";
pub(super) const NO_JMX: &str = "ringkeeper has no JMX. For metrics, set metricsProvider.className to \
    org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider, or use the AdminServer";
pub(super) const NO_LOG_FILES: &str = "ringkeeper logs to standard output, and ringkeeper.logLevel sets the level";

/// System properties that Apache reads without the prefix `zookeeper.`.
pub(super) const UNPREFIXED: [&str; 13] = [
    // Since 3.10, the default of `ssl.crl`. Here it is an unknown key about TLS.
    "com.sun.net.ssl.checkRevocation",
    "fsync.warningthresholdms",
    "follower.nodelay",
    "java.security.auth.login.config",
    "java.security.krb5.conf",
    "java.security.krb5.kdc",
    "java.security.krb5.realm",
    "jute.maxbuffer",
    "leader.nodelay",
    "readonlymode.enabled",
    "znode.container.checkIntervalMs",
    "znode.container.maxNeverUsedIntervalMs",
    "znode.container.maxPerMinute",
];

/// Prefixes of keys that Apache reads only from files. `zookeeper.server.principal` and similar keys are meant for
/// clients.
const FILE_ONLY: [&str; 3] = ["server.", "group", "weight"];

/// Beginnings of the options that name a file with more options.
const OPTION_FILES: &str = "@ -XX:VMOptionsFile= -XX:Flags=";

/// Beginnings of options, and what their loss means. The first match counts.
const KNOWN: [(&str, &str); 9] = [
    (
        "-javaagent: -agentlib: -agentpath: -Xrun",
        "ringkeeper loads no agents. To replace the JMX exporter, set metricsProvider.className to \
         org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider, metricsProvider.httpPort to the \
         exporter's port, and ringkeeper.jmxExporterNames=true",
    ),
    ("-Dcom.sun.management.jmxremote.port= -Dcom.sun.management.config.file= -Dcom.sun.management.snmp.port=", NO_JMX),
    (
        "-Djava.security.properties=",
        "ringkeeper reads no security properties, so restrictions such as jdk.certpath.disabledAlgorithms end",
    ),
    (
        "-Djavax.net.ssl. -Djdk.tls. -Djdk.certpath. -Dcom.sun.net.ssl. -Dcom.sun.security. -Dhttps.protocols=",
        "only the keys ssl.* configure TLS",
    ),
    ("-Dlogback. -Dlog4j.configuration", NO_LOG_FILES),
    ("-Dfile.encoding=", "for its effect on digests and passwords, see docs/moving.md#apache-without-utf-8"),
    ("-Duser.timezone=", "the variable TZ sets the time zone"),
    ("-Xbootclasspath --patch-module", "Java classes cannot be loaded"),
    (OPTION_FILES, "ringkeeper cannot read this file"),
];

/// Beginnings of the options that only tune or debug the JVM and its libraries, unless they are [`KNOWN`].
const HARMLESS: &str = "-X -server -client -d64 -ea -da -esa -dsa -enableassertions -disableassertions -verbose \
    -showversion -cp -classpath --class-path --add- --illegal-access --enable-native-access -Dcom.sun.management. \
    -Djava.rmi. -Dsun.rmi. -Djava.awt. -Djava.io.tmpdir= -Djava.library.path= -Djava.net.preferIPv4Stack= \
    -Djava.security.egd= -Djava.security.debug= -Djavax.net.debug= -Dsun.security.krb5.debug= -Dio.netty. -Djdk.nio. \
    -Dlog4j2. -Dorg.xerial.snappy. -Duser.language= -Duser.country= -Dkafka.logs.dir= -Dproc_";

/// Options whose value is the next word.
const WITH_VALUE: [&str; 7] =
    ["-cp", "-classpath", "--class-path", "--add-opens", "--add-exports", "--add-modules", "--add-reads"];

/// Whether the JVM itself reads this variable, which must then be exported.
pub(super) fn is_read_by_java(variable: &str) -> bool {
    OPTION_VARIABLES.contains(&variable) && variable.ends_with("_OPTIONS")
}

/// The words of a variable. A start script splits at each blank, but Java honours quotes.
pub(super) fn split(variable: &str, text: &str) -> Vec<String> {
    match is_read_by_java(variable) {
        true => split_like_java(text, false),
        false => text.split_ascii_whitespace().map(str::to_owned).collect(),
    }
}

/// The options among `words`, and in the files that they name. `resolve` gives the path of such a file.
pub(super) fn expand(words: Vec<String>, resolve: impl Fn(&str) -> PathBuf) -> Vec<String> {
    let inline = |word: String, prefix: &str| {
        let file = word.strip_prefix(prefix).map(&resolve).filter(|file| file.is_file());
        match file.and_then(|file| fs::read(file).ok()) {
            Some(text) => split_like_java(&String::from_utf8_lossy(&text), prefix == "@"),
            None => vec![word],
        }
    };
    let words = words.into_iter().flat_map(|word| inline(word, "@"));
    without_values(words.flat_map(|word| inline(word, "-XX:VMOptionsFile=")))
}

/// Leaves out the words that are the value of the option before them.
pub(super) fn without_values(words: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut is_value = false;
    words.into_iter().filter(|word| !std::mem::replace(&mut is_value, WITH_VALUE.contains(&word.as_str()))).collect()
}

/// The name and value of `-Dname=value` or `-Dname`.
pub(super) fn property(option: &str) -> Option<(&str, &str)> {
    option.strip_prefix("-D").map(|property| property.split_once('=').unwrap_or((property, "")))
}

/// The key that a system property sets.
pub(super) fn key_of(name: &str) -> Option<&str> {
    let key = name.strip_prefix("zookeeper.").or_else(|| UNPREFIXED.contains(&name).then_some(name))?;
    (!FILE_ONLY.iter().any(|start| key.starts_with(start))).then_some(key)
}

/// The warning for an option that sets no key; `None` if it is harmless. It leaves out values, which may be secret.
pub(super) fn warning(option: &str) -> Option<String> {
    if let Some(("file.encoding", name)) = property(option)
        && name.replace('-', "").eq_ignore_ascii_case("UTF8")
    {
        return None;
    }
    let why = match KNOWN.iter().find(|(beginnings, _)| begins(option, beginnings)) {
        Some((_, why)) => why,
        None if begins(option, HARMLESS) => return None,
        None => "ringkeeper does not know it",
    };
    Some(format!("{} has no effect: {why}", option.split('=').next().unwrap_or_default()))
}

/// Whether a [`warning`] is about a property to which this text of a JAAS file refers.
pub(super) fn is_used_by(jaas: &str, warning: &str) -> bool {
    let name = warning.strip_prefix("-D").and_then(|rest| rest.split(' ').next());
    name.is_some_and(|name| jaas.contains(&format!("${{{name}}}")))
}

/// Whether no option with this beginning sets a key that has an effect.
pub(super) fn never_sets_key(beginning: &str) -> bool {
    let has_no_effect = |key| keys::find(key).is_some_and(|key| matches!(key.support, Support::NoEffect(_)));
    match beginning.strip_prefix("-D").map(|property| property.split_once('=')) {
        Some(Some((name, _))) => key_of(name).is_none_or(has_no_effect),
        // The name may continue.
        Some(None) => begins(beginning, HARMLESS),
        None => beginning.len() > 1 && beginning.starts_with('-') && !begins(beginning, OPTION_FILES),
    }
}

fn begins(option: &str, beginnings: &str) -> bool {
    beginnings.split(' ').any(|beginning| option.starts_with(beginning))
}

/// The options in a variable or an argument file, without quotes. A file also has comments, and escapes within quotes.
fn split_like_java(text: &str, is_file: bool) -> Vec<String> {
    let mut options = Vec::new();
    let mut option = String::new();
    let mut quote = None;
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (Some(open), _) if c == open => quote = None,
            (None, '"' | '\'') => quote = Some(c),
            (Some(_), '\\') if is_file => match chars.next() {
                Some('\n' | '\r') => while chars.next_if(char::is_ascii_whitespace).is_some() {},
                Some('n') => option.push('\n'),
                Some('r') => option.push('\r'),
                Some('t') => option.push('\t'),
                Some('f') => option.push('\u{c}'),
                escaped => option.extend(escaped),
            },
            (None, '#') if is_file => while chars.next_if(|c| *c != '\n').is_some() {},
            (None, _) if c.is_ascii_whitespace() => options.push(std::mem::take(&mut option)),
            _ => option.push(c),
        }
    }
    options.push(option);
    options.retain(|option| !option.is_empty());
    options
}

/// Java also accepts a `file:` URL, and a second `=` that makes the file the only one.
pub(super) fn path_of(value: &str) -> PathBuf {
    let value = value.trim_start_matches('=');
    let path = value.strip_prefix("file:").map(|path| path.strip_prefix("//").unwrap_or(path));
    PathBuf::from(path.unwrap_or(value))
}
