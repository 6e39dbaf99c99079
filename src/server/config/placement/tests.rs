use super::*;

/// `settings` are words such as `clientShards=2`.
#[track_caller]
fn check(allowed: &str, settings: &str, expected: &str) {
    let mut overrides = Overrides::default();
    let allowed = parse_cores(allowed).unwrap_or_default();
    let mut machine = Cores { quota: allowed.len(), allowed, ..Cores::default() };
    for setting in settings.split_ascii_whitespace() {
        let (key, value) = setting.split_once('=').unwrap();
        let cores = parse_cores(value).unwrap();
        match key {
            "cores" => overrides.cores = Some(cores),
            "clientCores" => overrides.clients = Some(cores),
            "turn" => overrides.turn = cores[0].0,
            "port" => overrides.port = cores[0].0,
            "quota" => machine.quota = cores[0].0,
            "member" => overrides.is_member = true,
            "pool" => machine.is_in_shared_pool = true,
            // Nodes of so many cores. Neighbours are siblings.
            "node" => {
                let location = |core: usize| CoreLocation { node: core / cores[0].0, physical: CoreId(core & !1) };
                machine.topology = machine.allowed.iter().map(|core| (*core, location(core.0))).collect();
            }
            "host" => machine.host = cores[0].0,
            "clientShards" => overrides.client_shards = Some(cores[0].0 as u32),
            "broadcastCore" => overrides.ordering = Some(cores[0]),
            other => panic!("{other}"),
        }
    }
    let found = match plan(&machine, &overrides) {
        Ok(plan) => plan.to_string().replace("placement: ", ""),
        Err(error) => error.to_string(),
    };
    assert_eq!(found, expected, "{settings}");
}

#[test]
fn by_the_number_of_cores() {
    check("0", "", "core 0: ordering+clients");
    check("0-1", "", "core 1 (0-1 while busy): ordering+clients");
    check("4,6", "", "core 6 (4,6 while busy): ordering+clients");
    check("4,6", "turn=1", "core 4 (4,6 while busy): ordering+clients");
    check("4,6", "turn=2", "core 6 (4,6 while busy): ordering+clients");
    check("1-3", "", "core 1: ordering+clients; core 2: clients; core 3: clients");
    check("0-3", "", "core 0: ordering+clients; core 1: clients; core 2: clients; core 3: clients");
    check(
        "0-7",
        "",
        "core 0: ordering+clients; core 1: clients; core 2: clients; core 3: clients; core 4: clients; \
         core 5: clients; core 6: clients; core 7: clients",
    );
    let many = Cores { allowed: (0..64).map(CoreId).collect(), quota: 64, ..Cores::default() };
    let plan = plan(&many, &Overrides::default()).unwrap();
    assert_eq!(plan.clients, (0..16).map(CoreId).collect::<Vec<_>>());
    assert_eq!((plan.ordering, plan.shards.len()), (CoreId(0), 16));
    check("", "", "the process may not run on any core");
}

/// With 64 cores and `limits.cpu: 2`, 17 threads would use up the quota early in each period.
#[test]
fn a_quota_counts_like_so_many_cores() {
    check("0-63", "quota=1", "core 0 (0-63 while busy): ordering+clients");
    check("0-63", "quota=2", "core 1 (0-63 while busy): ordering+clients");
    check(
        "0-63",
        "quota=3",
        "core 0 (unpinned, 0-63): ordering+clients; core 1 (unpinned, 0-63): clients; core 2 (unpinned, 0-63): clients",
    );
    check("0-1", "quota=1", "core 1 (0-1 while busy): ordering+clients");
    // Explicit requests are followed.
    check(
        "0-63",
        "quota=1 clientShards=2",
        "core 0 (unpinned, 0-63): clients; core 1 (unpinned, 0-63): ordering+clients",
    );
    check("0-63", "quota=2 cores=5-7", "core 5: ordering+clients; core 6: clients; core 7: clients");
    check("0-63", "quota=1 broadcastCore=9 clientCores=4", "core 4: clients; core 9: ordering");
}

