//! Errors, warnings and values for given texts. Each error recorded from Apache 3.9.5 has its own line.

use std::path::Path;
use std::time::Duration;

use ringkeeper_testkit::TempDir;

use super::*;

/// Reads a text. Returns the error as `error: …`, or the warnings with one line each and `ok`.
fn outcome(text: &str) -> String {
    match Config::parse(text.as_bytes(), Path::new("zoo.cfg")) {
        Err(error) => format!("error: {error}"),
        Ok(loaded) => {
            let lines = loaded.warnings.iter().map(Warning::to_string);
            // Most of these texts have no client port.
            let lines: Vec<String> = lines.filter(|line| !line.ends_with("no client can reach this server")).collect();
            if lines.is_empty() { "ok".to_string() } else { lines.join("\n") }
        }
    }
}

/// The text follows a first line that sets dataDir.
#[track_caller]
fn check(text: &str, expected: &str) {
    assert_eq!(outcome(&format!("dataDir=/d\n{text}")), expected, "{text}");
}

#[track_caller]
fn parse(text: &str) -> Config {
    let text = format!("dataDir=/d\n{text}");
    let loaded = Config::parse(text.as_bytes(), Path::new("zoo.cfg"));
    loaded.unwrap_or_else(|error| panic!("{error}")).config
}

#[test]
fn errors_that_apache_reports_as_well() {
    assert_eq!(outcome("tickTime=2000"), "error: zoo.cfg: dataDir is not set; allowed: dataDir=<directory>");
    assert_eq!(
        outcome("datadir=/d"),
        "error: zoo.cfg: dataDir is not set, but zoo.cfg:1 has `datadir`; allowed: dataDir=<directory>"
    );
    check("tickTime=0", "error: zoo.cfg:2: tickTime = 0: tickTime is not set; allowed: 1 to 107374182 (ms)");
    check(
        "initLimit=abc",
        "error: zoo.cfg:2: initLimit = abc: For input string: \"abc\"; allowed: a whole number (ticks)",
    );
    check(
        "syncEnabled=yes",
        "error: zoo.cfg:2: syncEnabled = yes: Invalid option yes for syncEnabled. Choose 'true' or 'false.'; \
         allowed: true, false",
    );
    check(
        "minSessionTimeout=9000\nmaxSessionTimeout=8000",
        "error: zoo.cfg:2: minSessionTimeout = 9000: minSessionTimeout must not be larger than \
         maxSessionTimeout; allowed: at most 8000 (ms)",
    );
    check(
        "tickTime=2000\nmaxSessionTimeout=3000",
        "error: zoo.cfg:3: maxSessionTimeout = 3000: minSessionTimeout must not be larger than \
         maxSessionTimeout; allowed: at least 4000 (ms)",
    );
    check(
        "electionAlg=1",
        "error: zoo.cfg:2: electionAlg = 1: Invalid electionAlg value. Only 3 is supported.; allowed: 3",
    );
    check(
        "peerType=foo",
        "error: zoo.cfg:2: peerType = foo: Unrecognised peertype: foo; allowed: participant, observer",
    );
    check(
        "clientPortAddress=127.0.0.1",
        "error: zoo.cfg:2: clientPortAddress is set but clientPort is not set; allowed: clientPort=<port>",
    );
    check("clientPort=99999", "error: zoo.cfg:2: clientPort = 99999: port out of range:99999; allowed: 0 to 65535");
    check(
        "metricsProvider.className=nosuch",
        "error: zoo.cfg:2: metricsProvider.className = nosuch: metrics provider class was not found; \
         allowed: org.apache.zookeeper.metrics.impl.DefaultMetricsProvider, \
         org.apache.zookeeper.metrics.impl.NullMetricsProvider, \
         org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider",
    );
    check("p=\\u12", "error: zoo.cfg:2: Malformed \\uxxxx encoding.");
    assert!(
        outcome("dataDir=/d\nclientPort=1\nclientPortAddress=no.such.invalid").starts_with(
            "error: zoo.cfg:3: clientPortAddress = no.such.invalid: UnknownHostException: no.such.invalid"
        )
    );
}

