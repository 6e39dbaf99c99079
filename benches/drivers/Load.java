import java.util.concurrent.CompletableFuture;

/** A client application with open sessions, which repeats one operation in a closed loop. */
interface Load extends AutoCloseable {

    /** The number of operations that are in progress at any time. */
    int inFlight();

    /**
     * Begins the next operation of a slot, from 0 up to {@link #inFlight}. The slot's last operation has ended. A wrong
     * result fails the future.
     */
    CompletableFuture<?> begin(int slot);
}
