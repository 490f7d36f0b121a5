package dev.semel.internal.values;

import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.databind.BeanDescription;
import com.fasterxml.jackson.databind.DeserializationConfig;
import com.fasterxml.jackson.databind.DeserializationContext;
import com.fasterxml.jackson.databind.JsonDeserializer;
import com.fasterxml.jackson.databind.deser.BeanDeserializerModifier;
import com.fasterxml.jackson.databind.deser.std.DelegatingDeserializer;
import com.fasterxml.jackson.databind.module.SimpleModule;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.IOException;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.net.URI;
import java.time.Duration;
import java.time.Instant;
import java.time.LocalDate;
import java.time.LocalDateTime;
import java.time.LocalTime;
import java.time.OffsetDateTime;
import java.time.ZonedDateTime;
import java.util.Currency;
import java.util.Date;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/**
 * Reads values that are declared as Object. JSON does not tell a Long from an Integer or a UUID from a String, so an
 * outcome names such types by JSON pointer. Only listed types are ever created.
 */
@SuppressWarnings("serial")
final class UntypedValues extends DelegatingDeserializer {
    static final String HEADER = "semel-java-types";
    static final Map<String, Class<?>> TYPES = Stream.<Class<?>>of(Long.class, Short.class, Byte.class, Float.class,
            Double.class, BigDecimal.class, BigInteger.class, Character.class, byte[].class, UUID.class, URI.class,
            Date.class, Instant.class, Duration.class, LocalDate.class, LocalTime.class, LocalDateTime.class,
            OffsetDateTime.class, ZonedDateTime.class, Currency.class)
            .collect(Collectors.toUnmodifiableMap(Class::getSimpleName, type -> type));

    private UntypedValues(JsonDeserializer<?> usual) {
        super(usual);
    }

    static SimpleModule module() {
        return new SimpleModule().setDeserializerModifier(new BeanDeserializerModifier() {
            @Override
            public JsonDeserializer<?> modifyDeserializer(
                    DeserializationConfig config, BeanDescription bean, JsonDeserializer<?> usual) {
                return bean.getBeanClass() == Object.class ? new UntypedValues(usual) : usual;
            }
        });
    }

    @Override
    protected JsonDeserializer<?> newDelegatingInstance(JsonDeserializer<?> usual) {
        return new UntypedValues(usual);
    }

    @Override
    public Object deserialize(JsonParser in, DeserializationContext context) throws IOException {
        if (!(context.getAttribute(HEADER) instanceof ObjectNode types)) {
            return super.deserialize(in, context);
        }
        if (in.currentToken().isStructStart()) {
            return in.isExpectedStartArrayToken()
                    ? context.readValue(in, List.class) : context.readValue(in, Map.class);
        }
        Class<?> type = TYPES.get(types.path(in.getParsingContext().pathAsPointer().toString()).asText());
        return type == null ? super.deserialize(in, context) : context.readValue(in, type);
    }
}
