package users;

import java.io.File;
import java.io.FileWriter;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.io.Writer;
import java.net.ConnectException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Predicate;

/** The program {@code $RINGKEEPER} as a child process. Its output goes to {@code servers.log}. */
public final class ServerProcess {

    /** Each of them fails the current case. */
    static final List<String> FAULTS = new CopyOnWriteArrayList<>();

    private static final File LOG = new File("servers.log");
    private static final long PATIENCE_NANOS = TimeUnit.SECONDS.toNanos(60);
    private static final long POLL_NANOS = TimeUnit.MILLISECONDS.toNanos(10);
    private static final int ANSWER_MILLIS_MAX = 5000;
    /** Higher exit codes mean a panic or a signal. Lower ones are expected by tests with a wrong configuration. */
    private static final int ORDERLY_EXIT_MAX = 100;
    private static final int ENDED_BY_SIGTERM = 143;
    private static final AtomicInteger STARTS = new AtomicInteger();
    private static final Set<ServerProcess> RUNNING = ConcurrentHashMap.newKeySet();

    /** The client port, or null. A reconfiguration may change it. */
    volatile InetSocketAddress address;
    private final Process process;

    ServerProcess(Path config, InetSocketAddress address, List<String> options) throws IOException {
        this.address = address;
        note("== start " + String.join(" ", options) + "\n" + Files.readString(config));
        ProcessBuilder builder = new ProcessBuilder(System.getenv("RINGKEEPER"), "start-foreground", config.toString());
        builder.environment().put("SERVER_JVMFLAGS", String.join(" ", options));
        process = builder.redirectErrorStream(true).redirectOutput(ProcessBuilder.Redirect.appendTo(LOG)).start();
        STARTS.incrementAndGet();
        RUNNING.add(this);
    }

    static int starts() {
        return STARTS.get();
    }

    static Set<ServerProcess> running() {
        return Set.copyOf(RUNNING);
    }

    static void note(String line) {
        try (Writer log = new FileWriter(LOG, true)) {
            log.write(line + "\n");
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    /** The answer to a four-letter word. Null if the port is closed, and empty after another error. */
    String ask(String word) {
        InetSocketAddress port = address;
        if (port == null || !process.isAlive()) {
            return null;
        }
        InetAddress host = port.getAddress().isAnyLocalAddress() ? InetAddress.getLoopbackAddress() : port.getAddress();
        try (Socket socket = new Socket(host, port.getPort())) {
            socket.setSoTimeout(ANSWER_MILLIS_MAX);
            socket.getOutputStream().write(word.getBytes(StandardCharsets.US_ASCII));
            return new String(socket.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        } catch (ConnectException closed) {
            return null;
        } catch (IOException other) {
            return "";
        }
    }

    /** Waits for such an answer to {@code srvr}, the only word that a test cannot forbid. False if none comes. */
    boolean awaitAnswer(Predicate<String> isWanted) {
        long started = System.nanoTime();
        while (process.isAlive() && System.nanoTime() - started < PATIENCE_NANOS) {
            String answer = ask("srvr");
            if (answer != null && isWanted.test(answer)) {
                return true;
            }
            LockSupport.parkNanos(POLL_NANOS);
        }
        return false;
    }

    void join() throws InterruptedException {
        process.waitFor();
    }

    /** Sends SIGTERM and waits for the end, also in an interrupted thread. */
    synchronized void stop() {
        if (!RUNNING.contains(this)) {
            return;
        }
        process.destroy();
        long started = System.nanoTime();
        while (process.isAlive() && System.nanoTime() - started < PATIENCE_NANOS) {
            LockSupport.parkNanos(POLL_NANOS);
        }
        RUNNING.remove(this);
        if (process.isAlive()) {
            FAULTS.add("a server did not stop");
            process.destroyForcibly();
        } else if (process.exitValue() > ORDERLY_EXIT_MAX && process.exitValue() != ENDED_BY_SIGTERM) {
            FAULTS.add("a server ended with code " + process.exitValue());
        }
    }
}