#[test]
fn errors_in_server_lines() {
    let form = " does not have the form server_config or server_config;client_config where server_config is the pipe \
                separated list of host:port:port or host:port:port:type and client_config is \
                host:clientPort;host:secureClientPort or clientPort or host:clientPort or ';secureClientPort' or \
                ';host:secureClientPort'; \
                allowed: for example zk1:2888:3888";
    check("server.1=h:1", &format!("error: zoo.cfg:2: server.1 = h:1: h:1{form}"));
    check("server.1=h:1:2;h:3:4", &format!("error: zoo.cfg:2: server.1 = h:1:2;h:3:4: h:1:2;h:3:4{form}"));
    check(
        "server.1=h:2888:2888",
        "error: zoo.cfg:2: server.1 = h:2888:2888: Client and election port must be different! \
         Please update the configuration file on server.1",
    );
    check("server.1=h:x:2", "error: zoo.cfg:2: server.1 = h:x:2: Address unresolved: h:x");
    check("server.a=h:1:2", "error: zoo.cfg:2: server.a = h:1:2: For input string: \"a\"; allowed: a whole number");
    check(
        "server.1=h:1:2:foo",
        "error: zoo.cfg:2: server.1 = h:1:2:foo: Unrecognised peertype: foo; allowed: participant, observer",
    );
    check(
        "server.1=h:1:2|i:1:2",
        "error: zoo.cfg:2: server.1 = h:1:2|i:1:2: Multiple address feature is disabled, but multiple addresses \
         were specified for sid 1",
    );
    check(
        "server.1=h:1:2:observer",
        "error: zoo.cfg:2: server.1 = h:1:2:observer: Observers w/o participants is an invalid configuration; \
         allowed: no server line",
    );
    check(
        "server.1=h:1:2\nserver.2=h:1:2:OBSERVER",
        "error: zoo.cfg:3: server.2 = h:1:2:OBSERVER: Observers w/o quorum is an invalid configuration; \
         allowed: at most one server line",
    );
    check(
        "standaloneEnabled=false",
        "error: zoo.cfg:2: standaloneEnabled = false: standaloneEnabled = false then number of participants \
         should be >0; allowed: true",
    );
}

#[test]
fn one_server_line_is_standalone() {
    let warning = "zoo.cfg:2: Invalid configuration, only one server specified (ignoring)";
    check("server.1=h:1:2", warning);
    check("server.1=h:1:2;2181\nclientPort=2181", warning);
    check(
        "server.1=h:1:2;2182\nclientPort=2181",
        &format!(
            "{warning}\nzoo.cfg:2: server.1 = …;0.0.0.0:2182: client address for this server in static config file is \
             0.0.0.0:2181, different from the client address of the server line; clients connect to 0.0.0.0:2181"
        ),
    );
    let client = |text: &str| parse(text).client_addr.map(|client| (client.ip, client.port));
    assert_eq!(client("server.1=h:1:2;127.0.0.1:7"), Some((Some([127, 0, 0, 1].into()), 7)));
    assert_eq!(client("server.1=h:1:2;7"), Some((None, 7)));
    let loopback = Some((Some([127, 0, 0, 1].into()), 7));
    assert_eq!(client("clientPort=7\nclientPortAddress=127.0.0.1\nserver.1=h:1:2;7"), loopback);
    assert_eq!(client("server.1=h:1:2;"), None);
    assert_eq!(client("clientPort=7\nclientPortAddress=0.0.0.0\nserver.1=h:1:2;7"), Some((None, 7)));
    assert_eq!(client("clientPort=0\nclientPortAddress=127.0.0.1"), Some((Some([127, 0, 0, 1].into()), 0)));
}

/// The lines follow a port for TLS, with existing stores.
#[test]
fn tls_needs_stores() {
    let golden = format!("{}/tests/golden/tls", env!("CARGO_MANIFEST_DIR"));
    let check = |lines: &str, expected: &str| {
        let found = outcome(&format!("dataDir=/d\nclientPort=1\n{lines}").replace('@', &golden));
        let found = found.replace(&golden, "@");
        assert_eq!(found, expected, "{lines}");
    };
    let key = "ssl.keyStore.location=@/server.pem";
    let trust = "ssl.trustStore.location=@/ca.pem";
    check(
        "secureClientPort=2281",
        "error: zoo.cfg:3: secureClientPort is set but ssl.keyStore.location is not set; \
         allowed: ssl.keyStore.location=<file with key and certificate>",
    );
    check(
        &format!("secureClientPort=2281\n{key}"),
        "error: zoo.cfg:3: ssl.clientAuth is need, but ssl.trustStore.location is not set: no client could connect; \
         allowed: ssl.trustStore.location=<file with the CA certificate>, or ssl.clientAuth=none",
    );
    check(&format!("secureClientPort=2281\n{key}\nssl.clientAuth=none"), "ok");
    check(&format!("client.portUnification=true\n{key}\n{trust}"), "ok");
    check(
        "server.1=h:1:2;;2281\nssl.context.supplier.class=x",
        "error: zoo.cfg:4: ssl.context.supplier.class = x: Java classes cannot be loaded; remove the key",
    );
    check(
        &format!(
            "secureClientPort=2281\n{key}\n{trust}\nssl.ciphersuites=TLS_AES_128_GCM_SHA256\nssl.protocol=TLSv1.2"
        ),
        "error: zoo.cfg:6: ssl.ciphersuites = TLS_AES_128_GCM_SHA256: none of them is for TLSv1.2; \
         allowed: one for a version that is enabled",
    );
    check(
        &format!("secureClientPort=2281\n{key}\n{trust}\nssl.enabledProtocols=TLSv1.1,TLSv1.2"),
        "zoo.cfg:6: ssl.enabledProtocols: ignored because they are not safe: TLSv1.1",
    );
    check(
        "requireClientAuthScheme=sasl",
        "zoo.cfg:3: requireClientAuthScheme = sasl has no effect: it protects nothing, also in Apache 3.10.0; \
         see ssl.clientAuth and enforce.auth.schemes",
    );
    check(
        "secureClientPortAddress=127.0.0.1",
        "error: zoo.cfg:3: secureClientPortAddress is set but secureClientPort is not set; allowed: secureClientPort=<port>",
    );
}

