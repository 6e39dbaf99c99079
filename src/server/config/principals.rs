//! How principals become identities: `security.auth_to_local`, `kerberos.remove…FromPrincipal`, and the default realm.
//!
//! A wrong identity would make ACLs stop matching, or match another user. So whatever is unclear stops the start.
//!
//! Source: `KerberosName`; `sun.security.krb5.Config`.

use std::collections::BTreeMap;
use std::env;
use std::path::{Path, PathBuf};

use ringkeeper_core::auth::digest_md5::Users;
use ringkeeper_core::auth::principal::NameRules;
use ringkeeper_security::krb5_conf;

use super::error::ConfigError;
use super::settings::Settings;

const RULES: &str = "security.auth_to_local";
const FILE: &str = "java.security.krb5.conf";
const REALM: &str = "java.security.krb5.realm";
const KDC: &str = "java.security.krb5.kdc";
/// Files below `java.home` that Java prefers to `/etc/krb5.conf`.
const FILES_OF_JAVA: [&str; 3] = ["conf/security/krb5.conf", "lib/security/krb5.conf", "jre/lib/security/krb5.conf"];

/// `users` is `None` if clients log in by Kerberos. `properties` are the Java properties.
pub(super) fn read(
    settings: &mut Settings,
    properties: &BTreeMap<String, String>,
    users: Option<&Users>,
) -> Result<NameRules, ConfigError> {
    // The rules change only names with a realm.
    if users.is_some_and(|users| !users.0.keys().any(|user| user.contains('@'))) {
        return Ok(NameRules::default());
    }
    let allowed = "DEFAULT, and rules such as RULE:[2:$1@$0](nn@EXAMPLE.COM)s/.*/hdfs/";
    let rules = settings.get(RULES).map(|set| set.value.parse().map_err(|why: String| set.invalid(why, allowed)));
    let mut names = NameRules {
        remove_host: settings.is_on("kerberos.removeHostFromPrincipal"),
        remove_realm: settings.is_on("kerberos.removeRealmFromPrincipal"),
        auth_to_local: rules.transpose()?.unwrap_or_default(),
        default_realm: String::new(),
    };
    if !names.needs_default_realm() {
        return Ok(names);
    }
    let place = settings.place(FILE);
    let file = file_of_java(settings, properties);
    let unknown = |why: String| ConfigError::Missing {
        place: place.clone(),
        what: format!("identities depend on the default realm of Kerberos, which cannot be determined: {why}"),
        allowed: format!("{FILE}=<file with default_realm in [libdefaults]>, or {REALM} with {KDC}"),
    };
    let realm = match (settings.set_text(REALM), settings.set_text(KDC)) {
        (Some(realm), Some(_)) => Some(realm.to_owned()),
        (None, None) => realm_of_files(settings, &file).map_err(unknown)?,
        _ => return Err(unknown(format!("only one of {REALM} and {KDC} is set"))),
    };
    let missing = format!("there is no default_realm in {}", file.display());
    match realm {
        Some(realm) => names.default_realm = realm,
        None if users.is_some() => settings.warn(place, format!("the rule DEFAULT shortens no name: {missing}")),
        None => return Err(unknown(missing)),
    }
    Ok(names)
}

/// The `krb5.conf` that Java reads.
fn file_of_java(settings: &Settings, properties: &BTreeMap<String, String>) -> PathBuf {
    if settings.set_text(FILE).is_none()
        && let Some(home) = properties.get("java.home")
        && let Some(file) = FILES_OF_JAVA.iter().map(|file| Path::new(home).join(file)).find(|it| it.exists())
    {
        return file;
    }
    settings.text(FILE).into()
}

/// The realm in Java's file, or else in the files of `KRB5_CONFIG`, which only the Kerberos library reads.
fn realm_of_files(settings: &mut Settings, file: &Path) -> Result<Option<String>, String> {
    let of_java = krb5_conf::default_realm(file)?;
    let others = env::var("KRB5_CONFIG").unwrap_or_default();
    let mut others = others.split(':').filter(|other| !other.is_empty());
    let of_library = others.find_map(|other| krb5_conf::default_realm(Path::new(other)).transpose()).transpose()?;
    let file = file.display();
    match (of_java, of_library) {
        (Some(one), Some(other)) if one != other => Err(format!("it is {one} in {file}, but {other} by KRB5_CONFIG")),
        (None, Some(realm)) => {
            let what = format!("the default realm {realm} comes from KRB5_CONFIG, which Apache ignores; set {FILE}");
            settings.warn(settings.place(FILE), what);
            Ok(Some(realm))
        }
        (of_java, _) => Ok(of_java),
    }
}
