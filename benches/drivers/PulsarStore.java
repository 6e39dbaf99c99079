import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import org.apache.pulsar.metadata.api.MetadataStore;
import org.apache.pulsar.metadata.api.MetadataStoreConfig;
import org.apache.pulsar.metadata.api.MetadataStoreFactory;

/**
 * Pulsar's metadata store, which batches its writes in multis, and watches the whole tree. An operation creates a key
 * of 256 bytes, updates it and deletes it.
 */
final class PulsarStore implements Load {

    private static final byte[] VALUE = new byte[256];
    private static final Optional<Long> ABSENT = Optional.of(-1L);

    private final MetadataStore store;
    private final String parent = "/pulsar-" + System.nanoTime();

    PulsarStore(String server) throws Exception {
        store = MetadataStoreFactory.create("zk:" + server, MetadataStoreConfig.builder().build());
        store.put(parent, VALUE, ABSENT).get();
    }

    @Override
    public int inFlight() {
        return 1000;
    }

    @Override
    public CompletableFuture<?> begin(int slot) {
        String path = parent + "/key-" + slot;
        return store.put(path, VALUE, ABSENT)
            .thenCompose(created -> store.put(path, VALUE, Optional.of(created.getVersion())))
            .thenCompose(updated -> store.delete(path, Optional.of(updated.getVersion())));
    }

    @Override
    public void close() throws Exception {
        store.close();
    }
}