#[test]
fn unknown_keys_about_security_are_not_enforced() {
    let warnings = |key: &str| {
        let text = format!("{key}=x\nmy.own=1\ndataDir=/d\nclientPort=1");
        Config::parse(text.as_bytes(), Path::new("zoo.cfg")).unwrap().warnings
    };
    let unknown = "ssl.server.crl ssl.quorum.new sasl.mechanisms kerberos.new quorum.auth.new admin.requireTls \
        metricsProvider.httpsPort metricsProvider.ssl.need.client.auth enforceACLs strict_acl skipacl sslquorum \
        zookeeper.ssl.clientAuth";
    for key in unknown.split(' ') {
        let last = warnings(key).pop().unwrap();
        assert!(
            last.is_unenforced && last.misleads && last.what.starts_with(&format!("{key}: NOT ENFORCED")),
            "{last}"
        );
    }
    assert!(!warnings("metricsProvider.httpsPort").pop().unwrap().what.contains("did you mean"));
    let harmless = "accessLog oracleHome admin.threads client.secure sasl.client.username ssl.client.keyStore.location \
        jaasLoginRenew quorum.auth.learner.loginContext quorum.auth.server.loginContext zookeeper.sasl.client";
    for key in harmless.split(' ') {
        assert!(!warnings(key).iter().any(|warning| warning.is_unenforced || warning.misleads), "{key}");
    }
}

#[test]
fn a_negative_limit_on_a_multi_read_disables_it() {
    let text = b"multiRead.maxOps=-1\nmultiRead.maxResponseBytes=-1\ndataDir=/d\nclientPort=1";
    let Loaded { config, warnings, .. } = Config::parse(text, Path::new("zoo.cfg")).unwrap();
    assert_eq!((config.multi_read_ops_max, config.multi_read_reply_bytes_max), (None, None));
    assert!(!warnings.iter().any(|warning| warning.misleads), "{warnings:?}");
}

const MEMBERS: &str = "server.1=h:1:2\nserver.2=h:3:4\nserver.3=h:5:6";

#[test]
fn settings_that_are_unsafe_to_ignore_are_refused() {
    for line in [
        "sslQuorum=true",
        "portUnification=true",
        "ssl.context.supplier.class=x\nsecureClientPort=2281",
        "quorum.auth.enableSasl=true",
        "quorum.auth.serverRequireSasl=true",
        "authProvider.1=org.apache.zookeeper.server.auth.KeyAuthenticationProvider",
        "DigestAuthenticationProvider.digestAlg=BOGUS",
        "oraclePath=/d/oracle",
    ] {
        let found = outcome(&format!("dataDir=/d\n{line}\n{MEMBERS}"));
        let shown = line.lines().next().unwrap_or_default().replace('=', " = ");
        assert!(found.starts_with(&format!("error: zoo.cfg:2: {shown}: ")), "{found}");
    }
    for line in [
        "sslQuorum=false",
        "authProvider.1=org.apache.zookeeper.server.auth.DigestAuthenticationProvider",
        "DigestAuthenticationProvider.digestAlg=sha-1",
        "snapshot.compression.method=",
        "oraclePath=",
        "snapshot.compression.method=CHECKED",
        "snapshot.compression.method=gz",
        "snapshot.compression.method=snappy",
        "audit.enable=False",
        "electionAlg=3",
    ] {
        check(line, "ok");
    }
    check(
        "enforce.auth.enabled=true",
        "error: zoo.cfg:2: enforce.auth.enabled is true enforce.auth.schemes must be configured.; \
         allowed: enforce.auth.schemes=<some of digest, ip>",
    );
    check(
        "enforce.auth.enabled=true\nenforce.auth.schemes=digest,sasl",
        "error: zoo.cfg:3: enforce.auth.schemes = digest,sasl: Authentication scheme sasl is not available.; \
         allowed: digest, ip",
    );
    check("enforce.auth.enabled=true\nenforce.auth.schemes=digest, ip", "ok");
}

#[test]
fn the_audit_log_is_where_the_other_logs_are() {
    let file = |text: &str| parse(text).audit_file.map(|file| file.display().to_string());
    assert_eq!(file("audit.enable=false\nringkeeper.auditFile=/x"), None);
    assert_eq!(file("audit.enable=true").as_deref(), Some("/d/zookeeper_audit.log"));
    assert_eq!(file("audit.enable=true\nlog.dir=/var/log/zk").as_deref(), Some("/var/log/zk/zookeeper_audit.log"));
    assert_eq!(file("audit.enable=true\nlog.dir=/l\nringkeeper.auditFile=/x/a.log").as_deref(), Some("/x/a.log"));
    check("audit.impl.class=my.Logger", "ok");
    check("audit.enable=true\nringkeeper.consoleWrites=true", "ok");
    check(
        "ringkeeper.consoleWrites=true",
        "error: zoo.cfg:2: ringkeeper.consoleWrites = true: each change belongs in the audit log, and there is none; \
         allowed: true with audit.enable=true",
    );
    check(
        "audit.enable=true\naudit.impl.class=my.Logger",
        "error: zoo.cfg:3: audit.impl.class = my.Logger: it is not built in, and Java's classes cannot be loaded; \
         allowed: org.apache.zookeeper.audit.Slf4jAuditLogger",
    );
}

