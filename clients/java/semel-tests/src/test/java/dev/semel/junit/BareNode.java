package dev.semel.junit;

import java.io.IOException;

/** A node from the kit's launcher without its relay, which carries neither TLS, gRPC nor exact numbers. */
public final class BareNode implements AutoCloseable {
    private final DevNode node;

    public BareNode(String... flags) throws IOException {
        node = DevNode.start(flags);
    }

    /** The host and port, without a scheme. */
    public String address() {
        return node.address().getAuthority();
    }

    @Override
    public void close() throws IOException {
        node.watcher().getOutputStream().close();
        node.watcher().onExit().join();
    }
}
