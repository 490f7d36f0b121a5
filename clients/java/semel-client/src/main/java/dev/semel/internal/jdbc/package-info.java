/** The application's transactions and JPA sessions, and the statements on the receipts table. */
package dev.semel.internal.jdbc;
