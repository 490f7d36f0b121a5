package dev.semel.internal.values;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.databind.JavaType;
import com.fasterxml.jackson.databind.annotation.JsonSerialize;
import com.fasterxml.jackson.databind.ser.std.ToStringSerializer;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import com.stripe.StripeClient;
import com.stripe.model.Address;
import com.stripe.model.PaymentIntent;
import com.sun.net.httpserver.HttpServer;
import dev.semel.Outcome;
import dev.semel.Verdict;
import dev.semel.exception.NotStoredException;
import java.math.BigDecimal;
import java.net.InetSocketAddress;
import java.time.Instant;
import java.util.List;
import org.junit.jupiter.api.Test;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.json.JsonMapper;
import tools.jackson.databind.node.ObjectNode;

/** Results that the application's own serializer can write, and Jackson 2 by itself cannot read back. */
class LibraryValuesTest {
    private static final String INTENT = """
            {"id": "pi_1", "object": "payment_intent", "amount_received": 100, "metadata": {"orderId": "7"},
             "customer": "cus_1", "latest_charge": {"id": "ch_1", "object": "charge", "amount_captured": 100}}""";

    private final ValueCodec codec = ValueCodec.DEFAULT;

    record Answer(String id, JsonNode raw, List<ObjectNode> lines, JsonObject gson) {
    }

    record Paid(String order, PaymentIntent intent) {
    }

    static final class Receipt {
        @JsonProperty("receipt_id")
        private final String id;
        private final Instant at;
        private final List<Line> lines;

        Receipt(List<Line> lines, String id, Instant at) {
            this.id = id;
            this.at = at;
            this.lines = lines;
        }

        public Instant getAt() {
            return at;
        }

        public List<Line> getLines() {
            return lines;
        }
    }

    /** Its parameter has another name than its field, as after a compilation without -parameters. */
    static final class Line {
        private final String item;

        private Line(String arg0) {
            this.item = arg0;
        }

        public String getItem() {
            return item;
        }
    }

    static final class Swapped {
        public final String from;
        public final String to;

        Swapped(String arg0, String arg1) {
            this.from = arg1;
            this.to = arg0;
        }
    }

    @JsonSerialize(using = ToStringSerializer.class)
    static final class Code {
        public final String text;

        Code(String text) {
            this.text = text;
        }

        @Override
        public String toString() {
            return text;
        }
    }

    private <T> T replay(T value, Class<T> declared) {
        JavaType type = codec.resultType(declared);
        return codec.decode(codec.encode(value, type), type);
    }

    @Test
    void aTreeOfJackson3KeepsEveryDigit() {
        for (String amount : List.of("10.50", "12345678901234567.891")) {
            JsonNode tree = JsonMapper.shared().createObjectNode().put("amount", new BigDecimal(amount));
            assertThat(replay(tree, JsonNode.class).toString()).isEqualTo("{\"amount\":" + amount + "}");
        }
    }

    @Test
    void treesOfJackson3AndGsonAreReplayed() {
        for (String json : List.of("{\"a\":[1,2.5,null,\"é\"],\"b\":{}}", "[]", "\"text\"", "12345678901234567890")) {
            JsonNode tree = JsonMapper.shared().readTree(json);
            assertThat((Object) replay(tree, JsonNode.class)).isEqualTo(tree);
            assertThat(codec.writePayload(tree)).isEqualTo(json);
            Answer answer = new Answer("1", tree, List.of(JsonMapper.shared().createObjectNode().put("n", 1)),
                    JsonParser.parseString("{\"n\":" + json + "}").getAsJsonObject());
            assertThat(replay(answer, Answer.class)).isEqualTo(answer);
        }
        assertThat(replay(new Answer("1", null, null, null), Answer.class).id()).isEqualTo("1");
        assertThat(List.of("{\"a\":1}", "{\"a\":2}", "{\"a\":0}", "{\"a\":null}", "{\"a\":false}", "{}").stream()
                .map(JsonMapper.shared()::readTree).map(codec::fingerprints)).doesNotHaveDuplicates();
    }

    @Test
    void aClassWithOnlyAnAllArgumentsConstructorIsReplayed() {
        Receipt receipt = new Receipt(List.of(new Line("pizza")), "r1", Instant.EPOCH);
        assertThat(replay(receipt, Receipt.class)).usingRecursiveComparison().isEqualTo(receipt);
        assertThat(codec.readPayload(codec.writePayload(receipt), Receipt.class).id).isEqualTo("r1");
        assertThat(replay(new Code("x"), Code.class).text).isEqualTo("x");
        assertThrows(NotStoredException.class, () -> replay(new Swapped("a", "b"), Swapped.class));
        assertThrows(IllegalArgumentException.class, () -> codec.resultType(Runnable.class));
    }

    @Test
    void stripesObjectsAreReplayed() throws Exception {
        HttpServer stripe = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        stripe.createContext("/", exchange -> {
            try (exchange) {
                exchange.sendResponseHeaders(200, 0);
                exchange.getResponseBody().write(INTENT.getBytes(UTF_8));
            }
        });
        stripe.start();
        try {
            PaymentIntent intent = StripeClient.builder().setApiKey("sk_test_1")
                    .setApiBase("http://127.0.0.1:" + stripe.getAddress().getPort()).build()
                    .v1().paymentIntents().retrieve("pi_1");
            assertThat(replay(intent, PaymentIntent.class)).isEqualTo(intent);
            assertThat(replay(new Paid("7", intent), Paid.class).intent().getLatestChargeObject().getAmountCaptured())
                    .isEqualTo(100);
            Outcome resolved = Verdict.completed(intent, "found").outcome().orElseThrow();
            assertThat(codec.<Object>decode(resolved, codec.resultType(PaymentIntent.class))).isEqualTo(intent);
        } finally {
            stripe.stop(0);
        }
    }

    @Test
    void aStripeObjectThatWasStoredAsABeanStillOpens() {
        byte[] bean = "{\"lastResponse\":null,\"postalCode\":\"50667\"}".getBytes(UTF_8);
        Address address = codec.decode(Outcome.of(200, "application/json", bean), codec.resultType(Address.class));
        assertThat(address.getPostalCode()).isEqualTo("50667");
    }
}
