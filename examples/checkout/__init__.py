"""Runs checkouts under faults, with Semel and with Redis, and audits the orders and charges."""
