//! How clients authenticate: authentication providers, SASL, and the schemes that are enforced.
//!
//! Source: `ProviderRegistry`, `AuthenticationHelper`, `ServerCnxnFactory.configureSaslLogin`,
//! `SaslServerCallbackHandler`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use ringkeeper_common::properties;
use ringkeeper_core::auth::digest_md5::Users;
use ringkeeper_core::auth::jaas::{self, Module, Sections};
use ringkeeper_core::auth::kerberos::{Keytab, MODULE as KERBEROS_MODULE};
use ringkeeper_core::cnxn::auth;
use ringkeeper_core::cnxn::auth::Login;
use ringkeeper_core::jute::Charset;

use super::error::{ConfigError, KeyLocation, Warning};
use super::jvm_options::path_of;
use super::principals;
use super::settings::{Setting, Settings};

pub(super) struct ClientAuth {
    /// Authentication schemes that clients can use.
    pub schemes: BTreeSet<&'static str>,
    pub settings: auth::Settings,
    pub keytab: Option<Keytab>,
}

/// `properties` are the Java properties that a JAAS file may name. `by_tls`: clients may connect by TLS.
pub(super) fn read(
    settings: &mut Settings,
    properties: &BTreeMap<String, String>,
    by_tls: bool,
) -> Result<ClientAuth, ConfigError> {
    check_super_digest(settings);
    let mut schemes = BTreeSet::from(["ip"]);
    if settings.is_on("DigestAuthenticationProvider.enabled") {
        schemes.insert("digest");
    }
    // The text before the `=` is a label. The class selects the provider.
    let classes: Vec<String> =
        settings.latest("authProvider.*").values().map(|provider| provider.value.clone()).collect();
    let has = |name: &str| classes.iter().any(|class| class.to_ascii_lowercase().ends_with(name));
    if has(".saslauthenticationprovider") {
        schemes.insert("sasl");
    }
    if by_tls || has(".x509authenticationprovider") {
        schemes.insert("x509");
    }
    let (sasl, keytab) = login(settings, properties, schemes.contains("sasl"))?.unzip();
    let keytab = keytab.flatten();
    if sasl.is_some() {
        schemes.insert("sasl");
    }
    let enforced_schemes = enforced_schemes(settings, &schemes)?;
    if sasl.is_none() && enforced_schemes == ["sasl"] {
        let what = "clients must log in by SASL, but cannot: java.security.auth.login.config is not set to a file \
                    with a section for them";
        settings.mislead(KeyLocation::File(settings.path.clone()), what);
    }
    let names = settings.text("ensembleAuthName").split(',').map(str::trim).filter(|name| !name.is_empty());
    let ensemble_names = has(".ensembleauthenticationprovider").then(|| names.map(str::to_string).collect());
    let settings = auth::Settings {
        super_digest: settings.set_text("DigestAuthenticationProvider.superDigest").map(str::to_string),
        digest_charset: settings
            .set_text("ringkeeper.digestLoginCharset")
            .and_then(|name| Charset::ALL.into_iter().find(|charset| charset.name().eq_ignore_ascii_case(name))),
        x509_super_user: settings.set_text("X509AuthenticationProvider.superUser").map(str::to_string),
        enforced_schemes,
        sasl: sasl.map(Arc::new),
        ensemble_names,
        ..auth::Settings::default()
    };
    Ok(ClientAuth { schemes, settings, keytab })
}

/// Apache accepts any text here, but no login matches an invalid one.
fn check_super_digest(settings: &mut Settings) {
    let name = "DigestAuthenticationProvider.superDigest";
    if settings.set_text(name).is_some_and(|text| !is_digest_id(text)) {
        let what = "no login can match it; allowed: super:<base64 of SHA1(super:password)>";
        settings.mislead(settings.place(name), format!("{name} = (hidden): {what}"));
    }
}

/// Whether the text is a user, a colon, and the base64 of 20 bytes.
pub(super) fn is_digest_id(text: &str) -> bool {
    let is_base64 = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '/');
    let is_digest = |text: &str| {
        let bare = text.strip_suffix('=').unwrap_or(text);
        bare.len() == 27 && bare.chars().all(is_base64) && bare.len() + 1 == text.len()
    };
    text.split_once(':').is_some_and(|(user, digest)| !user.is_empty() && is_digest(digest))
}

