//! Names the ACL entries whose identity came from lossy decoding, or has no user.

use std::collections::BTreeSet;

use ringkeeper_core::auth::check_identity;
use ringkeeper_core::proto::client::Id;
use ringkeeper_core::tree::DataTree;

use crate::telemetry::journal::log_tap::STALE_ACL;

/// Most identities that are named at one start.
const NAMED_MAX: usize = 20;

/// One line for each such identity. Walks the tree only if there is one.
pub(super) fn warnings(data_tree: &DataTree) -> Vec<String> {
    let entries = data_tree.acls().iter().flat_map(|list| list.entries().unwrap_or_default());
    let mut stale: BTreeSet<&Id> = entries.map(|entry| &entry.id).filter(|id| is_stale(id)).collect();
    let mut walk = data_tree.tree().walk();
    let mut warnings = Vec::new();
    while !stale.is_empty()
        && warnings.len() < NAMED_MAX
        && let Some((path, znode)) = walk.next()
    {
        for entry in znode.acl().entries().unwrap_or_default().iter().filter(|entry| stale.remove(&entry.id)) {
            let Id { scheme, id } = &entry.id;
            let path = String::from_utf8_lossy(if path.is_empty() { b"/" } else { path });
            warnings.push(format!(
                "{STALE_ACL}{path:?} have an ACL entry for the {scheme} identity {id:?}, which is empty or was \
                 decoded wrongly. Replace these entries (docs/security.md, \"Changed identities\")"
            ));
        }
    }
    warnings.truncate(NAMED_MAX);
    warnings
}

fn is_stale(Id { scheme, id }: &Id) -> bool {
    match scheme.as_str() {
        "sasl" => check_identity(id).is_err() || id.starts_with(['/', '@']) && id.contains('@'),
        // A BMPString that was read as UTF-8 has zero bytes.
        "x509" => check_identity(id).is_err() || id.contains("=\\00"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use ringkeeper_core::proto::client::{Acl, AclList};
    use ringkeeper_core::tree::{Loader, Meta, Owner};
    use ringkeeper_core::types::{WallMs, Zxid};

    use super::*;

    fn warnings_for(ids: impl IntoIterator<Item = Id>) -> Vec<String> {
        let mut loader = Loader::default();
        let meta = Meta::created(Zxid(1), WallMs(1), Owner::NONE);
        loader.znode("", None, AclList::OPEN, meta).unwrap();
        for (number, id) in ids.into_iter().enumerate() {
            let acl = loader.intern(&AclList::new(vec![Acl { perms: 1, id }]));
            loader.znode(&format!("/{number}"), None, acl, meta).unwrap();
        }
        warnings(&loader.finish(Zxid(1)).unwrap())
    }

    #[test]
    fn stale_entries_are_named_with_a_znode() {
        for stale in [Id::new("sasl", ""), Id::new("sasl", "@R"), Id::new("x509", r"CN=\00b")] {
            let found = warnings_for([Id::new("x509", "CN=Müller"), stale]);
            assert!(matches!(&found[..], [line] if line.contains("\"/1\"")), "{found:?}");
        }
        for count in [NAMED_MAX - 1, NAMED_MAX + 1, 10 * NAMED_MAX] {
            let ids = (0..count).map(|number| Id::new("x509", format!("CN=\u{fffd}{number}")));
            assert_eq!(warnings_for(ids).len(), count.min(NAMED_MAX));
        }
    }
}