#[test]
fn a_file_that_is_shown_has_no_secrets() {
    let text = "# mine\r\ndataDir=/d\nssl.keyStore.password : geh\\\n  eim\nSASLAuthenticationProvider.superPassword=x\nclientPort=1";
    let expected = "# mine\r\ndataDir=/d\nssl.keyStore.password=(hidden)\nSASLAuthenticationProvider.superPassword=(hidden)\nclientPort=1";
    assert_eq!(without_secrets(text.as_bytes()), expected);
    // With enough time, a digest reveals its password.
    for key in ["DigestAuthenticationProvider.superDigest", "zookeeper.DigestAuthenticationProvider.superDigest"] {
        for mark in ["", "#", "  ! # "] {
            let text =
                format!("tickTime=1\n# for the night\n{mark}{key}=super:xQJmxLMiHGwaqBvst5y6rkB6HQs=\nclientPort=1\n");
            let expected = format!("tickTime=1\n# for the night\n{mark}{key}=(hidden)\nclientPort=1\n");
            for end in ["\n", "\r\n", "\r"] {
                assert_eq!(without_secrets(text.replace('\n', end).as_bytes()).replace(end, "\n"), expected);
            }
        }
    }
}

#[test]
fn keys_without_effect_warn_unless_they_match_the_behaviour() {
    check("flushDelay=0\nnetty.advancedFlowControl.enabled=false\nadmin.snapshot.enabled=false", "ok");
    check(
        "flushDelay=10\nadmin.httpVersion=2",
        "zoo.cfg:2: flushDelay = 10 has no effect: group commit adapts to the disk by itself\n\
         zoo.cfg:3: admin.httpVersion = 2 has no effect: the AdminServer speaks HTTP/1.1",
    );
    check(
        "requestStaleConnectionCheck=false",
        "zoo.cfg:2: requestStaleConnectionCheck = false has no effect: waiting requests of a closed connection are always dropped",
    );
    check(
        "ssl.quorum.keyStore.password=geheim",
        "zoo.cfg:2: ssl.quorum.keyStore.password = (hidden) has no effect: only members of an ensemble use it",
    );
}

/// Apache 3.9.5 starts on each of these.
#[test]
fn values_that_apache_accepts_cause_a_warning_with_the_value_in_effect() {
    let check = |line: &str, expected: &str| check(line, &format!("zoo.cfg:2: {expected}"));
    // Unknown names.
    check("my.own=1", "my.own: unknown key, ignored");
    check("ringkeeper.turbo=1", "ringkeeper.turbo: unknown key, ignored");
    check("nio.numworkerthreads=1", "nio.numworkerthreads: unknown key, ignored; did you mean `nio.numWorkerThreads`?");
    check("clientport=1", "clientport: unknown key, ignored; did you mean `clientPort`? It is not set");
    check(
        "zookeeper.snapCount=5\nsnapCount=7",
        "zookeeper.snapCount: unknown key, ignored; did you mean `snapCount`? Its value is 7",
    );
    check("Server.1=h:1:2", "Server.1: unknown key, ignored; did you mean `server.*`?");
    check("server1=h:1:2", "server1: unknown key, ignored; did you mean `server.*`?");
    // Values for which Java uses the default.
    check("snapCount=", "snapCount = : For input string: \"\"; it counts as 100000");
    check("preAllocSize=64M", "preAllocSize = 64M: For input string: \"64M\"; it counts as 65536");
    check(
        "maxCnxns=9 # all",
        "maxCnxns = 9 # all: For input string: \"9 # all\"; comments need their own line; it counts as 0",
    );
    check("maxCnxns=99999999999", "maxCnxns = 99999999999: 99999999999 is out of range; it counts as 0");
    check(
        "snapshot.compression.method=lz4",
        "snapshot.compression.method = lz4: \"lz4\" is not known; it counts as not set",
    );
    check(
        "ringkeeper.cores=a",
        "ringkeeper.cores = a: \"a\" is neither a core number nor a range; it counts as all cores that the process \
         may use",
    );
    for word in ["warning", "ALL"] {
        let expected = format!("{word}: it is not one of off, error, warn, info, debug, trace; it counts as info");
        check(&format!("ringkeeper.logLevel={word}"), &format!("ringkeeper.logLevel = {expected}"));
    }
    check("flushDelay=10ms", "flushDelay = 10ms has no effect: group commit adapts to the disk by itself");
    // Words with another meaning than intended.
    check("enforceQuota=yes", "enforceQuota = yes: \"yes\" is neither `true` nor `false`; it counts as false");
    check("digest.enabled=", "digest.enabled = : \"\" is neither `true` nor `false`; it counts as false");
    check(
        "admin.enableServer=yes",
        "admin.enableServer = yes: \"yes\" is neither `false` nor `true`; it counts as true",
    );
    check("skipACL=true", "skipACL = true: \"true\" is neither `yes` nor `no`; it counts as no");
    check("forceSync=false", "forceSync = false: \"false\" is neither `no` nor `yes`; it counts as yes");
    check("clientPortAddress=\nclientPort=2181", "clientPortAddress = : no address given; it counts as 127.0.0.1");
    // Features that this server does not have, and that Apache would not use either.
    check("audit.enable=off", "audit.enable = off: \"off\" is neither `true` nor `false`; it counts as false");
    check("authProvider.1=", "authProvider.1 =  has no effect: it is not the name of a class");
    check("authProvider.1=sasl", "authProvider.1 = sasl has no effect: it is not the name of a class");
    check("sslQuorum=true", "sslQuorum = true has no effect: only members of an ensemble use it");
    check(
        "client.portUnification=true",
        "client.portUnification = true has no effect: there is no ssl.keyStore.location",
    );
    check(
        "metricsProvider.className=com.example.Provider",
        "metricsProvider.className = com.example.Provider: \"com.example.Provider\" is not known; \
         it counts as org.apache.zookeeper.metrics.impl.DefaultMetricsProvider",
    );
    check(
        "admin.forceHttps=true",
        "there is no AdminServer: admin.forceHttps is true, and ssl.quorum.keyStore.location is not set",
    );
    check(
        "admin.needClientAuth=true",
        "admin.needClientAuth = true has no effect: neither admin.portUnification nor admin.forceHttps is true",
    );

    let config =
        parse("digest.enabled=\nskipACL=true\nforceSync=No\nadmin.enableServer=yes\nclientPortAddress=\nclientPort=1");
    assert!(!config.digest_enabled && !config.skip_acl && config.log.force_sync && config.admin_server.is_some());
    assert_eq!(config.client_addr.unwrap().ip, Some([127, 0, 0, 1].into()));
    assert!(parse("admin.forceHttps=true").admin_server.is_none());
    assert_eq!(parse("minSessionTimeout=-5").min_session_timeout, Duration::ZERO);
    parse("initLimit=0\nobserverMasterPort=-1\nclientPortListenBacklog=-7\nautopurge.purgeInterval=2147483647");
}