/// Empty if no scheme is enforced. The rules and messages are those of Apache's `AuthenticationHelper`.
fn enforced_schemes(settings: &mut Settings, known: &BTreeSet<&str>) -> Result<Vec<String>, ConfigError> {
    let allowed = known.iter().copied().collect::<Vec<_>>().join(", ");
    let unavailable = |setting: &Setting, scheme: &str| {
        setting.invalid(format!("Authentication scheme {scheme} is not available."), allowed.clone())
    };
    // This key overrides the other two.
    if let Some(setting) =
        settings.get("sessionRequireClientSASLAuth").filter(|set| set.value.eq_ignore_ascii_case("true"))
    {
        return match known.contains("sasl") {
            true => Ok(vec!["sasl".to_string()]),
            false => Err(setting.invalid(
                "Authentication scheme sasl is not available.",
                "with authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider",
            )),
        };
    }
    if !settings.is_on("enforce.auth.enabled") {
        if let Some(setting) = settings.get("enforce.auth.schemes").filter(|set| !set.value.is_empty()).cloned() {
            let what =
                format!("enforce.auth.schemes = {} has no effect: enforce.auth.enabled is not true", setting.value);
            settings.mislead(setting.place, what);
        }
        return Ok(Vec::new());
    }
    let Some(setting) = settings.get("enforce.auth.schemes") else {
        return Err(ConfigError::Missing {
            place: settings.place("enforce.auth.enabled"),
            what: "enforce.auth.enabled is true enforce.auth.schemes must be configured.".to_string(),
            allowed: format!("enforce.auth.schemes=<some of {allowed}>"),
        });
    };
    let schemes: Vec<String> = setting.value.split(',').map(|scheme| scheme.trim().to_string()).collect();
    match schemes.iter().find(|scheme| !known.contains(scheme.as_str())) {
        Some(unknown) => Err(unavailable(setting, unknown)),
        None => Ok(schemes),
    }
}

pub(super) const LOGIN_FILE: &str = "java.security.auth.login.config";
pub(super) const FIPS_MODE: &str = "fips-mode";
pub(super) const DIGEST_MODULE: &str = "org.apache.zookeeper.server.auth.DigestLoginModule";
/// Modules whose options have names and passwords. Kafka's package of Apache's server also has the second one.
pub(super) const PASSWORD_MODULES: [&str; 2] =
    [DIGEST_MODULE, "org.apache.kafka.common.security.plain.PlainLoginModule"];

/// The service for which clients of ZooKeeper request tickets.
const SERVICE: &str = "zookeeper";

