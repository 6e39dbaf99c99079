//! Risks of a valid configuration. The server logs them when it starts, and `check-config` prints them.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ringkeeper_security::tls::context::ServerIdentity;

use super::Config;

/// Certificates that expire within this time, and within a quarter of their lifetime, cause a warning.
const NOTICE: Duration = Duration::from_secs(30 * 24 * 3600);

impl Config {
    /// One text for each risk, in whole sentences.
    pub fn hazards(&self) -> Vec<String> {
        let mut hazards = Vec::new();
        if !self.log.force_sync {
            hazards.push(
                "forceSync=no: writes are acknowledged before they are durable. A power failure can lose acknowledged writes, \
                 and with them locks that clients believe they hold"
                    .to_owned(),
            );
        }
        if let Some(ensemble) = self.ensemble.as_ref().filter(|ensemble| ensemble.is_open()) {
            let remedy = match &ensemble.tls {
                Some(tls) if !tls.needs_certificates => "Set ssl.quorum.clientAuth=need",
                Some(tls) if tls.connects && tls.accepts_plain => "Set portUnification=false",
                _ => "Set sslQuorum or quorum.auth.serverRequireSasl",
            };
            hazards.push(format!(
                "Every machine that can reach the ports between servers can join this ensemble, and read and change \
                 everything, because servers do not authenticate each other. {remedy} (docs/security.md)"
            ));
        }
        for identity in &self.identities() {
            hazards.extend(of_key(identity));
        }
        hazards
    }

    /// The server's current certificates, one for each file.
    pub fn identities(&self) -> Vec<ServerIdentity> {
        let of_clients = self.client_tls.as_ref().map(|tls| tls.source.identity());
        let of_servers = self.ensemble.iter().flat_map(|it| &it.tls).flat_map(|tls| tls.source.identities());
        let of_admin = self.admin_server.as_ref().and_then(|it| it.tls.as_ref()).map(|tls| tls.source.identity());
        let mut identities: Vec<ServerIdentity> = Vec::new();
        for identity in of_clients.into_iter().chain(of_servers).chain(of_admin) {
            if identities.iter().all(|known| known.file != identity.file) {
                identities.push(identity);
            }
        }
        identities
    }
}

/// Risks of a private key and its certificate.
fn of_key(ServerIdentity { file, key_file, lifetime, end, end_text, is_pinned, .. }: &ServerIdentity) -> Vec<String> {
    let mut hazards = Vec::new();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    // If a pinned certificate has expired, the truststore causes a remark.
    let end = if *is_pinned { i64::MAX } else { *end };
    if end <= now.as_secs() as i64 {
        hazards.push(format!(
            "The certificate in {} expired at {end_text}. Connections that check it fail",
            file.display()
        ));
    } else if end - now.as_secs() as i64 <= (lifetime / 4).min(NOTICE.as_secs() as i64) {
        hazards.push(format!(
            "The certificate in {} expires at {end_text}. After that, connections that check it will fail",
            file.display()
        ));
    }
    if is_for_everybody(key_file) {
        hazards.push(format!(
            "Every user of this machine can read the private key in {}: run chmod o-r on it",
            key_file.display()
        ));
    }
    hazards
}

fn is_for_everybody(file: &Path) -> bool {
    fs::metadata(file).is_ok_and(|it| it.permissions().mode() & 0o004 != 0)
}
