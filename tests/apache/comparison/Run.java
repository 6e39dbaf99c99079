import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.apache.zookeeper.ZooDefs.Ids.OPEN_ACL_UNSAFE;

import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.ScheduledFuture;
import java.util.concurrent.TimeoutException;
import java.util.function.BooleanSupplier;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.ZooKeeper;

/** The clients of one ensemble during one schedule. */
final class Run {
    static final ScheduledExecutorService TIMER = Executors.newSingleThreadScheduledExecutor();
    private static final int TIMEOUT_S = 60;
    private static final int POLL_MS = 20;
    private static final int PROBE_MS = 50;

    final String locks;
    final String writes;
    /** The paths of the writes that were acknowledged after the fault began. */
    final Set<String> written = ConcurrentHashMap.newKeySet();
    /** When a rival got the lock of each holder. */
    final Map<String, Double> taken = new ConcurrentHashMap<>();
    volatile double began = Double.POSITIVE_INFINITY;
    volatile boolean isFinishing;
    volatile boolean isClosed;

    private final List<Client> clients = new ArrayList<>();
    private ScheduledFuture<?> probe;
    private double probedAt;
    /** The longest time for which a runnable thread of this JVM did not run. */
    private volatile double stall;

    Run(String name) {
        locks = "/" + name + "-locks";
        writes = "/" + name + "-writes";
    }

    /** In seconds of CLOCK_MONOTONIC. */
    static double now() {
        return System.nanoTime() / 1e9;
    }

    static void await(String what, BooleanSupplier condition) throws InterruptedException, TimeoutException {
        double deadline = now() + TIMEOUT_S;
        while (!condition.getAsBoolean()) {
            if (now() > deadline) {
                throw new TimeoutException("waited " + TIMEOUT_S + " s for " + what);
            }
            Thread.sleep(POLL_MS);
        }
    }

    void open(Map<?, ?> order) throws Exception {
        List<InetSocketAddress> servers = new ArrayList<>();
        for (Object address : (List<?>) order.get("servers")) {
            String[] parts = ((String) address).split(":");
            // With a name, so that the client does not look one up.
            InetAddress host = InetAddress.getByAddress(parts[0], InetAddress.getByName(parts[0]).getAddress());
            servers.add(new InetSocketAddress(host, Integer.parseInt(parts[1])));
        }
        try (ZooKeeper zk = new ZooKeeper("unused", 30_000, event -> { }, false, new Route(servers, 0, 0, false))) {
            zk.create(locks, null, OPEN_ACL_UNSAFE, CreateMode.PERSISTENT);
            zk.create(writes, null, OPEN_ACL_UNSAFE, CreateMode.PERSISTENT);
        }
        Random seeds = new Random(((Number) order.get("seed")).longValue());
        for (Object client : (List<?>) order.get("clients")) {
            clients.add(new Client(this, (Map<?, ?>) client, servers, seeds.nextLong()));
        }
        clients.forEach(Client::open);
        for (Client client : clients) {
            client.prepare();
        }
        if (!clients.stream().allMatch(Client::isAtHome)) {
            throw new IllegalStateException("a client has left its server before the fault");
        }
        with(Client.Role.WRITER).forEach(Client::startWriting);
    }

    /** Comes just before the fault. */
    void begin() {
        // Apache sometimes keeps the first timeout of such a session until its next request, and expires it.
        with(Client.Role.RAISED).forEach(Client::touch);
        began = probedAt = now();
        probe = TIMER.scheduleWithFixedDelay(() -> {
            stall = Math.max(stall, now() - probedAt - PROBE_MS / 1e3);
            probedAt = now();
        }, PROBE_MS, PROBE_MS, MILLISECONDS);
    }

    void move() {
        with(Client.Role.MOVER).forEach(Client::move);
    }

    /** Brings all clients back to their first servers, after a restart that belongs to the preparation of a fault. */
    void returnHome() throws Exception {
        await("the clients to return", () -> clients.stream().filter(client -> !client.returnHome()).count() == 0);
    }

    Map<String, Object> finish() throws Exception {
        isFinishing = true;
        for (Client client : clients) {
            await(client.name + " to be served again", client::isSettled);
        }
        double ended = now();
        for (Client client : with(Client.Role.WATCHER)) {
            await("the events of " + client.name, client::sync);
        }
        Map<String, Object> reports = new HashMap<>();
        clients.forEach(client -> reports.put(client.name, client.report(written)));
        return Map.of("clients", reports, "taken", Map.copyOf(taken), "ended", ended, "stall_s", stall);
    }

    void close() throws InterruptedException {
        isClosed = true;
        if (probe != null) {
            probe.cancel(false);
        }
        // In parallel, because each client sleeps when it closes its socket.
        List<Thread> threads = clients.stream().map(client -> new Thread(client::close)).toList();
        threads.forEach(Thread::start);
        for (Thread thread : threads) {
            thread.join();
        }
    }

    private List<Client> with(Client.Role role) {
        return clients.stream().filter(client -> client.role == role).toList();
    }
}
