package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.annotation.JsonFormat;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.internal.Wire;
import dev.semel.internal.stored.CanonicalJson;
import dev.semel.internal.transport.Api;
import dev.semel.internal.values.ValueCodec;
import dev.semel.junit.BareNode;
import java.io.IOException;
import java.math.BigDecimal;
import java.time.LocalDateTime;
import java.util.HexFormat;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.UUID;
import java.util.function.Function;
import org.junit.jupiter.api.Test;

class FingerprintTest {
    @Test
    void matchesThePublishedVectors() throws IOException {
        JsonNode vectors = Wire.JSON.readTree(Fixtures.ROOT.resolve("tests/vectors/fingerprint-v1.json").toFile());
        check(vectors.get("json"), v -> Fingerprint.ofJson(v.get("text").asText()));
        check(vectors.get("raw"), v -> Fingerprint.ofBytes(bytes(v.get("hex"))));
        check(vectors.get("multipart"), v -> Fingerprint.ofMultipart(v.get("parts").valueStream()
                .map(p -> new Fingerprint.Part(p.path("name").textValue(), p.path("filename").textValue(),
                        p.path("content_type").textValue(), bytes(p.get("hex"))))
                .toList()));
        check(vectors.get("http"), v -> {
            Map<String, String> headers = new LinkedHashMap<>();
            v.get("headers").forEach(header -> headers.put(header.get(0).asText(), header.get(1).textValue()));
            return Fingerprint.ofHttp(v.get("method").asText(), v.get("path").asText(), v.get("query").textValue(),
                    headers, new Fingerprint(v.get("form").asText().charAt(0), bytes(v.get("body_digest"))));
        });
        assertThat(vectors.get("json_refused")).isNotEmpty()
                .allSatisfy(v -> assertThrows(IllegalArgumentException.class, () -> Fingerprint.ofJson(v.asText())));
    }

    @Test
    void agreesWithTheServerOnRandomDocuments() throws IOException {
        try (BareNode node = new BareNode()) {
            compareWithServer(Fixtures.builder(node.address()).build().api());
        }
    }

    private static void compareWithServer(Api api) {
        Random random = new Random(1);
        for (int round = 0; round < 20; round++) {
            ObjectNode document = Wire.object();
            for (int member = 0; member < 100; member++) {
                document.putArray(new String(random.ints(2, 0, 1 << random.nextInt(4, 16)).toArray(), 0, 2))
                        .add(Double.longBitsToDouble(random.nextLong()))
                        .add(Double.longBitsToDouble(random.nextInt(50)))
                        .add(BigDecimal.valueOf(random.nextLong(), random.nextInt(-5, 30)));
            }
            document.putArray("a/b").add(0).add(1).addObject().put("x", 1).put("y", 2);
            RecordId id = new RecordId(null, null, "fingerprint", UUID.randomUUID().toString());
            String[] ignore = {"/a~1b/0", "/a~1b/2/x", "/missing"};
            api.call("claim", id.command().putPOJO("ignore", ignore).set("request", document));
            assertThat(Fingerprint.ofJson(document.toString(), ignore).hex())
                    .isEqualTo(api.call("get", id.command()).at("/fingerprints/0/digest").asText());
        }
    }

    @Test
    void mutatedTextIsRejectedOrHasAStableCanonicalForm() {
        String seed = "{\"b\":[1.50,-0,2e3,true],\"a\":{\"\\u00e9\\n\":null}}";
        Random random = new Random(2);
        int accepted = 0;
        for (int round = 0; round < 3000; round++) {
            StringBuilder text = new StringBuilder(seed);
            text.setCharAt(random.nextInt(seed.length()), seed.charAt(random.nextInt(seed.length())));
            text.deleteCharAt(random.nextInt(seed.length()));
            String canonical;
            try {
                canonical = CanonicalJson.of(text.toString());
            } catch (IllegalArgumentException e) {
                assertThat(e).hasMessageStartingWith("Cannot fingerprint");
                continue;
            }
            assertThat(CanonicalJson.of(canonical)).isEqualTo(canonical);
            accepted++;
        }
        assertThat(accepted).isBetween(10, 2000);
    }

    @Test
    void boundsTheExpansionOfExponents() {
        assertThrows(IllegalArgumentException.class, () -> Fingerprint.ofJson("[" + "1e1000,".repeat(5000) + "0]"));
    }

    @Test
    void setOrderAndNumberTypesDoNotCount() {
        Object payload = List.of(new LinkedHashSet<>(List.of("b", "a")), 2e23, new BigDecimal("1.00"));
        assertThat(ValueCodec.DEFAULT.fingerprints(payload).get(0))
                .isEqualTo(Fingerprint.ofJson("[[\"a\",\"b\"],2e23,1]"));
    }

    /** Jackson 2.23 reads this locale as British English, and would give the payload another fingerprint. */
    @Test
    void formattedValuesKeepTheFingerprintOfJava17AndJackson221() {
        record Visit(@JsonFormat(pattern = "d MMM h:mm a", locale = "en_GB") LocalDateTime at, float weight) {
        }
        Visit visit = new Visit(LocalDateTime.of(2024, 9, 3, 15, 4), 2.2856919E9f);
        assertThat(ValueCodec.DEFAULT.fingerprints(visit))
                .containsOnly(Fingerprint.ofJson("{\"at\":\"3 Sep 3:04 PM\",\"weight\":2285692000}"));
    }

    private static void check(JsonNode vectors, Function<JsonNode, Fingerprint> compute) {
        assertThat(vectors).isNotEmpty()
                .allSatisfy(v -> assertThat(compute.apply(v).hex()).isEqualTo(v.get("digest").asText()));
    }

    private static byte[] bytes(JsonNode hex) {
        return HexFormat.of().parseHex(hex.asText());
    }
}
