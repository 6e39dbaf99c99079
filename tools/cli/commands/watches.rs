//! Commands that add and remove persistent watches.

use ringkeeper_core::proto::op::WatcherType;

use super::{Command, Context};
use crate::failure::Failure;
use crate::flags::{ParsedArgs, switch, valued};

pub const COMMANDS: &[Command] = &[
    Command {
        arguments: (1, 1),
        ..Command::new(
            "addWatch",
            "[-m mode] path # optional mode is one of [PERSISTENT, PERSISTENT_RECURSIVE] - default is \
             PERSISTENT_RECURSIVE",
            &[valued("m", "PERSISTENT for the znode alone, PERSISTENT_RECURSIVE for all below it too")],
            1,
            add_watch,
        )
        .with_help("Prints every change of a znode and of all below it, while the shell runs.", "addWatch /app")
    },
    Command::new(
        "removewatches",
        "path [-c|-d|-a] [-l]",
        &[
            switch("c", "child watcher type"),
            switch("d", "data watcher type"),
            switch("p", "persistent watcher type"),
            switch("r", "persistent recursive watcher type"),
            switch("a", "any watcher type"),
            switch("l", "remove locally when there is no server connection"),
        ],
        1,
        remove_watches,
    )
    .with_help("Ends this session's watches of a znode.", "removewatches /app"),
];

fn add_watch(context: &mut Context<'_>, args: &ParsedArgs) -> Result<(), Failure> {
    let is_recursive = match args.value("m").map(str::to_uppercase).as_deref() {
        None | Some("PERSISTENT_RECURSIVE") => true,
        Some("PERSISTENT") => false,
        Some(_) => {
            let command = COMMANDS.iter().find(|command| command.name == "addWatch").expect("it is listed above");
            return Err(Failure::malformed(command.usage(context.out.is_apaches())));
        }
    };
    let path = &args.arguments[1];
    context.client.add_watch(path, is_recursive)?;
    context.out.put("path", path.as_str());
    context.out.put("mode", if is_recursive { "PERSISTENT_RECURSIVE" } else { "PERSISTENT" });
    Ok(())
}

fn remove_watches(context: &mut Context<'_>, args: &ParsedArgs) -> Result<(), Failure> {
    let kinds = [
        ("c", WatcherType::Children),
        ("d", WatcherType::Data),
        ("p", WatcherType::Persistent),
        ("r", WatcherType::PersistentRecursive),
    ];
    let which = kinds.iter().find(|(flag, _)| args.has(flag)).map_or(WatcherType::Any, |(_, which)| *which);
    let path = &args.arguments[1];
    context.client.remove_watches(path, which, args.has("l"))?;
    context.out.put("path", path.as_str());
    Ok(())
}