#[test]
fn a_security_switch_that_is_misread_as_open_stops_the_start() {
    check(
        "admin.enableServer=no",
        "error: zoo.cfg:2: admin.enableServer = no: Apache reads this as true, which gives no protection. Write \
         admin.enableServer=false, or admin.enableServer=true to keep that effect",
    );
    for (key, value, advised) in [
        ("admin.enableServer", "False", false),
        ("admin.enableServer", "false # closed", false),
        ("admin.forceHttps", "1", true),
        ("admin.needClientAuth", "\"true\"", true),
        ("audit.enable", "on", true),
        ("enforce.auth.enabled", "ture", true),
        ("fips-mode", "yes", true),
        ("sessionRequireClientSASLAuth", "yes", true),
        ("ssl.clientHostnameVerification", "yes", true),
        ("ssl.crl", "yes", true),
        ("ssl.ocsp", "yes", true),
        ("ssl.quorum.clientHostnameVerification", "yes", true),
        ("ssl.quorum.crl", "yes", true),
        ("ssl.quorum.hostnameVerification", "", true),
        ("ssl.quorum.ocsp", "yes", true),
    ] {
        let found = outcome(&format!("dataDir=/d\n{key}={value}"));
        assert!(found.starts_with("error: ") && found.contains(&format!("Write {key}={advised},")), "{found}");
    }
    // These err towards closed, or have the effect that they mean.
    assert!(!parse("skipACL=true").skip_acl);
    parse("allowSaslFailedClients=yes\nadmin.snapshot.enabled=no\nsessionRequireClientSASLAuth=no\naudit.enable=");

    let scratch = TempDir::new();
    let load = |lines: &str| {
        let path = scratch.write("zoo.cfg", &format!("dataDir=/d\n{lines}"));
        let flags = [("JVMFLAGS", "-Dzookeeper.admin.enableServer=no")];
        Config::load(&path, &Environment::new(&flags, scratch.path(), &path)).map(|loaded| loaded.config)
    };
    assert!(load("").is_err());
    assert!(load("admin.enableServer=false").unwrap().admin_server.is_none(), "the advised line overrides the option");
}

