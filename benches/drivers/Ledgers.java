import java.util.concurrent.CompletableFuture;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.bookkeeper.client.BookKeeperAdmin;
import org.apache.bookkeeper.client.DefaultEnsemblePlacementPolicy;
import org.apache.bookkeeper.conf.ClientConfiguration;
import org.apache.bookkeeper.conf.ServerConfiguration;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.ZooDefs.Ids;
import org.apache.zookeeper.ZooKeeper;

/**
 * BookKeeper's client. An operation creates a ledger, closes it and deletes it. An empty ledger exists only in
 * ZooKeeper, so its bookie is registered, but does not run.
 */
final class Ledgers implements Load {

    private final ZooKeeper bookie;
    private final BookKeeper client;

    Ledgers(String server) throws Exception {
        String root = "/ledgers-" + System.nanoTime();
        String uri = "zk+hierarchical://" + server + root;
        if (!BookKeeperAdmin.initNewCluster(new ServerConfiguration().setMetadataServiceUri(uri))) {
            throw new IllegalStateException(uri + " exists already");
        }
        bookie = new ZooKeeper(server, Sets.SESSION_TIMEOUT_MS, event -> { });
        bookie.create(root + "/available/127.0.0.1:3181", new byte[0], Ids.OPEN_ACL_UNSAFE, CreateMode.EPHEMERAL);
        var settings = new ClientConfiguration().setMetadataServiceUri(uri).setZkTimeout(Sets.SESSION_TIMEOUT_MS);
        client = new BookKeeper(settings.setEnsemblePlacementPolicy(DefaultEnsemblePlacementPolicy.class));
    }

    @Override
    public int inFlight() {
        return 256;
    }

    @Override
    public CompletableFuture<?> begin(int slot) {
        var create = client.newCreateLedgerOp().withEnsembleSize(1).withWriteQuorumSize(1).withAckQuorumSize(1);
        return create.withPassword(new byte[0]).execute()
            .thenCompose(ledger -> ledger.closeAsync().thenApply(closed -> ledger.getId()))
            .thenCompose(id -> client.newDeleteLedgerOp().withLedgerId(id).execute());
    }

    @Override
    public void close() throws Exception {
        client.close();
        bookie.close();
    }
}
