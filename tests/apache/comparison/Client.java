import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.apache.zookeeper.ZooDefs.Ids.OPEN_ACL_UNSAFE;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import org.apache.zookeeper.AddWatchMode;
import org.apache.zookeeper.ClientCnxn;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.KeeperException.Code;
import org.apache.zookeeper.WatchedEvent;
import org.apache.zookeeper.Watcher;
import org.apache.zookeeper.Watcher.Event.EventType;
import org.apache.zookeeper.Watcher.Event.KeeperState;
import org.apache.zookeeper.ZooKeeper;

/** One of Apache's clients, and what it observes. clients.py describes the roles and the report. */
final class Client {
    enum Role { HOLDER, RAISED, LATE, MOVER, WRITER, WATCHER, RIVAL }

    private static final int WRITE_INTERVAL_MS = 100;
    /** The timeout with which a RAISED session begins. */
    private static final int FIRST_TIMEOUT_MS = 4000;

    final String name;
    final Role role;
    private final Run run;
    private final int home;
    private final int timeoutMs;
    private final List<InetSocketAddress> servers;
    private final long seed;

    private volatile Route route;
    private volatile ZooKeeper zk;
    private volatile boolean isConnected;
    private volatile boolean isMoving;
    private volatile boolean isWriting;
    private volatile int expired;
    private volatile int acknowledged;
    /** Writes whose first attempt found their znode, so a server has applied it twice. */
    private volatile int appliedTwice;
    private double connectedAt;
    private final List<double[]> connections = new ArrayList<>();
    private final List<List<Number>> disconnects = new ArrayList<>();
    /** When the event of each path first came. */
    private final Map<String, Double> events = new HashMap<>();
    /** That time for each event that came again. */
    private final List<Double> doubled = new ArrayList<>();
    private final List<double[]> writes = new ArrayList<>();

    Client(Run run, Map<?, ?> order, List<InetSocketAddress> servers, long seed) {
        this.run = run;
        this.name = (String) order.get("name");
        this.role = Role.valueOf(((String) order.get("role")).toUpperCase());
        this.home = (int) order.get("home");
        this.timeoutMs = (int) order.get("timeout_s") * 1000;
        this.servers = servers;
        this.seed = seed;
    }

