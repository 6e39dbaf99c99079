package users;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.zookeeper.server.ServerCnxn;
import org.apache.zookeeper.server.ServerCnxnFactory;
import org.apache.zookeeper.server.ZooKeeperServer;
import org.apache.zookeeper.server.quorum.QuorumPeerConfig;

/**
 * Starts a child process when a test starts a standalone server. For a member of an ensemble it only holds the address.
 *
 * <p>The test's {@link ZooKeeperServer} never serves. {@link #getZooKeeperServer} returns null, so that a test that
 * looks inside the server fails.
 */
public class Standalone extends ServerCnxnFactory {

    private volatile InetSocketAddress address;
    private int perHost;
    private int backlog;
    private ZooKeeperServer dormant;
    private volatile ServerProcess process;

    @Override
    public void configure(InetSocketAddress wanted, int maxPerHost, int listenBacklog, boolean isTls) {
        address = wanted.getPort() != 0 ? wanted : new InetSocketAddress(wanted.getAddress(), Settings.freePort());
        perHost = maxPerHost;
        backlog = listenBacklog;
        secure = isTls;
    }

    @Override
    public void startup(ZooKeeperServer server, boolean isFirstPort) throws IOException {
        // A server with a second port has a configuration file, so its process already listens on both.
        if (!isFirstPort) {
            return;
        }
        dormant = server;
        server.setServerCnxnFactory(this);
        String file = server.getInitialConfig();
        Path config = Settings.newConfig(file == null || file.isEmpty() ? configOf(server) : List.of(file));
        process = new ServerProcess(config, address, Settings.options(config));
        if (!process.awaitAnswer(answer -> secure || answer.contains("Mode: "))) {
            process.stop();
            ServerProcess.FAULTS.add("a server did not start");
            throw new IOException("the server did not start");
        }
    }

    private List<String> configOf(ZooKeeperServer server) {
        List<String> lines = new ArrayList<>(Settings.directories(server.getTxnLogFactory()));
        String port = secure ? "secureClientPort" : "clientPort";
        lines.add(port + "=" + address.getPort());
        if (!address.getAddress().isAnyLocalAddress()) {
            lines.add(port + "Address=" + address.getAddress().getHostAddress());
        }
        lines.add("tickTime=" + server.getTickTime());
        lines.add("minSessionTimeout=" + server.getMinSessionTimeout());
        lines.add("maxSessionTimeout=" + server.getMaxSessionTimeout());
        lines.add("maxClientCnxns=" + Math.max(perHost, 0));
        lines.add("reconfigEnabled=" + QuorumPeerConfig.isReconfigEnabled());
        return lines;
    }

    @Override
    public void shutdown() {
        if (process != null) {
            process.stop();
        }
    }

    @Override
    public void join() throws InterruptedException {
        if (process != null) {
            process.join();
        }
    }

    /** Restarts the process, because it reads this limit only at its start. */
    @Override
    public void setMaxClientCnxnsPerHost(int max) {
        perHost = max;
        if (process != null) {
            process.stop();
            try {
                startup(dormant, true);
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        }
    }

    @Override
    public void reconfigure(InetSocketAddress other) {
        address = other;
    }

    @Override
    public int getLocalPort() {
        return address.getPort();
    }

    @Override
    public InetSocketAddress getLocalAddress() {
        return address;
    }

    @Override
    public int getMaxClientCnxnsPerHost() {
        return perHost;
    }

    @Override
    public int getSocketListenBacklog() {
        return backlog;
    }

    @Override
    public void start() {
        throw Probes.inside();
    }

    @Override
    public Iterable<ServerCnxn> getConnections() {
        throw Probes.inside();
    }

    @Override
    public void closeAll(ServerCnxn.DisconnectReason reason) {
        throw Probes.inside();
    }

    @Override
    public void resetAllConnectionStats() {
        throw Probes.inside();
    }

    @Override
    public Iterable<Map<String, Object>> getAllConnectionInfo(boolean brief) {
        throw Probes.inside();
    }
}
