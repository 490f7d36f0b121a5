package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import com.sun.net.httpserver.HttpsConfigurator;
import com.sun.net.httpserver.HttpsExchange;
import com.sun.net.httpserver.HttpsParameters;
import com.sun.net.httpserver.HttpsServer;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnavailableException;
import dev.semel.internal.Wire;
import dev.semel.internal.transport.ClusterPin;
import dev.semel.internal.transport.CredentialFiles;
import dev.semel.junit.BareNode;
import dev.semel.junit.SemelExtension;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import javax.net.ssl.SSLParameters;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

@ExtendWith(SemelExtension.class)
class ConnectionTest {
    private static int run(SemelClientBuilder builder) {
        return run(builder.build());
    }

    private static int run(SemelClient client) {
        return client.runOnce(Fixtures.request("connection").build(), Integer.class, claim -> 7).value();
    }

    @Test
    void aStalledBodyTimesOutAndFailsClosed() throws IOException {
        try (FakeServer server = new FakeServer(exchange -> {
            exchange.sendResponseHeaders(200, 100);
            exchange.getResponseBody().flush();
        }); SemelClient client = Fixtures.builder(server.address()).apiCallTimeout(Duration.ofMillis(400)).build()) {
            assertThat(assertThrows(UnavailableException.class, () -> run(client))).hasMessageContaining("unavailable");
        }
    }

    @Test
    void distrustsAnotherCluster() throws IOException {
        try (FakeServer server = new FakeServer(exchange -> {
            exchange.getResponseHeaders().set("Semel-Cluster-Id", "restored");
            FakeServer.reply(exchange, 200, "{}");
        })) {
            SemelClientBuilder pinned = Fixtures.builder(server.address()).clusterId("other");
            assertThat(assertThrows(SemelException.class, () -> run(pinned)).code()).isEqualTo("cluster_changed");
        }
    }

    @Test
    void namesTheOptionThatFollowsARestore() {
        ClusterPin fixed = new ClusterPin(null, false);
        fixed.check("old", "shop/9", true);
        assertThatThrownBy(() -> fixed.check("new", "shop/10", true)).hasMessageContaining("followRestores");
    }

    @Test
    void returnsToAClusterOnlyWhenToldTo() {
        ClusterPin pin = new ClusterPin(null, true);
        pin.check("old", "shop/1", true);
        pin.check("new", "shop/2", true);
        assertThrows(UnavailableException.class, () -> pin.check("old", "shop/3", true));
        pin.trust("old");
        pin.check("old", "shop/3", true);
        assertThrows(UnavailableException.class, () -> pin.check("new", "shop/4", true));
    }

    @Test
    void readsTlsAndARenewedTokenFromTheEnvironment(@TempDir Path directory) throws IOException {
        Path data = directory.resolve("data");
        try (BareNode node = new BareNode("--data-dir=" + data, "--tls", "--auth")) {
            Path ca = directory.resolve("ca.pem");
            Files.writeString(ca, windows(Files.readString(data.resolve("certs/clients-ca.pem"))));
            Path file = Files.writeString(directory.resolve("token"), "expired");
            SemelClient client = new SemelClientBuilder(
                    Map.of("SEMEL_ENDPOINT", node.address(), "SEMEL_CA", ca.toString(), "SEMEL_TOKEN", "@" + file))
                    .apiCallTimeout(Fixtures.PATIENCE)
                    .build();
            assertThat(assertThrows(SemelException.class, () -> run(client)).code()).isEqualTo("unauthenticated");

            Files.writeString(file, Files.readString(data.resolve("admin.token")), StandardCharsets.UTF_16);
            JsonNode created = client.api().call("token/create", Wire.object().put("tenant", "acme")
                    .putPOJO("permissions", List.of("claim")).putPOJO("operations", List.of("*")));
            Files.writeString(file, windows(created.get("token").asText() + "\n"));
            assertThat(run(Fixtures.builder(node.address()).ca(ca).token("@" + file))).isEqualTo(7);

            SemelClientBuilder untrusting = Fixtures.builder("https://" + node.address());
            assertThrows(UnavailableException.class, () -> run(untrusting.apiCallTimeout(Duration.ofMillis(500))));
        }
    }

