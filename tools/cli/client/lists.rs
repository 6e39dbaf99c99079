//! Lists of children that may be very long. They come in pages from a server that supports pagination. So no frame is
//! too large, and the server can answer others in between.

use std::collections::BTreeSet;

use ringkeeper_core::jute::{Reader, Write};
use ringkeeper_core::proto::client::Stat;
use ringkeeper_core::proto::keeper::FEATURE_FLAGS;
use ringkeeper_core::proto::op::OpCode;

use super::{Change, Client, Error, PendingReply, code, data, nothing, strings};

/// Longer lists of children are read in pages.
const PAGED_ABOVE: i32 = 10_000;
/// The parent of [`FEATURE_FLAGS`].
const ABOVE_FLAGS: &str = "/keeper";

/// Requests lists of children, whole or in pages.
#[derive(Clone, Copy)]
pub struct Lists<'a> {
    client: &'a Client,
    in_pages: bool,
}

/// A list that has been requested.
pub struct Listing<'a>(ListRequest<'a>);

enum ListRequest<'a> {
    Whole(PendingReply<'a, (Vec<String>, Stat)>),
    FirstPage { page: PendingReply<'a, Page>, path: String, watch: bool },
}

/// Some children, from the oldest on.
struct Page {
    names: Vec<String>,
    stat: Stat,
    /// The place of the next page, unless this is the last one.
    next: Option<(i64, i32)>,
}

impl<'a> Lists<'a> {
    /// For the list of one znode.
    pub fn of(client: &'a Client, path: &str) -> Lists<'a> {
        let is_long = client.exists(path, false).ok().flatten().is_some_and(|stat| stat.num_children > PAGED_ABOVE);
        Lists { client, in_pages: is_long && has_pages(client) }
    }

    /// For the lists of a whole subtree.
    pub fn below(client: &'a Client, root: &str) -> Lists<'a> {
        // In this order, because Apache's servers look at all znodes to count some.
        let in_pages = has_pages(client) && client.descendants(root).is_ok_and(|count| count > PAGED_ABOVE);
        Lists { client, in_pages }
    }

    /// Requests the children of a znode, without waiting.
    pub fn request(self, path: &str, watch: bool) -> Result<Listing<'a>, Error> {
        Ok(Listing(if self.in_pages {
            ListRequest::FirstPage { page: page(self.client, path, watch, 0, 0)?, path: path.to_owned(), watch }
        } else {
            ListRequest::Whole(self.client.start_get_children(path, watch)?)
        }))
    }
}

impl Listing<'_> {
    /// All names. If they came in pages, the `Stat` is that of the last one, and a znode that was deleted meanwhile may
    /// still be in the list.
    pub fn wait(self) -> Result<(Vec<String>, Stat), Error> {
        let (mut pending, path, watch) = match self.0 {
            ListRequest::Whole(pending) => return pending.wait(),
            ListRequest::FirstPage { page, path, watch } => (page, path, watch),
        };
        let client = pending.client;
        let mut found = BTreeSet::new();
        // The first transaction of the page, and the child of it that must come again. Otherwise one before that child
        // was deleted, and the next one would be missing.
        let mut from = 0;
        let mut repeated = None;
        loop {
            let Page { names, stat, next } = pending.wait()?;
            if repeated.take().is_some_and(|name| names.first() != Some(&name)) {
                pending = page(client, &path, watch, from, 0)?;
                continue;
            }
            let last = names.last().cloned();
            found.extend(names);
            let Some((next, known)) = next else { return Ok((found.into_iter().collect(), stat)) };
            from = next;
            repeated = if known > 0 { last } else { None };
            pending = page(client, &path, watch, from, (known - 1).max(0))?;
        }
    }
}

/// Whether the server has pages: see `docs/compat.md`. Other servers close the connection of a client that sends an
/// unknown request, so this requests something that only ringkeeper answers: the flags of ClickHouse's Keeper, without
/// a znode above them.
fn has_pages(client: &Client) -> bool {
    // Without the client's root in front.
    let body = |path: &str| {
        let mut body = Vec::new();
        body.put_string(path);
        body.put_bool(false);
        body
    };
    let flags = client.submit(OpCode::GetData, None, body(FEATURE_FLAGS), None, data);
    let above = client.submit(OpCode::Exists, None, body(ABOVE_FLAGS), None, nothing);
    flags.wait().is_ok() && above.wait().is_err_and(|error| error.is(code::NO_NODE))
}

/// Requests the children from transaction `from` on, without the first `skipped` ones of that transaction.
fn page<'a>(
    client: &'a Client,
    path: &str,
    watch: bool,
    from: i64,
    skipped: i32,
) -> Result<PendingReply<'a, Page>, Error> {
    let mut body = client.path_body(path)?;
    body.put_int(i32::MAX);
    body.put_long(from);
    body.put_int(skipped);
    body.put_bool(watch);
    let change = watch.then(|| Change::Children(path.to_owned()));
    let decode = |_: &Client, r: &mut Reader<'_>| {
        let names = strings(r)?;
        let stat = Stat::decode(r)?;
        let next = (r.long()?, r.int()?);
        Ok(Page { names, stat, next: Some(next).filter(|(from, _)| *from >= 0) })
    };
    Ok(client.submit(OpCode::GetChildrenPage, Some(path), body, change, decode))
}