/// The server's section of the JAAS file, and its Kerberos keys; `None` if there is no section. `is_wanted`: a provider
/// needs the section.
fn login(
    settings: &mut Settings,
    properties: &BTreeMap<String, String>,
    is_wanted: bool,
) -> Result<Option<(Login, Option<Keytab>)>, ConfigError> {
    let section = settings.text("sasl.serverconfig").to_string();
    let is_wanted = is_wanted || section != "Server";
    let Some(file) = settings.get(LOGIN_FILE).filter(|set| !set.value.is_empty()).cloned() else {
        if is_wanted {
            let what = format!("clients cannot log in by SASL: {LOGIN_FILE} is not set");
            settings.warnings.push(Warning::new(KeyLocation::File(settings.path.clone()), what));
        }
        return Ok(None);
    };
    let (path, sections) = sections(&file, &section, properties)?;
    let Some(modules) = sections.get(&section) else {
        if is_wanted {
            let what = format!("clients cannot log in by SASL: {} has no section {section}", path.display());
            settings.warnings.push(Warning::new(file.place, what));
        }
        return Ok(None);
    };
    let refused = |what: String, allowed: &str| ConfigError::Missing {
        place: KeyLocation::File(path.clone()),
        what: format!("section {section}: {what}"),
        allowed: allowed.to_string(),
    };
    let has_users = !users(modules).0.is_empty();
    if let Some(module) = modules.iter().find(|it| it.class != KERBEROS_MODULE && !is_for_passwords(it, has_users)) {
        return Err(refused(format!("{} is not known", module.class), &format!("{DIGEST_MODULE}, {KERBEROS_MODULE}")));
    }
    let mut kerberos = modules.iter().find(|module| module.class == KERBEROS_MODULE);
    if kerberos.take_if(|module| has_users && module.may_fail && !has_keys(module)).is_some() {
        let what = format!(
            "section {section}: clients log in with passwords, because its optional Kerberos module has no readable \
             keytab"
        );
        settings.warn(KeyLocation::File(path.clone()), what);
    }
    let keytab = kerberos.map(|module| Keytab::of(module, SERVICE));
    if let Some(Keytab { file, .. }) = &keytab
        && let Err(cause) = fs::File::open(file)
    {
        let what = format!("the server's keys for Kerberos cannot be read: {file}: {cause}");
        return Err(refused(what, "keyTab=\"<file>\", with a key for zookeeper/<host>"));
    }
    let mut users = keytab.is_none().then(|| users_with_super_password(settings, modules));
    if users.as_ref().is_some_and(|users| users.0.is_empty()) {
        let what = format!("section {section}: it contains no user, so no client can log in with a password");
        settings.warn(KeyLocation::File(path.clone()), what);
    }
    if users.is_some() {
        warn_of_readers(settings, path);
    }
    let names = principals::read(settings, properties, users.as_ref())?;
    if settings.is_on(FIPS_MODE)
        && let Some(users) = &mut users
    {
        users.0.clear();
        let what = format!(
            "{FIPS_MODE} = true forbids DIGEST-MD5, so the server refuses all users of section {section}. Use Kerberos, or \
             remove the key"
        );
        settings.warn(settings.place(FIPS_MODE), what);
    }
    let login = Login {
        users,
        super_users: super_users(settings).collect(),
        names,
        allows_failed_clients: settings.is_on("allowSaslFailedClients"),
    };
    Ok(Some((login, keytab)))
}

/// The users of a section. `superPassword` replaces the password of the user `super`.
fn users_with_super_password(settings: &Settings, modules: &[Module]) -> Users {
    let mut users = users(modules);
    if let Some(password) = settings.set_text("SASLAuthenticationProvider.superPassword")
        && let Some(of_super) = users.0.get_mut("super")
    {
        *of_super = password.to_string();
    }
    users
}

fn super_users(settings: &Settings) -> impl Iterator<Item = String> {
    let is_super = |key: &str| key == "superUser" || key.starts_with("superUser.");
    let found = settings.latest("superUser*").into_iter().filter(move |(key, _)| is_super(key));
    found.map(|(_, setting)| setting.value.clone())
}

/// Whether Java's Kerberos module would find the server's keys.
fn has_keys(module: &Module) -> bool {
    module.options.get("useKeyTab").is_some_and(|value| value.eq_ignore_ascii_case("true"))
        && fs::File::open(Keytab::of(module, SERVICE).file).is_ok()
}

/// Whether Apache would use only the `user_` options with this module. It uses Kerberos instead if a module's login
/// yields a principal, as those of the JDK do. An unknown module in a section without users probably exists for that.
fn is_for_passwords(module: &Module, has_users: bool) -> bool {
    let class = module.class.to_ascii_lowercase();
    let yields_principal = [".security.auth.module.", "krb5", "kerberos"].iter().any(|part| class.contains(part))
        || ["keyTab", "principal"].iter().any(|option| module.options.contains_key(*option));
    PASSWORD_MODULES.contains(&module.class.as_str())
        || !yields_principal && (has_users || class.starts_with("org.apache.kafka."))
}

