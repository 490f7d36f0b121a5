package dev.semel.junit;

import java.io.IOException;
import java.net.URI;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;

/** Starts a {@code semel dev} process that ends with this JVM, even if that is killed. */
record DevNode(URI address, Process watcher) {
    private static final int START_SECONDS = 60;
    private static final int MAX_LOG_CHARS = 4000;
    private static final Pattern ADDRESS = Pattern.compile("https?://127\\.0\\.0\\.1:\\d+");
    /** The shell's standard input is a pipe from this JVM, so that reading it returns when the JVM is gone. */
    private static final String WATCHER = """
            trap '' INT TERM HUP
            data=$(mktemp -d) || exit
            [ $# -gt 0 ] || set -- --data-dir "$data"
            "$0" dev "$@" --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 --admin-listen 127.0.0.1:0 &
            exec >/dev/null 2>&1
            read -r unused
            kill -KILL $!
            wait
            rm -rf "$data"
            """;

    /** The flags, if there are any, must name a data directory. */
    static DevNode start(String... flags) throws IOException {
        String binary = Optional.ofNullable(System.getenv("SEMEL_BIN")).filter(path -> !path.isBlank()).orElse("semel");
        ProcessBuilder command = new ProcessBuilder("sh", "-c", WATCHER, binary).redirectErrorStream(true);
        command.command().addAll(List.of(flags));
        command.environment().keySet().removeIf(name -> name.startsWith("SEMEL_"));
        Process watcher = command.start();
        CompletableFuture<URI> address = new CompletableFuture<>();
        Thread reader = new Thread(() -> readLog(watcher, address), "semel-dev");
        reader.setDaemon(true);
        reader.start();
        try {
            return new DevNode(address.orTimeout(START_SECONDS, TimeUnit.SECONDS).join(), watcher);
        } catch (CompletionException e) {
            watcher.getOutputStream().close();
            throw new IOException("Could not start `" + binary + " dev`. Put semel on the PATH, or set SEMEL_BIN to "
                    + "its absolute path. " + e.getCause(), e);
        }
    }

    /** Reads to the end, so that the node never blocks on a full pipe. */
    private static void readLog(Process process, CompletableFuture<URI> address) {
        StringBuilder log = new StringBuilder();
        process.inputReader().lines().filter(line -> !address.isDone()).forEach(line -> {
            log.append(log.length() < MAX_LOG_CHARS ? line + "\n" : "");
            ADDRESS.matcher(line).results().forEach(found -> address.complete(URI.create(found.group())));
        });
        address.completeExceptionally(new IOException(log.toString()));
    }
}
