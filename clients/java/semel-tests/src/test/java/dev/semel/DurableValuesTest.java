package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.annotation.JsonAlias;
import com.fasterxml.jackson.annotation.JsonInclude;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JavaType;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.SerializationFeature;
import com.fasterxml.jackson.databind.type.TypeFactory;
import com.fasterxml.jackson.datatype.jsr310.JavaTimeModule;
import dev.semel.exception.PendingException;
import dev.semel.internal.Wire;
import dev.semel.internal.values.DurableType;
import dev.semel.internal.values.ValueCodec;
import java.time.Instant;
import java.time.ZoneId;
import java.time.ZonedDateTime;
import java.util.ArrayList;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
import java.util.function.UnaryOperator;
import org.junit.jupiter.api.Test;

/** Every attempt gets the stored values, and none is read as another. */
class DurableValuesTest extends DurableFixture {
    private static final ObjectMapper WITH_TIMES = new ObjectMapper().registerModule(new JavaTimeModule())
            .disable(SerializationFeature.WRITE_DATES_AS_TIMESTAMPS)
            .disable(DeserializationFeature.ADJUST_DATES_TO_CONTEXT_TIME_ZONE);

    record Payout(Map<String, Integer> shares, Set<String> notified, ZonedDateTime at) {
    }

    /** The fields of a step's result, before and after a deploy. Each name tells the change from this one. */
    record Price(String id, long cents) {
    }

    record Added(String id, long cents, long tax) {
    }

    record Removed(String id) {
    }

    record Aliased(String id, @JsonAlias("cents") long amount) {
    }

    record Renamed(String id, long amount) {
    }

    @JsonInclude(JsonInclude.Include.NON_NULL)
    record RenamedAndLeftOut(String id, Long amount) {
    }

    record Box<T>(T content) {
    }

    @Test
    void aRetryRunsOnTheFirstInputInItsOrder() {
        Random random = new Random(1);
        AtomicBoolean hasFailed = new AtomicBoolean();
        var payout = deploy(Payout.class, (steps, input) -> {
            effects.add(input.shares() + " " + input.notified() + " " + input.at().plusDays(200));
            failOnce(steps, hasFailed);
            return "done";
        });
        for (String zone : List.of("Europe/Berlin", "Australia/Lord_Howe", "Z", "-03:30")) {
            List<String> names = new ArrayList<>(random.ints(6).mapToObj(number -> "seller" + number).toList());
            ZonedDateTime at = Instant.ofEpochSecond(random.nextInt(2_000_000_000)).atZone(ZoneId.of(zone));
            Supplier<Payout> shuffled = () -> {
                Collections.shuffle(names, random);
                Map<String, Integer> shares = new LinkedHashMap<>();
                names.forEach(name -> shares.put(name, name.length()));
                return new Payout(shares, new LinkedHashSet<>(names), at);
            };
            effects.clear();
            hasFailed.set(false);
            Payout first = shuffled.get();
            assertThrows(PendingException.class, () -> payout.call(first, zone, "ann"));
            assertThat(payout.call(shuffled.get(), zone, "ann")).isEqualTo("done");
            assertThat(effects).hasSize(2)
                    .containsOnly(first.shares() + " " + first.notified() + " " + at.plusDays(200));
        }
    }

    /** Its default is the provider of the current deploy. */
    static class Plain {
        static volatile String usual;
        public String provider = usual;
        public ZonedDateTime at;
    }

    @JsonInclude(JsonInclude.Include.NON_DEFAULT)
    static class WithoutDefaults extends Plain {
    }

    @JsonInclude(JsonInclude.Include.NON_EMPTY)
    static class WithoutEmpty extends Plain {
    }

