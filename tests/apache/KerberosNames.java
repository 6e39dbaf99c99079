import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import javax.security.auth.callback.Callback;
import javax.security.sasl.AuthorizeCallback;
import org.apache.zookeeper.server.auth.KerberosName;
import org.apache.zookeeper.server.auth.SaslServerCallbackHandler;
import org.apache.zookeeper.server.util.KerberosUtil;
import sun.security.krb5.Config;

/**
 * Apache's answers for tests/library/kerberos_names.rs. The arguments are a file of questions and one for the answers.
 *
 * <p>Each line is a list of texts in base64. A question is either the path of a krb5.conf, for its default realm, or
 * rules, a principal, removeHostFromPrincipal and removeRealmFromPrincipal, for an identity. Failures begin with "!".
 */
public class KerberosNames {

    public static void main(String[] arguments) throws Exception {
        List<String> answers = new ArrayList<>();
        for (String line : Files.readAllLines(Path.of(arguments[0]))) {
            String[] texts = line.split(" ", -1);
            for (int at = 0; at < texts.length; at++) {
                texts[at] = new String(Base64.getDecoder().decode(texts[at]), StandardCharsets.UTF_8);
            }
            String answer = texts.length == 1 ? realm(texts[0]) : identity(texts[0], texts[1], texts[2], texts[3]);
            answers.add(Base64.getEncoder().encodeToString(answer.getBytes(StandardCharsets.UTF_8)));
        }
        Files.write(Path.of(arguments[1]), answers);
    }

    static String realm(String file) {
        System.setProperty("java.security.krb5.conf", file);
        try {
            Config.refresh();
            return KerberosUtil.getDefaultRealm();
        } catch (Exception error) {
            return "!realm";
        }
    }

    static String identity(String rules, String name, String removeHost, String removeRealm) throws Exception {
        // Invalid rules would make the class unusable while it is loaded.
        Class.forName(KerberosName.class.getName());
        System.setProperty("zookeeper.security.auth_to_local", rules);
        System.setProperty("zookeeper.kerberos.removeHostFromPrincipal", removeHost);
        System.setProperty("zookeeper.kerberos.removeRealmFromPrincipal", removeRealm);
        try {
            KerberosName.setConfiguration();
        } catch (IllegalArgumentException error) {
            return "!rules";
        }
        try {
            AuthorizeCallback login = new AuthorizeCallback(name, name);
            new SaslServerCallbackHandler(Map.of()).handle(new Callback[] {login});
            return login.getAuthorizedID();
        } catch (RuntimeException error) {
            return "!name";
        }
    }
}
