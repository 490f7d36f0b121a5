/** What every layer uses. Nothing in this package or below it is for applications: it may change in any release. */
package dev.semel.internal;
