package users;

import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.jar.JarEntry;
import java.util.jar.JarFile;
import javassist.CannotCompileException;
import javassist.ClassPool;
import javassist.CtClass;
import javassist.CtConstructor;
import javassist.CtMethod;
import javassist.NotFoundException;
import javassist.expr.ExprEditor;
import javassist.expr.FieldAccess;
import javassist.expr.MethodCall;

/**
 * {@code Patch DIRECTORY [JAR]} writes changed copies of ZooKeeper's classes. With the directory at the front of the
 * class path, each server that a test starts is a child process. The jar is that of Apache's own tests.
 */
public final class Patch {

    private static final String ZOOKEEPER = "org.apache.zookeeper.";
    private static final String PEER = "server.quorum.QuorumPeer";
    private static final ClassPool POOL = ClassPool.getDefault();
    private static final Set<CtClass> OPENED = new LinkedHashSet<>();

    private Patch() {
    }

    public static void main(String[] arguments) throws Exception {
        replaceServers();
        // Curator asks the kernel for a free port and closes it again, so two members may get the same.
        CtClass ports = POOL.getOrNull("org.apache.curator.test.InstanceSpec");
        if (ports != null) {
            ports.getDeclaredMethod("getRandomPort").setBody("return users.Settings.freePort();");
            OPENED.add(ports);
        }
        if (arguments.length > 1) {
            adaptHelpersOfTests();
            try (JarFile tests = new JarFile(arguments[1])) {
                for (String file : tests.stream().map(JarEntry::getName).toList()) {
                    if (file.startsWith("org/apache/zookeeper/") && file.endsWith(".class")) {
                        String name = file.substring(ZOOKEEPER.length(), file.lastIndexOf('.')).replace('/', '.');
                        redirectUsesOfPeers(open(name));
                    }
                }
            }
        }
        for (CtClass type : OPENED) {
            if (type.isModified()) {
                type.writeFile(arguments[0]);
            }
        }
    }

    private static void replaceServers() throws Exception {
        // Kafka and BookKeeper name this class.
        OPENED.add(POOL.makeClass(ZOOKEEPER + "server.NIOServerCnxnFactory", POOL.get("users.Standalone")));
        for (CtMethod method : open("server.ServerCnxnFactory").getDeclaredMethods("createFactory")) {
            // The others call these. The one with a flag for TLS is new in 3.10.
            if (method.getSignature().matches("\\(Z?\\).*")) {
                method.setBody("return new users.Standalone();");
            }
        }
        open("server.embedded.ZooKeeperServerEmbeddedImpl").getDeclaredConstructors()[0]
            .insertBefore("users.Settings.choosePorts($1);");

        replace(PEER, "start", "{ users.Member.start(this, configFilename, cnxnFactory); super.start(); }");
        replace(PEER, "run", "users.Member.join(this);");
        replace(PEER, "shutdown", "{ running = false; users.Member.stop(this); }");
        for (String getter : List.of("getPeerState", "getClientPort", "getClientAddress", "getQuorumVerifier",
            "getQuorumAddress", "getElectionAddress")) {
            open(PEER).getDeclaredMethod(getter).insertBefore("users.Member.refresh(this);");
        }
        replace(PEER, "getLastLoggedZxid", "return users.Member.zxid(this);");

        // The child does all this itself.
        replace(PEER, "initialize", "{}");
        replace("server.ContainerManager", "start", "{}");
        replace("server.DatadirCleanupManager", "start", "{}");
        replace("server.quorum.QuorumPeerConfig", "backupOldConfig", "{}");
        replace("server.quorum.QuorumPeerConfig", "deleteFile", "{}");
        replace("server.admin.AdminServerFactory", "createAdminServer",
            "return new " + ZOOKEEPER + "server.admin.DummyAdminServer();");
        replace("util.ServiceUtils", "requestSystemExit", "{}");
    }

    private static void adaptHelpersOfTests() throws Exception {
        replace("metrics.MetricsUtils", "currentServerMetrics", "return users.Probes.metrics();");
        replace("RemoveWatchesTest", "isServerSessionWatcher",
            "return users.Probes.hasWatch($1, $2, $3.getIntValue());");
        for (CtConstructor constructor : open("TestableZooKeeper").getDeclaredConstructors()) {
            constructor.insertAfter("users.Probes.CLIENTS.add(cnxn);");
        }
        replace("server.quorum.QuorumSSLTest", "createKeyPair", "return users.RsaKeys.next();");
        replace("common.X509TestHelpers", "generateRSAKeyPair", "return users.RsaKeys.next();");
        // The base classes of all tests wait for beans, which a child does not have.
        for (CtMethod method : open("test.JMXEnv").getDeclaredMethods()) {
            method.setBody(switch (method.getReturnType().getName()) {
                case "void" -> "{}";
                case "java.util.Set" -> "return new java.util.HashSet();";
                case "boolean" -> "return false;";
                default -> "return null;";
            });
        }
    }

    /** Tests read the role from public fields. The peer's own database is empty, so nothing may be learnt from it. */
    private static void redirectUsesOfPeers(CtClass test) throws CannotCompileException {
        if (!test.getRefClasses().contains(ZOOKEEPER + PEER)) {
            return;
        }
        test.instrument(new ExprEditor() {
            @Override
            public void edit(FieldAccess field) throws CannotCompileException {
                if (field.isReader() && field.getClassName().equals(ZOOKEEPER + PEER)
                    && Set.of("leader", "follower", "observer").contains(field.getFieldName())) {
                    field.replace("{ users.Member.refresh($0); $_ = $proceed(); }");
                }
            }

            @Override
            public void edit(MethodCall call) throws CannotCompileException {
                if (call.getClassName().equals(ZOOKEEPER + PEER) && !call.isSuper()
                    && call.getMethodName().equals("getZkDb")) {
                    call.replace("{ if ($0 != null) throw users.Probes.inside(); $_ = $proceed($$); }");
                }
            }
        });
    }

    private static void replace(String type, String method, String body) throws Exception {
        open(type).getDeclaredMethod(method).setBody(body);
    }

    private static CtClass open(String name) throws NotFoundException {
        CtClass type = POOL.get(ZOOKEEPER + name);
        OPENED.add(type);
        return type;
    }
}
