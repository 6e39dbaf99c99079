//! `quorum.auth.*`: SASL authentication between the servers of an ensemble.
//!
//! Source: `QuorumPeerConfig.parseProperties`, `SaslQuorumAuthServer`, `SaslQuorumAuthLearner`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use ringkeeper_core::auth::jaas::Module;
use ringkeeper_core::auth::kerberos::{Keytab, MODULE as KERBEROS_MODULE, Tickets};
use ringkeeper_core::auth::quorum::{self, AcceptedCredentials, Account};
use ringkeeper_core::zab::quorum::QuorumVerifier;

use super::client_auth::{self, DIGEST_MODULE, FIPS_MODE, LOGIN_FILE, PASSWORD_MODULES};
use super::error::{ConfigError, KeyLocation};
use super::settings::Settings;

const ENABLED: &str = "quorum.auth.enableSasl";
const LEARNER: &str = "quorum.auth.learnerRequireSasl";
const SERVER: &str = "quorum.auth.serverRequireSasl";
const SERVICE_PRINCIPAL: &str = "quorum.auth.kerberos.servicePrincipal";

const MODULES: [&str; 2] = [DIGEST_MODULE, KERBEROS_MODULE];
/// The service for which servers request tickets by default.
const SERVICE: &str = "zkquorum";
const KEYTAB: &str = "useKeyTab=true keyTab=\"<file>\" principal=\"<name>/<host>@<realm>\"";

/// `None` if servers do not log in. `properties` are the Java properties that a JAAS file may name.
pub(super) fn read(
    settings: &mut Settings,
    properties: &BTreeMap<String, String>,
) -> Result<Option<quorum::Settings>, ConfigError> {
    check_switches(settings)?;
    if !settings.is_on(ENABLED) {
        return Ok(None);
    }
    let Some(file) = settings.get(LOGIN_FILE).filter(|set| !set.value.is_empty()).cloned() else {
        let enabled = settings.get(ENABLED).expect("it is off by default");
        let what = format!("servers cannot log in to each other: {LOGIN_FILE} is not set");
        return Err(
            enabled.invalid(what, format!("{LOGIN_FILE}=<file with the sections QuorumServer and QuorumLearner>"))
        );
    };
    let names = ["server", "learner"].map(|side| settings.text(&format!("quorum.auth.{side}.saslLoginContext")));
    let (path, sections) = client_auth::sections(&file, names[0], properties)?;
    let refused =
        |(what, allowed): Refusal| ConfigError::Missing { place: KeyLocation::File(path.clone()), what, allowed };
    for name in names {
        check_section(name, sections.get(name)).map_err(refused)?;
    }
    let [server, learner] = names;
    let accepted = accepted_credentials(server, &sections[server]).map_err(refused)?;
    let account = account(settings, learner, &sections[learner]).map_err(refused)?;
    let has_passwords = matches!(accepted, AcceptedCredentials::Users(_)) || matches!(account, Account::User { .. });
    if has_passwords && settings.is_on(FIPS_MODE) {
        let fips = settings.get(FIPS_MODE).expect("it is off by default");
        let what = format!("it forbids DIGEST-MD5, with which the servers log in to each other by {}", path.display());
        return Err(fips.invalid(what, format!("{FIPS_MODE}=false, or Kerberos between servers")));
    }
    let account = settings.is_on(LEARNER).then_some(account);
    let login = quorum::Settings { accepted, required: settings.is_on(SERVER), account };
    if has_passwords {
        client_auth::warn_of_readers(settings, path);
    }
    Ok(Some(login))
}

/// Errors: a key is on, and one that it depends on is off.
fn check_switches(settings: &Settings) -> Result<(), ConfigError> {
    for (key, needed) in [(SERVER, ENABLED), (LEARNER, ENABLED), (SERVER, LEARNER)] {
        if settings.is_on(key) && !settings.is_on(needed) {
            let set = settings.get(key).expect("it is off by default");
            let what = format!("{needed} is disabled, so cannot enable {key}");
            return Err(set.invalid(what, format!("{key}=false, or {needed}=true too")));
        }
    }
    Ok(())
}

/// What is wrong in the JAAS file, and what is allowed there.
type Refusal = (String, String);