    @Test
    void readsAReplacedCertificateAgainAndSurvivesAHalfWrittenOne(@TempDir Path directory) throws Exception {
        Fixtures.cli("certs", "--out", directory.toString(), "--node", "1=127.0.0.1");
        Path ca = directory.resolve("clients-ca.pem");
        Path data = directory.resolve("data");
        try (BareNode node = new BareNode("--data-dir=" + data, "--tls")) {
            SemelClient client = Fixtures.builder(node.address()).ca(ca).build();
            Files.writeString(ca, "-----BEGIN");
            Thread.sleep(1100);
            assertThrows(UnavailableException.class, () -> client.api().once("list", Wire.object()));
            Files.writeString(ca, Files.readString(data.resolve("certs/clients-ca.pem")));
            assertThat(run(client)).isEqualTo(7);
        }
    }

    @Test
    void presentsAClientCertificate(@TempDir Path directory) throws Exception {
        Fixtures.cli("certs", "--out", directory.toString(), "--node", "1=127.0.0.1", "--client", "billing");
        HttpsServer https = HttpsServer.create();
        https.setHttpsConfigurator(new HttpsConfigurator(CredentialFiles.sslContext(directory.resolve("clients-ca.pem"),
                directory.resolve("node-1-client.pem"), directory.resolve("node-1-client-key.pem"))) {
            @Override
            public void configure(HttpsParameters parameters) {
                SSLParameters mutual = getSSLContext().getDefaultSSLParameters();
                mutual.setNeedClientAuth(true);
                parameters.setSSLParameters(mutual);
            }
        });
        try (FakeServer server = new FakeServer(https, exchange -> {
            String peer = ((HttpsExchange) exchange).getSSLSession().getPeerPrincipal().getName();
            FakeServer.reply(exchange, 200, Wire.object().put("peer", peer).toString());
        })) {
            SemelClient client = new SemelClientBuilder(Map.of("SEMEL_ENDPOINT", server.address(),
                    "SEMEL_CA", directory + "/clients-ca.pem", "SEMEL_CERT", directory + "/client-billing.pem",
                    "SEMEL_KEY", directory + "/client-billing-key.pem")).build();
            assertThat(client.api().call("get", Wire.object()).get("peer").asText()).contains("billing");
        }
    }

    @Test
    void movesToTheLeaderIfItIsAConfiguredNode() throws IOException {
        String leader = Fixtures.KIT.endpoint().substring("http://".length());
        ObjectNode redirect = Wire.object().put("code", "unavailable").put("effect", "none");
        redirect.putObject("leader").put("endpoint", leader);
        try (FakeServer follower = new FakeServer(exchange -> FakeServer.reply(exchange, 503, redirect.toString()));
                FakeServer wrong = new FakeServer(exchange -> FakeServer.reply(exchange, 404, ""))) {
            assertThat(run(Fixtures.builder(follower.address() + "," + wrong.address() + "," + leader))).isEqualTo(7);
        }
    }

    @Test
    void rejectsBadSettingsWithoutConnecting() {
        for (String endpoint : List.of(",", "ftp://localhost", "localhost:1/v1", "a:b@localhost", "localhost:99999")) {
            assertThrows(IllegalArgumentException.class, () -> Fixtures.builder(endpoint).build(), endpoint);
        }
        assertThatThrownBy(() -> Fixtures.builder("semel.invalid").token("t").build()).hasMessageContaining("https");
        assertThatThrownBy(() -> Fixtures.builder("localhost").token("@missing").build())
                .hasMessageContaining("Cannot read missing");
    }

    private static String windows(String text) {
        return "\uFEFF" + text.replace("\n", "\r\n");
    }
}