/// `check-config` fails for lines with another effect than they say.
/// Apache's server turns such a line into a system property that it never reads.
#[test]
fn values_that_only_ringkeeper_reads_from_the_file_cause_a_warning() {
    let text = "dataDir=/d\njute.maxbuffer=4194304\nclientPort=2181\n";
    let scratch = TempDir::new();
    let path = scratch.write("zoo.cfg", text);
    let warnings = |flags: &str| {
        let environment = Environment::new(&[("JVMFLAGS", flags)], scratch.path(), &path);
        let loaded = Config::load(&path, &environment).unwrap();
        assert_eq!(loaded.config.max_buffer_bytes, 4 << 20);
        assert!(loaded.warnings.iter().all(|warning| !warning.misleads), "check-config accepts it");
        loaded.warnings.iter().map(|warning| warning.what.clone()).collect::<Vec<_>>()
    };
    let expected = "jute.maxbuffer = 4194304: only ringkeeper reads this line. Apache's server needs the Java option \
                    -Djute.maxbuffer=4194304, or else it cannot read larger znodes, and may start with an older snapshot";
    assert_eq!(warnings(""), [expected]);
    assert_eq!(warnings("-Djute.maxbuffer=1000000"), [expected]);
    assert_eq!(warnings("-Djute.maxbuffer=0x400000"), [""; 0]);
    check(
        "znode.container.checkIntervalMs=60000\nznode.container.maxPerMinute=9\nznode.container.maxNeverUsedIntervalMs=5",
        "zoo.cfg:3: znode.container.maxPerMinute = 9: only ringkeeper reads this line. Apache's server needs the Java \
         option -Dznode.container.maxPerMinute=9\n\
         zoo.cfg:4: znode.container.maxNeverUsedIntervalMs = 5: only ringkeeper reads this line. Apache's server needs \
         the Java option -Dznode.container.maxNeverUsedIntervalMs=5",
    );
}

#[test]
fn some_warnings_are_of_lines_that_mislead() {
    let misleads = |text: &str| {
        let loaded =
            Config::parse(format!("dataDir=/d\nclientPort=2181\n{text}").as_bytes(), Path::new("zoo.cfg")).unwrap();
        loaded.warnings.iter().any(|warning| warning.misleads)
    };
    for text in ["snapCount=", "clientport=1", "skipACL=true", "server.1=h:1:2\nserver.1=h:3:4"] {
        assert!(misleads(text), "{text}");
    }
    for text in
        ["snapCount=1", "my.own=1", "flushDelay=10", "tickTime=1\ntickTime=2", "skipACL=no", "admin.enableServer=TRUE"]
    {
        assert!(!misleads(text), "{text}");
    }
}

#[test]
fn values_that_apache_corrects_are_corrected_with_a_warning() {
    check("snapCount=1", "zoo.cfg:2: SnapCount should be 2 or more. Now, snapCount is reset to 2");
    assert_eq!(parse("snapCount=-7").snapshot.transactions, 2);
    check("autopurge.snapRetainCount=1", "zoo.cfg:2: Invalid autopurge.snapRetainCount: 1. Defaulting to 3");
    check(
        "dataLogDir=log\ndataLogDir=./log\nclientPort=1 # 端口",
        "error: zoo.cfg:4: clientPort = 1 # 端口: ` #` and the text after it are part of the value: put comments on their \
         own line; allowed: 0 to 65535",
    );
    check(
        "dataLogDir=log # main",
        "zoo.cfg:2: the value of dataLogDir contains ` #`, which is part of the value; comments need their own line\n\
         zoo.cfg:2: log # main is relative. Prepend ./ to indicate that you're sure!",
    );
    check("dataLogDir=~/log", "zoo.cfg:2: ~/log is not replaced here, and names a relative path. Write the whole path");
    check("dataLogDir=\"/log\"", "zoo.cfg:2: the quotes belong to the path \"/log\", which is relative. Remove them");
    check("tickTime=1\ntickTime=2", "zoo.cfg:3: tickTime is set twice, in lines 2 and 3; line 3 wins");
    check("4lw.commands.whitelist=ruok, xyzw", "zoo.cfg:2: xyzw is not a four-letter word");
}

#[test]
fn defaults() {
    let config = parse("");
    let ms = Duration::from_millis;
    assert_eq!(config.data_log_dir, Path::new("/d"));
    assert_eq!(config.log_dir(), Path::new("/d/version-2"));
    assert_eq!(config.client_addr, None);
    assert_eq!(config.tick_time, ms(3000));
    assert_eq!(config.min_session_timeout, ms(6000));
    assert_eq!(config.max_session_timeout, ms(60_000));
    assert_eq!(config.max_client_cnxns, Some(60));
    assert_eq!(config.max_cnxns, None);
    assert_eq!(config.max_buffer_bytes, 0xfffff);
    assert_eq!(config.client_port_listen_backlog, None);
    assert_eq!(config.client_auth.super_digest, None);
    assert!(config.digest_enabled && config.digest_auth_enabled && config.data_dir_autocreate);
    assert!(!config.skip_acl && config.ensemble.is_none());
    assert_eq!(config.four_letter_words, BTreeSet::from([FourLetter::Memb, FourLetter::Srvr]));
    let log = LogConfig {
        pre_alloc_bytes: 64 << 20,
        segment_bytes: 64 << 20,
        retention_bytes: None,
        force_sync: true,
        flush_warning_threshold: ms(1000),
        flushes_in_flight: None,
        flush_engine: None,
    };
    assert_eq!(config.log, log);
    let snapshot = SnapshotConfig {
        compression: Compression::None,
        transactions: 100_000,
        log_bytes: Some(4 << 30),
        trust_empty: false,
        retain: 3,
        purge_interval: None,
    };
    assert_eq!(config.snapshot, snapshot);
    assert_eq!(config.placement, placement::Overrides::default());
    assert_eq!((config.trace_filter.as_str(), config.trace_format), ("info", TraceFormat::Text));
}