    synchronized void open() {
        Watcher watcher = renewRoute();
        try {
            zk = new ZooKeeper("unused", role == Role.RAISED ? FIRST_TIMEOUT_MS : timeoutMs, watcher, false, route);
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    /** Takes the lock or sets the watch of this role. */
    void prepare() throws Exception {
        Run.await(name + " to connect", () -> isConnected);
        if (role == Role.RAISED) {
            Watcher watcher = renewRoute();
            ((ClientCnxn) Route.get(zk, "cnxn")).disconnect();
            zk = new ZooKeeper("unused", timeoutMs, watcher, zk.getSessionId(), zk.getSessionPasswd(), false, route);
        }
        switch (role) {
            case HOLDER, RAISED -> zk.create(run.locks + "/" + name, null, OPEN_ACL_UNSAFE, CreateMode.EPHEMERAL);
            case WATCHER -> zk.addWatch(run.writes, this::onWrite, AddWatchMode.PERSISTENT_RECURSIVE);
            case RIVAL -> zk.addWatch(run.locks, this::onLock, AddWatchMode.PERSISTENT_RECURSIVE);
            default -> { }
        }
        Run.await(name + " to connect", () -> isConnected);
    }

    boolean isAtHome() {
        return isConnected && route.server() == home;
    }

    void startWriting() {
        isWriting = true;
        write(0, Run.now(), true);
    }

    /** Sends a request, which makes the leader apply the timeout of the current connection. */
    void touch() {
        zk.exists("/", false, (rc, path, context, stat) -> { }, null);
    }

    synchronized void move() {
        if (isConnected && !isMoving) {
            isMoving = true;
            route.breakConnection();
        }
    }

    /** Whether the client is at its first server. If not, it moves there. */
    synchronized boolean returnHome() {
        if (isConnected && !isMoving && !isAtHome()) {
            route.turnTo(home);
            move();
        }
        return isAtHome() || hasEnded();
    }

    /** Whether the client has a connection or knows of its expiry, and has no write in flight. */
    boolean isSettled() {
        return !isWriting && (isConnected || hasEnded());
    }

    /** Whether all events of earlier writes have arrived, or never will. */
    boolean sync() {
        CompletableFuture<Integer> code = new CompletableFuture<>();
        zk.sync("/", (rc, path, context) -> code.complete(rc), null);
        return code.join() == Code.OK.intValue() || hasEnded();
    }

    synchronized Map<String, Object> report(Set<String> written) {
        List<double[]> all = new ArrayList<>(connections);
        if (isConnected) {
            all.add(new double[] {connectedAt, Run.now()});
        }
        long missed = role == Role.WATCHER ? written.stream().filter(path -> !events.containsKey(path)).count() : 0;
        return Map.of("connections", all, "disconnects", List.copyOf(disconnects), "expired", expired, "missed", missed,
                "doubled", List.copyOf(doubled), "writes", List.copyOf(writes), "acknowledged", acknowledged,
                "applied_twice", appliedTwice);
    }

    void close() {
        try {
            if (zk != null) {
                zk.close();
            }
        } catch (InterruptedException e) {
            throw new AssertionError(e);
        }
    }

    private boolean hasEnded() {
        return expired > 0 && role != Role.WRITER;
    }

    /** Returns the watcher for a new handle. Events of earlier handles no longer count. */
    private synchronized Watcher renewRoute() {
        Route own = route = new Route(servers, home, seed, role == Role.LATE);
        isConnected = false;
        return event -> onState(own, event);
    }

    private synchronized void onState(Route source, WatchedEvent event) {
        if (source != route) {
            return;
        }
        KeeperState state = event.getState();
        if (state == KeeperState.SyncConnected) {
            connectedAt = Run.now();
            isConnected = true;
        } else if (state == KeeperState.Disconnected || state == KeeperState.Expired) {
            if (isConnected) {
                connections.add(new double[] {connectedAt, Run.now()});
                if (!isMoving) {
                    disconnects.add(List.of(Run.now(), route.server()));
                }
            }
            isConnected = isMoving = false;
        }
        if (state == KeeperState.Expired) {
            expired++;
            if (role == Role.WRITER && !run.isClosed) {
                open();
            }
        }
    }

    private synchronized void onWrite(WatchedEvent event) {
        if (event.getType() == EventType.NodeCreated) {
            Double first = events.putIfAbsent(event.getPath(), Run.now());
            if (first != null && Run.now() > run.began) {
                doubled.add(first);
            }
        }
    }

    private void onLock(WatchedEvent event) {
        if (event.getType() == EventType.NodeDeleted && !run.isClosed) {
            zk.create(event.getPath(), null, OPEN_ACL_UNSAFE, CreateMode.EPHEMERAL, (rc, path, context, created) -> {
                if (rc == Code.OK.intValue()) {
                    run.taken.putIfAbsent(path.substring(run.locks.length() + 1), Run.now());
                }
            }, null);
        }
    }

    /** Repeats write `number` until it is known to be applied, and then goes on to the next. */
    private void write(int number, double since, boolean isFirstAttempt) {
        String path = run.writes + "/" + name + "-" + number;
        zk.create(path, null, OPEN_ACL_UNSAFE, CreateMode.PERSISTENT, (rc, asked, context, created) -> {
            boolean isApplied = rc == Code.OK.intValue() || rc == Code.NODEEXISTS.intValue();
            if (isApplied) {
                acknowledged = number + 1;
            }
            if (isFirstAttempt && rc == Code.NODEEXISTS.intValue()) {
                appliedTwice++;
            }
            if (isApplied && Run.now() > run.began) {
                run.written.add(path);
                synchronized (this) {
                    writes.add(new double[] {since, Run.now()});
                }
            }
            if (run.isClosed || (isApplied && run.isFinishing)) {
                isWriting = false;
            } else if (isApplied) {
                Run.TIMER.schedule(() -> write(number + 1, Run.now(), true), WRITE_INTERVAL_MS, MILLISECONDS);
            } else {
                Run.TIMER.schedule(() -> write(number, since, false), WRITE_INTERVAL_MS, MILLISECONDS);
            }
        }, null);
    }
}
