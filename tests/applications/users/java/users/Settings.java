package users;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.ArrayList;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.regex.Pattern;
import javax.security.auth.login.AppConfigurationEntry;
import javax.security.auth.login.Configuration;
import org.apache.zookeeper.server.persistence.FileTxnSnapLog;

/** Gives a child process the settings that a server inside this JVM would have. */
public final class Settings {

    private static final String JAAS = "java.security.auth.login.config";
    private static final Pattern OF_THE_SERVER = Pattern.compile(
        "(zookeeper|jute|znode\\.container|readonlymode|com\\.sun\\.(net\\.ssl|security)|java\\.security\\.krb5)\\..*");
    /** Below the ports that Apache's tests and the kernel choose. Each class has its own network namespace. */
    private static final AtomicInteger NEXT_PORT = new AtomicInteger(9000);

    private Settings() {
    }

    public static int freePort() {
        return NEXT_PORT.getAndIncrement();
    }

    /** Replaces port 0, because this JVM would not learn which port the child has chosen. */
    public static void choosePorts(Properties config) {
        for (String key : List.of("clientPort", "secureClientPort")) {
            if ("0".equals(String.valueOf(config.get(key)))) {
                config.put(key, String.valueOf(freePort()));
            }
        }
    }

    static Path newConfig(List<String> lines) throws IOException {
        return Files.write(Files.createTempDirectory("server").resolve("zoo.cfg"), lines);
    }

    static List<String> directories(FileTxnSnapLog files) {
        return List.of("dataDir=" + files.getSnapDir().getAbsoluteFile().getParent(),
            "dataLogDir=" + files.getDataLogDir().getAbsoluteFile().getParent());
    }

    /** The system properties as Java options. Those with a space cannot be options, and are added to the file. */
    static List<String> options(Path config) throws IOException {
        Properties system = (Properties) System.getProperties().clone();
        // Most tests start several servers, and would leave them all the same port.
        boolean hasAdminPort = system.containsKey("zookeeper.admin.serverPort");
        system.putIfAbsent("zookeeper.admin.enableServer", String.valueOf(hasAdminPort));
        List<String> options = new ArrayList<>();
        for (String name : system.stringPropertyNames()) {
            String value = system.getProperty(name);
            // Only a JVM can load the providers that the tests define.
            boolean isTestClass = name.startsWith("zookeeper.authProvider.")
                && !value.startsWith("org.apache.zookeeper.server.auth.");
            if (isTestClass || !OF_THE_SERVER.matcher(name).matches()) {
                continue;
            }
            String key = name.replaceFirst("^zookeeper\\.", "");
            if (!value.contains(" ")) {
                options.add("-D" + name + "=" + value);
            } else if (!Files.readString(config).contains(key + "=")) {
                Files.writeString(config, "\n" + key + "=" + value + "\n", StandardOpenOption.APPEND);
            }
        }
        String logins = system.containsKey(JAAS) ? system.getProperty(JAAS) : writeLogins();
        if (logins != null) {
            options.add("-D" + JAAS + "=" + logins);
        }
        return options;
    }

    /** A file with the server's section of a JAAS configuration that the test has set as an object, or null. */
    private static String writeLogins() throws IOException {
        String section = System.getProperty("zookeeper.sasl.serverconfig", "Server");
        AppConfigurationEntry[] modules;
        try {
            modules = Configuration.getConfiguration().getAppConfigurationEntry(section);
        } catch (SecurityException noConfiguration) {
            modules = null;
        }
        if (modules == null) {
            return null;
        }
        StringBuilder text = new StringBuilder(section + " {\n");
        for (AppConfigurationEntry module : modules) {
            text.append(module.getLoginModuleName()).append(" required");
            module.getOptions().forEach((key, value) -> text.append("\n\"" + key + "\"=\"" + value + "\""));
            text.append(";\n");
        }
        return Files.writeString(Files.createTempFile("jaas", ".conf"), text.append("};\n")).toString();
    }
}
