package users;

import java.security.GeneralSecurityException;
import java.security.KeyPair;
import java.security.KeyPairGenerator;

/** Apache's tests of TLS would spend most of their time on new keys. They get these in turn. */
public final class RsaKeys {

    /** More than a test needs at the same time. */
    private static final KeyPair[] KEYS = new KeyPair[8];
    private static int taken;

    private RsaKeys() {
    }

    public static synchronized KeyPair next() throws GeneralSecurityException {
        int index = taken++ % KEYS.length;
        if (KEYS[index] == null) {
            KeyPairGenerator generator = KeyPairGenerator.getInstance("RSA");
            generator.initialize(2048);
            KEYS[index] = generator.generateKeyPair();
        }
        return KEYS[index];
    }
}
