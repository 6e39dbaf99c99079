//! ACLs in exports, which `import` must be able to restore.

use ringkeeper_core::proto::client::Acl;

/// For a digest, a server shows `bob:x` to clients without the ADMIN permission.
pub fn is_masked(acl: &Acl) -> bool {
    acl.id.scheme == "digest" && acl.id.id.ends_with(":x")
}

/// Why `import` refuses an ACL that a server has shown or stored.
pub fn why_not_importable(list: &[Acl]) -> Option<String> {
    if list.is_empty() {
        return Some("it has no entries".to_owned());
    }
    list.iter().find(|acl| is_masked(acl)).map(|acl| format!("digest:{} has no digest", acl.id.id))
}
