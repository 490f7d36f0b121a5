package dev.semel.servlet;

import static java.nio.charset.StandardCharsets.UTF_8;

import jakarta.servlet.ServletOutputStream;
import jakarta.servlet.WriteListener;
import jakarta.servlet.http.HttpServletResponse;
import jakarta.servlet.http.HttpServletResponseWrapper;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.OutputStreamWriter;
import java.io.PrintWriter;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;

/**
 * Holds a response back until its outcome is durable. Event streams and bodies too large to store are passed on as
 * they are written, without a Content-Length, so that only their end is held back.
 */
final class RecordingResponse extends HttpServletResponseWrapper {
    private final int maxBytes;
    private final Runnable beforeCommit;
    private final ByteArrayOutputStream buffer = new ByteArrayOutputStream();
    private final Output output = new Output();
    private PrintWriter writer;
    private Headers streamedHead;
    private boolean overflowed;
    private boolean ended;
    private final CompletableFuture<Void> disconnected = new CompletableFuture<>();
    private boolean flushed;
    private boolean whole;
    private long declaredLength;
    private Saved saved;
    private String errorMessage;

    /** A whole response as it was before a reset. */
    private record Saved(int status, String type, String disposition, byte[] body) {
    }

    RecordingResponse(HttpServletResponse response, int maxBytes, Runnable beforeCommit) {
        super(response);
        this.maxBytes = maxBytes;
        this.beforeCommit = beforeCommit;
    }

    /** The headers as the application set them. */
    Headers headers() {
        return streamedHead == null ? ServletMessages.headers(this) : streamedHead;
    }

    /** The body, the message of a sendError, or null if it outgrew the limit. */
    byte[] body() {
        drainWriter();
        if (isSendError()) {
            return errorMessage.getBytes(UTF_8);
        }
        return overflowed ? null : buffer.toByteArray();
    }

    boolean isStreaming() {
        return streamedHead != null;
    }

    /** Runs the action on another thread, this long after a write to the caller has failed. */
    void afterDisconnect(long millis, Runnable action) {
        disconnected.thenRunAsync(action, CompletableFuture.delayedExecutor(millis, TimeUnit.MILLISECONDS));
    }

    boolean hasOverflowed() {
        return overflowed;
    }

    boolean isEmpty() {
        return !overflowed && writer == null && buffer.size() == 0;
    }

    /** The framework has nothing more to write. Unless it has flushed, an exception could still replace it. */
    void markWhole() {
        whole = flushed;
    }

    /** Closing does not count, because a try block also closes half a body when it throws. */
    boolean isWhole() {
        if (declaredLength > 0) {
            drainWriter();
        }
        return whole || declaredLength > 0 && declaredLength == buffer.size() || saved != null && buffer.size() == 0;
    }

    /** Spring clears the body and its type before it asks who handles an exception. */
    private void saveIfWhole() {
        if (saved == null && !isCommitted() && isWhole()) {
            saved = new Saved(getStatus(), getContentType(), getHeader("Content-Disposition"), buffer.toByteArray());
        }
    }

    /** Ends what {@link #saveIfWhole} began, and with {@code undo} brings the response back. */
    void settleReset(boolean undo) {
        if (undo && saved != null && buffer.size() == 0) {
            setStatus(saved.status());
            setContentType(saved.type());
            super.setHeader("Content-Disposition", saved.disposition());
            buffer.writeBytes(saved.body());
        }
        saved = null;
    }

    boolean isSendError() {
        return errorMessage != null;
    }

    /** Sends what was held back. */
    void deliver() throws IOException {
        drainWriter();
        if (streamedHead == null) {
            beforeCommit.run();
        }
        if (isSendError()) {
            super.sendError(getStatus(), errorMessage.isEmpty() ? null : errorMessage);
        } else if (streamedHead == null && buffer.size() > 0) {
            buffer.writeTo(super.getOutputStream());
        }
    }

    @Override
    public ServletOutputStream getOutputStream() {
        return output;
    }

    @Override
    public PrintWriter getWriter() throws IOException {
        if (writer == null) {
            setCharacterEncoding(getCharacterEncoding());
            writer = new PrintWriter(new OutputStreamWriter(output, getCharacterEncoding()));
        }
        return writer;
    }

