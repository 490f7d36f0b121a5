package dev.semel.internal.transport;

import dev.semel.exception.Effect;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnavailableException;
import dev.semel.internal.Log;
import java.math.BigInteger;
import java.time.Duration;
import java.util.HashSet;
import java.util.Objects;
import java.util.Set;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** The cluster whose answers count. A restored or replaced one may not know keys that this client saw completed. */
public final class ClusterPin {
    private static final Pattern LINEAGE = Pattern.compile("([^/]+)/([0-9]{1,20})");
    private static final Pattern UNPRINTABLE = Pattern.compile("[^ -~]");
    private static final int MAX_FOLLOWED = 1024;

    private final boolean followRestores;
    /** The epoch alone does not keep these out: a rollback or a take-over raises it. */
    private final Set<String> left = new HashSet<>();
    private String id;
    private String lineage;
    private BigInteger epoch;

    public ClusterPin(String id, boolean followRestores) {
        this.id = id;
        this.followRestores = followRestores;
    }

    public synchronized void trust(String clusterId) {
        left.add(id);
        id = clusterId;
        lineage = null;
    }

    /** The request header with which a node refuses a call whose answer would not count. Empty without a pin. */
    public synchronized String expectation() {
        StringBuilder text = new StringBuilder(id == null ? "" : id);
        if (followRestores && lineage != null) {
            text.append("; follow=").append(lineage).append('/').append(epoch);
            left.stream().filter(Objects::nonNull).forEach(one -> text.append("; except=").append(one));
        }
        return UNPRINTABLE.matcher(text).replaceAll("?");
    }

    /** Throws unless the answer counts. Only a successful one moves the pin. */
    public synchronized void check(String found, String lineageHeader, boolean successful) {
        Matcher header = LINEAGE.matcher(lineageHeader);
        boolean hasLineage = header.matches();
        boolean isRelated = hasLineage && header.group(1).equals(lineage);
        int order = isRelated ? new BigInteger(header.group(2)).compareTo(epoch) : 0;
        boolean changed = id != null && !id.equals(found);
        if (changed && isRelated && (order < 0 || left.contains(found))) {
            throw new UnavailableException("a node belongs to cluster " + found + ", which " + id + " has replaced",
                    Effect.UNKNOWN, Duration.ZERO, null);
        }
        if (changed && !(followRestores && order > 0 && left.size() < MAX_FOLLOWED)) {
            throw new SemelException("cluster_changed", "The cluster id changed from " + id + " to " + found
                    + ". Check the endpoint; after a restore, call trustCluster or set followRestores.",
                    Effect.UNKNOWN, null, null);
        }
        if (!successful) {
            return;
        }
        if (changed) {
            left.add(id);
            Log.warn("Following a restore from cluster " + id + " to " + found);
        }
        id = found;
        if (hasLineage && order >= 0) {
            lineage = header.group(1);
            epoch = new BigInteger(header.group(2));
        }
    }
}
