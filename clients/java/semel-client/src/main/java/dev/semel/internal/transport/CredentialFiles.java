package dev.semel.internal.transport;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.regex.Pattern;
import javax.net.ssl.KeyManager;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManager;
import javax.net.ssl.TrustManagerFactory;

/** Reads token and PEM files. */
public final class CredentialFiles {
    private static final int MAX_FILE_BYTES = 4 << 20;

    private CredentialFiles() {
    }

    /** Reads UTF-8, or UTF-16 with a byte order mark, which is what Windows PowerShell writes. */
    static String text(Path file) {
        try (InputStream in = Files.newInputStream(file)) {
            byte[] bytes = in.readNBytes(MAX_FILE_BYTES);
            if (in.read() >= 0) {
                throw new IOException("larger than " + MAX_FILE_BYTES + " bytes");
            }
            boolean utf16 = bytes.length > 0 && (bytes[0] & 0xfe) == 0xfe;
            return new String(bytes, utf16 ? StandardCharsets.UTF_16 : UTF_8);
        } catch (IOException e) {
            throw new IllegalArgumentException("Cannot read " + file + ": " + e, e);
        }
    }

    /** Without a CA bundle, the JVM's trust store applies. */
    public static SSLContext sslContext(Path ca, Path certificate, Path key) {
        if ((certificate == null) != (key == null)) {
            throw new IllegalArgumentException("Set both the client certificate (SEMEL_CERT) and its key (SEMEL_KEY)");
        }
        try {
            SSLContext context = SSLContext.getInstance("TLS");
            context.init(key == null ? null : identity(certificate, key), ca == null ? null : trust(ca), null);
            return context;
        } catch (GeneralSecurityException | IOException e) {
            throw new IllegalArgumentException("Cannot load the TLS certificates: " + e.getMessage(), e);
        }
    }

    private static TrustManager[] trust(Path ca) throws GeneralSecurityException, IOException {
        KeyStore store = emptyStore();
        for (Certificate certificate : certificates(ca)) {
            store.setCertificateEntry("ca-" + store.size(), certificate);
        }
        TrustManagerFactory factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        factory.init(store);
        return factory.getTrustManagers();
    }

    private static KeyManager[] identity(Path certificate, Path key) throws GeneralSecurityException, IOException {
        Certificate[] chain = certificates(certificate);
        byte[] der = blocks(key, "PRIVATE KEY", "Convert it with `openssl pkcs8 -topk8 -nocrypt`.").get(0);
        KeyFactory keys = KeyFactory.getInstance(chain[0].getPublicKey().getAlgorithm());
        KeyStore store = emptyStore();
        store.setKeyEntry("client", keys.generatePrivate(new PKCS8EncodedKeySpec(der)), new char[0], chain);
        KeyManagerFactory factory = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
        factory.init(store, new char[0]);
        return factory.getKeyManagers();
    }

    private static KeyStore emptyStore() throws GeneralSecurityException, IOException {
        KeyStore store = KeyStore.getInstance("PKCS12");
        store.load(null, null);
        return store;
    }

    private static Certificate[] certificates(Path file) throws CertificateException {
        List<Certificate> chain = new ArrayList<>();
        for (byte[] der : blocks(file, "CERTIFICATE", "Use a PEM file.")) {
            chain.add(CertificateFactory.getInstance("X.509").generateCertificate(new ByteArrayInputStream(der)));
        }
        return chain.toArray(Certificate[]::new);
    }

    private static List<byte[]> blocks(Path file, String label, String advice) {
        List<byte[]> blocks = Pattern.compile("-----BEGIN " + label + "-----([^-]+)-----END")
                .matcher(text(file))
                .results()
                .map(block -> Base64.getMimeDecoder().decode(block.group(1)))
                .toList();
        if (blocks.isEmpty()) {
            throw new IllegalArgumentException(file + " has no BEGIN " + label + " block. " + advice);
        }
        return blocks;
    }
}
