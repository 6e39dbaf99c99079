package users;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.zookeeper.ClientCnxn;
import org.apache.zookeeper.ZooDefs;
import org.apache.zookeeper.proto.CheckWatchesRequest;
import org.apache.zookeeper.proto.RequestHeader;

/** Asks the child processes for facts that Apache's tests read from the memory of the server. */
public final class Probes {

    public static final List<ClientCnxn> CLIENTS = new CopyOnWriteArrayList<>();

    private Probes() {
    }

    public static RuntimeException inside() {
        return new UnsupportedOperationException("the test looks inside the server");
    }

    public static boolean hasWatch(long session, String path, int type) throws InterruptedException {
        for (ClientCnxn client : CLIENTS) {
            if (client.getSessionId() == session) {
                RequestHeader header = new RequestHeader();
                header.setType(ZooDefs.OpCode.checkWatches);
                return client.submitRequest(header, new CheckWatchesRequest(path, type), null, null).getErr() == 0;
            }
        }
        throw new IllegalArgumentException("no client has the session " + session);
    }

    /** The numbers of {@code mntr}. Counts are added up, because the servers in one JVM share their metrics. */
    public static Map<String, Object> metrics() {
        Map<String, Object> metrics = new HashMap<>();
        for (ServerProcess server : ServerProcess.running()) {
            for (String line : String.valueOf(server.ask("mntr")).split("\n")) {
                String[] pair = line.replaceFirst("^zk_", "").split("\t");
                if (pair.length == 2 && pair[1].matches("-?\\d{1,18}")) {
                    metrics.put(pair[0], Long.parseLong(pair[1]) + (Long) metrics.getOrDefault(pair[0], 0L));
                } else if (pair.length == 2 && pair[1].matches("\\d+\\.\\d+")) {
                    metrics.put(pair[0], Double.valueOf(pair[1]));
                }
            }
        }
        return metrics;
    }
}
