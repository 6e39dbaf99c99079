package users;

import java.io.IOException;
import java.io.Reader;
import java.lang.reflect.Field;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.zookeeper.server.ServerCnxnFactory;
import org.apache.zookeeper.server.quorum.Follower;
import org.apache.zookeeper.server.quorum.Leader;
import org.apache.zookeeper.server.quorum.Observer;
import org.apache.zookeeper.server.quorum.QuorumPeer;
import org.apache.zookeeper.server.quorum.QuorumPeer.ServerState;
import org.apache.zookeeper.server.quorum.QuorumPeerConfig;
import sun.misc.Unsafe;

/**
 * Starts a child process when a test starts a {@link QuorumPeer}. Whenever the test asks that object for its role or
 * for the members, it first gets those of the process.
 */
public final class Member {

    private static final Map<QuorumPeer, Member> OF_PEER = new ConcurrentHashMap<>();

    private final QuorumPeer peer;
    private final Path config;
    /** Null without a plain client port. */
    private final ServerCnxnFactory clients;
    private final ServerProcess process;

    private Member(QuorumPeer peer, String file, ServerCnxnFactory clients) throws IOException {
        this.peer = peer;
        this.clients = clients;
        config = file == null ? writeConfig() : Path.of(file);
        List<String> options = Settings.options(config);
        options.add("-Dzookeeper.reconfigEnabled=" + peer.isReconfigEnabled());
        options.add("-Dzookeeper.standaloneEnabled=" + QuorumPeerConfig.isStandaloneEnabled());
        process = new ServerProcess(config, clients == null ? null : clients.getLocalAddress(), options);
    }

    public static void start(QuorumPeer peer, String file, ServerCnxnFactory clients) throws IOException {
        Member member = new Member(peer, file, clients);
        OF_PEER.put(peer, member);
        if (clients != null) {
            // Apache's port is open at this point. There may be no quorum yet, so any answer is enough.
            member.process.awaitAnswer(answer -> true);
        }
    }

    public static void join(QuorumPeer peer) {
        try {
            OF_PEER.get(peer).process.join();
        } catch (InterruptedException stopped) {
            Thread.currentThread().interrupt();
        }
        stop(peer);
    }

    public static void stop(QuorumPeer peer) {
        Member member = OF_PEER.get(peer);
        if (member != null) {
            member.process.stop();
        }
    }

    public static long zxid(QuorumPeer peer) {
        String line = OF_PEER.get(peer).process.ask("srvr").split("Zxid: 0x")[1].split("\n")[0];
        return Long.parseLong(line, 16);
    }

    public static void refresh(QuorumPeer peer) throws Exception {
        Member member = peer == null ? null : OF_PEER.get(peer);
        // The methods of the peer that this one calls come back here.
        if (member != null && !Thread.holdsLock(member)) {
            synchronized (member) {
                member.copyMembers();
                member.copyRole();
            }
        }
    }

    private Path writeConfig() throws IOException {
        Files.writeString(peer.getTxnFactory().getSnapDir().toPath().resolveSibling("myid"), peer.getMyId() + "\n");
        List<String> lines = new ArrayList<>(Settings.directories(peer.getTxnFactory()));
        lines.add("tickTime=" + peer.getTickTime());
        lines.add("initLimit=" + peer.getInitLimit());
        lines.add("syncLimit=" + peer.getSyncLimit());
        lines.add("maxClientCnxns=0");
        lines.add("localSessionsEnabled=" + peer.areLocalSessionsEnabled());
        lines.add("localSessionsUpgradingEnabled=" + peer.isLocalSessionsUpgradingEnabled());
        if (peer.getClientAddress() == null) {
            lines.add("clientPort=" + peer.getClientPort());
        }
        peer.getQuorumVerifier().toString().lines().filter(line -> !line.startsWith("version=")).forEach(lines::add);
        return Settings.newConfig(lines);
    }

    private void copyMembers() throws Exception {
        String members;
        try (Reader reader = Files.newBufferedReader(config)) {
            Properties keys = new Properties();
            keys.load(reader);
            String file = keys.getProperty("dynamicConfigFile", "");
            String version = file.substring(file.lastIndexOf('.') + 1);
            if (!version.matches("[0-9a-f]+")) {
                return;
            }
            members = Files.readString(Path.of(file)) + "\nversion=" + version;
        } catch (NoSuchFileException deletedByTheTest) {
            return;
        }
        peer.setQuorumVerifier(peer.configFromString(members), false);
        InetSocketAddress address = peer.getClientAddress();
        if (clients != null && address != null) {
            clients.reconfigure(address);
            process.address = address;
        }
    }

    private void copyRole() throws ReflectiveOperationException {
        String answer = String.valueOf(process.ask("srvr"));
        ServerState state = answer.contains("Mode: leader") ? ServerState.LEADING
            : answer.contains("Mode: follower") ? ServerState.FOLLOWING
            : answer.contains("Mode: observer") ? ServerState.OBSERVING
            : ServerState.LOOKING;
        peer.setPeerState(state);
        peer.leader = state == ServerState.LEADING ? blank(Leader.class) : null;
        peer.follower = state == ServerState.FOLLOWING ? blank(Follower.class) : null;
        peer.observer = state == ServerState.OBSERVING ? blank(Observer.class) : null;
    }

    /** An object whose fields are null. Tests can compare it with null, and fail if they look inside. */
    private static <T> T blank(Class<T> type) throws ReflectiveOperationException {
        Field unsafe = Unsafe.class.getDeclaredField("theUnsafe");
        unsafe.setAccessible(true);
        return type.cast(((Unsafe) unsafe.get(null)).allocateInstance(type));
    }
}
