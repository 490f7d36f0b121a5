package dev.semel.servlet;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_8;

import dev.semel.Fingerprint;
import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.Part;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.nio.ByteBuffer;
import java.nio.charset.CharacterCodingException;
import java.nio.charset.Charset;
import java.util.ArrayList;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import java.util.stream.Stream;

/** A request body that was read for its fingerprint, and is kept for the application. */
final class RequestBody {
    /** The memory that all buffered bodies of this JVM may take together. */
    static final int MAX_TOTAL_BYTES = 64 << 20;
    private static final Semaphore MEMORY = new Semaphore(MAX_TOTAL_BYTES);
    /** Parsing takes a multiple of a body's size, so larger bodies are parsed one at a time. */
    private static final int MAX_CONCURRENT_PARSE_BYTES = 64 << 10;
    private static final Lock LARGE_PARSE = new ReentrantLock();
    private static final int CHUNK_BYTES = 8 << 10;

    private final HttpServletRequest request;
    private final int maxBytes;
    private final AtomicInteger reserved = new AtomicInteger();
    private byte[] bytes = new byte[0];
    private Source source = Source.STREAM;
    private final Map<String, List<String>> fields = new LinkedHashMap<>();

    RequestBody(HttpServletRequest request, int maxBytes) {
        this.request = request;
        this.maxBytes = maxBytes;
    }

    /** Where the body was read from. Once the container has parsed it, its original bytes are gone. */
    enum Source { STREAM, PARAMETERS, PARTS }

    /** Reads the body and returns its fingerprint. Call {@link #release} afterwards, also if this throws. */
    Fingerprint read(String[] ignore) throws IOException, ServletException, Problem {
        checkSize(request.getContentLengthLong());
        String type = request.getContentType() == null || request.getHeader("Content-Encoding") != null
                ? "" : request.getContentType().split(";", 2)[0].strip().toLowerCase(Locale.ROOT);
        if (type.equals("multipart/form-data")) {
            return multipart();
        }
        bytes = readAll(request.getInputStream());
        boolean isForm = type.equals("application/x-www-form-urlencoded");
        if (isForm && bytes.length == 0) {
            // An earlier filter, such as a CSRF check, made the container parse the form.
            source = Source.PARAMETERS;
            return Fingerprint.ofBytes(Form.format(request.getParameterMap().entrySet().stream()
                    .flatMap(p -> Stream.of(p.getValue()).map(value -> Map.entry(p.getKey(), value))), UTF_8)
                    .getBytes(UTF_8));
        }
        if (bytes.length < request.getContentLengthLong() && request.getHeader("Content-Encoding") == null) {
            throw new ServletException("Another filter consumed the request body. Put IdempotencyFilter before it.");
        }
        if (!isForm && !type.equals("application/json") && !type.endsWith("+json")) {
            return Fingerprint.ofBytes(bytes);
        }
        Lock lock = bytes.length > MAX_CONCURRENT_PARSE_BYTES ? LARGE_PARSE : new ReentrantLock();
        lock.lock();
        try {
            return isForm ? form() : json(ignore);
        } finally {
            lock.unlock();
        }
    }

    Source source() {
        return source;
    }

    byte[] bytes() {
        return bytes;
    }

    /** The form fields that the container no longer sees, because the body was read here. */
    Map<String, List<String>> fields() {
        return fields;
    }

    Charset charset() {
        return request.getCharacterEncoding() == null ? ISO_8859_1 : Charset.forName(request.getCharacterEncoding());
    }

    void release() {
        MEMORY.release(reserved.getAndSet(0));
    }

    private Fingerprint json(String[] ignore) {
        try {
            return Fingerprint.ofJson(UTF_8.newDecoder().decode(ByteBuffer.wrap(bytes)).toString(), ignore);
        } catch (CharacterCodingException | IllegalArgumentException e) {
            return Fingerprint.ofBytes(bytes);
        }
    }

    private Fingerprint form() throws Problem {
        try {
            for (Map.Entry<String, String> field : Form.parse(new String(bytes, charset()), charset())) {
                fields.computeIfAbsent(field.getKey(), name -> new ArrayList<>()).add(field.getValue());
            }
        } catch (IllegalArgumentException e) {
            throw new Problem(Problem.Code.INVALID_ARGUMENT, "The form body cannot be decoded: " + e.getMessage());
        }
        return Fingerprint.ofBytes(Form.normalize(bytes).getBytes(UTF_8));
    }

    private Fingerprint multipart() throws IOException, Problem {
        Collection<Part> parsed;
        try {
            parsed = request.getParts();
        } catch (IllegalStateException | IOException | ServletException e) {
            // A servlet without a multipart configuration reads the raw body itself.
            bytes = readAll(request.getInputStream());
            if (bytes.length < request.getContentLengthLong()) {
                throw new Problem(Problem.Code.INVALID_ARGUMENT, "The multipart body is malformed or too large.");
            }
            return Fingerprint.ofBytes(bytes);
        }
        source = Source.PARTS;
        List<Fingerprint.Part> parts = new ArrayList<>();
        for (Part part : parsed) {
            try (InputStream in = part.getInputStream()) {
                parts.add(new Fingerprint.Part(
                        part.getName(), part.getSubmittedFileName(), part.getContentType(), readAll(in)));
            }
        }
        return Fingerprint.ofMultipart(parts);
    }

    private byte[] readAll(InputStream in) throws IOException, Problem {
        ByteArrayOutputStream out = new ByteArrayOutputStream();
        byte[] chunk = new byte[CHUNK_BYTES];
        for (int length = in.read(chunk); length >= 0; length = in.read(chunk)) {
            checkSize(reserved.get() + length);
            if (!MEMORY.tryAcquire(length)) {
                throw new Problem(Problem.Code.UNAVAILABLE, "Too many large requests are in flight. Retry shortly.");
            }
            reserved.addAndGet(length);
            out.write(chunk, 0, length);
        }
        return out.toByteArray();
    }

    private void checkSize(long size) throws Problem {
        if (size > maxBytes) {
            throw new Problem(Problem.Code.BODY_TOO_LARGE, "With a key, the limit is " + maxBytes + " bytes.");
        }
    }
}
