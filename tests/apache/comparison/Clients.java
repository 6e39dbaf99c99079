import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/**
 * Runs the clients of all ensembles. Each line of the input is a command for one run, as JSON, and gets one line as its
 * reply. Commands of different runs overlap. The program exits at the end of its input.
 */
public final class Clients {
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final Map<String, Run> RUNS = new ConcurrentHashMap<>();

    public static void main(String[] arguments) throws IOException {
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            Map<?, ?> order = JSON.readValue(line, Map.class);
            new Thread(() -> reply(order)).start();
        }
        Runtime.getRuntime().halt(0);
    }

    private static void reply(Map<?, ?> order) {
        String name = (String) order.get("run");
        Map<String, Object> reply;
        try {
            reply = Map.of("run", name, "result", execute(name, order));
        } catch (Exception | AssertionError e) {
            reply = Map.of("run", name, "error", e.toString());
        }
        System.out.println(JSON.valueToTree(reply).toString());
    }

    private static Map<String, Object> execute(String name, Map<?, ?> order) throws Exception {
        Run run = RUNS.computeIfAbsent(name, Run::new);
        switch ((String) order.get("command")) {
            case "open" -> run.open(order);
            case "begin" -> run.begin();
            case "move" -> run.move();
            case "return" -> run.returnHome();
            case "finish" -> {
                return run.finish();
            }
            case "close" -> RUNS.remove(name).close();
            default -> throw new IllegalArgumentException(order.toString());
        }
        return Map.of();
    }
}
