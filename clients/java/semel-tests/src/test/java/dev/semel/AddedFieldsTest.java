package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.annotation.JsonInclude;
import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.exception.ConflictException;
import dev.semel.exception.UnrecordedException;
import dev.semel.internal.Wire;
import dev.semel.junit.SemelExtension;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.function.Function;
import org.h2.jdbcx.JdbcDataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

/** A deploy that adds a field to a payload's class changes no fingerprint while the field is empty. */
@ExtendWith(SemelExtension.class)
class AddedFieldsTest {
    private final SemelClient client = Fixtures.client();
    private String key = "k";

    record Before(long cents, String coupon) {
    }

    record After(long cents, String coupon, String note, int tip, boolean gift, Optional<String> memo, Integer split) {
        static After of(long cents) {
            return new After(cents, null, null, 0, false, Optional.empty(), null);
        }
    }

    @JsonInclude(JsonInclude.Include.NON_NULL)
    static class Bean {
        public long cents = 100;
        public List<String> tags = new ArrayList<>();
        public String coupon;

        static Bean with(Consumer<Bean> change) {
            Bean bean = new Bean();
            change.accept(bean);
            return bean;
        }
    }

    interface Command {
    }

    record Refund(long cents, String reason) implements Command {
    }

    record Capture(long cents, String note) implements Command {
    }

    static class Order {
        public String item = "";
        public int count;
        public boolean gift;
        public String note;
        public List<String> tags = List.of();
        public Map<String, Integer> extra = Map.of();
        public Address address;
    }

    static class Address {
        public String city = "";
        public int floor;
    }

    @Test
    void scheme4MatchesTheSharedVectors() throws IOException {
        JsonNode vectors = Wire.JSON.readTree(Fixtures.ROOT.resolve("conformance/receipts/scheme4.json").toFile());
        assertThat(vectors).isNotEmpty();
        for (JsonNode vector : vectors) {
            assertThat(client.codec().fingerprints(Wire.JSON.treeToValue(vector.get("set"), Order.class)).get(1).hex())
                    .as("%s", vector).isEqualTo(vector.get("digest").asText());
        }
    }

    private RunRequest.Builder request(Object payload) {
        return Fixtures.request("pay").key(key).payload(payload);
    }

    private boolean replays(RunRequest.Builder request) {
        return client.runOnce(request.build(), int.class, claim -> 1).replayed();
    }

    @Test
    void aFailedPaymentIsResentAcrossADeployInEitherDirection() {
        List<Function<Object, Object>> places = List.of(one -> one, Set::of, one -> Map.of("order", List.of(one)));
        for (Function<Object, Object> place : places) {
            for (List<Object> pair : List.<List<Object>>of(List.of(new Before(100, null), After.of(100)),
                    List.of(After.of(100), new Before(100, null)), List.of(new Before(100, null), new Bean()))) {
                key = UUID.randomUUID().toString();
                Function<Object, RunRequest> resend = payload -> request(place.apply(payload))
                        .onFailure(OnFailure.RESEND).resendFor(Duration.ofHours(1)).build();
                assertThrows(IOException.class, () -> client.runOnce(resend.apply(pair.get(0)), int.class, claim -> {
                    throw new IOException("timed out");
                }));
                assertThat(client.runOnce(resend.apply(pair.get(1)), int.class, Claim::attempt).value()).isEqualTo(2);
            }
        }
    }

    @Test
    void anyValueThatTheHandlerCanSeeStillConflicts() {
        Optional<String> none = Optional.empty();
        for (List<Object> different : List.<List<Object>>of(
                List.of(After.of(100), After.of(0), new After(100, "", null, 0, false, none, null),
                        new After(100, null, null, 0, true, none, null), new After(100, null, null, 0, false, none, 0),
                        new After(100, null, null, 0, false, Optional.of(""), null)),
                List.of(new Bean(), Bean.with(bean -> bean.cents = 0), Bean.with(bean -> bean.tags = null)),
                List.of(new Refund(1, null), new Capture(1, null)),
                List.of(List.of(After.of(1), Map.of()), List.of(After.of(1), Collections.singletonMap("a", null))))) {
            for (Object first : different) {
                key = UUID.randomUUID().toString();
                assertThat(replays(request(first))).isFalse();
                different.stream().filter(other -> other != first)
                        .forEach(other -> assertThrows(ConflictException.class, () -> replays(request(other))));
            }
        }
    }

    @Test
    void theLastReleaseAndThisOneFindEachOthersRecords() {
        Fingerprint released = Fingerprint.ofJson("{\"cents\":100}");
        assertThat(replays(request(null).fingerprint(released))).isFalse();
        assertThat(replays(request(After.of(100)))).isTrue();
        assertThat(replays(request(After.of(100)).operation("renamed").formerly("pay"))).isTrue();
        assertThrows(ConflictException.class, () -> replays(request(After.of(7))));
        assertThat(Importer.<After>builder(client).request((row, r) -> r.operation("pay").key(key).payload(row)).build()
                .run(List.of(After.of(100)), row -> { }).count(ImportStatus.ALREADY_IMPORTED)).isOne();

        key = "later";
        assertThat(replays(request(new Before(100, null)))).isFalse();
        assertThat(replays(request(null).fingerprint(Fingerprint.ofJson("{\"cents\":100,\"coupon\":null}")))).isTrue();
        assertThat(Fixtures.get("pay", key).get("fingerprints").findValuesAsText("digest")).contains(released.hex());
    }

    @Test
    void aReceiptIsFoundAfterTheDeploy() throws Exception {
        JdbcDataSource database = new JdbcDataSource();
        database.setURL("jdbc:h2:mem:added;DB_CLOSE_DELAY=-1");
        JdbcReceipts receipts = JdbcReceipts.create(client, database);
        receipts.createTable();
        Fingerprint released = Fingerprint.ofJson("{\"cents\":100,\"coupon\":null}");
        for (boolean isReleased : List.of(true, false)) {
            key = UUID.randomUUID().toString();
            AtomicInteger runs = new AtomicInteger();
            RunRequest.Builder first = request(new Before(100, null));
            Fixtures.KIT.crashAfterEffect();
            assertThrows(UnrecordedException.class, () -> receipts.runOnce(
                    (isReleased ? first.fingerprint(released) : first).build(), int.class, db -> runs.addAndGet(1)));
            RunRequest retry = request(isReleased ? new Before(100, null) : After.of(100)).build();
            assertThat(receipts.runOnce(retry, int.class, db -> runs.addAndGet(1)).value()).isOne();
        }
    }
}
