import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Arrays;
import java.util.concurrent.ArrayBlockingQueue;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * Runs the loads of benches/users. One JVM serves all ensembles, so its code is equally warm for each.
 *
 * <p>It answers each line of its input with one line: {@code open LOAD HOST:PORT}, then {@code run SECONDS}, which
 * prints operations per second and their p50 and p99 in ms, then {@code close}. Any failure ends it with code 1.
 */
public final class Driver {

    private static final int OPERATION_TIMEOUT_S = 60;

    private record Completion(int slot, long tookNs, Throwable failure) {
    }

    public static void main(String[] arguments) {
        try (var input = new BufferedReader(new InputStreamReader(System.in))) {
            Load load = null;
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                String[] words = line.split(" ");
                String reply = "ok";
                switch (words[0]) {
                    case "open" -> load = open(words[1], words[2]);
                    case "run" -> reply = run(load, Double.parseDouble(words[1]));
                    case "close" -> load.close();
                    default -> throw new IllegalArgumentException("no such command: " + line);
                }
                System.out.println(reply);
            }
        } catch (Throwable failure) {
            failure.printStackTrace();
            System.exit(1);
        }
        // The libraries leave threads.
        System.exit(0);
    }

    private static Load open(String name, String server) throws Exception {
        return switch (name) {
            case "bookkeeper" -> new Ledgers(server);
            case "pulsar" -> new PulsarStore(server);
            case "pipeline" -> new Sets(server, 10_000);
            case "single" -> new Sets(server, 1);
            case "curator" -> new Locks(server);
            default -> throw new IllegalArgumentException("no such load: " + name);
        };
    }

    /** Begins operations for so long, and waits for the last ones. All of them count, and so does that wait. */
    private static String run(Load load, double seconds) throws Exception {
        BlockingQueue<Completion> completions = new ArrayBlockingQueue<>(load.inFlight());
        long[] tookNs = new long[1 << 16];
        int count = 0;
        long start = System.nanoTime();
        for (int slot = 0; slot < load.inFlight(); slot++) {
            begin(load, slot, completions);
        }
        for (int running = load.inFlight(); running > 0;) {
            Completion completion = completions.poll(OPERATION_TIMEOUT_S, TimeUnit.SECONDS);
            if (completion == null) {
                throw new TimeoutException("no operation has ended for " + OPERATION_TIMEOUT_S + " s");
            }
            if (completion.failure() != null) {
                throw new IllegalStateException("an operation has failed", completion.failure());
            }
            if (count == tookNs.length) {
                tookNs = Arrays.copyOf(tookNs, 2 * count);
            }
            tookNs[count++] = completion.tookNs();
            if (System.nanoTime() - start < seconds * 1e9) {
                begin(load, completion.slot(), completions);
            } else {
                running--;
            }
        }
        double perSecond = count * 1e9 / (System.nanoTime() - start);
        Arrays.sort(tookNs, 0, count);
        return perSecond + " " + tookNs[count / 2] / 1e6 + " " + tookNs[(int) (count * 0.99)] / 1e6;
    }

    private static void begin(Load load, int slot, BlockingQueue<Completion> completions) {
        long start = System.nanoTime();
        load.begin(slot).whenComplete(
            (result, failure) -> completions.add(new Completion(slot, System.nanoTime() - start, failure)));
    }
}
