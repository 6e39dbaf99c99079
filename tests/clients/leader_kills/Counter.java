import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.Watcher.Event.KeeperState;
import org.apache.zookeeper.ZooDefs.Ids;
import org.apache.zookeeper.ZooKeeper;

/** Writes with Apache's Java client, and counts what it loses. leader_kills.py describes input and output. */
public final class Counter {
    public static void main(String[] args) throws Exception {
        AtomicInteger lost = new AtomicInteger();
        CountDownLatch connected = new CountDownLatch(1);
        ZooKeeper client = new ZooKeeper(args[0], 20_000, event -> {
            if (event.getState() == KeeperState.SyncConnected) {
                connected.countDown();
            } else if (event.getState() == KeeperState.Disconnected) {
                lost.incrementAndGet();
            }
        });
        if (!connected.await(60, TimeUnit.SECONDS)) {
            throw new IllegalStateException("no connection");
        }
        client.create(args[1], null, Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT);
        System.out.printf("0x%x%n", client.getSessionId());
        int writes = 0;
        int failed = 0;
        long longest = 0;
        long answered = System.nanoTime();
        while (System.in.available() == 0) {
            try {
                client.setData(args[1], null, -1);
                writes++;
                long now = System.nanoTime();
                longest = Math.max(longest, now - answered);
                answered = now;
            } catch (KeeperException refused) {
                failed++;
            }
            Thread.sleep(2);
        }
        System.out.printf("%d %d %d %d%n", writes, failed, lost.get(), longest / 1_000_000);
        System.out.flush();
        // Without waiting for the client's threads.
        Runtime.getRuntime().halt(0);
    }
}
