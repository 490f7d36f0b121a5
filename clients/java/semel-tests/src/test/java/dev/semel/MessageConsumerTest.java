package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;

import dev.semel.exception.ExpiredException;
import dev.semel.exception.NoEffectException;
import dev.semel.junit.SemelExtension;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

@ExtendWith(SemelExtension.class)
class MessageConsumerTest {
    private final MessageConsumer consumer = MessageConsumer.create(Fixtures.client());
    private final List<String> effects = new ArrayList<>();

    private MessageConsumer.Action deliver(String key, int payload, Exception failure) {
        return consumer.process(r -> r.operation("consume").key(key).payload(payload), claim -> {
            effects.add(key);
            if (failure != null) {
                throw failure;
            }
        }).action();
    }

    @Test
    void acksDuplicatesAndDeadLettersWhatCanNeverRun() {
        assertThat(deliver("a", 1, null)).isEqualTo(MessageConsumer.Action.ACK);
        assertThat(deliver("a", 1, null)).isEqualTo(MessageConsumer.Action.ACK);
        assertThat(deliver("a", 2, null)).isEqualTo(MessageConsumer.Action.DEAD_LETTER);
        assertThat(deliver(null, 1, null)).isEqualTo(MessageConsumer.Action.DEAD_LETTER);
        Fixtures.client().api().call("forget", new RecordId(null, null, "consume", "a").command());
        assertThat(deliver("a", 1, null)).isEqualTo(MessageConsumer.Action.ACK);
        assertThat(effects).containsExactly("a");
    }

    @Test
    void retriesFailuresButRunsAgainOnlyAfterNoEffect() {
        assertThat(deliver("b", 1, new NoEffectException("refused"))).isEqualTo(MessageConsumer.Action.RETRY_LATER);
        assertThat(deliver("b", 1, new ExpiredException("forgotten"))).isEqualTo(MessageConsumer.Action.RETRY_LATER);
        assertThat(deliver("b", 1, null)).isEqualTo(MessageConsumer.Action.RETRY_LATER);
        assertThat(effects).containsExactly("b", "b");
    }
}
