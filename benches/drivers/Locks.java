import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.RetryNTimes;

/** Curator's lock, with a session and a thread for each contender. An operation acquires and releases it. */
final class Locks implements Load {

    private static final int CONTENDERS = 8;

    private final CuratorFramework[] clients = new CuratorFramework[CONTENDERS];
    private final InterProcessMutex[] locks = new InterProcessMutex[CONTENDERS];
    private final ExecutorService threads = Executors.newFixedThreadPool(CONTENDERS);
    private final AtomicInteger holders = new AtomicInteger();

    Locks(String server) throws InterruptedException {
        for (int slot = 0; slot < CONTENDERS; slot++) {
            clients[slot] = CuratorFrameworkFactory.builder().connectString(server).ensembleTracker(false)
                .sessionTimeoutMs(Sets.SESSION_TIMEOUT_MS).retryPolicy(new RetryNTimes(0, 0)).build();
            clients[slot].start();
            clients[slot].blockUntilConnected();
            locks[slot] = new InterProcessMutex(clients[slot], "/lock");
        }
    }

    @Override
    public int inFlight() {
        return CONTENDERS;
    }

    @Override
    public CompletableFuture<?> begin(int slot) {
        return CompletableFuture.runAsync(() -> acquireAndRelease(locks[slot]), threads);
    }

    private void acquireAndRelease(InterProcessMutex lock) {
        try {
            lock.acquire();
            if (holders.getAndIncrement() != 0) {
                throw new IllegalStateException("two contenders hold the lock");
            }
            holders.decrementAndGet();
            lock.release();
        } catch (Exception failure) {
            throw new IllegalStateException(failure);
        }
    }

    @Override
    public void close() {
        threads.shutdown();
        for (CuratorFramework client : clients) {
            client.close();
        }
    }
}