/// Path and content of the JAAS file that a setting names. `section` is the section that the caller needs.
pub(super) fn sections(
    file: &Setting,
    section: &str,
    properties: &BTreeMap<String, String>,
) -> Result<(PathBuf, Sections), ConfigError> {
    let path = path_of(&file.value);
    let text = fs::read(&path).map_err(|cause| {
        let what = format!("No JAAS configuration section named '{section}' was found in '{}'.", path.display());
        file.invalid(what, format!("a file that this server can read ({cause})"))
    })?;
    match jaas::parse(&properties::text(&text), &|name| properties.get(name).cloned()) {
        Ok(sections) => Ok((path, sections)),
        Err(error) => Err(ConfigError::Syntax { place: KeyLocation::Line(path, error.line), what: error.what }),
    }
}

/// Warns once for each file with passwords that every user can read.
pub(super) fn warn_of_readers(settings: &mut Settings, path: PathBuf) {
    let what = "every user of this machine can read the passwords in it: run chmod o-r on it";
    let is_open = fs::metadata(&path).is_ok_and(|file| file.permissions().mode() & 0o004 != 0);
    let place = KeyLocation::File(path);
    if is_open && !settings.warnings.iter().any(|warning| warning.place == place && warning.what == what) {
        settings.warn(place, what);
    }
}

/// All options `user_<name>="<password>"` of all modules, as in Apache.
pub(super) fn users(modules: &[Module]) -> Users {
    let options = modules.iter().flat_map(|module| &module.options);
    let named = options.filter_map(|(key, password)| Some((key.strip_prefix("user_")?, password)));
    Users(named.map(|(user, password)| (user.to_string(), password.clone())).collect())
}

#[cfg(test)]
mod tests {
    use ringkeeper_core::auth::kerberos::Keytab;
    use ringkeeper_testkit::TempDir;

    use crate::config::{Config, Environment, Loaded};

    const JAAS: &str =
        "Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_bob=\"b\" user_super=s; };";
    const PROVIDER: &str = "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider";

