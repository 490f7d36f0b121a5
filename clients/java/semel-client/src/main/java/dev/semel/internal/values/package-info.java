/** Inputs, results and refusals, to and from outcomes. */
package dev.semel.internal.values;