#[test]
fn servers_on_one_machine_begin_at_different_cores() {
    check(
        "0-63",
        "quota=3 turn=1",
        "core 39 (unpinned, 0-63): ordering+clients; core 40 (unpinned, 0-63): clients; core 41 (unpinned, 0-63): clients",
    );
    check(
        "0-63",
        "quota=3 turn=2",
        "core 15 (unpinned, 0-63): ordering+clients; core 16 (unpinned, 0-63): clients; core 17 (unpinned, 0-63): clients",
    );
    check(
        "0-63",
        "quota=3 turn=3",
        "core 54 (unpinned, 0-63): ordering+clients; core 55 (unpinned, 0-63): clients; core 56 (unpinned, 0-63): clients",
    );
    let first = |host, turn, port| {
        let machine = Cores { allowed: (0..8).map(CoreId).collect(), quota: 8, host, ..Cores::default() };
        plan(&machine, &Overrides { turn, port, ..Overrides::default() }).unwrap().ordering.0
    };
    let differ = |cores: [usize; 5]| (1..5).all(|at| !cores[..at].contains(&cores[at]));
    assert!(differ([1, 2, 3, 4, 5].map(|id| first(7, id, 2181))), "an ensemble on one machine");
    assert!(differ([2181, 2182, 2183, 2184, 2185].map(|port| first(7, 0, port))), "servers that stand alone");
    // Containers have different host names, but the same port.
    let hosts: BTreeSet<usize> = (0..100).map(|host| first(host * 7919, 0, 2181)).collect();
    assert_eq!(hosts.len(), 8);
}

/// One core of the second node is reserved for the system, so all servers use the first node.
#[test]
fn servers_on_nodes_of_unequal_size_begin_at_different_cores() {
    let allowed: Vec<CoreId> = (0..15).map(CoreId).collect();
    let location = |core: &CoreId| (*core, CoreLocation { node: core.0 / 8, physical: *core });
    let topology: BTreeMap<_, _> = allowed.iter().map(location).collect();
    for host in 0..100 {
        let machine =
            Cores { allowed: allowed.clone(), quota: 15, host, topology: topology.clone(), ..Cores::default() };
        let first = |turn| plan(&machine, &Overrides { turn, ..Overrides::default() }).unwrap().ordering.0;
        let cores = BTreeSet::from([1, 2, 3].map(first));
        assert_eq!(cores.len(), 3, "host {host}: {cores:?}");
        assert!(cores.iter().all(|core| *core < 8), "host {host}: {cores:?}");
    }
}

#[test]
fn shards_stay_in_one_node_and_take_siblings_last() {
    check("0-15", "node=8 clientShards=3", "core 0: ordering; core 2: clients; core 4: clients; core 6: clients");
    check("4-15", "node=8 clientShards=2", "core 8: ordering; core 10: clients; core 12: clients");
    check("0-7", "node=4 clientShards=2", "core 0: ordering; core 2: clients; core 3: clients");
    check("0-7", "node=4 clientShards=2 broadcastCore=5", "core 5: ordering; core 6: clients; core 7: clients");
    check("0-7", "node=4", "core 0: ordering+clients; core 1: clients; core 2: clients; core 3: clients");
    check("0-3", "node=2", "core 0: ordering+clients; core 1: clients; core 2: clients; core 3: clients");
    check(
        "0-7",
        "node=4 clientShards=5",
        "core 0: ordering+clients; core 1: clients; core 2: clients; core 3: clients; core 4: clients",
    );
}

#[test]
fn shards_on_shared_cores_are_pinned_only_on_request() {
    check(
        "0-15",
        "node=8 quota=3",
        "core 0 (unpinned, 0-7): ordering+clients; core 2 (unpinned, 0-7): clients; core 4 (unpinned, 0-7): clients",
    );
    check("0-3", "pool=1 clientShards=1", "core 0 (unpinned, 0-3): ordering; core 1 (unpinned, 0-3): clients");
    check("0-3", "pool=1 clientCores=1", "core 0: ordering; core 1: clients");
}

#[test]
fn a_member_gives_spare_cores_to_the_broadcast_and_the_election() {
    check("0-1", "member=1", "core 1 (0-1 while busy): ordering+broadcast+clients; any core: election");
    let clients =
        |cores: std::ops::Range<usize>| cores.map(|core| format!("core {core}: clients; ")).collect::<String>();
    check("0-4", "member=1", &format!("core 0: ordering+broadcast+clients; {}any core: election", clients(1..5)));
    let first = "core 0: ordering+clients; core 1: broadcast";
    check("0-5", "member=1", &format!("{first}; {}any core: election", clients(2..6)));
    check("0-7", "member=1", &format!("{first}; {}core 7: election", clients(2..7)));
    check("0-31", "member=1", &format!("{first}; {}core 31: election", clients(2..17)));
    // The broadcast gets a physical core, and the election the sibling of the ordering shard.
    let first = "core 0: ordering+clients; core 1: election; core 2: broadcast";
    check("0-7", "member=1 node=8", &format!("{first}; {}core 7: clients", clients(3..7)));
    check("0-2", "member=1 clientShards=1", "core 0: ordering; core 1: clients; core 2: broadcast; any core: election");
    check(
        "0-7",
        "member=1 cores=0-3 clientCores=1",
        "core 0: ordering; core 1: clients; core 2: broadcast; core 3: election",
    );
}

