//! `import`: creates the znodes of an export, or sets existing ones.
//!
//! Only an ACL in the file, or `-A`, opens a znode. If the file has no ACL for a znode, an existing one keeps its own,
//! and a new one gets that of its parent.

use std::collections::{HashMap, HashSet, VecDeque};

use ringkeeper_core::proto::client::{Acl, Id, Stat, perms};
use ringkeeper_storage::offline::subtree::NOT_PRESERVED;
use ringkeeper_tools::acl::is_masked;
use ringkeeper_tools::counted::counted;
use ringkeeper_tools::offline::progress::Progress;

use super::format::{self, Node};
use crate::client::error::code;
use crate::client::{Client, Error, Op, PendingReply, path};
use crate::commands::{Context, acl, sequence};
use crate::failure::Failure;
use crate::flags::ParsedArgs;

/// Most znodes and bytes that an import creates in one multi, because servers limit the size of a frame.
const BATCH_ZNODES_MAX: usize = 500;
const BATCH_BYTES_MAX: usize = 400 * 1024;
/// Most multis of an import that are pending at once.
const BATCHES_IN_FLIGHT_MAX: usize = 8;
/// Most znodes that `import -f` writes at once. Each has one request under way.
const OVERWRITTEN_AT_ONCE_MAX: usize = 500;

pub fn import(context: &mut Context<'_>, args: &ParsedArgs) -> Result<(), Failure> {
    let file = args.arguments[1].as_str();
    if file == "-" && context.is_input_taken {
        return Err(Failure::malformed("Standard input has the commands of this shell: name a file to import"));
    }
    let (own_path, nodes) = format::read(file, !args.has("A"))?;
    let root = args.arguments.get(2).unwrap_or(&own_path);
    path::validate(root).map_err(Failure::malformed)?;
    let znodes = targets(context.client, root, &nodes, args)?;
    let mut warnings = Vec::new();
    let restore_counters = || {
        let counters = znodes.iter().filter_map(|znode| Some((znode.path.as_str(), znode.node.sequence?)));
        warnings = sequence::restore(context.client, counters.collect());
    };
    let written = if args.has("f") {
        write_over(context.client, &znodes, restore_counters)
    } else {
        // The root always exists.
        let new: Vec<Target<'_>> = znodes.iter().filter(|znode| znode.path != "/").cloned().collect();
        create_all(context.client, &new, restore_counters).map(|created| (created, 0))
    };
    let has_all_counters = warnings.is_empty();
    for warning in warnings {
        context.out.note(&warning);
        context.out.push("warnings", warning);
    }
    let (created, set) = written.map_err(|mut failure| {
        if failure.is(code::UNIMPLEMENTED) && nodes.iter().any(|node| node.mode.is_ttl()) {
            failure.text.push_str(" (times to live need a server with extendedTypesEnabled=true)");
        }
        failure
    })?;
    let also = if args.has("f") { format!(", set {set} that were there") } else { String::new() };
    context.out.line(format_args!("Created {} from {root} down{also}", counted(created, "znode")));
    let inheriting = znodes.iter().filter(|znode| znode.inherits_restrictions()).count();
    if inheriting > 0 {
        let note =
            format!("The file has no acl for {}, so each got that of its parent.", counted(inheriting, "new znode"));
        context.out.note(&note);
        context.out.push("warnings", note);
    }
    context.out.note(NOT_PRESERVED);
    context.out.put("path", root.as_str());
    context.out.put("created", created);
    context.out.put("set", set);
    if !has_all_counters {
        return context.out.tolerate(Failure::malformed("Not all counters of sequential names are restored"));
    }
    Ok(())
}

/// A znode of an import.
#[derive(Clone)]
struct Target<'a> {
    path: String,
    node: &'a Node,
    /// The ACL after the import. Empty, which servers refuse, for a znode that exists and keeps its own.
    final_acl: Vec<Acl>,
    /// The access control list until all znodes exist, if the final one may not permit this client to create the znodes
    /// below. It has the entries of the final one, and one for this client.
    first_acl: Option<Vec<Acl>>,
}

