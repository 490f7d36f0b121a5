package dev.semel.integration;

import static org.awaitility.Awaitility.await;

import java.io.File;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.core.RabbitTemplate;

/**
 * RabbitMQ on free loopback ports, with its own port mapper and files. It is Debian's, unless SEMEL_TEST_RABBITMQ names
 * a conda environment with RabbitMQ 4.
 */
final class RabbitBroker implements AutoCloseable {
    private static final String CONDA = System.getenv("SEMEL_TEST_RABBITMQ");
    /** Kills the process group that setsid has made for it, once its standard input is closed. */
    private static final String SCRIPT = "epmd & \"$0\" & read -r unused; kill -KILL 0";

    final int port = freePort();
    private final CachingConnectionFactory connections = new CachingConnectionFactory("127.0.0.1", port);
    final RabbitTemplate template = new RabbitTemplate(connections);
    private final Process process;

    RabbitBroker(Path directory) throws IOException {
        String server = CONDA == null ? "/usr/lib/rabbitmq/bin/rabbitmq-server" : CONDA + "/bin/rabbitmq-server";
        ProcessBuilder command = new ProcessBuilder("setsid", "sh", "-c", SCRIPT, server).directory(directory.toFile());
        if (CONDA != null) {
            command.environment().put("PATH", CONDA + "/bin:" + System.getenv("PATH"));
        }
        command.environment().putAll(Map.of(
                "HOME", directory.toString(),
                "ERL_EPMD_ADDRESS", "127.0.0.1",
                "ERL_EPMD_PORT", Integer.toString(freePort()),
                "ERL_FLAGS", "+S 1 +sbwt none -start_epmd false -kernel inet_dist_use_interface {127,0,0,1}",
                "RABBITMQ_NODENAME", "semel@localhost",
                "RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1",
                "RABBITMQ_NODE_PORT", Integer.toString(port),
                "RABBITMQ_DIST_PORT", Integer.toString(freePort())));
        for (String name : List.of("MNESIA_BASE", "LOG_BASE", "CONFIG_FILE", "CONF_ENV_FILE", "ENABLED_PLUGINS_FILE")) {
            command.environment().put("RABBITMQ_" + name, directory.resolve(name).toString());
        }
        process = command.redirectErrorStream(true).redirectOutput(new File("target/rabbitmq.log")).start();
    }

    /** Before RabbitMQ 4, a quorum queue has no delivery limit by default. */
    static Map<String, Object> quorum(Map<String, Object> arguments) {
        Map<String, Object> all = new HashMap<>(arguments);
        all.put("x-queue-type", "quorum");
        if (CONDA == null) {
            all.put("x-delivery-limit", 20);
        }
        return all;
    }

    /** Declares a quorum queue, once the broker has started. */
    void declare(String queue, Map<String, Object> arguments) {
        await().atMost(Duration.ofMinutes(4)).ignoreExceptions().untilAsserted(
                () -> template.execute(channel -> channel.queueDeclare(queue, true, false, false, quorum(arguments))));
    }

    /** How many messages wait for a consumer. */
    long ready(String queue) {
        return template.execute(channel -> channel.messageCount(queue));
    }

    private static int freePort() throws IOException {
        try (ServerSocket socket = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
            return socket.getLocalPort();
        }
    }

    @Override
    public void close() throws IOException {
        connections.destroy();
        process.getOutputStream().close();
        process.onExit().join();
    }
}