#[test]
fn a_member_takes_no_cores_beside_the_named_ones() {
    check("0-15", "member=1 cores=0-1", "core 1: ordering+broadcast+clients; any core: election");
    check(
        "0-15",
        "member=1 cores=0-1 broadcastCore=0 clientCores=0",
        "core 0: ordering+clients; core 1: broadcast; any core: election",
    );
    check("0-15", "member=1 clientCores=1", "core 0: ordering+broadcast; core 1: clients; any core: election");
    check(
        "0-15",
        "member=1 broadcastCore=3 clientShards=1",
        "core 0: clients; core 3: ordering+broadcast; any core: election",
    );
}

#[test]
fn overrides_move_roles() {
    check("0-7", "cores=2", "core 2: ordering+clients");
    check("0-7", "cores=2,5", "core 5: ordering+clients");
    check("0-1", "broadcastCore=0", "core 0: ordering+clients");
    check("0-1", "clientShards=1", "core 1 (0-1 while busy): ordering+clients");
    check("0-1", "clientShards=2", "core 0: clients; core 1: ordering+clients");
    check("0-1", "clientCores=0", "core 0: clients; core 1: ordering");
    check("0-1", "clientCores=1", "core 0: ordering; core 1: clients");
    check("0-1", "clientCores=0-1 broadcastCore=0", "core 0: ordering+clients; core 1: clients");
    check("0-3", "clientShards=1", "core 0: ordering; core 1: clients");
    check("0-3", "broadcastCore=3 clientShards=1", "core 0: clients; core 3: ordering");
    check("0-3", "clientCores=0,2", "core 0: clients; core 1: ordering; core 2: clients");
    check("0-2", "clientShards=3", "core 0: ordering+clients; core 1: clients; core 2: clients");
    check("0-7", "clientShards=2", "core 0: ordering; core 1: clients; core 2: clients");
    check(
        "0-7",
        "clientCores=1-7",
        "core 0: ordering; core 1: clients; core 2: clients; core 3: clients; \
         core 4: clients; core 5: clients; core 6: clients; core 7: clients",
    );
}

#[test]
fn with_more_client_shards_than_cores_every_role_has_an_unpinned_thread() {
    let standalone = "any core: ordering; any core: clients; any core: clients";
    check("0", "clientShards=2", standalone);
    check("0-7", "clientShards=2 cores=3 member=1", &format!("{standalone}; any core: broadcast; any core: election"));
}

#[test]
fn impossible_placements_are_refused() {
    check("0-1", "cores=1-2", "ringkeeper.cores: core 2 is not among those the process may use; allowed: 0-1");
    check(
        "0-7",
        "cores=0-1,3 broadcastCore=2",
        "ringkeeper.broadcastCore: core 2 is not among those the process may use; allowed: 0-1,3",
    );
    check(
        "0-1",
        "clientCores=1,4",
        "ringkeeper.clientCores: core 4 is not among those the process may use; allowed: 0-1",
    );
    check("0-1", "clientShards=17", "ringkeeper.clientShards: 17 client shards are too many; allowed: 1 to 16");
    let too_many = "ringkeeper.clientShards: 3 client shards are too many; allowed: 1 to 2, \
                    because ringkeeper.broadcastCore pins them to cores";
    check("0-1", "clientShards=3 broadcastCore=0", too_many);
    check("0-31", "clientCores=0-16", "ringkeeper.clientCores: 17 client shards are too many; allowed: 1 to 16");
    check(
        "0-3",
        "clientShards=2 clientCores=1-3",
        "ringkeeper.clientShards = 2 contradicts ringkeeper.clientCores = 1-3; allowed: one of the two, \
         or as many cores as shards",
    );
}

#[test]
fn lists_of_cores() {
    let check = |text: &str, expected: &str| {
        let found = match parse_cores(text) {
            Ok(cores) => format_cores(&cores),
            Err(what) => what,
        };
        assert_eq!(found, expected, "{text}");
    };
    check("0-1,3", "0-1,3");
    check(" 3, 0 - 1 ", "0-1,3");
    check("5-5", "5");
    check("", "\"\" is neither a core number nor a range");
    check("3-1", "\"3-1\" is neither a core number nor a range");
    check("0,a", "\"a\" is neither a core number nor a range");
    check("0-99999999999", "\"0-99999999999\" is neither a core number nor a range");
    check("0-2,1", "\"0-2,1\" names a core twice");
}