/// Errors: the section is missing, or has an unknown module.
fn check_section(name: &str, modules: Option<&Vec<Module>>) -> Result<(), Refusal> {
    let Some(modules) = modules else {
        let what = format!("there is no section {name}, which servers of the ensemble need to log in to each other");
        return Err((what, format!("{name} {{ {DIGEST_MODULE} required …; }};")));
    };
    let is_known =
        |module: &Module| module.class == KERBEROS_MODULE || PASSWORD_MODULES.contains(&module.class.as_str());
    match modules.iter().find(|module| !is_known(module)) {
        Some(module) => Err((format!("section {name}: {} is not known", module.class), MODULES.join(", "))),
        None => Ok(()),
    }
}

/// The credentials that this server accepts from others, from the section `name`.
fn accepted_credentials(name: &str, modules: &[Module]) -> Result<AcceptedCredentials, Refusal> {
    if let Some(module) = kerberos_module(modules) {
        let keytab = Keytab::of(module, SERVICE);
        check_keytab(name, &keytab.file)?;
        return Ok(AcceptedCredentials::Tickets(keytab, BTreeSet::new()));
    }
    let users = client_auth::users(modules);
    if users.0.is_empty() {
        let what = format!("section {name}: it contains no user, so no server could log in");
        return Err((what, "user_<name>=\"<password>\"".to_owned()));
    }
    Ok(AcceptedCredentials::Users(users))
}

/// The account with which this server logs in to others, from the section `name`.
fn account(settings: &Settings, name: &str, modules: &[Module]) -> Result<Account, Refusal> {
    if let Some(module) = kerberos_module(modules) {
        let own = Tickets::of(module).map_err(|what| (format!("section {name}: {what}"), KEYTAB.to_owned()))?;
        if let Some(file) = &own.keytab {
            check_keytab(name, file)?;
        }
        return Ok(Account::Tickets { own, service: settings.text(SERVICE_PRINCIPAL).to_string() });
    }
    let option = |key: &str| modules.iter().find_map(|module| module.options.get(key)).cloned();
    match (option("username"), option("password")) {
        (Some(name), Some(password)) => Ok(Account::User { name, password }),
        _ => {
            let what = format!("section {name}: the username or password for logging in to other servers is missing");
            Err((what, "username=\"<name>\" password=\"<password>\"".to_owned()))
        }
    }
}

fn kerberos_module(modules: &[Module]) -> Option<&Module> {
    modules.iter().find(|module| module.class == KERBEROS_MODULE)
}

fn check_keytab(section: &str, file: &str) -> Result<(), Refusal> {
    match fs::File::open(file) {
        Ok(_) => Ok(()),
        Err(cause) => {
            let what = format!("section {section}: the keys for Kerberos cannot be read: {file}: {cause}");
            Err((what, KEYTAB.to_owned()))
        }
    }
}

