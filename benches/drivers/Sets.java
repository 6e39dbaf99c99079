import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.KeeperException.Code;
import org.apache.zookeeper.ZooDefs.Ids;
import org.apache.zookeeper.ZooKeeper;

/** Apache's Java client with one session. An operation sets 100 bytes of the slot's znode, at its expected version. */
final class Sets implements Load {

    static final int SESSION_TIMEOUT_MS = 30_000;
    private static final byte[] DATA = new byte[100];

    private final ZooKeeper client;
    private final String[] paths;
    private final int[] versions;

    Sets(String server, int inFlight) throws Exception {
        client = new ZooKeeper(server, SESSION_TIMEOUT_MS, event -> { });
        String parent = client.create("/sets-", DATA, Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT_SEQUENTIAL);
        paths = IntStream.range(0, inFlight).mapToObj(slot -> parent + "/key-" + slot).toArray(String[]::new);
        versions = new int[inFlight];
        CompletableFuture.allOf(IntStream.range(0, inFlight).mapToObj(this::create).toArray(CompletableFuture[]::new))
            .get();
    }

    /** The znode is ephemeral, so that the tree does not grow from round to round. */
    private CompletableFuture<?> create(int slot) {
        var done = new CompletableFuture<Void>();
        client.create(paths[slot], DATA, Ids.OPEN_ACL_UNSAFE, CreateMode.EPHEMERAL,
            (code, path, context, name) -> complete(done, code, path), null);
        return done;
    }

    @Override
    public int inFlight() {
        return paths.length;
    }

    @Override
    public CompletableFuture<?> begin(int slot) {
        var done = new CompletableFuture<Void>();
        client.setData(paths[slot], DATA, versions[slot]++, (code, path, context, stat) -> complete(done, code, path),
            null);
        return done;
    }

    private static void complete(CompletableFuture<Void> done, int code, String path) {
        if (Code.get(code) == Code.OK) {
            done.complete(null);
        } else {
            done.completeExceptionally(KeeperException.create(Code.get(code), path));
        }
    }

    @Override
    public void close() throws InterruptedException {
        client.close();
    }
}
