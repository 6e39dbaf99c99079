import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.WatchedEvent;
import org.apache.zookeeper.Watcher;
import org.apache.zookeeper.ZooDefs.Ids;
import org.apache.zookeeper.ZooKeeper;

/**
 * Creates znodes one after the other with Apache's client, until it reads 'e' from standard input. Then all
 * acknowledged znodes must exist, and the session must still be the first one. 'h' pauses the load, and 'g' continues
 * it. Argument: the addresses of the servers.
 */
public final class JavaLoad implements Watcher {
    private static final int PATIENCE_S = 60;
    private final CountDownLatch connected = new CountDownLatch(1);
    private final AtomicInteger connections = new AtomicInteger();
    private volatile boolean expired;

    public static void main(String[] args) throws Exception {
        String error = new JavaLoad().run(args[0]);
        if (error != null) {
            System.out.println(error);
            System.exit(1);
        }
        // Does not wait for threads of the client.
        System.exit(0);
    }

    @Override
    public void process(WatchedEvent event) {
        if (event.getState() == Event.KeeperState.Expired) {
            expired = true;
        } else if (event.getState() == Event.KeeperState.SyncConnected && event.getType() == Event.EventType.None) {
            connections.incrementAndGet();
            connected.countDown();
        }
    }

    private String run(String servers) throws Exception {
        ZooKeeper client = new ZooKeeper(servers, 20_000, this);
        if (!connected.await(PATIENCE_S, TimeUnit.SECONDS)) {
            return "no connection";
        }
        long session = client.getSessionId();
        client.create("/java", null, Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT);
        client.create("/java/alive", null, Ids.OPEN_ACL_UNSAFE, CreateMode.EPHEMERAL);
        System.out.println("ready");
        List<String> acknowledged = new ArrayList<>();
        for (int number = 1; goesOn() && !expired; number++) {
            String name = "n" + number;
            try {
                client.create("/java/" + name, name.getBytes(), Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT);
                acknowledged.add(name);
            } catch (KeeperException lost) {
                // The znode may exist or not.
                Thread.sleep(20);
            }
        }
        Set<String> there = new HashSet<>(children(client));
        if (expired || client.getSessionId() != session || !there.contains("alive")) {
            return "the session was lost";
        }
        acknowledged.removeIf(there::contains);
        if (!acknowledged.isEmpty()) {
            System.out.println(acknowledged.size() + " acknowledged writes are lost: " + acknowledged.get(0) + " is the first");
            // The exit code for lost data, as in lost.py.
            System.exit(3);
        }
        client.close();
        System.out.println((there.size() - 1) + " znodes of Java's client, over " + connections + " connections");
        return null;
    }

    /** Handles the commands from standard input. Returns false after 'e'. */
    private static boolean goesOn() throws Exception {
        while (System.in.available() > 0) {
            int told = System.in.read();
            if (told == 'h') {
                System.out.println("held");
                told = System.in.read();
            }
            if (told == 'e') {
                return false;
            }
        }
        return true;
    }

    private List<String> children(ZooKeeper client) throws Exception {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(PATIENCE_S);
        while (true) {
            try {
                return client.getChildren("/java", false);
            } catch (KeeperException.ConnectionLossException lost) {
                if (System.nanoTime() > deadline) {
                    throw lost;
                }
                Thread.sleep(20);
            }
        }
    }
}