impl Target<'_> {
    fn acl(&self) -> &[Acl] {
        self.first_acl.as_ref().unwrap_or(&self.final_acl)
    }

    fn keeps_acl(&self) -> bool {
        self.final_acl.is_empty()
    }

    fn inherits_restrictions(&self) -> bool {
        self.node.acl.is_none() && !self.keeps_acl() && !everybody_may(&self.final_acl, perms::ALL)
    }

    fn create(&self) -> Op<'_> {
        let Node { mode, ttl_ms, .. } = self.node;
        Op::Create { path: &self.path, data: self.node.data(), acl: self.acl(), mode: *mode, ttl_ms: *ttl_ms }
    }
}

fn everybody_may(list: &[Acl], perms: i32) -> bool {
    list.iter().any(|acl| acl.perms & perms == perms && acl.id == Id::new("world", "anyone"))
}

fn parent_of(path: &str) -> &str {
    path.rsplit_once('/').map(|(parent, _)| parent).filter(|parent| !parent.is_empty()).unwrap_or("/")
}

fn targets<'a>(client: &Client, root: &str, nodes: &'a [Node], args: &ParsedArgs) -> Result<Vec<Target<'a>>, Failure> {
    let target = |node: &'a Node| Target {
        path: match node.path.as_str() {
            "" => root.to_owned(),
            below if root == "/" => below.to_owned(),
            below => format!("{root}{below}"),
        },
        node,
        final_acl: node.acl.clone().unwrap_or_default(),
        first_acl: None,
    };
    let mut znodes: Vec<Target<'a>> = nodes.iter().map(target).collect();
    complete_acls(client, &mut znodes, args)?;
    let parents: HashSet<&str> = nodes.iter().filter_map(|node| Some(node.path.rsplit_once('/')?.0)).collect();
    let is_narrow = |znode: &Target<'_>| match znode.node.sequence {
        _ if znode.keeps_acl() => false,
        Some(_) => !everybody_may(&znode.final_acl, perms::CREATE | perms::DELETE),
        None => parents.contains(znode.node.path.as_str()) && !everybody_may(&znode.final_acl, perms::CREATE),
    };
    if znodes.iter().any(is_narrow)
        && let Some(own) = own_entry(client)
    {
        for znode in znodes.iter_mut().filter(|znode| is_narrow(znode)) {
            znode.first_acl = Some(znode.final_acl.iter().chain([&own]).cloned().collect());
        }
    }
    Ok(znodes)
}

