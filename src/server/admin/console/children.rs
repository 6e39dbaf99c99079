//! A page of the children of a znode.

use std::cmp::Ordering;

use ringkeeper_core::request::pages::keep_first;
use ringkeeper_core::tree::Znode;
use serde_json::{Value, json};

use super::guard::Viewer;
use super::znodes::{Needle, find, read_denied};
use super::{ApiResult, Console, Refusal, parameter, path_of};
use crate::admin::commands::object;
use crate::admin::http::HttpRequest as Request;

/// Children in one response, unless the request has another number.
const PAGE: usize = 200;
const PAGE_MAX: usize = 1000;

/// The order of a list. All but that of names begin with the greatest.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Order {
    Name,
    Children,
    Data,
    Changed,
}

impl Order {
    fn of(request: &Request) -> Result<Order, Refusal> {
        match parameter(request, "sort") {
            None | Some("name") => Ok(Order::Name),
            Some("children") => Ok(Order::Children),
            Some("data") => Ok(Order::Data),
            Some("changed") => Ok(Order::Changed),
            Some(_) => Err(Refusal::bad("sort must be name, children, data or changed")),
        }
    }

    /// Znodes that the viewer may not read come last, so that their place reveals nothing.
    fn compare(self, viewer: &Viewer, a: &Znode<'_>, b: &Znode<'_>) -> Ordering {
        let key = |znode: &Znode<'_>| match self {
            Order::Name => None,
            _ if !viewer.may_read(*znode) => None,
            Order::Children => Some(znode.child_count() as i64),
            Order::Data => Some(znode.data_len() as i64),
            Order::Changed => Some(znode.meta().mzxid.0),
        };
        key(b).cmp(&key(a)).then_with(|| a.name().cmp(b.name()))
    }
}

fn number(request: &Request, key: &str, default: usize) -> Result<usize, Refusal> {
    let number = parameter(request, key).map_or(Ok(default), str::parse);
    number.map_err(|_| Refusal::bad(format!("{key} must be a number")))
}

impl Console {
    /// A page of the children that have `filter` in their names. In the order of names: the first ones, those behind
    /// the name `after`, those before the name `before`, or those around a name. In another order (`sort`): those from
    /// the place `from` on.
    pub(super) fn api_children(&self, viewer: &Viewer, request: &Request) -> ApiResult {
        viewer.check_enforced_schemes()?;
        let path = path_of(request)?;
        let count = number(request, "count", PAGE)?.clamp(1, PAGE_MAX);
        let order = Order::of(request)?;
        let by_name = order == Order::Name;
        let skipped = if by_name { 0 } else { number(request, "from", 0)? };
        let name = |key: &str| if by_name { parameter(request, key).map(str::as_bytes) } else { None };
        let [after, before, around] = ["after", "before", "around"].map(name);
        let border = after.or(before).or(around).unwrap_or_default();
        let filter = Needle::new(parameter(request, "filter").unwrap_or_default());
        let tree = self.tree()?;
        let znode = find(&tree, path)?;
        if !viewer.may_read(znode) {
            return Err(read_denied(path));
        }
        // Up to a page on each side of the border, the nearest first.
        let mut left = Vec::new();
        let mut right = Vec::new();
        let wanted = skipped.saturating_add(count);
        let backwards = |a: &Znode<'_>, b: &Znode<'_>| order.compare(viewer, b, a);
        let forwards = |a: &Znode<'_>, b: &Znode<'_>| order.compare(viewer, a, b);
        let mut matching = 0;
        let mut earlier = 0;
        for child in znode.unsorted_children().filter(|child| filter.find(child.name()).is_some()) {
            matching += 1;
            if child.name() < border || (child.name() == border && after.is_some()) {
                earlier += 1;
                if after.is_none() {
                    left.push(child);
                    keep_first(&mut left, count, backwards);
                }
            } else if before.is_none() {
                right.push(child);
                keep_first(&mut right, wanted, forwards);
            }
        }
        left.sort_unstable_by(backwards);
        left.truncate(count);
        right.sort_unstable_by(forwards);
        right.truncate(wanted);
        right.drain(..skipped.min(right.len()));
        let taken_right = right.len().min(count.saturating_sub(left.len()).max(count / 2));
        let taken_left = left.len().min(count - taken_right);
        let page = left[..taken_left].iter().rev().chain(&right[..taken_right]);
        let page: Vec<Value> =
            page.map(|child| self.row(viewer, &String::from_utf8_lossy(child.name()), *child)).collect();
        let earlier = earlier - taken_left + skipped.min(matching);
        Ok(object(json!({
            "path": path,
            "zxid": tree.zxid().to_string(),
            "children": znode.child_count(),
            "matching": matching,
            "before": earlier,
            "has_more": earlier + page.len() < matching,
            "page": page,
        })))
    }
}
