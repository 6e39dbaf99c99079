package users;

import java.io.IOException;
import java.io.PrintStream;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.Timer;
import java.util.TimerTask;
import org.junit.platform.engine.FilterResult;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.TestSource;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.PostDiscoveryFilter;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/**
 * {@code RunClass CLASS ROUNDS only|except METHOD...} runs the tests of a class, each once in a round.
 *
 * <p>It writes a line for each case to {@code results.tsv}: the verdict, the method, the name of the case, the number
 * of child processes that it had, its seconds, and the reason of a failure.
 */
public final class RunClass implements TestExecutionListener {

    /** It replaces the limits of the tests, many of which are too short for a busy machine. */
    private static final long CASE_MILLIS_MAX = 300_000;

    private final PrintStream results;
    private final Timer timer = new Timer("junit-time-limit", true);
    private TimerTask limit;
    private Set<ServerProcess> runningBefore = Set.of();
    private int startsBefore;
    private long startedMillis = System.currentTimeMillis();

    private RunClass() throws IOException {
        results = new PrintStream("results.tsv");
    }

    public static void main(String[] arguments) throws IOException {
        boolean only = arguments[2].equals("only");
        List<String> methods = List.of(arguments).subList(3, arguments.length);
        Set<String> unknown = new HashSet<>(methods);
        PostDiscoveryFilter filter = test -> {
            String method = methodOf(test.getSource().orElse(null));
            unknown.remove(method);
            return FilterResult.includedIf(method.isEmpty() || methods.contains(method) == only);
        };
        RunClass listener = new RunClass();
        for (int round = 0; round < Integer.parseInt(arguments[1]); round++) {
            LauncherDiscoveryRequestBuilder request = LauncherDiscoveryRequestBuilder.request()
                .selectors(DiscoverySelectors.selectClass(arguments[0]))
                .filters(filter)
                .configurationParameter("junit.jupiter.extensions.autodetection.enabled", "true")
                .configurationParameter("junit.jupiter.extensions.autodetection.include", "users.*")
                .configurationParameter("junit.jupiter.execution.timeout.mode", "disabled");
            LauncherFactory.create().execute(request.build(), listener);
        }
        unknown.forEach(method -> listener.results.println("failed\t" + method + "\t\t0\t0\tthere is no such test"));
        // Tests leave threads and shutdown hooks behind.
        Runtime.getRuntime().halt(0);
    }

    /** Without the parameters that JUnit 4 appends. Empty for a class. */
    private static String methodOf(TestSource source) {
        return source instanceof MethodSource method ? method.getMethodName().replaceAll("\\[.*", "") : "";
    }

    @Override
    public void executionStarted(TestIdentifier test) {
        if (!test.isTest()) {
            return;
        }
        String title = "== case " + methodOf(test.getSource().orElse(null)) + " " + test.getDisplayName();
        System.err.println(title);
        ServerProcess.note(title);
        runningBefore = ServerProcess.running();
        startsBefore = ServerProcess.starts();
        startedMillis = System.currentTimeMillis();
        Thread thread = Thread.currentThread();
        limit = new TimerTask() {
            @Override
            public void run() {
                ServerProcess.FAULTS.add("the case reached its time limit");
                thread.interrupt();
            }
        };
        timer.schedule(limit, CASE_MILLIS_MAX);
    }

    @Override
    public void executionSkipped(TestIdentifier test, String reason) {
        write("skipped", test, 0, reason);
    }

    @Override
    public void executionFinished(TestIdentifier test, TestExecutionResult result) {
        int servers = runningBefore.size() + ServerProcess.starts() - startsBefore;
        if (test.isTest()) {
            limit.cancel();
            ServerProcess.running().stream().filter(each -> !runningBefore.contains(each)).forEach(ServerProcess::stop);
        }
        result.getThrowable().ifPresent(Throwable::printStackTrace);
        String reason = result.getThrowable().map(Throwable::toString).orElse("");
        // A fault counts even if the test has got over it, as Curator's do by starting a server once more.
        if (result.getStatus() == TestExecutionResult.Status.FAILED || !ServerProcess.FAULTS.isEmpty()) {
            write("failed", test, servers, String.join("; ", ServerProcess.FAULTS) + " " + reason);
            ServerProcess.FAULTS.clear();
        } else if (result.getStatus() == TestExecutionResult.Status.ABORTED) {
            write("skipped", test, servers, reason);
        } else if (test.isTest()) {
            write("passed", test, servers, "");
        }
    }

    private void write(String verdict, TestIdentifier test, int servers, String reason) {
        long seconds = (System.currentTimeMillis() - startedMillis) / 1000;
        results.printf("%s\t%s\t%s\t%d\t%d\t%.300s%n", verdict, methodOf(test.getSource().orElse(null)),
            oneLine(test.getDisplayName()), servers, seconds, oneLine(reason));
    }

    private static String oneLine(String text) {
        return text.replaceAll("[\\s\\p{Cntrl}]+", " ").trim();
    }
}
