/** The names and fingerprints that stored keys depend on. They never change: see FORMAT.md. */
package dev.semel.internal.stored;