/// Chooses the ACLs of the new znodes for which the file has none. Changes nothing on the server.
fn complete_acls(client: &Client, znodes: &mut [Target<'_>], args: &ParsedArgs) -> Result<(), Failure> {
    // The root always exists. Others may only with -f.
    let may_exist = |znode: &&Target<'_>| znode.node.acl.is_none() && (args.has("f") || znode.path == "/");
    let mut existing = HashSet::new();
    for some in znodes.iter().filter(may_exist).collect::<Vec<_>>().chunks(OVERWRITTEN_AT_ONCE_MAX) {
        for (znode, reply) in some.iter().zip(pipeline(some.iter().copied(), |znode| client.start_get_acl(&znode.path)))
        {
            match reply {
                Err(error) if error.is(code::NO_NODE) => {}
                Err(error) if !error.is(code::NO_AUTH) => return Err(error.into()),
                _ => _ = existing.insert(znode.path.clone()),
            }
        }
    }
    if znodes.iter().all(|znode| znode.node.acl.is_some()) {
        return Ok(());
    }
    // What the children of each znode inherit. Parents come before their children.
    let mut inherited: HashMap<String, Vec<Acl>> = HashMap::new();
    for znode in znodes.iter_mut().filter(|znode| !existing.contains(&znode.path)) {
        if args.has("A") {
            znode.final_acl = acl::open();
            continue;
        }
        if znode.node.acl.is_none() {
            let parent = parent_of(&znode.path);
            if !inherited.contains_key(parent) {
                inherited.insert(parent.to_owned(), acl_for_child(client, parent, &znode.path)?);
            }
            znode.final_acl = inherited[parent].clone();
        }
        inherited.insert(znode.path.clone(), znode.final_acl.clone());
    }
    Ok(())
}

/// The ACL of an existing parent.
fn acl_for_child(client: &Client, parent: &str, child: &str) -> Result<Vec<Acl>, Failure> {
    match client.acl(parent) {
        Ok((list, _)) if list.is_empty() || everybody_may(&list, perms::ALL) => Ok(acl::open()),
        Ok((list, _)) if !list.iter().any(is_masked) => Ok(list),
        Err(error) if !error.is(code::NO_AUTH) => Err(error.into()),
        _ => Err(Failure::malformed(format!(
            "The file has no acl for {child}, and you lack the permission to read all of the ACL of {parent}. Add acl \
             to the file. -A would open the new znodes to everybody"
        ))),
    }
}

/// An entry that permits this client, and as few others as possible, to change a znode. `None` for the super user, who
/// may change all of them, and if the server does not say who the client is.
fn own_entry(client: &Client) -> Option<Acl> {
    let identities = client.who_am_i().unwrap_or_default();
    let find = |schemes: &[&str]| identities.iter().find(|(scheme, _)| schemes.contains(&scheme.as_str()));
    if find(&["super"]).is_some() {
        None
    } else if find(&["digest", "sasl", "x509"]).is_some() {
        Some(Acl { perms: perms::ALL, id: Id::new("auth", "") })
    } else {
        // Other clients may have the same address, so it does not get the permission to read.
        let (scheme, address) = find(&["ip"])?;
        Some(Acl { perms: perms::ALL & !perms::READ, id: Id::new(scheme, address) })
    }
}

/// Creates znodes that must not exist yet. `then` runs if all were created, before they get their final ACLs.
fn create_all(client: &Client, znodes: &[Target<'_>], then: impl FnOnce()) -> Result<usize, Failure> {
    let (created, result) = create_batches(client, znodes);
    let count = created.len();
    if result.is_ok() {
        then();
    }
    // Also after a failure, so that no znode keeps the entry for this client.
    let finished = set_final_acls(client, &created);
    result.map_err(|error| {
        let mut failure = Failure::from(error);
        if count > 0 {
            failure.text.push_str(&format!(" ({count} of {} znodes were created before that)", znodes.len()));
        }
        failure
    })?;
    finished?;
    Ok(count)
}

/// Creates znodes in batches, several of which are under way at once. The server executes them in order, so parents
/// come first. Also returns the znodes that were created, and the first error. After that, begins no further batch.
fn create_batches<'a, 'b>(client: &Client, znodes: &'a [Target<'b>]) -> (Vec<&'a Target<'b>>, Result<(), Error>) {
    let mut progress = Progress::of_znodes(znodes.len() as u64);
    let mut created = Vec::with_capacity(znodes.len());
    let mut result = Ok(());
    let mut in_flight = VecDeque::new();
    let mut rest = znodes;
    while !(rest.is_empty() && in_flight.is_empty()) {
        if !rest.is_empty() && in_flight.len() < BATCHES_IN_FLIGHT_MAX {
            let (batch, later) = rest.split_at(batch_len(rest));
            let ops: Vec<Op<'_>> = batch.iter().map(Target::create).collect();
            in_flight.push_back((batch, client.start_multi(&ops)));
            rest = later;
            continue;
        }
        let Some((batch, pending)) = in_flight.pop_front() else { break };
        let error = match pending.wait() {
            Ok(None) => {
                created.extend(batch);
                progress.at(created.len() as u64);
                continue;
            }
            Ok(Some((at, code))) => Error::Keeper { code, path: batch.get(at).map(|znode| znode.path.clone()) },
            Err(error) => error,
        };
        rest = &[];
        result = result.and(Err(error));
    }
    (created, result)
}

/// How many of the next znodes fit into one multi. A large znode is sent alone, and the server decides whether it is
/// too large.
fn batch_len(znodes: &[Target<'_>]) -> usize {
    let mut bytes = 0;
    let fits = |znode: &&Target<'_>| {
        let acl: usize = znode.acl().iter().map(|acl| acl.id.scheme.len() + acl.id.id.len() + 12).sum();
        bytes += znode.path.len() + znode.node.data().map_or(0, <[u8]>::len) + acl + 32;
        bytes <= BATCH_BYTES_MAX
    };
    znodes.iter().take(BATCH_ZNODES_MAX).take_while(fits).count().max(1)
}

/// Creates missing znodes, and sets what the file has for existing ones. If this client may not change one of them,
/// and it is not as in the export, continues with the others and fails at the end. `then`: see [`create_all`].
fn write_over(client: &Client, znodes: &[Target<'_>], then: impl FnOnce()) -> Result<(usize, usize), Failure> {
    let mut created = 0;
    let mut set = 0;
    let mut written = Vec::new();
    let mut refusal = None;
    let mut result = Ok(());
    let mut progress = Progress::of_znodes(znodes.len() as u64);
    for some in znodes.chunks(OVERWRITTEN_AT_ONCE_MAX) {
        progress.at((created + set) as u64);
        for (znode, outcome) in some.iter().zip(write_some(client, some)) {
            match outcome {
                Ok(ImportOutcome::Created) => created += 1,
                Ok(ImportOutcome::Set) if znode.node.acl.is_some() => set += 1,
                Ok(ImportOutcome::Set | ImportOutcome::Unchanged) => {
                    set += 1;
                    continue;
                }
                Ok(ImportOutcome::Refused(error)) => {
                    refusal.get_or_insert(error);
                    continue;
                }
                Err(error) => {
                    result = result.and(Err(error));
                    continue;
                }
            }
            written.push(znode);
        }
        if result.is_err() {
            break;
        }
    }
    if result.is_ok() {
        drop(progress);
        then();
    }
    let finished = set_final_acls(client, &written);
    result?;
    finished?;
    refusal.map_or(Ok((created, set)), |error| Err(error.into()))
}

/// What became of a znode.
enum ImportOutcome {
    Created,
    Set,
    /// This client may not change it, but it is as in the export.
    Unchanged,
    /// This client may not change it.
    Refused(Error),
}

/// Sends a request for each of these znodes, and then waits for all replies.
fn pipeline<'a, 'b: 'a, 'c, T>(
    znodes: impl IntoIterator<Item = &'a Target<'b>>,
    request: impl Fn(&Target<'b>) -> Result<PendingReply<'c, T>, Error>,
) -> impl Iterator<Item = Result<T, Error>> {
    let pending: Vec<_> = znodes.into_iter().map(request).collect();
    pending.into_iter().map(|pending| pending.and_then(PendingReply::wait))
}

/// Writes znodes that may exist. The server creates them in order, so parents come first.
fn write_some(client: &Client, znodes: &[Target<'_>]) -> Vec<Result<ImportOutcome, Error>> {
    let create = |znode: &Target<'_>| {
        let Node { mode, ttl_ms, .. } = znode.node;
        client.start_create(&znode.path, znode.node.data(), znode.acl(), *mode, *ttl_ms)
    };
    let mut replies = pipeline(znodes.iter().filter(|znode| !znode.keeps_acl()), create);
    let outcomes = znodes.iter().map(|znode| {
        let reply = if znode.keeps_acl() { None } else { replies.next() };
        match reply.transpose() {
            Ok(None) => Ok(ImportOutcome::Set),
            Ok(Some(_)) => Ok(ImportOutcome::Created),
            Err(error) if error.is(code::NODE_EXISTS) => Ok(ImportOutcome::Set),
            // The server checks the permission to create before it looks for the znode.
            Err(error) if error.is(code::NO_AUTH) && client.exists(&znode.path, false)?.is_some() => {
                Ok(ImportOutcome::Set)
            }
            Err(error) => Err(error),
        }
    });
    let mut outcomes: Vec<_> = outcomes.collect();
    let there: Vec<usize> = (0..znodes.len()).filter(|at| matches!(outcomes[*at], Ok(ImportOutcome::Set))).collect();
    let set_data = |znode: &Target<'_>| client.start_set_data(&znode.path, znode.node.data(), -1);
    let set_acl = |znode: &Target<'_>| client.start_set_acl(&znode.path, znode.acl(), -1);
    let mut note = |at: usize, result: Result<Stat, Error>| {
        let is_set = result.is_ok();
        if let Err(error) = result {
            outcomes[at] = match error.is(code::NO_AUTH) {
                false => Err(error),
                true if is_as_exported(client, &znodes[at]) => Ok(ImportOutcome::Unchanged),
                true => Ok(ImportOutcome::Refused(error)),
            };
        }
        is_set
    };
    // Who may not set the data leaves the ACL as it is.
    let (with_data, mut set): (Vec<usize>, Vec<usize>) = there.iter().partition(|at| znodes[**at].node.data.is_some());
    let replies: Vec<_> = pipeline(with_data.iter().map(|at| &znodes[*at]), set_data).collect();
    for (at, reply) in with_data.into_iter().zip(replies) {
        if note(at, reply) {
            set.push(at);
        }
    }
    set.retain(|at| znodes[*at].node.acl.is_some());
    let acls: Vec<_> = pipeline(set.iter().map(|at| &znodes[*at]), set_acl).collect();
    for (at, acl) in set.into_iter().zip(acls) {
        note(at, acl);
    }
    // Some parents let this client create children only now.
    let is_below =
        |at: &usize| matches!(&outcomes[*at], Err(error) if error.is(code::NO_AUTH) || error.is(code::NO_NODE));
    let below: Vec<usize> = (0..znodes.len()).filter(is_below).filter(|at| !znodes[*at].keeps_acl()).collect();
    let created: Vec<_> = pipeline(below.iter().map(|at| &znodes[*at]), create).collect();
    for (at, created) in below.into_iter().zip(created) {
        outcomes[at] = created.map(|_| ImportOutcome::Created);
    }
    outcomes
}

fn is_as_exported(client: &Client, Target { path, node, .. }: &Target<'_>) -> bool {
    node.data.as_ref().is_none_or(|wanted| client.data(path, false).is_ok_and(|(data, _)| data == *wanted))
        && node.acl.as_ref().is_none_or(|wanted| client.acl(path).is_ok_and(|(acl, _)| acl == *wanted))
}

/// Ends an import. The deepest znodes come first, so that a parent stays open until all below it is final. Continues
/// after an error, and returns the first one.
fn set_final_acls(client: &Client, znodes: &[&Target<'_>]) -> Result<(), Error> {
    let open: Vec<_> = znodes.iter().rev().filter(|znode| znode.first_acl.is_some()).collect();
    let mut result = Ok(());
    for batch in open.chunks(BATCH_ZNODES_MAX) {
        let pending = batch.iter().map(|znode| client.start_set_acl(&znode.path, &znode.final_acl, -1));
        for pending in pending.collect::<Result<Vec<_>, _>>()? {
            // Others may have deleted the znode.
            let done =
                pending.wait().map(drop).or_else(|error| if error.is(code::NO_NODE) { Ok(()) } else { Err(error) });
            result = result.and(done);
        }
    }
    result
}