    @Test
    void aStoredInputKeepsTheDefaultsOfItsTime() {
        for (Supplier<Plain> create : List.<Supplier<Plain>>of(Plain::new, WithoutDefaults::new, WithoutEmpty::new)) {
            for (String before : new String[] {"a", "", null}) {
                Plain.usual = before;
                Plain input = create.get();
                input.at = "a".equals(before) ? Instant.EPOCH.atZone(ZoneId.of("Asia/Tokyo")) : null;
                Supplier<DurableType<Plain>> deploy =
                        () -> DurableType.of(new ValueCodec(WITH_TIMES.copy()), input.getClass(), "It");
                String kept = deploy.get().keep(input);
                Plain.usual = "b";
                assertThat(deploy.get().restore(kept, null)).as(kept).usingRecursiveComparison().isEqualTo(input);
            }
        }
    }

    @Test
    void aResultMayGainOrLoseAFieldButNotBoth() {
        TypeFactory types = Wire.JSON.getTypeFactory();
        Map<String, UnaryOperator<JavaType>> places = Map.of("%s", type -> type,
                "[%s]", type -> types.constructCollectionType(List.class, type),
                "{\"content\":%s}", type -> types.constructParametricType(Box.class, type),
                "{\"a\":%s}", type -> types.constructMapType(Map.class, types.constructType(String.class), type));
        Map<Class<?>, Boolean> isReadable = Map.of(Price.class, true, Added.class, true, Removed.class, true,
                Aliased.class, true, Renamed.class, false, RenamedAndLeftOut.class, false);
        places.forEach((outer, around) -> places.forEach((inner, within) -> isReadable.forEach((changed, goesOn) -> {
            JavaType declared = around.apply(within.apply(types.constructType(changed)));
            DurableType<Object> type = DurableType.of(ValueCodec.DEFAULT, declared, "It");
            Outcome pasted = Outcome.of(200, null, outer.formatted(inner.formatted("{\"id\":\"a\",\"cents\":250}")));
            type.refuseRename(pasted, type.decode(pasted));
            Outcome stored = pasted.withHeader("semel-python-value", "1");
            if (goesOn) {
                type.refuseRename(stored, type.decode(stored));
            } else {
                assertThatThrownBy(() -> type.refuseRename(stored, type.decode(stored)), declared.toString())
                        .hasMessageContainingAll("cents`", "amount`", "rename");
            }
        })));
    }

    @Test
    void aRenamedFieldHoldsTheCallUntilTheStoredNameIsBack() {
        AtomicBoolean hasFailed = new AtomicBoolean();
        var first = deploy(Void.class, (steps, none) -> {
            steps.retry("price", Price.class, () -> new Price("a", 250));
            failOnce(steps, hasFailed);
            return "";
        });
        assertThrows(PendingException.class, () -> first.call(null, "k", "ann"));
        var renamed = deploy(Void.class,
                (steps, none) -> "" + effects.add(steps.retry("price", Renamed.class, () -> null)));
        assertThat(assertThrows(PendingException.class, () -> renamed.call(null, "k", "ann")).held()).contains("code");
        assertThat(effects).isEmpty();
        var aliased = deploy(Void.class, (steps, none) -> {
            long amount = steps.retry("price", Aliased.class, () -> null).amount();
            failOnce(steps, hasFailed);
            return "" + amount;
        });
        assertThat(aliased.call(null, "k", "ann")).isEqualTo("250");
    }

    @Test
    void aContextThatCannotTravelIsRefusedBeforeAnyEffect() {
        AtomicReference<Object> captured = new AtomicReference<>("x".repeat(8 << 10));
        connect(settings -> settings.context(Object.class, new ContextHook<>() {
            @Override
            public Object capture() {
                return captured.get();
            }

            @Override
            public void run(Object context, Runnable work) {
                // It forgets the work.
            }
        }));
        var checkout = functions.register("checkout", Void.class, Boolean.class, (steps, none) -> effects.add("ran"));
        assertThatThrownBy(() -> checkout.call(null, "k", "ann")).hasMessageContaining("8192 bytes");
        captured.set(new Price("a", 1));
        assertThatThrownBy(() -> checkout.call(null, "k", "ann")).hasMessageContaining("that JSON restores");
        captured.set("tenant");
        assertThatThrownBy(() -> checkout.call(null, "k", "ann")).hasMessageContaining("must run its work");
        assertThat(effects).isEmpty();
    }
}
