package dev.semel.internal.stored;

import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.module.SimpleModule;
import com.fasterxml.jackson.databind.ser.impl.SimpleFilterProvider;
import dev.semel.Fingerprint;
import java.util.List;

/** The fingerprints of a payload, by the schemes of FORMAT.md. */
public final class PayloadDigests {
    private final PayloadWriter scheme1;
    private final PayloadWriter scheme4;
    private final EmptyFields emptyFields = new EmptyFields();

    public PayloadDigests(ObjectMapper mapper, StateFields fields) {
        this.scheme1 = new PayloadWriter(mapper, new HiddenState(fields));
        this.scheme4 = new PayloadWriter(mapper.copy()
                .registerModule(new SimpleModule().setSerializerModifier(emptyFields)), new HiddenState(fields));
    }

    /** Scheme 1, and for a payload with a record or bean also scheme 4. */
    public List<Fingerprint> of(Object payload, String... ignore) {
        Fingerprint exact = Fingerprint.ofJson(scheme1.write(payload), ignore);
        EmptyFields.Filter filter = emptyFields.new Filter();
        try {
            String json = scheme4.write(payload, new SimpleFilterProvider().setDefaultFilter(filter));
            return filter.isTyped ? List.of(exact, Fingerprint.ofJson(json, ignore)) : List.of(exact);
        } catch (IllegalArgumentException e) {
            // That filter replaces the application's own, which may hide what cannot be written.
            return List.of(exact);
        }
    }
}