/// Accepts tickets that name a host of these servers.
pub(super) fn admit(login: &mut quorum::Settings, members: &QuorumVerifier) {
    if let AcceptedCredentials::Tickets(_, hosts) = &mut login.accepted {
        let addresses = members.members().flat_map(|member| &member.addresses);
        hosts.extend(addresses.map(|address| address.host.as_str().to_string()));
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use ringkeeper_core::auth::kerberos::Cache;
    use ringkeeper_core::auth::quorum::Settings;
    use ringkeeper_core::auth::quorum::{AcceptedCredentials, Account};
    use ringkeeper_testkit::TempDir;

    use crate::config::{Config, Loaded};

    const ALL: &str = "quorum.auth.enableSasl=true\nquorum.auth.learnerRequireSasl=true\nquorum.auth.serverRequireSasl=true\n\
        java.security.auth.login.config=@/jaas.conf";
    const DIGEST: &str = "org.apache.zookeeper.server.auth.DigestLoginModule required";

    /// Loads a server with this `jaas.conf`. Returns the login between servers, or the error; `@` stands for the
    /// directory.
    fn load(jaas: &str, text: &str) -> Result<Option<Settings>, String> {
        let scratch = TempDir::new();
        let root = scratch.path().display().to_string();
        let file = scratch.write("jaas.conf", jaas);
        fs::set_permissions(file, Permissions::from_mode(0o600)).unwrap();
        scratch.write("myid", "1");
        let members = "initLimit=10\nsyncLimit=5\nserver.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\nclientPort=2181";
        let text = format!("{text}\ndataDir=@\n{members}\n").replace('@', &root);
        match Config::parse(text.as_bytes(), &scratch.path().join("zoo.cfg")) {
            Ok(Loaded { config, warnings }) => {
                assert!(warnings.is_empty(), "{warnings:?}");
                Ok(config.ensemble.expect("three servers").login.map(|login| (*login).clone()))
            }
            Err(error) => Err(error.to_string().replace(&root, "@")),
        }
    }

    #[test]
    fn both_sections_are_read() {
        let jaas = format!(
            "QuorumServer {{ {DIGEST} user_zk=\"one\" user_old=\"two\"; }};\n\
             QuorumLearner {{ {DIGEST} username=\"zk\" password=\"one\"; }};"
        );
        let login = load(&jaas, ALL).unwrap().expect("a login");
        assert!(login.required && matches!(&login.accepted, AcceptedCredentials::Users(users) if users.0.len() == 2));
        assert_eq!(login.account, Some(Account::User { name: "zk".into(), password: "one".into() }));
        let first = load(&jaas, &ALL.replace("RequireSasl=true", "RequireSasl=false")).unwrap().expect("a login");
        assert!(!first.required && first.account.is_none());
        assert_eq!(load(&jaas, "java.security.auth.login.config=@/jaas.conf"), Ok(None));
    }

    #[test]
    fn kerberos_knows_the_hosts_of_the_server_lines() {
        let module = "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true keyTab=\"/dev/null\"";
        let jaas = format!(
            "QuorumServer {{ {module} principal=\"zkq/a@R\"; }};\nQuorumLearner {{ {module} principal=\"learner/a@R\"; }};"
        );
        let login = load(&jaas, &format!("{ALL}\nquorum.auth.kerberos.servicePrincipal=zkq/_HOST")).unwrap();
        let Settings { accepted: AcceptedCredentials::Tickets(keytab, hosts), account, .. } = login.expect("a login")
        else {
            panic!("by tickets");
        };
        assert_eq!((keytab.service.as_str(), hosts), ("zkq", ["a", "b", "c"].map(str::to_string).into()));
        let Some(Account::Tickets { own, service }) = account else { panic!("by tickets") };
        assert_eq!(
            (own.cache, own.principal.as_deref(), service.as_str()),
            (Cache::Own, Some("learner/a@R"), "zkq/_HOST")
        );
    }

    #[test]
    fn invalid_logins_between_servers_stop_the_start() {
        let kerberos = "com.sun.security.auth.module.Krb5LoginModule required";
        for (jaas, text, expected) in [
            (
                String::new(),
                "quorum.auth.serverRequireSasl=true",
                "quorum.auth.enableSasl is disabled, so cannot enable quorum.auth.serverRequireSasl",
            ),
            (
                String::new(),
                "quorum.auth.enableSasl=true\nquorum.auth.serverRequireSasl=true",
                "quorum.auth.learnerRequireSasl is disabled, so cannot enable quorum.auth.serverRequireSasl",
            ),
            (String::new(), "quorum.auth.enableSasl=true", "java.security.auth.login.config is not set"),
            (String::new(), ALL, "@/jaas.conf: there is no section QuorumServer"),
            (
                format!("QuorumServer {{ {DIGEST} user_zk=one; }};"),
                ALL,
                "@/jaas.conf: there is no section QuorumLearner",
            ),
            (
                format!("QuorumServer {{ {DIGEST} user_zk=one; }};QuorumLearner {{ {kerberos}; }};"),
                ALL,
                "section QuorumLearner: neither useKeyTab=true nor useTicketCache=true is set",
            ),
            (
                format!("QuorumServer {{ {DIGEST}; }};QuorumLearner {{ {DIGEST}; }};"),
                ALL,
                "QuorumServer: it contains no user",
            ),
            (
                format!("QuorumServer {{ {DIGEST} user_zk=one; }};QuorumLearner {{ {DIGEST}; }};"),
                ALL,
                "section QuorumLearner: the username or password",
            ),
        ] {
            let found = load(&jaas, text).unwrap_err();
            assert!(found.contains(expected), "{text}: {found}");
        }
    }
}