    /// Loads a configuration with `jaas.conf` beside it; `@` stands for their directory. Returns the error or the
    /// warnings, and the configuration.
    fn load(jaas: &str, text: &str, options: &str) -> (String, Option<Config>) {
        use std::os::unix::fs::PermissionsExt as _;
        let scratch = TempDir::new();
        let root = scratch.path().display().to_string();
        let file = scratch.write("jaas.conf", jaas);
        std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o640)).unwrap();
        scratch.write("krb5.conf", "[realms]\ndefault_realm = X\n[libdefaults]\n # c\n default_realm = EXAMPLE.COM\n");
        let text = format!("dataDir=/d\nclientPort=2181\n{text}").replace('@', &root);
        let path = scratch.write("zoo.cfg", &text);
        let options = options.replace('@', &root);
        let environment = Environment::new(&[("JVMFLAGS", &options)], scratch.path(), scratch.path());
        match Config::load(&path, &environment) {
            Ok(Loaded { config, warnings }) => {
                let lines: Vec<String> = warnings.iter().map(ToString::to_string).collect();
                (lines.join("\n").replace(&root, "@"), Some(config))
            }
            Err(error) => (format!("error: {error}").replace(&root, "@"), None),
        }
    }

    #[track_caller]
    fn check(jaas: &str, text: &str, expected: &str) {
        assert_eq!(load(jaas, text, "").0, expected, "{text}");
    }

    #[test]
    fn a_login_comes_from_the_file_or_from_an_option_of_java() {
        let of_file = load(JAAS, "java.security.auth.login.config=@/jaas.conf\nsuperUser=admin\nsuperUser.2=root", "");
        let of_option =
            load(JAAS, "", "-Djava.security.auth.login.config==file:@/jaas.conf -Dzookeeper.superUser=admin");
        for (output, config) in [of_file, of_option] {
            let config = config.expect(&output);
            let sasl = config.client_auth.sasl.expect("a login");
            assert!(config.sasl_scheme, "a login makes the scheme known");
            assert_eq!((output.as_str(), sasl.users.as_ref().expect("users").0["bob"].as_str()), ("", "b"));
            assert!(sasl.super_users.contains(&"admin".to_string()));
        }
        let (_, config) = load(
            &JAAS.replace("user_bob", "\"user_bob/h@EXAMPLE.COM\""),
            "java.security.auth.login.config=@/jaas.conf\njava.security.krb5.conf=@/krb5.conf\n\
             SASLAuthenticationProvider.superPassword=other\nkerberos.removeRealmFromPrincipal=true\nallowSaslFailedClients=true",
            "",
        );
        let sasl = config.unwrap().client_auth.sasl.unwrap();
        assert_eq!((sasl.users.as_ref().unwrap().0["super"].as_str(), sasl.allows_failed_clients), ("other", true));
        assert_eq!(sasl.names.identity("bob/h@EXAMPLE.COM").as_deref(), Ok("bob/h"));
    }

    #[test]
    fn an_identity_that_cannot_be_determined_stops_the_start() {
        let jaas = "Server { com.sun.security.auth.module.Krb5LoginModule required keyTab=\"/dev/null\"; };";
        let identity = |lines: &str, options: &str| {
            let text = format!("java.security.auth.login.config=@/jaas.conf\njava.security.krb5.conf=@/none\n{lines}");
            let (output, config) = load(jaas, &text, options);
            config.map_or(output, |config| config.client_auth.sasl.unwrap().names.identity("nn/h@EXAMPLE.COM").unwrap())
        };
        let short = "kerberos.removeRealmFromPrincipal=true";
        let realm = "-Djava.security.krb5.realm=EXAMPLE.COM";
        for (lines, options, expected) in [
            ("", "", "nn/h@EXAMPLE.COM"),
            (short, "", "cannot be determined: there is no default_realm in @/none"),
            ("security.auth_to_local=DEFAULT RULE:[2:x]", "", "there is no default_realm"),
            (short, realm, "only one of java.security.krb5.realm and java.security.krb5.kdc is set"),
            ("security.auth_to_local=RULE:[2:x]/L", "", "Invalid rule: /L"),
        ] {
            let found = identity(lines, options);
            assert!(found.contains(expected), "{lines} {options}: {found}");
        }
        assert_eq!(identity(short, &format!("{realm} -Djava.security.krb5.kdc=localhost")), "nn/h");
        assert_eq!(identity(short, "-Dzookeeper.security.auth_to_local=RULE:[2:hdfs]"), "hdfs/h");
        // Apache reads it only with its prefix.
        assert_eq!(identity("", "-Dsecurity.auth_to_local=RULE:[2:hdfs]"), "nn/h@EXAMPLE.COM");
    }

    #[test]
    fn errors_in_a_jaas_file_stop_the_start() {
        let line = "java.security.auth.login.config=@/jaas.conf";
        let syntax = "error: @/jaas.conf:1: the name of a section is expected, not #";
        check("# Server", line, syntax);
        let (output, _) = load("", "java.security.auth.login.config=@/none", "");
        let missing = "error: @/zoo.cfg:3: java.security.auth.login.config = @/none: \
                       No JAAS configuration section named 'Server' was found in '@/none'.; allowed: a file that this server can read";
        assert!(output.starts_with(missing), "{output}");
        check(
            "Server { com.sun.security.auth.module.Krb5LoginModule required keyTab=\"FILE:/none\"; };",
            line,
            "error: @/jaas.conf: section Server: the server's keys for Kerberos cannot be read: /none: No such file or directory \
             (os error 2); allowed: keyTab=\"<file>\", with a key for zookeeper/<host>",
        );
        check(
            "Server { my.Module required; };",
            line,
            "error: @/jaas.conf: section Server: my.Module is not known; allowed: \
             org.apache.zookeeper.server.auth.DigestLoginModule, com.sun.security.auth.module.Krb5LoginModule",
        );
    }

    #[test]
    fn any_module_may_list_users_unless_it_is_for_kerberos() {
        let has_bob = |module: &str| {
            let jaas = format!("Server {{ {module} user_bob=\"b\"; }};");
            let (_, config) = load(&jaas, "java.security.auth.login.config=@/jaas.conf", "");
            config.map(|config| config.client_auth.sasl.unwrap().users.as_ref().unwrap().0.contains_key("bob"))
        };
        assert_eq!(has_bob("org.apache.kafka.common.security.scram.ScramLoginModule required"), Some(true));
        assert_eq!(has_bob("my.Module required"), Some(true));
        assert_eq!(has_bob("my.Module required keyTab=\"/k\""), None);
        assert_eq!(has_bob("com.ibm.security.auth.module.Krb5LoginModule required"), None);
    }

    #[test]
    fn passwords_are_used_if_an_optional_kerberos_module_has_no_keys() {
        let uses_passwords = |kerberos: &str| {
            let jaas = JAAS.replace("; };", &format!("; com.sun.security.auth.module.Krb5LoginModule {kerberos}; }};"));
            let (output, config) =
                load(&jaas, "java.security.auth.login.config=@/jaas.conf", "-Djava.security.krb5.conf=@/krb5.conf");
            let uses = config.map(|config| config.client_auth.sasl.unwrap().users.is_some());
            assert_eq!(output.contains("its optional Kerberos module has no readable keytab"), uses == Some(true));
            uses
        };
        assert_eq!(uses_passwords("optional useTicketCache=true"), Some(true));
        assert_eq!(uses_passwords("Sufficient useKeyTab=true keyTab=\"/none\""), Some(true));
        assert_eq!(uses_passwords("optional useKeyTab=true keyTab=\"/dev/null\""), Some(false));
        assert_eq!(uses_passwords("required useKeyTab=true keyTab=\"/none\""), None);
    }

    #[test]
    fn a_login_by_kerberos_needs_a_file_with_keys() {
        let jaas = "Server { com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true keyTab=\"${file}\"
            principal=\"zk/host@R\"; };";
        let options = "-Djava.security.auth.login.config=@/jaas.conf -Dfile=@/krb5.conf";
        let (output, config) = load(jaas, "", options);
        let config = config.expect(&output);
        let Keytab { file, service, .. } = config.keytab.expect("a file");
        assert!(output.is_empty() && file.ends_with("krb5.conf") && service == "zk", "{output}");
        assert!(config.client_auth.sasl.expect("a login").users.is_none());
    }

    #[test]
    fn a_missing_login_causes_a_warning_if_a_setting_needs_it() {
        let line = "java.security.auth.login.config=@/jaas.conf";
        let other = "Client { my.Module required; };";
        check(other, line, "");
        check(
            other,
            &format!("{line}\n{PROVIDER}"),
            "@/zoo.cfg:3: clients cannot log in by SASL: @/jaas.conf has no section Server",
        );
        let (output, config) = load(JAAS, &format!("{line}\nsasl.serverconfig=Zk"), "");
        assert_eq!(output, "@/zoo.cfg:3: clients cannot log in by SASL: @/jaas.conf has no section Zk");
        assert!(config.unwrap().client_auth.sasl.is_none());
        check("", PROVIDER, "@/zoo.cfg: clients cannot log in by SASL: java.security.auth.login.config is not set");
    }

    #[test]
    fn enforced_schemes_must_be_known() {
        let line = "java.security.auth.login.config=@/jaas.conf";
        let enforced = |text: &str| load(JAAS, text, "").1.unwrap().client_auth.enforced_schemes;
        assert_eq!(
            enforced(&format!("{line}\nsessionRequireClientSASLAuth=true\nenforce.auth.enabled=true")),
            ["sasl"]
        );
        assert_eq!(
            enforced(&format!("{line}\nenforce.auth.enabled=true\nenforce.auth.schemes=sasl, digest")),
            ["sasl", "digest"]
        );
        check(
            JAAS,
            "sessionRequireClientSASLAuth=true",
            "error: @/zoo.cfg:3: sessionRequireClientSASLAuth = true: Authentication scheme sasl is not available.; \
             allowed: with authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider",
        );
        check(
            JAAS,
            "enforce.auth.enabled=true\nenforce.auth.schemes=ensemble\n\
             authProvider.1=org.apache.zookeeper.server.auth.EnsembleAuthenticationProvider",
            "error: @/zoo.cfg:4: enforce.auth.schemes = ensemble: Authentication scheme ensemble is not available.; \
             allowed: digest, ip",
        );
    }
}
