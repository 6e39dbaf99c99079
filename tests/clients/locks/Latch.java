import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.leader.LeaderLatchListener;
import org.apache.curator.retry.RetryForever;

/** A contender for Curator's LeaderLatch. locks.py describes its arguments and its output. */
public final class Latch {
    public static void main(String[] arguments) throws Exception {
        int timeoutMs = Integer.parseInt(arguments[1]);
        CuratorFramework client = CuratorFrameworkFactory.builder()
                .connectString(arguments[0])
                .sessionTimeoutMs(timeoutMs)
                .connectionTimeoutMs(timeoutMs)
                .retryPolicy(new RetryForever(200))
                .ensembleTracker(false)
                .build();
        client.start();
        LeaderLatch latch = new LeaderLatch(client, "/latch");
        latch.addListener(new LeaderLatchListener() {
            @Override
            public void isLeader() {
                System.out.println("holds " + System.nanoTime());
            }

            @Override
            public void notLeader() {
                System.out.println("stops " + System.nanoTime());
            }
        });
        latch.start();
        System.in.read();
        Runtime.getRuntime().halt(0);
    }
}
