package dev.semel.exception;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.SerializationFeature;
import com.fasterxml.jackson.databind.json.JsonMapper;
import com.fasterxml.jackson.datatype.jdk8.Jdk8Module;
import com.fasterxml.jackson.datatype.jsr310.JavaTimeModule;

/**
 * A definite refusal, such as a declined card. Throw it in a step or a durable function. It is stored like a result,
 * so every attempt gets it again, and a transaction step's writes are undone.
 */
public final class DeclinedException extends SemelException {
    private static final long serialVersionUID = 1L;
    private static final int MAX_DATA_BYTES = 16 << 10;
    private static final ObjectMapper JSON = JsonMapper.builder().addModules(new JavaTimeModule(), new Jdk8Module())
            .disable(SerializationFeature.WRITE_DATES_AS_TIMESTAMPS)
            .disable(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES).build();

    private final String json;

    /** The caller sees the data. It becomes null if it is not JSON-serializable or takes more than 16 KiB. */
    public DeclinedException(Object data) {
        super("declined", "The request was declined.", Effect.UNKNOWN, null, null);
        this.json = write(data);
    }

    /** The data as JSON text. */
    public String json() {
        return json;
    }

    /** A copy of the data, which may be null. */
    public <T> T data(Class<T> type) {
        try {
            return JSON.readValue(json, type);
        } catch (JsonProcessingException e) {
            throw new ConfigurationException("The refusal's data is no " + type.getName() + ". Read it with json().");
        }
    }

    private static String write(Object data) {
        String why = "it takes more than " + MAX_DATA_BYTES + " bytes";
        try {
            byte[] bytes = JSON.writeValueAsBytes(data);
            if (bytes.length <= MAX_DATA_BYTES) {
                return new String(bytes, UTF_8);
            }
        } catch (JsonProcessingException | StackOverflowError e) {
            why = data.getClass().getName() + " is not JSON-serializable";
        }
        System.getLogger("dev.semel.SemelClient").log(System.Logger.Level.ERROR, "A refusal loses its data: " + why);
        return "null";
    }
}
