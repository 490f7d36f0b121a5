package dev.semel.spring;

import dev.semel.Claim;
import org.springframework.util.Assert;

/** Gives an {@link Idempotent} method its claim, and so its fence and downstream key. */
public final class CurrentClaim {
    private static final ThreadLocal<Claim> CURRENT = new ThreadLocal<>();

    private CurrentClaim() {
    }

    /**
     * The claim of the innermost {@link Idempotent} method on this thread, also in a {@code Callable} or
     * {@code StreamingResponseBody} that a handler has returned. Throws if there is none.
     */
    public static Claim get() {
        Claim claim = CURRENT.get();
        Assert.state(claim != null, "No @Idempotent method is running with a key on this thread. "
                + "Pass the claim to a thread that you start. With MockMvc, "
                + "use @SpringBootTest and @AutoConfigureMockMvc: @WebMvcTest and standaloneSetup lack semelFilter.");
        return claim;
    }

    /** Sets the claim, which may be null, and returns the previous one. */
    static Claim swap(Claim claim) {
        Claim previous = CURRENT.get();
        CURRENT.set(claim);
        return previous;
    }
}
