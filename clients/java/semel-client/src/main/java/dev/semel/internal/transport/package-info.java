/** Calls to the store: connections, failover, retries and shared requests. */
package dev.semel.internal.transport;
