/** Every read of stack frames and private fields. README.md gives the reason and the test of each. */
package dev.semel.internal.introspection;