#[test]
fn values_reach_their_fields() {
    let config = parse(
        "tickTime=2000\nminSessionTimeout=-1\nmaxSessionTimeout=5000\nmaxClientCnxns=0\nmaxCnxns=9\n\
         preAllocSize=1\nsnapSizeLimitInKb=0\nforceSync=no\nskipACL=yes\njute.maxbuffer=4096\n\
         autopurge.purgeInterval=2\n4lw.commands.whitelist=*\nringkeeper.cores=0-1\nringkeeper.logFormat=json\n\
         ringkeeper.spinBeforeParkUs=20\nringkeeper.stallDetector=true\nringkeeper.flushesInFlight=4\n\
         ringkeeper.flushEngine=thread\nringkeeper.runtime=epoll\n\
         clientPort=2181\nclientPortAddress=[::1]\nclientPortListenBacklog=7\nringkeeper.logLevel=ringkeeper=debug\n\
         DigestAuthenticationProvider.superDigest=super:YW0smZw1fP8Plz4LetS54OLjO/8=",
    );
    let ms = Duration::from_millis;
    assert_eq!(config.min_session_timeout, ms(4000));
    assert_eq!(config.max_session_timeout, ms(5000));
    assert_eq!((config.max_client_cnxns, config.max_cnxns), (None, Some(9)));
    assert_eq!((config.log.pre_alloc_bytes, config.log.segment_bytes), (1024, 1 << 20));
    assert!(config.stall_detector);
    assert_eq!(config.log.flushes_in_flight, Some(4));
    assert_eq!(config.log.flush_engine, Some(FlushEngine::Thread));
    assert_eq!(config.runtime, Some(Runtime::Epoll));
    assert_eq!(config.snapshot.log_bytes, None);
    assert_eq!(config.snapshot.purge_interval, Some(ms(2 * 3600 * 1000)));
    assert!(!config.log.force_sync && config.skip_acl);
    assert_eq!(config.max_buffer_bytes, 4096);
    assert_eq!(config.four_letter_words, FourLetter::all().collect());
    assert_eq!(config.placement.cores, placement::parse_cores("0-1").ok());
    assert_eq!(config.spin_before_park, Some(Duration::from_micros(20)));
    assert_eq!((config.trace_filter.as_str(), config.trace_format), ("ringkeeper=debug", TraceFormat::Json));
    for (level, filter) in [("WARN", "WARN"), ("warning", "info"), ("info,ringkeeper::zab=x", "info")] {
        assert_eq!(parse(&format!("ringkeeper.logLevel={level}")).trace_filter, filter);
    }
    assert_eq!(config.client_port_listen_backlog, Some(7));
    let client = config.client_addr.unwrap();
    assert_eq!(client.bind_candidates(), ["[::1]:2181".parse().unwrap()]);
    assert_eq!(config.client_auth.super_digest.as_deref(), Some("super:YW0smZw1fP8Plz4LetS54OLjO/8="));
    assert_eq!(parse("ringkeeper.flushEngine=ring").log.flush_engine, Some(FlushEngine::Thread));
    assert_eq!(parse("ringkeeper.segmentBytes=1048577").log.segment_bytes, (1 << 20) + 4096);
    assert_eq!(
        parse("clientPort=5").client_addr.unwrap().bind_candidates(),
        ["[::]:5".parse().unwrap(), "0.0.0.0:5".parse().unwrap()]
    );
}

#[test]
fn a_secret_is_never_shown() {
    check(
        "DigestAuthenticationProvider.superDigest=super:geheim",
        "zoo.cfg:2: DigestAuthenticationProvider.superDigest = (hidden): no login can match it; \
         allowed: super:<base64 of SHA1(super:password)>",
    );
    let config = parse("DigestAuthenticationProvider.superDigest=super:YW0smZw1fP8Plz4LetS54OLjO/8=");
    assert!(config.effective().iter().all(|line| !line.value.contains("YW0")));
}

#[test]
fn every_honoured_default_has_its_field() {
    // Writing out a default changes nothing but where the key is set.
    for key in keys::all() {
        let written_out = !key.default.is_empty() && !key.default.contains(' ');
        if key.support == keys::Support::Honoured && key.family().is_none() && written_out {
            check(&format!("{}={}", key.name, key.default), "ok");
        }
    }
    let lines: Vec<String> = parse("snapCount=1")
        .effective()
        .iter()
        .filter(|line| line.place.is_some() || line.key.ends_with("Timeout"))
        .map(|line| format!("{}={}", line.key, line.value))
        .collect();
    let expected = [
        "dataDir=/d",
        "minSessionTimeout=6000",
        "maxSessionTimeout=60000",
        "snapCount=2",
        "nio.sessionlessCnxnTimeout=10000",
        "admin.idleTimeout=30000",
    ];
    assert_eq!(lines, expected);
}

