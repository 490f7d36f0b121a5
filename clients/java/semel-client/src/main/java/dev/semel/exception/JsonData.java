package dev.semel.exception;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JsonSerializer;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.SerializationFeature;
import com.fasterxml.jackson.databind.SerializerProvider;
import com.fasterxml.jackson.databind.json.JsonMapper;
import com.fasterxml.jackson.databind.module.SimpleModule;
import com.fasterxml.jackson.datatype.jdk8.Jdk8Module;
import com.fasterxml.jackson.datatype.jsr310.JavaTimeModule;

/** The data that a refusal or a wait carries to the caller. */
final class JsonData {
    private static final int MAX_BYTES = 16 << 10;
    private static final ObjectMapper JSON = JsonMapper.builder().addModules(new JavaTimeModule(), new Jdk8Module())
            .addModule(new SimpleModule().addSerializer(Throwable.class, new NoExceptions()))
            .disable(SerializationFeature.WRITE_DATES_AS_TIMESTAMPS)
            .disable(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES).build();

    /** {@code new DeclinedException(e)} reads like the usual way to keep a cause. */
    private static final class NoExceptions extends JsonSerializer<Throwable> {
        @Override
        public void serialize(Throwable error, JsonGenerator json, SerializerProvider provider) {
            throw new HasException();
        }
    }

    private static final class HasException extends IllegalArgumentException {
        private static final long serialVersionUID = 1;

        HasException() {
            super("the caller would see an exception's message and stack trace");
        }
    }

    private JsonData() {
    }

    static String write(Object data) {
        try {
            byte[] bytes = JSON.writeValueAsBytes(data);
            if (bytes.length > MAX_BYTES) {
                throw new IllegalArgumentException("it takes more than " + MAX_BYTES + " bytes");
            }
            return new String(bytes, UTF_8);
        } catch (JsonProcessingException | StackOverflowError e) {
            throw new IllegalArgumentException(e.getCause() instanceof HasException cause
                    ? cause.getMessage() : data.getClass().getName() + " is not JSON-serializable", e);
        }
    }

    static <T> T read(String json, Class<T> type, String whose) {
        try {
            return JSON.readValue(json, type);
        } catch (JsonProcessingException e) {
            throw new ConfigurationException(whose + " data is no " + type.getName() + ". Read it with json().");
        }
    }
}
