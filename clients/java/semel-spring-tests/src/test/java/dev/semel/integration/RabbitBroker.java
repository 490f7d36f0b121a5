package dev.semel.integration;

import static java.util.Objects.requireNonNull;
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

/** RabbitMQ on free loopback ports, with its own port mapper and files. */
final class RabbitBroker implements AutoCloseable {
    /** Kills the process group that setsid has made for it, once its standard input is closed. */
    private static final String SCRIPT = "epmd & \"$0\" & read -r unused; kill -KILL 0";

    final int port = freePort();
    private final CachingConnectionFactory connections = new CachingConnectionFactory("127.0.0.1", port);
    final RabbitTemplate template = new RabbitTemplate(connections);
    private final Process process;

    RabbitBroker(Path directory) throws IOException {
        String bin = requireNonNull(System.getenv("SEMEL_TEST_RABBITMQ"), "run clients/java/check-long") + "/bin";
        ProcessBuilder command = new ProcessBuilder("setsid", "sh", "-c", SCRIPT, bin + "/rabbitmq-server")
                .directory(directory.toFile());
        command.environment().putAll(Map.of(
                "PATH", bin + ":" + System.getenv("PATH"),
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

    static Map<String, Object> quorum(Map<String, Object> arguments) {
        Map<String, Object> all = new HashMap<>(arguments);
        all.put("x-queue-type", "quorum");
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
