//! Lists of children, in each form that a request can ask for.
//!
//! A [`List`] grows in steps, so that a parent with very many children delays nobody else. It shows one version of the
//! parent, which does not change however long that takes.
//!
//! Source: `FinalRequestProcessor`, `KeeperStorage` in ClickHouse.

use std::sync::Arc;

use super::list_cache::{ListCache, ListKey};
use super::pages::{AgeIndex, Page, Pager};
use super::prepare::Rules;
use super::recent_changes::SharedRecent;
use crate::jute::Write as _;
use crate::proto::ErrorCode;
use crate::proto::client::{Id, Stat, perms};
use crate::proto::keeper::{ListDetails, ListRequestType};
use crate::proto::op::{PageRequest, ReadOp};
use crate::tree::{LongList, Znode};
use crate::work::{WorkBudget, cost};

/// Longest reply with the data of several znodes: a multiRead, or a list with data. Beyond it, the request fails with
/// `BadArguments`, because ClickHouse ends its session after `MarshallingError`. The length of a frame must fit into
/// an int.
pub const REPLY_BYTES_MAX: usize = 2047 << 20;
/// In the place of the next page: there is none.
const LAST_PAGE: i32 = -1;
/// The `Stat`s of a list are copied into the reply in pieces of this length.
const STATS_PIECE_BYTES: usize = 64 << 10;

/// The memory of a child while the list is sorted, in a vector that grows by doubling.
const SORTED_CHILD_BYTES: usize = 16;

/// What a list contains.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum ListFormat {
    /// All names, perhaps with the parent's `Stat`.
    Names { with_stat: bool },
    /// Names of one kind and the parent's `Stat`, perhaps with more lists.
    Detailed { kind: ListRequestType, details: Option<ListDetails> },
    /// The oldest names from a place on.
    Page(Page),
}

impl ListFormat {
    /// The path and form of the requested list, and whether to leave a watch. `None` if the request is for no list.
    /// Errors: a page without room for a name.
    pub fn of<'a>(op: &'a ReadOp<'_>) -> Result<Option<(&'a str, bool, ListFormat)>, ErrorCode> {
        Ok(Some(match op {
            ReadOp::GetChildren { path, watch, with_stat } => {
                (path, *watch, ListFormat::Names { with_stat: *with_stat })
            }
            ReadOp::ListChildren { path, watch, kind: ListRequestType::All, details: None } => {
                (path, *watch, ListFormat::Names { with_stat: true })
            }
            ReadOp::ListChildren { path, watch, kind, details } => {
                (path, *watch, ListFormat::Detailed { kind: *kind, details: *details })
            }
            ReadOp::GetChildrenPage(PageRequest { path, names_max, from, skipped, watch }) => {
                let names_max = usize::try_from(*names_max).ok().filter(|max| *max > 0);
                let names_max = names_max.ok_or(ErrorCode::MarshallingError)?;
                (path, *watch, ListFormat::Page(Page { names_max, from: *from, skipped: (*skipped).max(0) as usize }))
            }
            _ => return Ok(None),
        }))
    }
}

/// A list under construction.
pub struct List {
    children: LongList,
    form: ListFormat,
    out: Vec<u8>,
    /// Place of the number of names in `out`.
    count_at: usize,
    count: i32,
    /// The list of `Stat`s of [`ListDetails`], without its count.
    stats: Vec<u8>,
    /// The children whose data follows that.
    data: Vec<u32>,
    /// Set for a page.
    pager: Option<Pager>,
    has_begun: bool,
}

/// The end of a list with details: the `Stat` and the data of each child.
pub struct ListData {
    /// All that precedes the data, and how much of it was appended.
    stats: Vec<u8>,
    appended: usize,
    children: LongList,
    rest: std::vec::IntoIter<u32>,
}

impl ListData {
    /// An estimate of its memory.
    pub fn memory_bytes(&self) -> usize {
        self.stats.capacity() + SORTED_CHILD_BYTES * self.children.parent().child_count()
    }

    /// Appends the next `Stat`s, or the data of the next child. Returns false if nothing is left.
    pub fn put_next(&mut self, out: &mut Vec<u8>) -> bool {
        if let Some(piece) = self.stats[self.appended..].chunks(STATS_PIECE_BYTES).next() {
            out.put_raw(piece);
            self.appended += piece.len();
            return true;
        }
        let Some(id) = self.rest.next() else { return false };
        out.put_buffer(Some(self.children.child(id).data().unwrap_or_default()));
        true
    }
}

