import java.io.IOException;
import java.lang.reflect.Field;
import java.net.InetSocketAddress;
import java.nio.channels.SelectionKey;
import java.nio.channels.SocketChannel;
import java.util.Collection;
import java.util.List;
import java.util.Random;
import java.util.concurrent.locks.LockSupport;
import org.apache.zookeeper.client.HostProvider;

/**
 * Makes the choices of one of Apache's clients depend on a seed: the order of the servers, and the backoff before each
 * attempt. The client has no option for its backoff and its ping interval, so this class sets private fields.
 */
final class Route implements HostProvider {
    /** As in Apache's client. */
    private static final int BACKOFF_MS_MAX = 1000;

    private final List<InetSocketAddress> servers;
    private final Random backoffs;
    private final boolean pingsLate;
    private volatile int next;
    /** Attempts since the last connection. */
    private int attempts;
    private volatile int server;
    private volatile Thread sendThread;

    Route(List<InetSocketAddress> servers, int first, long seed, boolean pingsLate) {
        this.servers = servers;
        this.next = first;
        this.backoffs = new Random(seed);
        this.pingsLate = pingsLate;
    }

    /** The index of the server of the last connection. */
    int server() {
        return server;
    }

    /** The client sees the end of its connection, as after a reset by a firewall. */
    void breakConnection() {
        try {
            if (get(get(sendThread, "clientCnxnSocket"), "sockKey") instanceof SelectionKey key) {
                ((SocketChannel) key.channel()).shutdownInput();
            }
        } catch (IOException e) {
            // The server has closed it first.
        }
    }

    /** Sets the server of the next attempt. */
    void turnTo(int index) {
        next = index;
    }

    @Override
    public int size() {
        return servers.size();
    }

    @Override
    public InetSocketAddress next(long spinDelayMs) {
        if (sendThread == Thread.currentThread()) {
            // Like Apache's provider, pause when the turn comes back to the last server.
            long ms = backoffs.nextInt(BACKOFF_MS_MAX) + (++attempts % size() == 0 ? spinDelayMs : 0);
            LockSupport.parkNanos(ms * 1_000_000);
        }
        sendThread = Thread.currentThread();
        // Disables the client's own backoff.
        set(sendThread, "isFirstConnect", true);
        return servers.get(next++ % size());
    }

    @Override
    public void onConnected() {
        attempts = 0;
        server = (next - 1) % size();
        if (pingsLate) {
            // The client pings after half of this time.
            Object connection = get(sendThread, "this$0");
            set(connection, "readTimeout", 2 * (int) get(connection, "readTimeout"));
        }
    }

    @Override
    public boolean updateServerList(Collection<InetSocketAddress> addresses, InetSocketAddress current) {
        throw new UnsupportedOperationException();
    }

    static Object get(Object object, String name) {
        try {
            return field(object, name).get(object);
        } catch (ReflectiveOperationException e) {
            throw new AssertionError(e);
        }
    }

    private static void set(Object object, String name, Object value) {
        try {
            field(object, name).set(object, value);
        } catch (ReflectiveOperationException e) {
            throw new AssertionError(e);
        }
    }

    private static Field field(Object object, String name) throws NoSuchFieldException {
        Field field = object.getClass().getDeclaredField(name);
        field.setAccessible(true);
        return field;
    }
}