    @Override
    public void flushBuffer() throws IOException {
        drainWriter();
        output.flush();
    }

    @Override
    public boolean isCommitted() {
        return ended || streamedHead != null;
    }

    @Override
    public void resetBuffer() {
        drainWriter();
        if (isCommitted()) {
            throw new IllegalStateException("The response is already committed");
        }
        saveIfWhole();
        whole = false;
        buffer.reset();
    }

    @Override
    public void reset() {
        resetBuffer();
        writer = null;
        declaredLength = 0;
        super.reset();
    }

    @Override
    public void setStatus(int status) {
        if (!isCommitted()) {
            super.setStatus(status);
        }
    }

    @Override
    public void setContentLength(int length) {
        setContentLengthLong(length);
    }

    @Override
    public void setContentLengthLong(long length) {
        declaredLength = length;
        super.setContentLengthLong(length);
    }

    @Override
    public void setHeader(String name, String value) {
        if (value == null) {
            saveIfWhole();
        }
        if (!Rules.HEADER_REPLAYED.equalsIgnoreCase(name)) {
            super.setHeader(name, value);
        }
    }

    @Override
    public void addHeader(String name, String value) {
        if (!Rules.HEADER_REPLAYED.equalsIgnoreCase(name)) {
            super.addHeader(name, value);
        }
    }

    @Override
    public void sendError(int status) {
        sendError(status, null);
    }

    @Override
    public void sendError(int status, String message) {
        end(status);
        errorMessage = Objects.toString(message, "");
    }

    @Override
    public void sendRedirect(String location) {
        sendRedirect(location, SC_FOUND, true);
    }

    @Override
    public void sendRedirect(String location, int status) {
        sendRedirect(location, status, true);
    }

    @Override
    public void sendRedirect(String location, boolean clearBuffer) {
        sendRedirect(location, SC_FOUND, clearBuffer);
    }

    @Override
    public void sendRedirect(String location, int status, boolean clearBuffer) {
        drainWriter();
        byte[] kept = clearBuffer ? new byte[0] : buffer.toByteArray();
        end(status);
        buffer.writeBytes(kept);
        setHeader("Location", location);
    }

    /** Discards the body, and ignores further writes. */
    void end(int status) {
        resetBuffer();
        saved = null;
        setStatus(status);
        ended = true;
    }

    private void drainWriter() {
        if (writer != null) {
            writer.flush();
        }
    }

    private boolean isEventStream() {
        return StoredResponse.isStream(getStatus(), headers());
    }

    private void startStreaming() throws IOException {
        if (streamedHead == null) {
            // Captured now, because a container that compresses adds Content-Encoding when it commits.
            streamedHead = headers();
            beforeCommit.run();
            setContentLengthLong(-1);
            forward(buffer.toByteArray(), 0, buffer.size());
        }
    }

    /** A caller that disconnects must not fail the handler: its retry wants the outcome. */
    private void forward(byte[] bytes, int offset, int length) throws IOException {
        try {
            if (!disconnected.isDone()) {
                super.getOutputStream().write(bytes, offset, length);
                super.flushBuffer();
            }
        } catch (IOException e) {
            disconnected.complete(null);
        }
        if (disconnected.isDone() && overflowed && isEventStream()) {
            throw new IOException("The caller disconnected, and the event stream is too long to record");
        }
    }

    private final class Output extends ServletOutputStream {
        @Override
        public void write(int value) throws IOException {
            write(new byte[] {(byte) value}, 0, 1);
        }

        @Override
        public void write(byte[] bytes, int offset, int length) throws IOException {
            if (ended) {
                return;
            }
            overflowed |= length > maxBytes - buffer.size();
            if (overflowed) {
                startStreaming();
            } else {
                buffer.write(bytes, offset, length);
            }
            if (streamedHead != null) {
                forward(bytes, offset, length);
            }
        }

        @Override
        public void flush() throws IOException {
            flushed = true;
            if (!ended && streamedHead == null && isEventStream()) {
                startStreaming();
            }
        }

        @Override
        public boolean isReady() {
            return true;
        }

        @Override
        public void setWriteListener(WriteListener listener) {
            throw new IllegalStateException("IdempotencyFilter does not support non-blocking writes");
        }
    }
}