impl List {
    /// Contains no names yet. The list is added to `out`.
    pub fn new(mut out: Vec<u8>, children: LongList, form: ListFormat) -> List {
        let count_at = out.len();
        out.put_int(0);
        let pager = if let ListFormat::Page(page) = form { Some(Pager::new(page)) } else { None };
        // To grow it later would copy all `Stat`s in one step.
        let has_stats = matches!(form, ListFormat::Detailed { details: Some(ListDetails { stats: true, .. }), .. });
        let stats_bytes = if has_stats { Stat::LEN * children.parent().child_count() + size_of::<i32>() } else { 0 };
        let stats = Vec::with_capacity(stats_bytes);
        let data = Vec::new();
        List { children, form, out, count_at, count: 0, stats, data, pager, has_begun: false }
    }

    /// Before the first step, takes what the cache has of this list: all its names, or the index for a page. Returns
    /// whether the list is complete.
    pub fn reuse_cached(
        &mut self,
        key: &ListKey,
        cache: &mut ListCache,
        recent: &SharedRecent,
        budget: &mut WorkBudget,
    ) -> bool {
        if self.has_begun {
            return false;
        }
        if let Some(index) = cache.age_index(key) {
            self.reuse_index(index);
        }
        let parent = self.children.parent();
        if matches!(self.form, ListFormat::Names { .. })
            && let Some(names) = cache.get(key.path(), parent, self.children.zxid(), recent)
        {
            budget.spend(names.len() / cost::BYTES_PER_UNIT);
            self.out.reserve(names.len() + Stat::LEN);
            self.out.put_raw(names);
            self.count = parent.child_count() as i32;
            return true;
        }
        false
    }

    /// An estimate of its memory.
    pub fn memory_bytes(&self) -> usize {
        let sorted = if self.has_begun { SORTED_CHILD_BYTES * self.children.parent().child_count() } else { 0 };
        sorted + self.out.capacity() + self.stats.capacity() + size_of::<u32>() * self.data.capacity()
    }

    /// For a page: see [`Pager::reuse`].
    fn reuse_index(&mut self, index: Arc<AgeIndex>) {
        if let Some(pager) = &mut self.pager {
            pager.reuse(index, &self.children);
        }
    }

    /// For a complete page: see [`Pager::index_for_next`].
    pub fn index_for_next(&self) -> Option<Arc<AgeIndex>> {
        self.pager.as_ref()?.index_for_next()
    }