#[test]
fn the_environment_is_weaker_than_the_file() {
    let scratch = TempDir::new();
    let path = scratch.write("zoo.cfg", "dataDir=/d\nsnapCount=10\nclientPort=2181\n");
    let flags = "-Dzookeeper.snapCount=20 -Dzookeeper.preAllocSize=2048 -Dzookeeper.odd=1";
    let environment = Environment::new(&[("JVMFLAGS", flags)], scratch.path(), &path);
    let loaded = Config::load(&path, &environment).unwrap();
    assert_eq!(loaded.config.snapshot.transactions, 10);
    assert_eq!(loaded.config.log.pre_alloc_bytes, 2 << 20);
    let warnings: Vec<String> = loaded.warnings.iter().map(Warning::to_string).collect();
    assert_eq!(warnings, ["environment variable JVMFLAGS: odd: unknown key, ignored"]);
    let missing = Config::load(Path::new("/no/such/zoo.cfg"), &environment).unwrap_err();
    assert_eq!(
        missing.to_string(),
        "/no/such/zoo.cfg: cannot read the configuration: No such file or directory (os error 2)"
    );
}

#[test]
fn flags_are_written_as_java_reads_them() {
    let scratch = TempDir::new();
    let path = scratch.write("zoo.cfg", "dataDir=/d\nsnapCount=0x1000\nclientPort=2181\n");
    let flags =
        "-Djute.maxbuffer=0x9fffff -Dzookeeper.server.principal=zk/h@R -Dzookeeper.group.1=1 -Dzookeeper.weight.1=x";
    let environment = Environment::new(&[("SERVER_JVMFLAGS", flags)], scratch.path(), &path);
    let loaded = Config::load(&path, &environment).unwrap();
    assert_eq!((loaded.config.max_buffer_bytes, loaded.config.snapshot.transactions), (0x9f_ffff, 0x1000));
    assert!(loaded.warnings.is_empty() && loaded.config.ensemble.is_none());
    // Apache reads these as decimal numbers.
    assert_eq!(parse("preAllocSize=02048").log.pre_alloc_bytes, 2 << 20);
    check(
        "tickTime=0x10",
        "error: zoo.cfg:2: tickTime = 0x10: For input string: \"0x10\"; allowed: 1 to 107374182 (ms)",
    );
}

#[test]
fn the_sample_holds_also_with_everything_it_suggests() {
    let sample = include_str!("../../../conf/zoo_sample.cfg");
    assert_eq!(outcome(sample), "ok");
    let suggested: Vec<&str> = sample
        .lines()
        .map(|line| match line.strip_prefix('#') {
            Some(key) if key.contains('=') && !key.starts_with(' ') => key,
            _ => line,
        })
        .collect();
    assert!(suggested.contains(&"autopurge.purgeInterval=1"));
    assert_eq!(outcome(&suggested.join("\n")), "ok");
}

/// CVE-2026-59969.
#[test]
fn names_between_servers_are_compared_in_fips_mode_and_checked_beforehand() {
    let scratch = TempDir::new();
    scratch.write("data/myid", "1");
    let dir = scratch.path().display();
    let stores = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/tls");
    // The certificate of `server` is for localhost and 127.0.0.1, that of `bob` for 127.0.0.2.
    for (owner, host, more, expected) in [
        ("server", "127.0.0.1", "", None),
        ("server", "localhost", "fips-mode=true", None),
        ("server", "127.0.0.2", "fips-mode=true", Some(("it is not for 127.0.0.2", true))),
        ("bob", "localhost", "", Some(("it is not for localhost", true))),
        // A name to ringkeeper, which the resolver turns into 127.0.0.2.
        ("bob", "127.2", "", Some(("connects from another address", false))),
        ("server", "0.0.0.0", "", Some(("the host in their line server.1", false))),
        ("server", "127.0.0.2", "ssl.quorum.hostnameVerification=false", None),
    ] {
        let text = format!(
            "dataDir={dir}/data\ninitLimit=5\nsyncLimit=2\nserver.1={host}:1:11\nserver.2=127.0.0.1:2:12\n\
             server.3=127.0.0.1:3:13\nsslQuorum=true\n{more}\nssl.quorum.keyStore.location={stores}/{owner}.pem\n\
             ssl.quorum.trustStore.location={stores}/ca.pem\n"
        );
        let Loaded { config, warnings } = Config::parse(text.as_bytes(), &scratch.path().join("zoo.cfg")).unwrap();
        let warning = warnings.iter().find(|it| it.what.contains("set ssl.quorum.hostnameVerification=false"));
        assert_eq!(warning.map(|it| it.misleads), expected.map(|(_, is_certain)| is_certain), "{owner} at {host}");
        assert!(warning.zip(expected).is_none_or(|(it, (text, _))| it.what.contains(text)), "{warning:?}");
        assert_eq!(config.ensemble.unwrap().tls.unwrap().checks_names, !more.ends_with("Verification=false"));
    }
}