    /// Continues the list while the budget lasts. Returns whether it is complete. Errors: the client may not read a
    /// child whose details it wants.
    pub fn step(&mut self, budget: &mut WorkBudget, ids: &[Id], rules: &Rules) -> Result<bool, ErrorCode> {
        self.has_begun = true;
        let List { children, form, out, count, stats, data, pager, .. } = self;
        if let Some(pager) = pager {
            return Ok(pager.step(children, (out, count), rules, budget));
        }
        // Each child is collected, and then shown.
        let visits = (2 * children.parent().child_count() + 2).min(budget.left().div_ceil(cost::VISIT));
        budget.spend(cost::VISIT * visits);
        let mut result = Ok(());
        let show = |child: Znode<'_>| match *form {
            ListFormat::Names { .. } => {
                *count += 1;
                out.put_buffer(Some(child.name()));
            }
            ListFormat::Detailed { kind, details } if result.is_ok() => {
                // Clients need no permission for the names, but the kind of a znode is part of its `Stat`.
                if kind != ListRequestType::All || details.is_some_and(|details| details.stats || details.data) {
                    result = rules.check_acl(child, perms::READ, ids);
                }
                if result.is_err()
                    || kind != ListRequestType::All && child.is_ephemeral() != (kind == ListRequestType::Ephemeral)
                {
                    return;
                }
                *count += 1;
                out.put_buffer(Some(child.name()));
                if details.is_some_and(|details| details.stats) {
                    child.stat().encode(stats);
                }
                if details.is_some_and(|details| details.data) {
                    data.push(child.id());
                }
            }
            ListFormat::Detailed { .. } | ListFormat::Page(_) => {}
        };
        let is_complete = !children.step(visits, show);
        result.map(|()| is_complete)
    }

    /// Completes the list after the last step. Returns the bytes, and whether no children are left for another page.
    pub fn finish(self) -> (Vec<u8>, bool) {
        let (mut out, is_last, mut data) = self.finish_without_data();
        while data.put_next(&mut out) {}
        (out, is_last)
    }

    /// Like [`List::finish`], but the caller appends the details of the children.
    pub fn finish_without_data(self) -> (Vec<u8>, bool, ListData) {
        let next = self.pager.as_ref().and_then(Pager::next);
        let List { children, form, mut out, count_at, count, mut stats, data, .. } = self;
        out[count_at..][..4].copy_from_slice(&count.to_be_bytes());
        if form != (ListFormat::Names { with_stat: false }) {
            children.parent().stat().encode(&mut out);
        }
        match form {
            ListFormat::Detailed { details: Some(details), .. } => {
                out.put_int(if details.stats { count } else { 0 });
                stats.put_int(if details.data { count } else { 0 });
            }
            ListFormat::Page(_) => {
                let (from, skipped) = next.unwrap_or((LAST_PAGE.into(), LAST_PAGE));
                out.put_long(from);
                out.put_int(skipped);
            }
            _ => {}
        }
        (out, next.is_none(), ListData { stats, appended: 0, children, rest: data.into_iter() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::client::AclList;
    use crate::proto::txn::{CreateKind, Txn, TxnHeader};
    use crate::tree::DataTree;
    use crate::types::{SessionId, WallMs, Zxid};

    /// A tree whose root has these children, each with the transaction that created it.
    fn tree(children: &[(i64, &str)]) -> DataTree {
        let mut tree = DataTree::new();
        for (zxid, name) in children {
            let create = Txn::Create {
                path: format!("/{name}").into(),
                data: Some(name.as_bytes().to_vec().into()),
                acl: AclList::OPEN,
                kind: CreateKind::Plain { ephemeral: name.starts_with('e') },
                with_stat: false,
                parent_cversion: -1,
            };
            let header = TxnHeader { session: SessionId(1), cxid: 0, zxid: Zxid(*zxid), time: WallMs(1) };
            tree.apply(&header, &create);
        }
        tree
    }

    fn list(tree: &DataTree, form: ListFormat, rules: &Rules, step: usize) -> Vec<u8> {
        let mut list = List::new(Vec::new(), tree.tree().root().long_list(), form);
        while !list.step(&mut WorkBudget::of(step), &[], rules).expect("all may be read") {}
        list.finish().0
    }

    /// The names of a page, and the place of the next one.
    fn page(bytes: &[u8]) -> (Vec<String>, (i64, i32)) {
        let mut r = crate::jute::Reader::new(bytes);
        let names = r.vector(|r| Ok(r.required_string()?.into_owned())).unwrap().unwrap();
        assert_eq!(crate::proto::client::Stat::decode(&mut r).unwrap().num_children, 6);
        let next = (r.long().unwrap(), r.int().unwrap());
        assert!(r.rest().is_empty());
        (names, next)
    }

    #[test]
    fn pages_show_each_child_once_from_the_oldest_on() {
        // `zookeeper` is the oldest, and `b`, `c` and `d` come from one transaction.
        let tree = tree(&[(1, "x"), (2, "c"), (2, "b"), (2, "d"), (3, "a")]);
        let short = Rules { txn_bytes_max: 2 * (100 + 22), ..Rules::default() };
        for (rules, names_max, expected) in [
            (Rules::default(), i32::MAX, vec!["zookeeper x b c d a"]),
            (Rules::default(), 3, vec!["zookeeper x b", "c d a"]),
            (Rules::default(), 4, vec!["zookeeper x b c", "d a"]),
            (short, i32::MAX, vec!["zookeeper x", "b c d a"]),
        ] {
            let mut pages = Vec::new();
            let mut place = (0, 0);
            while place != (-1, -1) {
                let request =
                    PageRequest { path: "/".into(), names_max, from: place.0, skipped: place.1, watch: false };
                let op = ReadOp::GetChildrenPage(request);
                let (_, _, form) = ListFormat::of(&op).unwrap().unwrap();
                let bytes = list(&tree, form, &rules, 1);
                assert_eq!(list(&tree, form, &rules, usize::MAX), bytes, "the size of the steps does not matter");
                let (names, next) = page(&bytes);
                pages.push(names.join(" "));
                place = next;
            }
            assert_eq!(pages, expected, "at most {names_max}");
        }
    }

    /// So many that each page is sorted in several steps, and drops later children meanwhile.
    #[test]
    fn pages_of_very_many_children_are_in_order_too() {
        let names: Vec<(i64, String)> =
            (0..30_000).map(|i| (1 + i * 7919 % 5, format!("{}", i * 31 % 30_000))).collect();
        let tree = tree(&names.iter().map(|(zxid, name)| (*zxid, name.as_str())).collect::<Vec<_>>());
        let mut expected = names;
        expected.push((0, "zookeeper".into()));
        expected.sort();
        let mut found = Vec::new();
        let mut place = (0, 0);
        while place != (-1, -1) {
            let page = Page { names_max: 9_000, from: place.0, skipped: place.1 as usize };
            let bytes = list(&tree, ListFormat::Page(page), &Rules::default(), 1000);
            let mut r = crate::jute::Reader::new(&bytes);
            found.extend(r.vector(|r| Ok(r.required_string()?.into_owned())).unwrap().unwrap());
            crate::proto::client::Stat::decode(&mut r).unwrap();
            place = (r.long().unwrap(), r.int().unwrap());
        }
        assert!(found.iter().eq(expected.iter().map(|(_, name)| name)), "{} names", found.len());
    }

    #[test]
    fn further_pages_reuse_the_index_while_the_parent_changes() {
        let names: Vec<(i64, String)> = (1..=1000).map(|zxid| (zxid, format!("n{zxid}"))).collect();
        let mut tree = tree(&names.iter().map(|(zxid, name)| (*zxid, name.as_str())).collect::<Vec<_>>());
        let mut index = None;
        let mut from = 1;
        let mut passes = 0;
        for round in 0.. {
            let form = ListFormat::Page(Page { names_max: 30, from, skipped: 0 });
            let mut paged = List::new(Vec::new(), tree.tree().root().long_list(), form);
            if let Some(index) = index {
                paged.reuse_index(index);
            }
            let mut budget = WorkBudget::of(10_000);
            assert_eq!(paged.step(&mut budget, &[], &Rules::default()), Ok(true));
            passes += usize::from(budget.left() < 9_500);
            index = paged.index_for_next();
            let (bytes, is_last) = paged.finish();
            assert_eq!(bytes, list(&tree, form, &Rules::default(), 100), "the page without an index");
            if is_last {
                break;
            }
            from = i64::from_be_bytes(bytes[bytes.len() - 12..][..8].try_into().unwrap());
            // A child of the next page is deleted, and comes back as the youngest.
            let header = |zxid| TxnHeader { session: SessionId(1), cxid: 0, zxid: Zxid(zxid), time: WallMs(1) };
            let path = format!("/n{}", from.min(990) + 3);
            tree.apply(&header(1001 + 2 * round), &Txn::Delete { path: path.as_str().into(), by_server: false });
            let create = Txn::Create {
                path: path.into(),
                data: None,
                acl: AclList::OPEN,
                kind: CreateKind::Plain { ephemeral: false },
                with_stat: false,
                parent_cversion: -1,
            };
            tree.apply(&header(1002 + 2 * round), &create);
        }
        assert!((2..=3).contains(&passes), "{passes} pages have visited all children");
    }

    #[test]
    fn a_list_has_the_requested_kind_and_details() {
        let tree = tree(&[(1, "e1"), (2, "p")]);
        let names = |kind| {
            let bytes = list(&tree, ListFormat::Detailed { kind, details: None }, &Rules::default(), 1);
            let mut names =
                crate::jute::Reader::new(&bytes).vector(|r| r.string().map(Option::unwrap)).unwrap().unwrap();
            names.sort();
            names.join(" ")
        };
        assert_eq!(
            [ListRequestType::All, ListRequestType::Persistent, ListRequestType::Ephemeral].map(names),
            ["e1 p zookeeper", "p zookeeper", "e1"]
        );
        let details = Some(ListDetails { stats: false, data: true });
        let bytes =
            list(&tree, ListFormat::Detailed { kind: ListRequestType::Ephemeral, details }, &Rules::default(), 1);
        assert_eq!(bytes[..10], [0, 0, 0, 1, 0, 0, 0, 2, b'e', b'1']);
        assert_eq!(bytes[10 + 68..], [0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 2, b'e', b'1']);
    }

    #[test]
    fn the_details_of_a_child_need_a_permission() {
        let mut tree = DataTree::new();
        let secret = AclList::new(vec![crate::proto::client::Acl { perms: perms::ALL, id: Id::new("digest", "a:b") }]);
        let create = Txn::Create {
            path: "/secret".into(),
            data: None,
            acl: secret,
            kind: CreateKind::Plain { ephemeral: false },
            with_stat: false,
            parent_cversion: -1,
        };
        tree.apply(&TxnHeader { session: SessionId(1), cxid: 0, zxid: Zxid(1), time: WallMs(1) }, &create);
        let result = |kind| {
            let form = ListFormat::Detailed { kind, details: None };
            List::new(Vec::new(), tree.tree().root().long_list(), form).step(
                &mut WorkBudget::unlimited(),
                &[],
                &Rules::default(),
            )
        };
        assert_eq!(result(ListRequestType::All), Ok(true));
        assert_eq!(result(ListRequestType::Persistent), Err(ErrorCode::NoAuth));
    }
}
